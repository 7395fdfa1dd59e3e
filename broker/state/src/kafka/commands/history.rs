//! `FollowHistory` is its fields in the order given below.

use std::collections::BTreeMap;

use crate::encoding::encoded::encoded_fields;
use crate::names::CatalogId;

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
encoded_fields!(FollowHistory { group, from, to, ends });
