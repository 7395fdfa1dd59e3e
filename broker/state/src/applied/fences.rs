//! The steps of directory operations in each broker group (ADR 0083).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `FenceFloor` | `Y` 5 | every operation with a lower id is complete, u64 |
//! | `Fence` | `Y` 6, operation u64 | its subject, and its last step here, u32 |
//! | `TopicStamp` | `Y` 7, topic u32 | epoch u64, the ids of the topic's broker groups |
//!
//! Invariant: the steps on one subject take effect in their order, whoever sends them and however late. A fence is
//! kept until the floor passes it, so a deleted topic leaves nothing behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::topic_stamp::{TopicStamp, is_group_local};

use super::Applied;
use super::apply::Effects;
use crate::answer::{Answer, Refusal};
use crate::chunked_map::ChunkedMap;
use crate::command::{ConfigureTopic, Fence, OperationStep, Subject};
use crate::encoded::encoded_fields;
use crate::machine::BrokerState;
use crate::names::TopicId;
use crate::records::{Alone, RecordKey, alone, in_map};

const SCAN_TOPICS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Fences {
    floor: u64,
    /// The last operation on each subject.
    operations: BTreeMap<u64, (Subject, u32)>,
    /// Derived from `operations`.
    subjects: BTreeMap<Subject, (u64, u32)>,
    pub(crate) stamps: ChunkedMap<Arc<TopicStamp>>,
}

encoded_fields!(TopicStamp { epoch, groups });

alone! { FenceFloor: b"Y\x05", u64, fences.floor }
in_map! { Fence: b"Y\x06", u64 => (Subject, u32), fences.operations, |applied, id, (subject, step)| {
    applied.fences.insert(id, subject, step);
} }
in_map! { TopicStamp: b"Y\x07", TopicId => Arc<TopicStamp>, fences.stamps }

impl Fences {
    fn insert(&mut self, id: u64, subject: Subject, step: u32) {
        self.subjects.insert(subject.clone(), (id, step));
        self.operations.insert(id, (subject, step));
    }

    fn position(&self, subject: &Subject) -> (u64, u32) {
        self.subjects.get(subject).copied().unwrap_or((self.floor, 0))
    }
}

impl Applied {
    pub(super) fn operation_step(
        &mut self,
        step: OperationStep,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let OperationStep { fence, command } = step;
        if self.fences.position(&fence.subject) > (fence.operation, fence.step) {
            return Err(Refusal::StepSuperseded);
        }
        self.advance_fence(&fence);
        let answer = match command {
            Some(command) => self.execute(*command, self.applying_at, effects),
            None => Answer::ConfigSet(true),
        };
        let Some(&id) = self.topic_names.get(&fence.subject.topic) else { return Ok(answer) };
        self.fences.stamps.insert(id, Arc::new(TopicStamp { epoch: fence.operation, groups: fence.groups }));
        self.dirty.insert(RecordKey::TopicStamp(id));
        self.note_route_change(id);
        if matches!(answer, Answer::Topic { created: true, .. }) && !fence.settings.is_empty() {
            let settings = self.topics.get(&id).ok_or(Refusal::TopicUnknown)?.settings;
            self.configure_topic(ConfigureTopic { topic: id, settings, changes: fence.settings }, effects)?;
        }
        Ok(answer)
    }

    fn advance_fence(&mut self, fence: &Fence) {
        let fences = &mut self.fences;
        fences.floor = fences.floor.max(fence.oldest_open.min(fence.operation));
        let replaced = fences.subjects.get(&fence.subject).map(|(id, _)| *id);
        let passed = fences.operations.range(..fences.floor).map(|(id, _)| *id);
        for id in Vec::from_iter(passed.chain(replaced).chain([fence.operation])) {
            if let Some((subject, _)) = fences.operations.remove(&id) {
                fences.subjects.remove(&subject);
            }
            self.dirty.insert(RecordKey::Fence(id));
        }
        fences.insert(fence.operation, fence.subject.clone(), fence.step);
        self.dirty.insert(RecordKey::FenceFloor(Alone));
    }

    pub(super) fn drop_stamp(&mut self, topic: TopicId) {
        if self.fences.stamps.remove(&topic).is_some() {
            self.dirty.insert(RecordKey::TopicStamp(topic));
        }
    }
}

impl BrokerState {
    /// The operation and the step before which nothing on this subject is applied any more. Steps count from 1.
    pub fn fence_position(&self, subject: &Subject) -> (u64, u32) {
        self.applied_state().fences.position(subject)
    }

    /// Scans some topics after `after`. Returns the last of them, and the names of those that the directory has not
    /// stamped; `None` at the end.
    pub fn unstamped_topics(&self, after: TopicId) -> Option<(TopicId, Vec<String>)> {
        let applied = self.applied_state();
        let page = || applied.topics.after(after).take(SCAN_TOPICS);
        let unstamped = page()
            .filter(|(id, topic)| !applied.fences.stamps.contains_key(id) && !is_group_local(&topic.name));
        Some((*page().last()?.0, unstamped.map(|(_, topic)| topic.name.clone()).collect()))
    }
}
