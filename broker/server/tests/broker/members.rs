//! Consumers of RocketMQ 4 as they share queues and give back what they failed at.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_broker::execution::Executor;
use ledgermq_common::{ConsumerGroupName, FeatureLevel, NodeId, QueueId, QueueOffset};
use ledgermq_edge::request::coordinator::{CoordinatorRequest, DescribeGroup, WatchGroups};
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse, LocalGroups as _};
use ledgermq_proto::admin::{
    ConsumerGroup, ListDeadLettersRequest, RedriveDeadLettersRequest, ShowConsumerGroupRequest,
    UpgradeGroupRequest,
};
use ledgermq_proto::rocketmq::Code;
use ledgermq_remoting::bodies::{
    Body, ConsumeFrom, ConsumeType, ConsumerData, ConsumerIds, Heartbeat, LockAnswer, LockRequest,
    MessageModel, MessageQueue, Subscription,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    CommitOffsetRequest, ConsumerGroupRequest, Header, PullRequest, SendBackRequest, UnregisterRequest,
};
use tokio::runtime::Runtime;

use crate::remoting::{Nothing, Wire, configured, start};
use crate::remoting_messages::{bodies, pulled, stored, to_queue};
use crate::support::client::{Receive, message};
use crate::support::{Client, Cluster, admin, eventually};

pub const GROUP: &str = "billing";
const TOPIC: &str = "orders";

/// A client with its connection to one node.
pub struct Consumer {
    id: &'static str,
    group: &'static str,
    wire: RefCell<Wire>,
    /// How often the server said that the members are others.
    told: RefCell<usize>,
}

impl Consumer {
    pub fn connect(cluster: &Cluster, node: usize, id: &'static str) -> Self {
        let wire = Wire::connect(&cluster.nodes[node].config.listen.remoting);
        Self { id, group: GROUP, wire: RefCell::new(wire), told: RefCell::default() }
    }

    pub fn joined(cluster: &Cluster, node: usize, id: &'static str) -> Self {
        let consumer = Self::connect(cluster, node, id);
        let answer = consumer.heartbeat();
        assert_eq!((answer.code, answer.remark), (response::SUCCESS, None));
        consumer
    }

    fn next(&self) -> Frame {
        self.wire.borrow_mut().receive().expect("an open connection")
    }

    fn note(&self, word: &Frame) {
        assert_eq!((word.code, word.is_one_way()), (request::NOTIFY_CONSUMER_IDS_CHANGED, true));
        assert_eq!(ConsumerGroupRequest::read(&word.ext).expect("its fields").consumer_group, self.group);
        *self.told.borrow_mut() += 1;
    }

    pub fn call(&self, code: i32, header: &impl Header, body: impl Into<Bytes>) -> Frame {
        let opaque = self.wire.borrow_mut().send(code, header, body);
        loop {
            let frame = self.next();
            if frame.is_answer() {
                assert_eq!(frame.opaque, opaque);
                return frame;
            }
            self.note(&frame);
        }
    }

    /// Waits until the server says that the members are others.
    pub fn hears_of_others(&self) {
        while *self.told.borrow() == 0 {
            let frame = self.next();
            self.note(&frame);
        }
        *self.told.borrow_mut() = 0;
    }

    fn heartbeat(&self) -> Frame {
        let wants = |topic: &str| Subscription {
            topic: topic.to_owned(),
            sub_string: "*".to_owned(),
            sub_version: 7,
            ..Subscription::default()
        };
        let consumer = ConsumerData {
            group_name: self.group.to_owned(),
            consume_type: ConsumeType::Push,
            message_model: MessageModel::Clustering,
            consume_from_where: ConsumeFrom::FirstOffset,
            subscription_data_set: vec![wants(TOPIC), wants(&format!("%RETRY%{}", self.group))],
            unit_mode: false,
        };
        let heartbeat = Heartbeat {
            client_id: self.id.to_owned(),
            consumer_data_set: vec![consumer],
            ..Heartbeat::default()
        };
        self.call(request::HEART_BEAT, &Nothing, heartbeat.write())
    }

    pub fn asks_for_members(&self) -> Frame {
        let asked = ConsumerGroupRequest { consumer_group: self.group.to_owned() };
        self.call(request::GET_CONSUMER_LIST_BY_GROUP, &asked, Bytes::new())
    }

    fn members(&self) -> BTreeSet<String> {
        let answer = self.asks_for_members();
        assert_eq!((answer.code, answer.remark), (response::SUCCESS, None));
        ConsumerIds::read(&answer.body).expect("a list").consumer_id_list.into_iter().collect()
    }

    fn asks_for_locks(&self, code: i32, queues: &[i32]) -> Frame {
        let queue = |&queue_id: &i32| {
            let (topic, broker_name) = (TOPIC.to_owned(), "g".to_owned());
            MessageQueue { topic, broker_name, queue_id }
        };
        let asked = LockRequest {
            consumer_group: self.group.to_owned(),
            client_id: self.id.to_owned(),
            only_this_broker: false,
            mq_set: queues.iter().map(queue).collect(),
        };
        self.call(code, &Nothing, asked.write())
    }

    fn locks(&self, code: i32, queues: &[i32]) -> Vec<i32> {
        let answer = self.asks_for_locks(code, queues);
        assert_eq!((answer.code, answer.remark), (response::SUCCESS, None));
        if code == request::UNLOCK_BATCH_MQ {
            return Vec::new();
        }
        let locked = LockAnswer::read(&answer.body).expect("locked queues").locked;
        locked.into_iter().map(|queue| queue.queue_id).collect()
    }

    fn lock(&self, queues: &[i32]) -> Vec<i32> {
        self.locks(request::LOCK_BATCH_MQ, queues)
    }

    pub fn leave(&self) {
        assert_eq!(self.leaves().code, response::SUCCESS);
    }

    fn leaves(&self) -> Frame {
        let leaves = UnregisterRequest {
            client_id: self.id.to_owned(),
            producer_group: None,
            consumer_group: Some(self.group.to_owned()),
        };
        self.call(request::UNREGISTER_CLIENT, &leaves, Bytes::new())
    }

    /// From queue 0, as Java's client does: what it wants is said by its heartbeats.
    fn pulls(&self, offset: i64, expression_type: &str) -> Frame {
        let pull = PullRequest {
            consumer_group: self.group.to_owned(),
            topic: TOPIC.to_owned(),
            queue_offset: offset,
            messages_max: 32,
            expression_type: Some(expression_type.to_owned()),
            ..PullRequest::default()
        };
        self.call(request::PULL_MESSAGE, &pull, Bytes::new())
    }

    fn fails_at(&self, physical: u64, delay_level: i32) -> Frame {
        let failed = SendBackRequest {
            physical_offset: i64::try_from(physical).expect("a young log"),
            consumer_group: self.group.to_owned(),
            delay_level,
            max_reconsume_times: Some(1),
            ..SendBackRequest::default()
        };
        self.call(request::CONSUMER_SEND_MSG_BACK, &failed, Bytes::new())
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Sends one message, and by that makes the topic.
fn send(cluster: &Cluster) {
    runtime().block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        client.send(message(TOPIC, "id", "body")).await;
    });
}

fn ids(expected: &[&str]) -> BTreeSet<String> {
    expected.iter().map(|id| (*id).to_owned()).collect()
}

#[test]
fn members_and_their_locks_are_there_as_soon_as_there_is_a_leader_again() {
    let (mut cluster, _) = start(3, |_| {});
    send(&cluster);
    let leader = cluster.leader();
    let [near, far] = [1, 2].map(|next| (leader + next) % 3);
    let first = Consumer::joined(&cluster, near, "first");
    let second = Consumer::joined(&cluster, far, "second");
    first.hears_of_others();
    assert_eq!(first.members(), ids(&["first", "second"]));
    assert_eq!((first.lock(&[0, 1]), second.lock(&[1, 2])), (vec![0, 1], vec![2]));

    cluster.nodes[leader].kill();
    assert_eq!(first.members(), ids(&["first", "second"]));
    assert_eq!(second.lock(&[0, 1, 2, 9]), [2]);
    assert_eq!(first.lock(&[0, 1]), [0, 1]);

    // Whoever waits for a queue hears when it is free.
    *second.told.borrow_mut() = 0;
    first.locks(request::UNLOCK_BATCH_MQ, &[1]);
    second.hears_of_others();
    assert_eq!(second.lock(&[0, 1]), [1]);
    first.leave();
    second.hears_of_others();
    assert_eq!((second.members(), second.lock(&[0])), (ids(&["second"]), vec![0]));
}

/// Java's client pulls at once by the connection that it opens in place of one that ended. And it pulls from -1 where
/// its question for the offset got no answer.
#[test]
fn a_consumer_that_had_to_connect_again_goes_on_where_it_was_before_its_next_heartbeat() {
    let (cluster, _) = start(1, |_| {});
    let consumer = Consumer::joined(&cluster, 0, "only");
    for id in ["one", "two"] {
        stored(&consumer.call(request::SEND_MESSAGE, &to_queue(0, &[("UNIQ_KEY", id)]), id));
    }
    let commit = CommitOffsetRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: 0,
        commit_offset: 1,
    };
    let commits = || consumer.call(request::UPDATE_CONSUMER_OFFSET, &commit, Bytes::new()).code;
    assert_eq!(commits(), response::SUCCESS);
    // It says so again every 5 s for each of its queues.
    let applied = || cluster.nodes[0].hosted().group().status().applied.expect("entries").get();
    let before = applied();
    (0..20).for_each(|_| assert_eq!(commits(), response::SUCCESS));
    assert!(applied() < before + 20, "what changes nothing costs no entry");
    drop(consumer);

    let again = Consumer::connect(&cluster, 0, "only");
    for (offset, expected) in [(0, &["one", "two"][..]), (1, &["two"]), (-1, &["two"])] {
        let answer = again.pulls(offset, "TAG");
        assert_eq!((answer.code, answer.remark.as_deref()), (response::SUCCESS, None));
        assert_eq!(bodies(&pulled(&answer).1), expected, "from {offset}");
    }
    // Nobody but the server looks at expressions, and a group without members may be another's.
    assert_eq!(again.pulls(1, "SQL92").code, response::SUBSCRIPTION_NOT_EXIST);
    let stranger = Consumer { group: "shipping", ..Consumer::connect(&cluster, 0, "stranger") };
    assert_eq!(stranger.pulls(0, "TAG").code, response::SUBSCRIPTION_NOT_EXIST);
}

#[test]
fn a_message_that_fails_comes_again_after_its_wait_and_is_a_dead_letter_in_the_end() {
    let (cluster, _) = start(1, |_| {});
    send(&cluster);
    let consumer = Consumer::joined(&cluster, 0, "only");
    let hosted = cluster.nodes[0].hosted();
    // The only queue of a topic, or the one that the message went to.
    let stored = |topic: &str, offset: u64| {
        let topic = hosted.state().topic(topic)?;
        let queues = (0..topic.settings.queues).map(QueueId);
        queues.into_iter().find_map(|queue| hosted.state().locate(topic.id, queue, QueueOffset(offset)))
    };
    let (retries, letters) = (format!("%RETRY%{GROUP}"), format!("%DLQ%{GROUP}"));
    let first = stored(TOPIC, 0).expect("the message");

    assert_eq!(consumer.fails_at(first.physical.get(), 1).code, response::SUCCESS);
    let again = eventually("the message to come again", || stored(&retries, 0));
    assert!(again.stored_at.saturating_ms_since(first.stored_at) >= 1_000, "after the wait of its level");
    // Told twice, it failed once.
    assert_eq!(consumer.fails_at(first.physical.get(), 1).code, response::SUCCESS);
    assert_eq!(stored(&letters, 0), None);
    assert_eq!(consumer.fails_at(again.physical.get(), 1).code, response::SUCCESS);
    let letter = stored(&letters, 0).expect("a dead letter");
    assert_eq!(stored(&retries, 1), None);

    // Anything may come from a client: it is told, and sends the message itself.
    for physical in [0, first.physical.get() + 1, letter.physical.get() + 5, 1 << 40] {
        let answer = consumer.fails_at(physical, 1);
        assert_ne!(answer.code, response::SUCCESS);
        let remark = answer.remark.expect("a reason");
        assert!(remark.contains(&format!("no message at physical offset {physical}")), "{remark}");
    }

    runtime().block_on(async {
        let mut admin = admin(&cluster, 0).await;
        let list = ListDeadLettersRequest { consumer_group: GROUP.to_owned(), ..Default::default() };
        let listed = admin.list_dead_letters(list).await.expect("the dead letters").into_inner().letters;
        let names: Vec<_> = listed[0].properties.keys().collect();
        assert_eq!(names, ["colour", "empty"], "only the producer's properties are listed");
        let redrive = RedriveDeadLettersRequest {
            consumer_group: GROUP.to_owned(),
            group: "g".to_owned(),
            offsets: vec![0],
        };
        for redriven in [1, 0] {
            let answer = admin.redrive_dead_letters(redrive.clone()).await.expect("an answer").into_inner();
            assert_eq!(answer.redriven, redriven);
        }
    });
    assert!(stored(&retries, 1).is_some(), "it is given to the group again");
}

/// The first kind of clients has the messages, and the other is told.
#[test]
fn clients_of_two_protocols_do_not_both_get_the_messages_of_a_consumer_group() {
    let (cluster, _) = start(1, |_| {});
    send(&cluster);
    runtime().block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        let mut admin = admin(&cluster, 0).await;
        let mut show = async |name: &str| -> ConsumerGroup {
            let request = ShowConsumerGroupRequest { name: name.to_owned(), with_members: false };
            let shown = admin.show_consumer_group(request).await.expect("an answer").into_inner();
            shown.consumer_group.expect("a group")
        };
        let short = Receive { poll: Duration::from_millis(300), ..Receive::default() };

        let _first = Consumer::joined(&cluster, 0, "old");
        let shown = show(GROUP).await;
        assert_eq!((shown.is_of_remoting, shown.remoting_members), (true, vec!["old".to_owned()]));
        let (status, messages) = client.receive(TOPIC, GROUP, short.clone()).await;
        assert_eq!((status, messages.len()), (Code::MessageNotFound, 0));

        let (status, messages) = client.receive(TOPIC, "shipping", short).await;
        assert_eq!((status, messages.len()), (Code::Ok, 1));
        let second = Consumer { group: "shipping", ..Consumer::connect(&cluster, 0, "old") };
        assert_eq!(second.heartbeat().code, response::SUCCESS);
        let answer = second.asks_for_members();
        assert_eq!(answer.code, response::NO_PERMISSION);
        let remark = answer.remark.expect("a reason");
        assert!(remark.starts_with("consumer group shipping is consumed by leases"), "{remark}");
        let shown = show("shipping").await;
        assert_eq!((shown.is_of_remoting, shown.remoting_members), (false, vec!["old".to_owned()]));
    });
}

/// Three nodes with the data that the first release left.
pub fn of_the_first_release() -> Cluster {
    let (cluster, _) = configured(3, |config| {
        config.cluster.name = "released-v1".to_owned();
        // What was sent then would have expired by now.
        config.topics.retention_s = 0;
    });
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen-tests/data/format-1.tar.gz");
    for node in &cluster.nodes {
        let (data_dir, id) = (&node.config.storage.data_dir, node.config.node.id);
        std::fs::create_dir_all(data_dir).expect("a directory");
        let mut unpack = Command::new("tar");
        unpack.args(["--extract", "--gzip", "--strip-components=2", "--file", archive, "--directory"]);
        let status = unpack.arg(data_dir).arg(format!("v1/broker-{id}")).status().expect("tar");
        assert!(status.success(), "{status}");
    }
    cluster.started()
}

/// A member of that release would stop at what these calls write into the log.
#[test]
fn below_their_feature_level_clients_of_rocketmq_4_hear_that_it_has_to_be_raised() {
    let cluster = of_the_first_release();
    send(&cluster);
    let level = || cluster.nodes[cluster.leader()].hosted().state().feature_level();
    assert_eq!(level(), FeatureLevel::FIRST);
    let consumer = Consumer::connect(&cluster, cluster.follower(), "early");
    let message = to_queue(0, &[("UNIQ_KEY", "id-4")]);
    for (asked, answer) in [
        ("to join", consumer.heartbeat()),
        ("who else is there", consumer.asks_for_members()),
        ("for queues", consumer.asks_for_locks(request::LOCK_BATCH_MQ, &[0, 1])),
        ("to give queues back", consumer.asks_for_locks(request::UNLOCK_BATCH_MQ, &[0, 1])),
        ("to get a message again", consumer.fails_at(0, 1)),
        ("to leave", consumer.leaves()),
        ("to store a message", consumer.call(request::SEND_MESSAGE, &message, "body")),
    ] {
        assert_ne!(answer.code, response::SUCCESS, "asked {asked}");
        let remark = answer.remark.expect("a reason");
        assert!(remark.contains("`ledgermq admin cluster upgrade"), "asked {asked}: {remark}");
    }

    let upgrade = UpgradeGroupRequest { group: "g".to_owned(), ..UpgradeGroupRequest::default() };
    let raised = runtime().block_on(async { admin(&cluster, 0).await.upgrade_group(upgrade).await });
    assert_eq!(raised.expect("all members know it").into_inner().level, FeatureLevel::NEWEST.get());
    assert_eq!(consumer.heartbeat().code, response::SUCCESS);
    assert_eq!(consumer.lock(&[0, 1]), [0, 1]);
    assert_eq!(consumer.call(request::SEND_MESSAGE, &message, "body").code, response::SUCCESS);
}

#[test]
fn a_command_above_the_feature_level_never_reaches_the_log() {
    let cluster = of_the_first_release();
    let hosted = cluster.nodes[cluster.leader()].hosted();
    let expire = ledgermq_state::ExpireConsumerGroups { consumer_groups: Vec::new() };
    let command = ledgermq_state::Command::ExpireConsumerGroups(expire).encode(Default::default());
    let rejected = format!("{:?}", runtime().block_on(hosted.propose(command)).expect_err("level 0"));
    assert!(rejected.contains("ExpireConsumerGroups needs feature level 2"), "{rejected}");
    assert!(rejected.contains("`ledgermq admin cluster upgrade`"), "{rejected}");

    let quota = crate::quotas::rule("produce:user:*", "");
    let rejected = runtime().block_on(async { admin(&cluster, 0).await.set_quota(quota).await });
    let rejected = rejected.expect_err("level 0");
    assert!(rejected.message().contains("quotas need feature level 3"), "{rejected}");
}

#[test]
fn a_lock_that_another_client_waits_for_is_renewed_through_the_log() {
    let (cluster, _) = start(1, |_| {});
    send(&cluster);
    let [owner, next] = ["owner", "next"].map(|id| Consumer::joined(&cluster, 0, id));
    let hosted = cluster.nodes[0].hosted();
    let group = hosted.state().consumer_group(GROUP).expect("the group").id;
    let renews = || {
        assert_eq!(owner.lock(&[0]), [0]);
        hosted.state().queue_locks(group)[0].2.locked_at
    };
    let locked_at = renews();
    assert_eq!(renews(), locked_at, "an uncontested renewal is no entry");
    assert_eq!(next.lock(&[0]), [0; 0]);
    let renewed_at = renews();
    assert!(renewed_at > locked_at, "followers must learn that the owner lives");
    assert_eq!(renews(), renewed_at);
}

#[test]
fn the_generation_rises_with_the_members_of_its_own_group() {
    let (cluster, _) = start(1, |_| {});
    let hosted = cluster.nodes[0].hosted();
    let (executor, runtime) =
        (Executor::new(NodeId(1), vec![Arc::clone(&hosted)], Arc::default()), runtime());
    let ask = |request| {
        let (context, request) =
            (CallContext::internal(Duration::from_secs(60)), GroupRequest::Coordinator(request));
        runtime.block_on(executor.execute(hosted.name(), &context, &request)).expect("the leader")
    };
    let describe = || {
        let consumer_group = ConsumerGroupName::parse(GROUP).expect("a name");
        match ask(CoordinatorRequest::Describe(DescribeGroup { consumer_group, needs_offsets: true })) {
            GroupResponse::Membership(membership) => membership,
            other => panic!("{other:?}"),
        }
    };
    let changed_after = |after| {
        let poll_until = tokio::time::Instant::now() + Duration::from_secs(30);
        match ask(CoordinatorRequest::Watch(WatchGroups { after, poll_until })) {
            GroupResponse::ChangedGroups(changed) => changed.consumer_groups.expect("the same leader"),
            other => panic!("{other:?}"),
        }
    };
    let first = Consumer::joined(&cluster, 0, "first");
    let alone = describe();
    assert_eq!(first.heartbeat().code, response::SUCCESS);
    let stranger = Consumer { group: "shipping", ..Consumer::connect(&cluster, 0, "stranger") };
    assert_eq!(stranger.heartbeat().code, response::SUCCESS);
    assert_eq!(changed_after(alone.generation), ["shipping"]);
    assert_eq!(describe(), alone, "neither a heartbeat nor another group begins a generation");

    let second = Consumer::joined(&cluster, 0, "second");
    let both = describe();
    assert!(both.generation > alone.generation && both.client_ids.len() == 2, "{both:?}");
    assert_eq!(second.leaves().code, response::SUCCESS);
    assert_eq!(changed_after(both.generation), [GROUP]);
    let again = describe();
    assert!(again.generation > both.generation && again.client_ids == alone.client_ids, "{again:?}");
}

#[test]
fn a_group_with_an_invalid_name_cannot_be_joined_and_has_nothing_to_release() {
    let (cluster, _) = start(1, |_| {});
    let consumer = Consumer { group: "no name", ..Consumer::connect(&cluster, 0, "first") };
    assert_ne!(consumer.heartbeat().code, response::SUCCESS);
    assert_ne!(consumer.asks_for_locks(request::LOCK_BATCH_MQ, &[0]).code, response::SUCCESS);
    assert_eq!(consumer.asks_for_locks(request::UNLOCK_BATCH_MQ, &[0]).code, response::SUCCESS);
    assert_eq!(consumer.leaves().code, response::SUCCESS);
}
