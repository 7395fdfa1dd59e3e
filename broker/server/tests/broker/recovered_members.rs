//! After `recover`, a member keeps the part of its log that the survivor has too.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ledgermq_broker::offline::recover::Recovery;
use ledgermq_broker::offline::{self, Source};
use ledgermq_common::LogIndex;
use ledgermq_proto::admin::DeleteTopicRequest;
use tokio::runtime::Runtime;

use crate::incomplete_copies::{admin, log_of};
use crate::kept_files::{
    TABLE, append, await_deletion, compact_a_table, delete_first_segment, read, settings,
};
use crate::support::client::message;
use crate::support::{Client, Cluster, Node, PATIENCE, eventually};

const SURVIVOR: usize = 0;
const MEMBER: usize = 1;
const LOST: usize = 2;
const SEGMENT_BYTES: u64 = 32 << 20;

fn send(node: &Node, runtime: &Runtime, topic: &str, bodies: impl IntoIterator<Item = String>) {
    runtime.block_on(async {
        let client = Client::connect(&node.client_addr()).await;
        for body in bodies {
            client.send(message(topic, body.trim_end(), &body)).await;
        }
    });
}

/// Numbered, and of 1 MiB each.
fn large(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string() + &" ".repeat(1 << 20))
}

fn await_level(cluster: &Cluster) {
    eventually("all replicas to have the log", || {
        let flushed = Vec::from_iter(cluster.nodes.iter().map(|node| node.hosted().group().status().flushed));
        flushed.iter().all(|it| *it == flushed[0]).then_some(())
    });
}

/// A log whose beginning is deleted, with kept files, a full segment and a last one.
fn aged(runtime: &Runtime) -> Cluster {
    let cluster = Cluster::start_with(3, settings);
    compact_a_table(&cluster.nodes[SURVIVOR], runtime);
    delete_first_segment(&cluster, runtime);
    send(&cluster.nodes[SURVIVOR], runtime, "large", large(16));
    await_level(&cluster);
    cluster
}

/// The survivor is down already.
fn recover(cluster: &mut Cluster, runtime: &Runtime) {
    cluster.nodes[MEMBER].kill();
    cluster.nodes[LOST].kill();
    recover_stopped(cluster, runtime);
}

/// Returns when the member leads the new group.
fn recover_stopped(cluster: &mut Cluster, runtime: &Runtime) {
    let [survivor, member, _] = &mut cluster.nodes[..] else { unreachable!() };
    let recovery =
        eventually("the log to be closed", || runtime.block_on(Recovery::plan(&survivor.config, &[])).ok());
    runtime.block_on(recovery.run()).expect("recovered");
    drop(recovery);
    survivor.start();
    member.start();
    survivor.wait_ready();
    let transfer = async || survivor.hosted().group().hand_over_to(member.config.node_id(), PATIENCE).await;
    eventually("the member to lead", || runtime.block_on(transfer()).ok());
}

fn inode(log: &Path, segment: u64) -> u64 {
    log.join(format!("{:020}.log", segment * SEGMENT_BYTES)).metadata().expect("a segment").ino()
}

fn diverged(node: &Node) -> PathBuf {
    log_of(node).with_extension("diverged")
}

fn await_compaction(node: &Node, after: LogIndex) {
    eventually("compaction", || {
        let state = node.hosted().state().clone();
        (state.kept_files().last_entry() > after && state.pending_seals() == 0).then_some(())
    });
}

fn assert_has_large(node: &Node, count: usize) {
    assert!(read(node, "large").into_iter().eq(large(count)), "messages are lost");
}

#[test]
fn a_member_whose_entries_all_survived_continues_its_log_in_place() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = aged(&runtime);
    let log = log_of(&cluster.nodes[MEMBER]);
    let (before, old_id) =
        ([1, 2].map(|segment| inode(&log, segment)), cluster.nodes[MEMBER].hosted().group().status().replica);
    // The survivor leads and stops last, so it has every entry.
    let leader = cluster.nodes[cluster.leader()].hosted();
    if !cluster.nodes[SURVIVOR].leads("g") {
        runtime
            .block_on(leader.group().hand_over_to(cluster.nodes[SURVIVOR].config.node_id(), PATIENCE))
            .expect("moved");
    }
    drop(leader);
    cluster.nodes[LOST].kill();
    cluster.nodes[MEMBER].kill();
    cluster.nodes[SURVIVOR].shut_down();
    recover_stopped(&mut cluster, &runtime);

    let member = &cluster.nodes[MEMBER];
    assert_eq!([1, 2].map(|segment| inode(&log, segment)), before, "the log was copied");
    assert!(!diverged(member).exists() && member.hosted().group().status().replica != old_id);
    assert_eq!(read(member, "table"), TABLE);
    assert_has_large(member, 16);
}

#[test]
fn a_member_with_a_divergent_tail_keeps_the_prefix_and_the_tail_can_be_exported() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = aged(&runtime);
    let log = log_of(&cluster.nodes[MEMBER]);
    let full_segment = inode(&log, 1);
    cluster.nodes[SURVIVOR].kill();
    send(&cluster.nodes[MEMBER], &runtime, "large", ["dropped".to_owned()]);
    // A snapshot of the tail must not come back.
    runtime.block_on(cluster.nodes[MEMBER].hosted().group().snapshot_now()).expect("a snapshot");
    recover(&mut cluster, &runtime);

    let member = &mut cluster.nodes[MEMBER];
    assert_eq!(inode(&log, 1), full_segment, "the log was copied");
    assert_has_large(member, 16);
    send(member, &runtime, "other", large(2));
    let reason = std::fs::read_to_string(diverged(member).join("diverged")).expect("the marker");
    let from = reason.split("--from-index ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
    let filter =
        offline::messages::Filter { from_index: LogIndex(from.expect("an entry")), ..Default::default() };
    let (source, mut bodies) = (Source::of_directory(&diverged(member), None).expect("a log"), Vec::new());
    let summary = offline::messages::export(&source.logs[0], &filter, |exported| {
        bodies.push(String::from_utf8_lossy(&exported.message.body).into_owned());
        Ok(())
    });
    assert_eq!((bodies, summary.expect("an export").problems), (vec!["dropped".to_owned()], Vec::new()));

    std::fs::remove_dir_all(diverged(member)).expect("deleted");
    member.kill();
    member.start();
    member.wait_ready();
    assert_eq!(member.hosted().group().check_complete(), Ok(()));
    assert_eq!(read(member, "table"), TABLE);
    assert!(!log.with_extension("damaged").exists());
}

#[test]
fn kept_files_that_were_compacted_in_the_tail_are_not_used() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = aged(&runtime);
    cluster.nodes[SURVIVOR].kill();
    cluster.leader();
    let member = &cluster.nodes[MEMBER];
    let compacted = member.hosted().state().kept_files().last_entry();
    append(member, &["b=dropped"]);
    await_compaction(member, compacted);
    recover(&mut cluster, &runtime);
    assert_eq!(read(&cluster.nodes[MEMBER], "table"), TABLE);
}

/// A replica gets such files with a leader's snapshot, and keeps them while it catches up.
#[test]
fn kept_files_that_are_ahead_of_a_log_without_a_tail_are_not_used() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(3, settings);
    compact_a_table(&cluster.nodes[SURVIVOR], &runtime);
    await_level(&cluster);
    cluster.nodes[MEMBER].kill();
    let survivor = &mut cluster.nodes[SURVIVOR];
    send(survivor, &runtime, "other", ["only on the survivor".to_owned()]);
    survivor.shut_down();
    let (data, saved) = (survivor.config.storage.data_dir.clone(), log_of(survivor).with_extension("saved"));
    let copy = std::process::Command::new("cp").arg("-r").args([&log_of(survivor), &saved]).status();
    assert!(copy.expect("cp").success());
    survivor.start();
    survivor.wait_ready();
    let compacted = survivor.hosted().state().kept_files().last_entry();
    append(survivor, &["b=dropped"]);
    await_compaction(survivor, compacted);
    survivor.shut_down();
    cluster.nodes[LOST].kill();

    let [ahead, own] = [SURVIVOR, MEMBER].map(|node| log_of(&cluster.nodes[node]));
    drop(std::fs::remove_dir_all(own.join("kept")));
    std::fs::rename(ahead.join("kept"), own.join("kept")).expect("moved");
    for directory in [&ahead, &data.join("groups/1/derived")] {
        std::fs::remove_dir_all(directory).expect("deleted");
    }
    std::fs::rename(saved, ahead).expect("moved");
    recover_stopped(&mut cluster, &runtime);
    assert!(diverged(&cluster.nodes[MEMBER]).exists());
    eventually("the table", || (read(&cluster.nodes[MEMBER], "table") == TABLE).then_some(()));
}

#[test]
fn a_member_that_deleted_segments_in_the_tail_gets_them_back_before_it_votes() {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(3, settings);
    send(&cluster.nodes[SURVIVOR], &runtime, "large", large(35));
    for node in &cluster.nodes {
        eventually("a snapshot", || node.hosted().group().status().snapshot);
    }
    send(&cluster.nodes[SURVIVOR], &runtime, "other", large(17));
    await_level(&cluster);
    cluster.nodes[SURVIVOR].kill();
    for name in ["large", "other"].map(str::to_owned) {
        let delete =
            async { admin(&cluster.nodes[MEMBER]).await.delete_topic(DeleteTopicRequest { name }).await };
        runtime.block_on(delete).expect("deleted");
    }
    await_deletion(&cluster.nodes[MEMBER]);
    recover(&mut cluster, &runtime);
    assert_has_large(&cluster.nodes[MEMBER], 35);
}
