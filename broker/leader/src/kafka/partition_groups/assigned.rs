//! The requests of groups whose partitions the broker assigns (ADR 0092). Their members may use either protocol.
//!
//! Every response follows a read barrier, because it says which partitions a member may read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_common::features;
use ledgermq_edge::kafka::consumer_protocol::{PROTOCOL_TYPE, read_subscription};
use ledgermq_edge::kafka::partition_groups::{
    AWAY_EPOCH, BROKER_ASSIGNOR_PREFIX, JOIN_EPOCH, LEAVE_EPOCH, Response,
};
use ledgermq_edge::kafka::permissions::sees_topic;
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::{CallContext, Refused};
use ledgermq_proto::admin::partition_group_operation::{ConsumerHeartbeat, Names};
use ledgermq_proto::admin::partition_group_result::{AssignedGroup, AssignedMember};
use ledgermq_state::{
    BrokerState, CatalogId, GroupOutcome, GroupRefusal, JoinPartitionGroup, LeavePartitionGroup,
    MemberProfile, MemberRef, Ownership, TopicSelection, Typed,
};

use super::assignors::Target;
use super::convert::{self, read_member, read_request_id, read_text, write_shares};
use super::reconciliation::Draft;
use super::subscriptions::{Catalog as _, Scope};
use super::{propose_and_wake, refusal, stripe_of, timers};
use crate::kafka::Kafka;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::levels::require_level;

const LOG_TARGET: &str = log_target!("kafka::partition_groups::assigned");

/// Kafka's default of `group.consumer.session.timeout.ms`.
const SESSION_TIMEOUT_MS: u32 = 45_000;
/// How often a step is computed while the group keeps changing.
const ATTEMPTS_MAX: usize = 8;
/// In a larger group, members that wait for partitions keep their usual interval.
const SETTLING_MEMBERS_MAX: usize = 128;

/// The command of a step, if it needs one, and its result.
type Step<T> = Result<(Option<Typed<GroupOutcome>>, T), GroupRefusal>;

/// Computes a step and proposes it. `pattern` is the one that the request brings.
///
/// A group that outgrows a limit continues with the partitions that it has, so that a new topic ends no member.
async fn run<T>(
    kafka: &Kafka,
    group: &str,
    pattern: Option<&str>,
    compute: impl Fn(Draft) -> Step<T>,
) -> Result<Result<T, GroupRefusal>, Ended> {
    barrier(&kafka.kernel).await?;
    match take_step(kafka, group, pattern, false, &compute).await? {
        Err(GroupRefusal::Full) => {}
        outcome => return Ok(outcome),
    }
    let outcome = take_step(kafka, group, pattern, true, &compute).await?;
    let (logged, minute) =
        (&kafka.partition_groups.limit_logged[stripe_of(group)], kafka.kernel.now().get() / 60_000);
    if outcome.is_ok() && logged.swap(minute, Ordering::Relaxed) != minute {
        tracing::warn!(
            target: LOG_TARGET, consumer_group = group,
            "a Kafka consumer group has reached a limit on partitions or subscriptions, and does not read its newest \
             topics or partitions; divide the group, or narrow its patterns"
        );
    }
    Ok(outcome)
}

/// The steps of a group take turns, so that they do not invalidate each other.
async fn take_step<T>(
    kafka: &Kafka,
    group: &str,
    pattern: Option<&str>,
    is_frozen: bool,
    compute: &impl Fn(Draft) -> Step<T>,
) -> Result<Result<T, GroupRefusal>, Ended> {
    let (state, turns, mut turn) = (&kafka.kernel.state, kafka.partition_groups.turns(group), None);
    for _ in 0..ATTEMPTS_MAX {
        let mut draft = match Draft::of(state.partition_group(group), state) {
            Ok(draft) => draft,
            Err(refused) => return Ok(Err(refused)),
        };
        let mut matches = None;
        if state.feature_level() >= features::SHARED_MATCHES {
            let mut patterns = BTreeSet::from_iter(pattern);
            patterns.extend(draft.ownership.iter().map(|own| own.selection.pattern.as_str()));
            patterns.remove("");
            matches = kafka.partition_groups.patterns.resolve(&kafka.kernel, patterns).await?;
            if matches.is_none() {
                break;
            }
        }
        draft.scope = Scope::new(matches, is_frozen);
        let (command, result) = match compute(draft) {
            Ok((Some(command), result)) => (command, result),
            other => return Ok(other.map(|(_, result)| result)),
        };
        turn = turn.or_else(|| turns.try_lock().ok());
        if turn.is_none() {
            turn = Some(turns.lock().await);
            continue;
        }
        match propose_and_wake(kafka, group, command).await? {
            Err(GroupRefusal::Rebalancing) => {}
            outcome => return Ok(outcome.map(|_| result)),
        }
    }
    Ok(Err(GroupRefusal::Rebalancing))
}

pub(super) async fn heartbeat(
    kafka: &Kafka,
    guard: &Guard,
    context: &CallContext,
    group: &str,
    beat: &ConsumerHeartbeat,
) -> Result<Response, Ended> {
    require_level(&kafka.kernel, features::BROKER_ASSIGNMENTS, "group.protocol=consumer")?;
    let named = beat.member.clone().unwrap_or_default();
    let (member, epoch) = (read_member(&named)?, named.generation);
    if epoch == LEAVE_EPOCH {
        let leave = LeavePartitionGroup { group: group.to_owned(), members: vec![member] };
        // A refusal means that the member is gone, perhaps by an earlier attempt.
        drop(propose_and_wake(kafka, group, Typed::LeavePartitionGroup(leave)).await?);
        return Ok(Response::AssignedMember(AssignedMember { epoch, ..Default::default() }));
    }
    check_texts(beat)?;
    let request = read_request_id(beat.request);
    let owned = beat.owned.as_ref().map(|owned| {
        let topics = owned.topics.iter();
        Target::from_iter(
            topics.flat_map(|of| of.partitions.iter().map(|index| (CatalogId(of.number), *index))),
        )
    });
    // It follows a heartbeat whose result the client has not seen, so it takes no step.
    let is_rematch = beat.matched.is_some() && beat.pattern.is_none();
    let sees = |topic| {
        let topic = kafka.kernel.state.catalog_topic_by_id(topic).filter(|topic| topic.exists());
        topic.is_some_and(|topic| sees_topic(guard, context, &topic.entry.name))
    };
    let stepped = run(kafka, group, beat.pattern.as_deref(), |mut draft| {
        let place = place_of(&draft, &member, epoch)?;
        let before = place.map(|at| draft.members[at].profile.clone()).unwrap_or_default();
        let mut command = None;
        let at = match place.filter(|_| request.is_superseded_by(before.request)) {
            // The client has not seen the first response, so a further step could revoke what it does not know of.
            Some(at) => at,
            None => {
                let profile = MemberProfile {
                    session_timeout_ms: SESSION_TIMEOUT_MS,
                    rebalance_timeout_ms: beat.rebalance_timeout_ms.unwrap_or(before.rebalance_timeout_ms),
                    instance_id: member.instance_id.clone().or(before.instance_id),
                    request,
                    ..convert::profile_of(context, &member)
                };
                let at = draft.seat(place, profile);
                let takes_matches = draft.scope.matches.is_none() && !draft.scope.is_frozen;
                draft.change(at, |own| update(own, beat, epoch, takes_matches));
                if let Err(invalid) = draft.match_pattern(at, &kafka.kernel.state, sees) {
                    return Ok((None, Err(invalid)));
                }
                draft.retarget(at, &kafka.kernel.state)?;
                if epoch != AWAY_EPOCH && !is_rematch {
                    draft.reconcile(at, epoch.cast_unsigned(), owned.as_ref(), &kafka.kernel.state);
                }
                command = draft.command(group, at);
                at
            }
        };
        let own = &draft.ownership[at];
        let is_waiting = (is_rematch && !draft.scope.is_frozen)
            || (own.revoking.is_empty() && own.assigned.len() < own.target.len());
        let mut progress = AssignedMember {
            is_settling: is_waiting && draft.members.len() <= SETTLING_MEMBERS_MAX,
            ..write_progress(&kafka.kernel.state, own)
        };
        // With a pattern in the response, the member's node matches it.
        if draft.scope.matches.is_none() {
            progress.pattern.clone_from(&own.selection.pattern);
            progress.matched = own.selection.matched.iter().cloned().collect();
        }
        Ok((command, Ok(progress)))
    });
    let stepped = stepped.await?;
    if matches!(stepped, Ok(_) | Err(GroupRefusal::Rebalancing)) {
        timers::record_heartbeat(kafka, group, &member.id);
    }
    Ok(match stepped {
        Ok(progress) => Response::AssignedMember(progress.map_err(Refused::from)?),
        Err(refused) if epoch == JOIN_EPOCH || kafka.kernel.state.assigns_partitions(group) => {
            refusal(refused)
        }
        // It was removed, and the group has returned to the classic protocol.
        Err(_) => refusal(GroupRefusal::UnknownMember),
    })
}

fn check_texts(beat: &ConsumerHeartbeat) -> Result<(), Refused> {
    let names =
        beat.topics.iter().chain(&beat.matched).flat_map(|of| &of.names).map(|name| ("a topic name", name));
    let others = [("the assignor", &beat.assignor), ("the rack", &beat.rack)];
    let mut texts = names.chain(others.into_iter().filter_map(|(field, text)| Some((field, text.as_ref()?))));
    texts.try_for_each(|(field, text)| read_text(field, text).map(drop))?;
    convert::within("the pattern", beat.pattern.as_ref().map_or(0, String::len), i16::MAX as usize)
}

/// The position of the member that sends a heartbeat; `None` for a new one.
fn place_of(draft: &Draft, member: &MemberRef, epoch: i32) -> Result<Option<usize>, GroupRefusal> {
    let found = draft.find(member);
    if epoch == JOIN_EPOCH {
        let holder = draft.with_instance(member.instance_id.as_deref());
        let is_known = draft.members.iter().any(|other| other.profile.id == member.id);
        return match (found, holder.map(|at| &draft.ownership[at])) {
            (Ok(at), _) => Ok(Some(at)),
            (Err(refused), _) if is_known => Err(refused),
            (Err(_), Some(own)) if !own.is_away && !own.is_classic => Err(GroupRefusal::UnreleasedInstance),
            (Err(_), _) => Ok(holder),
        };
    }
    let own = &draft.ownership[found?];
    let is_current =
        member.generation.is_some_and(|epoch| (own.confirmed_epoch..=own.epoch).contains(&epoch));
    match epoch {
        _ if own.is_classic => Err(GroupRefusal::UnknownMember),
        AWAY_EPOCH => found.map(Some),
        _ if is_current && !own.is_away => found.map(Some),
        _ => Err(GroupRefusal::IllegalGeneration),
    }
}

fn update(own: &mut Ownership, beat: &ConsumerHeartbeat, epoch: i32, takes_matches: bool) {
    (own.is_classic, own.is_away) = (false, epoch == AWAY_EPOCH);
    if own.is_away {
        own.revoking.clear();
        return;
    }
    let before = if epoch == JOIN_EPOCH { Arc::default() } else { Arc::clone(&own.selection) };
    let names = |given: &Option<Names>, before: &BTreeSet<String>| {
        given.as_ref().map_or_else(|| before.clone(), |given| given.names.iter().cloned().collect())
    };
    let text = |given: &Option<String>, before: &String| given.as_ref().unwrap_or(before).clone();
    let pattern = text(&beat.pattern, &before.pattern);
    let matched = match beat.matched.as_ref().filter(|_| takes_matches) {
        Some(given) => given.names.iter().cloned().collect(),
        None if pattern == own.selection.pattern => own.selection.matched.clone(),
        None => BTreeSet::new(),
    };
    own.selection = Arc::new(TopicSelection {
        topics: names(&beat.topics, &before.topics),
        pattern,
        matched,
        assignor: text(&beat.assignor, &before.assignor),
        rack: text(&beat.rack, &before.rack),
    });
}

/// The join of a classic member is its step. It does not wait for the others.
pub(super) async fn classic_join(
    kafka: &Kafka,
    join: &JoinPartitionGroup,
) -> Result<Result<(), GroupRefusal>, Ended> {
    let (profile, group) = (&join.member, join.group.as_str());
    let subscription = profile.protocols.first().filter(|_| join.protocol_type == PROTOCOL_TYPE);
    let Some((topics, owned)) = subscription.and_then(|(_, bytes)| read_subscription(&bytes.0)) else {
        return Ok(Err(GroupRefusal::InconsistentProtocol));
    };
    let selection = Arc::new(TopicSelection { topics: topics.into_iter().collect(), ..Default::default() });
    let member =
        MemberRef { id: profile.id.clone(), instance_id: profile.instance_id.clone(), generation: None };
    run(kafka, group, None, |mut draft| {
        if !kafka.kernel.state.assigns_partitions(group) {
            return Err(GroupRefusal::Rebalancing);
        }
        let is_new = join.is_new && draft.members.iter().all(|other| other.profile.id != member.id);
        let place = if is_new {
            draft.with_instance(member.instance_id.as_deref())
        } else {
            Some(draft.find(&member)?)
        };
        if place.is_some_and(|at| profile.request.is_superseded_by(draft.members[at].profile.request)) {
            return Ok((None, ()));
        }
        // The classic members must be able to continue by themselves.
        let others =
            || (0..draft.members.len()).filter(|at| Some(*at) != place && draft.ownership[*at].is_classic);
        let is_common =
            |name: &str| others().all(|at| draft.members[at].profile.subscription(name).is_some());
        if !profile.protocols.iter().any(|(name, _)| is_common(name)) {
            return Err(GroupRefusal::InconsistentProtocol);
        }
        let at = draft.seat(place, profile.clone());
        draft.change(at, |own| {
            (own.is_classic, own.is_away, own.selection) = (true, false, Arc::clone(&selection))
        });
        draft.retarget(at, &kafka.kernel.state)?;
        draft.reconcile(
            at,
            draft.ownership[at].epoch,
            Some(&kafka.kernel.state.resolve(&owned)),
            &kafka.kernel.state,
        );
        Ok((draft.command(group, at), ()))
    })
    .await
}

/// Tells a classic member to rejoin when it has a step to take.
pub(super) async fn classic_heartbeat(
    kafka: &Kafka,
    group: &str,
    member: &MemberRef,
) -> Result<Result<(), GroupRefusal>, Ended> {
    let stepped = run(kafka, group, None, |mut draft| {
        if !kafka.kernel.state.assigns_partitions(group) {
            return Ok((None, kafka.kernel.state.check_heartbeat(group, member)));
        }
        let at = draft.find(member)?;
        if member.generation != Some(draft.ownership[at].epoch) {
            return Err(GroupRefusal::IllegalGeneration);
        }
        if let Some(command) = draft.return_to_classic() {
            return Ok((Some(command), Err(GroupRefusal::Rebalancing)));
        }
        draft.retarget(at, &kafka.kernel.state)?;
        let own = &draft.ownership[at];
        let has_step =
            own.epoch != draft.epoch() || !own.revoking.is_empty() || !draft.available(at).is_empty();
        Ok((draft.command(group, at), if has_step { Err(GroupRefusal::Rebalancing) } else { Ok(()) }))
    });
    Ok(stepped.await?.and_then(|outcome| outcome))
}

pub(super) fn describe(kernel: &Kernel, group: &str) -> Response {
    let Some(view) = kernel.state.partition_group(group) else { return refusal(GroupRefusal::UnknownGroup) };
    let Some(assignment) = view.assignment else { return refusal(GroupRefusal::InconsistentProtocol) };
    let members = view.members.iter().zip(&assignment.ownership).map(|(member, own)| AssignedMember {
        member_id: member.profile.id.clone(),
        instance_id: member.profile.instance_id.clone(),
        client_id: member.profile.client_id.clone(),
        host: member.profile.host.clone(),
        rack: own.selection.rack.clone(),
        is_classic: own.is_classic,
        topics: own.selection.topics.iter().cloned().collect(),
        pattern: own.selection.pattern.clone(),
        target: write_shares(&kernel.state, own.target.iter()),
        ..write_progress(&kernel.state, own)
    });
    Response::AssignedGroup(AssignedGroup {
        state: convert::write_group(&view.header, 0).state,
        epoch: view.header.generation,
        assignment_epoch: assignment.basis.epoch,
        assignor: view.header.protocol.trim_start_matches(BROKER_ASSIGNOR_PREFIX).to_owned(),
        members: members.collect(),
    })
}

fn write_progress(state: &BrokerState, own: &Ownership) -> AssignedMember {
    AssignedMember {
        epoch: if own.is_away { AWAY_EPOCH } else { own.epoch.cast_signed() },
        assigned: write_shares(state, own.assigned.keys()),
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_list_of_topics_a_member_keeps_its_matches_only_for_the_same_pattern() {
        let mut own = Ownership::default();
        let mut beat = |pattern: &str, matched: Option<&str>| {
            let matched = matched.map(|name| Names { names: vec![name.to_owned()] });
            let beat = ConsumerHeartbeat { pattern: Some(pattern.to_owned()), matched, ..Default::default() };
            update(&mut own, &beat, 1, true);
            own.selection.names().count()
        };
        assert_eq!([beat("a.*", Some("ab")), beat("a.*", None), beat("b.*", None)], [1, 1, 0]);
    }
}
