//! Commands by which a topic grows, and the one that stores messages by a generation of it.
//!
//! | Kind | Body |
//! |---|---|
//! | `JoinTopic` | as `CreateTopic`, then the generation u32 and the layout that the other broker groups go by |
//! | `PrepareGeneration` | topic u32, new generation u32, queues in this broker group u32, the layout before, the new layout |
//! | `CloseGeneration` | topic u32, the generation that ends u32 |
//! | `OpenGeneration` | topic u32, the generation that begins u32 |
//! | `HandOverSends` | a list of keys u64, whether they are taken back u8 |
//! | `AppendInOrder` | generation u32, then as `AppendMessages` |
//!
//! A layout is a list of (broker group text, queues u32), by name.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::QueueLayout;
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::encoded_fields;
use crate::encoding::header::{Body, CommandError, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};
use crate::kernel::commands::naming::CreateTopic;
use crate::message::append::{AppendMessages, encoded_append_bytes};
use crate::message::record::ToRecord;
use crate::names::{Generation, TopicId};

/// Creates a topic that other broker groups have. It never exists here without the layout that leaves this
/// group out, or an edge would place sends by all groups that have the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinTopic {
    pub create: CreateTopic,
    pub generation: Generation,
    pub layout: Arc<QueueLayout>,
}

/// Gives the broker group the queues of the next generation; nothing is placed by it yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrepareGeneration {
    pub topic: TopicId,
    pub generation: Generation,
    /// In this broker group, as the layout says too.
    pub queues: u32,
    /// By what sends are placed until the next generation opens.
    pub former: Arc<QueueLayout>,
    pub layout: Arc<QueueLayout>,
}

/// Ends a generation: nothing more is stored by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CloseGeneration {
    pub topic: TopicId,
    pub generation: Generation,
}

/// Begins the generation that was prepared. Its predecessor is closed in every broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenGeneration {
    pub topic: TopicId,
    pub generation: Generation,
}

/// Another broker group is about to store these sends, so this one must not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandOverSends {
    /// From [`HandOverSends::key_of_message`] and [`HandOverSends::key_of_batch`].
    pub keys: Vec<u64>,
    /// The reverse: this broker group may store them again.
    pub is_taken_back: bool,
}

/// Stores messages that were placed by a generation.
#[derive(Debug, Clone, PartialEq)]
pub struct AppendInOrder {
    pub generation: Generation,
    pub append: AppendMessages,
}

const GENERATION_BYTES: usize = 4;

/// Length of the command [`encode_append_in_order`] makes.
pub fn encoded_append_in_order_bytes(messages: &[impl ToRecord]) -> usize {
    encoded_append_bytes(messages) + GENERATION_BYTES
}

/// Encodes the command that stores `messages`; each body is copied once.
pub fn encode_append_in_order(
    stamped_at: UnixMillis,
    topic: TopicId,
    generation: Generation,
    messages: &[impl ToRecord],
) -> Bytes {
    let bytes = encoded_append_in_order_bytes(messages);
    let mut out = BytesMut::with_capacity(bytes);
    put_header(&mut out, Kind::AppendInOrder, stamped_at);
    out.put_u32_le(generation.get());
    out.put_u32_le(topic.get());
    put_count(&mut out, messages.len());
    for message in messages {
        message.record().put(&mut out, topic);
    }
    assert_eq!(out.len(), bytes, "append command length");
    out.freeze()
}

encoded_fields!(JoinTopic { create, generation, layout });
encoded_fields!(PrepareGeneration { topic, generation, queues, former, layout });
encoded_fields!(CloseGeneration { topic, generation });
encoded_fields!(OpenGeneration { topic, generation });
encoded_fields!(HandOverSends { keys, is_taken_back });

impl Body for AppendInOrder {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.generation.get());
        self.append.put(out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let generation = Generation(reader.u32("generation")?);
        Ok(Self { generation, append: AppendMessages::read(reader)? })
    }
}
