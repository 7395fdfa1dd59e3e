//! This front's part of client sessions: heartbeats open channels, and events become requests to the client.
//!
//! A client names its id and its groups in its heartbeats. It opens one connection for each address that it uses, so
//! it has a channel on the port of each broker group. A channel has exactly the roles of the last heartbeat on its
//! connection, and closes with that connection.
//!
//! | Request to the client | Recipient |
//! |---|---|
//! | NOTIFY_CONSUMER_IDS_CHANGED, RESET_CONSUMER_CLIENT_OFFSET | the [`Sink`] of a consumer |
//! | CHECK_TRANSACTION_STATE | a member of the producer group ([`crate::transactions`]) |
//! | an administrator's request about a consumer | [`member_connection`] |
//! | the reply to a message | [`connection_of`] |

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, QueueOffset};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{CLIENT_ID_BYTES_MAX, CallContext, ClientLanguage, QueueOf};
use ledgermq_edge::sessions::{Channel, Event, Role, Sink};
use ledgermq_proto::admin::Producer;
use ledgermq_remoting::bodies::{
    ConsumerData, Heartbeat, MessageQueue, Subscription, offset_list, offset_table,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Frame, Language};
use ledgermq_remoting::headers::{ConsumerGroupRequest, ResetRequest};

use crate::access::Rejected;
use crate::connection::{ANSWER_TIME, Connection, IDLE_TIME};
use crate::members::Modes;
use crate::messages::signed;
use crate::positions::Positions;
use crate::refusal::Refusal;
use crate::{Front, Port};

/// Every SDK opens its own connections for each client; the limit bounds the memory of one connection.
const IDS_PER_CONNECTION_MAX: usize = 16;

/// The state of a connection's clients. It has a lock of its own, because pulls read it.
#[derive(Debug, Default)]
pub(crate) struct ClientState {
    /// The last heartbeat and the channel of each client id.
    clients: BTreeMap<String, (Heartbeat, Channel)>,
    /// The SDK that sent the last heartbeat, and the time of that heartbeat.
    language: Option<Language>,
    pub version: i32,
    heartbeat_at: UnixMillis,
    pub rejected: Rejected,
    pub positions: Positions,
    pub modes: Modes,
}

impl ClientState {
    pub fn subscription(&self, consumer_group: &str, topic: &str) -> Option<Subscription> {
        let consumers = self.consumers().filter(|(_, consumer)| consumer.group_name == consumer_group);
        let mut subscriptions = consumers.flat_map(|(_, consumer)| &consumer.subscription_data_set);
        subscriptions.find(|subscription| subscription.topic == topic).cloned()
    }

    /// Returns each consumer with its client id.
    pub fn consumers(&self) -> impl Iterator<Item = (&str, &ConsumerData)> {
        self.clients.iter().flat_map(|(id, (heartbeat, _))| {
            heartbeat.consumer_data_set.iter().map(move |consumer| (id.as_str(), consumer))
        })
    }

    /// Replaces the client's channel by one with the roles of this heartbeat and the principal of this request.
    fn open_channel(
        &mut self,
        front: &Front,
        connection: &Connection,
        request: &Frame,
        heartbeat: Heartbeat,
    ) {
        // A request that is still in flight must not reopen a channel that `close` has closed.
        if connection.is_gone() {
            return;
        }
        let context = CallContext {
            client_id: heartbeat.client_id.clone(),
            language: ClientLanguage::parse(request.language.name()),
            ..connection.context(request, ANSWER_TIME)
        };
        let channel = front.edge().clients().open_channel(&context, connection.clone());
        if let Port::Broker(group) = connection.port() {
            for producer in &heartbeat.producer_data_set {
                channel.add_role(Role::ProducerGroup(group.clone(), producer.group_name.clone()));
            }
            for consumer in &heartbeat.consumer_data_set {
                channel.add_role(Role::ConsumerGroup(group.clone(), consumer.group_name.clone()));
            }
        }
        self.clients.insert(context.client_id, (heartbeat, channel));
    }
}

/// Records a heartbeat.
pub(crate) fn register(
    front: &Front,
    connection: &Connection,
    request: &Frame,
    heartbeat: Heartbeat,
) -> Result<(), Refusal> {
    let (id, bytes) = (&heartbeat.client_id, heartbeat.client_id.len());
    if id.trim().is_empty() || bytes > CLIENT_ID_BYTES_MAX {
        let remark = format!(
            "clientID \"{}\" has {bytes} bytes; it must have 1 to {CLIENT_ID_BYTES_MAX}",
            excerpt(id)
        );
        return Err(Refusal::new(response::MESSAGE_ILLEGAL, remark));
    }
    let mut state = connection.state().lock();
    if state.clients.len() >= IDS_PER_CONNECTION_MAX && !state.clients.contains_key(id) {
        let remark = format!(
            "{IDS_PER_CONNECTION_MAX} clients use this connection, which is the limit; \
             open another connection for clientID \"{}\"",
            excerpt(id)
        );
        return Err(Refusal::new(response::SYSTEM_BUSY, remark));
    }
    state.language = Some(request.language);
    (state.version, state.heartbeat_at) = (request.version, front.edge().router().now());
    state.open_channel(front, connection, request, heartbeat);
    Ok(())
}

/// Removes a client from a producer group and a consumer group. Its channel closes with its last group.
pub(crate) fn unregister(
    front: &Front,
    connection: &Connection,
    request: &Frame,
    client_id: &str,
    (producer_group, consumer_group): (&str, &str),
) {
    let mut state = connection.state().lock();
    let Some((mut heartbeat, _replaced)) = state.clients.remove(client_id) else { return };
    heartbeat.producer_data_set.retain(|group| group.group_name != producer_group);
    heartbeat.consumer_data_set.retain(|group| group.group_name != consumer_group);
    if !heartbeat.producer_data_set.is_empty() || !heartbeat.consumer_data_set.is_empty() {
        state.open_channel(front, connection, request, heartbeat);
    }
}

/// Closes the channels of a connection whose client is gone.
pub(crate) fn close(connection: &Connection) {
    debug_assert!(connection.is_gone(), "or a heartbeat in flight would reopen a channel");
    connection.state().lock().clients.clear();
}

/// Returns the client's connection to the port of a broker group; of several, the one that it used last.
pub fn connection_of(edge: &Edge, group: &GroupName, client_id: &str) -> Option<Arc<Connection>> {
    let port = Port::Broker(group.clone());
    edge.sessions()
        .sinks_of::<Connection>(client_id)
        .into_iter()
        .find(|connection| *connection.port() == port)
}

/// Returns the connection over which the client is a member of a consumer group. Two processes can have the same
/// client id, and only the one that consumes in the group can respond to a request about it.
pub fn member_connection(
    edge: &Edge,
    group: &GroupName,
    consumer_group: &str,
    client_id: &str,
) -> Option<Arc<Connection>> {
    let role = Role::ConsumerGroup(group.clone(), consumer_group.to_owned());
    let mut members = edge.sessions().sinks_with(&role).into_iter();
    members.rfind(|(id, _)| **id == *client_id).map(|(_, connection)| connection)
}

/// Returns the connections of a consumer group's members to the port of a broker group.
pub(crate) fn consumers(edge: &Edge, group: &GroupName, consumer_group: &str) -> Vec<Arc<Connection>> {
    let role = Role::ConsumerGroup(group.clone(), consumer_group.to_owned());
    edge.sessions().sinks_with(&role).into_iter().map(|(_, connection)| connection).collect()
}

/// Returns the producers that are connected to the port of a broker group, ordered by producer group.
pub fn producers(edge: &Edge, group: &GroupName) -> Vec<Producer> {
    let mut producers = Vec::new();
    for role in edge.sessions().roles(|role| matches!(role, Role::ProducerGroup(of, _) if of == group)) {
        let Role::ProducerGroup(_, producer_group) = &role else { continue };
        for (client_id, connection) in edge.sessions().sinks_with::<Connection>(&role) {
            let state = connection.state().lock();
            producers.push(Producer {
                producer_group: producer_group.clone(),
                client_id: client_id.to_string(),
                address: connection.peer_text().to_owned(),
                language: state.language.unwrap_or(Language::Other) as u32,
                version: u32::try_from(state.version).unwrap_or(0),
                heard_ms: state.heartbeat_at.get(),
            });
        }
    }
    producers
}

impl Sink for Connection {
    fn push(&self, event: Event<'_>) -> bool {
        match event {
            // A consumer that misses this rebalances by itself within 20 s.
            Event::MembershipChanged { consumer_group } => {
                let header = ConsumerGroupRequest { consumer_group: consumer_group.to_owned() };
                let notice = Frame::request(request::NOTIFY_CONSUMER_IDS_CHANGED, 0).with_header(&header);
                self.notify(notice, ANSWER_TIME)
            }
            // This is lost only with the connection, and the reset then stays pending for the next one.
            Event::OffsetsReset { consumer_group, topic, offsets } => {
                let header = ResetRequest {
                    consumer_group: consumer_group.to_string(),
                    topic: topic.to_string(),
                    is_force: true,
                    ..ResetRequest::default()
                };
                let offsets: Vec<_> = offsets.iter().filter_map(offset_entry).collect();
                let is_cpp = self.state().lock().language == Some(Language::Cpp);
                let body = if is_cpp { offset_list(&offsets) } else { offset_table(&offsets) };
                let notice = Frame::request(request::RESET_CONSUMER_CLIENT_OFFSET, 0).with_header(&header);
                self.notify(notice.with_body(body), IDLE_TIME)
            }
            Event::TransactionCheck(_) | Event::LiteTopicEvicted { .. } => false,
        }
    }
}

fn offset_entry((queue, offset): &(&QueueOf, QueueOffset)) -> Option<(MessageQueue, i64)> {
    let queue = MessageQueue {
        topic: queue.topic.to_string(),
        broker_name: queue.group.to_string(),
        queue_id: i32::try_from(queue.queue.get()).ok()?,
    };
    Some((queue, signed(offset.get())))
}
