//! Appending messages to queues.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};

use super::Kernel;
use super::effects::Effects;
use super::refusal::Refusal;
use super::window::{WindowEntry, WindowKey};
use crate::defects::{self, Defect};
use crate::encoding::record_keys::RecordKey;
use crate::index::consume_queue::QueueKey;
use crate::index::consume_queue::span::IndexEntry;
use crate::message::append::AppendMessages;
use crate::names::TopicId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredAt {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub stored_at: UnixMillis,
    /// The message id was stored before; this is where, and nothing was stored now.
    pub repeated: bool,
}

impl Kernel {
    /// Stores the messages that the deduplication window does not have. `is_ignored` serves an injected defect.
    pub(crate) fn append(
        &mut self,
        command: &AppendMessages,
        payload_at: PhysicalOffset,
        is_ignored: impl Fn(&WindowEntry) -> bool,
        effects: &mut Effects,
    ) -> Result<Vec<StoredAt>, Refusal> {
        let level = self.feature_level();
        let topic = self.topics.get_mut(&command.topic).ok_or(Refusal::TopicUnknown)?;
        let queues = topic.queues.len();
        if command.messages.iter().any(|message| message.queue.get() as usize >= queues) {
            return Err(Refusal::QueueUnknown);
        }
        let stored_at = self.scalars.now;
        let mut stored = Vec::with_capacity(command.messages.len());
        let keys: Vec<_> =
            command.messages.iter().map(|message| WindowKey::new(level, command.topic, message)).collect();
        self.window.prefetch(&keys);
        let mut marked = None;
        for (message, key) in command.messages.iter().zip(keys) {
            if let Some(first) = self.window.find(key).filter(|first| !is_ignored(first)) {
                stored.push(StoredAt {
                    queue: QueueId(first.queue),
                    offset: QueueOffset(first.offset),
                    stored_at: first.stored_at,
                    repeated: true,
                });
                if defects::is_active(Defect::OffsetOfRepeat)
                    && let Some(range) = topic.queues.get_mut(first.queue as usize)
                {
                    range.max += 1;
                }
                continue;
            }
            let queue = message.queue;
            let range = topic.queues.get_mut(queue.get() as usize).ok_or(Refusal::QueueUnknown)?;
            let offset = range.max;
            range.max += 1;
            let physical = payload_at
                .checked_add(u64::from(message.record_at))
                .expect("an entry lies inside the CommitLog's range of offsets");
            let record_bytes =
                u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
            self.index.push(
                QueueKey::new(command.topic, queue),
                offset,
                IndexEntry::single(physical, record_bytes, message.tag_code, stored_at),
            );
            self.window.insert(WindowEntry { key: key.get(), queue: queue.get(), offset, stored_at });
            self.keys.add(command.topic, &message.id, message.properties(), physical, record_bytes);
            if marked.replace(queue) != Some(queue) {
                self.dirty.insert(RecordKey::queues_of(command.topic, queue.get()));
                effects.arrived.insert((command.topic, queue));
            }
            stored.push(StoredAt { queue, offset: QueueOffset(offset), stored_at, repeated: false });
        }
        Ok(stored)
    }

    /// Appends to a queue what lies in the log already; the topic may be gone.
    pub(crate) fn make_visible(
        &mut self,
        topic: TopicId,
        queue: QueueId,
        entry: IndexEntry,
        effects: &mut Effects,
    ) -> Option<QueueOffset> {
        let range = self.topics.get_mut(&topic)?.queues.get_mut(queue.get() as usize)?;
        let offset = range.max;
        range.max += 1;
        self.index.push(QueueKey::new(topic, queue), offset, entry);
        self.note_reference(topic, queue, offset, entry.physical);
        self.dirty.insert(RecordKey::queues_of(topic, queue.get()));
        effects.arrived.insert((topic, queue));
        Some(QueueOffset(offset))
    }
}
