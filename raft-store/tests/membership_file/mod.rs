//! Starts with a file `snapshots/membership` whose entry the log lacks. A power loss leaves one, because a replica may
//! apply a committed entry before it has synced it.

use std::path::PathBuf;

use ledgermq_common::LogIndex;
use ledgermq_raft_store::EntryId;

use crate::cluster::Cluster;

fn path(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.directory(at).join("snapshots/membership")
}

/// The same members, as of another entry.
fn with_entry(mut file: Vec<u8>, term: u64, index: LogIndex) -> Vec<u8> {
    file[9..17].copy_from_slice(&term.to_le_bytes());
    file[17..25].copy_from_slice(&index.get().to_le_bytes());
    let (content, checksum) = file.split_last_chunk_mut().expect("a checksum");
    *checksum = crc32c::crc32c(content).to_le_bytes();
    file
}

/// The next start restores it, so Raft finds no membership in the rest of the log.
fn snapshot(cluster: &Cluster, at: usize) -> EntryId {
    cluster.driver.block_on(cluster.group(at).snapshot_now()).expect("it runs").expect("entries")
}

fn members_at(cluster: &Cluster, at: usize) -> LogIndex {
    cluster.wait_for("a membership", || cluster.group(at).status().members_at)
}

/// Stops all replicas, and starts the first with a file that names `entry(last entry of its log)`.
fn start_with_file_of(entry: impl FnOnce(EntryId) -> (u64, LogIndex)) {
    let mut cluster = Cluster::start();
    cluster.propose("before the snapshot");
    cluster.converge();
    snapshot(&cluster, 0);
    cluster.propose("after the snapshot");
    let last = cluster.converge().applied.expect("entries");
    let logged = members_at(&cluster, 0);
    (0..3).for_each(|at| cluster.shut_down(at));
    let (term, index) = entry(last);
    let file = with_entry(std::fs::read(path(&cluster, 0)).expect("the file"), term, index);
    std::fs::write(path(&cluster, 0), &file).expect("written");

    cluster.start_replica(0);
    assert_eq!(members_at(&cluster, 0), logged);
    assert_ne!(std::fs::read(path(&cluster, 0)).ok(), Some(file), "a later start would believe the file");

    cluster.shut_down(0);
    (0..3).for_each(|at| cluster.start_replica(at));
    cluster.propose("after the start");
    assert_eq!(cluster.converge().commands.len(), 3);
    assert_eq!(members_at(&cluster, 0), logged);
}

#[test]
fn a_membership_beyond_the_end_of_the_log_is_dropped() {
    start_with_file_of(|last| (last.term.get(), LogIndex(last.index.get() + 100)));
}

#[test]
fn a_membership_whose_index_has_another_term_in_the_log_is_dropped() {
    start_with_file_of(|last| (last.term.get() + 1, last.index));
}

#[test]
fn a_sole_voter_whose_log_went_back_keeps_the_later_membership() {
    let mut cluster = Cluster::start();
    cluster.propose("with three voters");
    cluster.converge();
    (0..3).for_each(|at| cluster.shut_down(at));
    let of_three = std::fs::read(path(&cluster, 0)).expect("the file");
    cluster.lose_directory(0);
    cluster.start_configured(0, |config| config.members.truncate(1));
    cluster.propose("alone");
    let last = snapshot(&cluster, 0);
    cluster.shut_down(0);
    let later = LogIndex(last.index.get() + 100);
    std::fs::write(path(&cluster, 0), with_entry(of_three, last.term.get(), later)).expect("written");

    cluster.start_replica(0);
    assert_eq!(members_at(&cluster, 0), later);
    // The third voter in that file is the previous replica of this node.
    assert_eq!(cluster.group(0).status().voters, [cluster.node(1), cluster.node(2)]);
}
