//! The commands of partition groups whose partitions the broker assigns (ADR 0092). The leader computes each step, and
//! apply stores it unless the group has changed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::LogIndex;

use super::partition_groups::MemberProfile;
use crate::encoding::encoded::encoded_fields;
use crate::names::CatalogId;

pub type TopicPartition = (CatalogId, u32);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicSelection {
    pub topics: BTreeSet<String>,
    /// A regular expression, or empty.
    pub pattern: String,
    /// Below `SHARED_MATCHES`, the names of the topics that match. From then on, the encoding of [`Hidden`], whose
    /// items begin with a character that no topic of Kafka has.
    pub matched: BTreeSet<String>,
    /// The preferred one, or empty.
    pub assignor: String,
    pub rack: String,
}

/// The topics of its group that a member's pattern matches, and that the member may not see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hidden {
    /// Stored as `!` and the decimal id of each.
    Topics(BTreeSet<CatalogId>),
    /// Too many to store, so every topic outside the member's target counts as hidden. Stored as `!`.
    AllNew,
}

/// The partitions of one member. No partition is in `assigned` of two members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ownership {
    /// It joins and syncs, as in the classic protocol.
    pub is_classic: bool,
    /// A static member that has stopped, and keeps its partitions until its session expires.
    pub is_away: bool,
    pub selection: Arc<TopicSelection>,
    pub epoch: u32,
    /// The epoch that it named when it got `epoch`. It may not have learnt of a later one.
    pub confirmed_epoch: u32,
    /// What it is to own.
    pub target: BTreeSet<TopicPartition>,
    /// What it may read, each since an epoch.
    pub assigned: BTreeMap<TopicPartition, u32>,
    /// What it was told to give up, and may still read.
    pub revoking: BTreeMap<TopicPartition, u32>,
}

/// What the targets of a group were computed from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AssignmentBasis {
    pub epoch: u32,
    /// The partition count of each subscribed topic.
    pub topics: BTreeMap<CatalogId, u32>,
}

/// A step of one member. It also converts a classic group, and then has the ownership of every member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReconcileMember {
    pub group: String,
    /// Of the group as the leader has read it; both are 0 if it does not exist.
    pub version: LogIndex,
    pub phase_began: LogIndex,
    pub protocol_type: String,
    pub protocol: String,
    /// Its epoch becomes the group's generation.
    pub basis: AssignmentBasis,
    /// The id of the member whose place it takes, which is its own unless a static member has restarted.
    pub replaces: String,
    pub member: MemberProfile,
    /// By member id, for the members whose ownership changes.
    pub changes: Vec<(String, Arc<Ownership>)>,
}

/// Lets the members assign the partitions again, and begins a rebalance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReturnToClassic {
    pub group: String,
    pub version: LogIndex,
    /// The epoch of all members.
    pub generation: u32,
}

encoded_fields!(TopicSelection { topics, pattern, matched, assignor, rack });
encoded_fields!(Ownership {
    is_classic,
    is_away,
    selection,
    epoch,
    confirmed_epoch,
    target,
    assigned,
    revoking,
});
encoded_fields!(AssignmentBasis { epoch, topics });
encoded_fields!(ReconcileMember {
    group,
    version,
    phase_began,
    protocol_type,
    protocol,
    basis,
    replaces,
    member,
    changes,
});
encoded_fields!(ReturnToClassic { group, version, generation });
