//! Between openraft's messages and `ledgermq.raft.v1`. Payloads are sent without a copy.
//!
//! Everything that arrives is checked here; what is missing or out of range is
//! [`MalformedMessage`], never a default that would mean something.

use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::{GroupId, LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_proto::raft as proto;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::membership::LoggedMembership;
use super::predecessor::Own;
use super::vocabulary::{Consensus, Entry, LogId, Payload, Vote, entry_id, log_id};
use crate::machine::EntryId;
use crate::store::ReplicaId;

#[derive(Debug, thiserror::Error)]
#[error("malformed message from a peer: {field}")]
pub(crate) struct MalformedMessage {
    pub(crate) field: &'static str,
}

impl From<MalformedMessage> for tonic::Status {
    fn from(malformed: MalformedMessage) -> Self {
        tonic::Status::invalid_argument(malformed.to_string())
    }
}

fn missing(field: &'static str) -> MalformedMessage {
    MalformedMessage { field }
}

/// Names a cluster on the wire.
pub(crate) fn cluster_hash(cluster: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(cluster.as_bytes())
}

/// Whom a message is meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) cluster: u64,
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaId,
    /// The group of the sender.
    pub(crate) identity: Option<proto::GroupIdentity>,
}

impl From<Address> for proto::Addressee {
    fn from(address: Address) -> Self {
        Self {
            cluster: address.cluster,
            group: address.group.get(),
            node: address.node.get(),
            replica: address.replica.0,
            identity: address.identity,
        }
    }
}

impl From<proto::Addressee> for Address {
    fn from(addressee: proto::Addressee) -> Self {
        Self {
            cluster: addressee.cluster,
            group: GroupId(addressee.group),
            node: NodeId(addressee.node),
            replica: ReplicaId(addressee.replica),
            identity: addressee.identity,
        }
    }
}

pub(crate) fn address(addressee: Option<proto::Addressee>) -> Result<Address, MalformedMessage> {
    addressee.map(Address::from).ok_or(missing("to"))
}

impl From<EntryId> for proto::EntryId {
    fn from(id: EntryId) -> Self {
        Self { term: id.term.get(), index: id.index.get() }
    }
}

impl From<proto::EntryId> for EntryId {
    fn from(id: proto::EntryId) -> Self {
        Self { term: Term(id.term), index: LogIndex(id.index) }
    }
}

fn id_to_wire(id: &LogId) -> proto::EntryId {
    entry_id(id).into()
}

fn id_from_wire(id: proto::EntryId) -> LogId {
    log_id(id.into())
}

pub(crate) fn vote_to_wire(vote: &Vote) -> proto::Ballot {
    proto::Ballot { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
}

pub(crate) fn vote_from_wire(ballot: Option<proto::Ballot>) -> Result<Vote, MalformedMessage> {
    let ballot = ballot.ok_or(missing("ballot"))?;
    Ok(if ballot.committed {
        Vote::new_committed(ballot.term, ballot.node)
    } else {
        Vote::new(ballot.term, ballot.node)
    })
}

pub(crate) fn vote_request_to_wire(
    request: &VoteRequest<Consensus>,
    to: Address,
    is_pre_vote: bool,
) -> proto::VoteRequest {
    proto::VoteRequest {
        to: Some(to.into()),
        ballot: Some(vote_to_wire(&request.vote)),
        last: request.last_log_id.as_ref().map(id_to_wire),
        is_pre_vote,
        is_leadership_transfer: request.leadership_transfer_from.is_some(),
        transfer_from: request.leadership_transfer_from.as_ref().map(vote_to_wire),
    }
}

pub(crate) fn vote_request_from_wire(
    request: proto::VoteRequest,
) -> Result<VoteRequest<Consensus>, MalformedMessage> {
    let mut decoded = VoteRequest::new(vote_from_wire(request.ballot)?, request.last.map(id_from_wire));
    decoded.leadership_transfer_from =
        request.transfer_from.map(|from| vote_from_wire(Some(from))).transpose()?;
    Ok(decoded)
}

pub(crate) fn vote_response_to_wire(response: &VoteResponse<Consensus>) -> proto::VoteResponse {
    proto::VoteResponse {
        ballot: Some(vote_to_wire(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(id_to_wire),
    }
}

pub(crate) fn vote_response_from_wire(
    response: proto::VoteResponse,
) -> Result<VoteResponse<Consensus>, MalformedMessage> {
    let vote = vote_from_wire(response.ballot)?;
    Ok(VoteResponse::new(vote, response.last.map(id_from_wire), response.granted))
}

/// Metadata of a heartbeat whose leader has lost its majority: for how many milliseconds. Older releases ignore it.
const MAJORITY_LOST: &str = "x-ledgermq-majority-lost-ms";

pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn heartbeat_call(
    request: proto::AppendRequest,
    majority_lost_for: Option<Duration>,
) -> tonic::Request<proto::AppendRequest> {
    let mut message = tonic::Request::new(request);
    if let Some(lost_for) = majority_lost_for {
        message.metadata_mut().insert(MAJORITY_LOST, millis(lost_for).into());
    }
    message
}

/// Zero for a leader that has a majority.
pub(crate) fn majority_lost_for(
    heartbeat: &tonic::Request<proto::AppendRequest>,
) -> Result<Duration, MalformedMessage> {
    let Some(value) = heartbeat.metadata().get(MAJORITY_LOST) else { return Ok(Duration::ZERO) };
    let ms: u32 = value.to_str().ok().and_then(|ms| ms.parse().ok()).ok_or(missing(MAJORITY_LOST))?;
    Ok(Duration::from_millis(ms.into()))
}

/// `to` goes into the first message of a stream only.
pub(crate) fn append_to_wire(
    request: AppendEntriesRequest<Consensus>,
    to: Option<Address>,
) -> proto::AppendRequest {
    proto::AppendRequest {
        to: to.map(Into::into),
        ballot: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(id_to_wire),
        committed: request.leader_commit.as_ref().map(id_to_wire),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
        previous_chain: None,
        acknowledged: None,
    }
}

/// `own` is who receives it.
pub(crate) fn append_from_wire(
    request: proto::AppendRequest,
    own: Own,
) -> Result<AppendEntriesRequest<Consensus>, MalformedMessage> {
    let previous = request.previous.map(id_from_wire);
    let mut next_index = previous.as_ref().map_or(Some(0), |id| id.index.checked_add(1));
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let entry = entry_from_wire(entry, own)?;
        // openraft takes it for granted that the entries of one message follow one another.
        if Some(entry.log_id.index) != next_index {
            return Err(missing("entries: not consecutive"));
        }
        next_index = entry.log_id.index.checked_add(1);
        entries.push(entry);
    }
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(request.ballot)?,
        prev_log_id: previous,
        leader_commit: request.committed.map(id_from_wire),
        entries,
    })
}

fn entry_to_wire(entry: Entry) -> proto::Entry {
    let (kind, payload) = match entry.payload {
        Payload::Blank => (proto::EntryKind::Blank, Bytes::new()),
        Payload::Membership(logged) => (proto::EntryKind::Membership, logged.encoded),
        Payload::Normal(command) => (proto::EntryKind::Normal, command),
    };
    // Replication reads entries from the log store, which knows where each one lies.
    let payload_at = entry.payload_at.expect("an entry is sent after it was appended here");
    proto::Entry {
        id: Some(id_to_wire(&entry.log_id)),
        kind: kind.into(),
        payload,
        payload_at: payload_at.get(),
    }
}

/// A larger payload fills most of its receive buffer.
const COPIED_PAYLOAD_BYTES_MAX: usize = 256 * 1024;

/// A decoded payload is a slice of the stream's receive buffer. In the tail cache it would keep all of that buffer
/// alive, and the cache would take several times its budget.
fn detached(payload: Bytes) -> Bytes {
    if payload.len() <= COPIED_PAYLOAD_BYTES_MAX { Bytes::copy_from_slice(&payload) } else { payload }
}

fn entry_from_wire(entry: proto::Entry, own: Own) -> Result<Entry, MalformedMessage> {
    let (kind, bytes) = (entry.kind(), detached(entry.payload));
    let payload = match kind {
        proto::EntryKind::Unspecified => return Err(missing("kind of an entry")),
        proto::EntryKind::Blank => Payload::Blank,
        proto::EntryKind::Membership => Payload::Membership(
            LoggedMembership::read(bytes, own).map_err(|_| missing("payload of a membership entry"))?,
        ),
        proto::EntryKind::Normal => Payload::Normal(bytes),
    };
    Ok(Entry {
        log_id: entry.id.map(id_from_wire).ok_or(missing("id of an entry"))?,
        payload,
        payload_at: Some(PhysicalOffset(entry.payload_at)),
    })
}

pub(crate) fn append_response_to_wire(result: AppendResult<Consensus>) -> proto::AppendResponse {
    use proto::append_response::{Matched, Outcome};
    let outcome = match result {
        Ok(upto) => Outcome::Matched(Matched { upto: upto.as_ref().map(id_to_wire) }),
        Err(AppendError::Conflict { log_id: at, hint: _ }) => Outcome::Conflict(id_to_wire(&at)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherBallot(vote_to_wire(&vote)),
    };
    proto::AppendResponse { outcome: Some(outcome), room_bytes: None }
}

pub(crate) fn append_response_from_wire(
    response: proto::AppendResponse,
) -> Result<AppendResult<Consensus>, MalformedMessage> {
    use proto::append_response::Outcome;
    Ok(match response.outcome.ok_or(missing("outcome"))? {
        Outcome::Matched(matched) => Ok(matched.upto.map(id_from_wire)),
        Outcome::Conflict(at) => Err(AppendError::Conflict { log_id: id_from_wire(at), hint: None }),
        Outcome::HigherBallot(ballot) => Err(AppendError::HigherVote(vote_from_wire(Some(ballot))?)),
    })
}

pub(crate) fn transfer_to_wire(
    request: &TransferLeaderRequest<Consensus>,
    to: Address,
) -> proto::TransferLeaderRequest {
    proto::TransferLeaderRequest {
        to: Some(to.into()),
        from_leader: Some(vote_to_wire(request.from_leader())),
        to_node: *request.to_node_id(),
        last: request.last_log_id().map(id_to_wire),
    }
}

pub(crate) fn transfer_from_wire(
    request: proto::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<Consensus>, MalformedMessage> {
    let from = vote_from_wire(request.from_leader)?;
    Ok(TransferLeaderRequest::new(from, request.to_node, request.last.map(id_from_wire)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_entry_does_not_keep_the_receive_buffer_alive() {
        let buffer = Bytes::from(vec![7; 128 * 1024]);
        let entry = proto::Entry {
            id: Some(proto::EntryId { term: 1, index: 0 }),
            kind: proto::EntryKind::Normal.into(),
            payload: buffer.slice(..1024),
            payload_at: 0,
        };
        let received =
            entry_from_wire(entry, Own { node: NodeId(1), replica: ReplicaId(1) }).expect("an entry");
        assert!(matches!(&received.payload, Payload::Normal(payload) if *payload == buffer[..1024]));
        assert!(buffer.is_unique());
    }
}
