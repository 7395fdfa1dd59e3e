//! The generations of topics with order: by which list of queues sends are placed, where earlier lists
//! end, and how far each consumer group has drained them.
//!
//! | Step, an entry in each broker group | What changes |
//! |---|---|
//! | prepare | the queues of the next generation exist, empty |
//! | close | the present generation has an end in every queue; no send is stored until the next opens |
//! | open | sends placed by the next generation are stored |
//! | hold | one consumer group may receive what lies behind the ends, except for the listed message groups |
//! | drain | one consumer group may receive what lies behind the ends of one generation |
//!
//! Invariants, enforced here whatever a driver proposes:
//! - a message is stored under the generation it was placed by, or not at all; one that is in the
//!   message-id window gets its first answer under any generation;
//! - the ends of a generation never change, and those of a later one are not before them;
//! - a consumer group with order gets nothing behind the ends of a generation it has not drained, unless a hold
//!   says that it has consumed all earlier messages of that message group;
//! - every step may be proposed again, late or twice, and then does nothing.
//!
//! A topic that never grew has no record: it is in generation 0, all of whose queues count. A topic without
//! order has one only where the broker group joined it later, and stays in generation 0.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a step out of its order | refused |
//! | a step of a generation that was opened before | answered as done |
//! | another layout for the generation under preparation | refused: the first one is what all broker groups get |
//! | a drain or hold asked before a reset of the consumer group | not recorded: the answers are older than the reset |

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::{PhysicalOffset, QueueLayout};

use super::Routing;
use super::commands::generation::{
    AppendInOrder, CloseGeneration, JoinTopic, OpenGeneration, PrepareGeneration,
};
use crate::defects::{self, Defect};
use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::record::in_map;
use crate::encoding::record_keys::RecordKey;
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::kernel::Kernel;
use crate::kernel::append::StoredAt;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::{GENERATIONS_MAX, Refusal};
use crate::kernel::topics::{QueueRange, TopicResult, check_queues};
use crate::kernel::window::{WindowEntry, WindowKey};
use crate::message::append::AppendMessages;
use crate::names::{Generation, TopicId};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Generations {
    pub(crate) current: Generation,
    pub(crate) layout: Arc<QueueLayout>,
    pub(crate) next: Option<NextGeneration>,
    /// Oldest first.
    pub(crate) ended: Vec<EndedGeneration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NextGeneration {
    pub(crate) generation: Generation,
    pub(crate) layout: Arc<QueueLayout>,
    /// The present generation has ended here.
    pub(crate) is_closed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndedGeneration {
    pub(crate) generation: Generation,
    pub(crate) layout: Arc<QueueLayout>,
    pub(crate) ended_at: UnixMillis,
    /// By queue; a queue beyond them belongs to later generations only.
    pub(crate) ends: Vec<u64>,
}

encoded_fields!(Generations { current, layout, next, ended });
encoded_fields!(NextGeneration { generation, layout, is_closed });
encoded_fields!(EndedGeneration { generation, layout, ended_at, ends });

/// Whether there is one, u8, and then that.
impl Encoded for Option<NextGeneration> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        if let Some(next) = self {
            next.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.bool(field)?.then(|| Encoded::read(reader, field)).transpose()
    }
}

in_map! { Generations => Generations, Routing.generations }

impl Generations {
    /// The generation by which sends are stored now; `None` between a close and its open.
    pub(crate) fn open(&self) -> Option<Generation> {
        let is_closed = self.next.as_ref().is_some_and(|next| next.is_closed);
        (!is_closed).then_some(self.current)
    }
}

impl EndedGeneration {
    pub(crate) fn end_of(&self, queue: u32) -> u64 {
        self.ends.get(queue as usize).copied().unwrap_or(0)
    }
}

impl Routing {
    /// The generation by which sends to the topic are stored now.
    pub(crate) fn open_generation_of(&self, topic: TopicId) -> Option<Generation> {
        self.generations.get(&topic).map_or(Some(Generation(0)), Generations::open)
    }

    /// Only in a broken build: what an ended generation stored is not found again.
    fn misses(&self, topic: TopicId, stored: &WindowEntry) -> bool {
        defects::is_active(Defect::RepeatByNewGeneration)
            && self
                .generations
                .get(&topic)
                .and_then(|generations| generations.ended.last())
                .is_some_and(|ended| stored.offset < ended.end_of(stored.queue))
    }

    pub(crate) fn join_topic(
        &mut self,
        kernel: &mut Kernel,
        command: JoinTopic,
    ) -> Result<TopicResult, Refusal> {
        let JoinTopic { create, generation: current, layout } = command;
        let answer = kernel.create_topic(create)?;
        if let TopicResult { id, created: true } = answer {
            self.generations.insert(id, Generations { current, layout, next: None, ended: Vec::new() });
            kernel.dirty.insert(RecordKey::Generations(id));
        }
        Ok(answer)
    }

    /// Returns the present generation and the added queues.
    pub(crate) fn prepare_generation(
        &mut self,
        kernel: &mut Kernel,
        command: PrepareGeneration,
    ) -> Result<(Generation, Range<u32>), Refusal> {
        let PrepareGeneration { topic: id, generation, queues, former, layout } = command;
        let topic = kernel.topics.get_mut(&id).ok_or(Refusal::TopicUnknown)?;
        if topic.settings.message_type != MessageType::Fifo {
            return Err(Refusal::TopicWithoutOrder);
        }
        check_queues(queues)?;
        if generation == Generation(0) {
            return Err(Refusal::GenerationNotPrepared);
        }
        if let Some(generations) = self.generations.get(&id) {
            if generation <= generations.current {
                return Ok((generations.current, 0..0));
            }
            match &generations.next {
                Some(next) if next.generation == generation && next.layout == layout => {
                    return Ok((generations.current, 0..0));
                }
                Some(_) => return Err(Refusal::GenerationUnderWay),
                // It has only joined, and the others may have grown without it since.
                None if generations.ended.is_empty() => {}
                None if generation != generations.current.next() => {
                    return Err(Refusal::GenerationNotPrepared);
                }
                None => {}
            }
            if generations.ended.len() >= GENERATIONS_MAX {
                return Err(Refusal::TooManyGenerations);
            }
        }
        if queues < topic.settings.queues {
            return Err(Refusal::QueuesCannotShrink);
        }
        let added = topic.settings.queues..queues;
        topic.settings.queues = queues;
        topic.queues.resize(queues as usize, QueueRange::default());
        // A broker group that joins the topic later than generation 0 begins with the one before.
        let generations = self.generations.entry(id).or_insert_with(|| Generations {
            current: generation.before(),
            layout: Arc::clone(&former),
            next: None,
            ended: Vec::new(),
        });
        if generations.ended.is_empty() {
            (generations.current, generations.layout) = (generation.before(), former);
        }
        generations.next = Some(NextGeneration { generation, layout, is_closed: false });
        let current = generations.current;
        kernel.dirty.insert(RecordKey::Generations(id));
        kernel.mark_topic_dirty(id, queues);
        Ok((current, added))
    }

    pub(crate) fn close_generation(
        &mut self,
        kernel: &mut Kernel,
        command: CloseGeneration,
    ) -> Result<Generation, Refusal> {
        let CloseGeneration { topic: id, generation } = command;
        let topic = kernel.topics.get(&id).ok_or(Refusal::TopicUnknown)?;
        let generations = self.generations.get_mut(&id).ok_or(Refusal::GenerationNotPrepared)?;
        let current = generations.current;
        if generation < current {
            return Ok(current);
        }
        match &mut generations.next {
            Some(next) if generation == current => {
                if next.is_closed {
                    return Ok(current);
                }
                next.is_closed = true;
            }
            _ => return Err(Refusal::GenerationNotPrepared),
        }
        // One that holds nothing any more holds nobody up.
        let queues = &topic.queues;
        generations.ended.retain(|ended| {
            ended.ends.iter().zip(queues).any(|(end, range)| *end > range.min)
                || kernel.scalars.now.saturating_ms_since(ended.ended_at) <= WINDOW_MS
        });
        generations.ended.push(EndedGeneration {
            generation,
            layout: Arc::clone(&generations.layout),
            ended_at: kernel.scalars.now,
            ends: topic.queues.iter().map(|range| range.max).collect(),
        });
        kernel.dirty.insert(RecordKey::Generations(id));
        kernel.note_route_change(id);
        Ok(current)
    }

    pub(crate) fn open_generation(
        &mut self,
        kernel: &mut Kernel,
        command: OpenGeneration,
    ) -> Result<Generation, Refusal> {
        let OpenGeneration { topic: id, generation } = command;
        if !kernel.topics.contains_key(&id) {
            return Err(Refusal::TopicUnknown);
        }
        let generations = self.generations.get_mut(&id).ok_or(Refusal::GenerationNotPrepared)?;
        if generation <= generations.current {
            return Ok(generations.current);
        }
        match generations.next.take() {
            Some(next)
                if next.generation == generation
                    && (next.is_closed || defects::is_active(Defect::OpenBeforeClosed)) =>
            {
                generations.current = next.generation;
                generations.layout = next.layout;
            }
            next => {
                let refusal = match &next {
                    Some(next) if next.generation == generation => Refusal::GenerationNotClosed,
                    _ => Refusal::GenerationNotPrepared,
                };
                generations.next = next;
                return Err(refusal);
            }
        }
        kernel.dirty.insert(RecordKey::Generations(id));
        kernel.note_route_change(id);
        Ok(generation)
    }

    pub(crate) fn append_in_order(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendInOrder,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<StoredAt>, Refusal> {
        let AppendInOrder { generation, append } = command;
        self.check_generation(kernel, append, *generation)?;
        kernel.append(append, payload_at, |first| self.misses(append.topic, first), effects)
    }

    /// Refuses messages that were placed by another generation than the open one, unless they are
    /// stored already.
    fn check_generation(
        &self,
        kernel: &Kernel,
        append: &AppendMessages,
        generation: Generation,
    ) -> Result<(), Refusal> {
        if self.open_generation_of(append.topic) == Some(generation) || self.is_known(kernel, append) {
            return Ok(());
        }
        match kernel.topics.contains_key(&append.topic) {
            true => Err(Refusal::GenerationEnded),
            false => Err(Refusal::TopicUnknown),
        }
    }

    /// Whether every message of the command is in the message-id window.
    fn is_known(&self, kernel: &Kernel, append: &AppendMessages) -> bool {
        let level = kernel.feature_level();
        append
            .messages
            .iter()
            .all(|message| kernel.window.find(WindowKey::new(level, append.topic, message)).is_some())
    }

    pub(super) fn drop_generations(&mut self, kernel: &mut Kernel, topic: TopicId) {
        if self.generations.remove(&topic).is_some() {
            kernel.dirty.insert(RecordKey::Generations(topic));
        }
    }
}

/// A repeat of a send finds its first place for this long.
pub(super) const WINDOW_MS: u64 = ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;

impl Routing {
    /// `None` for a topic that never grew.
    pub(crate) fn generations_of(&self, topic: TopicId) -> Option<&Generations> {
        self.generations.get(&topic)
    }

    pub(crate) fn topics_with_ended_generations(&self) -> impl Iterator<Item = TopicId> {
        self.generations.iter().filter(|(_, of)| !of.ended.is_empty()).map(|(topic, _)| *topic)
    }

    /// To a topic with order it is a send placed by the first generation.
    pub(crate) fn append_unordered(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendMessages,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<StoredAt>, Refusal> {
        self.check_generation(kernel, command, Generation(0))?;
        kernel.append(command, payload_at, |first| self.misses(command.topic, first), effects)
    }
}
