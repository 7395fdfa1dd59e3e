//! Between the messages of partition groups and the types of the state. Reading checks every length that a command
//! bounds.

use ledgermq_edge::kafka::consumer_protocol::write_assignment;
use ledgermq_edge::kafka::partition_groups::{MEMBER_TEXT_BYTES_MAX, OFFSET_METADATA_BYTES_MAX};
use ledgermq_edge::request::{CallContext, Code, Refused};
use ledgermq_proto::admin::partition_group_member::TopicPartitions;
use ledgermq_proto::admin::{self as wire, partition_group_operation as operation};
use ledgermq_state::{
    BrokerState, CatalogId, FetchedOffset, GroupHeader, GroupMember, GroupPhase, GroupRefusal, MemberProfile,
    MemberRef, Opaque, Ownership, PartitionOffset, RequestId, TopicOffsets, TopicPartition,
};

pub(super) fn within(field: &str, amount: usize, max: usize) -> Result<(), Refused> {
    if amount <= max {
        return Ok(());
    }
    Err(Refused::new(Code::BadRequest, format!("the length of {field} is {amount}; the limit is {max}")))
}

pub(super) fn read_text(field: &str, text: &str) -> Result<String, Refused> {
    within(field, text.len(), MEMBER_TEXT_BYTES_MAX).map(|()| text.to_owned())
}

pub(super) fn read_member(member: &operation::Member) -> Result<MemberRef, Refused> {
    Ok(MemberRef {
        id: read_text("the member id", &member.member_id)?,
        instance_id: member.instance_id.as_deref().map(|id| read_text("the instance id", id)).transpose()?,
        generation: u32::try_from(member.generation).ok(),
    })
}

/// Who a member is, without its timeouts and subscriptions.
pub(super) fn profile_of(context: &CallContext, member: &MemberRef) -> MemberProfile {
    MemberProfile {
        id: member.id.clone(),
        instance_id: member.instance_id.clone(),
        client_id: context.client_id.chars().take(MEMBER_TEXT_BYTES_MAX / 4).collect(),
        host: context.peer.map(|peer| peer.ip().to_string()).unwrap_or_default(),
        ..MemberProfile::default()
    }
}

pub(super) fn read_named(field: &str, named: &[operation::Named]) -> Result<Vec<(String, Opaque)>, Refused> {
    named.iter().map(|of| Ok((read_text(field, &of.name)?, Opaque(of.value.clone())))).collect()
}

pub(super) fn read_request_id(id: Option<operation::RequestId>) -> RequestId {
    id.map(|id| RequestId { source: id.source, sequence: id.sequence }).unwrap_or_default()
}

pub(crate) fn read_offsets(offsets: &[wire::PartitionOffset]) -> Result<Vec<PartitionOffset>, Refused> {
    let read = |wire::PartitionOffset { topic, partition, offset, metadata }| {
        within("the metadata of an offset", metadata.len(), OFFSET_METADATA_BYTES_MAX)?;
        Ok(PartitionOffset { topic: CatalogId(topic), partition, offset, metadata })
    };
    offsets.iter().cloned().map(read).collect()
}

pub(crate) fn write_refusal(refusal: GroupRefusal) -> wire::GroupRefusal {
    match refusal {
        GroupRefusal::UnknownGroup => wire::GroupRefusal::UnknownGroup,
        GroupRefusal::UnknownMember => wire::GroupRefusal::UnknownMember,
        GroupRefusal::IllegalGeneration => wire::GroupRefusal::IllegalGeneration,
        GroupRefusal::Fenced => wire::GroupRefusal::Fenced,
        GroupRefusal::Rebalancing => wire::GroupRefusal::Rebalancing,
        GroupRefusal::InconsistentProtocol => wire::GroupRefusal::InconsistentProtocol,
        GroupRefusal::NotEmpty => wire::GroupRefusal::NotEmpty,
        GroupRefusal::UnknownPartition => wire::GroupRefusal::UnknownPartition,
        GroupRefusal::Full => wire::GroupRefusal::Full,
        GroupRefusal::OffsetsFull => wire::GroupRefusal::OffsetsFull,
        GroupRefusal::StaleEpoch => wire::GroupRefusal::StaleEpoch,
        GroupRefusal::UnreleasedInstance => wire::GroupRefusal::UnreleasedInstance,
    }
}

pub(super) fn write_group(header: &GroupHeader, members: usize) -> wire::PartitionGroup {
    let state = match header.phase {
        GroupPhase::Empty => wire::PartitionGroupState::Empty,
        GroupPhase::Joining => wire::PartitionGroupState::PreparingRebalance,
        GroupPhase::Syncing => wire::PartitionGroupState::CompletingRebalance,
        GroupPhase::Stable => wire::PartitionGroupState::Stable,
    };
    wire::PartitionGroup {
        name: header.name.clone(),
        state: state.into(),
        protocol_type: header.protocol_type.clone(),
        protocol: header.protocol.clone(),
        generation: header.generation,
        member_count: members as u32,
        version: header.version.get(),
        ..Default::default()
    }
}

/// While the group rebalances, a member may not support the assignor of the last generation. Its first subscription
/// then says which topics it reads.
pub(super) fn write_member(member: &GroupMember, header: &GroupHeader) -> wire::PartitionGroupMember {
    let profile = &member.profile;
    let subscription =
        profile.subscription(&header.protocol).or(profile.protocols.first().map(|(_, first)| first));
    wire::PartitionGroupMember {
        member_id: profile.id.clone(),
        instance_id: profile.instance_id.clone(),
        client_id: profile.client_id.clone(),
        host: profile.host.clone(),
        subscription: subscription.cloned().unwrap_or_default().0,
        assignment: member.assignment.0.clone(),
        assigned: Vec::new(),
    }
}

/// The partitions must be sorted. Those of deleted topics are omitted.
pub(super) fn write_shares<'p>(
    state: &BrokerState,
    partitions: impl Iterator<Item = &'p TopicPartition>,
) -> Vec<wire::TopicShare> {
    let partitions = Vec::from_iter(partitions.copied());
    let shares = partitions.chunk_by(|a, b| a.0 == b.0).filter_map(|of| {
        let id = of.first()?.0;
        let (topic, partitions) =
            (state.catalog_topic_by_id(id)?, of.iter().map(|(_, index)| *index).collect());
        Some(wire::TopicShare {
            salt: topic.entry.salt,
            number: id.get(),
            name: topic.entry.name.clone(),
            partitions,
        })
    });
    shares.collect()
}

/// What the broker has assigned to a member, in the form of the classic protocol.
pub(super) fn write_classic_assignment(state: &BrokerState, own: &Ownership) -> bytes::Bytes {
    let shares = write_shares(state, own.assigned.keys()).into_iter();
    write_assignment(&Vec::from_iter(
        shares.map(|of| TopicPartitions { topic: of.name, partitions: of.partitions }),
    ))
}

pub(super) fn write_offsets(offsets: Vec<TopicOffsets>) -> Vec<wire::TopicOffsets> {
    let partition = |FetchedOffset { partition, offset, metadata, is_pending }| {
        wire::topic_offsets::Partition { partition, offset, metadata, is_pending }
    };
    let topics = offsets.into_iter().map(|of| wire::TopicOffsets {
        topic: of.topic.entry.name.clone(),
        partitions: of.partitions.into_iter().map(partition).collect(),
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_by(|a, b| a.topic.cmp(&b.topic));
    topics
}
