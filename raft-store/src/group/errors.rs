//! What can go wrong at the public handle, one type per operation.

use ledgermq_common::{LogIndex, NodeId};

use crate::io::lacks_room;
use crate::store::OpenError;

/// The group could not be opened; nothing runs.
#[derive(Debug, thiserror::Error)]
pub enum OpenGroupError {
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error("node {node} is not among the members of the group")]
    NotAMember { node: NodeId },
    #[error("the member list names node {node} twice")]
    DuplicateMember { node: NodeId },
    #[error("node id {node} is too large; it must be below {limit}")]
    NodeIdTooGreat { node: NodeId, limit: u64 },
    #[error("invalid Raft timeouts: {reason}")]
    Timings { reason: String },
    /// The state machine persisted more than the log holds. Its owner throws the state away and
    /// opens the group again; no committed entry is lost by that.
    #[error(
        "the state is applied up to entry {applied}, but the log is only durable up to {flushed}: rebuild the state"
    )]
    StateAheadOfLog { applied: LogIndex, flushed: LogIndex },
    /// The log starts behind the state, and no snapshot fills the gap.
    #[error(
        "the state is applied up to {applied:?}, the log starts after {purged}, and no usable snapshot \
         covers the gap; the earlier errors in the broker's log name the damaged or missing files"
    )]
    StateBehindLog { applied: Option<LogIndex>, purged: LogIndex },
    /// The log is intact, and its history is not the group's. Its owner sets it aside.
    #[error("the log has diverged from its group: {reason}")]
    Diverged { reason: String },
    /// Two histories claim the replica, and only the operator knows which one is right.
    #[error(
        "{reason}. The log is kept. If it is the right one, stop the other nodes, empty their data directories, and \
         delete {}; otherwise stop this node, save its messages with `ledgermq export`, and start it on an empty \
         data directory",
        marker.display()
    )]
    Contested { reason: String, marker: std::path::PathBuf },
    #[error("snapshot or membership file: {0}")]
    Io(#[from] std::io::Error),
    #[error("failed to start Raft: {reason}")]
    Raft { reason: String },
}

impl OpenGroupError {
    /// The disk is full, and nothing is wrong with what is on it.
    pub fn lacks_room(&self) -> bool {
        match self {
            Self::Store(OpenError::Io { source, .. }) | Self::Io(source) => lacks_room(source),
            _ => false,
        }
    }
}

/// A command was not (known to be) carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended here: safe to repeat elsewhere.
    #[error("this replica does not lead the group (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    /// The command was appended, and leadership was lost before it was known to be committed. It
    /// may or may not be carried out later.
    #[error("leadership was lost before the outcome was known")]
    OutcomeUnknown,
    /// Nothing was appended: more than the limit of unanswered commands wait already.
    #[error("too many proposals are in flight")]
    Overloaded,
    #[error("a command of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("the group is stopped")]
    Stopped,
}

/// A read barrier could not be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    #[error("this replica does not lead the group (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    #[error("the group is stopped")]
    Stopped,
}

/// The members of the group were not changed, or not known to be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeMembersError {
    #[error("this replica does not lead the group (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    #[error("node {node} is the leader of the group; transfer its leadership first")]
    Leads { node: NodeId },
    #[error("node {node} is not a member of the group")]
    NotAMember { node: NodeId },
    #[error("another membership change is in progress")]
    UnderWay,
    #[error("the membership change was rejected: {reason}")]
    Refused { reason: String },
    #[error("the membership change was not committed before the deadline; it may still be committed")]
    DeadlinePassed,
    #[error("the group is stopped")]
    Stopped,
}

/// A leader that gives its place away takes no commands until the heir has these entries too.
pub(super) const LAG_ENTRIES_MAX: u64 = 10_000;

/// Leadership was not handed over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandOverError {
    #[error("the group has no other member")]
    NobodyElse,
    #[error("the leader received no response from {} before the deadline", the_wanted(*wanted))]
    NobodyHeard { wanted: Option<NodeId> },
    #[error("no other replica became the leader before the deadline")]
    DeadlinePassed,
    #[error("this replica does not lead the group (leader: {leader:?})")]
    NotLeader { leader: Option<NodeId> },
    #[error("node {node} is the leader itself or is not a member of the group")]
    NotAFollower { node: NodeId },
    #[error("node {node} lags by {lag_entries} entries; the limit is {LAG_ENTRIES_MAX}")]
    TooFarBehind { node: NodeId, lag_entries: u64 },
    #[error("node {leader} became the leader instead of node {wanted}")]
    AnotherLeads { wanted: NodeId, leader: NodeId },
    #[error("the group is stopped")]
    Stopped,
}

fn the_wanted(node: Option<NodeId>) -> String {
    node.map_or_else(|| "any other member".to_owned(), |node| format!("node {node}"))
}

/// Why the group can never go on in this process. Raft is the recovery: end the process.
#[derive(Debug, Clone, thiserror::Error)]
#[error("group fault: {reason}")]
pub struct GroupFault {
    pub reason: String,
}
