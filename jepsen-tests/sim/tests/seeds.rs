//! Seeds of the simulation as a test.
//!
//! `LEDGERMQ_SIM_SEEDS=n` runs n seeds instead of the default; `LEDGERMQ_SIM_SEED=x` replays one
//! and prints its trace.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ledgermq_sim::cluster::{self, Crash, Victim, eviction};
use ledgermq_sim::defect::{DEVICES, Defect, EVICTION, PRODUCT, RECORD_BATCHES, STORE};
use ledgermq_sim::oracle::Tallies;
use ledgermq_sim::plan::Plan;
use ledgermq_sim::{Options, run_seed};

/// Few, because an unoptimised seed takes seconds; the `sim` binary runs thousands.
const SEEDS_DEFAULT: u64 = 12;
/// In one of six the log is released, and this is one.
const RELEASES_SEED: u64 = 18;
const FRESH_SECONDS_DEFAULT: u64 = 20;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} = {text:?} is not a number")))
}

#[test]
fn nothing_acknowledged_is_lost_repeated_or_reordered_under_faults_and_power_loss() {
    let (seeds, prints_trace) = match number("LEDGERMQ_SIM_SEED") {
        Some(seed) => (vec![seed], true),
        None => {
            let first = 0..number("LEDGERMQ_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT);
            (first.chain([RELEASES_SEED]).collect(), false)
        }
    };
    let mut all = Vec::new();
    for seed in seeds {
        let outcome = run_seed(seed, Options { prints_trace, defect: None });
        assert!(
            outcome.violations.is_empty(),
            "replay with LEDGERMQ_SIM_SEED={seed}\n{}\n{:#?}",
            outcome.trace_tail.join("\n"),
            outcome.violations
        );
        assert!(outcome.power_losses_of_all >= 1, "seed {seed} cut no power");
        all.push(outcome.tallies);
    }
    let happened = |of: fn(&Tallies) -> u64| all.iter().map(of).sum::<u64>() > 0;
    assert!(happened(|of| of.sends), "no send was ever answered");
    if prints_trace {
        // A single seed may see nothing but faults.
        return;
    }
    assert!(happened(|of| of.commits) && happened(|of| of.rollbacks), "no transaction was ever decided");
    assert!(happened(|of| of.decided_by_others), "no half was ever decided by another producer");
    assert!(happened(|of| of.steps) && happened(|of| of.generations), "no topic with order ever grew");
    assert!(
        happened(|of| of.batches) && happened(|of| of.batch_repeats),
        "no batch was ever stored and repeated"
    );
    assert!(happened(|of| of.batches_partly_known), "no batch was ever known in part");
    assert!(happened(|of| of.exhausted), "no message ever used its attempts up");
    assert!(happened(|of| of.exhausted_in_order), "no message of a message group ever used its attempts up");
    assert!(happened(|of| of.letters_read) && happened(|of| of.redriven), "no letter was ever given back");
    assert!(
        happened(|of| of.offset_commits) && happened(|of| of.pulled),
        "nothing was ever pulled by offset"
    );
    assert!(happened(|of| of.resets), "no consumer group was ever reset");
    assert!(happened(|of| of.disks_lost), "no disk was ever lost");
    assert!(happened(|of| of.growths), "no group ever grew from one node");
    assert!(happened(|of| of.expired) && happened(|of| of.releases), "the log was never released");
}

#[test]
fn a_node_that_is_removed_under_faults_stays_out_until_it_is_added_again() {
    let outcomes = [52, 55].map(|seed| run_seed(seed, Options::default()));
    for outcome in &outcomes {
        assert!(outcome.violations.is_empty(), "seed {}: {:#?}", outcome.seed, outcome.violations);
    }
    assert!(outcomes.iter().any(|outcome| outcome.replacements > 0), "no node was ever removed and added");
}

/// Seed 81 once crashed a replica that compared its log with a leader's while it installed a snapshot.
#[test]
fn a_group_survives_rolled_back_and_slow_disks_damaged_snapshots_and_a_roster_of_one() {
    let mut happened = [0; 4];
    // A change of the product moves what a seed does, so the search continues until each has happened.
    for seed in [81, 86, 115, 116, 140, 150, 135, 145, 95, 85, 125, 75] {
        let outcome = run_seed(seed, Options::default());
        assert!(outcome.violations.is_empty(), "seed {seed}: {:#?}", outcome.violations);
        let Tallies { disks_rolled_back, snapshots_damaged, slow_elections, growths, .. } = outcome.tallies;
        for (sum, count) in
            happened.iter_mut().zip([disks_rolled_back, snapshots_damaged, slow_elections, growths])
        {
            *sum += count;
        }
        if !happened.contains(&0) {
            return;
        }
    }
    panic!("rollbacks, damaged snapshots, elections with slow disks, growths by roster: {happened:?}");
}

/// Each of them found a fault once.
#[test]
fn seeds_that_were_violated_pass() {
    let found = [
        (7_000_052, "a deposed leader refused to give up a message that it did not know"),
        (52_001_323, "a simulated node without power reported a read error"),
        (7_000_138, "a snapshot whose removal failed stayed on the disk without its files"),
        (41, "the model forbade a copy of the consumed part of a batch whose other part had expired unread"),
        (82_000_011, "the audit looked in the log for a delayed message that had moved to a kept file"),
        (2_469_763_681, "no topic was stamped, so the resend of a consumed and expired message was stored"),
        (1_097, "a power loss left the membership file ahead of the log"),
    ];
    for (seed, fault) in found {
        let violations = run_seed(seed, Options::default()).violations;
        assert!(violations.is_empty(), "seed {seed}, where {fault}: {violations:#?}");
    }
}

/// The trace of one seed, from a process of its own: how a failing seed is replayed.
fn replayed(seed: u64) -> Vec<String> {
    let test = "nothing_acknowledged_is_lost_repeated_or_reordered_under_faults_and_power_loss";
    let output = std::process::Command::new(std::env::current_exe().expect("this test program"))
        .args([test, "--exact", "--nocapture"])
        .env("LEDGERMQ_SIM_SEED", seed.to_string())
        .output()
        .expect("it starts");
    assert!(output.status.success(), "seed {seed}: {}", String::from_utf8_lossy(&output.stderr));
    let trace = String::from_utf8(output.stderr).expect("text");
    trace.lines().filter(|line| line.contains(" ms ")).map(str::to_owned).collect()
}

#[test]
fn a_seed_replays_the_same_way_in_a_process_of_its_own() {
    let first = replayed(1_000);
    assert!(first.len() > 100, "the trace has {} events", first.len());
    assert!(first == replayed(1_000), "the seed ran two different ways");
}

/// What runs beside a seed or before it in the same process must not show in it, or a seed that
/// failed among thousands would not fail alone.
#[test]
fn a_seed_runs_the_same_way_beside_other_seeds() {
    let first = run_seed(1_001, Options::default());
    let second = run_seed(1_001, Options::default());
    assert_eq!((first.trace_events, first.trace_hash), (second.trace_events, second.trace_hash));
}

/// The seeds from `first` on among which one has to detect the bug.
fn candidates(defect: Defect, first: u64) -> impl Iterator<Item = u64> {
    (first..).filter(move |seed| defect.is_detectable_by(&Plan::draw(*seed))).take(SEARCHED_SEEDS_MAX)
}

/// Searches from a seed that is known to detect.
fn detects(defect: Defect, first: u64) {
    let options = Options { defect: Some(defect), ..Options::default() };
    let found = candidates(defect, first).find(|seed| !run_seed(*seed, options).violations.is_empty());
    let seed = found.unwrap_or_else(|| panic!("{defect:?} went unnoticed by the seeds from {first} on"));
    // Where the search should begin.
    eprintln!("{defect:?}: seed {seed}");
}

#[test]
fn a_disk_that_acknowledges_before_it_syncs_is_noticed() {
    detects(Defect::SyncLies, 1);
}

#[test]
fn a_vote_that_does_not_survive_a_power_cut_is_noticed() {
    detects(Defect::VoteForgotten, 0);
}

#[test]
fn a_replica_that_answers_differently_is_noticed() {
    detects(Defect::ApplyDiverges, 0);
}

#[test]
fn a_second_holder_of_a_message_group_is_noticed() {
    detects(Defect::TwoHolders, 1);
}

#[test]
fn a_growth_that_does_not_wait_for_what_was_before_is_noticed() {
    detects(Defect::GrowthWithoutDrain, 1);
}

#[test]
fn a_generation_that_opens_before_the_one_before_ended_is_noticed() {
    detects(Defect::OpenBeforeClosed, 1);
}

#[test]
fn a_repeat_that_is_stored_again_by_a_new_generation_is_noticed() {
    detects(Defect::RepeatByNewGeneration, 1);
}

#[test]
fn a_log_that_is_released_under_what_is_owed_is_noticed() {
    detects(Defect::OwedReleased, 79);
}

#[test]
fn a_leader_that_asks_only_its_own_producers_about_halves_is_noticed() {
    detects(Defect::OwnProducersOnly, 13);
}

/// How many seeds may pass before a broken promise is noticed.
const SEARCHED_SEEDS_MAX: usize = 48;

/// Seeds that detect at once. A change of the product moves what a seed does, so these are where the
/// search begins and not where it ends; the others begin with the first seed that can detect them.
const DETECTING_SEEDS: &[(&str, u64)] = &[
    ("LostCheck", 1),
    ("ChangeIgnored", 1),
    ("DedupeOfOneTerm", 1),
    ("OffsetOfRepeat", 1),
    ("CheckStalled", 3),
    ("CommitDropped", 2),
    ("EndOfAnother", 2),
    ("HalfTwice", 1),
    ("LetterWithoutEnd", 1),
    ("RepeatById", 9),
    ("LogTimeBack", 2),
    ("CommitOfOtherReset", 6),
    ("ResetOfLeasesOnly", 6),
    ("LetterTwice", 7),
    ("LetterLost", 4),
    ("ExhaustedPassed", 1),
    ("RedrivenTwice", 6),
    ("AckOfAnother", 7),
    ("SnapshotLacksFile", 4),
    ("NamedFileRemoved", 4),
    ("FlushedThoughSyncFailed", 8),
    ("SyncRetried", 8),
    ("VoteNotWritten", 4),
    ("SnapshotNameNotSynced", 5),
    ("CommitUnchecked", 5),
    ("CommitWithoutQuorum", 3),
    ("LaggingNodeElected", 8),
    ("BarrierLeftOut", 6),
    ("AmnesiaUnnoticed", 12),
    ("PredecessorForgotten", 3),
    ("BatchRecordTwice", 61),
    ("CompactionKeepsFirst", 61),
    ("PassSkipsFirstSection", 72),
    ("CopyLacksKeptFiles", 70),
];

/// Runs a seed of a broken build and answers what was violated. In a process of its own, because an
/// assertion that fails inside a runtime may abort the process.
fn detected(defect: Defect, seed: u64) -> Option<String> {
    let output = std::process::Command::new(std::env::current_exe().expect("this test program"))
        .args(["one_broken_seed_for_another_test", "--exact", "--nocapture"])
        .env("LEDGERMQ_SIM_BROKEN", defect.name())
        .env("LEDGERMQ_SIM_SEED", seed.to_string())
        .output()
        .expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let violation = errors.lines().find_map(|line| line.strip_prefix("VIOLATION ")).map(str::to_owned);
    assert!(violation.is_some() || output.status.success(), "{} and seed {seed}: {errors}", defect.name());
    violation
}

#[test]
fn one_broken_seed_for_another_test() {
    let Ok(name) = std::env::var("LEDGERMQ_SIM_BROKEN") else { return };
    let seed = number("LEDGERMQ_SIM_SEED").expect("a seed");
    let defect = all_defects().find(|defect| defect.name() == name).expect("the name of a defect");
    let options = Options { defect: Some(defect), ..Options::default() };
    if let Some(violation) = run_seed(seed, options).violations.first() {
        eprintln!("VIOLATION {violation}");
    }
}

fn all_defects() -> impl Iterator<Item = Defect> {
    let of_product = PRODUCT.into_iter().chain(RECORD_BATCHES).chain(DEVICES).map(Defect::Product);
    of_product.chain(STORE.into_iter().map(Defect::Store))
}

/// Every broken build is detected, and the seeds that detect pass when nothing is broken. Returns what those
/// did that no other test runs.
fn all_detected(defects: impl IntoIterator<Item = Defect>) -> Vec<(u64, Tallies)> {
    let mut unnoticed = Vec::new();
    let mut detecting = BTreeSet::new();
    for defect in defects {
        let name = defect.name();
        let first = DETECTING_SEEDS.iter().filter(|(of, _)| *of == name).map(|(_, seed)| *seed);
        let mut seeds = first.chain(candidates(defect, 0));
        let started = Instant::now();
        let found = seeds.find_map(|seed| {
            let started = Instant::now();
            detected(defect, seed).map(|violation| (seed, started.elapsed(), violation))
        });
        let Some((seed, elapsed, violation)) = found else {
            eprintln!("{name}: unnoticed after {:.1} s", started.elapsed().as_secs_f64());
            unnoticed.push(name);
            continue;
        };
        eprintln!("{name}: seed {seed} after {:.1} s, {violation}", elapsed.as_secs_f64());
        detecting.insert(seed);
    }
    assert!(unnoticed.is_empty(), "went unnoticed for {SEARCHED_SEEDS_MAX} seeds: {unnoticed:?}");
    // The others pass where nothing acknowledged is lost: that test runs them anyway.
    let others = detecting.into_iter().filter(|seed| *seed >= SEEDS_DEFAULT && *seed != RELEASES_SEED);
    let passed = others.map(|seed| {
        let outcome = run_seed(seed, Options::default());
        assert!(outcome.violations.is_empty(), "seed {seed} of the whole build: {:#?}", outcome.violations);
        (seed, outcome.tallies)
    });
    passed.collect()
}

/// `LEDGERMQ_SIM_DEFECT` runs one of a list alone.
fn chosen(defects: impl IntoIterator<Item = Defect>) -> Vec<Defect> {
    let wanted = std::env::var("LEDGERMQ_SIM_DEFECT").ok();
    let is_wanted = |defect: &Defect| wanted.as_ref().is_none_or(|wanted| *wanted == defect.name());
    defects.into_iter().filter(is_wanted).collect()
}

#[test]
fn every_broken_promise_of_the_state_machine_is_noticed() {
    all_detected(chosen(PRODUCT.map(Defect::Product)));
}

#[test]
fn every_broken_promise_of_the_log_and_its_replication_is_noticed() {
    all_detected(chosen(STORE.map(Defect::Store)));
}

#[test]
fn every_bug_in_producer_sequences_transactions_and_compaction_is_detected() {
    let defects = chosen(RECORD_BATCHES.map(Defect::Product));
    let is_all = defects.len() == RECORD_BATCHES.len();
    let passed = all_detected(defects);
    let happened = |of: fn(&Tallies) -> u64| !is_all || passed.iter().any(|(_, tallies)| of(tallies) > 0);
    assert!(happened(|of| of.transfers_committed), "no transfer was committed");
    assert!(happened(|of| of.transfers_aborted), "no transfer was aborted");
    assert!(happened(|of| of.compactions), "nothing was compacted");
}

#[test]
fn devices_keep_their_promises_and_every_broken_one_is_noticed() {
    for (seed, tallies) in all_detected(chosen(DEVICES.map(Defect::Product))) {
        assert!(tallies.device_messages > 0, "no device of seed {seed} received a message");
    }
}

/// Seeds that nobody ran before, for a bounded time. The first is printed, and
/// `LEDGERMQ_SIM_FRESH_FROM` runs from it again.
#[test]
fn fresh_seeds_pass() {
    let first = number("LEDGERMQ_SIM_FRESH_FROM").unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let seconds = number("LEDGERMQ_SIM_FRESH_SECONDS").unwrap_or(FRESH_SECONDS_DEFAULT);
    eprintln!("fresh seeds from {first}: replay with LEDGERMQ_SIM_FRESH_FROM={first}");
    let started = Instant::now();
    for seed in first.. {
        let outcome = run_seed(seed, Options::default());
        assert!(
            outcome.violations.is_empty(),
            "replay with LEDGERMQ_SIM_SEED={seed}\n{}\n{:#?}",
            outcome.trace_tail.join("\n"),
            outcome.violations
        );
        if started.elapsed() >= Duration::from_secs(seconds) {
            eprintln!("{} fresh seeds in {:.1} s", seed - first + 1, started.elapsed().as_secs_f64());
            return;
        }
    }
}

#[test]
fn several_groups_finish_their_operations_after_a_power_failure() {
    let report = cluster::run(1, Crash { after_step: 2, victim: Victim::All }).unwrap();
    assert!(report.crashes.len() == 12 && report.cuts > 0, "{report:?}");
}

/// `LEDGERMQ_SIM_STEP=n` runs only that step. Three consecutive values of `LEDGERMQ_SIM_SEED` give each step every
/// victim.
#[test]
fn several_groups_survive_a_crash_after_every_step() {
    for step in number("LEDGERMQ_SIM_STEP").map_or(1..=u64::MAX, |step| step..=step) {
        let seed = number("LEDGERMQ_SIM_SEED").unwrap_or(0) * 100 + step;
        let victim = [Victim::Leader, Victim::Requester, Victim::All][(seed % 3) as usize];
        let run = || cluster::run(seed, Crash { after_step: step as usize, victim }).unwrap();
        let report = run();
        println!("step {step}, {victim:?}: {report:?}");
        assert!(step != 3 || report == run(), "the run does not replay");
        if report.crashes.is_empty() {
            break;
        }
    }
}

fn evict(seed: u64) -> eviction::Report {
    let report = eviction::run(seed, None).unwrap_or_else(|violation| panic!("{violation:#}"));
    println!("seed {seed}: {report:?}");
    assert!(report.crashes.len() == eviction::STEPS.len() && report.downloads > 0, "{report:?}");
    report
}

#[test]
fn evicted_messages_outlast_a_power_failure_at_each_step_of_an_eviction() {
    assert!(evict(1).altered_uploads > 0, "the bucket has altered no upload");
}

/// `LEDGERMQ_SIM_SEED` is the first seed, and `LEDGERMQ_SIM_SEEDS` their number.
#[test]
fn evictions_survive_a_crash_after_every_step() {
    let first = number("LEDGERMQ_SIM_SEED").unwrap_or(2);
    assert_eq!(evict(first), evict(first), "the run does not replay");
    for seed in (first..first + number("LEDGERMQ_SIM_SEEDS").unwrap_or(SEEDS_DEFAULT)).skip(1) {
        evict(seed);
    }
}

#[test]
fn every_bug_in_an_eviction_is_detected() {
    let wanted = chosen(EVICTION.map(|(defect, _)| defect));
    for (defect, symptom) in EVICTION.into_iter().filter(|(defect, _)| wanted.contains(defect)) {
        // These seeds pass without the bug, in the tests above.
        let violation = (1..SEEDS_DEFAULT).find_map(|seed| eviction::run(seed, Some(defect)).err());
        let violation = format!("{:#}", violation.unwrap_or_else(|| panic!("{defect:?} is not detected")));
        println!("{}: {violation}", defect.name());
        assert!(violation.contains(symptom), "{defect:?}: {violation}");
    }
}
