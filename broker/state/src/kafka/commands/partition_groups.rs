//! The commands of partition groups (ADR 0074). Each body is its fields in the order of the list at the end of this
//! file. Opaque bytes have a length u32; a signed number is stored as its two's complement.

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField, put_count};
use crate::names::CatalogId;

/// Bytes that only clients interpret: a subscription or an assignment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Opaque(pub Bytes);

/// Orders the requests that one node sends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestId {
    /// Random for each process; 0 orders nothing.
    pub source: u64,
    pub sequence: u64,
}

impl RequestId {
    /// Whether this request is a retry of `applied`, or was sent before it.
    pub fn is_superseded_by(self, applied: Self) -> bool {
        self.source != 0 && self.source == applied.source && self.sequence <= applied.sequence
    }
}

/// A member as a request names it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberRef {
    pub id: String,
    pub instance_id: Option<String>,
    /// `None` in a commit from outside the group.
    pub generation: Option<u32>,
}

/// What a member says about itself when it joins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberProfile {
    pub id: String,
    /// Of a static member.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// The assignors that it supports, the preferred one first, each with its subscription.
    pub protocols: Vec<(String, Opaque)>,
    pub request: RequestId,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinPartitionGroup {
    pub group: String,
    pub protocol_type: String,
    /// The member id was made for this join. Otherwise the group must know it.
    pub is_new: bool,
    pub member: MemberProfile,
}

/// The assignment that the leader of a generation has computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignPartitions {
    pub group: String,
    pub leader: MemberRef,
    /// By member id.
    pub assignments: Vec<(String, Opaque)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavePartitionGroup {
    pub group: String,
    /// An empty id names whichever member has the instance id.
    pub members: Vec<MemberRef>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpireGroupMembers {
    pub group: String,
    /// Member ids, each with its last join. A member that has joined again since then stays.
    pub members: Vec<(String, RequestId)>,
}

/// Ends the wait for the members that hold up a step of a rebalance. It does nothing once that step is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimeOutRebalance {
    pub group: String,
    /// The log entry with which the step began.
    pub phase_began: LogIndex,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionOffset {
    pub topic: CatalogId,
    pub partition: u32,
    pub offset: i64,
    pub metadata: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitPartitionOffsets {
    pub group: String,
    pub member: MemberRef,
    pub request: RequestId,
    pub offsets: Vec<PartitionOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletePartitionGroup {
    pub group: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletePartitionOffsets {
    pub group: String,
    /// The version of the group in which no member subscribed to these topics.
    pub version: LogIndex,
    /// Partitions by topic name.
    pub topics: Vec<(String, Vec<u32>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpirePartitionGroups {
    /// Names, each with the time of its last use. A group that was used since then stays.
    pub groups: Vec<(String, UnixMillis)>,
}

impl Encoded for Opaque {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.0.len());
        out.put_slice(&self.0);
    }

    /// Copies the bytes, because the state keeps them longer than the buffer that they come from.
    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let len = reader.u32(field)? as usize;
        Ok(Self(Bytes::copy_from_slice(&reader.bytes(len, field)?)))
    }
}

impl Encoded for PartitionOffset {
    fn put(&self, out: &mut BytesMut) {
        (self.topic, self.partition).put(out);
        self.offset.cast_unsigned().put(out);
        self.metadata.put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let (topic, partition) = Encoded::read(reader, field)?;
        let offset = reader.u64("offset")?.cast_signed();
        Ok(Self { topic, partition, offset, metadata: reader.text("metadata")? })
    }
}

encoded_fields!(RequestId { source, sequence });
encoded_fields!(MemberRef { id, instance_id, generation });
encoded_fields!(MemberProfile {
    id,
    instance_id,
    client_id,
    host,
    session_timeout_ms,
    rebalance_timeout_ms,
    protocols,
    request,
});
encoded_fields!(JoinPartitionGroup { group, protocol_type, is_new, member });
encoded_fields!(AssignPartitions { group, leader, assignments });
encoded_fields!(LeavePartitionGroup { group, members });
encoded_fields!(ExpireGroupMembers { group, members });
encoded_fields!(TimeOutRebalance { group, phase_began });
encoded_fields!(CommitPartitionOffsets { group, member, request, offsets });
encoded_fields!(DeletePartitionGroup { group });
encoded_fields!(DeletePartitionOffsets { group, version, topics });
encoded_fields!(ExpirePartitionGroups { groups });
