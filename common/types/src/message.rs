//! A message as its producer made it: plain data that every protocol's front fills in and the log stores.
//!
//! How it lies in the log is in `broker/state/src/message/record.rs`, how it travels is each protocol's affair.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::clock::UnixMillis;
use crate::headers::Header;
use crate::{FeatureLevel, QueueId, TopicName, features};

#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    pub topic: TopicName,
    pub id: String,
    pub message_type: MessageType,
    /// The one queue that will do; without it the leader chooses.
    pub queue: Option<QueueId>,
    /// By the producer's clock. Without it the time at which the leader takes the message.
    pub born_at: Option<UnixMillis>,
    /// Of a delayed message: RocketMQ's level, from 1. It counts from when the leader takes the message, and
    /// wins over `properties.deliver_at_ms`.
    pub delay_level: Option<u32>,
    /// Of a half: so long its producer wants to be left alone before it is asked for the outcome.
    pub first_check_after_s: u64,
    pub body_encoding: BodyEncoding,
    pub properties: MessageProperties,
    pub body: Bytes,
}

impl Message {
    /// One that says nothing of itself but this.
    pub fn new(topic: TopicName, id: String, body: Bytes) -> Self {
        Self {
            topic,
            id,
            message_type: MessageType::Normal,
            queue: None,
            born_at: None,
            delay_level: None,
            first_check_after_s: 0,
            body_encoding: BodyEncoding::Identity,
            properties: MessageProperties::default(),
            body,
        }
    }
}

/// What the producer said about a message besides its body.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageProperties {
    /// Text without control characters. Anything else belongs in `headers`.
    pub user: BTreeMap<String, String>,
    pub tag: Option<String>,
    pub keys: Vec<String>,
    pub message_group: Option<String>,
    pub trace_context: Option<String>,
    /// Empty where nobody knows.
    pub born_host: String,
    /// Of a delayed message: not visible before.
    pub deliver_at_ms: Option<u64>,
    pub priority: Option<i32>,
    pub lite_topic: Option<String>,
    pub headers: Vec<Header>,
    /// The message has no body, as opposed to an empty one. [`Message::body`] is empty then.
    pub is_body_null: bool,
}

/// What becomes of a message; a topic takes one type. The numbers are RocketMQ's
/// (`apache.rocketmq.v2.MessageType`) and stored in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum MessageType {
    Normal = 1,
    Fifo = 2,
    Delay = 3,
    Transaction = 4,
    Lite = 5,
    Priority = 6,
}

impl MessageType {
    /// What the route of a topic of type MIXED lists, as in RocketMQ. It takes messages with a priority too.
    pub const OF_MIXED_TOPICS: [Self; 4] = [Self::Normal, Self::Fifo, Self::Delay, Self::Transaction];

    pub const fn number(self) -> u8 {
        self as u8
    }

    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Normal,
            2 => Self::Fifo,
            3 => Self::Delay,
            4 => Self::Transaction,
            5 => Self::Lite,
            6 => Self::Priority,
            _ => return None,
        })
    }

    /// Whether a topic of this type may also take the delayed and half messages of RocketMQ 4 producers.
    pub fn may_mix(self, level: FeatureLevel) -> bool {
        self == Self::Normal || (self != Self::Lite && level >= features::MIXED_TYPED_TOPICS)
    }

    /// As RocketMQ writes it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Normal => "NORMAL",
            Self::Fifo => "FIFO",
            Self::Delay => "DELAY",
            Self::Transaction => "TRANSACTION",
            Self::Lite => "LITE",
            Self::Priority => "PRIORITY",
        }
    }
}

/// How the producer encoded the body; stored and delivered as it came. The numbers are RocketMQ's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum BodyEncoding {
    Identity = 1,
    Gzip = 2,
}

impl BodyEncoding {
    pub const fn number(self) -> u8 {
        self as u8
    }

    pub const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Identity,
            2 => Self::Gzip,
            _ => return None,
        })
    }
}
