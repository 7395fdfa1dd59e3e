//! Pushing events to clients.
//!
//! A front opens a [`Channel`] for each stream or connection that can carry an event, and gives it [`Role`]s. The
//! registry indexes channels by role, chooses the recipients of an [`Event`], and calls their [`Sink`]s, which encode
//! it. A channel is in the index under exactly its roles, and under none after it is dropped.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_common::{ConsumerGroupName, GroupName, QueueOffset, TopicName};
use tokio::sync::watch;

use super::{Clients, Sessions};
use crate::request::transactions::{ProducerHash, TransactionCheck};
use crate::request::{CallContext, QueueOf};

/// [`Role::Producer`]s of all channels together. Further ones are ignored, and get no transaction checks here.
const PRODUCER_TOPICS_MAX: usize = 1_000_000;

/// A notification from the broker to a client.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// The producer is to report the outcome of a transaction.
    TransactionCheck(&'a TransactionCheck),
    /// The consumer is to rebalance.
    MembershipChanged { consumer_group: &'a str },
    /// The consumer is to continue at these offsets in queues of the topic.
    OffsetsReset {
        consumer_group: &'a ConsumerGroupName,
        topic: &'a TopicName,
        offsets: &'a [(&'a QueueOf, QueueOffset)],
    },
    /// Another client has taken over the consumer's exclusive subscription.
    LiteTopicEvicted { lite_topic: &'a str },
}

/// The front's end of a channel.
pub trait Sink: Any + Send + Sync {
    /// Encodes and queues the event without waiting. Returns `false` if the protocol has no such event, the client may
    /// not see it, or the client is not reading.
    fn push(&self, event: Event<'_>) -> bool;
}

/// What a client does over a channel, which decides the events that the channel gets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Sends to the topic, and so may be asked about any transaction of the topic.
    Producer(TopicName),
    /// Has sent a half message through this node.
    TransactionalProducer,
    /// Belongs to the named producer group in a broker group.
    ProducerGroup(GroupName, String),
    /// Belongs to the named consumer group in a broker group.
    ConsumerGroup(GroupName, String),
    /// Subscribes to lite topics.
    LiteConsumer,
}

/// Keeps a session open and its sink reachable until it is dropped.
pub struct Channel {
    sessions: Arc<Sessions>,
    id: ChannelId,
    client_id: Arc<str>,
}

/// Newer channels have greater ids.
pub(super) type ChannelId = u64;

#[derive(Default)]
pub(super) struct Channels {
    last_id: ChannelId,
    by_id: BTreeMap<ChannelId, ChannelState>,
    pub by_role: BTreeMap<Role, Holders>,
    pub producer_topics: usize,
    /// Changes when a topic gains its first producer or loses its last, and at a first half message.
    pub producers_changed: watch::Sender<u64>,
    /// Changes when a lite consumer comes or goes.
    pub lite_changed: watch::Sender<u64>,
}

pub(super) struct ChannelState {
    pub client_id: Arc<str>,
    pub producer: ProducerHash,
    pub peer: Option<SocketAddr>,
    pub roles: BTreeSet<Role>,
    pub sink: Arc<dyn Sink>,
}

/// The channels that have one role; never empty.
#[derive(Default)]
pub(super) struct Holders {
    ids: BTreeSet<ChannelId>,
    /// The round-robin cursor.
    pub last_chosen: ChannelId,
    /// For [`Role::Producer`]: the topic has had a half message, whatever this node's replica knows of its type.
    pub has_half_messages: bool,
}

impl Clients {
    /// Opens a channel to the client of `context`, and opens or touches its session.
    pub fn open_channel(&self, context: &CallContext, sink: impl Sink) -> Channel {
        if !self.sessions.is_watching.swap(true, Ordering::Relaxed) {
            let clients = self.clone();
            self.router.spawn_per_group(move |group| {
                let clients = clients.clone();
                async move {
                    tokio::join!(
                        clients.watch_transaction_checks(&group),
                        clients.watch_lite_evictions(&group)
                    );
                }
            });
        }
        self.sessions.open_channel(context, Arc::new(sink))
    }
}

impl Sessions {
    pub(super) fn open_channel(self: &Arc<Self>, context: &CallContext, sink: Arc<dyn Sink>) -> Channel {
        let client_id: Arc<str> = context.client_id.as_str().into();
        let state = ChannelState {
            client_id: Arc::clone(&client_id),
            producer: ProducerHash::of(&client_id),
            peer: context.peer,
            roles: BTreeSet::new(),
            sink,
        };
        let mut table = self.table.lock();
        table.channels.last_id += 1;
        let id = table.channels.last_id;
        table.channels.by_id.insert(id, state);
        table.open(context).channels.insert(id);
        Channel { sessions: Arc::clone(self), id, client_id }
    }

    /// Tells the members of these consumer groups, or with `None` of all groups, to rebalance in a broker group.
    pub fn notify_membership_changed(&self, group: &GroupName, consumer_groups: Option<Vec<String>>) {
        let roles = match consumer_groups {
            Some(names) => names.into_iter().map(|name| Role::ConsumerGroup(group.clone(), name)).collect(),
            None => self.roles(|role| matches!(role, Role::ConsumerGroup(of, _) if of == group)),
        };
        for role in &roles {
            let Role::ConsumerGroup(_, consumer_group) = role else { continue };
            for (_, sink) in self.holders(role) {
                sink.push(Event::MembershipChanged { consumer_group });
            }
        }
    }

    /// Returns the roles that some channel has and that `is_wanted` selects.
    pub fn roles(&self, is_wanted: impl Fn(&Role) -> bool) -> Vec<Role> {
        self.table.lock().channels.by_role.keys().filter(|role| is_wanted(role)).cloned().collect()
    }

    /// Returns the client id and the sink of each channel that has the role and a sink of type `S`.
    pub fn sinks_with<S: Sink>(&self, role: &Role) -> Vec<(Arc<str>, Arc<S>)> {
        let holders = self.holders(role).into_iter();
        holders.filter_map(|(client_id, sink)| Some((client_id, downcast(sink)?))).collect()
    }

    /// Returns the client's sinks of type `S`, the newest first.
    pub fn sinks_of<S: Sink>(&self, client_id: &str) -> Vec<Arc<S>> {
        let table = self.table.lock();
        table.channels_of(client_id).filter_map(|channel| downcast(Arc::clone(&channel.sink))).collect()
    }

    /// Chooses round-robin among the channels that have the role and a sink of type `S`.
    pub fn next_sink<S: Sink>(&self, role: &Role) -> Option<Arc<S>> {
        let channels = &mut self.table.lock().channels;
        let (id, sink) = channels
            .holders(role)
            .find_map(|(id, channel)| Some((id, downcast(Arc::clone(&channel.sink))?)))?;
        channels.by_role.get_mut(role)?.last_chosen = id;
        Some(sink)
    }

    fn holders(&self, role: &Role) -> Vec<(Arc<str>, Arc<dyn Sink>)> {
        let table = self.table.lock();
        let holders = table.channels.holders(role);
        holders.map(|(_, channel)| (Arc::clone(&channel.client_id), Arc::clone(&channel.sink))).collect()
    }
}

impl super::Table {
    /// Returns the client's channels, the newest first.
    pub(super) fn channels_of(&self, client_id: &str) -> impl Iterator<Item = &ChannelState> {
        let ids = self.sessions.get(client_id).into_iter().flat_map(|session| session.channels.iter().rev());
        ids.filter_map(|id| self.channels.get(*id))
    }
}

impl Channels {
    pub fn get(&self, id: ChannelId) -> Option<&ChannelState> {
        self.by_id.get(&id)
    }

    /// Returns the channels that have the role, starting after the round-robin cursor.
    pub fn holders(&self, role: &Role) -> impl DoubleEndedIterator<Item = (ChannelId, &ChannelState)> {
        let ids = self.by_role.get(role).into_iter().flat_map(|Holders { ids, last_chosen, .. }| {
            ids.range(last_chosen + 1..).chain(ids.range(..=last_chosen))
        });
        ids.filter_map(|id| Some((*id, self.get(*id)?)))
    }

    pub fn add_role(&mut self, id: ChannelId, role: Role) {
        let is_topic = matches!(role, Role::Producer(_));
        let Some(channel) = self.by_id.get_mut(&id) else { return };
        if (is_topic && self.producer_topics >= PRODUCER_TOPICS_MAX) || !channel.roles.insert(role.clone()) {
            return;
        }
        self.producer_topics += usize::from(is_topic);
        match role {
            Role::Producer(_) if !self.by_role.contains_key(&role) => signal(&self.producers_changed),
            Role::TransactionalProducer => signal(&self.producers_changed),
            Role::LiteConsumer => signal(&self.lite_changed),
            _ => {}
        }
        self.by_role.entry(role).or_default().ids.insert(id);
    }

    fn remove(&mut self, id: ChannelId) -> Option<ChannelState> {
        let channel = self.by_id.remove(&id)?;
        for role in &channel.roles {
            let is_last = self.by_role.get_mut(role).is_some_and(|holders| {
                holders.ids.remove(&id);
                holders.ids.is_empty()
            });
            if is_last {
                self.by_role.remove(role);
            }
            self.producer_topics -= usize::from(matches!(role, Role::Producer(_)));
            match role {
                Role::Producer(_) if is_last => signal(&self.producers_changed),
                Role::LiteConsumer => signal(&self.lite_changed),
                _ => {}
            }
        }
        Some(channel)
    }
}

impl Channel {
    pub fn add_role(&self, role: Role) {
        self.sessions.table.lock().channels.add_role(self.id, role);
    }

    /// Records that the topic may have half messages of this channel's client.
    pub fn record_half_message(&self, topic: &TopicName) {
        self.sessions.record_half_message(&self.client_id, topic);
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let mut table = self.sessions.table.lock();
        let removed = table.channels.remove(self.id);
        if let Some(session) = table.sessions.get_mut(&self.client_id) {
            session.channels.remove(&self.id);
        }
        table.remove_if_closed(&self.client_id);
        // The sink may own other channels, so it is dropped after the lock is released.
        drop(table);
        drop(removed);
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "channel {} to {}", self.id, self.client_id)
    }
}

pub(super) fn signal(changes: &watch::Sender<u64>) {
    changes.send_modify(|count| *count = count.wrapping_add(1));
}

fn downcast<S: Sink>(sink: Arc<dyn Sink>) -> Option<Arc<S>> {
    let sink: Arc<dyn Any + Send + Sync> = sink;
    sink.downcast().ok()
}
