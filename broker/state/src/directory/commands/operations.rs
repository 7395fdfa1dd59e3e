//! The commands of the directory's operations (ADR 0083). The bodies are the fields in their order.

use bytes::Bytes;
use ledgermq_common::LogIndex;
use ledgermq_common::topic_config::Values;

use super::catalog::CatalogChange;
use crate::encoding::encoded::encoded_fields;

/// What an operation changes. One of the names is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub topic: String,
    pub consumer_group: String,
}

/// Skipped if the subject has an open operation, or if what the plan was made from has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BeginOperation {
    pub subject: Subject,
    /// Of the topic's entry; 0 if there is none.
    pub version: LogIndex,
    /// Of the list of broker groups.
    pub revision: u64,
    /// Only the edge reads it.
    pub plan: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompleteOperation {
    pub id: u64,
    /// The operation stays open if one of these was made from another version of its entry.
    pub changes: Vec<CatalogChange>,
    /// Why it was given up; empty if it succeeded.
    pub error: String,
    /// Later operations get greater ids. A recovered home group may have forgotten some that it gave out.
    pub newest_seen: u64,
}

/// As a command, it is skipped unless `revision` is the present one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupList {
    pub revision: u64,
    pub groups: Vec<GroupRecord>,
    pub imported: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    pub id: u32,
    pub name: String,
    /// A `ledgermq.admin.v1.GroupState`.
    pub state: u32,
}

/// Names a step of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fence {
    pub operation: u64,
    pub step: u32,
    /// Every operation with a lower id is complete.
    pub oldest_open: u64,
    pub subject: Subject,
    /// The broker groups of the topic after the operation.
    pub groups: Vec<u32>,
    /// For a topic that the step creates.
    pub settings: Values,
}

encoded_fields!(Subject { topic, consumer_group });
encoded_fields!(BeginOperation { subject, version, revision, plan });
encoded_fields!(CompleteOperation { id, changes, error, newest_seen });
encoded_fields!(GroupList { revision, groups, imported });
encoded_fields!(GroupRecord { id, name, state });
encoded_fields!(Fence { operation, step, oldest_open, subject, groups, settings });
