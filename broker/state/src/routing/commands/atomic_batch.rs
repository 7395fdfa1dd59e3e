//! `StoreBatch`: messages of one or more topics, all stored by this entry or none.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 12 | 4 | count of topics |
//! | 16 | 8 each | topic u32, and for a topic with order the generation u32 by which its messages were placed, else 0 |
//! | … | 4 | count of messages |
//! | … | … | that many message records, one after the other (see [`message`](crate::message::record)) |
//!
//! Each record names its topic, which is one of those above; the messages stand in the order in which
//! their producer gave them.

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::header::{Body, CommandError, HEADER_BYTES, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count, put_list};
use crate::message::append::AppendedMessage;
use crate::message::record::{RECORD_HEADER_BYTES, ToRecord};
use crate::names::{Generation, TopicId};

const TOPIC_BYTES: usize = 8;

/// A topic of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchTopic {
    pub topic: TopicId,
    pub generation: Generation,
}

#[derive(Debug, Clone, PartialEq)]
pub struct StoreBatch {
    pub topics: Vec<BatchTopic>,
    pub messages: Vec<(TopicId, AppendedMessage)>,
}

/// Length of the command [`encode_batch`] makes.
pub fn encoded_batch_bytes(topics: usize, messages: &[(TopicId, impl ToRecord)]) -> usize {
    let records = messages.iter().map(|(_, message)| message.record().bytes()).sum::<usize>();
    HEADER_BYTES + 4 + topics * TOPIC_BYTES + 4 + records
}

/// Encodes the command that stores `messages`; each body is copied once.
pub fn encode_batch(
    stamped_at: UnixMillis,
    topics: &[BatchTopic],
    messages: &[(TopicId, impl ToRecord)],
) -> Bytes {
    let bytes = encoded_batch_bytes(topics.len(), messages);
    let mut out = BytesMut::with_capacity(bytes);
    put_header(&mut out, Kind::StoreBatch, stamped_at);
    put_list(&mut out, topics, |out, topic| Encoded::put(topic, out));
    put_count(&mut out, messages.len());
    for (topic, message) in messages {
        message.record().put(&mut out, *topic);
    }
    assert_eq!(out.len(), bytes, "batch command length");
    out.freeze()
}

encoded_fields!(BatchTopic { topic, generation });

impl Body for StoreBatch {
    fn put(&self, out: &mut BytesMut) {
        Encoded::put(&self.topics, out);
        put_count(out, self.messages.len());
        for (_, message) in &self.messages {
            assert_eq!(out.len(), message.record_at as usize, "record position");
            out.put_slice(&message.record);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let topics: Vec<BatchTopic> = Encoded::read(reader, "topics of a batch")?;
        let count = reader.count(RECORD_HEADER_BYTES, "message count")?;
        let mut messages = Vec::with_capacity(count);
        for _ in 0..count {
            let is_listed = |of: TopicId| topics.iter().any(|listed| listed.topic == of);
            messages.push(AppendedMessage::read_of(reader, is_listed)?);
        }
        Ok(Self { topics, messages })
    }
}
