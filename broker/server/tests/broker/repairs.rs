//! A damaged group is repaired, or reported, while the other groups of its node are served.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::GroupEntry;
use tokio::runtime::Runtime;

use crate::support::client::message;
use crate::support::{Client, Cluster, Node, eventually};

/// Inside the header of a segment, which every start verifies.
const IN_SEGMENT_HEADER: u64 = 16;
/// Inside the first entry, which no start reads after an orderly stop.
const IN_FIRST_ENTRY: u64 = 4096 + 70;

fn add_second_group(config: &mut BrokerConfig) {
    config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
}

pub fn flip_bit(file: &Path, at: u64) {
    let file = OpenOptions::new().read(true).write(true).open(file).expect("the file exists");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("inside the file");
    file.write_all_at(&[byte[0] ^ 1], at).expect("written");
}

fn first_segment(node: &Node, group: u32) -> PathBuf {
    node.config.storage.data_dir.join(format!("groups/{group}/log/{:020}.log", 0))
}

fn is_set_aside(node: &Node, group: u32) -> bool {
    node.config.storage.data_dir.join(format!("groups/{group}/log.damaged")).is_dir()
}

/// The ids spread the messages over both groups.
fn send_through(node: &Node, round: &str) {
    Runtime::new().expect("a runtime").block_on(async {
        let client = Client::connect(&node.client_addr()).await;
        for number in 0..8 {
            client.send(message("t", &format!("{round} {number}"), "body")).await;
        }
    });
}

fn wait_for_reason(node: &Node, parts: &[&str]) {
    eventually("/readyz to name the closed group", || {
        let (status, body) = node.http("/readyz");
        (status == 503 && parts.iter().all(|part| body.contains(part))).then_some(())
    });
}

#[test]
fn two_groups_damaged_on_different_nodes_are_both_repaired() {
    let mut cluster = Cluster::start_with(3, add_second_group);
    send_through(&cluster.nodes[2], "before");
    cluster.nodes.iter_mut().for_each(Node::kill);
    flip_bit(&first_segment(&cluster.nodes[0], 1), IN_SEGMENT_HEADER);
    flip_bit(&first_segment(&cluster.nodes[1], 2), IN_SEGMENT_HEADER);

    // Without a leader the repair waits, and the node still answers probes and stops in order.
    cluster.nodes[0].start();
    wait_for_reason(&cluster.nodes[0], &["group g is not open", "waits for a leader", "00.log"]);
    cluster.nodes[0].shut_down();
    assert!(!is_set_aside(&cluster.nodes[0], 1), "the log may be the last copy");

    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    assert!(is_set_aside(&cluster.nodes[0], 1) && is_set_aside(&cluster.nodes[1], 2));
    send_through(&cluster.nodes[0], "after");
}

#[test]
fn corruption_found_at_run_time_is_repaired_in_the_same_process() {
    let mut cluster = Cluster::start_with(3, |config| {
        add_second_group(config);
        config.storage.scrub_interval_s = 1;
    });
    // Enough to leave the first block, which the next append would write again from memory.
    (0..12).for_each(|round| send_through(&cluster.nodes[0], &format!("before {round}")));
    let leader = eventually("a leader of g", || cluster.nodes.iter().position(|node| node.leads("g")));
    let node = &mut cluster.nodes[leader];
    flip_bit(&first_segment(node, 1), IN_FIRST_ENTRY);

    eventually("the log to be set aside", || is_set_aside(node, 1).then_some(()));
    node.wait_ready();
    assert!(!is_set_aside(node, 2));
    let (_, metrics) = node.http("/metrics");
    let repairs: Vec<_> =
        metrics.lines().filter(|line| line.starts_with("ledgermq_replica_repairs")).collect();
    assert!(matches!(repairs[..], [line] if line.ends_with("group=\"g\"} 1")), "{repairs:?}");
    send_through(node, "after");
}

#[test]
fn corruption_found_while_raft_starts_is_repaired_by_that_start() {
    let mut cluster = Cluster::start(3);
    let follower = cluster.follower();
    let node = &mut cluster.nodes[follower];
    Runtime::new().expect("a runtime").block_on(async {
        let (client, body) = (Client::connect(&node.client_addr()).await, "x".repeat(1 << 20));
        for number in 0..34 {
            client.send(message("t", &number.to_string(), &body)).await;
        }
    });
    eventually("a second segment", || node.hosted().group().has_finished_segments().then_some(()));
    node.shut_down();
    flip_bit(&first_segment(node, 1), IN_FIRST_ENTRY);
    std::fs::remove_file(first_segment(node, 1).with_extension("points")).expect("removed");

    node.start_checking(|error| assert!(!error.contains("corrupt"), "{error}"));
    node.wait_ready();
    assert!(is_set_aside(node, 1));
}

#[test]
fn a_node_forwards_requests_for_a_group_that_fails_to_open() {
    let mut cluster = Cluster::start_with(3, add_second_group);
    let node = &mut cluster.nodes[0];
    node.shut_down();
    let derived = node.config.storage.data_dir.join("groups/1/derived");
    std::fs::remove_dir_all(&derived).expect("removed");
    std::fs::write(&derived, b"").expect("a file in place of the directory");

    node.start();
    wait_for_reason(node, &["group g is not open", "derived cannot be created"]);
    send_through(node, "closed");

    std::fs::remove_file(&derived).expect("removed");
    node.wait_ready();
}
