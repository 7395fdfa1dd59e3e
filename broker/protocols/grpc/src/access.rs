//! Reads the credential of a call and names its [`Intent`]s. The edge derives the permissions from them.
//!
//! A call is authorized before it is validated, so that a client without permission learns nothing from the response.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_access::credential::{bearer_token, of_basic, of_token, or_certificate};
use ledgermq_access::signature::of_grpc;
use ledgermq_access::{Credential, Keys, Presented};
use ledgermq_edge::Edge;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::records::NewBatch;
use ledgermq_edge::request::{CallContext, Refused, now_s};
use ledgermq_proto::messaging::{
    CommitOffsetRequest, CommittedOffsetRequest, GetLatestRequest, StoreBatchRequest,
};
use ledgermq_proto::rocketmq::settings::PubSub;
use ledgermq_proto::rocketmq::{
    AckMessageRequest, ChangeInvisibleDurationRequest, EndTransactionRequest,
    ForwardMessageToDeadLetterQueueRequest, GetOffsetRequest, HeartbeatRequest, MessageQueue,
    NotifyClientTerminationRequest, PullMessageRequest, QueryAssignmentRequest, QueryOffsetRequest,
    QueryRouteRequest, RecallMessageRequest, ReceiveMessageRequest, Resource, SendMessageRequest, Settings,
    SyncLiteSubscriptionRequest, UpdateOffsetRequest,
};
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::headers::text;

/// Between nodes: where the client of a request is that a nameserver passes on. A nameserver always sets it, so a
/// request that has it is a client's, whatever else it says.
pub const CLIENT_ADDRESS: &str = "x-ledgermq-client-address";

pub fn client_address(headers: &MetadataMap) -> Option<SocketAddr> {
    text(headers, CLIENT_ADDRESS).parse().ok()
}

/// Between nodes: the name in the certificate of that client, behind a proof and a space. A nameserver of an older
/// release passes on any header of a client, so the name alone proves nothing.
const CLIENT_CERTIFICATE: &str = "x-ledgermq-client-certificate-bin";

fn proven(headers: &MetadataMap, name: &str) -> Vec<u8> {
    format!("certificate {} {name}", text(headers, CLIENT_ADDRESS)).into_bytes()
}

/// For a call that a nameserver relays, once it has [`CLIENT_ADDRESS`].
pub fn relay_certificate(keys: &Keys, headers: &mut MetadataMap, name: Option<&str>) {
    headers.remove_bin(CLIENT_CERTIFICATE);
    if let Some(value) = name.and_then(|name| Some(format!("{} {name}", keys.prove(&proven(headers, name))?)))
    {
        headers.insert_bin(CLIENT_CERTIFICATE, MetadataValue::from_bytes(value.as_bytes()));
    }
}

pub(crate) fn relayed_certificate(keys: &Keys, headers: &MetadataMap) -> Option<Arc<str>> {
    let value = headers.get_bin(CLIENT_CERTIFICATE)?.to_bytes().ok()?;
    let (proof, name) = str::from_utf8(&value).ok()?.split_once(' ')?;
    keys.verifies(&proven(headers, name), proof).then(|| name.into())
}

/// Authenticates the caller and records the principal in the context.
pub async fn identify(edge: &Edge, context: &mut CallContext, headers: &MetadataMap) -> Result<(), Refused> {
    let certificate = context.connection.as_ref().and_then(|connection| connection.certificate.clone());
    identify_with(edge, context, headers, certificate.as_deref()).await
}

pub(crate) async fn identify_with(
    edge: &Edge,
    context: &mut CallContext,
    headers: &MetadataMap,
    certificate: Option<&str>,
) -> Result<(), Refused> {
    let guard = edge.guard();
    if guard.is_on() {
        let from = context.peer.map(|peer| peer.ip());
        context.asker = guard.authenticate(credential(headers, certificate), from, context.deadline).await?;
    }
    Ok(())
}

pub(crate) fn credential<'r>(headers: &'r MetadataMap, certificate: Option<&'r str>) -> Presented<'r> {
    let authorization = text(headers, "authorization");
    let presented = match (of_basic(authorization), bearer_token(authorization)) {
        (Some(password), _) => password,
        (_, Some(token)) => of_token(token, now_s()),
        _ => Ok(of_grpc(authorization, text(headers, "x-mq-date-time"))?.map(Credential::Signature)),
    };
    or_certificate(presented, certificate)
}

/// A request of the messaging services.
pub(crate) trait Intends {
    fn intents(&self) -> impl IntoIterator<Item = Intent<'_>>;
}

pub(crate) fn authorize(edge: &Edge, context: &CallContext, request: &impl Intends) -> Result<(), Refused> {
    let guard = edge.guard();
    if guard.is_on() { guard.authorize(context, request.intents()) } else { Ok(()) }
}

fn name(resource: Option<&Resource>) -> &str {
    resource.map_or("", |resource| &resource.name)
}

fn topic_of(queue: Option<&MessageQueue>) -> &str {
    name(queue.and_then(|queue| queue.topic.as_ref()))
}

fn consume<'r>(topic: &'r str, group: Option<&'r Resource>) -> [Intent<'r>; 1] {
    [Intent::Consume { topic, group: name(group) }]
}

/// Producers name no group.
fn participate(group: Option<&Resource>) -> Option<Intent<'_>> {
    Some(name(group)).filter(|group| !group.is_empty()).map(Intent::Participate)
}

macro_rules! intends {
    ($($request:ty: |$it:ident| $intents:expr;)*) => {$(
        impl Intends for $request {
            fn intents(&self) -> impl IntoIterator<Item = Intent<'_>> {
                let $it = self;
                $intents
            }
        }
    )*};
}

intends! {
    // Validation rejects a request with messages of several topics.
    SendMessageRequest: |it| [Intent::Produce(name(it.messages.first().and_then(|first| first.topic.as_ref())))];
    NewBatch: |it| [Intent::Produce(it.topic.as_str())];
    StoreBatchRequest: |it| {
        let topics: BTreeSet<&str> = it.messages.iter().map(|message| name(message.topic.as_ref())).collect();
        topics.into_iter().map(Intent::Produce)
    };
    RecallMessageRequest: |it| [Intent::Produce(name(it.topic.as_ref()))];
    EndTransactionRequest: |it| [Intent::Produce(name(it.topic.as_ref()))];
    QueryRouteRequest: |it| [Intent::Route(name(it.topic.as_ref()))];
    QueryAssignmentRequest: |it| consume(name(it.topic.as_ref()), it.group.as_ref());
    ReceiveMessageRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    PullMessageRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    AckMessageRequest: |it| consume(name(it.topic.as_ref()), it.group.as_ref());
    ForwardMessageToDeadLetterQueueRequest: |it| consume(name(it.topic.as_ref()), it.group.as_ref());
    SyncLiteSubscriptionRequest: |it| consume(name(it.topic.as_ref()), it.group.as_ref());
    // In this protocol only consumers read and commit offsets.
    UpdateOffsetRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    GetOffsetRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    CommitOffsetRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    CommittedOffsetRequest: |it| consume(topic_of(it.message_queue.as_ref()), it.group.as_ref());
    GetLatestRequest: |it| [Intent::BrowseTopic(name(it.topic.as_ref()))];
    QueryOffsetRequest: |it| [Intent::Subscribe(topic_of(it.message_queue.as_ref()))];
    ChangeInvisibleDurationRequest: |it| [Intent::Participate(name(it.group.as_ref()))];
    HeartbeatRequest: |it| participate(it.group.as_ref());
    NotifyClientTerminationRequest: |it| participate(it.group.as_ref());
    // Opening a telemetry stream has no intent; its settings announce what the client will do.
    Settings: |it| match &it.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            publishing.topics.iter().map(|topic| Intent::Produce(&topic.name)).collect()
        }
        Some(PubSub::Subscription(subscription)) => {
            let topics = subscription.subscriptions.iter();
            let topics = topics.map(|entry| Intent::Subscribe(name(entry.topic.as_ref())));
            topics.chain([Intent::Participate(name(subscription.group.as_ref()))]).collect()
        }
        None => Vec::new(),
    };
}
