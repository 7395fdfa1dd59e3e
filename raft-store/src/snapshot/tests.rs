//! Snapshot files on the real disk.

use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use ledgermq_common::{GroupId, LogIndex, PhysicalOffset, Term};

use super::body::PIECE_BYTES;
use super::*;
use crate::io::{Disk, RealDisk};
use crate::machine::{
    AnyAnswer, AppliedEntry, ApplyError, EntryId, RecoveredLog, SnapshotReader, StateMachine,
};
use crate::raft::vocabulary::StoredMembership;
use crate::store::SnapshotBoundary;

fn catalog(directory: &Path) -> SnapshotCatalog {
    SnapshotCatalog::open(Arc::new(RealDisk), directory.join("snapshots"), GroupId(3), 99, 3).expect("opens")
}

fn head(index: u64) -> SnapshotHead {
    SnapshotHead {
        boundary: SnapshotBoundary {
            id: EntryId { term: Term(2), index: LogIndex(index) },
            next_physical_offset: PhysicalOffset(index * 100),
            chain: index ^ 77,
        },
        membership: StoredMembership::default(),
    }
}

fn body(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8).collect()
}

fn read_all(file: &SnapshotFile) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.body().read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[test]
fn a_snapshot_is_found_again_with_its_state_and_its_place_in_the_log() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for bytes in [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES + 17] {
        catalog(directory.path()).write(head(5), &mut Cursor::new(body(bytes))).expect("written");
        let found = catalog(directory.path()).newest().expect("found");
        assert_eq!(found.head.boundary, head(5).boundary);
        assert_eq!(read_all(&found).expect("verifies"), body(bytes));
    }
}

#[test]
fn the_snapshots_that_a_start_found_are_those_that_a_power_cut_leaves() {
    let disk = crate::io::SimulatedDisk::new(1);
    let open = || {
        SnapshotCatalog::open(Arc::new(disk.clone()), "/snapshots".into(), GroupId(3), 99, 3).expect("opens")
    };
    let newest = || read_all(&open().newest().expect("found")).expect("verifies");
    let catalog = open();
    let before = disk.operations();
    catalog.write(head(5), &mut Cursor::new(b"one")).expect("written");
    let of_a_write = disk.operations() - before;
    // The last operation is the sync of the name.
    disk.fail_at(disk.operations() + of_a_write - 1, std::io::ErrorKind::Other);
    catalog.write(head(5), &mut Cursor::new(b"two")).expect_err("its name is not durable");
    disk.kill();
    assert_eq!(newest(), b"two");
    disk.cut_power_losing_all();
    assert_eq!(newest(), b"two");
}

#[test]
fn thinning_is_completed_after_a_disk_error() {
    // Two removals, and the sync of the directory.
    for failing in 0..3 {
        let disk = crate::io::SimulatedDisk::new(1);
        let open = || {
            SnapshotCatalog::open(Arc::new(disk.clone()), "/snapshots".into(), GroupId(3), 99, 3)
                .expect("opens")
        };
        let catalog = open();
        for index in [10, 20, 30] {
            catalog.write(head(index), &mut Cursor::new(b"state")).expect("written");
        }
        let thin = || catalog.thin(Some(LogIndex(30)), &[]);
        disk.fail_at(disk.operations() + failing, std::io::ErrorKind::Other);
        thin().expect_err("the disk fails");
        assert!(thin().expect("retried"), "operation {failing} was not retried");
        assert!(!thin().expect("nothing is left to remove"));
        disk.cut_power_losing_all();
        let found: Vec<_> = open().newest_first().iter().map(SnapshotFile::index).collect();
        assert_eq!(found, [LogIndex(30)], "operation {failing}");
    }
}

#[test]
fn a_snapshot_of_another_cluster_or_group_is_not_used() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    catalog(directory.path()).write(head(5), &mut Cursor::new(body(10))).expect("written");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    for (group, cluster) in [(GroupId(4), 99), (GroupId(3), 98)] {
        let other =
            SnapshotCatalog::open(Arc::clone(&disk), directory.path().join("snapshots"), group, cluster, 3);
        assert!(other.expect("opens").newest().is_none());
    }
}

#[test]
fn a_snapshot_of_a_newer_release_is_refused_by_name_and_nothing_is_touched() {
    let place = tempfile::tempdir().expect("a temporary directory");
    let written = catalog(place.path()).write(head(5), &mut Cursor::new(body(10))).expect("written");
    let directory = place.path().join("snapshots");
    let path = directory.join(format!("snapshot-{:020}", 5));
    let mut newer = std::fs::read(&path).expect("readable");
    newer[7] = b'2';
    let crc_at = written.head_bytes() as usize - 4;
    let crc = crc32c::crc32c(&newer[..crc_at]);
    newer[crc_at..crc_at + 4].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&path, &newer).expect("writable");
    let unfinished = directory.join("unfinished-0.new");
    std::fs::write(&unfinished, "half of one").expect("writable");

    let opened = SnapshotCatalog::open(Arc::new(RealDisk), directory.clone(), GroupId(3), 99, 3);
    let looked_at = SnapshotCatalog::refuse_newer(&RealDisk, &directory);
    for error in [opened.map(|_| ()), looked_at].map(|result| result.expect_err("newer").to_string()) {
        assert!(error.contains("snapshot file version 2 was written by a newer release"), "{error}");
    }
    assert_eq!(std::fs::read(&path).expect("kept"), newer);
    assert!(unfinished.exists());
}

#[test]
fn no_flipped_bit_and_no_missing_end_goes_unnoticed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    catalog(directory.path()).write(head(5), &mut Cursor::new(body(300))).expect("written");
    let path = directory.path().join("snapshots").join(format!("snapshot-{:020}", 5));
    let whole = std::fs::read(&path).expect("readable");
    let is_whole = || {
        catalog(directory.path())
            .newest()
            .is_some_and(|file| read_all(&file).is_ok_and(|got| got == body(300)))
    };
    assert!(is_whole());
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);
        std::fs::write(&path, damaged).expect("writable");
        assert!(!is_whole(), "a flip in byte {at}");
        std::fs::write(&path, &whole[..at]).expect("writable");
        assert!(!is_whole(), "cut to {at} bytes");
    }
}

#[test]
fn thinning_keeps_the_one_the_purge_pointer_rests_on_and_the_newest() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let snapshots = catalog(directory.path());
    for index in [10, 20, 30, 31, 40, 50] {
        snapshots.write(head(index), &mut Cursor::new(body(10))).expect("written");
    }
    snapshots.thin(Some(LogIndex(20)), &[]).expect("thinned");
    let kept: Vec<_> =
        snapshots.newest_first().iter().map(|file| file.head.boundary.id.index.get()).collect();
    assert_eq!(kept.len(), 3);
    assert_eq!((kept.first(), kept.last()), (Some(&50), Some(&20)));
    let offered = snapshots.oldest_from(Some(LogIndex(20))).expect("there is one");
    assert_eq!(offered.head.boundary.id.index, LogIndex(20));
}

/// openraft was asked to purge and waits for a replication that reads what would go (seed 700128).
#[test]
fn thinning_keeps_the_one_the_purge_pointer_is_on_its_way_to() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let snapshots = catalog(directory.path());
    for index in [10, 20, 30, 31, 32, 40, 50] {
        snapshots.write(head(index), &mut Cursor::new(body(10))).expect("written");
    }
    for _ in 0..2 {
        snapshots.thin(Some(LogIndex(20)), &[LogIndex(31)]).expect("thinned");
        let kept: Vec<_> =
            snapshots.newest_first().iter().map(|file| file.head.boundary.id.index.get()).collect();
        assert_eq!(kept, [50, 31, 20]);
        let permitted = snapshots.newest_within(LogIndex(39), PhysicalOffset(u64::MAX));
        assert_eq!(permitted.map(|id| id.index), Some(LogIndex(31)), "a permit does not go back");
    }
}

#[test]
fn the_purge_pointer_rests_below_what_the_state_refers_to() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let snapshots = catalog(directory.path());
    for index in [10, 20, 30] {
        snapshots.write(head(index), &mut Cursor::new(body(10))).expect("written");
    }
    let within =
        |index, edge| snapshots.newest_within(LogIndex(index), PhysicalOffset(edge)).map(|id| id.index.get());
    assert_eq!(within(100, u64::MAX), Some(30));
    assert_eq!(within(29, u64::MAX), Some(20));
    assert_eq!(within(100, 2_999), Some(20));
    assert_eq!(within(100, 999), None);
}

/// Sends each byte of a snapshot twice.
struct Doubles;

impl StateMachine for Doubles {
    fn recover(&self, _: &dyn RecoveredLog) -> std::io::Result<()> {
        Ok(())
    }

    fn applied(&self) -> Option<EntryId> {
        None
    }

    fn apply(&self, _: &[AppliedEntry], _: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn log_flushed(&self, _: LogIndex) {}

    fn snapshot(&self) -> std::io::Result<(Option<EntryId>, SnapshotReader)> {
        Ok((None, Box::new(std::io::empty())))
    }

    fn restore(&self, _: EntryId, _: SnapshotReader) -> std::io::Result<()> {
        Ok(())
    }

    fn snapshot_for_peer(
        &self,
        mut snapshot: SnapshotReader,
        bytes: u64,
    ) -> std::io::Result<Option<(SnapshotReader, u64)>> {
        let mut body = Vec::new();
        snapshot.read_to_end(&mut body)?;
        Ok(Some((Box::new(Cursor::new([body.clone(), body].concat())), bytes * 2)))
    }

    fn retained_from(&self) -> PhysicalOffset {
        PhysicalOffset(0)
    }
}

#[test]
fn a_peer_is_told_the_size_of_what_the_machine_makes_for_it_and_accepts_it() {
    for bytes in [0, 1, PIECE_BYTES / 2, PIECE_BYTES, PIECE_BYTES + 1] {
        let (ours, theirs) = (tempfile::tempdir().expect("a place"), tempfile::tempdir().expect("a place"));
        let file = catalog(ours.path()).write(head(5), &mut Cursor::new(body(bytes))).expect("written");
        let peer = catalog(theirs.path());
        let mut outgoing = Outgoing::new(file, &Doubles).expect("made");
        let mut incoming = peer.receive(outgoing.file_bytes).expect("begun");
        loop {
            let piece = outgoing.next_bytes().expect("read");
            if piece.is_empty() {
                break;
            }
            incoming.write(&piece).expect("no more than announced");
        }
        let accepted = peer.accept(&incoming).expect("verifies");
        assert_eq!(accepted.head.boundary, head(5).boundary);
        assert_eq!(read_all(&accepted).expect("verifies"), [body(bytes), body(bytes)].concat());
    }
}

#[test]
fn a_later_snapshot_is_not_sent_in_place_of_a_missing_one_if_it_skips_retained_bytes() {
    let directory = tempfile::tempdir().expect("a place");
    let catalog = catalog(directory.path());
    catalog.write(head(9), &mut Cursor::new(body(10))).expect("written");
    let send = |purged| Outgoing::new(catalog.oldest_from(Some(LogIndex(purged))).expect("found"), &Doubles);
    assert!(send(9).is_ok());
    let error = send(5).err().expect("rejected");
    assert!(error.to_string().contains("skips retained messages"), "{error}");
}

#[test]
fn the_purge_pointer_does_not_move_to_a_snapshot_that_fails_to_verify() {
    let directory = tempfile::tempdir().expect("a place");
    let catalog = catalog(directory.path());
    catalog.write(head(5), &mut Cursor::new(body(10))).expect("written");
    let newest = catalog.write(head(9), &mut Cursor::new(body(10))).expect("written");
    let target = || catalog.newest_within(LogIndex(100), PhysicalOffset(u64::MAX)).map(|id| id.index.get());
    catalog.verify(&newest).expect("intact");
    assert_eq!(target(), Some(9));
    std::fs::remove_file(directory.path().join(format!("snapshots/snapshot-{:020}", 9))).expect("deleted");
    catalog.verify(&newest).expect_err("deleted");
    assert_eq!(target(), Some(5));
}

#[test]
fn a_snapshot_that_cannot_be_read_is_not_taken_for_a_damaged_one() {
    let disk = crate::io::SimulatedDisk::new(1);
    let open = || {
        SnapshotCatalog::open(Arc::new(disk.clone()), "/snapshots".into(), GroupId(3), 99, 3)?.fully_read()
    };
    let catalog = open().expect("opens");
    catalog.write(head(5), &mut Cursor::new(b"one")).expect("written");
    let path = "/snapshots/snapshot-00000000000000000005";
    disk.deny_opening(Some(path.as_ref()));
    let error = open().expect_err("unreadable");
    assert!(error.to_string().contains(path), "{error}");
    assert!(catalog.set_aside(&catalog.newest().expect("written"), error).is_err());
    assert_eq!(catalog.newest().expect("kept").damage(), None);
    disk.deny_opening(None);
    assert_eq!(read_all(&open().expect("opens").newest().expect("kept")).expect("verifies"), b"one");
}

#[test]
fn a_snapshot_that_is_set_aside_is_neither_a_base_nor_thinned_out_until_it_verifies() {
    let directory = tempfile::tempdir().expect("a place");
    let first = catalog(directory.path());
    for index in [10, 11, 12, 30, 40] {
        first.write(head(index), &mut Cursor::new(body(10))).expect("written");
    }
    let damaged = |catalog: &SnapshotCatalog| catalog.get(LogIndex(11)).expect("it is kept");
    first.set_aside(&damaged(&first), std::io::ErrorKind::InvalidData.into()).expect("set aside");
    let cut =
        |catalog: &SnapshotCatalog| catalog.oldest_beyond(PhysicalOffset(1001)).map(|at| at.id.index.get());
    let second = catalog(directory.path());
    second.thin(Some(LogIndex(10)), &[]).expect("thinned");
    assert_eq!(cut(&second), Some(30));
    second.verified(&damaged(&second));
    assert_eq!([cut(&second), cut(&catalog(directory.path()))], [Some(11); 2]);
}

#[test]
fn thinning_spreads_snapshots_by_bytes_and_not_by_entries() {
    let directory = tempfile::tempdir().expect("a place");
    let catalog = catalog(directory.path());
    for (index, at) in [(1, 0), (2, 500), (500, 990), (1000, 1000)] {
        let mut head = head(index);
        head.boundary.next_physical_offset = PhysicalOffset(at);
        catalog.write(head, &mut Cursor::new(body(10))).expect("written");
    }
    catalog.thin(None, &[]).expect("thinned");
    assert!(catalog.get(LogIndex(2)).is_some() && catalog.get(LogIndex(500)).is_none());
}

#[test]
fn damage_to_an_open_snapshot_is_neither_sent_nor_shown_by_a_repeated_read() {
    let disk = crate::io::SimulatedDisk::new(1);
    let catalog =
        SnapshotCatalog::open(Arc::new(disk.clone()), "/s".into(), GroupId(3), 99, 3).expect("opens");
    let file = catalog.write(head(5), &mut Cursor::new(body(100))).expect("written");
    let path = Path::new("/s/snapshot-00000000000000000005");
    disk.flip_bit(path, 50, 0);
    Outgoing::new(file.clone(), &Doubles).expect("made").next_bytes().expect_err("a damaged head");
    assert!(file.damage().is_some());
    disk.flip_bit(path, file.head_bytes() + 20, 0);
    let mut body = file.body();
    for _ in 0..2 {
        body.read(&mut [0; 100]).expect_err("a damaged piece");
    }
}
