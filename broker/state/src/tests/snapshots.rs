//! Snapshots that name files: what they cost, and every way to make a state from them.

use std::io::{Cursor, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use ledgermq_raft_store::SnapshotReader;

use super::*;
use crate::index::list_file::Output;
use crate::index::runs::sorted::write_sorted;
use crate::kernel::key_index::KeyEntry;

/// A replica as it is in a group: Raft has said where the snapshots are.
pub(super) struct Node {
    pub(super) place: tempfile::TempDir,
    pub(super) replica: Replica,
    pub(super) topic: TopicId,
    sent: u32,
    /// As Raft keeps them.
    pub(super) kept: Vec<(LogIndex, Vec<u8>)>,
}

impl Node {
    fn new() -> Self {
        Self::with(Log::default())
    }

    pub(super) fn with(log: Log) -> Self {
        let place = tempfile::tempdir().expect("a directory");
        let mut replica = Replica::open(Some(&place.path().join("derived")), log);
        replica.state.snapshots_kept(&place.path().join("snapshots"), Vec::new()).expect("opened");
        let topic = replica.topic("orders", 2);
        Self { place, replica, topic, sent: 0, kept: Vec::new() }
    }

    fn tell_kept(&self, state: &BrokerState) {
        let kept = self.kept.iter().map(|(index, snapshot)| (*index, stream(snapshot))).collect();
        state.snapshots_kept(&self.place.path().join("snapshots"), kept).expect("told");
    }

    pub(super) fn send(&mut self, messages: u32) {
        for number in self.sent..self.sent + messages {
            self.replica.send(self.topic, &[message(number % 2, &format!("{number}"))]);
        }
        self.sent += messages;
    }

    pub(super) fn delay(&mut self, id: &str) {
        let deliver_at = self.replica.now.saturating_add_ms(3_600_000);
        let delayed = [(deliver_at, message(0, id))];
        self.replica.propose_bytes(encode_delayed(self.replica.now, self.topic, &delayed));
    }

    pub(super) fn snapshot(&mut self) -> (EntryId, Vec<u8>) {
        let (id, stream) = self.replica.state.snapshot().expect("a snapshot");
        let (id, snapshot) = (id.expect("entries"), read(stream));
        self.kept.push((id.index, snapshot.clone()));
        (id, snapshot)
    }

    /// The files that snapshots name.
    fn shared(&self) -> Vec<PathBuf> {
        let directories = std::fs::read_dir(self.place.path().join("snapshots/files")).expect("a directory");
        directories
            .flat_map(|by| std::fs::read_dir(by.expect("an item").path()).expect("a directory"))
            .map(|file| file.expect("an item").path())
            .collect()
    }

    /// A state in the same place.
    pub(super) fn reopened(&self) -> Arc<BrokerState> {
        let derived = self.place.path().join("derived");
        let state = BrokerState::open(config(Some(&derived)), Arc::new(NobodyWaits)).expect("open");
        self.tell_kept(&state);
        state
    }

    pub(super) fn apply_rest(&self, state: &Arc<BrokerState>) -> StateDigest {
        let replica =
            Replica { state: Arc::clone(state), log: self.replica.log.clone(), now: self.replica.now };
        replica.replay();
        state.state_digest()
    }
}

fn read(mut stream: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).expect("read");
    bytes
}

pub(super) fn stream(bytes: &[u8]) -> SnapshotReader {
    Box::new(Cursor::new(bytes.to_vec()))
}

/// The kinds of the sections.
fn kinds(snapshot: &[u8]) -> Vec<u8> {
    let mut rest = &snapshot[8..];
    let mut kinds = Vec::new();
    while let Some((&[kind, l0, l1, l2, l3, ..], behind)) = rest.split_first_chunk::<9>() {
        kinds.push(kind);
        rest = &behind[u32::from_le_bytes([l0, l1, l2, l3]) as usize..];
    }
    kinds.dedup();
    kinds
}

#[test]
fn snapshots_of_a_growing_log_write_less_than_a_fiftieth_of_it() {
    let mut node = Node::new();
    let (mut written, mut sizes) = (0, Vec::new());
    for _ in 0..4 {
        node.send(2_000);
        let (_, snapshot) = node.snapshot();
        sizes.push(snapshot.len());
        written += snapshot.len() as u64;
        // What has no second name was written for the snapshot alone.
        let files = node.shared().into_iter().map(|file| std::fs::metadata(file).expect("there"));
        written += files.filter(|file| file.nlink() == 1).map(|file| file.len()).sum::<u64>();
        node.tell_kept(&node.replica.state);
    }
    let log_bytes = node.replica.log.end;
    assert!(written * 50 < log_bytes, "{written} bytes of snapshots for {log_bytes} of log: {sizes:?}");
    node.replica.state.close().expect("closed");
}

#[test]
fn frequent_snapshots_name_few_files_and_keep_every_id_of_the_window() {
    let mut node = Node::new();
    // The first 20 rounds leave the window.
    for _ in 0..60 {
        node.replica.now = node.replica.now.saturating_add_ms(15_000);
        node.send(3);
        node.kept.clear();
        node.snapshot();
        node.tell_kept(&node.replica.state);
        assert!(node.shared().len() < 3 * 8, "{:?}", node.shared());
    }
    let digest = node.replica.state.state_digest();
    node.replica.state.close().expect("closed");
    let state = node.reopened();
    state.recover(&node.replica.log).expect("recovered");
    assert!(state.applied().is_some() && !state.opened_damaged());
    assert_eq!(state.state_digest(), digest);
}

#[test]
fn a_state_is_made_again_from_the_files_a_snapshot_names() {
    let mut node = Node::new();
    node.send(300);
    node.delay("later");
    let (id, snapshot) = node.snapshot();
    node.send(100);
    let digest = node.replica.state.state_digest();
    node.replica.state.close().expect("closed");

    std::fs::remove_dir_all(node.place.path().join("derived")).expect("deleted");
    let state = node.reopened();
    assert_eq!(state.applied(), None);
    state.restore(id, stream(&snapshot)).expect("restored");
    assert_eq!(node.apply_rest(&state), digest);
    // What was restored is kept by the next checkpoint, and is the start of another snapshot.
    state.checkpoint().expect("written");
    let (again_at, again) = state.snapshot().expect("a snapshot");
    let again = read(again);
    node.kept = vec![(again_at.expect("entries").index, again.clone())];
    state.close().expect("closed");
    drop(state);
    let state = node.reopened();
    let last = node.replica.log.flushed();
    assert_eq!((state.applied(), state.state_digest()), (last, digest));
    state.restore(last.expect("entries"), stream(&again)).expect("restored");
    assert_eq!(state.state_digest(), digest);
    state.close().expect("closed");
}

#[test]
fn a_damaged_or_missing_file_of_a_snapshot_leaves_the_state_and_its_checkpoint_as_they_are() {
    let mut node = Node::new();
    node.send(300);
    let (id, snapshot) = node.snapshot();
    let digest = node.replica.state.state_digest();
    let files = node.shared();
    assert!(files.len() >= 3, "{files:?}");
    for file in &files {
        let whole = std::fs::read(file).expect("read");
        // Another file: the checkpoint has the same one by its other name.
        std::fs::remove_file(file).expect("removed");
        node.replica.state.restore(id, stream(&snapshot)).expect_err("missing");
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 0x40;
        std::fs::write(file, flipped).expect("written");
        node.replica.state.restore(id, stream(&snapshot)).expect_err("damaged");
        assert!(for_peer(&node, &snapshot).is_err(), "no peer is sent what is damaged");
        assert_eq!(node.replica.state.state_digest(), digest);
        std::fs::write(file, whole).expect("written");
    }
    node.replica.state.close().expect("closed");
    let state = node.reopened();
    assert_eq!((state.applied(), state.state_digest()), (Some(id), digest), "the checkpoint is still there");
    state.restore(id, stream(&snapshot)).expect("restored");
    state.close().expect("closed");
}

/// The files it names are of a form that only a newer release knows.
#[test]
fn a_snapshot_of_a_newer_release_is_refused_by_name_and_keeps_its_files() {
    let mut node = Node::new();
    node.send(300);
    let (id, _) = node.snapshot();
    let files = node.shared();
    let (_, newer) = node.kept.last_mut().expect("the snapshot");
    newer[7] = b'3';
    let newer = newer.clone();
    node.replica.state.close().expect("closed");

    let derived = node.place.path().join("derived");
    let state = BrokerState::open(config(Some(&derived)), Arc::new(NobodyWaits)).expect("open");
    let kept = vec![(id.index, stream(&newer))];
    let at_start = state.snapshots_kept(&node.place.path().join("snapshots"), kept).expect_err("newer");
    let restored = state.restore(id, stream(&newer)).expect_err("newer");
    for error in [at_start, restored] {
        assert!(error.to_string().contains("snapshot version 3 was written by a newer release"), "{error}");
    }
    assert_eq!(node.shared(), files);
    state.close().expect("closed");
}

pub(super) fn for_peer(node: &Node, snapshot: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let made = node.replica.state.snapshot_for_peer(stream(snapshot), snapshot.len() as u64)?;
    let Some((mut made, announced)) = made else { return Ok(None) };
    let mut bytes = Vec::new();
    made.read_to_end(&mut bytes)?;
    assert_eq!(bytes.len() as u64, announced);
    Ok(Some(bytes))
}

#[test]
fn a_peer_is_sent_a_whole_snapshot_in_the_form_of_the_first_release() {
    let mut node = Node::new();
    node.send(300);
    node.delay("later");
    let (id, snapshot) = node.snapshot();
    assert_eq!((&snapshot[..8], kinds(&snapshot)), (&b"LMQSNP02"[..], vec![43, 1, 2, 40, 255]));
    let digest = node.replica.state.state_digest();
    let sent = for_peer(&node, &snapshot).expect("made").expect("another one than was written");
    assert_eq!((&sent[..8], kinds(&sent)), (&b"LMQSNP01"[..], vec![4, 5, 41, 42, 3, 1, 2, 40, 255]));
    assert_eq!(for_peer(&node, &sent).expect("read"), None, "a whole one is sent as it is");

    for has_files in [true, false] {
        let place = tempfile::tempdir().expect("a directory");
        let peer = BrokerState::open(config(has_files.then_some(place.path())), Arc::new(NobodyWaits));
        let peer = peer.expect("open");
        peer.restore(id, stream(&sent)).expect("restored");
        assert_eq!(peer.state_digest(), digest);
        // It breaks off: nothing of it stays.
        peer.restore(id, stream(&sent[..sent.len() / 2])).expect_err("half of it");
        assert_eq!(peer.state_digest(), digest);
        peer.close().expect("closed");
    }
    node.replica.state.close().expect("closed");
}

/// A node may go back to the first release, which has to find snapshots that it can restore.
#[test]
fn a_group_at_the_first_feature_level_gets_whole_snapshots() {
    let mut node = Node::with(Log { stays_at_first_level: true, ..Log::default() });
    node.send(10);
    let (_, snapshot) = node.snapshot();
    assert_eq!(&snapshot[..8], b"LMQSNP01");
    node.replica.state.close().expect("closed");
}

#[test]
fn a_checkpoint_and_a_snapshot_that_wait_together_are_both_whole() {
    let mut node = Node::new();
    node.send(100);
    // Taken now, read after more was applied and written down.
    let (id, waiting) = node.replica.state.snapshot().expect("a snapshot");
    let then = node.replica.state.state_digest();
    node.send(100);
    let (_, never_read) = node.replica.state.snapshot().expect("a snapshot");
    drop(never_read);
    node.send(100);
    node.replica.state.checkpoint().expect("written");
    let now = node.replica.state.state_digest();
    let snapshot = read(waiting);
    node.kept.push((id.expect("entries").index, snapshot.clone()));
    node.replica.state.close().expect("closed");

    let state = node.reopened();
    assert_eq!((state.applied(), state.state_digest()), (node.replica.log.flushed(), now));
    state.restore(id.expect("entries"), stream(&snapshot)).expect("restored");
    assert_eq!(state.state_digest(), then);
    assert_eq!(node.apply_rest(&state), now);
    state.close().expect("closed");
}

/// A leader applies what a majority holds, and its own disk may be behind for long.
#[test]
fn a_checkpoint_does_not_wait_for_the_snapshot_that_was_taken_behind_it() {
    let mut node = Node::new();
    node.send(100);
    let upto = node.replica.state.begin_checkpoint().expect("entries");
    let command = encode_append(node.replica.now, node.topic, &[message(0, "not flushed")]);
    let entry = node.replica.log.append(command);
    node.replica.state.apply(&[entry], &mut Vec::new()).expect("applied");
    let (behind, waiting) = node.replica.state.snapshot().expect("a snapshot");
    assert!(behind > Some(upto));

    let (done, is_done) = std::sync::mpsc::channel();
    let state = Arc::clone(&node.replica.state);
    let writer = std::thread::spawn(move || done.send(state.write_checkpoint(upto)));
    let written = is_done.recv_timeout(std::time::Duration::from_secs(20));
    node.replica.state.log_flushed(behind.expect("entries").index);
    writer.join().expect("ends").expect("told");
    written.expect("without the log behind it").expect("written");
    assert!(!read(waiting).is_empty());
    node.replica.state.close().expect("closed");
}

const RESTORES_A_LARGE_RUN: &str = "LEDGERMQ_TEST_RESTORES_A_LARGE_RUN";
const KEYS: u64 = 4_000_000;
const GROWN_BYTES_MAX: u64 = 16 << 20;

#[test]
fn restoring_holds_a_piece_of_a_run_and_never_the_run() {
    let name = "tests::snapshots::restoring_holds_a_piece_of_a_run_and_never_the_run";
    match measured_alone(RESTORES_A_LARGE_RUN, name) {
        Alone::Yes => restore_a_large_run(),
        Alone::InAChild => {}
    }
}

fn restore_a_large_run() {
    let mut node = Node::new();
    node.send(10);
    let (id, snapshot) = node.snapshot();
    let is_keys =
        |file: &PathBuf| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"keys-"));
    let keys = node.shared().into_iter().find(is_keys).expect("keys of the messages");
    // The checkpoint keeps its own by the other name.
    std::fs::remove_file(&keys).expect("removed");
    let entry = |hash| KeyEntry { hash, physical: PhysicalOffset(hash), topic: TopicId(1), record_bytes: 1 };
    write_sorted(Output::file(&keys).expect("created"), (0..KEYS).map(entry)).expect("written");

    let place = tempfile::tempdir().expect("a directory");
    let peer = BrokerState::open(config(Some(place.path())), Arc::new(NobodyWaits)).expect("open");
    let made = node.replica.state.snapshot_for_peer(stream(&snapshot), snapshot.len() as u64);
    let (made, _) = made.expect("made").expect("a whole one");
    let most = Arc::new(AtomicU64::new(0));
    let before = million_timers::anonymous_bytes();
    peer.restore(id, Box::new(Watched { from: made, most: Arc::clone(&most) })).expect("restored");
    if let Some(before) = before {
        let grown = most.load(Ordering::Relaxed).saturating_sub(before);
        println!("{} MiB restored with {} KiB more memory", (KEYS * 24) >> 20, grown >> 10);
        assert!(grown <= GROWN_BYTES_MAX, "{grown} bytes for a run of {}", KEYS * 24);
    }
    peer.close().expect("closed");
    node.replica.state.close().expect("closed");
}

/// Notes how much memory this process has at each read.
struct Watched {
    from: SnapshotReader,
    most: Arc<AtomicU64>,
}

impl Read for Watched {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.most.fetch_max(million_timers::anonymous_bytes().unwrap_or(0), Ordering::Relaxed);
        self.from.read(out)
    }
}

#[test]
fn a_snapshot_tells_its_feature_level_without_being_restored() {
    for (stays_at_first_level, level) in [(true, FeatureLevel::FIRST), (false, FeatureLevel::NEWEST)] {
        let mut node = Node::with(Log { stays_at_first_level, ..Log::default() });
        node.send(3);
        let (_, snapshot) = node.snapshot();
        for copy in for_peer(&node, &snapshot).expect("made").into_iter().chain([snapshot]) {
            assert_eq!(BrokerState::survey_snapshot(stream(&copy)).expect("read").0, level);
        }
    }
}
