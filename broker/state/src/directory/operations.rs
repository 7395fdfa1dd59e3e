//! The broker groups and the open operations, which the home group stores beside the topics of its
//! [catalog](crate::directory::catalog) (ADR 0083).
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `GroupList` | `Y` 1 | as in its command |
//! | `LastOperation` | `Y` 2 | the last id that was given out, u64 |
//! | `OpenOperation` | `Y` 3, id u64 | subject, the log time at which it began, plan |
//! | `FailedOperation` | `Y` 4, id u64 | why it was given up |
//!
//! Invariants: a subject has at most one open operation, and ids rise.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;

use super::catalog::PartitionOffsets;
use super::commands::operations::{BeginOperation, CompleteOperation, GroupList, Subject};
use super::{Directory, HasDirectory};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::state::State;
use crate::kernel::time::Rewind;

pub const OPEN_OPERATIONS_MAX: usize = 4_096;
/// Ids follow the log time, so that they also rise across a restore.
const IDS_PER_MS: u64 = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenOperation {
    pub subject: Subject,
    pub began_at: UnixMillis,
    pub plan: Bytes,
}

#[derive(Debug, Default)]
pub(crate) struct Operations {
    groups: Arc<GroupList>,
    last_id: u64,
    open: BTreeMap<u64, Arc<OpenOperation>>,
    /// Derived from `open`.
    subjects: BTreeMap<Subject, u64>,
    /// The newest failures, for a requester whose operation another node gave up.
    failed: BTreeMap<u64, String>,
}

encoded_fields!(OpenOperation { subject, began_at, plan });

alone! { GroupList => Arc<GroupList>, Directory.operations.groups }
alone! { LastOperation => u64, Directory.operations.last_id }
in_map! { OpenOperation => Arc<OpenOperation>, Directory.operations.open, |directory, id, operation| {
    directory.operations.insert(id, operation);
} }
in_map! { FailedOperation => String, Directory.operations.failed }

impl Operations {
    fn insert(&mut self, id: u64, operation: Arc<OpenOperation>) {
        self.subjects.insert(operation.subject.clone(), id);
        self.open.insert(id, operation);
    }
}

impl Directory {
    fn next_operation_id(&mut self, kernel: &mut Kernel) -> u64 {
        let by_time = kernel.monotonic_time(kernel.scalars.now).get().saturating_mul(IDS_PER_MS);
        self.operations.last_id = self.operations.last_id.saturating_add(1).max(by_time);
        kernel.dirty.insert(RecordKey::LastOperation(Alone));
        self.operations.last_id
    }

    pub(super) fn rewind_operations(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        for (id, operation) in self.operations.open.iter_mut().filter(|(_, of)| of.began_at > rewind.to) {
            Arc::make_mut(operation).began_at = rewind.to;
            kernel.dirty.insert(RecordKey::OpenOperation(*id));
        }
    }

    /// Answers `ConfigSet(false)` if too many operations are open.
    pub(crate) fn begin_operation(&mut self, kernel: &mut Kernel, command: BeginOperation) -> bool {
        let BeginOperation { subject, version, revision, plan } = command;
        let has_room = self.operations.open.len() < OPEN_OPERATIONS_MAX;
        let is_current =
            (self.catalog.version(&subject.topic), self.operations.groups.revision) == (version, revision);
        if has_room && is_current && !self.operations.subjects.contains_key(&subject) {
            let id = self.next_operation_id(kernel);
            self.operations
                .insert(id, Arc::new(OpenOperation { subject, began_at: kernel.scalars.now, plan }));
            kernel.dirty.insert(RecordKey::OpenOperation(id));
        }
        has_room
    }

    pub(crate) fn complete_operation(
        &mut self,
        kernel: &mut Kernel,
        command: CompleteOperation,
        offsets: &mut impl PartitionOffsets,
    ) -> bool {
        let CompleteOperation { id, changes, error, newest_seen } = command;
        if changes.iter().all(|change| self.catalog.version(&change.entry.name) == change.version)
            && let Some(operation) = self.operations.open.remove(&id)
        {
            self.operations.subjects.remove(&operation.subject);
            self.operations.last_id = self.operations.last_id.max(newest_seen);
            kernel.dirty.extend([RecordKey::OpenOperation(id), RecordKey::LastOperation(Alone)]);
            for change in changes {
                self.change_catalog_entry(kernel, change, usize::MAX, offsets);
            }
            if !error.is_empty() {
                self.record_failure(kernel, id, error);
            }
        }
        true
    }

    fn record_failure(&mut self, kernel: &mut Kernel, id: u64, error: String) {
        if self.operations.failed.len() >= OPEN_OPERATIONS_MAX
            && let Some((oldest, _)) = self.operations.failed.pop_first()
        {
            kernel.dirty.insert(RecordKey::FailedOperation(oldest));
        }
        self.operations.failed.insert(id, error);
        kernel.dirty.insert(RecordKey::FailedOperation(id));
    }

    pub(crate) fn set_groups(&mut self, kernel: &mut Kernel, list: GroupList) -> bool {
        if list.revision == self.operations.groups.revision {
            self.operations.groups = Arc::new(GroupList { revision: self.next_operation_id(kernel), ..list });
            kernel.dirty.insert(RecordKey::GroupList(Alone));
        }
        true
    }
}

impl<S: HasDirectory> State<S> {
    /// Whether this is the home group, and its directory has recorded anything.
    pub fn has_directory(&self) -> bool {
        self.applied_state().directory().operations.last_id > 0
    }

    pub fn group_list(&self) -> Arc<GroupList> {
        Arc::clone(&self.applied_state().directory().operations.groups)
    }

    /// With their ids, oldest first.
    pub fn open_operations(&self) -> Vec<(u64, Arc<OpenOperation>)> {
        self.applied_state().directory().operations.open.clone().into_iter().collect()
    }

    pub fn open_operation(&self, subject: &Subject) -> Option<(u64, Arc<OpenOperation>)> {
        let applied = self.applied_state();
        let directory = &applied.directory().operations;
        let id = *directory.subjects.get(subject)?;
        Some((id, Arc::clone(directory.open.get(&id)?)))
    }

    /// Every operation with a lower id is complete.
    pub fn oldest_open_operation(&self) -> u64 {
        let applied = self.applied_state();
        let directory = &applied.directory().operations;
        directory.open.keys().next().copied().unwrap_or(directory.last_id)
    }

    pub fn operation_failure(&self, id: u64) -> Option<String> {
        self.applied_state().directory().operations.failed.get(&id).cloned()
    }
}

impl Operations {
    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        require(self.subjects.len() == self.open.len(), "subjects of operations", 0u32)?;
        self.open.iter().try_for_each(|(id, operation)| {
            require(
                *id <= self.last_id && self.subjects.get(&operation.subject) == Some(id),
                "operation",
                *id,
            )
        })
    }
}
