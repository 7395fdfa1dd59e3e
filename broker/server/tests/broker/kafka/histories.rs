//! Positions that the clients of each protocol hold across a recovery or restore.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use ledgermq_backup::Store;
use ledgermq_broker::offline::recover::Recovery;
use ledgermq_broker::process::restore::{Target, restore};
use ledgermq_common::TopicName;
use ledgermq_common::recall_handle::RecallHandle;
use ledgermq_edge::request::CallContext;
use ledgermq_kafka::*;
use ledgermq_proto::rocketmq::Code;
use ledgermq_records::Codec;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::headers::{Header as _, PullAnswer, PullRequest};
use serde_json::json;

use super::client::{batch, fetch_request};
use super::groups::{GROUP, Member};
use super::{Client, admin, open_ports, start};
use crate::incomplete_copies::back_up;
use crate::kept_files;
use crate::remoting::{self, Wire};
use crate::support::client::Pull;
use crate::support::{self, Cluster, Node, PATIENCE, eventually};

const TOPIC: &str = "orders";

fn directory(node: &Node, group: usize) -> PathBuf {
    node.config.storage.data_dir.join(format!("groups/{}", node.config.groups[group].id))
}

/// Copies the files of a broker group, as a replica that falls behind has them.
fn save(node: &mut Node, group: usize) -> PathBuf {
    node.shut_down();
    let copy = node.config.storage.data_dir.with_file_name("saved");
    let copied = std::process::Command::new("cp").arg("-a").args([&directory(node, group), &copy]).status();
    assert!(copied.expect("cp").success());
    node.start();
    node.wait_ready();
    copy
}

fn recover(node: &mut Node, group: usize, copy: &Path) {
    node.shut_down();
    std::fs::remove_dir_all(directory(node, group)).expect("a directory");
    std::fs::rename(copy, directory(node, group)).expect("a directory");
    let (runtime, names) =
        (tokio::runtime::Runtime::new().expect("a runtime"), [node.config.groups[group].name.clone()]);
    let plan = || {
        runtime
            .block_on(Recovery::plan_with_members(&node.config, &names, &[1]))
            .inspect_err(|error| eprintln!("{error}"))
            .ok()
    };
    runtime.block_on(eventually("the lock of the directory", plan).run()).expect("a recovery");
    node.start();
    node.wait_ready();
}

fn append(node: &Node, partitions: i32, values: &[&str]) {
    let mut client = Client::of(node);
    client.create(TOPIC);
    for partition in 0..partitions {
        client.append(TOPIC, partition, &batch(values, Codec::None));
    }
}

fn leader_epoch(client: &mut Client) -> i32 {
    client.create(TOPIC).topics[0].partitions[0].leader_epoch
}

/// The leader epoch of the first batch.
fn fetch(client: &mut Client, current_leader_epoch: i32) -> Result<i32, ErrorCode> {
    let mut request = fetch_request(TOPIC, &[(0, 2)], 0);
    request.topics[0].partitions[0].current_leader_epoch = current_leader_epoch;
    let data = client.fetch(&request).remove(0);
    let epoch = data
        .records
        .0
        .concat()
        .get(12..16)
        .map(|bytes| i32::from_be_bytes(bytes.try_into().expect("four bytes")));
    epoch.ok_or(data.error_code)
}

fn end_of(client: &mut Client, partition: i32, leader_epoch: i32) -> i64 {
    let partitions = vec![OffsetForLeaderPartition { partition, leader_epoch, ..Default::default() }];
    let topics = vec![OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions }];
    client.call(4, &OffsetForLeaderEpochRequest { replica_id: -1, topics }).topics[0].partitions[0].end_offset
}

fn schedule(node: &Node) -> RecallHandle {
    let sent = admin(node, "POST", "/v1/topics/reminders/messages?delay=15m", &json!("x"));
    RecallHandle::parse(sent["recall_handle"].as_str().expect("a handle")).expect("a handle")
}

fn recalls(node: &Node, handle: RecallHandle) -> bool {
    let topic = TopicName::parse("reminders").expect("a name");
    node.at_edge(async |edge| {
        edge.producer().recall(&CallContext::internal(PATIENCE), topic, &handle.encode()).await.is_ok()
    })
}

/// The id with which a stream of events begins.
fn resume(node: &Node, id: &str) -> String {
    let mut stream = TcpStream::connect(&node.config.listen.web).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a connection");
    write!(
        stream,
        "GET /v1/topics/{TOPIC}/events HTTP/1.0\r\nHost: localhost\r\nLast-Event-ID: {id}\r\n\r\n"
    )
    .expect("a connection");
    BufReader::new(stream)
        .lines()
        .find_map(|line| Some(line.expect("a connection").strip_prefix("id:")?.trim().to_owned()))
        .expect("an id")
}

#[test]
fn no_position_from_before_a_recovery_skips_or_acknowledges_a_new_message() {
    let (mut cluster, _) = remoting::start(1, |config| {
        open_ports(config);
        config.topics.default_queues = 1;
    });
    let node = &mut cluster.nodes[0];
    let receive = |node: &Node| {
        let path = format!("/v1/topics/{TOPIC}/groups/leasing/receive");
        admin(node, "POST", &path, &json!({ "max": 1, "wait_ms": 10_000, "invisible_ms": 600_000 }))["messages"][0].take()
    };
    append(node, 1, &["kept"]);
    let first_id = resume(node, "g/0:0");
    let part = first_id.strip_suffix("/0:0").expect("a position");
    receive(node);
    let mut member = Member::at(Client::of(node));
    member.take_group();
    admin(node, "PUT", "/v1/topics/reminders", &json!({ "message_type": "DELAY" }));
    let kept_timer = schedule(node);
    let copy = save(node, 0);
    append(node, 1, &["lost"; 2]);
    let (lost, client) = (receive(node), &mut Client::of(node));
    let old_leader = leader_epoch(client);
    let old = fetch(client, old_leader).unwrap();
    recover(node, 0, &copy);
    append(node, 1, &["new"; 4]);

    let client = &mut Client::of(node);
    assert_eq!(fetch(client, old_leader), Err(ErrorCode::FENCED_LEADER_EPOCH));
    let new_leader = leader_epoch(client);
    let new = fetch(client, new_leader).unwrap();
    let abandoned = new + 5_000;
    assert_eq!([old, new, new_leader, abandoned].map(|epoch| end_of(client, 0, epoch)), [1, 5, 5, 1]);
    assert_eq!(fetch(client, abandoned), Err(ErrorCode::UNKNOWN_LEADER_EPOCH));
    member.client = Client::of(node);
    assert_eq!(member.commit(TOPIC, 0, 3), ErrorCode::UNKNOWN_MEMBER_ID);
    for (committed_leader_epoch, stored) in [(0, 3), (old, 1), (new, 3)] {
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset: 3,
            committed_leader_epoch,
            ..Default::default()
        }];
        let topics =
            vec![OffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions, ..Default::default() }];
        client.call(8, &OffsetCommitRequest { group_id: GROUP.to_owned(), topics, ..Default::default() });
        assert_eq!(member.committed(TOPIC, 0), stored, "loss");
    }

    assert_eq!(resume(node, "g/0:3"), format!("{part}@{new}/0:1"), "loss");
    assert_eq!(resume(node, &format!("{part}@{new}/0:3")), format!("{part}@{new}/0:3"));

    let leased = receive(node);
    assert_ne!(leased["message_id"], lost["message_id"]);
    node.at_edge(async |_| {
        let grpc = support::Client::connect(&node.client_addr()).await;
        for (message, code) in [(&lost, Code::InvalidReceiptHandle), (&leased, Code::Ok)] {
            assert_eq!(grpc.ack_handle(TOPIC, "leasing", message["handle"].as_str().unwrap()).await, code);
        }
        assert_ne!(grpc.update_offset(TOPIC, "pulling", 3).await, Code::Ok, "loss");
        for (offset, expected) in [(3, (0, 1)), (3, (0, 1)), (1, (2, 3)), (3, (2, 5))] {
            let (_, messages, next) =
                grpc.pull(TOPIC, "pulling", Pull { offset, batch: 2, ..Pull::default() }).await;
            assert_eq!((messages.len(), next.unwrap()), expected, "loss");
        }
        assert_eq!(grpc.update_offset(TOPIC, "pulling", 3).await, Code::Ok);
    });

    let new_timer = schedule(node);
    // A lost message with the same delivery time and place in the log.
    let lost_timer = RecallHandle { topic_id: kept_timer.topic_id, ..new_timer };
    assert_eq!([lost_timer, new_timer, kept_timer].map(|handle| recalls(node, handle)), [false, true, true]);

    // What one member of a group has pulled says nothing about the offset of another.
    for _ in 0..2 {
        let mut wire = Wire::connect(&node.config.listen.remoting);
        for (queue_offset, expected) in [(3, (response::PULL_OFFSET_MOVED, 1)), (1, (response::SUCCESS, 5))] {
            let pull = PullRequest {
                consumer_group: "classic".to_owned(),
                topic: TOPIC.to_owned(),
                queue_offset,
                messages_max: 32,
                sys_flag: PullRequest::HAS_SUBSCRIPTION,
                subscription: Some("*".to_owned()),
                ..PullRequest::default()
            };
            let pulled = wire.call(request::PULL_MESSAGE, &pull);
            assert_eq!((pulled.code, PullAnswer::read(&pulled.ext).unwrap().next_offset), expected, "loss");
        }
    }
}

#[test]
fn a_consumer_skips_nothing_after_the_restore_of_a_backup_that_begins_with_a_snapshot() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start_with(1, kept_files::settings);
    kept_files::delete_first_segment(&cluster, &runtime);
    let (node, backup) = (&mut cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    append(node, 1, &["kept"]);
    runtime.block_on(back_up(node, &["g"], backup.path(), |_| {})).expect("a backup");
    append(node, 1, &["lost"; 2]);
    let client = &mut Client::of(node);
    let old_leader = leader_epoch(client);
    let old = fetch(client, old_leader).unwrap();

    node.shut_down();
    std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
    let store = Store::directory(backup.path());
    runtime.block_on(restore(&node.config, &store, Target::default(), false)).expect("restored");
    node.start();
    node.wait_ready();
    append(node, 1, &["new"; 4]);

    let client = &mut Client::of(node);
    assert_eq!(end_of(client, 0, old), 1, "loss");
    assert_eq!(fetch(client, old_leader), Err(ErrorCode::FENCED_LEADER_EPOCH));
}

#[test]
fn offsets_in_the_home_group_move_back_with_another_broker_group() {
    let mut cluster = start(1, 2);
    let node = &mut cluster.nodes[0];
    append(node, 2, &["kept"]);
    let copy = save(node, 1);
    append(node, 2, &["lost in one broker group"; 2]);
    let mut member = Member::at(Client::of(node));
    member.take_group();
    assert_eq!([0, 1].map(|partition| member.commit(TOPIC, partition, 3)), [ErrorCode::NONE; 2]);
    // A consumer starts at the committed offsets, and fetches nothing before the recovery.
    let held = [0, 1].map(|partition| (partition, member.position(TOPIC, partition).1));
    recover(node, 1, &copy);

    member.client = Client::of(node);
    let ends = [0, 1].map(|partition| member.client.offset(TOPIC, partition, -1).offset);
    assert_eq!(ends[0] + ends[1], 4);
    append(node, 2, &["new"; 4]);
    eventually("the offsets to move back", || {
        ([0, 1].map(|partition| member.committed(TOPIC, partition)) == ends).then_some(())
    });
    assert_eq!(member.commit(TOPIC, 0, 3), ErrorCode::UNKNOWN_MEMBER_ID);
    let validated = held.map(|(partition, epoch)| end_of(&mut member.client, partition, epoch).min(3));
    assert_eq!(validated, ends, "loss");

    // librdkafka commits nothing whose epoch is below that of the committed offset, so an election must not raise it.
    node.shut_down();
    node.start();
    node.wait_ready();
    member.client = Client::of(node);
    for partition in [0, 1] {
        let epoch = member.client.offset(TOPIC, partition, -1).leader_epoch;
        eventually("the new history", || (member.position(TOPIC, partition).1 == epoch).then_some(()));
    }
}

#[test]
fn a_committed_offset_has_the_epoch_of_the_records_unless_it_is_out_of_range() {
    let cluster = start(1, 1);
    let node = &cluster.nodes[0];
    append(node, 1, &["kept"; 3]);
    let mut member = Member::at(Client::of(node));
    member.take_group();
    let epoch = fetch(&mut member.client, -1).unwrap();
    for position in [(3, epoch), (4, -1)] {
        assert_eq!(member.commit(TOPIC, 0, position.0), ErrorCode::NONE);
        assert_eq!(member.position(TOPIC, 0), position);
    }
}

#[test]
fn a_transactional_producer_gets_no_epoch_that_a_recovery_has_lost() {
    let mut cluster = start(1, 1);
    let node = &mut cluster.nodes[0];
    let init = |node: &Node| {
        let request = InitProducerIdRequest {
            transactional_id: Some("teller".to_owned()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        eventually("a producer id", || {
            let response = Client::of(node).call(4, &request);
            (response.error_code == ErrorCode::NONE)
                .then_some((response.producer_id, response.producer_epoch))
        })
    };
    init(node);
    let copy = save(node, 0);
    let lost = init(node);
    recover(node, 0, &copy);
    assert_ne!(init(node).0, lost.0);
}
