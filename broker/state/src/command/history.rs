//! The commands that prepare or follow a recovery or restore. Each is its fields in the order given below.

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;

use crate::encoded::encoded_fields;
use crate::names::CatalogId;

/// The first command after a recovery or restore. The term of its entry names the new history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BeginHistory {
    /// The clock of the operator's machine, which does not move the log time.
    pub at: UnixMillis,
}

/// Moves the offsets that the home group stores back to where another broker group's queues ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowHistory {
    pub group: u32,
    /// The command has no effect unless the offsets belong to this history of that broker group.
    pub from: u32,
    /// They belong to this one afterwards. It equals `from` in all commands of a series but the last.
    pub to: u32,
    /// By topic and partition.
    pub ends: BTreeMap<(CatalogId, u32), u64>,
}

/// Where the logs of all broker groups ended at one instant. `restore --until` reads it from the home group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordCut {
    /// When the newest entry in the cut was written.
    pub at: UnixMillis,
    /// The term and the last index, by broker group.
    pub ends: BTreeMap<u32, (u64, u64)>,
}

encoded_fields!(RecordCut { at, ends });
encoded_fields!(BeginHistory { at });
encoded_fields!(FollowHistory { group, from, to, ends });
