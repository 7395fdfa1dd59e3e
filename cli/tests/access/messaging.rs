//! The calls of RocketMQ 5 clients, and our own services beside them.

use ledgermq::cluster::Member;
use ledgermq_proto::messaging::batch_client::BatchClient;
use ledgermq_proto::messaging::keys_client::KeysClient;
use ledgermq_proto::messaging::offsets_client::OffsetsClient;
use ledgermq_proto::messaging::{
    CommitOffsetRequest, CommittedOffsetRequest, GetLatestRequest, StoreBatchRequest,
};
use ledgermq_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use ledgermq_proto::rocketmq::telemetry_command::Command;
use ledgermq_proto::rocketmq::{
    self as pb, Code, Resource, Status, pull_message_response, receive_message_response, settings,
};

use crate::administration::methods_of;
use crate::caller::{Answer, Caller, lost};
use crate::principals::{Kind, Site};
use crate::table::{Needs, Row, Table};

pub const SEND: Needs = &[("Topic:orders", "Pub")];
pub const CONSUME: Needs = &[("Topic:orders", "Sub"), ("Group:billing", "Sub")];
pub const BELONG: Needs = &[("Group:billing", "Sub")];
pub const BROWSE: Needs = &[("Topic:orders", "Sub,Get")];

pub fn verdict(status: Option<Status>) -> Answer {
    let status = status.expect("a status");
    if status.code == Code::Unauthorized as i32 { Err(status.message) } else { Ok(()) }
}

pub fn named(name: &str) -> Option<Resource> {
    Some(Resource { resource_namespace: String::new(), name: name.to_owned() })
}

fn topic() -> Option<Resource> {
    named("orders")
}

fn group() -> Option<Resource> {
    named("billing")
}

fn queue() -> Option<pb::MessageQueue> {
    let broker = Some(pb::Broker { name: "group-2".to_owned(), ..Default::default() });
    Some(pb::MessageQueue { topic: topic(), broker, ..Default::default() })
}

pub fn message() -> pb::Message {
    let id = format!("{:032X}", rand::random::<u128>());
    let system = pb::SystemProperties { message_id: id, ..Default::default() };
    pb::Message { topic: topic(), system_properties: Some(system), body: "paid".into(), ..Default::default() }
}

fn soon() -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds: 10, nanos: 0 })
}

macro_rules! rows {
    ($($client:ident $method:ident $needs:ident $request:expr;)*) => {
        fn unary_rows() -> Vec<Row> {
            vec![$(Row::new(stringify!($method), $needs, |caller| async move {
                let mut client = $client::new(caller.channel().await?);
                verdict(client.$method(caller.request($request)).await.map_err(lost)?.into_inner().status)
            }),)*]
        }
    };
}

async fn receive(caller: Caller) -> Answer {
    let request = pb::ReceiveMessageRequest {
        group: group(),
        message_queue: queue(),
        batch_size: 1,
        invisible_duration: soon(),
        long_polling_timeout: Some(prost_types::Duration::default()),
        ..Default::default()
    };
    let client = &mut MessagingServiceClient::new(caller.channel().await?);
    let mut items = client.receive_message(caller.request(request)).await.map_err(lost)?.into_inner();
    let first = items.message().await.expect("an item").expect("an item").content;
    assert!(items.message().await.expect("an item").is_some(), "a stream ends with a time");
    match first {
        Some(receive_message_response::Content::Status(status)) => verdict(Some(status)),
        other => panic!("{other:?}"),
    }
}

async fn pull(caller: Caller) -> Answer {
    let request = pb::PullMessageRequest {
        group: group(),
        message_queue: queue(),
        batch_size: 1,
        ..Default::default()
    };
    let client = &mut MessagingServiceClient::new(caller.channel().await?);
    let mut items = client.pull_message(caller.request(request)).await.map_err(lost)?.into_inner();
    match items.message().await.expect("an item").expect("an item").content {
        Some(pull_message_response::Content::Status(status)) => verdict(Some(status)),
        other => panic!("{other:?}"),
    }
}

async fn telemetry(caller: Caller, pub_sub: settings::PubSub) -> Answer {
    let settings = pb::Settings { pub_sub: Some(pub_sub), ..Default::default() };
    let command = pb::TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    let client = &mut MessagingServiceClient::new(caller.channel().await?);
    let commands = tokio_stream::iter([command]);
    let mut answers = client.telemetry(caller.request(commands)).await.map_err(lost)?.into_inner();
    verdict(answers.message().await.expect("a command").expect("a command").status)
}

rows! {
    MessagingServiceClient query_route SEND_OR_CONSUME
        pb::QueryRouteRequest { topic: topic(), endpoints: None };
    MessagingServiceClient send_message SEND pb::SendMessageRequest { messages: vec![message()] };
    BatchClient store_batch SEND StoreBatchRequest { messages: vec![message()], broker_group: String::new() };
    KeysClient get_latest BROWSE GetLatestRequest { topic: topic(), key: "key".into() };
    MessagingServiceClient recall_message SEND
        pb::RecallMessageRequest { topic: topic(), recall_handle: "none".to_owned() };
    MessagingServiceClient end_transaction SEND pb::EndTransactionRequest { topic: topic(), ..Default::default() };
    MessagingServiceClient query_assignment CONSUME
        pb::QueryAssignmentRequest { topic: topic(), group: group(), endpoints: None };
    MessagingServiceClient ack_message CONSUME pb::AckMessageRequest {
        topic: topic(), group: group(),
        entries: vec![pb::AckMessageEntry { receipt_handle: "none".to_owned(), ..Default::default() }],
    };
    MessagingServiceClient change_invisible_duration BELONG pb::ChangeInvisibleDurationRequest {
        topic: topic(), group: group(), receipt_handle: "none".to_owned(), invisible_duration: soon(),
        ..Default::default()
    };
    MessagingServiceClient forward_message_to_dead_letter_queue CONSUME
        pb::ForwardMessageToDeadLetterQueueRequest {
            topic: topic(), group: group(), message_id: "none".to_owned(), ..Default::default()
        };
    MessagingServiceClient sync_lite_subscription CONSUME
        pb::SyncLiteSubscriptionRequest { topic: topic(), group: group(), ..Default::default() };
    MessagingServiceClient heartbeat BELONG
        pb::HeartbeatRequest { group: group(), client_type: pb::ClientType::SimpleConsumer as i32 };
    MessagingServiceClient notify_client_termination BELONG
        pb::NotifyClientTerminationRequest { group: group() };
    MessagingServiceClient get_offset CONSUME pb::GetOffsetRequest { group: group(), message_queue: queue() };
    MessagingServiceClient update_offset CONSUME
        pb::UpdateOffsetRequest { group: group(), message_queue: queue(), offset: 0 };
    MessagingServiceClient query_offset LOOK
        pb::QueryOffsetRequest { message_queue: queue(), query_offset_policy: 0, timestamp: None };
    OffsetsClient committed_offset CONSUME
        CommittedOffsetRequest { group: group(), message_queue: queue() };
    OffsetsClient commit_offset CONSUME
        CommitOffsetRequest { group: group(), message_queue: queue(), offset: 0, last_reset: 0 };
}

const SEND_OR_CONSUME: Needs = &[("Topic:orders", "Pub,Sub")];
const LOOK: Needs = &[("Topic:orders", "Sub")];

pub fn table(site: &Site, member: Member) -> Table {
    let mut rows = unary_rows();
    rows.extend([
        Row::new("receive_message", CONSUME, receive),
        Row::new("pull_message", CONSUME, pull),
        Row::new("telemetry of a producer", SEND, |caller| {
            let publishing = pb::Publishing { topics: topic().into_iter().collect(), ..Default::default() };
            telemetry(caller, settings::PubSub::Publishing(publishing))
        }),
        Row::new("telemetry of a consumer", CONSUME, |caller| {
            let entry = pb::SubscriptionEntry { topic: topic(), expression: None };
            let subscription =
                pb::Subscription { group: group(), subscriptions: vec![entry], ..Default::default() };
            telemetry(caller, settings::PubSub::Subscription(subscription))
        }),
    ]);
    Table {
        name: format!("gRPC messaging at {member}"),
        address: site.secured.cluster.access_point(member).unwrap(),
        kinds: Kind::ALL,
        authenticates_once: false,
        operations: [methods_of("apache.rocketmq.v2"), methods_of("ledgermq.messaging.v1")].concat(),
        rows,
        action: str::to_owned,
        unrecorded: &[],
    }
}
