//! The members of consumer groups.
//!
//! Assignments are computed from the list of members, so the list is replicated and always returned whole. A heartbeat
//! that changes nothing costs no log entry.
//!
//! | Event | The member is removed |
//! |---|---|
//! | it asks to leave | at once, with its locks and leases |
//! | its connection is lost, and it has not joined through another | when the node that had the connection reports it |
//! | no heartbeat for [`CLIENT_EXPIRY_MS`](ledgermq_common::limits::CLIENT_EXPIRY_MS) | by the next sweep; a new leader counts from its election |

use ledgermq_common::TopicName;
use ledgermq_common::limits::{GROUP_MEMBERS_MAX, MEMBERS_BYTES_MAX};
use ledgermq_common::names::retry_topic;
use ledgermq_edge::request::coordinator::{
    DescribeGroup, Generation, JoinGroup, Joined, LeaveGroup, Membership,
};
use ledgermq_edge::request::{Code, GroupResponse, Refused};
use ledgermq_proto::admin::GroupMember;
use ledgermq_proto::admin::group_member::TopicSubscription as ShownSubscription;
use ledgermq_proto::peer::{MemberDetails, joined_member};
use ledgermq_state as state;
use ledgermq_state::{
    ClientHash, ConsumerGroupId, JoinOutcome, JoinedMember, Member, TopicSettings, TopicSubscription, Typed,
};

use super::{Coordinator, enter_term, mode};
use crate::consumers::termination::terminate;
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

const EXPIRED_PER_SWEEP_MAX: usize = 1_024;
/// A client that keeps joining while it leaves remains a member.
const LEAVE_ATTEMPTS_MAX: usize = 3;

pub(crate) async fn join(coordinator: &Coordinator, join: &JoinGroup) -> Result<GroupResponse, Ended> {
    let name = &join.consumer_group;
    let mut member = stored_member(join);
    member.check().map_err(|too_long| Refused::new(Code::BadRequest, too_long.to_string()))?;
    let group = coordinator.consumers.consumer_group_or_create(name).await?;
    enter_term(coordinator);
    if coordinator.kernel.state.pops(group.id) && !join.needs_offsets {
        member = member.popping();
    }
    // The mode changes first. Otherwise a concurrent describe would see this member and be rejected.
    let idle_because = if member.consumes_by_offset() {
        mode::take_offsets(coordinator, &group, ClientHash::of(&member.client_id)).await?
    } else {
        None
    };
    if let Some(command) = coordinator.kernel.state.plan_join(group.id, &member, coordinator.kernel.now()) {
        let outcome =
            coordinator.kernel.propose(Typed::JoinGroup(command).encode(coordinator.kernel.now())).await??;
        if outcome == JoinOutcome::TooMany {
            let message = format!(
                "cannot join consumer group {name}: the limits are {GROUP_MEMBERS_MAX} members in a consumer \
                     group and {MEMBERS_BYTES_MAX} bytes for all members in a broker group; stop unused consumers"
            );
            return Err(Refused::new(Code::TooManyRequests, message).into());
        }
    }
    // Created now, because clients refresh the route of a missing topic only periodically.
    let retries = retry_topic(name.as_str());
    let reads_retries = member.subscriptions.iter().any(|wanted| wanted.topic == retries);
    if reads_retries && coordinator.kernel.state.topic(&retries).is_none() {
        let retries = TopicName::parse(&retries).expect("a consumer group's name leaves room for the prefix");
        coordinator.topics.create_topic(&retries, TopicSettings::normal(1)).await?;
    }
    Ok(GroupResponse::Joined(Joined { idle_because }))
}

fn stored_member(join: &JoinGroup) -> Member {
    let subscriptions = join.subscriptions.iter().cloned().map(|wanted| TopicSubscription {
        topic: wanted.topic,
        expression_type: wanted.expression_type,
        expression: wanted.expression,
        version: 0,
    });
    let mut subscriptions: Vec<_> = subscriptions.collect();
    subscriptions.sort_unstable_by(|one, other| one.topic.cmp(&other.topic));
    Member {
        client_id: join.client_id.clone(),
        connection: join.connection,
        address: join.details.address.clone(),
        language: join.details.language,
        version: join.details.version,
        consume_type: join.mode as u8,
        message_model: u8::from(!join.is_broadcast),
        consume_from: join.details.start_position,
        subscriptions,
    }
}

pub(crate) async fn leave(coordinator: &Coordinator, leave: &LeaveGroup) -> Result<GroupResponse, Ended> {
    let Some(group) = coordinator.kernel.state.consumer_group(leave.consumer_group.as_str()) else {
        return Ok(GroupResponse::Done);
    };
    let (client, ended) = (ClientHash::of(&leave.client_id), leave.lost_connection.is_none());
    for _ in 0..LEAVE_ATTEMPTS_MAX {
        let Some(JoinedMember { joined_at, member }) = coordinator.kernel.state.member(group.id, client)
        else {
            break;
        };
        if leave.lost_connection.is_some_and(|lost| lost != member.connection) {
            break;
        }
        if remove(
            &coordinator.kernel,
            state::LeaveGroup { consumer_group: group.id, client, joined_at, ended },
        )
        .await?
        {
            if ended && member.receives() {
                return terminate(&coordinator.consumers, client, Some(group.id)).await;
            }
            break;
        }
    }
    Ok(GroupResponse::Done)
}

pub(super) async fn expire(kernel: &Kernel) -> Result<(), Ended> {
    let early_ms = if defects::is_active(Defect::LiveMemberExpired) {
        ledgermq_common::limits::CLIENT_EXPIRY_MS
    } else {
        0
    };
    for leave in kernel.state.silent_members(kernel.now().saturating_add_ms(early_ms), EXPIRED_PER_SWEEP_MAX)
    {
        remove(kernel, leave).await?;
    }
    Ok(())
}

/// Returns `false` if the member has joined again in the meantime.
async fn remove(kernel: &Kernel, leave: state::LeaveGroup) -> Result<bool, Ended> {
    Ok(kernel.propose(Typed::LeaveGroup(leave).encode(kernel.now())).await??)
}

pub(crate) async fn describe(
    coordinator: &Coordinator,
    describe: &DescribeGroup,
) -> Result<GroupResponse, Ended> {
    barrier(&coordinator.kernel).await?;
    mode::check_offsets(coordinator, &describe.consumer_group, describe.needs_offsets)?;
    let Some(group) = coordinator.kernel.state.consumer_group(describe.consumer_group.as_str()) else {
        return Ok(GroupResponse::Membership(Membership::default()));
    };
    // Read first, so that the generation is never newer than the members.
    let generation = Generation {
        term: coordinator.kernel.term(),
        sequence: coordinator.kernel.waiters.generations.sequence_of(group.id),
    };
    let (client_ids, prefers_leases) =
        (ids(&coordinator.kernel, group.id), coordinator.kernel.state.pops(group.id));
    Ok(GroupResponse::Membership(Membership { generation, client_ids, prefers_leases }))
}

pub(super) fn ids(kernel: &Kernel, consumer_group: ConsumerGroupId) -> Vec<String> {
    kernel.state.members(consumer_group).into_iter().map(|joined| joined.member.client_id).collect()
}

/// The number of clients that [`shown`] lists.
pub(crate) fn count(coordinator: &Coordinator, consumer_group: &str) -> u32 {
    u32::try_from(shown(coordinator, consumer_group).len()).unwrap_or(u32::MAX)
}

/// For administrators: the members, and the consumers that hold leases without having joined.
pub(crate) fn shown(coordinator: &Coordinator, consumer_group: &str) -> Vec<GroupMember> {
    let Some(group) = coordinator.kernel.state.consumer_group(consumer_group) else { return Vec::new() };
    let members =
        coordinator.kernel.state.members(group.id).into_iter().map(|JoinedMember { member, .. }| {
            let subscriptions = member.subscriptions.into_iter().map(|wanted| ShownSubscription {
                topic: wanted.topic,
                expression_type: wanted.expression_type,
                expression: wanted.expression,
            });
            let details = MemberDetails {
                address: member.address,
                language: member.language.into(),
                version: member.version,
                consume_type: member.consume_type.into(),
                message_model: member.message_model.into(),
                consume_from: member.consume_from.into(),
            };
            GroupMember {
                client_id: member.client_id,
                subscriptions: subscriptions.collect(),
                ..joined_member(details)
            }
        });
    let listed = coordinator.consumers.subscriptions().listed(group.id).into_iter();
    let listed = listed
        .filter(|(client_id, _)| !coordinator.kernel.state.is_member(group.id, ClientHash::of(client_id)));
    let others = listed.map(|(client_id, filters)| {
        let subscriptions = filters.into_iter().filter_map(|filter| {
            Some(ShownSubscription {
                topic: coordinator.kernel.state.topic_by_id(filter.topic)?.name,
                expression_type: filter.expression_type.to_owned(),
                expression: filter.expression,
            })
        });
        GroupMember { client_id, subscriptions: subscriptions.collect(), ..GroupMember::default() }
    });
    members.chain(others).collect()
}
