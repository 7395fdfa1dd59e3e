//! A batch of messages of several topics: stored whole by its entry, or not at all.
//!
//! | What the state says | Answer | Stored |
//! |---|---|---|
//! | every id is in the message-id window | the first places: a repeat | nothing |
//! | some ids are, others are not | how many, and the first of them | nothing |
//! | a topic or queue is unknown, or a topic is placed by another generation now | refused | nothing |
//! | the same id twice in one topic | refused as malformed: the edge lets none through | nothing |
//! | anything else | a place for each message | all |
//!
//! A part that is stored already cannot be made part of this entry. Storing the rest would tear apart
//! what the producer wanted to appear together, so it is told instead. The ids of a batch enter the
//! window together and are too old together; only a window that is full of newer ids lets go of them one
//! by one, and a repeat that comes so late is refused rather than stored twice.

use std::collections::BTreeSet;

use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Routing;
use super::commands::atomic_batch::StoreBatch;
use crate::defects::{self, Defect};
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::append::StoredAt;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::window::{WindowEntry, WindowKey};
use crate::message::append::AppendedMessage;
use crate::names::TopicId;

impl Routing {
    pub(crate) fn store_batch(
        &mut self,
        kernel: &mut Kernel,
        command: &StoreBatch,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Result<Vec<StoredAt>, BatchPartlyStored>, Refusal> {
        let mut keys = Vec::with_capacity(command.messages.len());
        let mut known = Vec::new();
        let mut first_known = None;
        for ((topic, message), at) in command.messages.iter().zip(0u32..) {
            let key = WindowKey::new(kernel.feature_level(), *topic, message);
            if let Some(first) = kernel.window.find(key) {
                first_known.get_or_insert(at);
                known.push(StoredAt {
                    queue: QueueId(first.queue),
                    offset: QueueOffset(first.offset),
                    stored_at: first.stored_at,
                    repeated: true,
                });
            }
            keys.push(key);
        }
        if keys.iter().map(|key| key.id()).collect::<BTreeSet<_>>().len() < keys.len() {
            return Err(Refusal::Malformed);
        }
        if known.len() == keys.len() {
            return Ok(Ok(known));
        }
        if let Some(first) = first_known.filter(|_| !defects::is_active(Defect::BatchInPart)) {
            let stored = u32::try_from(known.len()).unwrap_or(u32::MAX);
            return Ok(Err(BatchPartlyStored { stored, first }));
        }
        self.check_batch(kernel, command)?;
        let stored_max = if defects::is_active(Defect::BatchCutShort) { keys.len() - 1 } else { keys.len() };
        let places = command.messages.iter().zip(keys).enumerate();
        let places = places.map(|(at, ((topic, message), key))| {
            if at > 0 && at >= stored_max {
                return self.only_answered(kernel, *topic, message);
            }
            self.store_new(kernel, *topic, message, key, payload_at, effects)
        });
        places.collect::<Result<_, _>>().map(Ok)
    }

    /// Only in a broken build: the place a message would have.
    fn only_answered(
        &self,
        kernel: &Kernel,
        topic: TopicId,
        message: &AppendedMessage,
    ) -> Result<StoredAt, Refusal> {
        let queue = message.queue;
        let range = kernel.range(topic, queue.get()).ok_or(Refusal::QueueUnknown)?;
        let stored_at = kernel.scalars.now;
        Ok(StoredAt { queue, offset: QueueOffset(range.max), stored_at, repeated: false })
    }

    /// What would keep any message of the batch from being stored, found before one is.
    fn check_batch(&self, kernel: &Kernel, command: &StoreBatch) -> Result<(), Refusal> {
        for of in &command.topics {
            if !kernel.topics.contains_key(&of.topic) {
                return Err(Refusal::TopicUnknown);
            }
            if self.open_generation_of(of.topic) != Some(of.generation) {
                return Err(Refusal::GenerationEnded);
            }
        }
        for (topic, message) in &command.messages {
            let topic = kernel.topics.get(topic).ok_or(Refusal::TopicUnknown)?;
            if message.queue.get() as usize >= topic.queues.len() {
                return Err(Refusal::QueueUnknown);
            }
        }
        Ok(())
    }

    fn store_new(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        message: &AppendedMessage,
        key: WindowKey,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<StoredAt, Refusal> {
        let stored_at = kernel.scalars.now;
        let physical = payload_at
            .checked_add(u64::from(message.record_at))
            .expect("an entry lies inside the CommitLog's range of offsets");
        let record_bytes = u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
        let entry = IndexEntry::single(physical, record_bytes, message.tag_code, stored_at);
        let queue = message.queue;
        if defects::is_active(Defect::BatchInPart)
            && let Some(first) = kernel.window.find(key)
        {
            let (queue, offset) = (QueueId(first.queue), QueueOffset(first.offset));
            return Ok(StoredAt { queue, offset, stored_at: first.stored_at, repeated: true });
        }
        let offset = kernel.make_visible(topic, queue, entry, effects).ok_or(Refusal::QueueUnknown)?;
        kernel.window.insert(WindowEntry {
            key: key.get(),
            queue: queue.get(),
            offset: offset.get(),
            stored_at,
        });
        kernel.keys.add(topic, &message.id, message.properties(), physical, record_bytes);
        Ok(StoredAt { queue, offset, stored_at, repeated: false })
    }
}

/// A batch that cannot be one entry any more: other entries stored a part of it. Nothing was stored now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchPartlyStored {
    pub stored: u32,
    /// Position in the batch.
    pub first: u32,
}
