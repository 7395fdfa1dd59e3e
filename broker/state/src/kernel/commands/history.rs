//! The commands that prepare or follow a recovery or restore. Each is its fields in the order given below.

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::encoded_fields;

/// The first command after a recovery or restore. The term of its entry names the new history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BeginHistory {
    /// The clock of the operator's machine, which does not move the log time.
    pub at: UnixMillis,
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
