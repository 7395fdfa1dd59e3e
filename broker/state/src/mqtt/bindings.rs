//! Binding topics, and keeping their streams in step with their queues.
//!
//! | Event | Streams |
//! |---|---|
//! | a topic is bound | one for each queue, which begins at the queue's present end |
//! | it gets more queues, or is created again | new ones, which begin at offset 0 |
//! | it is deleted | none. The binding stays, so that its subjects do not move to a topic with other permissions |
//! | it is unbound | they are closed at their ends, and stay until the sessions and shares have finished them |
//! | another broker group is recovered, and assigns offsets again | they are closed there, and new ones continue, in which no session has a cursor |
//!
//! A bind closes the streams of the default topic for that level in the same way. Only shares need that, because
//! other subscriptions always read the default topic.

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{
    Binding, Bindings, CLOSED_STREAMS_MAX, ClosedStream, STREAMS_MAX, Stream, StreamId,
};
use ledgermq_common::subjects::DEFAULT_TOPIC;

use super::Mqtt;
use super::commands::{BindTopic, SettleStreams, UnbindTopic};
use super::results::BindOutcome;
use super::shares::ShareGroups;
use crate::access::Access;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::time::Rewind;
use crate::names::TopicId;

impl BindTopic {
    /// The bindings after this command; `None` if it changes nothing.
    pub fn applied_to(&self, before: &Bindings, now: UnixMillis) -> Option<Bindings> {
        let known = before.topics.get(&self.topic);
        if known.is_none() && self.is_refresh {
            return None;
        }
        let mut last_stream = before.last_stream;
        let mut binding = known.cloned().unwrap_or(Binding { bound_at: now, ..Binding::default() });
        // A part with a lower topic number was described before the known one was created.
        let is_current = |stream: &Stream| {
            self.parts.iter().any(|part| part.group == stream.group && part.topic_id <= stream.topic_id)
        };
        binding.streams.retain(is_current);
        if binding.home_topic().is_none() {
            binding.publish_queues = 0;
        }
        for part in &self.parts {
            let mut present = binding.streams.iter().filter(|stream| stream.group == part.group).peekable();
            if present.peek().is_some_and(|stream| stream.topic_id != part.topic_id) {
                continue;
            }
            let is_in_home = part.group == self.home;
            let count = present.count();
            for (queue, end) in (0u32..).zip(&part.ends).skip(count) {
                last_stream += 1;
                binding.streams.push(Stream {
                    id: last_stream,
                    topic: self.topic.clone(),
                    group: part.group.clone(),
                    is_in_home,
                    topic_id: part.topic_id,
                    queue,
                    first: if known.is_some() { 0 } else { *end },
                });
            }
            if is_in_home && binding.publish_queues == 0 {
                binding.publish_queues = part.publish_queues;
            }
        }
        if known == Some(&binding) {
            return None;
        }
        let mut after = Bindings { last_stream, ..before.clone() };
        after.topics.insert(self.topic.clone(), binding);
        Some(after)
    }
}

impl Mqtt {
    pub(crate) fn bind_topic(
        &mut self,
        kernel: &mut Kernel,
        access: &mut Access,
        command: &BindTopic,
        effects: &mut Effects,
    ) -> BindOutcome {
        match command.applied_to(&self.bindings, kernel.scalars.now) {
            None => BindOutcome::Changed(false),
            Some(after) if after.streams().count().max(after.topics.len()) > STREAMS_MAX => BindOutcome::Full,
            Some(mut after) => {
                let before = &self.bindings.topics;
                if !before.contains_key(&command.topic) {
                    end_before_successors(&mut after, &command.topic);
                    if let Some(default) = before.get(DEFAULT_TOPIC)
                        && !self.shares.by_number.is_empty()
                    {
                        after.closed.extend(self.closed(kernel, default, &command.topic));
                    }
                    access.note_binding_change(kernel, effects);
                }
                self.set_bindings(kernel, after)
            }
        }
    }

    pub(crate) fn unbind_topic(
        &mut self,
        kernel: &mut Kernel,

        access: &mut Access,
        groups: &mut ShareGroups<'_>,
        command: &UnbindTopic,
        effects: &mut Effects,
    ) -> Result<BindOutcome, Refusal> {
        let mut after = Bindings::clone(&self.bindings);
        let Some(binding) = after.topics.remove(&command.topic) else {
            return Ok(BindOutcome::Changed(false));
        };
        after.closed.extend(self.closed(kernel, &binding, &command.topic));
        let answer = self.set_bindings(kernel, after);
        access.note_binding_change(kernel, effects);
        if answer != BindOutcome::Full && self.keeps_device_backlogs(kernel) {
            self.move_shares_to_default(kernel, groups, &command.topic, effects)?;
        }
        Ok(answer)
    }

    pub(crate) fn settle_streams(&mut self, kernel: &mut Kernel, command: &SettleStreams) -> BindOutcome {
        let mut after = Bindings::clone(&self.bindings);
        after.closed.retain(|closed| !command.finished.contains(closed));
        for closed in after.closed.iter_mut().filter(|closed| closed.end == ClosedStream::END_UNKNOWN) {
            closed.end = command.ends.get(&closed.stream.id).copied().unwrap_or(closed.end);
        }
        for (&id, &at) in &command.truncations {
            split_stream(&mut after, id, at, self.counters.last_share);
        }
        if after == *self.bindings { BindOutcome::Changed(false) } else { self.set_bindings(kernel, after) }
    }

    fn closed(&self, kernel: &Kernel, binding: &Binding, level: &str) -> Vec<ClosedStream> {
        if !self.keeps_device_backlogs(kernel) || self.sessions.by_epoch.is_empty() {
            return Vec::new();
        }
        let close = |stream: &Stream| {
            let end = if stream.is_in_home {
                kernel.range(TopicId(stream.topic_id), stream.queue)?.max
            } else {
                ClosedStream::END_UNKNOWN
            };
            let last_share = self.counters.last_share;
            (end > stream.first).then(|| ClosedStream {
                stream: stream.clone(),
                level: level.to_owned(),
                end,
                last_share,
            })
        };
        binding.streams.iter().filter_map(close).collect()
    }

    fn set_bindings(&mut self, kernel: &mut Kernel, bindings: Bindings) -> BindOutcome {
        if bindings.closed.len() > CLOSED_STREAMS_MAX {
            return BindOutcome::Full;
        }
        self.bindings = Arc::new(Bindings { version: kernel.applying_index.get(), ..bindings });
        kernel.dirty.insert(RecordKey::Bindings(Alone));
        BindOutcome::Changed(true)
    }
}

fn split_stream(bindings: &mut Bindings, id: StreamId, at: u64, last_share: u64) {
    for closed in bindings.closed.iter_mut().filter(|closed| closed.stream.id == id) {
        closed.end = closed.end.min(at);
    }
    if let Some(open) = bindings.topics.values_mut().flat_map(|of| &mut of.streams).find(|of| of.id == id) {
        bindings.closed.push(ClosedStream {
            stream: open.clone(),
            level: open.topic.clone(),
            end: at,
            last_share,
        });
        bindings.last_stream += 1;
        (open.id, open.first) = (bindings.last_stream, at);
    }
}

/// When a topic is bound again, no offset may belong to both an old and a new stream.
fn end_before_successors(bindings: &mut Bindings, topic: &str) {
    for new in &bindings.topics[topic].streams {
        for ClosedStream { stream: old, end, .. } in &mut bindings.closed {
            if (&old.group, old.topic_id, old.queue) == (&new.group, new.topic_id, new.queue) {
                *end = new.first.min(*end);
            }
        }
    }
}

impl Mqtt {
    pub(super) fn rewind_bindings(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        if self.bindings.topics.values().any(|binding| binding.bound_at > rewind.to) {
            let mut bindings = Bindings::clone(&self.bindings);
            bindings
                .topics
                .values_mut()
                .for_each(|binding| binding.bound_at = binding.bound_at.min(rewind.to));
            self.set_bindings(kernel, bindings);
        }
    }

    pub(crate) fn is_bound(&self, topic: &str) -> bool {
        self.bindings.topics.contains_key(topic)
    }
}
