//! Typed administration of topics, and the search for stored messages.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::rocketmq::MessageType;

use super::{Admin, millis, required};
use crate::error::Result;
use crate::message::system_time;
use crate::pull::Queue;

/// The type of the messages that a topic accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TopicType {
    /// Messages without order or delay.
    #[default]
    Normal,
    /// Messages with a [message group](crate::Message::message_group), delivered in order within the group.
    Fifo,
    /// Messages with a [delay](crate::Message::delay).
    Delay,
    /// Messages of a [`TransactionalProducer`](crate::TransactionalProducer).
    Transaction,
    /// Messages with a [lite topic](crate::Message::lite_topic).
    Lite,
    /// Messages with a [priority](crate::Message::priority).
    Priority,
}

impl TopicType {
    fn to_wire(self) -> MessageType {
        match self {
            Self::Normal => MessageType::Normal,
            Self::Fifo => MessageType::Fifo,
            Self::Delay => MessageType::Delay,
            Self::Transaction => MessageType::Transaction,
            Self::Lite => MessageType::Lite,
            Self::Priority => MessageType::Priority,
        }
    }

    fn from_wire(message_type: MessageType) -> Self {
        match message_type {
            MessageType::Normal | MessageType::Unspecified => Self::Normal,
            MessageType::Fifo => Self::Fifo,
            MessageType::Delay => Self::Delay,
            MessageType::Transaction => Self::Transaction,
            MessageType::Lite => Self::Lite,
            MessageType::Priority => Self::Priority,
        }
    }
}

/// A topic for [`Topics::create`]. A name converts to a normal topic with the default settings.
#[derive(Debug, Clone)]
#[must_use]
#[non_exhaustive]
pub struct NewTopic(wire::CreateTopicRequest);

impl NewTopic {
    /// Describes a normal topic with the default number of queues in every broker group.
    pub fn new(name: impl Into<String>) -> Self {
        Self(wire::CreateTopicRequest { name: name.into(), ..Default::default() })
    }

    /// Sets the type of the topic.
    pub fn topic_type(mut self, topic_type: TopicType) -> Self {
        self.0.message_type = topic_type.to_wire().into();
        self
    }

    /// Sets the number of queues in each broker group; 0 means the broker's default.
    pub fn queues(mut self, queues: u32) -> Self {
        self.0.queues = queues;
        self
    }

    /// Creates the topic only in these broker groups.
    pub fn broker_groups(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.0.groups = names.into_iter().map(Into::into).collect();
        self
    }
}

impl From<&str> for NewTopic {
    fn from(name: &str) -> Self {
        Self::new(name)
    }
}

impl From<String> for NewTopic {
    fn from(name: String) -> Self {
        Self::new(name)
    }
}

/// How long a topic keeps its messages, whether they were consumed or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// The broker's `topics.retention_s`.
    BrokerDefault,
    /// This long after a message was stored.
    For(Duration),
    /// Messages never expire.
    Forever,
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicInfo {
    /// The name of the topic.
    pub name: String,
    /// The type of its messages.
    pub topic_type: TopicType,
    /// The number of queues in each broker group.
    pub queues: u32,
    /// The broker groups that host it.
    pub broker_groups: Vec<String>,
    /// When it was created.
    pub created_at: SystemTime,
}

impl TopicInfo {
    fn from_wire(topic: wire::Topic) -> Self {
        Self {
            topic_type: TopicType::from_wire(topic.message_type()),
            name: topic.name,
            queues: topic.queues,
            broker_groups: topic.groups,
            created_at: system_time(topic.created_ms),
        }
    }
}

/// A topic with its queues and the lag of its consumer groups.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDetails {
    /// The topic.
    pub topic: TopicInfo,
    /// The offsets of the retained messages of each queue.
    pub queues: BTreeMap<Queue, std::ops::Range<u64>>,
    /// The lag by consumer group, summed over the broker groups in which it has consumed the topic.
    pub lag: BTreeMap<String, Lag>,
}

impl TopicDetails {
    /// Returns the number of retained messages in all queues.
    pub fn messages(&self) -> u64 {
        self.queues.values().map(|offsets| offsets.end.saturating_sub(offsets.start)).sum()
    }
}

/// The messages of a topic that a consumer group has not finished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// Messages that have not been delivered.
    pub ready: u64,
    /// Messages that were delivered and are not acknowledged.
    pub in_flight: u64,
}

/// A message that a search has found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// The id of the message.
    pub message_id: String,
    /// The queue that contains it.
    pub queue: Queue,
    /// Its offset in the queue, or `None` while it is delayed or its transaction is undecided.
    pub offset: Option<u64>,
    /// When it became visible in the queue.
    pub stored_at: Option<SystemTime>,
    /// The body, decompressed if its producer compressed it.
    pub body: Bytes,
    /// The tag.
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
    /// The FIFO message group.
    pub message_group: Option<String>,
}

crate::payload::json_body!(StoredMessage);

/// The administration of topics, from [`Admin::topics`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Topics(pub(super) Admin);

impl Topics {
    /// Creates a topic. It succeeds if the topic exists with the same settings, and fails with
    /// [`ErrorKind::Conflict`](crate::ErrorKind::Conflict) if they differ.
    pub async fn create(&self, topic: impl Into<NewTopic>) -> Result<TopicInfo> {
        let NewTopic(request) = topic.into();
        let response = request!(self.0, "create topic", create_topic, request)?;
        required("create topic", response.topic).map(TopicInfo::from_wire)
    }

    /// Returns all topics, ordered by name.
    pub async fn list(&self) -> Result<Vec<TopicInfo>> {
        let topics = self.0.all_topics().await.map_err(|failure| failure.into_error("list topics"))?;
        Ok(topics.into_iter().map(TopicInfo::from_wire).collect())
    }

    /// Returns a topic with its queues and the lag of its consumer groups.
    pub async fn describe(&self, name: &str) -> Result<TopicDetails> {
        let request = wire::ShowTopicRequest { name: name.to_owned() };
        let response = request!(self.0, "show topic", show_topic, request)?;
        let mut lag = BTreeMap::<String, Lag>::new();
        for part in response.consumptions {
            let sum = lag.entry(part.consumer_group).or_default();
            sum.ready += part.ready;
            sum.in_flight += part.inflight;
        }
        let queues = response.queues.into_iter().map(|queue| {
            (
                Queue { topic: name.to_owned(), broker: queue.group, id: queue.id },
                queue.min_offset..queue.max_offset,
            )
        });
        let topic = TopicInfo::from_wire(required("show topic", response.topic)?);
        Ok(TopicDetails { topic, queues: queues.collect(), lag })
    }

    /// Raises the number of queues in each broker group. A FIFO topic keeps its order.
    pub async fn grow(&self, name: &str, queues: u32) -> Result<TopicInfo> {
        let request = wire::UpdateTopicRequest { name: name.to_owned(), queues };
        let response = request!(self.0, "update topic", update_topic, request)?;
        required("update topic", response.topic).map(TopicInfo::from_wire)
    }

    /// Sets how long a topic keeps its messages.
    pub async fn set_retention(&self, name: &str, retention: Retention) -> Result<()> {
        let retention_ms = match retention {
            Retention::BrokerDefault => None,
            // 0 would mean forever.
            Retention::For(duration) => Some(millis(duration).max(1)),
            Retention::Forever => Some(0),
        };
        let request = wire::SetTopicRetentionRequest { topic: name.to_owned(), retention_ms };
        request!(self.0, "set topic retention", set_topic_retention, request).map(drop)
    }

    /// Changes one setting, such as `perm`; an empty value restores its default. `ledgermq admin topic set --help`
    /// lists the keys.
    pub async fn configure(&self, name: &str, key: &str, value: &str) -> Result<()> {
        let settings = BTreeMap::from([(key.to_owned(), value.to_owned())]);
        let request = wire::ConfigureTopicRequest { name: name.to_owned(), groups: Vec::new(), settings };
        request!(self.0, "configure topic", configure_topic, request).map(drop)
    }

    /// Deletes a topic with its messages.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let request = wire::DeleteTopicRequest { name: name.to_owned() };
        request!(self.0, "delete topic", delete_topic, request).map(drop)
    }

    /// Returns a message of the topic that has this id.
    pub async fn find_by_id(&self, topic: &str, message_id: &str) -> Result<Option<StoredMessage>> {
        Ok(self.find(topic, By::MessageId(message_id.to_owned()), 1).await?.pop())
    }

    /// Returns up to `limit` messages of the topic that have this key.
    pub async fn find_by_key(&self, topic: &str, key: &str, limit: usize) -> Result<Vec<StoredMessage>> {
        self.find(topic, By::Key(key.to_owned()), limit).await
    }

    async fn find(&self, topic: &str, by: By, limit: usize) -> Result<Vec<StoredMessage>> {
        let (topic, by) = (topic.to_owned(), Some(by));
        let mut request = wire::QueryMessagesRequest { topic, by, with_body: true, ..Default::default() };
        let (mut found, mut places) = (Vec::new(), std::collections::HashSet::new());
        while found.len() < limit {
            let mut page = request!(self.0, "query messages", query_messages, request)?;
            // A message that is evicted during the search comes twice.
            page.messages
                .retain(|of| places.insert((of.group.clone(), of.physical_offset, of.queue, of.offset)));
            for message in &mut page.messages {
                ledgermq_common::body::decode(
                    &mut message.body,
                    message.body_encoding,
                    &mut message.properties,
                );
            }
            found.extend(page.messages.into_iter().map(|message| StoredMessage {
                message_id: message.message_id,
                queue: Queue { topic: request.topic.clone(), broker: message.group, id: message.queue },
                offset: message.offset,
                stored_at: message.stored_ms.map(system_time),
                body: message.body,
                tag: message.tag,
                keys: message.keys,
                properties: message.properties,
                message_group: message.message_group,
            }));
            let Some(next) = page.next else { break };
            request.from = Some(next);
        }
        found.truncate(limit);
        Ok(found)
    }
}
