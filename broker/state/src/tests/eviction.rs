//! Evicted messages: reads, searches, expiry and their return, also against a model under random programs.

use std::collections::BTreeMap;
use std::ops::Range;

use ledgermq_common::topic_config::{CLEANUP_POLICY, MAX_COMPACTION_LAG_MS};
use ledgermq_raft_store::io::SimulatedDisk;
use parking_lot::Mutex;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::compaction::{Bed, HOUR_MS, SEGMENT};
use super::many_topics::{checkpointed, record_files};
use super::record_batches::{Pair, pair};
use super::*;
use crate::command::{EvictQueues, ExpiryCause, ForgetObjects, MoveObjects, ReserveObjects, ReturnObjects};
use crate::{SearchScope, is_evicted};

const QUEUE: QueueId = QueueId(0);

/// The pages of each object by its checksum. It is its own cache, which is empty while the bucket is down.
#[derive(Debug, Default)]
struct Bucket {
    objects: Mutex<BTreeMap<u64, Vec<u8>>>,
    is_down: Mutex<bool>,
}

impl ObjectCache for Bucket {
    fn read(&self, object: &Arc<ObjectRef>, range: Range<u64>) -> Option<Bytes> {
        let content = object.whole_content(self.objects.lock().get(&object.checksum)?).ok()?;
        (!*self.is_down.lock()).then(|| Bytes::from(content).slice(range.start as usize..range.end as usize))
    }

    fn prefetch(&self, object: &Arc<ObjectRef>, range: Range<u64>) {
        assert!(range.end <= object.bytes, "{range:?} is outside the object");
    }

    fn read_ahead_bytes(&self, _: (TopicId, QueueId), _: u64) -> u64 {
        2_000
    }
}

struct Tiered {
    bed: Bed,
    bucket: Arc<Bucket>,
}

fn location(folder: &str) -> Location {
    Location { url: "s3://bucket".to_owned(), folder: folder.to_owned() }
}

fn rows(keys: Range<u32>) -> Vec<Pair> {
    keys.map(|key| pair(&format!("key-{key}"), &format!("value of {key}"))).collect()
}

impl Tiered {
    fn new(directory: Option<&Path>) -> Self {
        let tiered = Self { bed: Bed::plain_with_disk(directory), bucket: Arc::default() };
        tiered.attach(&tiered.bed.replica);
        tiered
    }

    fn attach(&self, replica: &Replica) {
        replica.state.attach_object_cache(Arc::<Bucket>::clone(&self.bucket));
        replica.state.assert_invariants();
    }

    fn state(&self) -> &Arc<BrokerState> {
        &self.bed.replica.state
    }

    /// Reserves and uploads everything that is stored by now.
    fn upload(&mut self) -> EvictQueues {
        let replica = &mut self.bed.replica;
        replica.pass_ms(1);
        let planning = EvictionPlanning {
            stored_before: replica.now,
            waiting_bytes_max: 0,
            object_bytes: 1_000,
            step_bytes: 300,
            default_retention_ms: HOUR_MS,
        };
        let (mut evictor, _) = replica.state.eviction_plan(planning);
        let read = |at, bytes| {
            assert!(at >= replica.state.retained_from(), "the segment of {at} is deleted");
            Ok(replica.log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))))
        };
        let packed = Vec::from_iter(std::iter::from_fn(|| {
            evictor.next_object(&replica.state, &read).expect("packed")
        }));
        assert_eq!(evictor.unreadable, []);
        let reserve = ReserveObjects {
            location: location("own"),
            objects: packed.iter().map(|of| of.checksum).collect(),
            at: replica.now,
        };
        let Answer::Reserved(first) = replica.propose(&Command::ReserveObjects(reserve)) else {
            panic!("not reserved")
        };
        self.bucket.objects.lock().extend(packed.iter().map(|of| (of.checksum.0, of.pages.clone())));
        EvictQueues { objects: (first..).zip(packed.into_iter().map(|of| of.content)).collect() }
    }

    fn commit(&mut self, command: EvictQueues) -> u32 {
        let Answer::Evicted(sections) = self.bed.replica.propose(&Command::EvictQueues(command)) else {
            panic!("refused")
        };
        sections
    }

    fn evict(&mut self) -> u32 {
        let command = self.upload();
        self.commit(command)
    }

    fn switch_off(&mut self) {
        let next_number = self.state().evicted_objects().next_number;
        self.bed.replica.propose(&Command::ReturnObjects(ReturnObjects { next_number }));
    }

    fn bring_back(&self, replica: &Replica, objects_max: usize) -> io::Result<()> {
        std::iter::from_fn(|| replica.state.next_returning()).take(objects_max).try_for_each(|next| {
            let pages = self.bucket.objects.lock()[&next.object().checksum].clone();
            replica.state.store_returned(&next, &pages, replica.now)
        })
    }

    /// Deletes what the log calls unused.
    fn delete_unused(&mut self) -> usize {
        let objects = self.state().evicted_objects();
        let numbers = Vec::from_iter(objects.with_status(ObjectStatus::Unused).map(|of| of.at.number));
        self.bed.replica.propose(&Command::ForgetObjects(ForgetObjects { numbers: numbers.clone() }));
        numbers.len()
    }

    fn purge(&mut self, cause: ExpiryCause, min: u64) {
        let (topic, stored_before) = (self.bed.topic, self.bed.replica.now);
        let retention = self.state().topic_retention(topic, HOUR_MS);
        let queues = vec![(QUEUE, min)];
        self.bed.replica.propose(&Command::ExpireMessages(ExpireMessages {
            topic,
            stored_before,
            cause,
            retention,
            queues,
        }));
    }

    fn start(&self) -> u64 {
        self.state().queue_bounds(self.bed.topic, QUEUE).expect("a queue").start
    }

    /// The replica has exactly what was sent, and finds each message by its time, its key and its origin.
    fn check(&self, replica: &Replica) {
        let (state, topic) = (&replica.state, self.bed.topic);
        let mut expected = self.bed.stable();
        expected.retain(|(offset, _)| *offset >= self.start());
        assert_eq!(replica.pairs(topic), expected);
        let entries = state.range(topic, QUEUE, QueueOffset(0), u32::MAX);
        for ((_, entry), (offset, (key, _))) in entries.iter().zip(&expected).step_by(3) {
            let first = state.offset_at(topic, QUEUE, entry.stored_at).expect("a queue");
            let reached = state.range(topic, QUEUE, first, 1)[0];
            assert_eq!(Some(&reached), entries.iter().find(|(_, of)| of.stored_at >= entry.stored_at));
            let origin = replica.origin_of(*entry);
            let place = state.place_of_record(topic, QUEUE, state.current_address(origin), None);
            assert_eq!(place.map(|(at, _)| at.get()), Some(*offset), "by the origin {origin}");
            let scope = if is_evicted(entry.physical) { SearchScope::Bucket } else { SearchScope::Local };
            let (found, _) = state.search_by_origin(
                topic,
                SearchKey::Key(key.as_ref().expect("a key")),
                scope,
                origin,
                100,
            );
            assert!(found.iter().any(|record| record.physical == entry.physical), "{key:?} is not found");
        }
    }

    fn filled() -> Self {
        let mut tiered = Self::new(None);
        for round in 0..8 {
            tiered.bed.append(&rows(round * 10..round * 10 + 9));
            tiered.bed.replica.pass_ms(10);
            tiered.bed.send(rows(round * 10 + 9..round * 10 + 10).remove(0));
        }
        tiered
    }
}

#[test]
fn evicted_messages_hold_no_segment_and_are_read_as_before() {
    let mut tiered = Tiered::filled();
    tiered.bed.append_in_transaction(&rows(100..103));
    tiered.bed.end_transaction(false);
    tiered.bed.append_in_transaction(&rows(103..105));
    assert!(tiered.evict() > 1);
    assert_eq!(tiered.state().evicted_end(tiered.bed.topic, QUEUE), 84, "an open transaction stays");
    tiered.bed.end_transaction(true);
    tiered.evict();
    assert!(tiered.bed.fill_and_release(SEGMENT).get() >= SEGMENT);
    assert_eq!(tiered.state().log_pins().holder(), None);
    tiered.check(&tiered.bed.replica);
    let copy = tiered.bed.replica.copy_to(&SimulatedDisk::new(2));
    tiered.attach(&copy);
    tiered.check(&copy);
    assert_eq!(copy.state.state_digest(), tiered.state().state_digest());
}

/// sled would keep a second copy of every object's record in memory.
#[test]
fn the_checkpoint_moves_to_record_files_with_the_first_object_also_on_a_new_replica() {
    let [own, new] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let mut tiered = Tiered::new(Some(own.path()));
    tiered.bed.append(&rows(0..50));
    tiered.state().checkpoint().expect("written");
    assert!(record_files(own.path()).is_empty());

    assert!(tiered.evict() > 0);
    let (applied, snapshot) = tiered.state().snapshot().expect("a snapshot");
    let copy = Replica::open(Some(new.path()), Log::default());
    copy.state.restore(applied.expect("entries"), snapshot).expect("restored");
    let digest = tiered.state().state_digest();
    for (state, directory) in [(tiered.state(), own.path()), (&copy.state, new.path())] {
        state.checkpoint().expect("written");
        state.close().expect("closed");
        assert!(!record_files(directory).is_empty());
        assert_eq!(checkpointed(directory), (applied, digest));
    }
}

#[test]
fn without_the_bucket_nothing_is_skipped_leased_or_expired_and_local_queues_are_served() {
    let mut tiered = Tiered::new(None);
    let (topic, group) = (tiered.bed.replica.topic("orders", 2), tiered.bed.replica.group("billing"));
    tiered.bed.replica.send(topic, &Vec::from_iter((0..40).map(|id| message(0, &format!("old-{id}")))));
    tiered.evict();
    tiered.bed.replica.send(topic, &[message(0, "behind"), message(1, "local")]);
    *tiered.bucket.is_down.lock() = true;

    let read = tiered.state().read_queue(topic, QUEUE, QueueOffset(0), QueueOffset(u64::MAX), 10);
    assert!(matches!(read.messages[..], [(QueueOffset(0), entry)] if is_pending(entry.physical)), "{read:?}");
    assert!(!tiered.state().is_removed(topic, QUEUE, QueueOffset(3)));
    assert_eq!(tiered.state().expiry_plan(tiered.bed.replica.now, HOUR_MS, None), []);
    let leased =
        Vec::from_iter((0..4).flat_map(|_| offsets(&tiered.bed.replica.receive(group, topic, 8, HOUR_MS))));
    assert_eq!(leased, [(1, 0)]);

    *tiered.bucket.is_down.lock() = false;
    let granted = tiered.bed.replica.receive(group, topic, 64, HOUR_MS);
    assert_eq!(offsets(&granted), Vec::from_iter((0..41).map(|offset| (0, offset))));
    assert!(granted.iter().all(|lease| lease.attempt == 1));
}

#[test]
fn an_object_is_unused_only_when_its_last_message_has_expired_and_never_because_of_the_size_limit() {
    let mut tiered = Tiered::filled();
    let objects = tiered.evict() as usize;
    tiered.purge(ExpiryCause::Size, 80);
    assert_eq!((tiered.start(), tiered.delete_unused()), (0, 0));
    tiered.purge(ExpiryCause::Request, 79);
    assert_eq!(tiered.delete_unused(), objects - 1);
    tiered.check(&tiered.bed.replica);

    // Expiry by time needs no download.
    *tiered.bucket.is_down.lock() = true;
    tiered.bed.replica.pass_ms(HOUR_MS);
    for plan in tiered.state().expiry_plan(tiered.bed.replica.now, HOUR_MS, None) {
        tiered.bed.replica.propose(&Command::ExpireMessages(plan));
    }
    assert_eq!((tiered.start(), tiered.delete_unused()), (80, 1));
}

#[test]
fn an_upload_takes_no_effect_once_its_reservation_has_ended_or_its_queue_has_changed() {
    let mut tiered = Tiered::filled();
    let (replaced, _) = (tiered.upload(), tiered.upload());
    let objects = replaced.objects.len();
    assert_eq!((tiered.commit(replaced), tiered.delete_unused()), (0, objects));

    let mut with_gap = tiered.upload();
    with_gap.objects.remove(0);
    assert_eq!(tiered.commit(with_gap), 0);

    let compacted = tiered.upload();
    tiered.bed.replica.set_config(tiered.bed.topic, &[CLEANUP_POLICY.to("compact")]);
    assert_eq!(tiered.commit(compacted), 0);
    tiered.check(&tiered.bed.replica);
}

/// Its log is pinned in `stored/digests/level-5.txt`.
#[test]
fn objects_are_moved_forgotten_and_returned() {
    let mut tiered = Tiered::new(None);
    tiered.bed.send(pair("a", "1"));
    drop(tiered.upload());
    tiered.evict();
    assert_eq!(tiered.delete_unused(), 1);
    tiered
        .bed
        .replica
        .propose(&Command::MoveObjects(MoveObjects { location: location("copy"), numbers: vec![1] }));
    assert_eq!(*tiered.state().evicted_objects().get(1).expect("live").at.location, location("copy"));
    let mut needed = NeededObjects::default();
    tiered.bed.replica.log.entries.iter().for_each(|entry| needed.follow(&entry.payload).expect("a command"));
    assert!(needed.iter().eq(tiered.state().evicted_objects().needed().map(|object| &*object.at)));
    tiered.switch_off();
    assert_eq!(tiered.state().evicted_objects().location, None);
    tiered.bring_back(&tiered.bed.replica, usize::MAX).expect("a sound disk");
    tiered.bucket.objects.lock().clear();
    tiered.check(&tiered.bed.replica);
}

#[test]
fn returned_messages_can_be_compacted_but_not_before_they_are_back() {
    let mut tiered = Tiered::filled();
    tiered.evict();
    tiered.bed.append(&rows(0..80));
    tiered.switch_off();
    tiered
        .bed
        .replica
        .set_config(tiered.bed.topic, &[CLEANUP_POLICY.to("compact"), MAX_COMPACTION_LAG_MS.to(1)]);
    tiered.bring_back(&tiered.bed.replica, 1).expect("a sound disk");
    tiered.bed.compact();
    assert_eq!(tiered.bed.offsets().len(), 160);
    tiered.bring_back(&tiered.bed.replica, usize::MAX).expect("a sound disk");
    tiered.bed.compact();
    assert_eq!(tiered.bed.offsets(), Vec::from_iter(80..160));
}

#[test]
fn a_crash_or_a_failed_write_at_any_operation_of_a_return_loses_nothing() {
    let mut tiered = Tiered::filled();
    tiered.evict();
    tiered.bed.fill_and_release(SEGMENT);
    tiered.switch_off();
    let start = tiered.bed.disk.clone().expect("a disk");
    let open = |disk: &SimulatedDisk| {
        let replica = Replica::with_disk(None, tiered.bed.replica.log.clone(), disk);
        tiered.attach(&replica);
        replica
    };
    for (operation, is_power_cut) in (0..).flat_map(|operation| [(operation, true), (operation, false)]) {
        let disk = start.fork(operation);
        let replica = open(&disk);
        match is_power_cut {
            true => disk.cut_power_at(disk.operations() + operation),
            false => disk.fail_at(disk.operations() + operation, io::ErrorKind::StorageFull),
        }
        if tiered.bring_back(&replica, usize::MAX).is_ok() {
            return assert!(operation > 20, "the return took only {operation} operations");
        }
        disk.cut_power();
        let replica = open(&disk);
        assert_eq!(replica.pairs(tiered.bed.topic), tiered.bed.stable(), "operation {operation}");
        tiered.bring_back(&replica, usize::MAX).expect("a sound disk");
        *tiered.bucket.is_down.lock() = true;
        assert_eq!(replica.pairs(tiered.bed.topic), tiered.bed.stable(), "operation {operation}");
        *tiered.bucket.is_down.lock() = false;
    }
}

fn follow(follower: &mut Replica, leader: &Replica) {
    for entry in &leader.log.entries[follower.log.entries.len()..] {
        follower.state.apply(std::slice::from_ref(entry), &mut Vec::new()).expect("applied");
        follower.state.log_flushed(entry.id.index);
    }
    (follower.log, follower.now) = (leader.log.clone(), leader.now);
}

/// A follower applies the same log, but seals and downloads at other moments.
fn run_program(steps: &[(u8, u8)]) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut tiered = Tiered::new(Some(directory.path()));
    let mut follower = tiered.bed.replica.copy_to(&SimulatedDisk::new(2));
    tiered.attach(&follower);
    let (mut next_key, mut uploaded) = (0, None);
    for &(step, amount) in steps {
        let keys = next_key..next_key + 1 + u32::from(amount % 6);
        next_key = keys.end;
        let bounds = tiered.state().queue_bounds(tiered.bed.topic, QUEUE).expect("a queue");
        let within = bounds.start + (bounds.stable_end - bounds.start) * u64::from(amount) / 255;
        tiered.bed.replica.pass_ms(u64::from(amount % 3));
        match step {
            0..=2 => tiered.bed.append(&rows(keys)),
            3 | 4 => rows(keys).into_iter().for_each(|row| tiered.bed.send(row)),
            5 => tiered.bed.append_in_transaction(&rows(keys)),
            6 | 7 => tiered.bed.end_transaction(amount % 2 == 0),
            8 | 9 => drop(tiered.evict()),
            10 => uploaded = Some(tiered.upload()),
            11 => drop(uploaded.take().map(|command| tiered.commit(command))),
            12 => {
                for seals in tiered.state().seals_up_to([(tiered.bed.topic, QUEUE, within)].into_iter()) {
                    tiered.bed.replica.propose(&Command::SealQueues(seals));
                }
            }
            13 => tiered.bed.replica.carry_out_all(),
            14 => follower.carry_out_all(),
            15 => tiered.purge(ExpiryCause::Request, bounds.start + (within - bounds.start) / 4),
            16 => drop((tiered.bed.fill_and_release(SEGMENT), tiered.delete_unused())),
            17 => tiered.switch_off(),
            18 | 19 => tiered.bring_back(&tiered.bed.replica, usize::from(amount % 8)).expect("a sound disk"),
            20 => tiered.bring_back(&follower, usize::from(amount % 3)).expect("a sound disk"),
            21 => tiered.bed.restart(directory.path()),
            _ => follower = tiered.bed.replica.copy_to(&SimulatedDisk::new(3)),
        }
        follow(&mut follower, &tiered.bed.replica);
        for replica in [&tiered.bed.replica, &follower] {
            tiered.attach(replica);
            assert_eq!(replica.state.check_kept(&replica.state.kept_files()), Ok(()));
            tiered.check(replica);
        }
        assert_eq!(follower.state.state_digest(), tiered.state().state_digest());
    }
    tiered.switch_off();
    follow(&mut follower, &tiered.bed.replica);
    tiered.bring_back(&follower, usize::MAX).expect("a sound disk");
    tiered.bucket.objects.lock().clear();
    tiered.check(&follower);
}

fn run_programs() {
    let mut runner = TestRunner::deterministic();
    for _ in 0..30 {
        let program = proptest::collection::vec((0..23u8, any::<u8>()), 60);
        run_program(&program.new_tree(&mut runner).expect("a program").current());
    }
}

#[test]
fn random_programs_keep_every_message_on_replicas_that_work_at_their_own_pace() {
    run_programs();
}

#[cfg(feature = "defects")]
#[test]
fn those_programs_detect_an_object_that_lacks_a_message() {
    crate::defects::activate(Some(crate::defects::Defect::ObjectLacksMessage));
    assert!(std::panic::catch_unwind(run_programs).is_err());
    crate::defects::activate(None);
}
