//! Released segments that become new ones: their old contents are never read, and do not stay.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ledgermq_common::{FeatureLevel, LogIndex, PhysicalOffset, features};
use ledgermq_raft_store::io::{RealDisk, SimulatedDisk};
use ledgermq_raft_store::offline::StoppedLog;
use ledgermq_raft_store::store::{LogStore, NewEntry, OpenError, StoreConfig, WriterSpawn};

use crate::model::{
    DIRECTORY, SEGMENT_BYTES, append, assert_same, config, entry, identity, is_reused, open, read_all,
    segment_file,
};

/// Twelve of them fill a segment, so old and new frames start at the same positions of a file.
const ENTRY_BYTES: usize = 5000;
const FRAME_BYTES: u64 = 5080;
const FIRST_FRAME: u64 = 4096;
const EXPIRED: u8 = 0xE7;

fn entries(range: std::ops::Range<u64>) -> Vec<NewEntry> {
    range.map(|index| entry(index, 1, ENTRY_BYTES)).collect()
}

fn expired_entries() -> Vec<NewEntry> {
    let payload = Bytes::from(vec![EXPIRED; ENTRY_BYTES]);
    entries(0..12).into_iter().map(|entry| NewEntry { payload: payload.clone(), ..entry }).collect()
}

/// Fills the first segment with `first`, and starts the second one.
async fn start(store: &LogStore, level: FeatureLevel, first: Vec<NewEntry>) {
    store.save_feature_level(level);
    append(store, first).await.unwrap();
    append(store, entries(12..14)).await.unwrap();
    store.applied(LogIndex(13));
    store.purge(entry(12, 1, 0).id).await.unwrap();
}

async fn release_first(store: &LogStore) {
    store.release_before(store.physical_end()).await.unwrap();
    assert_eq!(store.oldest_index(), LogIndex(12));
}

/// The log ends after two entries of the third segment.
async fn three_segments(disk: &SimulatedDisk, level: FeatureLevel, first: Vec<NewEntry>) -> LogStore {
    let store = open(disk).unwrap();
    start(&store, level, first).await;
    release_first(&store).await;
    append(&store, entries(14..26)).await.unwrap();
    store
}

#[tokio::test]
async fn old_frames_after_the_end_of_the_log_are_neither_entries_nor_damage() {
    let disk = SimulatedDisk::new(1);
    drop(three_segments(&disk, features::SEGMENT_REUSE, entries(0..12)).await);
    assert!(is_reused(&disk, 2 * SEGMENT_BYTES));
    let third = disk.contents(&segment_file(2 * SEGMENT_BYTES)).unwrap();
    assert!(third[(FIRST_FRAME + 5 * FRAME_BYTES) as usize..].starts_with(b"LMQF"), "an old frame is there");
    disk.cut_power();

    let stopped = StoppedLog::open(Arc::new(disk.fork(1)), Path::new(DIRECTORY)).unwrap();
    let survey = stopped.survey(|_| {}).unwrap();
    assert_eq!((survey.last, survey.damage.len()), (Some(entry(25, 1, 0).id), 0));

    let store = open(&disk).unwrap();
    assert_same(&read_all(&store, 12), &entries(12..26));
    store.verify_all().unwrap();
}

#[tokio::test]
async fn corruption_in_a_reused_segment_is_still_rejected() {
    let disk = SimulatedDisk::new(1);
    let store = three_segments(&disk, features::SEGMENT_REUSE, entries(0..12)).await;
    append(&store, entries(26..27)).await.unwrap();
    drop(store);
    // A lost write leaves the intact frame that the file had at this position before.
    let third = segment_file(2 * SEGMENT_BYTES);
    let old = (FIRST_FRAME + 5 * FRAME_BYTES) as usize;
    let old = disk.contents(&third).unwrap()[old..old + FRAME_BYTES as usize].to_vec();
    disk.overwrite(&third, FIRST_FRAME + FRAME_BYTES, &old);
    assert!(matches!(open(&disk), Err(OpenError::Corrupt { .. })));
}

#[tokio::test]
async fn nothing_is_reused_while_an_older_release_may_open_the_directory() {
    let disk = SimulatedDisk::new(1);
    drop(three_segments(&disk, FeatureLevel::new(1), entries(0..12)).await);
    assert!(!is_reused(&disk, 2 * SEGMENT_BYTES));
}

/// The first segment with a message that holds a frame header for the third one, and that header's position.
async fn with_imitation() -> (Vec<NewEntry>, u64, Vec<u8>) {
    let disk = SimulatedDisk::new(1);
    append(&open(&disk).unwrap(), entries(0..1)).await.unwrap();
    let mut header = disk.contents(&segment_file(0)).unwrap()[FIRST_FRAME as usize..][..80].to_vec();
    let position = FIRST_FRAME + 7 * FRAME_BYTES + 80 + 800;
    header[40..48].copy_from_slice(&(2 * SEGMENT_BYTES + position).to_le_bytes());
    header[72..76].copy_from_slice(&u32::MAX.to_le_bytes());
    let crc = crc32c::crc32c(&header[..76]);
    header[76..].copy_from_slice(&crc.to_le_bytes());
    let mut first = entries(0..12);
    let mut payload = first[7].payload.to_vec();
    payload[800..880].copy_from_slice(&header);
    first[7].payload = payload.into();
    (first, position, header)
}

#[tokio::test]
async fn a_message_that_imitates_a_frame_cannot_make_a_later_start_fail() {
    let (first, position, header) = with_imitation().await;
    for restarts_before_release in [false, true] {
        let disk = SimulatedDisk::new(1);
        let mut store = open(&disk).unwrap();
        start(&store, features::SEGMENT_REUSE, first.clone()).await;
        if restarts_before_release {
            drop(store);
            store = open(&disk).unwrap();
        }
        release_first(&store).await;
        append(&store, entries(14..26)).await.unwrap();
        drop(store);
        disk.cut_power();
        assert_same(&read_all(&open(&disk.fork(1)).unwrap(), 12), &entries(12..26));

        disk.overwrite(&segment_file(2 * SEGMENT_BYTES), position, &header);
        assert!(matches!(open(&disk), Err(OpenError::Corrupt { .. })), "the imitation is a good one");
    }
}

fn open_real(directory: &Path, reuse_window: Duration) -> LogStore {
    let config = StoreConfig { directory: directory.join("log"), reuse_window, ..config() };
    LogStore::open(config, identity(), Arc::new(RealDisk), WriterSpawn::Thread).unwrap()
}

fn real_segment(directory: &Path, number: u64) -> PathBuf {
    directory.join("log").join(format!("{:020}.log", number * SEGMENT_BYTES))
}

/// A release reuses no file while the background thread is still preparing one.
async fn start_real(directory: &Path, reuse_window: Duration) -> LogStore {
    let store = open_real(directory, reuse_window);
    store.save_feature_level(features::SEGMENT_REUSE);
    // One sync that ends early in the second segment, so that no next segment is requested.
    append(&store, [expired_entries(), entries(12..14)].concat()).await.unwrap();
    store.applied(LogIndex(13));
    store.purge(entry(12, 1, 0).id).await.unwrap();
    store
}

#[tokio::test]
async fn a_file_is_reused_unless_it_has_a_hard_link_and_a_reader_keeps_its_bytes() {
    for (has_reader, has_link) in [(false, false), (true, false), (false, true)] {
        let directory = tempfile::tempdir().unwrap();
        let store = start_real(directory.path(), Duration::from_secs(3600)).await;
        let (first, copy) = (real_segment(directory.path(), 0), directory.path().join("copy"));
        // It is kept open, so that a new file cannot get its number.
        let observer = std::fs::File::open(&first).unwrap();
        let before = std::fs::read(&first).unwrap();
        let read = store.read_bytes(PhysicalOffset(FIRST_FRAME + 80), ENTRY_BYTES as u32).unwrap();
        let held = has_reader.then_some(read);
        if has_link {
            std::fs::hard_link(&first, &copy).unwrap();
        }
        release_first(&store).await;
        let places = append(&store, entries(14..36)).await.unwrap();
        store.applied(LogIndex(35));

        let third = real_segment(directory.path(), 2).metadata().unwrap();
        assert_eq!(third.ino() == observer.metadata().unwrap().ino(), !has_link);
        assert!(held.is_none_or(|held| held == vec![EXPIRED; ENTRY_BYTES]));
        assert!(!has_link || std::fs::read(&copy).unwrap() == before);
        // The page cache had the old contents.
        for (place, entry) in places.iter().zip(entries(14..36)) {
            assert!(store.read_bytes(*place, ENTRY_BYTES as u32).unwrap() == entry.payload);
        }
    }
}

fn has_expired_bytes(directory: &Path) -> bool {
    let files = std::fs::read_dir(directory.join("log")).unwrap();
    let mut contents = files.filter_map(|file| std::fs::read(file.unwrap().path()).ok());
    contents.any(|bytes| bytes.windows(64).any(|window| window == [EXPIRED; 64]))
}

async fn until_erased(directory: &Path) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while has_expired_bytes(directory) {
        assert!(Instant::now() < deadline, "expired messages are still on the disk");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_released_file_that_an_idle_log_does_not_need_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let store = start_real(directory.path(), Duration::from_millis(1)).await;
    release_first(&store).await;
    until_erased(directory.path()).await;
    append(&store, entries(14..26)).await.unwrap();
    assert_same(&read_all(&store, 12), &entries(12..26));
}

#[tokio::test]
async fn old_messages_in_a_reused_segment_are_erased_also_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let store = start_real(directory.path(), Duration::from_secs(3600)).await;
    release_first(&store).await;
    append(&store, entries(14..26)).await.unwrap();
    drop(store);
    assert!(has_expired_bytes(directory.path()));

    let store = open_real(directory.path(), Duration::from_millis(1));
    append(&store, entries(26..28)).await.unwrap();
    until_erased(directory.path()).await;
    store.verify_all().unwrap();
    assert_same(&read_all(&store, 12), &entries(12..28));
}

#[tokio::test]
async fn the_unused_end_of_a_finished_segment_keeps_no_old_messages() {
    let disk = SimulatedDisk::new(1);
    let store = three_segments(&disk, features::SEGMENT_REUSE, expired_entries()).await;
    let has_expired = || {
        let third = disk.contents(&segment_file(2 * SEGMENT_BYTES)).unwrap();
        third.windows(64).any(|window| window == [EXPIRED; 64])
    };
    assert!(has_expired());
    append(&store, vec![entry(26, 1, 60_000)]).await.unwrap();
    assert!(!has_expired());
}
