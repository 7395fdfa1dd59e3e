//! Topics, and the offsets that their queues hold.

use std::ops::Range;

use bytes::BytesMut;
use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::message::MessageType;

use super::Kernel;
use super::commands::naming::{CreateTopic, TopicSettings, UpdateTopic};
use super::lite::is_lite;
use super::refusal::Refusal;
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::record::{OwnedKeys, Record};
use crate::encoding::record_keys::{RecordKey, kinds};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::index::consume_queue::QueueKey;
use crate::names::TopicId;

/// The result of a command that creates or changes a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicResult {
    pub id: TopicId,
    pub created: bool,
}

/// A message to one queue rewrites the record of this many; a topic has so many fewer records.
pub(crate) const QUEUES_PER_RECORD: usize = 64;

/// The messages a queue has: `min..max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueueRange {
    pub min: u64,
    pub max: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) settings: TopicSettings,
    pub(crate) created_at: UnixMillis,
    pub(crate) queues: Vec<QueueRange>,
}

/// A topic without its queues, which change with every message.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TopicRecord {
    name: String,
    settings: TopicSettings,
    created_at: UnixMillis,
}

encoded_fields!(TopicRecord { name, settings, created_at });

impl Topic {
    /// For a record that comes before the other one of its topic.
    fn empty() -> Self {
        let settings = TopicSettings::normal(0);
        Self { name: String::new(), settings, created_at: UnixMillis(0), queues: Vec::new() }
    }
}

impl Record for kinds::Topic {
    type Owner = Kernel;
    type Value = TopicRecord;
    const IS_LARGE: bool = true;

    fn get(kernel: &Kernel, id: TopicId) -> Option<TopicRecord> {
        let Topic { name, settings, created_at, .. } = kernel.topics.get(&id)?;
        Some(TopicRecord { name: name.clone(), settings: *settings, created_at: *created_at })
    }

    fn share(kernel: &Kernel, copy: &mut Kernel) {
        copy.topics = kernel.topics.clone();
    }

    fn owned_keys(kernel: &Kernel) -> Option<OwnedKeys<TopicId>> {
        Some(Box::new(kernel.topics.clone().into_keys()))
    }

    fn keys(kernel: &Kernel) -> impl Iterator<Item = TopicId> {
        kernel.topics.keys().copied()
    }

    fn load(kernel: &mut Kernel, id: TopicId, record: TopicRecord) -> bool {
        let TopicRecord { name, settings, created_at } = record;
        kernel.topic_names.insert(name.clone(), id);
        let topic = kernel.topics.get_or_insert_with(id, Topic::empty);
        *topic = Topic { name, settings, created_at, queues: std::mem::take(&mut topic.queues) };
        true
    }
}

impl Encoded for QueueRange {
    fn put(&self, out: &mut BytesMut) {
        (self.min, self.max).put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let (min, max): (u64, u64) = Encoded::read(reader, field)?;
        if min > max { Err(reader.malformed(field)) } else { Ok(Self { min, max }) }
    }
}

impl RecordKey {
    pub(crate) fn queues_of(topic: TopicId, queue: u32) -> Self {
        Self::Queues((topic, queue / QUEUES_PER_RECORD as u32))
    }
}

/// The ranges of [`QUEUES_PER_RECORD`] queues, by the number of their block; fewer in the last one.
impl Record for kinds::Queues {
    type Owner = Kernel;
    type Value = Vec<QueueRange>;
    const IS_LARGE: bool = true;

    /// The table is that of the topics.
    fn owned_keys(kernel: &Kernel) -> Option<OwnedKeys<Self::Key>> {
        let topics = kernel.topics.clone();
        Some(Box::new(topics.clone().into_keys().flat_map(move |id| {
            let queues = topics.get(&id).map_or(0, |topic| topic.queues.len());
            (0..queues.div_ceil(QUEUES_PER_RECORD) as u32).map(move |block| (id, block))
        })))
    }

    fn get(kernel: &Kernel, (id, block): Self::Key) -> Option<Vec<QueueRange>> {
        let queues = &kernel.topics.get(&id)?.queues;
        queues.chunks(QUEUES_PER_RECORD).nth(block as usize).map(<[QueueRange]>::to_vec)
    }

    fn keys(kernel: &Kernel) -> impl Iterator<Item = Self::Key> {
        kernel.topics.iter().flat_map(|(&id, topic)| {
            let blocks = topic.queues.len().div_ceil(QUEUES_PER_RECORD) as u32;
            (0..blocks).map(move |block| (id, block))
        })
    }

    fn load(kernel: &mut Kernel, (id, block): Self::Key, ranges: Vec<QueueRange>) -> bool {
        let start = block as usize * QUEUES_PER_RECORD;
        if start > TOPIC_QUEUES_MAX as usize {
            return false;
        }
        let queues = &mut kernel.topics.get_or_insert_with(id, Topic::empty).queues;
        let end = start + ranges.len();
        if queues.len() < end {
            queues.resize(end, QueueRange::default());
        }
        queues[start..end].copy_from_slice(&ranges);
        true
    }
}

impl Kernel {
    pub(crate) fn create_topic(&mut self, command: CreateTopic) -> Result<TopicResult, Refusal> {
        if let Some(&id) = self.topic_names.get(&command.name) {
            return Ok(TopicResult { id, created: false });
        }
        check_queues(command.settings.queues)?;
        let id = TopicId(self.scalars.next_topic);
        self.scalars.next_topic += 1;
        self.topic_names.insert(command.name.clone(), id);
        self.topics.insert(
            id,
            Topic {
                name: command.name,
                settings: command.settings,
                created_at: self.scalars.now,
                queues: vec![QueueRange::default(); command.settings.queues as usize],
            },
        );
        self.mark_topic_dirty(id, command.settings.queues);
        Ok(TopicResult { id, created: true })
    }

    /// Returns the topic and its added queues.
    pub(crate) fn update_topic(
        &mut self,
        command: UpdateTopic,
        has_generations: impl Fn(TopicId) -> bool,
    ) -> Result<(TopicId, Range<u32>), Refusal> {
        check_queues(command.settings.queues)?;
        let &id = self.topic_names.get(&command.name).ok_or(Refusal::TopicUnknown)?;
        let topic = self.topics.get_mut(&id).ok_or(Refusal::TopicUnknown)?;
        if command.settings.queues < topic.settings.queues {
            return Err(Refusal::QueuesCannotShrink);
        }
        // Lite topics are placed by the number of queues, too.
        let is_placed = |of: MessageType| matches!(of, MessageType::Fifo | MessageType::Lite);
        if command.settings.queues != topic.settings.queues
            && (is_placed(topic.settings.message_type) || is_placed(command.settings.message_type))
        {
            return Err(Refusal::QueuesOfOrderedTopic);
        }
        if command.settings.message_type != topic.settings.message_type && has_generations(id) {
            return Err(Refusal::QueuesOfOrderedTopic);
        }
        let added = topic.settings.queues..command.settings.queues;
        topic.settings = command.settings;
        topic.queues.resize(command.settings.queues as usize, QueueRange::default());
        if !added.is_empty() {
            self.note_growth(id);
        }
        if !command.settings.message_type.may_mix(self.feature_level()) {
            self.mark_mixed(id, false);
        }
        self.mark_topic_dirty(id, command.settings.queues);
        Ok((id, added))
    }

    pub(crate) fn mark_topic_dirty(&mut self, id: TopicId, queues: u32) {
        self.dirty.insert(RecordKey::Topic(id));
        self.note_route_change(id);
        let blocks = queues.div_ceil(QUEUES_PER_RECORD as u32);
        self.dirty.extend((0..blocks).map(|block| RecordKey::Queues((id, block))));
    }
}

pub(crate) fn check_queues(queues: u32) -> Result<(), Refusal> {
    if (1..=TOPIC_QUEUES_MAX).contains(&queues) { Ok(()) } else { Err(Refusal::QueueCount) }
}

impl Kernel {
    /// Removes the kernel's part of a topic. The caller tells the features.
    pub(crate) fn remove_topic(&mut self, name: &str) -> Option<TopicId> {
        let id = self.topic_names.remove(name)?;
        self.note_route_change(id);
        let topic = self.topics.remove(&id).expect("a named topic exists");
        self.mark_topic_dirty(id, topic.settings.queues);
        self.drop_retention_of(id);
        self.drop_late_references(id);
        self.drop_lite_queues(id);
        self.drop_history_ends(id);
        self.drop_time_caps(id);
        self.set_topic_config(id, Default::default());
        self.mark_mixed(id, false);
        Some(id)
    }

    /// Raises the minimum of a queue, and returns the offsets that this deletes.
    pub(crate) fn delete_messages(&mut self, topic: TopicId, queue: u32, min: u64) -> Option<Range<u64>> {
        let range = match is_lite(queue) {
            true => &mut self.lite.topics.get_mut(&(topic, queue))?.range,
            false => self.topics.get_mut(&topic)?.queues.get_mut(queue as usize)?,
        };
        let deleted = Some(range.min..min.min(range.max)).filter(|deleted| !deleted.is_empty())?;
        range.min = deleted.end;
        self.dirty.insert(match is_lite(queue) {
            true => RecordKey::LiteTopic((topic, queue)),
            false => RecordKey::queues_of(topic, queue),
        });
        self.release_references(topic, queue, deleted.end);
        Some(deleted)
    }

    /// The messages a queue has, that of a lite topic included.
    pub(crate) fn range(&self, topic: TopicId, queue: u32) -> Option<QueueRange> {
        if is_lite(queue) {
            return self.lite.range(topic, queue);
        }
        self.topics.get(&topic)?.queues.get(queue as usize).copied()
    }

    /// The messages of every queue, those of lite topics included.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = (QueueKey, QueueRange)> {
        let of_topics = self.topics.iter().flat_map(|(&topic, of)| {
            (0u32..).zip(&of.queues).map(move |(queue, &range)| (QueueKey::new(topic, QueueId(queue)), range))
        });
        let lite = self.lite.topics.iter();
        of_topics.chain(lite.map(|(&(topic, queue), of)| (QueueKey::new(topic, QueueId(queue)), of.range)))
    }
}
