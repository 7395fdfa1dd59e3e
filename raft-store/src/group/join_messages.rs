//! The request and the response of the `Join` call, and their wire form.

use ledgermq_common::{NodeId, Term};
use ledgermq_proto::raft as proto;
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_proto::raft::join_response::{self, Standing as Wire};

use crate::machine::EntryId;
use crate::raft::history::compare::Prefix;
use crate::raft::wire::Address;
use crate::store::ReplicaId;

#[derive(Debug, Clone)]
pub(crate) struct Question {
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaId,
    /// Zero from a blank replica and from older releases.
    pub(crate) term: Term,
    /// A part of the caller's log that every leader must have.
    pub(crate) prefix: Option<Prefix>,
    /// The caller wants no change of membership.
    pub(crate) only_compares: bool,
    pub(crate) identity: Option<GroupIdentity>,
    /// The caller's peer address.
    pub(crate) address: String,
}

/// What a replica answers to one that wants to be a voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Standing {
    Blank(ReplicaId),
    Follows,
    Joining {
        /// What is being done, or why nothing is.
        doing: String,
        /// The membership names the caller by its replica id: the one that was here before is out.
        is_known: bool,
    },
    Voter,
    /// The leader's history differs from the caller's.
    Diverged {
        is_known: bool,
    },
    /// The leader has the prefix of a caller that only compares.
    HoldsPrefix,
}

#[derive(Debug, Clone)]
pub(crate) struct Answer {
    pub(crate) standing: Standing,
    pub(crate) replica: ReplicaId,
    /// Zero from older releases.
    pub(crate) term: Term,
    pub(crate) committed: Option<EntryId>,
    /// Older releases report none of the fields from here on.
    pub(crate) identity: Option<GroupIdentity>,
    pub(crate) last: Option<EntryId>,
    pub(crate) members_index: Option<u64>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) lists_caller: bool,
    pub(crate) oldest_index: Option<u64>,
}

impl Question {
    /// The question of a replica without a log.
    pub(super) fn of_new(own: Address) -> Self {
        Self {
            node: own.node,
            replica: own.replica,
            term: Term(0),
            prefix: None,
            only_compares: false,
            identity: None,
            address: String::new(),
        }
    }

    pub(super) fn to_wire(&self, own: Address, peer: NodeId) -> proto::JoinRequest {
        proto::JoinRequest {
            to: Some(
                Address { node: peer, replica: ReplicaId::default(), identity: self.identity, ..own }.into(),
            ),
            node: self.node.get(),
            replica: self.replica.0,
            term: self.term.get(),
            prefix: self.prefix.map(|prefix| prefix.id.into()),
            prefix_chain: self.prefix.map_or(0, |prefix| prefix.chain),
            only_compares: self.only_compares,
            address: self.address.clone(),
        }
    }
}

impl From<proto::JoinRequest> for Question {
    fn from(request: proto::JoinRequest) -> Self {
        Self {
            node: NodeId(request.node),
            replica: ReplicaId(request.replica),
            term: Term(request.term),
            prefix: request.prefix.map(|id| Prefix { id: id.into(), chain: request.prefix_chain }),
            only_compares: request.only_compares,
            identity: request.to.and_then(|to| to.identity),
            address: request.address,
        }
    }
}

impl Answer {
    pub(super) fn from_wire(response: proto::JoinResponse) -> Option<Self> {
        let standing = match response.standing? {
            Wire::Blank(replica) => Standing::Blank(ReplicaId(replica)),
            Wire::Follows(_) => Standing::Follows,
            Wire::Joining(at) => Standing::Joining { doing: at.doing, is_known: at.is_known },
            Wire::Voter(_) => Standing::Voter,
            Wire::Diverged(diverged) => Standing::Diverged { is_known: diverged.is_known },
            Wire::HoldsPrefix(_) => Standing::HoldsPrefix,
        };
        let (replica, term) = (ReplicaId(response.replica), Term(response.term));
        Some(Self {
            standing,
            replica,
            term,
            committed: response.committed.map(Into::into),
            identity: response.identity,
            last: response.last.map(Into::into),
            members_index: response.members_index,
            leader: response.leader.map(NodeId),
            lists_caller: response.lists_caller,
            oldest_index: response.oldest_index,
        })
    }
}

impl From<Answer> for proto::JoinResponse {
    fn from(answer: Answer) -> Self {
        let standing = match answer.standing {
            Standing::Blank(replica) => Wire::Blank(replica.0),
            Standing::Follows => Wire::Follows(true),
            Standing::Joining { doing, is_known } => {
                Wire::Joining(join_response::Joining { doing, is_known })
            }
            Standing::Voter => Wire::Voter(true),
            Standing::Diverged { is_known } => Wire::Diverged(join_response::Diverged { is_known }),
            Standing::HoldsPrefix => Wire::HoldsPrefix(true),
        };
        Self {
            standing: Some(standing),
            replica: answer.replica.0,
            term: answer.term.get(),
            committed: answer.committed.map(Into::into),
            identity: answer.identity,
            last: answer.last.map(Into::into),
            members_index: answer.members_index,
            leader: answer.leader.map(NodeId::get),
            lists_caller: answer.lists_caller,
            oldest_index: answer.oldest_index,
        }
    }
}
