//! States with more records than one batch of sled takes, and the journal of route changes.

use std::fs;
use std::path::PathBuf;

use super::*;

const TOPICS: u32 = 2_500;

fn with_many_topics(directory: Option<&Path>) -> Replica {
    let mut replica = Replica::open(directory, Log::default());
    let first = replica.topic("first", 1);
    replica.send(first, &[message(0, "in sled")]);
    replica.state.checkpoint().expect("written");
    for number in 0..TOPICS {
        replica.topic(&format!("topic-{number}"), 4);
    }
    replica
}

fn delete(replica: &mut Replica, name: &str) {
    replica.propose(&Command::DeleteTopic(DeleteTopic { name: name.to_owned() }));
}

pub(super) fn record_files(directory: &Path) -> Vec<PathBuf> {
    let paths =
        fs::read_dir(directory.join("sled")).expect("a directory").map(|item| item.expect("an item").path());
    paths
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("records-")))
        .collect()
}

/// The entry of the checkpoint in `directory`, and the digest of its state.
pub(super) fn checkpointed(directory: &Path) -> (Option<EntryId>, StateDigest) {
    let state = BrokerState::open(config(Some(directory)), Arc::new(NobodyWaits)).expect("open");
    let found = (state.applied(), state.state_digest());
    state.close().expect("closed");
    found
}

#[test]
fn a_large_checkpoint_is_stored_in_few_files_and_damage_to_one_is_detected() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut replica = with_many_topics(Some(directory.path()));
    for number in 0..20 {
        replica.state.checkpoint().expect("written");
        let topic = replica.topic(&format!("topic-{}", 100 + number), 4);
        replica.send(topic, &[message(1, &format!("{number}"))]);
        delete(&mut replica, &format!("topic-{number}"));
    }
    let digest = replica.state.state_digest();
    replica.state.close().expect("closed");
    assert_eq!(checkpointed(directory.path()), (replica.log.flushed(), digest));
    let files = record_files(directory.path());
    assert!((1..=8).contains(&files.len()), "{files:?}");

    let largest = files.iter().max_by_key(|path| fs::metadata(path).expect("a file").len()).expect("a file");
    let mut bytes = fs::read(largest).expect("read");
    *bytes.last_mut().expect("not empty") ^= 1;
    fs::write(largest, bytes).expect("written");
    assert_eq!(checkpointed(directory.path()).0, None);
}

#[test]
fn a_snapshot_has_the_topics_of_its_moment_and_the_next_checkpoint_has_all_of_them() {
    let mut source = with_many_topics(None);
    let (digest, log) = (source.state.state_digest(), source.log.clone());
    let (applied, stream) = source.state.snapshot().expect("a snapshot");
    let topic = source.topic("topic-7", 4);
    source.send(topic, &[message(0, "later")]);
    delete(&mut source, "topic-8");

    let directory = tempfile::tempdir().expect("a directory");
    let mut target = Replica::open(Some(directory.path()), Log::default());
    target.state.restore(applied.expect("entries"), stream).expect("restored");
    assert_eq!(target.state.state_digest(), digest);
    target.log = log;
    delete(&mut target, "topic-9");
    let digest = target.state.state_digest();
    target.state.close().expect("closed");
    assert_eq!(checkpointed(directory.path()), (target.log.flushed(), digest));
}

#[test]
fn another_replica_continues_the_route_changes_and_another_history_does_not() {
    let mut leader = Replica::in_memory();
    let orders = leader.topic("orders", 1);
    let since = leader.state.route_version();
    leader.send(orders, &[message(0, "m")]);
    assert_eq!(leader.state.route_changes(since, 10), Some((since, Vec::new())));
    leader.topic("payments", 1);
    delete(&mut leader, "orders");

    let follower = Replica::open(None, leader.log.clone());
    let (middle, names) = follower.state.route_changes(since, 1).expect("in the journal");
    assert_eq!(names, ["payments"]);
    let rest = follower.state.route_changes(middle, 10);
    assert_eq!(rest, Some((leader.state.route_version(), vec!["orders".to_owned()])));
    let other_history = RouteVersion { log_time: since.log_time.saturating_add_ms(1), ..since };
    assert_eq!(follower.state.route_changes(other_history, 10), None);

    let (applied, stream) = leader.state.snapshot().expect("a snapshot");
    let restored = Replica::in_memory();
    restored.state.restore(applied.expect("entries"), stream).expect("restored");
    assert_eq!(restored.state.route_changes(since, 10), None, "it has not seen the changes");
}
