//! Resets, commits, start positions and group options, as remoting consumers see them on any node.

use std::time::{Duration, Instant};

use ledgermq_proto::admin::SetTopicRetentionRequest;
use ledgermq_proto::rocketmq::Code;
use ledgermq_remoting::bodies::{
    Body as _, ConsumeFrom, ConsumeType, ConsumerData, ConsumerIds, GroupConfig, GroupConfigs,
    GroupForbidden, Heartbeat, MessageModel,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    CommitOffsetRequest, ConsumerGroupRequest, DeleteGroupRequest, GroupForbiddenRequest, GroupOffsetRequest,
    GroupRequest, Header as _, OffsetAnswer, PopRequest, PullRequest, QueueRequest, ResetRequest,
};

use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::{TOPIC, bodies, pulled, records_of, stored, to_queue};
use crate::support::client::Receive;
use crate::support::{Client, Cluster, admin, eventually};
use crate::topic_config::{Fields, gauge};

const GROUP: &str = "billing";

fn connect(cluster: &Cluster, node: usize) -> Wire {
    Wire::connect(&cluster.nodes[node].config.listen.remoting)
}

fn send(wire: &mut Wire, ids: &[&str]) {
    for id in ids {
        let header = to_queue(0, &[("UNIQ_KEY", id), ("TAGS", id)]);
        stored(&wire.call_with(request::SEND_MESSAGE, &header, (*id).to_owned().into()));
    }
}

/// Queue 0 has three messages. The connection is a tool's.
fn filled(nodes: usize) -> (Cluster, Wire) {
    let (cluster, _) = start(nodes, |config| config.topics.retention_check_ms = 100);
    let mut tool = connect(&cluster, 0);
    send(&mut tool, &["a", "b|c", "d"]);
    (cluster, tool)
}

fn joined(cluster: &Cluster, node: usize, id: &str, consume_type: ConsumeType, model: MessageModel) -> Wire {
    let consumer = ConsumerData {
        group_name: GROUP.to_owned(),
        consume_type,
        message_model: model,
        consume_from_where: ConsumeFrom::LastOffset,
        subscription_data_set: Vec::new(),
        unit_mode: false,
    };
    let heartbeat =
        Heartbeat { client_id: id.to_owned(), consumer_data_set: vec![consumer], ..Heartbeat::default() };
    let mut wire = connect(cluster, node);
    assert_eq!(wire.call_with(request::HEART_BEAT, &Nothing, heartbeat.write()).code, response::SUCCESS);
    wire
}

fn push_consumer(cluster: &Cluster, node: usize, id: &str) -> Wire {
    joined(cluster, node, id, ConsumeType::Push, MessageModel::Clustering)
}

fn from(queue_offset: i64) -> PullRequest {
    PullRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_offset,
        messages_max: 32,
        sys_flag: PullRequest::MAY_WAIT | PullRequest::HAS_SUBSCRIPTION,
        suspend_ms: 15_000,
        subscription: Some("*".to_owned()),
        ..PullRequest::default()
    }
}

/// The response code and the next offset.
fn outcome(response: &Frame) -> (i32, i64) {
    (response.code, pulled(response).0.next_offset)
}

fn pull(wire: &mut Wire, offset: i64) -> (i32, i64) {
    outcome(&wire.call(request::PULL_MESSAGE, &from(offset)))
}

fn next(wire: &mut Wire, is_wanted: impl Fn(&Frame) -> bool) -> Frame {
    std::iter::from_fn(|| wire.receive()).find(is_wanted).expect("an open connection")
}

fn commit_of(commit_offset: i64) -> CommitOffsetRequest {
    CommitOffsetRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: 0,
        commit_offset,
    }
}

fn commit(wire: &mut Wire, offset: i64) {
    let response = wire.call(request::UPDATE_CONSUMER_OFFSET, &commit_of(offset));
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

fn committed(wire: &mut Wire) -> Option<i64> {
    let query = GroupOffsetRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        ..Default::default()
    };
    let response = wire.call(request::QUERY_CONSUMER_OFFSET, &query);
    (response.code != response::QUERY_NOT_FOUND)
        .then(|| OffsetAnswer::read(&response.ext).expect("an offset").offset)
}

fn reset(tool: &mut Wire, timestamp_ms: i64, is_force: bool) {
    let (consumer_group, topic) = (GROUP.to_owned(), TOPIC.to_owned());
    let reset = ResetRequest { consumer_group, topic, timestamp_ms, is_force, ..ResetRequest::default() };
    let response = tool.call(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset);
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

#[test]
fn a_reset_reaches_each_kind_of_consumer_on_another_node_and_later_commits_count() {
    let (cluster, mut tool) = filled(3);
    for (node, consume_type, model, code) in [
        (1, ConsumeType::Push, MessageModel::Clustering, response::PULL_OFFSET_MOVED),
        (2, ConsumeType::Pull, MessageModel::Clustering, response::PULL_OFFSET_MOVED),
        (1, ConsumeType::Push, MessageModel::Broadcasting, response::PULL_RETRY_IMMEDIATELY),
    ] {
        let mut consumer = joined(&cluster, node, "one", consume_type, model);
        assert_eq!(pull(&mut consumer, 0), (response::SUCCESS, 3));
        commit(&mut consumer, 3);
        consumer.send(request::PULL_MESSAGE, &from(3), "");
        reset(&mut tool, 0, true);
        assert_eq!(outcome(&next(&mut consumer, Frame::is_answer)), (code, 0), "{consume_type:?} {model:?}");
        commit(&mut consumer, 3);
        assert_eq!(committed(&mut tool), Some(0), "the commit is from before the reset");
        assert_eq!(pull(&mut consumer, 0), (response::SUCCESS, 3));
        commit(&mut consumer, 3);
        assert_eq!(committed(&mut tool), Some(3));
    }
}

#[test]
fn a_skip_reaches_a_running_consumer_that_commits_or_broadcasts() {
    use ledgermq_proto::admin::SkipMessagesRequest;
    for (message_model, code) in [
        (MessageModel::Clustering, response::PULL_OFFSET_MOVED),
        (MessageModel::Broadcasting, response::PULL_RETRY_IMMEDIATELY),
    ] {
        let (cluster, _tool) = filled(1);
        let subscription = ledgermq_remoting::bodies::Subscription {
            topic: TOPIC.to_owned(),
            sub_string: "*".to_owned(),
            ..Default::default()
        };
        let member = ConsumerData {
            group_name: GROUP.to_owned(),
            consume_type: ConsumeType::Push,
            message_model,
            consume_from_where: ConsumeFrom::FirstOffset,
            subscription_data_set: vec![subscription],
            unit_mode: false,
        };
        let heartbeat = Heartbeat {
            client_id: "one".to_owned(),
            consumer_data_set: vec![member],
            ..Heartbeat::default()
        };
        let mut consumer = connect(&cluster, 0);
        assert_eq!(
            consumer.call_with(request::HEART_BEAT, &Nothing, heartbeat.write()).code,
            response::SUCCESS
        );
        assert_eq!(pull(&mut consumer, 0), (response::SUCCESS, 3));
        consumer.send(request::PULL_MESSAGE, &from(3), "");
        let request = SkipMessagesRequest {
            consumer_group: GROUP.to_owned(),
            topic: TOPIC.to_owned(),
            group: "g".to_owned(),
            through: Some(1),
            ..Default::default()
        };
        let skipped = block_on(async {
            let mut admin = admin(&cluster, 0).await;
            let created_ms = admin.preview_skip(request.clone()).await?.into_inner().created_ms;
            admin.skip_messages(SkipMessagesRequest { created_ms, ..request }).await
        });
        assert_eq!(skipped.expect("a skip").into_inner().skipped, 2);
        assert_eq!(outcome(&next(&mut consumer, Frame::is_answer)), (code, 2), "{message_model:?}");
    }
}

#[test]
fn a_reset_reaches_a_consumer_that_does_not_pull_and_one_that_reconnects() {
    let (cluster, mut tool) = filled(1);
    let mut stuck = push_consumer(&cluster, 0, "one");
    pull(&mut stuck, 0);
    commit(&mut stuck, 1);
    reset(&mut tool, -1, false);
    assert_eq!(committed(&mut tool), Some(1), "without force a reset only goes back");
    reset(&mut tool, -1, true);
    stuck.send(request::UPDATE_CONSUMER_OFFSET, &commit_of(1), "");
    let notice = next(&mut stuck, |frame| frame.code == request::RESET_CONSUMER_CLIENT_OFFSET);
    assert!(notice.body.ends_with(b"\"queueId\":0}:3}}"), "{notice:?}");
    assert_eq!(committed(&mut tool), Some(3));

    drop(stuck);
    reset(&mut tool, 0, true);
    let mut back = push_consumer(&cluster, 0, "one");
    assert_eq!(pull(&mut back, 3), (response::PULL_OFFSET_MOVED, 0));
}

#[test]
fn a_commit_that_goes_back_counts_and_that_of_a_tool_moves_the_consumer() {
    let (cluster, mut tool) = filled(3);
    let mut consumer =
        joined(&cluster, cluster.follower(), "one", ConsumeType::Pull, MessageModel::Clustering);
    pull(&mut consumer, 0);
    for offset in [3, 1, 2] {
        commit(&mut consumer, offset);
        assert_eq!(committed(&mut tool), Some(offset));
    }
    assert_eq!(pull(&mut consumer, 2), (response::SUCCESS, 3), "its own commits are no reset");
    commit(&mut tool, 1);
    assert_eq!(pull(&mut consumer, 3), (response::PULL_OFFSET_MOVED, 1));
}

#[test]
fn the_commit_of_a_tool_moves_a_group_that_holds_leases_and_does_not_pin_its_progress() {
    let (cluster, mut tool) = filled(1);
    commit(&mut tool, 1);
    block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        let (_, messages) = client.receive(TOPIC, GROUP, Receive::default()).await;
        assert_eq!(messages.len(), 2);
        for message in &messages {
            assert_eq!(client.ack(TOPIC, GROUP, message).await, Code::Ok);
        }
    });
    assert_eq!(committed(&mut tool), Some(3));
}

#[test]
fn a_pull_commits_and_filters_as_in_rocketmq() {
    let (cluster, mut tool) = filled(1);
    // A new group that a tool has positioned is free for these consumers at once.
    commit(&mut tool, 0);
    let mut consumer = push_consumer(&cluster, 0, "one");
    assert_eq!(committed(&mut consumer), Some(0));
    let tagged = PullRequest { subscription: Some("b|c || d".to_owned()), ..from(0) };
    assert_eq!(bodies(&pulled(&consumer.call(request::PULL_MESSAGE, &tagged)).1), ["b|c", "d"]);
    let committing =
        PullRequest { sys_flag: from(0).sys_flag | PullRequest::COMMITS, commit_offset: 2, ..from(2) };
    eventually("the commit within a pull", || {
        consumer.call(request::PULL_MESSAGE, &committing);
        (committed(&mut tool) == Some(2)).then_some(())
    });
}

#[test]
fn a_consumer_whose_connection_closed_is_no_member() {
    let (cluster, _) = filled(1);
    let mut staying = push_consumer(&cluster, 0, "staying");
    let replaced = push_consumer(&cluster, 0, "moved");
    let _moved = push_consumer(&cluster, 0, "moved");
    drop((replaced, push_consumer(&cluster, 0, "ended")));
    let list = ConsumerGroupRequest { consumer_group: GROUP.to_owned() };
    let mut members = eventually("the end of a member", || {
        let response = staying.call(request::GET_CONSUMER_LIST_BY_GROUP, &list);
        Some(ConsumerIds::read(&response.body).expect("a list").consumer_id_list).filter(|ids| ids.len() < 3)
    });
    members.sort_unstable();
    assert_eq!(members, ["moved", "staying"]);
}

#[test]
fn a_new_group_starts_at_the_end_only_once_the_first_message_has_expired() {
    let (cluster, mut tool) = filled(1);
    let pop = |wire: &mut Wire, group: &str, init_mode| {
        let (consumer_group, topic) = (group.to_owned(), TOPIC.to_owned());
        let pop = PopRequest {
            consumer_group,
            topic,
            queue_id: -1,
            messages_max: 32,
            invisible_ms: 60_000,
            poll_ms: 5_000,
            init_mode,
            ..PopRequest::default()
        };
        bodies(&records_of(&wire.call(request::POP_MESSAGE, &pop))).join(" ")
    };
    assert_eq!(committed(&mut tool), Some(0));
    assert_eq!(pop(&mut tool, "early", 1), "a b|c d");
    let retain = |retention_ms| {
        block_on(async {
            let mut admin = admin(&cluster, 0).await;
            let set = SetTopicRetentionRequest { topic: TOPIC.to_owned(), retention_ms: Some(retention_ms) };
            admin.set_topic_retention(set).await.expect("set");
        });
    };
    retain(1);
    eventually("the messages to expire", || {
        let first =
            tool.call(request::GET_MIN_OFFSET, &QueueRequest { topic: TOPIC.to_owned(), queue_id: 0 });
        (OffsetAnswer::read(&first.ext).expect("an offset").offset == 3).then_some(())
    });
    retain(0);
    send(&mut tool, &["e", "f"]);
    assert_eq!(committed(&mut tool), None, "consumeFromWhere decides");
    assert_eq!(pop(&mut tool, "last", 1), "f");
    assert_eq!(pop(&mut tool, "first", 0), "e f");
    assert_eq!(pop(&mut connect(&cluster, 0), "early", 1), "e f", "it is no new group");
}

#[test]
fn the_options_of_a_group_are_enforced_and_read_back() {
    let (cluster, mut tool) = filled(1);
    let mut set = |config: &GroupConfig| {
        let response = tool.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &Nothing, config.write());
        assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
        let shown = tool
            .call(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupRequest { consumer_group: GROUP.to_owned() });
        assert_eq!(&GroupConfig::read(&shown.body).expect("a configuration"), config);
    };
    let json = r#"{"groupName":"billing","consumeMessageOrderly":false,"consumeTimeoutMinute":3,
        "groupRetryPolicy":{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[100,200]}}}"#;
    let plain = GroupConfig::read(json.as_bytes()).expect("a configuration");
    let mut sharing = push_consumer(&cluster, 0, "sharing");
    let mut broadcasting = joined(&cluster, 0, "broadcasting", ConsumeType::Push, MessageModel::Broadcasting);
    let mut codes =
        || [&mut sharing, &mut broadcasting].map(|wire| wire.call(request::PULL_MESSAGE, &from(0)).code);
    set(&GroupConfig { consume_enable: false, ..plain.clone() });
    assert_eq!(codes(), [response::NO_PERMISSION; 2]);
    set(&GroupConfig { consume_broadcast_enable: false, ..plain.clone() });
    assert_eq!(codes(), [response::SUCCESS, response::NO_PERMISSION]);
    set(&plain);
    assert_eq!(codes(), [response::SUCCESS; 2]);
}

#[test]
fn a_deleted_group_keeps_its_offsets_for_its_next_consumer() {
    let (cluster, mut tool) = filled(1);
    let mut consumer = push_consumer(&cluster, 0, "one");
    commit(&mut consumer, 2);
    drop(consumer);
    eventually("the group to be deleted after its member left", || {
        let delete = DeleteGroupRequest { consumer_group: GROUP.to_owned() };
        assert_eq!(tool.call(request::DELETE_SUBSCRIPTIONGROUP, &delete).code, response::SUCCESS);
        (!is_listed(&mut tool)).then_some(())
    });
    let mut next = push_consumer(&cluster, 0, "two");
    assert_eq!(committed(&mut next), Some(2));
    assert!(is_listed(&mut tool));
}

fn is_listed(tool: &mut Wire) -> bool {
    let all = tool.call(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, &Nothing);
    GroupConfigs::read(&all.body).expect("configurations").subscription_group_table.contains_key(GROUP)
}

#[test]
fn a_forbidden_topic_rejects_pulls_until_its_group_is_deleted_with_running_members() {
    let (cluster, mut tool) = filled(3);
    let mut consumer = push_consumer(&cluster, cluster.follower(), "one");
    let is_readable = |tool: &mut Wire, readable| {
        let forbid =
            GroupForbiddenRequest { consumer_group: GROUP.to_owned(), topic: TOPIC.to_owned(), readable };
        let response = tool.call(request::UPDATE_AND_GET_GROUP_FORBIDDEN, &forbid);
        GroupForbidden::read(&response.body).expect("a state").readable
    };
    commit(&mut consumer, 1);
    assert_eq!(pull(&mut consumer, 1), (response::SUCCESS, 3));
    let stats = tool.call(request::GET_CONSUME_STATS, &Fields(&format!("consumerGroup={GROUP}"))).body;
    let stats = String::from_utf8_lossy(&stats);
    assert!(stats.contains("\"consumerOffset\":1") && stats.contains("\"pullOffset\":3"), "{stats}");

    assert!(!is_readable(&mut tool, Some(false)));
    assert!(!is_readable(&mut tool, None));
    assert_eq!(consumer.call(request::PULL_MESSAGE, &from(1)).code, response::NO_PERMISSION);

    let delete = format!("groupName={GROUP} cleanOffset=true");
    let deleted = tool.call(request::DELETE_SUBSCRIPTIONGROUP, &Fields(&delete));
    assert_eq!(deleted.code, response::SUCCESS, "{:?}", deleted.remark);
    assert_eq!(committed(&mut tool), Some(0), "as for a new group");
    assert_eq!(pull(&mut consumer, 1), (response::SUCCESS, 3));
    commit(&mut consumer, 3);
    assert_eq!(committed(&mut tool), Some(3));
}

#[test]
fn a_commit_from_before_a_reset_is_counted() {
    let (cluster, mut tool) = filled(1);
    let mut consumer = push_consumer(&cluster, 0, "one");
    commit(&mut consumer, 3);
    assert_eq!(gauge(&cluster, "ledgermq_commits_ignored_total"), Some(0));
    reset(&mut tool, 0, true);
    commit(&mut consumer, 3);
    assert_eq!(committed(&mut tool), Some(0));
    assert_eq!(gauge(&cluster, "ledgermq_commits_ignored_total"), Some(1));
}

/// A lower bound: load on the machine cannot fail it.
#[test]
fn an_empty_poll_does_not_end_before_its_time() {
    let (cluster, mut tool) = filled(1);
    let poll = Duration::from_millis(300);
    let began = Instant::now();
    let response = tool.call(request::PULL_MESSAGE, &PullRequest { suspend_ms: 300, ..from(3) });
    assert!(response.code == response::PULL_NOT_FOUND && began.elapsed() >= poll, "{:?}", began.elapsed());
    block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        let receive = Receive { poll, ..Receive::default() };
        assert_eq!(client.receive(TOPIC, "shipping", receive.clone()).await.1.len(), 3);
        let began = Instant::now();
        assert_eq!(client.receive(TOPIC, "shipping", receive).await.0, Code::MessageNotFound);
        assert!(began.elapsed() >= poll, "{:?}", began.elapsed());
    });
}
