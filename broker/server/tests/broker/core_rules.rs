//! Names and messages that the core accepts and RocketMQ's protocols cannot express. No front sends them yet, so
//! these tests call the edge as a front would.

use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::headers::{HEADERS_BYTES_MAX, Header, NULL_BODY_PROPERTY, OMITTED_HEADERS_PROPERTY};
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, GroupName, QueueId, QueueOffset, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::policy::users::settings::AccessMode;
use ledgermq_edge::request::{
    Asker, CallContext, Code, Filter, GiveUp, GivenUp, GroupRequest, GroupResponse, PullRequest,
    ReceiveRequest, Refused,
};
use ledgermq_proto::admin::{self as wire, UpgradeGroupRequest};
use ledgermq_proto::rocketmq as pb;
use ledgermq_remoting::codes::{request, response};
use tokio::time::Instant;

use crate::members::of_the_first_release;
use crate::remoting::start;
use crate::remoting_messages::{TOPIC, connect, from_queue, pulled, to_queue};
use crate::support::client::{self, Receive};
use crate::support::{Client, Cluster, Node, PATIENCE, admin};

/// Separators, quotes, a line end and a character of several bytes.
const GROUP: &str = "billing.app/eu \"1\",a=b\\\n\0é*";

fn context() -> CallContext {
    CallContext { client_id: "tester".to_owned(), internal: false, ..CallContext::internal(PATIENCE) }
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("a topic name")
}

fn group(name: &str) -> ConsumerGroupName {
    ConsumerGroupName::parse(name).expect("a group name")
}

fn in_first_queue(to: &str, id: &str, body: &'static str) -> Message {
    Message { queue: Some(QueueId(0)), ..Message::new(topic(to), id.to_owned(), body.into()) }
}

/// With a null body.
fn tombstone(to: &str) -> Message {
    let header = |name: &str, value: Option<&'static [u8]>| Header {
        name: name.to_owned(),
        value: value.map(Bytes::from_static),
    };
    let mut message = in_first_queue(to, "tombstone", "");
    message.properties.is_body_null = true;
    message.properties.headers = vec![
        header("hop", Some(b"first")),
        header("binary", Some(b"\xff\x00\x01\x02")),
        header("hop", Some(b"last")),
        header("null", None),
        header("empty", Some(b"")),
    ];
    message
}

fn send(node: &Node, context: &CallContext, messages: &[Message]) -> Result<(), Refused> {
    node.at_edge(async |edge| {
        edge.producer()
            .send(context, &edge.producer().admit_send()?, &mut Arc::new(messages.to_vec()))
            .await
            .map(drop)
    })
}

async fn call(edge: &Edge, request: GroupRequest) -> GroupResponse {
    edge.router().call(&GroupName::parse("g").expect("a name"), &context(), &request).await.expect("a leader")
}

fn pull(node: &Node, from: &str, reader: &str) -> Result<Vec<Message>, Refused> {
    let pull = PullRequest {
        consumer_group: group(reader),
        topic: topic(from),
        queue: QueueId(0),
        offset: QueueOffset(0),
        batch_size: 32,
        bytes_max: None,
        filter: Filter::All,
        poll_until: Instant::now(),
        known_reset: None,
        is_broadcast: false,
        reports_skips: false,
    };
    match node.at_edge(async |edge| call(edge, GroupRequest::Pull(pull)).await) {
        GroupResponse::Pulled(pulled) => Ok(pulled.messages.into_iter().map(|of| of.message).collect()),
        GroupResponse::Refused(refused) => Err(refused),
        other => panic!("{other:?}"),
    }
}

fn content(messages: &[Message]) -> Vec<(&str, &Bytes, bool, &[Header], usize)> {
    let content = messages.iter().map(|Message { id, body, properties, .. }| {
        (id.as_str(), body, properties.is_body_null, properties.headers.as_slice(), properties.user.len())
    });
    content.collect()
}

#[test]
fn wide_names_headers_and_null_bodies_survive_forwarding_and_a_restart() {
    let mut cluster = Cluster::start(3);
    let name = format!("orders.eu.{}", "x".repeat(239));
    let sent = [tombstone(&name), in_first_queue(&name, "empty", ""), in_first_queue(&name, "text", "paid")];
    for _retry in 0..2 {
        send(&cluster.nodes[cluster.follower()], &context(), &sent).expect("stored");
    }
    assert_eq!(content(&pull(&cluster.nodes[cluster.leader()], &name, GROUP).expect("read")), content(&sent));

    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    for node in &cluster.nodes {
        assert_eq!(content(&pull(node, &name, GROUP).expect("read")), content(&sent));
    }
    assert!(cluster.nodes[cluster.leader()].hosted().state().consumer_group(GROUP).is_some());
}

#[test]
fn the_longest_group_name_has_a_dead_letter_topic_and_valid_metrics() {
    let cluster = Cluster::start(1);
    let (node, sent) = (&cluster.nodes[0], [tombstone("orders.eu")]);
    let reader = format!("{GROUP}{}", "x".repeat(255 - GROUP.len()));
    send(node, &context(), &sent).expect("stored");
    node.at_edge(async |edge| {
        let receive = ReceiveRequest {
            consumer_group: group(&reader),
            topic: topic("orders.eu"),
            batch_size: 1,
            invisible_ms: 60_000,
            auto_renew: false,
            filter: ledgermq_edge::request::validate::sql_filter("hop = 'last'").expect("an expression"),
            attempt_id: None,
            options: Default::default(),
            poll_until: Instant::now() + PATIENCE / 2,
        };
        let GroupResponse::Receive(received) = call(edge, GroupRequest::Receive(receive)).await else {
            panic!("nothing was received")
        };
        let give_up = GiveUp {
            topic: topic("orders.eu"),
            consumer_group: group(&reader),
            what: GivenUp::Delivery(received.messages[0].lease.expect("a lease").handle),
            attempts: 1,
            lite_topic: None,
            rejects_stale_handle: false,
        };
        edge.consumer().give_up(&context(), give_up).await.expect("a dead letter");
    });
    let letters = pull(node, &format!("%DLQ%{reader}"), "auditors").expect("read");
    assert_eq!(letters[0].properties.headers, sent[0].properties.headers);
    assert!(letters[0].properties.is_body_null);
    let (_, metrics) = node.http("/metrics");
    assert!(metrics.contains(r#""billing.app/eu \"1\",a=b\\\n"#), "{metrics}");
}

#[test]
fn clients_of_rocketmq_see_text_headers_as_properties_and_keep_their_own_rules() {
    let (cluster, _) = start(3, |_| {});
    let node = &cluster.nodes[cluster.follower()];
    send(node, &context(), &[tombstone(TOPIC)]).expect("stored");
    send(node, &context(), &[tombstone("orders.eu")]).expect("stored");
    let shown =
        [("empty", ""), ("hop", "last"), (NULL_BODY_PROPERTY, "true"), (OMITTED_HEADERS_PROPERTY, "3")];

    node.at_edge(async |_| {
        let client = Client::connect(&node.client_addr()).await;
        let (_, received) = client.receive(TOPIC, "leases", Receive::default()).await;
        let properties =
            received[0].user_properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        assert_eq!(properties.collect::<Vec<_>>(), shown);
        assert!(received[0].body.is_empty());
        assert_eq!(client.receive("orders.eu", "leases", Receive::default()).await.0, pb::Code::IllegalTopic);
        assert_eq!(client.receive(TOPIC, "a.b", Receive::default()).await.0, pb::Code::IllegalConsumerGroup);
        let empty = client.try_send(vec![client::message(TOPIC, "id", "")]).await.expect("a response");
        assert_eq!(client::code(empty.status.as_ref()), pb::Code::MessageBodyEmpty);
    });

    let mut wire = connect(&cluster);
    let (_, records) = pulled(&wire.call(request::PULL_MESSAGE, &from_queue(0, 0)));
    // This protocol has no empty values.
    for (name, value) in &shown[1..] {
        assert_eq!(records[0].properties.get(name), Some(*value));
    }
    let (mut to_dotted, mut from_dotted, mut by_dotted) =
        (to_queue(0, &[]), from_queue(0, 0), from_queue(0, 0));
    (to_dotted.topic, from_dotted.topic) = ("orders.eu".to_owned(), "orders.eu".to_owned());
    by_dotted.consumer_group = "a.b".to_owned();
    for rejected in [
        wire.call_with(request::SEND_MESSAGE, &to_dotted, "paid".into()),
        wire.call(request::PULL_MESSAGE, &from_dotted),
        wire.call(request::PULL_MESSAGE, &by_dotted),
    ] {
        assert_ne!(rejected.code, response::SUCCESS);
        assert!(
            rejected.remark.as_deref().is_some_and(|remark| remark.contains("contains '.'")),
            "{rejected:?}"
        );
    }
}

#[test]
fn the_core_rejects_what_it_cannot_store_or_deliver() {
    let cluster = Cluster::start(1);
    type Change = fn(&mut Message);
    let changes: [(Change, Code); 4] = [
        (|message| message.body = "not null".into(), Code::MessageCorrupted),
        (|message| message.id = "x".repeat(70_000), Code::IllegalMessageId),
        (
            |message| message.properties.headers[0].name = "x".repeat(HEADERS_BYTES_MAX),
            Code::MessagePropertiesTooLarge,
        ),
        (|message| message.body = vec![0; 5 << 20].into(), Code::MessageBodyTooLarge),
    ];
    for (change, code) in changes {
        let mut message = tombstone(TOPIC);
        change(&mut message);
        assert_eq!(
            send(&cluster.nodes[0], &context(), &[message]).map_err(|refused| refused.code),
            Err(code)
        );
    }
    assert_eq!(pull(&cluster.nodes[0], TOPIC, "readers"), Ok(Vec::new()));
}

/// An older member would drop the headers, and could not parse the names.
#[test]
fn wide_names_and_headers_wait_for_their_feature_level() {
    let cluster = of_the_first_release();
    let node = &cluster.nodes[cluster.follower()];
    let plain = |to: &str| Message::new(topic(to), "plain".to_owned(), "paid".into());
    send(node, &context(), &[plain("narrow")]).expect("stored at any level");
    let attempts = || {
        [
            send(node, &context(), &[Message { queue: None, ..tombstone("narrow") }]),
            send(node, &context(), &[plain("orders.eu")]),
            pull(node, "narrow", GROUP).map(drop),
        ]
    };
    for attempt in attempts() {
        let refused = attempt.expect_err("level 0");
        assert_eq!(refused.code, Code::PreconditionFailed);
        assert!(refused.message.contains("`ledgermq admin cluster upgrade`"), "{refused:?}");
    }
    node.at_edge(async |_| {
        let mut admin = admin(&cluster, 0).await;
        let upgrade = UpgradeGroupRequest { group: "g".to_owned(), ..UpgradeGroupRequest::default() };
        admin.upgrade_group(upgrade).await.expect("all members know the level");
    });
    assert_eq!(attempts(), [Ok(()), Ok(()), Ok(())]);
}

/// The leader checks nothing here, so only the edge can have rejected the send.
#[test]
fn the_edge_authorizes_a_request_that_no_front_has_checked() {
    let mut cluster = Cluster::start(3);
    let (leader, enforcing) = (cluster.leader(), cluster.follower());
    let sent = [in_first_queue(TOPIC, "id", "paid")];
    send(&cluster.nodes[leader], &context(), &sent).expect("access is disabled");
    let key_file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&key_file, "a key of more than thirty-two characters").expect("written");
    let node = &mut cluster.nodes[enforcing];
    node.kill();
    node.config.access.mode = AccessMode::Enforcing;
    node.config.access.key_file = key_file.path().display().to_string();
    node.start();
    assert!(node.at_edge(async |edge| edge.guard().has_heard(0, Instant::now() + PATIENCE).await));
    let unknown = Some(Asker::new("mallory".into(), 0));
    for asker in [None, unknown] {
        let refused = send(node, &CallContext { asker, ..context() }, &sent).expect_err("no permission");
        assert_eq!(refused.code, Code::Unauthorized);
    }
}

#[test]
fn an_administrator_manages_existing_wide_names_and_creates_none() {
    let cluster = Cluster::start(1);
    let (node, name) = (&cluster.nodes[0], "orders.eu");
    send(node, &context(), &[in_first_queue(name, "id", "paid")]).expect("stored");
    pull(node, name, GROUP).expect("read");
    node.at_edge(async |_| {
        let mut admin = admin(&cluster, 0).await;
        let set = |name: &str| wire::SetConsumerGroupRequest {
            name: name.to_owned(),
            max_attempts: 3,
            ..Default::default()
        };
        let reset = |consumer_group: &str| wire::ResetOffsetsRequest {
            consumer_group: consumer_group.to_owned(),
            topic: name.to_owned(),
            to: Some(wire::reset_offsets_request::To::End(true)),
            reset_id: 0,
        };
        admin.show_topic(wire::ShowTopicRequest { name: name.to_owned() }).await.expect("shown");
        admin
            .update_topic(wire::UpdateTopicRequest { name: name.to_owned(), queues: 8 })
            .await
            .expect("grown");
        admin.set_consumer_group(set(GROUP)).await.expect("configured");
        admin.reset_offsets(reset(GROUP)).await.expect("reset");

        let create = wire::CreateTopicRequest { name: "orders.us".to_owned(), ..Default::default() };
        let rejected = [
            admin.create_topic(create).await.map(drop),
            admin.set_consumer_group(set("billing.us")).await.map(drop),
            admin.reset_offsets(reset("billing.us")).await.map(drop),
        ];
        assert_eq!(
            rejected.map(|of| of.map_err(|status| status.code())),
            [Err(tonic::Code::InvalidArgument); 3]
        );

        let delete = wire::DeleteConsumerGroupRequest { name: GROUP.to_owned(), only_ask: false };
        assert!(admin.delete_consumer_group(delete).await.expect("deleted").into_inner().deleted);
        admin.delete_topic(wire::DeleteTopicRequest { name: name.to_owned() }).await.expect("deleted");
    });
}
