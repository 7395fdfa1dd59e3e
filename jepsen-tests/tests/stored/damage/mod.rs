//! Flips one bit in each kind of file of a data directory. The cluster then compacts, expires, backs up and moves its
//! leadership. No client may get a wrong byte or miss a message, and the node must report the damage.
//!
//! Each case starts from a copy of the same data. `LEDGERMQ_FUZZ_SEED` chooses the bits, and `LEDGERMQ_DAMAGE_KIND`
//! limits the sweep to the kinds that contain its text.

mod files;
mod workload;

use std::panic::catch_unwind;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use ledgermq_cluster::{ClusterPlan, Member, Remoting};

use self::files::{Expected, FlippedBit, KINDS, assert_all_known};
use crate::support::{Brokers, NODES, PATIENCE, eventually};

const VICTIM: Member = NODES[0];
const OTHER: Member = NODES[1];
const REPORT_WORDS: [&str; 6] = ["damage", "corrupt", "checksum", "unreadable", "unusable", "failed to read"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    Stopped,
    BeforeFirstRead,
    AfterFirstRead,
}

#[test]
fn on_a_stopped_leader() -> Result<()> {
    sweep(VICTIM, Moment::Stopped)
}

#[test]
fn on_a_leader_before_the_first_read() -> Result<()> {
    sweep(VICTIM, Moment::BeforeFirstRead)
}

#[test]
fn on_a_leader_after_the_first_read() -> Result<()> {
    sweep(VICTIM, Moment::AfterFirstRead)
}

#[test]
fn on_a_stopped_follower() -> Result<()> {
    sweep(OTHER, Moment::Stopped)
}

#[test]
fn on_a_follower_before_the_first_read() -> Result<()> {
    sweep(OTHER, Moment::BeforeFirstRead)
}

#[test]
fn on_a_follower_after_the_first_read() -> Result<()> {
    sweep(OTHER, Moment::AfterFirstRead)
}

fn sweep(leader: Member, moment: Moment) -> Result<()> {
    let [seed, only] =
        ["LEDGERMQ_FUZZ_SEED", "LEDGERMQ_DAMAGE_KIND"].map(|name| std::env::var(name).unwrap_or_default());
    let mut original = Brokers::start(configure)?;
    workload::write(&original)?;
    original.runtime.block_on(original.bed.cluster.end(PATIENCE))?;
    assert_all_known(&original.bed.cluster.data_dir(VICTIM));
    let (data, mut failed) = (original.bed.cluster.dir(), Vec::new());
    for &(kind, expected) in KINDS.iter().filter(|of| of.1 != Expected::Exempt && of.0.contains(&only)) {
        let random = crc32c::crc32c(format!("{seed} {leader} {moment:?} {kind}").as_bytes());
        let case = Case { leader, moment, kind, expected, random };
        if catch_unwind(|| case.run(data).expect(kind)).is_err() {
            failed.push(kind);
        }
    }
    ensure!(failed.is_empty(), "data or a report is lost after damage to {failed:?}, with seed {seed:?}");
    original.passed()
}

fn configure(plan: &mut ClusterPlan) -> Result<()> {
    (plan.remoting, plan.segment_size_bytes) = (Remoting::Free, 32 << 20);
    let settings = [
        "storage.snapshot_interval_bytes=4194304",
        "storage.segment_reuse_s=0",
        "storage.purge_margin_entries=1000",
        "topics.retention_check_ms=200",
    ];
    plan.broker_settings.extend(settings.map(str::to_owned));
    Ok(())
}

struct Case {
    leader: Member,
    moment: Moment,
    kind: &'static str,
    expected: Expected,
    random: u32,
}

impl Case {
    fn run(&self, data: &Path) -> Result<()> {
        let mut brokers = Brokers::start(|plan| {
            // `cp` keeps the hard links between checkpoints and snapshots.
            let from = NODES.map(|member| data.join(member.to_string()));
            ensure!(
                Command::new("cp")
                    .args(["-a", "--sparse=always"])
                    .args(from)
                    .arg(&plan.dir)
                    .status()?
                    .success()
            );
            configure(plan)
        })?;
        // The scrub would find the damage before a client does.
        brokers.bed.cluster.set(VICTIM, "storage", "scrub_interval_s", 0)?;
        brokers.restart(VICTIM)?;
        if self.moment == Moment::AfterFirstRead {
            brokers.lead(1, VICTIM);
            workload::check(&brokers, VICTIM, "before")?;
        }
        brokers.lead(1, self.leader);
        if self.moment == Moment::Stopped {
            stop(&mut brokers)?;
        }
        assert_eq!(report(&brokers), None, "nothing is damaged yet");
        let bit = FlippedBit::new(&brokers.bed.cluster.data_dir(VICTIM), self.kind, self.random)?;
        println!("{}: {bit:?}", self.kind);
        if self.moment == Moment::Stopped {
            self.start(&mut brokers, &bit)?;
            brokers.lead(1, self.leader);
        }

        workload::maintain(&brokers, self.leader)?;
        for member in [VICTIM, OTHER] {
            brokers.lead(1, member);
            workload::check(&brokers, member, &member.to_string())?;
        }
        // A start and the scrub find the damage that no read has met.
        if report(&brokers).is_none() && bit.is_on_disk() {
            brokers.bed.cluster.set(VICTIM, "storage", "scrub_interval_s", 1)?;
            stop(&mut brokers)?;
            self.start(&mut brokers, &bit)?;
            if self.expected == Expected::Reported {
                eventually("a report", || (report(&brokers).is_some() || !bit.is_on_disk()).then_some(()));
            }
            brokers.lead(1, VICTIM);
            workload::check(&brokers, VICTIM, "restarted")?;
        }
        println!("  reported: {:?}", report(&brokers));
        brokers.runtime.block_on(brokers.bed.cluster.wait_ready(PATIENCE))?;
        stop(&mut brokers)?;
        assert_all_known(&brokers.bed.cluster.data_dir(VICTIM));
        brokers.bed.cluster.kill_all(&NODES[1..])?;
        brokers.passed()
    }

    fn start(&self, brokers: &mut Brokers, bit: &FlippedBit) -> Result<()> {
        let mut start = || {
            brokers.bed.cluster.restart(VICTIM)?;
            brokers.runtime.block_on(brokers.bed.cluster.wait_member_ready(VICTIM, PATIENCE))
        };
        match start() {
            Err(_) if self.expected == Expected::RefusedStart => bit.undo().and_then(|()| start()),
            started => started,
        }
    }
}

fn stop(brokers: &mut Brokers) -> Result<()> {
    let status = brokers.runtime.block_on(brokers.bed.cluster.terminate(VICTIM, PATIENCE))?;
    ensure!(status.success(), "{VICTIM} ended with {status}");
    Ok(())
}

/// The first line of the victim's log that reports damage.
fn report(brokers: &Brokers) -> Option<String> {
    let log = std::fs::read_to_string(brokers.bed.cluster.log_path(VICTIM)).expect("a log");
    let is_report = |line: &&str| REPORT_WORDS.iter().any(|word| line.contains(word));
    log.lines().filter(|line| !line.contains("INFO")).find(is_report).map(str::to_owned)
}
