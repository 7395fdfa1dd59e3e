//! A batch record that was decompressed and indexed, so that its messages can be read one by one.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{BodyEncoding, MessageProperties, MessageType};
use ledgermq_common::{GroupId, QueueId, QueueOffset};
use ledgermq_records::{Batch, Codec, OpenBatch, Origin, Record};

use crate::encoding::header::MessageRecordError;
use crate::kernel::key_index::SearchKey;
use crate::message::batch_record::BatchRecord;
use crate::message::record::{Addresses, StoredMessage, tag_code};
use crate::names::{OrderKey, TopicId};

/// It holds no bytes of the log, so a cache of these keeps no segment on the disk.
pub struct OpenedBatch {
    pub topic: TopicId,
    pub queue: QueueId,
    origin: Origin,
    shared: MessageProperties,
    records: OpenBatch,
}

impl std::fmt::Debug for OpenedBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenedBatch")
            .field("topic", &self.topic)
            .field("queue", &self.queue)
            .finish_non_exhaustive()
    }
}

fn undecodable(error: impl std::fmt::Display) -> MessageRecordError {
    MessageRecordError::Payload { reason: error.to_string() }
}

impl BatchRecord {
    pub fn open(&self) -> Result<OpenedBatch, MessageRecordError> {
        let records = match self.batch.header().codec {
            Codec::None => Batch::parse(self.batch.bytes().to_vec().into()).and_then(|copy| copy.open()),
            _ => self.batch.open(),
        };
        Ok(OpenedBatch {
            topic: self.topic,
            queue: self.queue,
            origin: self.origin,
            shared: self.shared_properties()?,
            records: records.map_err(undecodable)?,
        })
    }
}

impl OpenedBatch {
    pub fn count(&self) -> u32 {
        self.records.len() as u32
    }

    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes()
    }

    pub fn record(&self, position: u32) -> Option<Record<'_>> {
        self.records.record(position as usize)
    }

    /// The length of the key, value and headers of the message at `position`.
    pub fn message_bytes(&self, position: u32) -> usize {
        let Some(Record { key, value, headers, .. }) = self.record(position) else { return 0 };
        let parts = headers.as_bytes().flat_map(|(name, value)| [Some(name), value]).chain([key, value]);
        parts.flatten().map(<[u8]>::len).sum()
    }

    /// The message at `position`, which has `offset` in its queue. Its store time stands in for a missing timestamp.
    pub fn message(
        &self,
        position: u32,
        group: GroupId,
        offset: u64,
        stored_at: UnixMillis,
    ) -> Option<StoredMessage> {
        let parts = self.records.message(position as usize, self.origin)?;
        let mut properties = parts.properties;
        properties.born_host.clone_from(&self.shared.born_host);
        properties.user.extend(self.shared.user.iter().map(|(name, value)| (name.clone(), value.clone())));
        let place = PlaceId { group, topic: self.topic, queue: self.queue, offset: QueueOffset(offset) };
        let is_fifo = self.origin == Origin::Messages { is_fifo: true };
        Some(StoredMessage {
            topic: self.topic,
            queue: self.queue,
            id: parts.id.unwrap_or_else(|| place.to_string()),
            message_type: if is_fifo { MessageType::Fifo } else { MessageType::Normal },
            body_encoding: BodyEncoding::Identity,
            born_at: parts.born_at.unwrap_or(stored_at),
            tag_code: properties.tag.as_deref().map_or(0, tag_code),
            properties,
            body: parts.body,
            dead_letter: None,
            addresses: Addresses::default(),
        })
    }

    /// What a FIFO consumer group keeps in order: the message group, or the key of a record that a client built.
    pub fn order_key(&self, position: u32) -> Option<OrderKey> {
        let key = self.record(position)?.key.filter(|_| self.origin != Origin::Messages { is_fifo: false });
        Some(OrderKey::of(key.map(String::from_utf8_lossy).as_deref()))
    }

    /// The positions of the messages that have this id of their own, or this key.
    pub fn positions_of(&self, key: SearchKey<'_>) -> impl Iterator<Item = u32> {
        (0..).zip(self.records.records()).filter_map(move |(position, record)| {
            let is_match = match key {
                SearchKey::MessageId(id) => record.id() == Some(id),
                SearchKey::Key(key) => record.keys(self.origin).any(|own| own == key),
            };
            is_match.then_some(position)
        })
    }
}

/// The id of a message whose producer gave it none: 34 hex digits, as RocketMQ's ids have, that name its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlaceId {
    pub group: GroupId,
    pub topic: TopicId,
    pub queue: QueueId,
    pub offset: QueueOffset,
}

impl PlaceId {
    const PREFIX: &str = "4B";

    pub fn parse(id: &str) -> Option<Self> {
        let digits = id.strip_prefix(Self::PREFIX).filter(|digits| digits.len() == 32)?;
        let number = u128::from_str_radix(digits, 16).ok()?;
        let place = Self {
            group: GroupId((number >> 104) as u32),
            topic: TopicId((number >> 72) as u32),
            queue: QueueId(u32::from((number >> 56) as u16)),
            offset: QueueOffset(number as u64 & (u64::MAX >> 8)),
        };
        (place.to_string() == id).then_some(place)
    }
}

impl std::fmt::Display for PlaceId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (group, topic) = (self.group.get() & 0xFF_FFFF, self.topic.get());
        write!(f, "{}{group:06X}{topic:08X}{:04X}{:014X}", Self::PREFIX, self.queue.get(), self.offset.get())
    }
}
