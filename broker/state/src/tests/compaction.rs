//! Compaction and relocation, also against a model under random programs.

use std::collections::BTreeMap;

use ledgermq_common::topic_config::{
    CLEANUP_POLICY, DELETE_RETENTION_MS, MAX_COMPACTION_LAG_MS, MIN_COMPACTION_LAG_MS, SEGMENT_BYTES,
    SEGMENT_MS,
};
use ledgermq_raft_store::io::SimulatedDisk;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::record_batches::{Pair, batch, in_transaction, pair};
use super::*;
use crate::command::{BeginTransaction, Marker, ProducerEpoch};
use crate::kernel::references::STRETCH_BYTES;

pub(super) const SEGMENT: u64 = 4 * STRETCH_BYTES;
pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const TOMBSTONE_MS: u64 = 10_000;
const PRODUCER: ProducerEpoch = ProducerEpoch { producer: 1_000, epoch: 0 };
/// So small that a pass takes several commands, and a queue several passes.
pub(super) const LIMITS: RelocationLimits = RelocationLimits { command_bytes: 700, keys: 6 };

impl Replica {
    pub(super) fn set_config(&mut self, topic: TopicId, changes: &[(String, String)]) {
        let settings = self.state.topic_by_id(topic).map_or(TopicSettings::normal(1), |topic| topic.settings);
        let changes = changes.iter().cloned().collect();
        self.propose(&Command::ConfigureTopic(ConfigureTopic { topic, settings, changes }));
    }

    pub(super) fn planning(&self) -> Planning {
        Planning {
            now: self.now,
            default_retention_ms: HOUR_MS,
            segment_bytes: SEGMENT,
            heads_from: PhysicalOffset(0),
            is_short: false,
            kept_room_bytes: u64::MAX,
            round: 0,
        }
    }

    /// Does what a leader would until it is replaced after `commands_max` commands. Returns their number.
    pub(super) fn relocate(&mut self, commands_max: usize) -> usize {
        if self.state.kept_store().is_some() {
            return self.seal(commands_max);
        }
        let mut commands = 0;
        for mut relocator in self.state.relocation_plan(self.planning()) {
            while commands < commands_max {
                let read = |at, bytes| Ok(self.log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))));
                match relocator.step(&self.state, self.now, LIMITS, &read).expect("a step") {
                    RelocationStep::Propose(command) => {
                        assert_eq!(self.propose(&Command::RelocateQueue(command)), Answer::Relocated(true));
                        commands += 1;
                    }
                    RelocationStep::Continue => {}
                    RelocationStep::Done => break,
                }
            }
        }
        commands
    }
}

/// What was stored at an offset.
struct Sent {
    offset: u64,
    pair: Pair,
    is_open: bool,
}

pub(super) struct Bed {
    pub(super) replica: Replica,
    /// That of the kept files. Without it, the bed relocates as at feature level 3.
    pub(super) disk: Option<SimulatedDisk>,
    pub(super) topic: TopicId,
    /// Without aborted messages.
    sent: Vec<Sent>,
    sends: u32,
    sequence: i32,
    serial: u64,
    is_in_transaction: bool,
}

impl Bed {
    fn new(directory: Option<&Path>) -> Self {
        let mut replica = Replica::open(directory, Log::default());
        let topic = replica.topic("prices", 1);
        Self {
            replica,
            disk: None,
            topic,
            sent: Vec::new(),
            sends: 0,
            sequence: 0,
            serial: 0,
            is_in_transaction: false,
        }
    }

    pub(super) fn compacted(directory: Option<&Path>) -> Self {
        let mut bed = Self::new(directory);
        let changes =
            [CLEANUP_POLICY.to("compact"), MAX_COMPACTION_LAG_MS.to(1), DELETE_RETENTION_MS.to(TOMBSTONE_MS)];
        bed.replica.set_config(bed.topic, &changes);
        bed
    }

    pub(super) fn sealed(directory: Option<&Path>) -> (Self, SimulatedDisk) {
        let (bed, disk) = (Self::compacted(None), SimulatedDisk::new(1));
        let replica = Replica::with_disk(directory, bed.replica.log, &disk);
        (Self { replica, disk: Some(disk.clone()), ..bed }, disk)
    }

    /// Its topic is not compacted.
    pub(super) fn plain_with_disk(directory: Option<&Path>) -> Self {
        let (bed, disk) = (Self::new(None), SimulatedDisk::new(1));
        Self { replica: Replica::with_disk(directory, bed.replica.log, &disk), disk: Some(disk), ..bed }
    }

    /// What a consumer may get of the messages that were sent.
    pub(super) fn stable(&self) -> Vec<(u64, Pair)> {
        self.sent
            .iter()
            .take_while(|sent| !sent.is_open)
            .map(|sent| (sent.offset, sent.pair.clone()))
            .collect()
    }

    fn both() -> [Self; 2] {
        [Self::compacted(None), Self::sealed(None).0]
    }

    fn note(&mut self, first: QueueOffset, pairs: &[Pair], is_open: bool) {
        let sent =
            (first.get()..).zip(pairs).map(|(offset, pair)| Sent { offset, pair: pair.clone(), is_open });
        self.sent.extend(sent);
        self.sends += 1;
    }

    pub(super) fn send(&mut self, pair: Pair) {
        let mut single = message(0, &format!("id-{}", self.sends));
        single.properties.keys = pair.0.iter().cloned().collect();
        single.properties.is_body_null = pair.1.is_none();
        single.body = pair.1.clone().unwrap_or_default().into();
        let offset = self.replica.send(self.topic, &[single])[0].offset;
        self.note(offset, &[pair], false);
    }

    pub(super) fn append(&mut self, pairs: &[Pair]) {
        let offset = self.replica.append_batch(batch(self.topic, self.sends.into(), pairs, &[])).offset;
        self.note(offset, pairs, false);
    }

    pub(super) fn append_in_transaction(&mut self, pairs: &[Pair]) {
        if !std::mem::replace(&mut self.is_in_transaction, true) {
            self.serial += 1;
            let begin =
                BeginTransaction { producer: PRODUCER, serial: self.serial, incarnation: 1, timeout_ms: 1 };
            self.replica.propose(&Command::BeginTransaction(begin));
        }
        let record = batch(self.topic, self.sends.into(), pairs, &[]);
        let offset =
            self.replica.append_batch(in_transaction(record, PRODUCER.producer, self.sequence)).offset;
        self.sequence += pairs.len() as i32;
        self.note(offset, pairs, true);
    }

    pub(super) fn end_transaction(&mut self, is_commit: bool) {
        if std::mem::take(&mut self.is_in_transaction) {
            let marker = Marker { producer: PRODUCER, serial: self.serial, is_commit };
            self.replica.propose(&Command::WriteMarkers(marker));
            self.sent.retain_mut(|sent| !std::mem::take(&mut sent.is_open) || is_commit);
        }
    }

    pub(super) fn compact(&mut self) {
        self.replica.pass_ms(2);
        for _ in 0..1_000 {
            if self.replica.relocate(1_000) == 0 {
                return;
            }
        }
        panic!("compaction does not end");
    }

    /// Other topics fill the log, and what nothing refers to is released.
    pub(super) fn fill_and_release(&mut self, bytes: u64) -> PhysicalOffset {
        self.replica.log.skip(bytes);
        self.replica.group("filler");
        let below = self.replica.state.log_pins().edge();
        self.replica.propose(&Command::ReleaseLog(ReleaseLog { below }));
        below
    }

    pub(super) fn offsets(&self) -> Vec<u64> {
        self.replica.pairs(self.topic).into_iter().map(|(offset, _)| offset).collect()
    }

    /// The stable messages that no later one supersedes, tombstones included.
    pub(super) fn latest(&self) -> BTreeMap<u64, Pair> {
        let stable = || self.sent.iter().take_while(|sent| !sent.is_open);
        let last: BTreeMap<_, _> = stable().map(|sent| (&sent.pair.0, sent.offset)).collect();
        let is_latest = |sent: &&Sent| sent.pair.0.is_none() || last[&sent.pair.0] == sent.offset;
        stable().filter(is_latest).map(|sent| (sent.offset, sent.pair.clone())).collect()
    }

    /// A reader from the start gets only what was sent, in order, and ends with the latest value of every key.
    pub(super) fn check(&self) {
        let read = self.replica.pairs(self.topic);
        assert!(read.is_sorted_by(|a, b| a.0 < b.0));
        let stable = self.sent.iter().take_while(|sent| !sent.is_open);
        let stable: BTreeMap<_, _> = stable.map(|sent| (sent.offset, &sent.pair)).collect();
        for (offset, pair) in &read {
            assert_eq!(stable.get(offset), Some(&pair), "offset {offset}");
        }
        for (offset, (key, value)) in self.latest() {
            let is_deleted = key.is_some() && value.is_none() && read.iter().all(|(_, pair)| pair.0 != key);
            assert!(
                is_deleted || read.iter().any(|(at, _)| *at == offset),
                "offset {offset} of {key:?} is lost"
            );
        }
    }

    pub(super) fn restart(&mut self, directory: &Path) {
        let digest = self.replica.state.state_digest();
        self.replica.state.close().expect("closed");
        let Replica { state, log, now } = std::mem::replace(&mut self.replica, Replica::in_memory());
        drop(state);
        let replica = match &self.disk {
            Some(disk) => Replica::with_disk(Some(directory), log, disk),
            None => Replica::open(Some(directory), log),
        };
        self.replica = Replica { now, ..replica };
        assert_eq!(self.replica.state.state_digest(), digest);
    }

    fn restore_from_snapshot(&mut self) {
        let restored = if let Some(disk) = &mut self.disk {
            *disk = SimulatedDisk::new(2);
            self.replica.copy_to(disk).state
        } else {
            let (applied, stream) = self.replica.state.snapshot().expect("a snapshot");
            let restored = Replica::in_memory().state;
            restored.restore(applied.expect("entries"), stream).expect("restored");
            restored
        };
        assert_eq!(restored.state_digest(), self.replica.state.state_digest());
        self.replica.state = restored;
    }
}

pub(super) fn tombstone(key: &str) -> Pair {
    (Some(key.to_owned()), None)
}

#[test]
fn the_latest_message_of_each_key_keeps_its_offset_and_store_time() {
    for mut bed in Bed::both() {
        bed.send(pair("a", "1"));
        bed.append(&[pair("b", "1"), pair("c", "1"), pair("a", "2"), pair("b", "2")]);
        bed.replica.pass_ms(500);
        bed.send(pair("c", "2"));
        bed.compact();
        assert_eq!(
            bed.replica.pairs(bed.topic),
            [(3, pair("a", "2")), (4, pair("b", "2")), (5, pair("c", "2"))]
        );
        let stored_at = |offset| bed.replica.state.stored_at(bed.topic, QueueId(0), offset);
        assert_eq!([4, 5].map(stored_at), [START, START + 500].map(|ms| Some(UnixMillis(ms))));
        assert_eq!(bed.replica.state.queue_ranges(bed.topic).expect("the topic")[0], 0..6);
    }
}

#[test]
fn a_tombstone_outlasts_the_values_that_it_deletes_by_the_delete_retention() {
    for mut bed in Bed::both() {
        bed.append(&[pair("a", "1"), pair("b", "1"), tombstone("a")]);
        bed.replica.pass_ms(10 * TOMBSTONE_MS);
        bed.compact();
        bed.replica.pass_ms(TOMBSTONE_MS - 100);
        bed.compact();
        assert_eq!(bed.offsets(), [1, 2]);
        bed.replica.pass_ms(100);
        bed.compact();
        assert_eq!(bed.offsets(), [1]);
    }
}

#[test]
fn messages_within_the_minimum_lag_and_behind_an_open_transaction_supersede_nothing() {
    for mut bed in Bed::both() {
        bed.replica.set_config(bed.topic, &[MIN_COMPACTION_LAG_MS.to(5_000)]);
        bed.append(&[pair("a", "1"), pair("a", "2")]);
        bed.replica.pass_ms(6_000);
        bed.send(pair("a", "3"));
        bed.compact();
        assert_eq!(bed.offsets(), [1, 2]);

        bed.append_in_transaction(&[pair("a", "aborted")]);
        bed.replica.pass_ms(6_000);
        bed.compact();
        assert_eq!(bed.offsets(), [2]);
        bed.end_transaction(false);
        bed.replica.pass_ms(6_000);
        bed.compact();
        assert_eq!(bed.offsets(), [2]);
    }
}

#[test]
fn a_jump_of_the_time_does_not_count_towards_the_minimum_lag() {
    for mut bed in Bed::both() {
        bed.replica.set_config(bed.topic, &[MIN_COMPACTION_LAG_MS.to(5_000)]);
        bed.append(&[pair("a", "1"), pair("a", "2")]);
        super::rewind::jump(&mut bed.replica);
        bed.compact();
        assert_eq!(bed.offsets(), [0, 1]);
        bed.replica.pass_ms(6_000);
        bed.compact();
        assert_eq!(bed.offsets(), [1]);
    }
}

#[test]
fn the_head_of_a_queue_stays_whole() {
    for mut bed in Bed::both() {
        bed.replica.set_config(bed.topic, &[MAX_COMPACTION_LAG_MS.to(i64::MAX)]);
        (0..60).for_each(|_| bed.send(pair("a", &"x".repeat(50_000))));
        bed.replica.pass_ms(HOUR_MS);
        bed.compact();
        assert_eq!(bed.offsets(), Vec::from_iter(0..60));
        bed.replica.set_config(bed.topic, &[SEGMENT_BYTES.to(30 * 50_000)]);
        bed.compact();
        assert_eq!(bed.offsets(), Vec::from_iter(29..60));
        (0..2).for_each(|_| bed.send(pair("a", "recent")));
        bed.replica.set_config(bed.topic, &[SEGMENT_MS.to(60_000)]);
        bed.compact();
        assert_eq!(bed.offsets(), [59, 60, 61]);
    }
}

/// Each survivor is a span of its own, which takes more room in a command than its record does.
#[test]
fn relocation_counts_the_spans_of_a_lane_in_its_cost() {
    let mut bed = Bed::compacted(None);
    let pairs = (0..2_000).flat_map(|key| [pair(&key.to_string(), "1"), pair("busy", "1")]);
    bed.append(&Vec::from_iter(pairs));
    let start = bed.replica.log.end;
    bed.compact();
    let copy_bytes = bed.replica.log.end - start;
    let planned = |bed: &Bed| {
        bed.replica.state.relocation_plan(Planning { segment_bytes: 1, ..bed.replica.planning() }).len()
    };
    bed.fill_and_release(copy_bytes / 2);
    assert_eq!(planned(&bed), 0, "a copy would free less than twice its size");
    bed.fill_and_release(copy_bytes);
    assert_eq!(planned(&bed), 1);
}

#[test]
fn a_consumer_group_passes_removed_offsets_and_ends_their_leases() {
    for mut bed in Bed::both() {
        let (topic, group) = (bed.topic, bed.replica.group("billing"));
        bed.append(&[pair("a", "1"), pair("b", "1"), pair("a", "2"), pair("a", "3"), tombstone("c")]);
        assert_eq!(offsets(&bed.replica.receive(group, topic, 1, 1_000)), [(0, 0)]);
        for _ in 0..2 {
            bed.compact();
            bed.replica.pass_ms(TOMBSTONE_MS);
        }
        let granted = bed.replica.receive(group, topic, 9, 1_000);
        assert_eq!(offsets(&granted), [(0, 1), (0, 3)]);
        bed.replica.ack(group, topic, &granted);
        assert_eq!(bed.replica.state.lag(group, topic), Lag::default());
    }
}

#[test]
fn a_compacted_topic_does_not_expire_unless_its_policy_also_deletes() {
    for mut bed in Bed::both() {
        bed.append(&[pair("a", "1"), pair("b", "1"), pair("a", "2")]);
        bed.compact();
        bed.replica.pass_ms(2 * HOUR_MS);
        assert_eq!(bed.replica.state.expiry_plan(bed.replica.now, HOUR_MS, Some(0)), []);
        bed.send(pair("c", "1"));
        bed.replica.set_config(bed.topic, &[CLEANUP_POLICY.to("compact,delete")]);
        for plan in bed.replica.state.expiry_plan(bed.replica.now, HOUR_MS, None) {
            bed.replica.propose(&Command::ExpireMessages(plan));
        }
        assert_eq!(bed.offsets(), [3]);
    }
}

#[test]
fn a_topic_with_long_retention_is_relocated_so_that_old_segments_are_released() {
    let mut bed = Bed::new(None);
    bed.send(pair("a", "1"));
    bed.append(&[pair("a", "2"), pair("b", "1")]);
    let before = bed.replica.pairs(bed.topic);
    assert_eq!(bed.fill_and_release(3 * SEGMENT), PhysicalOffset(0));
    assert_eq!(bed.replica.relocate(9), 0, "a topic with the default retention waits for its expiry");

    let forever = SetTopicRetention { topic: bed.topic, retention_ms: Some(0) };
    bed.replica.propose(&Command::SetTopicRetention(forever));
    for round in 1..=2 {
        assert!(bed.replica.relocate(9) > 0);
        assert_eq!(bed.replica.relocate(9), 0, "nothing is gained by relocating again at once");
        assert!(bed.fill_and_release(3 * SEGMENT).get() >= round * 3 * SEGMENT);
        assert_eq!(bed.replica.pairs(bed.topic), before);
    }
    for key in [SearchKey::MessageId("id-0"), SearchKey::Key("b")] {
        assert_eq!(bed.replica.state.search(bed.topic, key, PhysicalOffset(0), 9).len(), 1);
    }
}

#[test]
fn a_small_queue_is_relocated_and_a_large_one_behind_it_stays() {
    let mut bed = Bed::new(None);
    let large = bed.replica.topic("archive", 1);
    for topic in [bed.topic, large] {
        bed.replica.propose(&Command::SetTopicRetention(SetTopicRetention { topic, retention_ms: Some(0) }));
    }
    bed.send(pair("a", "1"));
    bed.replica.log.skip(SEGMENT);
    for number in 0..12 {
        let body = vec![0; STRETCH_BYTES as usize].into();
        bed.replica.send(large, &[NewMessage { body, ..message(0, &format!("large-{number}")) }]);
    }
    bed.fill_and_release(0);

    assert_eq!(bed.replica.relocate(99), 1);
    assert!(!bed.replica.state.is_relocated(large));
    assert_eq!(bed.fill_and_release(0), PhysicalOffset(SEGMENT));
}

#[test]
fn a_dead_letter_never_refers_to_bytes_that_relocation_has_released() {
    let mut bed = Bed::compacted(None);
    let (topic, consumer_group) = (bed.topic, bed.replica.group("billing"));
    bed.send(pair("a", "1"));
    let lease = bed.replica.receive(consumer_group, topic, 1, HOUR_MS)[0];
    let give_up = |bed: &Bed| {
        let mut letter = super::dead_letters::letter(topic, lease, DeadLetterReason::Forwarded);
        letter.record.physical =
            bed.replica.state.locate(topic, lease.queue, lease.offset).expect("stored").physical;
        Command::DeadLetter(DeadLetter { consumer_group, topic, letters: vec![letter] })
    };
    let outdated = give_up(&bed);
    bed.fill_and_release(SEGMENT);
    bed.compact();
    bed.fill_and_release(0);

    let outcome = |created, outcome| Answer::DeadLettered(DeadLettered { created, outcomes: vec![outcome] });
    assert_eq!(bed.replica.propose(&outdated), outcome(false, DeliveryOutcome::Stale));
    let current = give_up(&bed);
    assert_eq!(bed.replica.propose(&current), outcome(true, DeliveryOutcome::Done));
}

#[test]
fn the_command_of_a_former_leader_has_no_effect() {
    let mut bed = Bed::compacted(None);
    bed.append(&[pair("a", "1"), pair("a", "2")]);
    bed.compact();
    let former = bed.replica.log.entries.last().expect("the command").payload.clone();
    assert!((0..former.len()).all(|length| Command::decode(&former.slice(..length)).is_err()));
    bed.send(pair("a", "3"));
    bed.compact();
    assert_eq!(bed.replica.propose_bytes(former), Answer::Relocated(false));
    assert_eq!(bed.offsets(), [2]);
}

/// A key, of which 0 is none, and whether the message is a tombstone.
type Write = (u8, bool);

#[derive(Debug, Clone)]
enum Step {
    Send(Write),
    Append(Vec<Write>),
    AppendInTransaction(Vec<Write>),
    EndTransaction(bool),
    Relocate(usize),
    SetCompacted(bool),
    FillAndRelease(u64),
    Pass(u64),
    Checkpoint,
    Recover,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let write = || (0u8..24, proptest::bool::weighted(0.2));
    let writes = || proptest::collection::vec(write(), 1..20);
    let step = prop_oneof![
        4 => write().prop_map(Step::Send),
        4 => writes().prop_map(Step::Append),
        2 => writes().prop_map(Step::AppendInTransaction),
        3 => any::<bool>().prop_map(Step::EndTransaction),
        8 => (1usize..5).prop_map(Step::Relocate),
        1 => proptest::bool::weighted(0.7).prop_map(Step::SetCompacted),
        2 => (0..2 * SEGMENT).prop_map(Step::FillAndRelease),
        4 => (0..TOMBSTONE_MS).prop_map(Step::Pass),
        2 => Just(Step::Checkpoint),
        1 => Just(Step::Recover),
    ];
    proptest::collection::vec(step, 60)
}

fn run(program: &[Step], directory: Option<&Path>, is_sealed: bool) {
    let mut bed = if is_sealed { Bed::sealed(directory).0 } else { Bed::compacted(directory) };
    for (step, number) in program.iter().zip(0..) {
        let pair = |&(key, is_tombstone): &Write| {
            ((key > 0).then(|| format!("key-{key}")), (!is_tombstone).then(|| format!("value-{number}")))
        };
        match step {
            Step::Send(write) => bed.send(pair(write)),
            Step::Append(writes) => bed.append(&Vec::from_iter(writes.iter().map(pair))),
            Step::AppendInTransaction(writes) => {
                bed.append_in_transaction(&Vec::from_iter(writes.iter().map(pair)))
            }
            Step::EndTransaction(is_commit) => bed.end_transaction(*is_commit),
            Step::Relocate(commands) => _ = bed.replica.relocate(*commands),
            Step::SetCompacted(is_compacted) => {
                let policy = if *is_compacted { "compact" } else { "delete" };
                bed.replica.set_config(bed.topic, &[CLEANUP_POLICY.to(policy)]);
            }
            Step::FillAndRelease(bytes) => _ = bed.fill_and_release(*bytes),
            Step::Pass(ms) => bed.replica.pass_ms(*ms),
            Step::Checkpoint => bed.replica.state.checkpoint().expect("written"),
            Step::Recover => match directory {
                Some(directory) => bed.restart(directory),
                None => bed.restore_from_snapshot(),
            },
        }
        bed.check();
    }
    bed.end_transaction(true);
    bed.replica.set_config(bed.topic, &[CLEANUP_POLICY.to("compact")]);
    for _ in 0..3 {
        bed.compact();
        bed.replica.pass_ms(TOMBSTONE_MS);
    }
    let mut expected = bed.latest();
    expected.retain(|_, (key, value)| key.is_none() || value.is_some());
    assert_eq!(bed.replica.pairs(bed.topic), Vec::from_iter(expected));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_reader_always_ends_with_the_latest_values_and_at_last_nothing_else_remains(program in steps()) {
        run(&program, None, false);
run(&program, None, true);
    }
}

#[test]
fn compaction_continues_across_checkpoints_and_restarts() {
    let mut runner = TestRunner::deterministic();
    for is_sealed in [false, false, false, true, true, true] {
        let directory = tempfile::tempdir().expect("a directory");
        run(&steps().new_tree(&mut runner).expect("a program").current(), Some(directory.path()), is_sealed);
    }
}
