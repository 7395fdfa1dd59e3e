//! Kept files on a simulated disk: their cost, crashes, damage, late replicas and copies.

use std::io::Read as _;
use std::path::PathBuf;

use ledgermq_common::topic_config::{CLEANUP_POLICY, MAX_COMPACTION_LAG_MS};
use ledgermq_raft_store::io::{Disk as _, SimulatedDisk};

use super::compaction::{Bed, HOUR_MS, LIMITS, SEGMENT, TOMBSTONE_MS, tombstone};
use super::record_batches::{Pair, pair};
use super::*;

const SEAL_LIMITS: SealLimits = SealLimits { step: LIMITS, file_bytes: 2_000, free_min_bytes: 0 };
const LARGE: SealLimits = SealLimits {
    step: RelocationLimits { command_bytes: 8_000, keys: 100_000 },
    file_bytes: 32_000,
    free_min_bytes: 0,
};

impl Replica {
    /// As [`Replica::open`], with the kept files on this disk.
    pub(super) fn with_disk(directory: Option<&Path>, log: Log, disk: &SimulatedDisk) -> Self {
        disk.create_directory(Path::new("/log")).expect("a directory");
        let state = BrokerState::open(config(directory), Arc::new(NobodyWaits)).expect("directory");
        state.attach_kept_store(KeptStore::open(Arc::new(disk.clone()), Path::new("/log")).expect("opened"));
        state.recover(&log).expect("recovered");
        let replica = Self { state, log, now: UnixMillis(START) };
        replica.replay();
        replica
    }

    /// A new replica, made from what this one would send.
    pub(super) fn copy_to(&self, disk: &SimulatedDisk) -> Self {
        self.copy_from(self.base(), disk)
    }

    fn base(&self) -> (EntryId, Vec<u8>) {
        let ((applied, mut stream), mut body) = (self.state.snapshot().expect("a snapshot"), Vec::new());
        stream.read_to_end(&mut body).expect("read");
        (applied.expect("entries"), body)
    }

    fn copy_from(&self, (applied, body): (EntryId, Vec<u8>), disk: &SimulatedDisk) -> Self {
        let mut whole = Vec::new();
        if let Some((mut prefix, bytes)) =
            self.state.copy_prefix(Box::new(io::Cursor::new(body.clone()))).expect("sound")
        {
            assert_eq!(prefix.read_to_end(&mut whole).expect("read") as u64, bytes);
        }
        let state = Self::with_disk(None, Log::default(), disk).state;
        let (prefix_bytes, whole) = (whole.len() as u64, [whole, body].concat());
        assert_eq!(state.prefix_bytes(Box::new(io::Cursor::new(whole.clone()))).expect("read"), prefix_bytes);
        state.restore(applied, Box::new(io::Cursor::new(whole))).expect("restored");
        let copy = Self { state, log: self.log.clone(), now: self.now };
        copy.replay();
        copy
    }

    fn kept(&self) -> &KeptStore {
        self.state.kept_store().expect("a disk")
    }

    /// The bytes of a record that the replica still has.
    pub(super) fn bytes_of(&self, entry: IndexEntry) -> Bytes {
        if is_kept(entry.physical) {
            return self.state.read_kept(entry.physical, entry.record_bytes).expect("a kept record");
        }
        self.log.record(entry)
    }

    pub(super) fn origin_of(&self, entry: IndexEntry) -> PhysicalOffset {
        let origins = self.state.kept_origins(entry.physical).expect("sound");
        origins.map_or(entry.address(), |origins| origins.of(entry.in_batch.map_or(0, |of| of.position)))
    }

    fn propose_seals(&mut self) -> bool {
        self.propose_seals_for(self.planning())
    }

    pub(super) fn propose_seals_for(&mut self, planning: Planning) -> bool {
        let read = |at, bytes| Ok(self.log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))));
        let Some(seals) = self.state.seal_plan(planning, &read) else { return false };
        let count = seals.seals.len() as u32;
        assert_eq!(self.propose(&Command::SealQueues(seals)), Answer::Sealed(count));
        true
    }

    /// Stops after `commits_max` manifests, and returns their number.
    fn carry_out(&self, limits: SealLimits, commits_max: usize) -> Result<usize, SealError> {
        let first = self.state.kept_files().version;
        let commits = || (self.state.kept_files().version - first) as usize;
        let read = |at, bytes| {
            assert!(at >= self.state.retained_from(), "the segment of {at} is deleted");
            Ok(self.log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))))
        };
        while let Some(mut sealer) = Sealer::plan(&self.state, self.now, limits)? {
            while sealer.step(&self.state, self.now, &read)? != SealStep::Done {
                if commits() >= commits_max {
                    return Ok(commits());
                }
            }
        }
        Ok(commits())
    }

    /// Does what a leader would at one check, until it stops after `commits_max` manifests. Returns 0 if it is idle.
    pub(super) fn seal(&mut self, commits_max: usize) -> usize {
        usize::from(self.propose_seals()) + self.carry_out(SEAL_LIMITS, commits_max).expect("a sound disk")
    }

    pub(super) fn carry_out_all(&self) {
        self.carry_out(LARGE, usize::MAX).expect("a sound disk");
    }

    /// Returns the bytes that were written.
    fn seal_large(&mut self) -> u64 {
        let before = self.kept().written_bytes();
        self.pass_ms(3_000);
        self.propose_seals();
        assert!(
            self.carry_out(LARGE, 1_000).expect("a sound disk") < 1_000,
            "the replica does not come to rest"
        );
        self.kept().written_bytes() - before
    }
}

fn rows(keys: impl Iterator<Item = u32>, round: u32) -> Vec<Pair> {
    let value =
        |key: u32| format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&(key ^ (round << 20)).to_le_bytes()));
    keys.map(|key| pair(&format!("key-{key}"), &value(key))).collect()
}

fn files(disk: &SimulatedDisk) -> Vec<PathBuf> {
    let directory = Path::new("/log/kept");
    disk.list(directory).expect("listed").iter().map(|name| directory.join(name)).collect()
}

fn disk_bytes(disk: &SimulatedDisk) -> u64 {
    files(disk).iter().map(|path| disk.contents(path).expect("a file").len() as u64).sum()
}

/// A compacted table in several files whose segments are released, and a seal that changes them.
fn before_a_pass() -> (Bed, SimulatedDisk) {
    let (mut bed, disk) = Bed::sealed(None);
    bed.send(pair("single", "1"));
    bed.append(&rows(0..60, 0));
    bed.append(&[tombstone("key-7")]);
    bed.compact();
    bed.fill_and_release(SEGMENT);
    bed.append(&rows((0..60).step_by(9), 1));
    bed.append_in_transaction(&[pair("key-1", "aborted")]);
    bed.end_transaction(false);
    bed.append(&[tombstone("key-2")]);
    bed.replica.pass_ms(2 * TOMBSTONE_MS);
    assert!(bed.replica.propose_seals());
    (bed, disk)
}

/// Cuts the power, or fails a call, at each operation of a pass. The log is released meanwhile, as by another leader.
fn crash_at_every_operation() {
    let (mut bed, start) = before_a_pass();
    bed.replica.log.skip(SEGMENT);
    bed.replica.propose(&Command::ReleaseLog(ReleaseLog { below: PhysicalOffset(u64::MAX) }));
    let mut expected = bed.latest();
    expected.retain(|_, (key, _)| key.as_deref() != Some("key-7"));
    let (log, now) = (bed.replica.log.clone(), bed.replica.now);
    let open = |disk: &SimulatedDisk| Replica { now, ..Replica::with_disk(None, log.clone(), disk) };
    for (operation, is_power_cut) in (0..).flat_map(|operation| [(operation, true), (operation, false)]) {
        let disk = start.fork(operation);
        bed.replica = open(&disk);
        match is_power_cut {
            true => disk.cut_power_at(disk.operations() + operation),
            false => disk.fail_at(disk.operations() + operation, io::ErrorKind::StorageFull),
        }
        if bed.replica.carry_out(SEAL_LIMITS, usize::MAX).is_ok() {
            return assert!(operation > 30, "the pass took only {operation} operations");
        }
        if !is_power_cut {
            bed.check();
            bed.replica.kept().clean_up(now).expect("cleaned up");
        }
        disk.cut_power();
        bed.replica = open(&disk);
        assert_eq!(bed.replica.kept().damage(), None, "operation {operation}");
        bed.check();
        bed.compact();
        assert_eq!(bed.replica.pairs(bed.topic), Vec::from_iter(expected.clone()), "operation {operation}");
        bed.replica.kept().clean_up(now.saturating_add_ms(HOUR_MS)).expect("cleaned up");
        assert_eq!(
            files(&disk).len(),
            1 + bed.replica.state.kept_files().files().count(),
            "files are left over"
        );
    }
}

#[test]
fn a_crash_or_a_failed_write_at_any_operation_of_a_pass_loses_nothing() {
    crash_at_every_operation();
}

#[cfg(feature = "defects")]
#[test]
fn those_crashes_detect_injected_bugs() {
    use crate::defects::{Defect, activate};
    for defect in [
        Defect::KeptFileNotSynced,
        Defect::SealHoldsNothing,
        Defect::PassSkipsFirstSection,
        Defect::AbortedSupersedes,
    ] {
        activate(Some(defect));
        assert!(std::panic::catch_unwind(crash_at_every_operation).is_err(), "{defect:?} went unnoticed");
    }
    activate(None);
}

#[test]
fn a_late_replica_holds_its_log_hides_aborted_messages_and_ends_with_the_same_ones() {
    let (mut bed, _) = before_a_pass();
    for _ in 0..2 {
        bed.compact();
        bed.replica.pass_ms(TOMBSTONE_MS);
    }
    let released = bed.fill_and_release(SEGMENT);
    let (expected, digest) = (bed.replica.pairs(bed.topic), bed.replica.state.state_digest());

    let (directory, disk) = (tempfile::tempdir().expect("a directory"), SimulatedDisk::new(2));
    bed.replica = Replica {
        now: bed.replica.now,
        ..Replica::with_disk(Some(directory.path()), bed.replica.log, &disk)
    };
    bed.disk = Some(disk);
    bed.restart(directory.path());
    assert_eq!(
        (bed.replica.state.retained_from(), bed.replica.state.state_digest()),
        (PhysicalOffset(0), digest)
    );
    assert_eq!(bed.replica.state.search(bed.topic, SearchKey::Key("single"), PhysicalOffset(0), 9).len(), 1);
    bed.check();

    bed.replica.carry_out(SEAL_LIMITS, usize::MAX).expect("a sound disk");
    assert_eq!(bed.replica.state.retained_from(), released);
    assert_eq!(
        bed.offsets().len(),
        expected.len() + 2,
        "it has just served the values that the tombstones delete"
    );
    bed.replica.pass_ms(TOMBSTONE_MS);
    bed.replica.carry_out(SEAL_LIMITS, usize::MAX).expect("a sound disk");
    assert_eq!((bed.replica.pairs(bed.topic), bed.replica.state.state_digest()), (expected, digest));
}

#[test]
fn an_old_snapshot_with_the_newest_files_is_a_complete_copy() {
    let (mut bed, _) = before_a_pass();
    let base = bed.replica.base();
    bed.append(&rows(50..70, 2));
    bed.compact();
    let released = bed.fill_and_release(SEGMENT);

    let copy = bed.replica.copy_from(base.clone(), &SimulatedDisk::new(2));
    assert_eq!((copy.state.retained_from(), copy.pairs(bed.topic)), (released, bed.replica.pairs(bed.topic)));
    assert_eq!(copy.state.state_digest(), bed.replica.state.state_digest());

    let without_files = Replica::with_disk(None, Log::default(), &SimulatedDisk::new(3));
    let error =
        without_files.state.restore(base.0, Box::new(io::Cursor::new(base.1))).expect_err("incomplete");
    assert!(error.to_string().contains("the kept files lack offsets 0..62 of queue 0"), "{error}");
}

#[test]
fn a_damaged_page_is_reported_and_never_looks_like_a_removed_message() {
    let (mut bed, sound) = Bed::sealed(None);
    bed.append(&rows(0..300, 0));
    rows((0..300).step_by(2), 1).into_iter().for_each(|row| bed.send(row));
    bed.replica.seal_large();
    let (topic, queue) = (bed.topic, QueueId(0));
    let expected = bed.replica.state.range(topic, queue, QueueOffset(0), u32::MAX);
    let pages = files(&sound).into_iter().filter(|path| path.extension().is_some()).flat_map(|path| {
        (0..sound.contents(&path).expect("a file").len() as u64)
            .step_by(4_096)
            .map(move |at| (path.clone(), at))
    });
    for (path, at) in pages {
        let disk = sound.fork(at);
        let replica = Replica::with_disk(None, bed.replica.log.clone(), &disk);
        replica.pairs(topic);
        disk.flip_bit(&path, at + at / 41 % 4_096, 3);
        let read = |entry: IndexEntry| replica.kept().read(entry.physical, entry.record_bytes);
        for &(offset, entry) in &expected {
            let found = replica.state.locate(topic, queue, offset).expect("a message is lost");
            assert!(
                read(found).ok().is_none_or(|record| found == entry && record == bed.replica.bytes_of(entry))
            );
            let by_origin = replica.state.kept_files().find_origin(bed.replica.origin_of(entry));
            assert!(by_origin.is_err() || by_origin == Ok(Some(entry.address())));
        }
        for key in 0..300 {
            assert_ne!(
                replica.state.search_record_key(
                    topic,
                    format!("key-{key}").as_bytes(),
                    true,
                    PhysicalOffset(u64::MAX),
                    9
                ),
                []
            );
        }
        assert!(
            matches!(replica.kept().damage(), Some(KeptError::Damaged { path: of, .. }) if of == path),
            "at {at}"
        );
        assert!(replica.state.copy_prefix(Box::new(io::Cursor::new(replica.base().1))).is_err());
    }
}

#[test]
fn a_manifest_outlasts_one_flipped_bit_and_without_it_no_file_is_deleted() {
    let (bed, sound) = before_a_pass();
    let path = Path::new("/log/kept/manifest");
    let manifest = sound.contents(path).expect("a manifest");
    for at in [20, manifest.len() as u64 - 20] {
        let disk = sound.fork(at);
        disk.flip_bit(path, at, 0);
        let replica = Replica::with_disk(None, bed.replica.log.clone(), &disk);
        assert_eq!(replica.pairs(bed.topic), bed.replica.pairs(bed.topic));
        replica.kept().clean_up(replica.now).expect("repaired");
        assert_eq!(disk.contents(path).as_ref(), Some(&manifest));
    }
    sound.delete(path);
    let (before, replica) = (files(&sound), Replica::with_disk(None, bed.replica.log, &sound));
    assert!(replica.kept().damage().is_some() && replica.carry_out(SEAL_LIMITS, 9).is_err());
    assert_eq!(files(&sound), before);
}

#[test]
fn a_running_replica_writes_a_deleted_manifest_again_and_reports_a_deleted_file() {
    let (bed, disk) = before_a_pass();
    let (store, path) = (bed.replica.kept(), Path::new("/log/kept/manifest"));
    let manifest = disk.contents(path);
    disk.delete(path);
    store.verify_presence().and_then(|()| store.clean_up(bed.replica.now)).expect("repaired");
    assert_eq!((disk.contents(path), store.damage()), (manifest, None));

    let id = store.current().files().next().expect("a file").id;
    disk.delete(&path.with_file_name(format!("{id:016x}.kept")));
    store.verify_presence().expect("listed");
    assert!(store.damage().is_some());
}

#[test]
fn disk_use_follows_the_live_keys_and_one_update_does_not_rewrite_the_table() {
    let (mut bed, disk) = Bed::sealed(None);
    rows(0..5_000, 0).chunks(100).for_each(|rows| bed.append(rows));
    bed.replica.seal_large();
    let table_bytes = disk_bytes(&disk);
    for round in 0..24 {
        bed.send(pair("counter", &round.to_string()));
        assert!(bed.replica.seal_large() < table_bytes / 8, "round {round}");
        assert!(bed.replica.log.entries.last().is_some_and(|seal| seal.payload.len() < 100));
    }
    for round in 1..6 {
        rows((round..5_000).step_by(3), round).chunks(100).for_each(|rows| bed.append(rows));
        bed.replica.seal_large();
    }
    assert_eq!(bed.replica.seal_large(), 0);
    assert!(disk_bytes(&disk) < table_bytes * 3 / 2);
    assert_eq!(bed.replica.pairs(bed.topic), Vec::from_iter(bed.latest()));

    let operations = disk.operations();
    bed.fill_and_release(9 * SEGMENT);
    assert_eq!((bed.replica.seal(9), disk.operations()), (0, operations), "an idle replica writes");
    bed.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "prices".to_owned() }));
    (0..2).for_each(|_| _ = bed.replica.seal_large());
    assert_eq!(files(&disk).len(), 1);
}

#[test]
fn many_small_queues_share_few_files() {
    let (mut bed, disk) = Bed::sealed(None);
    let topic = bed.replica.topic("wide", 200);
    bed.replica.set_config(topic, &[CLEANUP_POLICY.to("compact"), MAX_COMPACTION_LAG_MS.to(1)]);
    for queue in 0..200 {
        bed.replica.send(topic, &[message(queue, &format!("id-{queue}"))]);
        bed.replica.seal_large();
    }
    bed.replica.seal_large();
    assert!(files(&disk).len() < 75, "{} files", files(&disk).len());
    for queue in 0..200 {
        let entry = bed.replica.state.locate(topic, QueueId(queue), QueueOffset(0)).expect("a message");
        assert_eq!(
            (is_kept(entry.physical), bed.replica.message_at(entry).id),
            (true, format!("id-{queue}"))
        );
    }
}

#[test]
fn long_retention_moves_messages_once_and_the_size_limit_expires_the_oldest() {
    let (mut bed, _) = Bed::sealed(None);
    let (topic, queue) = (bed.topic, QueueId(0));
    bed.replica.set_config(topic, &[CLEANUP_POLICY.to("delete")]);
    bed.replica.propose(&Command::SetTopicRetention(SetTopicRetention { topic, retention_ms: Some(0) }));
    for round in 0..9 {
        bed.send(pair("same", &round.to_string()));
        bed.append(&rows(0..20, round));
        bed.replica.pass_ms(10);
    }
    let state = Arc::clone(&bed.replica.state);
    let by_time = || {
        let reaching = state
            .first_span_reaching(topic, queue, 0..u64::MAX, START.cast_signed() + 35)
            .map(|span| span.first);
        (
            state.offset_at(topic, queue, UnixMillis(START + 35)),
            reaching,
            state.max_timestamp(topic, queue, 0..u64::MAX),
        )
    };
    let before = (bed.replica.pairs(topic), by_time());
    bed.fill_and_release(3 * SEGMENT);
    assert!(bed.replica.seal(99) > 0);
    let expiry = |bytes_max| state.kept_expiry_plan(HOUR_MS, bytes_max, PhysicalOffset(u64::MAX));
    assert_eq!(expiry(0), [], "a copy counts only when its original is gone");
    assert!(bed.fill_and_release(3 * SEGMENT).get() >= 6 * SEGMENT);
    assert_eq!(bed.replica.seal(99), 0);
    assert_eq!((bed.replica.pairs(topic), by_time()), before);
    for (key, count) in
        [(SearchKey::MessageId("id-0"), 1), (SearchKey::Key("same"), 9), (SearchKey::Key("key-3"), 9)]
    {
        assert_eq!(state.search(topic, key, PhysicalOffset(0), 99).len(), count);
    }
    for (offset, entry) in state.range(topic, queue, QueueOffset(0), u32::MAX) {
        assert_eq!(state.place_of_record(topic, queue, entry.address(), None), Some((offset, entry)));
    }

    expiry(8_000).into_iter().for_each(|plan| _ = bed.replica.propose(&Command::ExpireMessages(plan)));
    bed.replica.seal(99);
    let left = bed.replica.pairs(topic);
    assert!(before.0.ends_with(&left) && (40..150).contains(&left.len()), "{} are left", left.len());
}

#[test]
fn a_seal_takes_over_from_relocation_after_any_of_its_commands() {
    for commands in 0..8 {
        let mut bed = Bed::compacted(None);
        bed.append(&rows(0..40, 0));
        bed.compact();
        bed.append(&[pair("key-3", "new"), tombstone("key-39")]);
        bed.replica.pass_ms(5);
        bed.replica.relocate(commands);
        bed.replica = Replica {
            now: bed.replica.now,
            ..Replica::with_disk(None, bed.replica.log, &SimulatedDisk::new(1))
        };
        bed.compact();
        assert!(bed.fill_and_release(SEGMENT).get() >= SEGMENT);
        assert_eq!(bed.replica.pairs(bed.topic), Vec::from_iter(bed.latest()));
    }
}

#[test]
fn a_table_that_is_being_updated_counts_against_the_size_limit() {
    let (mut bed, _) = Bed::sealed(None);
    bed.append(&rows(0..300, 0));
    bed.replica.seal_large();
    assert_eq!(bed.replica.state.permanent_bytes(), 0, "the log still has the originals");
    (0..2).for_each(|_| _ = bed.fill_and_release(SEGMENT));
    let table_bytes = bed.replica.state.permanent_bytes();
    bed.send(pair("key-1", "new"));
    bed.replica.seal_large();
    assert!(table_bytes > 10_000 && bed.replica.state.permanent_bytes() > table_bytes * 9 / 10);
}

#[test]
fn a_queue_with_a_damaged_file_still_leaves_the_log() {
    let (mut bed, disk) = before_a_pass();
    files(&disk).iter().filter(|path| path.extension().is_some()).for_each(|path| disk.flip_bit(path, 9, 0));
    let Replica { state, log, now } = &bed.replica;
    let read = |at, bytes| Ok(log.record(IndexEntry::single(at, bytes, 0, UnixMillis(0))));
    let mut sealer = Sealer::plan(state, *now, SEAL_LIMITS).expect("planned").expect("a pass");
    let steps = std::iter::repeat_with(|| sealer.step(state, *now, &read).ok());
    assert_eq!(steps.take_while(|step| *step != Some(SealStep::Done)).filter(Option::is_none).count(), 1);
    bed.fill_and_release(SEGMENT);
    assert!(bed.replica.state.retained_from().get() >= 2 * SEGMENT);
}
