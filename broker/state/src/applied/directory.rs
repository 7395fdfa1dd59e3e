//! The broker groups and the open operations, which the home group stores beside the topics of its
//! [catalog](super::catalog) (ADR 0083).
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

use super::Applied;
use crate::answer::Answer;
use crate::applied::rewind::Rewind;
use crate::command::{BeginOperation, CompleteOperation, GroupList, Subject};
use crate::encoded::encoded_fields;
use crate::machine::BrokerState;
use crate::records::{Alone, RecordKey, alone, in_map};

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
pub(crate) struct Directory {
    groups: Arc<GroupList>,
    last_id: u64,
    open: BTreeMap<u64, Arc<OpenOperation>>,
    /// Derived from `open`.
    subjects: BTreeMap<Subject, u64>,
    /// The newest failures, for a requester whose operation another node gave up.
    failed: BTreeMap<u64, String>,
}

encoded_fields!(OpenOperation { subject, began_at, plan });

alone! { GroupList: b"Y\x01", Arc<GroupList>, directory.groups }
alone! { LastOperation: b"Y\x02", u64, directory.last_id }
in_map! { OpenOperation: b"Y\x03", u64 => Arc<OpenOperation>, directory.open, |applied, id, operation| {
    applied.directory.insert(id, operation);
} }
in_map! { FailedOperation: b"Y\x04", u64 => String, directory.failed }

impl Directory {
    fn insert(&mut self, id: u64, operation: Arc<OpenOperation>) {
        self.subjects.insert(operation.subject.clone(), id);
        self.open.insert(id, operation);
    }
}

impl Applied {
    fn next_operation_id(&mut self) -> u64 {
        let by_time = self.monotonic_time(self.scalars.now).get().saturating_mul(IDS_PER_MS);
        self.directory.last_id = self.directory.last_id.saturating_add(1).max(by_time);
        self.dirty.insert(RecordKey::LastOperation(Alone));
        self.directory.last_id
    }

    pub(super) fn rewind_operations(&mut self, rewind: Rewind) {
        for (id, operation) in self.directory.open.iter_mut().filter(|(_, of)| of.began_at > rewind.to) {
            Arc::make_mut(operation).began_at = rewind.to;
            self.dirty.insert(RecordKey::OpenOperation(*id));
        }
    }

    /// Answers `ConfigSet(false)` if too many operations are open.
    pub(super) fn begin_operation(&mut self, command: BeginOperation) -> Answer {
        let BeginOperation { subject, version, revision, plan } = command;
        let has_room = self.directory.open.len() < OPEN_OPERATIONS_MAX;
        let is_current =
            (self.catalog.version(&subject.topic), self.directory.groups.revision) == (version, revision);
        if has_room && is_current && !self.directory.subjects.contains_key(&subject) {
            let id = self.next_operation_id();
            self.directory.insert(id, Arc::new(OpenOperation { subject, began_at: self.scalars.now, plan }));
            self.dirty.insert(RecordKey::OpenOperation(id));
        }
        Answer::ConfigSet(has_room)
    }

    pub(super) fn complete_operation(&mut self, command: CompleteOperation) -> Answer {
        let CompleteOperation { id, changes, error, newest_seen } = command;
        if changes.iter().all(|change| self.catalog.version(&change.entry.name) == change.version)
            && let Some(operation) = self.directory.open.remove(&id)
        {
            self.directory.subjects.remove(&operation.subject);
            self.directory.last_id = self.directory.last_id.max(newest_seen);
            self.dirty.extend([RecordKey::OpenOperation(id), RecordKey::LastOperation(Alone)]);
            for change in changes {
                self.change_catalog_entry(change, usize::MAX);
            }
            if !error.is_empty() {
                self.record_failure(id, error);
            }
        }
        Answer::ConfigSet(true)
    }

    fn record_failure(&mut self, id: u64, error: String) {
        if self.directory.failed.len() >= OPEN_OPERATIONS_MAX
            && let Some((oldest, _)) = self.directory.failed.pop_first()
        {
            self.dirty.insert(RecordKey::FailedOperation(oldest));
        }
        self.directory.failed.insert(id, error);
        self.dirty.insert(RecordKey::FailedOperation(id));
    }

    pub(super) fn set_groups(&mut self, list: GroupList) -> Answer {
        if list.revision == self.directory.groups.revision {
            self.directory.groups = Arc::new(GroupList { revision: self.next_operation_id(), ..list });
            self.dirty.insert(RecordKey::GroupList(Alone));
        }
        Answer::ConfigSet(true)
    }
}

impl BrokerState {
    /// Whether this is the home group, and its directory has recorded anything.
    pub fn has_directory(&self) -> bool {
        self.applied_state().directory.last_id > 0
    }

    pub fn group_list(&self) -> Arc<GroupList> {
        Arc::clone(&self.applied_state().directory.groups)
    }

    /// With their ids, oldest first.
    pub fn open_operations(&self) -> Vec<(u64, Arc<OpenOperation>)> {
        self.applied_state().directory.open.clone().into_iter().collect()
    }

    pub fn open_operation(&self, subject: &Subject) -> Option<(u64, Arc<OpenOperation>)> {
        let directory = &self.applied_state().directory;
        let id = *directory.subjects.get(subject)?;
        Some((id, Arc::clone(directory.open.get(&id)?)))
    }

    /// Every operation with a lower id is complete.
    pub fn oldest_open_operation(&self) -> u64 {
        let directory = &self.applied_state().directory;
        directory.open.keys().next().copied().unwrap_or(directory.last_id)
    }

    pub fn operation_failure(&self, id: u64) -> Option<String> {
        self.applied_state().directory.failed.get(&id).cloned()
    }
}
