//! The steps of directory operations in each broker group (ADR 0083).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `FenceFloor` | `Y` 5 | every operation with a lower id is complete, u64 |
//! | `Fence` | `Y` 6, operation u64 | its subject, and its last step here, u32 |
//! | `TopicStamp` | `Y` 7, topic u32 | epoch u64, the ids of the topic's broker groups |
//!
//! Invariant: the steps on one subject take effect in their order, whoever sends them and however late. A fence is
//! stored until the floor passes it, so a deleted topic leaves nothing behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::topic_stamp::{TopicStamp, is_group_local};

use super::commands::operations::{Fence, Subject};
use super::{Directory, HasDirectory};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_large_map, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::names::TopicId;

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

alone! { FenceFloor => u64, Directory.fences.floor }
in_map! { Fence => (Subject, u32), Directory.fences.operations, |directory, id, (subject, step)| {
    directory.fences.insert(id, subject, step);
} }
in_large_map! { TopicStamp => Arc<TopicStamp>, Directory.fences.stamps }

impl Fences {
    fn insert(&mut self, id: u64, subject: Subject, step: u32) {
        self.subjects.insert(subject.clone(), (id, step));
        self.operations.insert(id, (subject, step));
    }

    fn position(&self, subject: &Subject) -> (u64, u32) {
        self.subjects.get(subject).copied().unwrap_or((self.floor, 0))
    }
}

impl Directory {
    fn advance_fence(&mut self, kernel: &mut Kernel, fence: &Fence) {
        let fences = &mut self.fences;
        fences.floor = fences.floor.max(fence.oldest_open.min(fence.operation));
        let replaced = fences.subjects.get(&fence.subject).map(|(id, _)| *id);
        let passed = fences.operations.range(..fences.floor).map(|(id, _)| *id);
        for id in Vec::from_iter(passed.chain(replaced).chain([fence.operation])) {
            if let Some((subject, _)) = fences.operations.remove(&id) {
                fences.subjects.remove(&subject);
            }
            kernel.dirty.insert(RecordKey::Fence(id));
        }
        fences.insert(fence.operation, fence.subject.clone(), fence.step);
        kernel.dirty.insert(RecordKey::FenceFloor(Alone));
    }

    pub(super) fn drop_stamp(&mut self, kernel: &mut Kernel, topic: TopicId) {
        if self.fences.stamps.remove(&topic).is_some() {
            kernel.dirty.insert(RecordKey::TopicStamp(topic));
        }
    }
}

impl<S: HasDirectory> State<S> {
    /// The operation and the step before which nothing on this subject is applied any more. Steps count from 1.
    pub fn fence_position(&self, subject: &Subject) -> (u64, u32) {
        self.applied_state().directory().fences.position(subject)
    }

    /// Scans some topics after `after`. Returns the last of them, and the names of those that the directory has not
    /// stamped; `None` at the end.
    pub fn unstamped_topics(&self, after: TopicId) -> Option<(TopicId, Vec<String>)> {
        let applied = self.applied_state();
        let page = || applied.kernel().topics.after(after).take(SCAN_TOPICS);
        let unstamped = page().filter(|(id, topic)| {
            !applied.directory().fences.stamps.contains_key(id) && !is_group_local(&topic.name)
        });
        Some((*page().last()?.0, unstamped.map(|(_, topic)| topic.name.clone()).collect()))
    }
}

impl Directory {
    /// Admits a step unless a later one on its subject has been applied.
    pub(crate) fn begin_step(&mut self, kernel: &mut Kernel, fence: &Fence) -> Result<(), Refusal> {
        if self.fences.position(&fence.subject) > (fence.operation, fence.step) {
            return Err(Refusal::StepSuperseded);
        }
        self.advance_fence(kernel, fence);
        Ok(())
    }

    /// Stamps the topic of a step whose command has been applied, and configures it if that has created it.
    pub(crate) fn end_step(
        &mut self,
        kernel: &mut Kernel,
        fence: Fence,
        has_created: bool,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let Some(&id) = kernel.topic_names.get(&fence.subject.topic) else { return Ok(()) };
        self.fences.stamps.insert(id, Arc::new(TopicStamp { epoch: fence.operation, groups: fence.groups }));
        kernel.dirty.insert(RecordKey::TopicStamp(id));
        kernel.note_route_change(id);
        if has_created && !fence.settings.is_empty() {
            kernel.change_topic_config(id, fence.settings, false, effects)?;
        }
        Ok(())
    }
}
