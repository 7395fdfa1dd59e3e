//! Bits that flip in the files of a running state, and ids files that nothing can rebuild.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use super::snapshots::{Node, for_peer, stream};
use super::*;
use crate::index::consume_queue::run::{Run, write_run};
use crate::index::consume_queue::tail::Tail;
use crate::index::consume_queue::{ConsumeQueueIndex, Part, QueueKey, SealedParts};
use crate::index::damage::Damage;
use crate::index::list_file::Output;
use crate::index::runs::RunFile;
use crate::index::runs::sorted::write_sorted;
use crate::kernel::key_index::{KeyEntry, KeyRun};
use crate::kernel::state::HasKernel as _;

fn flip(path: &Path, at: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).expect("a file"), [0]);
    file.read_exact_at(&mut byte, at).expect("inside the file");
    file.write_all_at(&[byte[0] ^ (1 << (at % 8))], at).expect("written");
}

impl Node {
    /// Has one file of each kind.
    fn with_files(log: Log) -> Self {
        let mut node = Self::with(log);
        node.send(10);
        node.delay("later");
        node.snapshot();
        node.replica.state.checkpoint().expect("written");
        node
    }

    /// Oldest first.
    fn files(&self, prefix: &str) -> Vec<PathBuf> {
        let items = fs::read_dir(self.place.path().join("derived")).expect("a directory").flatten();
        let named = items.filter(|item| item.file_name().to_string_lossy().starts_with(prefix));
        let mut paths = Vec::from_iter(named.map(|item| item.path()));
        paths.sort();
        paths
    }

    fn damage(&self, prefix: &str, position: usize) {
        let path = &self.files(prefix)[position];
        flip(path, fs::metadata(path).expect("a file").len() - 20);
    }
}

/// Flips a bit in each byte of an open run. A query must return what it did before, or report the damage.
fn assert_right_or_reported<R: RunFile, T: PartialEq>(
    write: impl FnOnce(Output) -> io::Result<Option<Bytes>>,
    query: impl Fn(&Arc<R>, u64) -> T,
) {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("run");
    write(Output::file(&path).expect("created")).expect("written");
    for at in 0..fs::metadata(&path).expect("a file").len() {
        for from in [0, at % 71] {
            let damage = Arc::<Damage>::default();
            let run = Arc::new(R::open(&path, &damage).expect("intact"));
            let before = query(&run, from);
            assert_eq!(damage.reason(), None);
            flip(&path, at);
            assert!(query(&run, from) == before || damage.reason().is_some(), "byte {at}, from {from}");
            flip(&path, at);
        }
    }
}

#[test]
fn a_lookup_in_an_index_run_is_right_or_reports_the_damage_and_skips_no_offset() {
    let (queue, lane) = (QueueKey::new(TopicId(2), QueueId(0)), QueueKey::of_lane(9));
    let entry = |number| IndexEntry::single(PhysicalOffset(number * 100), 50, 0, UnixMillis(number));
    let mut tail = Tail::default();
    (0..7).for_each(|other| tail.push(QueueKey::new(TopicId(1), QueueId(other)), 0, entry(0)));
    for offset in 0..70 {
        tail.push(queue, offset, entry(offset));
        tail.push_span(lane, Span::single(2 * offset, entry(offset).into()));
    }
    let sealed = SealedParts::of_tails(&[Arc::new(tail)]);
    let query = |run: &Arc<Run>, from: u64| {
        let mut index = ConsumeQueueIndex::default();
        index.sealed.replace_runs(&[(0, Arc::clone(run))], 0);
        [(lane, 2), (queue, 1)].map(|(key, step)| {
            let part = Part { key, from: from * step, to: 70 * step };
            let (spans, next) = index.view(part, 100).read();
            assert_eq!(next, part.from + spans.len() as u64 * step, "lost offsets look removed");
            (spans, index.search_timestamp(Part { from: 0, ..part }, from.cast_signed()).finish())
        })
    };
    assert_right_or_reported(|out| write_run(out, &sealed, &|_| Some(0)), query);
}

#[test]
fn a_lookup_in_a_sorted_run_is_right_or_reports_the_damage() {
    let entry = |hash| KeyEntry { hash, physical: PhysicalOffset(hash), topic: TopicId(1), record_bytes: 5 };
    let query = |run: &Arc<KeyRun>, hash: u64| {
        let is_before = |entry: KeyEntry| entry.hash < hash;
        Vec::from_iter(run.starting_at(is_before).take(3).chain(run.before(is_before).take(3)))
    };
    assert_right_or_reported(|out| write_sorted(out, (0..70).map(entry)), query);
}

#[test]
fn a_damaged_run_is_not_merged_and_the_next_start_rebuilds_it() {
    for prefix in ["run-", "keys-", "timers-"] {
        let mut node = Node::with_files(Log::default());
        node.damage(prefix, 0);
        let has_failed = (0..8).any(|round| {
            node.send(2);
            node.delay(&format!("later-{round}"));
            node.replica.state.checkpoint().is_err()
        });
        assert!(has_failed && node.replica.state.damage().is_some_and(|damage| damage.contains(prefix)));
        node.replica.state.close().expect_err("no last checkpoint");
        let state = node.reopened();
        assert!(state.opened_damaged());
        assert_eq!(
            node.apply_rest(&state),
            Replica::open(None, node.replica.log.clone()).state.state_digest()
        );
    }
}

#[test]
fn a_damaged_timer_stops_apply() {
    let mut node = Node::with_files(Log::default());
    node.damage("timers-", 0);
    let through = UnixMillis(START + 3_600_000);
    let entry = node.replica.log.append(Command::FireTimers(FireTimers { through, max: 9 }).encode(through));
    let error = node.replica.state.apply(&[entry], &mut Vec::new()).expect_err("the timer would be lost");
    assert!(error.reason.contains("timers-"), "{error}");
}

#[test]
fn a_damaged_run_is_not_copied_into_a_snapshot() {
    for prefix in ["run-", "keys-", "timers-"] {
        let node = Node::with_files(Log { stays_at_first_level: true, ..Log::default() });
        node.damage(prefix, 0);
        let (_, mut snapshot) = node.replica.state.snapshot().expect("begun");
        io::copy(&mut snapshot, &mut io::sink()).expect_err(prefix);
        assert!(node.replica.state.damage().is_some());
    }
}

#[test]
fn the_scrub_of_a_snapshot_reports_a_damaged_file_that_the_checkpoint_shares() {
    for prefix in ["run-", "keys-", "ids-"] {
        let node = Node::with_files(Log::default());
        node.damage(prefix, 0);
        for_peer(&node, &node.kept[0].1).expect_err(prefix);
        assert!(node.replica.state.damage().is_some_and(|damage| damage.contains(prefix)));
    }
}

#[test]
fn a_damaged_ids_file_is_not_merged() {
    let mut node = Node::with_files(Log::default());
    node.damage("ids-", 0);
    let fails = |_| {
        node.send(1);
        let snapshot = node.replica.state.snapshot();
        snapshot.and_then(|(_, mut stream)| io::copy(&mut stream, &mut io::sink())).is_err()
    };
    assert!((0..8).any(fails));
    assert!(node.replica.state.damage().is_some_and(|damage| damage.contains("ids-")));
}

#[test]
fn ids_are_given_up_only_by_a_sole_replica_that_cannot_rebuild_them() {
    // The snapshot names ids file 0, but not file 1.
    for case in [(true, true, 0), (false, true, 0), (true, false, 0), (true, true, 1)] {
        let (is_sole, is_purged, file) = case;
        let mut node = Node::with_files(Log::default());
        let base = node.replica.state.applied().expect("a checkpoint");
        node.send(10);
        node.replica.state.close().expect("closed");
        node.damage("ids-", file);
        node.replica.log.entries.retain(|entry| !is_purged || entry.id > base);
        let state = node.reopened();
        if is_sole {
            state.set_sole_replica();
        }
        state.recover(&node.replica.log).expect("recovered");
        let gives_up = case == (true, true, 0);
        assert_eq!(state.applied().is_some(), gives_up, "{case:?}");
        assert_eq!(state.restore(base, stream(&node.kept[0].1)).is_ok(), gives_up || file == 1, "{case:?}");
        if gives_up {
            node.apply_rest(&state);
            assert_eq!(
                state.range(node.topic, QueueId(0), QueueOffset(0), 99).len(),
                10,
                "messages are lost"
            );
            assert_eq!(state.applied_state().kernel().window.len(), 10, "the ids of the intact file stay");
        }
    }
}
