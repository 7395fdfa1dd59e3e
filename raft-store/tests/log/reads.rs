//! How much of a long log has to be read to open it and to find something in it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{LogIndex, PhysicalOffset};
use ledgermq_raft_store::io::{Disk as _, RealDisk, SimulatedDisk};
use ledgermq_raft_store::store::{LogStore, NewEntry, ReadError, StoreConfig, WriterSpawn};

use crate::counting_disk::{CountingDisk, Counts};
use crate::model::{
    DIRECTORY, append, assert_same, config, entry, identity, open_with, read_all, segment_file,
};

const SEGMENT_BYTES: u64 = 1 << 20;
/// The header of a segment and its table of points.
const PER_SEGMENT_BYTES: u64 = 4096 + 2048;

fn in_segments() -> StoreConfig {
    StoreConfig {
        segment_bytes: SEGMENT_BYTES,
        tail_cache_bytes_max: 0,
        watermark_interval_bytes: 64 << 10,
        ..config()
    }
}

/// A term lasts for 700 entries.
fn long_log(entries: u64) -> Vec<NewEntry> {
    (0..entries).map(|index| entry(index, 1 + index / 700, 1000)).collect()
}

async fn write(disk: &SimulatedDisk, entries: &[NewEntry]) -> LogStore {
    let store = open_with(disk, in_segments()).unwrap();
    for batch in entries.chunks(50) {
        append(&store, batch.to_vec()).await.unwrap();
    }
    store
}

fn open_counting(disk: &SimulatedDisk) -> (LogStore, Arc<Counts>) {
    let counts = Arc::<Counts>::default();
    let disk = CountingDisk { disk: disk.clone(), counts: Arc::clone(&counts) };
    let spawn = WriterSpawn::Task { latency: Arc::new(|| Duration::ZERO) };
    (LogStore::open(in_segments(), identity(), Arc::new(disk), spawn).unwrap(), counts)
}

fn files_of(disk: &SimulatedDisk, suffix: &str) -> Vec<PathBuf> {
    let names = disk.list(&PathBuf::from(DIRECTORY)).unwrap();
    names
        .iter()
        .filter(|name| name.ends_with(suffix))
        .map(|name| PathBuf::from(DIRECTORY).join(name))
        .collect()
}

#[tokio::test]
async fn a_closed_log_opens_without_being_read_and_an_entry_is_found_with_one_read() {
    let disk = SimulatedDisk::new(1);
    let entries = long_log(6000);
    let store = write(&disk, &entries).await;
    store.close().await.unwrap();
    drop(store);

    let (store, counts) = open_counting(&disk);
    let segments = files_of(&disk, ".log").len() as u64;
    assert_eq!(segments, 7);
    let (_, bytes) = counts.take();
    assert!(bytes < (segments + 2) * PER_SEGMENT_BYTES, "{bytes} bytes to open");

    // What consensus asks at a start.
    let last_of_each: Vec<_> = entries.chunks(700).map(|term| term.last().unwrap().id).collect();
    let found = store.last_of_each_term(entries[0].id, entries[5999].id).unwrap();
    assert_eq!(found, last_of_each);
    let (_, bytes) = counts.take();
    assert!(bytes < 2 * segments * PER_SEGMENT_BYTES, "{bytes} bytes for the terms");

    for index in (0..6000).rev().step_by(37) {
        let found = store.read(LogIndex(index)..LogIndex(index + 1), usize::MAX).unwrap();
        assert_same(&found, &entries[index as usize..=index as usize]);
        assert_eq!(counts.take().0, 1, "reads for entry {index}");
        assert_eq!(store.entry_id_at(LogIndex(index)).unwrap(), Some(entries[index as usize].id));
        assert_eq!(counts.take().0, 0, "the term of entry {index} is in memory");
    }
}

#[tokio::test]
async fn what_a_start_after_a_kill_reads_does_not_grow_with_the_log() {
    let mut read = Vec::new();
    for count in [700, 7000] {
        let disk = SimulatedDisk::new(count);
        let entries = long_log(count);
        drop(write(&disk, &entries).await);
        disk.kill();
        let (store, counts) = open_counting(&disk);
        read.push(counts.take().1);
        assert_eq!(store.last_id(), entries.last().map(|last| last.id));
        assert_same(&read_all(&store, 0), &entries);
    }
    // Behind the end of a log it looks for witnesses, up to the end of a segment as small as these.
    assert!(read.iter().all(|bytes| *bytes < SEGMENT_BYTES + (512 << 10)), "{read:?}");
}

#[tokio::test]
async fn a_table_that_is_missing_damaged_or_of_another_log_is_made_again() {
    let disk = SimulatedDisk::new(1);
    let store = write(&disk, &long_log(2500)).await;
    store.close().await.unwrap();
    drop(store);
    let tables = files_of(&disk, ".points");
    assert_eq!(tables.len(), 3);
    let of_old_log: Vec<Vec<u8>> = tables.iter().map(|table| disk.contents(table).unwrap()).collect();

    // As a program does that does not know tables: the log is cut and goes on otherwise, they stay.
    let store = open_with(&disk, in_segments()).unwrap();
    store.truncate_after(Some(LogIndex(99))).await.unwrap();
    let mut entries = long_log(100);
    entries.extend((100..4000).map(|index| entry(index, 50 + index / 900, 700)));
    for batch in entries[100..].chunks(50) {
        append(&store, batch.to_vec()).await.unwrap();
    }
    store.close().await.unwrap();
    drop(store);

    for damage in 0..40u64 {
        let disk = disk.fork(damage);
        for (table, old) in tables.iter().zip(&of_old_log) {
            match damage {
                0 => disk.delete(table),
                1 => {
                    disk.delete(table);
                    disk.create(table).unwrap().write_at(old, 0).unwrap();
                }
                _ => {
                    let len = disk.contents(table).unwrap().len() as u64;
                    disk.flip_bit(table, damage * 7919 % len, (damage % 8) as u8);
                }
            }
        }
        let (store, counts) = open_counting(&disk);
        for index in (0..4000).step_by(401) {
            let found = store.read(LogIndex(index)..LogIndex(index + 1), usize::MAX).unwrap();
            assert_same(&found, &entries[index as usize..=index as usize]);
            assert_eq!(store.entry_id_at(LogIndex(index)).unwrap(), Some(entries[index as usize].id));
        }
        store.close().await.unwrap();
        drop((store, counts));
        let (store, counts) = open_counting(&disk);
        counts.take();
        store.read(LogIndex(1)..LogIndex(2), usize::MAX).unwrap();
        assert!(counts.take().0 <= 3, "damage {damage}: the table was saved again");
    }
}

#[tokio::test]
async fn a_loaded_message_takes_one_read_and_a_corrupt_one_still_fails() {
    let disk = SimulatedDisk::new(1);
    let counts = Arc::<Counts>::default();
    let counting = Arc::new(CountingDisk { disk: disk.clone(), counts: Arc::clone(&counts) });
    let store = LogStore::open(in_segments(), identity(), counting, WriterSpawn::Thread).unwrap();
    let entries = long_log(3000);
    let places = append(&store, entries.clone()).await.unwrap();
    store.applied(LogIndex(2999));
    let corrupt = places[1200];
    let segment = PathBuf::from(DIRECTORY).join(format!("{SEGMENT_BYTES:020}.log"));
    disk.flip_bit(&segment, corrupt.get() - SEGMENT_BYTES, 0);

    store.load([(places[300], 1000), (corrupt, 1000), (PhysicalOffset(u64::MAX), 1)]).await;
    counts.take();
    assert!(store.read_bytes(places[300], 1000).unwrap() == entries[300].payload);
    assert_eq!(counts.take(), (1, 1000), "only the message itself is read");
    assert!(matches!(store.read_bytes(corrupt, 1000), Err(ReadError::Corrupt { .. })));
}

#[tokio::test]
async fn a_table_goes_with_its_segment() {
    let disk = SimulatedDisk::new(1);
    let entries = long_log(4000);
    let store = write(&disk, &entries).await;
    store.applied(LogIndex(3999));
    store.purge(entries[3000].id).await.unwrap();
    store.release_before(store.physical_end()).await.unwrap();
    store.close().await.unwrap();
    drop(store);
    let without_suffix = |paths: Vec<PathBuf>| -> Vec<PathBuf> {
        paths.into_iter().map(|path| path.with_extension("")).collect()
    };
    assert_eq!(without_suffix(files_of(&disk, ".points")), without_suffix(files_of(&disk, ".log")));
    // Left by a program that released a segment and does not know tables.
    let left = PathBuf::from(DIRECTORY).join("00000000000000000000.points");
    disk.create(&left).unwrap().write_at(b"left", 0).unwrap();
    drop(open_with(&disk, in_segments()).unwrap());
    assert!(!files_of(&disk, ".points").contains(&left));
}

fn varied(index: u64, term: u64, len: usize) -> NewEntry {
    NewEntry { payload: (0..len as u64).map(|at| (at % 251 + term) as u8).collect(), ..entry(index, term, 0) }
}

#[tokio::test]
async fn every_read_of_a_record_is_verified_and_costs_about_its_length() {
    let disk = SimulatedDisk::new(1);
    let (store, counts) = open_counting(&disk);
    let entries = vec![varied(0, 1, 300), varied(1, 1, 0), varied(2, 1, 500_000), varied(3, 1, 4096)];
    let places = append(&store, entries.clone()).await.unwrap();
    store.applied(LogIndex(3));
    let records = [
        (0, 0, 300),
        (0, 7, 9),
        (2, 0, 1),
        (2, 1000, 100),
        (2, 2048, 1024),
        (2, 499_990, 10),
        (2, 9, 400_000),
        (3, 4090, 6),
    ];
    for (number, from, len) in records {
        let at = places[number].get() + from as u64;
        let read = || store.read_bytes(PhysicalOffset(at), len as u32);
        // Before the first read, and after it.
        for flipped in [at, at + len as u64 - 1, at] {
            disk.flip_bit(&segment_file(0), flipped, 0);
            assert!(
                matches!(read(), Err(ReadError::Corrupt { .. })),
                "{len} bytes at {from} of entry {number}"
            );
            disk.flip_bit(&segment_file(0), flipped, 0);
            assert!(read().unwrap() == entries[number].payload[from..from + len]);
        }
        counts.take();
        read().unwrap();
        assert!(counts.take().1 <= 2 * len as u64 + 2048);
    }
    for (at, len) in [(places[0].get() - 1, 2), (places[0].get() + 299, 2), (places[2].get() - 8, 4)] {
        assert!(matches!(store.read_bytes(PhysicalOffset(at), len), Err(ReadError::Beyond { .. })));
    }
}

#[tokio::test]
async fn records_are_read_while_the_log_grows_and_after_it_was_truncated() {
    let store = write(&SimulatedDisk::new(1), &long_log(1)).await;
    for term in 1..3 {
        for index in 1..4 {
            let entry = varied(index, term, 9000 * term as usize);
            let at = append(&store, vec![entry.clone()]).await.unwrap()[0];
            assert_eq!(store.read_bytes(at, 10).unwrap(), entry.payload[..10]);
        }
        store.truncate_after(Some(LogIndex(0))).await.unwrap();
    }
}

#[tokio::test]
async fn a_record_that_was_read_does_not_change_with_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { directory: directory.path().to_owned(), ..in_segments() };
    let store = LogStore::open(config, identity(), Arc::new(RealDisk), WriterSpawn::Thread).unwrap();
    let entries = long_log(600);
    let at = append(&store, entries.clone()).await.unwrap()[5];
    store.applied(LogIndex(599));
    let read = store.read_bytes(at, 1000).unwrap();
    let file = RealDisk.open(&directory.path().join(format!("{:020}.log", 0))).unwrap();
    file.write_at(b"damage", at.get()).unwrap();
    assert!(read == entries[5].payload);
    assert!(matches!(store.read_bytes(at, 1000), Err(ReadError::Corrupt { .. })));
}
