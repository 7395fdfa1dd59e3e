//! What a replica does with its files by itself: it scrubs them, sets damaged snapshots aside, and purges.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

use ledgermq_common::LogIndex;
use ledgermq_raft_store::group::Retention;

use crate::cluster::{Cluster, PATIENCE};

fn flip_bit(file: &Path, at: u64) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(file).expect("the file exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("inside the file");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}

fn fill(cluster: &Cluster, mib: usize) {
    for _ in 0..mib * 4 {
        cluster.propose(vec![7; 256 << 10]);
    }
    cluster.converge();
}

/// A start restores it, and so reads no earlier entry.
fn snapshot(cluster: &Cluster, at: usize) -> LogIndex {
    cluster.driver.block_on(cluster.group(at).snapshot_now()).expect("it runs").expect("entries").index
}

fn fault(cluster: &Cluster, at: usize) -> String {
    let fault = async { tokio::time::timeout(PATIENCE, cluster.group(at).fault()).await };
    cluster.driver.block_on(fault).expect("the scrub detects the corruption").to_string()
}

#[test]
fn a_start_scrubs_the_log_without_waiting_for_the_interval_or_for_an_entry() {
    let mut cluster = Cluster::start();
    fill(&cluster, 5);
    let follower = cluster.follower();
    snapshot(&cluster, follower);
    cluster.shut_down(follower);
    cluster.flip_a_bit_of_the_first_segment(follower);
    std::fs::write(cluster.directory(follower).join("scrub"), [0xff; 20]).expect("a damaged position");
    cluster.scrub_every_s(3_600);
    cluster.start_replica(follower);
    assert!(fault(&cluster, follower).contains("corrupt"));
}

#[test]
fn a_scrub_continues_after_a_restart() {
    let mut cluster = Cluster::start();
    fill(&cluster, 9);
    let follower = cluster.follower();
    snapshot(&cluster, follower);
    cluster.shut_down(follower);
    cluster.scrub_every_s(8);
    cluster.start_replica(follower);
    let directory = cluster.directory(follower).to_owned();
    let stored = || std::fs::read(directory.join("scrub")).ok().filter(|bytes| !bytes.is_empty());
    let position = cluster.wait_for("a stored position", stored);
    cluster.shut_down(follower);
    // However far the scrub got during the shutdown.
    std::fs::write(directory.join("scrub"), position).expect("written");
    let [verified, unverified] = [0, 4 << 20].map(|base| format!("{base:020}.log"));
    flip_bit(&directory.join(verified), 100 << 10);
    flip_bit(&directory.join(&unverified), 3 << 20);
    cluster.scrub_every_s(2);
    cluster.start_replica(follower);
    let fault = fault(&cluster, follower);
    assert!(fault.contains(&unverified), "{fault}");
}

#[test]
fn a_snapshot_that_fails_to_restore_is_kept_and_used_again_when_it_is_intact() {
    let mut cluster = Cluster::start();
    fill(&cluster, 1);
    let follower = cluster.follower();
    let index = snapshot(&cluster, follower).get();
    let [file, marker] = ["snapshot", "damaged"]
        .map(|kind| cluster.directory(follower).join(format!("snapshots/{kind}-{index:020}")));
    // A damaged newest snapshot may be replaced by one of the same entry, so the test follows an older one.
    fill(&cluster, 1);
    let newest = snapshot(&cluster, follower);
    cluster.shut_down(follower);
    let newest = cluster.directory(follower).join(format!("snapshots/snapshot-{:020}", newest.get()));
    flip_bit(&newest, 100_000);
    flip_bit(&file, 100_000);
    let damaged = std::fs::read(&file).expect("a snapshot");
    cluster.start_replica(follower);
    cluster.shut_down(follower);
    assert!(std::fs::read(&file).is_ok_and(|kept| kept == damaged), "the snapshot is lost");
    assert!(marker.exists());

    flip_bit(&file, 100_000);
    cluster.start_replica(follower);
    assert_eq!(cluster.converge().commands.len(), 8);
    cluster.wait_for("the snapshot to be verified", || (!marker.exists()).then_some(()));
}

#[test]
fn a_replica_keeps_segments_that_its_own_state_refers_to() {
    let retention = Retention { purge_margin_entries: 2, check_interval_ms: 5, ..Retention::default() };
    let cluster = Cluster::start_with(retention, u64::MAX);
    let follower = cluster.follower();
    let (machine, group) = (cluster.machine(follower), cluster.group(follower));
    machine.objections.store(u64::MAX, Ordering::SeqCst);
    fill(&cluster, 5);
    snapshot(&cluster, follower);
    fill(&cluster, 1);
    let was_asked = || machine.objections.load(Ordering::SeqCst) < u64::MAX - 2;
    cluster.wait_for("attempts to purge", || (was_asked() || group.status().purged.is_some()).then_some(()));
    assert_eq!(group.status().purged, None, "referenced entries are lost");
    machine.objections.store(0, Ordering::SeqCst);
    cluster.wait_for("the segment to be deleted", || (group.oldest_index() > LogIndex(0)).then_some(()));
}
