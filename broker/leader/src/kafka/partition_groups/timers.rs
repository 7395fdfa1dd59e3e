//! The timers of partition groups. They are in the leader's memory, and start again with each leader, so a failover
//! never ends a session.
//!
//! | Timer | Runs from | Ends |
//! |---|---|---|
//! | session timeout | the last request of a member that does not wait for a generation | its membership |
//! | rebalance timeout, the longest of the members | the start of the joins, and again of the assignment | the wait for the others |
//! | the same of one member, where the broker assigns | when it must revoke partitions, or rejoin as a classic member | its membership |
//! | `consumer_groups.offsets_retention_s` | the last use of a group without members, in log time | the group and its offsets |

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, Term};
use ledgermq_edge::Edge;
use ledgermq_state::{
    Command, ExpireGroupMembers, ExpirePartitionGroups, GroupOutcome, GroupPhase, PartitionGroupView,
    TimeOutRebalance, Typed,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{lag, propose, propose_and_wake};
use crate::agreement::Limit;
use crate::defects::{self, Defect};
use crate::kafka::Kafka;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("kafka::partition_groups::timers");

const TICK: Duration = Duration::from_secs(1);
const IDLE_TICK: Duration = Duration::from_secs(2);
/// After a longer pause of this node, silence says nothing about the members.
const STALL: Duration = Duration::from_secs(5);
const LAG_INTERVAL: Duration = Duration::from_secs(5);
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);
/// A group without members and offsets expires after this time.
const UNUSED_GROUP_MS: u64 = 600_000;
const EXPIRED_PER_ENTRY_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct Timers {
    /// The term and the time of the last check.
    checked: Option<(Term, Instant)>,
    groups: BTreeMap<String, GroupTimers>,
}

#[derive(Default)]
struct GroupTimers {
    /// The entry that began the present phase, and when this leader first saw it.
    phase: Option<(LogIndex, Instant)>,
    /// By member id.
    last_seen: BTreeMap<String, Instant>,
    /// The members that have a step to take, each with its epoch and when this leader first saw that.
    behind: BTreeMap<String, (u32, Instant)>,
}

/// Renews the session of a member that the state has.
pub(super) fn record_heartbeat(kafka: &Kafka, group: &str, member: &str) {
    let mut timers = kafka.partition_groups.timers.lock();
    // Without a timer, the next check starts one.
    if let Some(at) = timers.groups.get_mut(group).and_then(|group| group.last_seen.get_mut(member))
        && !defects::is_active(Defect::SessionNotRenewed)
    {
        *at = Instant::now();
    }
}

impl Timers {
    /// Returns the commands that are due, each with its group. `groups` are all that have members.
    fn check(
        &mut self,
        term: Term,
        now: Instant,
        groups: &[PartitionGroupView],
    ) -> Vec<(String, Typed<GroupOutcome>)> {
        let is_continued = self.checked.is_some_and(|(last_term, at)| last_term == term && now < at + STALL);
        let mut before = std::mem::take(&mut self.groups);
        if !is_continued {
            before.clear();
        }
        self.checked = Some((term, now));
        let mut due = Vec::new();
        for view in groups {
            let name = &view.header.name;
            let mut timers = before.remove(name).unwrap_or_default();
            due.extend(timers.check(now, view).map(|command| (name.clone(), command)));
            self.groups.insert(name.clone(), timers);
        }
        due
    }
}

impl GroupTimers {
    fn check(&mut self, now: Instant, view: &PartitionGroupView) -> Option<Typed<GroupOutcome>> {
        let has_passed = |since: Instant, ms: u32| now >= since + Duration::from_millis(ms.into());
        let (mut before, mut silent) = (std::mem::take(&mut self.last_seen), Vec::new());
        for member in &view.members {
            let profile = &member.profile;
            let known = before.remove_entry(&profile.id).filter(|_| !member.is_joining);
            let (id, last_seen) = known.unwrap_or_else(|| (profile.id.clone(), now));
            if !member.is_joining && has_passed(last_seen, profile.session_timeout_ms) {
                silent.push((id.clone(), profile.request));
            }
            self.last_seen.insert(id, last_seen);
        }
        let mut before = std::mem::take(&mut self.behind);
        for (member, own) in view.members.iter().zip(view.assignment.iter().flat_map(|of| &of.ownership)) {
            let profile = &member.profile;
            if !own.revoking.is_empty() || (own.is_classic && own.epoch != view.header.generation) {
                let known = before.remove(&profile.id).filter(|(epoch, _)| *epoch == own.epoch);
                let since = known.map_or(now, |(_, since)| since);
                if has_passed(since, profile.rebalance_timeout_ms) {
                    silent.push((profile.id.clone(), profile.request));
                }
                self.behind.insert(profile.id.clone(), (own.epoch, since));
            }
        }
        let (group, phase_began) = (view.header.name.clone(), view.header.phase_began);
        let since = self.phase.filter(|(began, _)| *began == phase_began).map_or(now, |(_, since)| since);
        self.phase = Some((phase_began, since));
        if !silent.is_empty() {
            return Some(Typed::ExpireGroupMembers(ExpireGroupMembers { group, members: silent }));
        }
        let timeout_ms = view.members.iter().map(|member| member.profile.rebalance_timeout_ms).max()?;
        // Static members that do not join are removed by their session timeout alone.
        let has_effect = match view.header.phase {
            _ if view.assignment.is_some() => false,
            GroupPhase::Empty | GroupPhase::Stable => false,
            GroupPhase::Syncing => true,
            GroupPhase::Joining => {
                view.members.iter().any(|member| member.is_joining || member.profile.instance_id.is_none())
            }
        };
        (has_effect && has_passed(since, timeout_ms))
            .then_some(Typed::TimeOutRebalance(TimeOutRebalance { group, phase_began }))
    }
}

/// Runs the timers and samples the lag while this node leads the home group.
pub(crate) async fn coordinate_partition_groups(kafka: Weak<Kafka>, edge: Edge) {
    // Neither delays the timers: one waits for other broker groups, and the other for the log.
    let (mut sampling, mut proposing) = (JoinSet::new(), JoinSet::new());
    let (mut sampled_at, mut retained_at, mut pause) = (Instant::now(), Instant::now(), IDLE_TICK);
    loop {
        tokio::time::sleep(pause).await;
        let Some(kafka) = kafka.upgrade() else { return };
        if !kafka.kernel.leads() || !kafka.kernel.state.has_partition_groups() {
            *kafka.partition_groups.timers.lock() = Timers::default();
            *kafka.partition_groups.lags.lock() = lag::Sampled::default();
            pause = IDLE_TICK;
            continue;
        }
        pause = TICK;
        let (now, groups) = (Instant::now(), kafka.kernel.state.active_partition_groups());
        let due = kafka.partition_groups.timers.lock().check(kafka.kernel.term(), now, &groups);
        while sampling.try_join_next().is_some() || proposing.try_join_next().is_some() {}
        let checks_retention = now >= retained_at + RETENTION_INTERVAL;
        if proposing.is_empty() && (checks_retention || !due.is_empty()) {
            retained_at = if checks_retention { now } else { retained_at };
            let kafka = kafka.clone();
            proposing.spawn(async move {
                if let Err(ended) = propose_due(&kafka, due, checks_retention).await {
                    tracing::debug!(
                        target: LOG_TARGET, group = %kafka.kernel.name, ?ended,
                        "failed to expire members or offsets; will retry"
                    );
                }
            });
        }
        if sampling.is_empty() && now >= sampled_at + LAG_INTERVAL {
            sampled_at = now;
            sampling.spawn(lag::sample(kafka, edge.clone()));
        }
    }
}

async fn propose_due(
    kafka: &Kafka,
    due: Vec<(String, Typed<GroupOutcome>)>,
    checks_retention: bool,
) -> Result<(), Ended> {
    for (group, command) in due {
        match command.command() {
            Command::ExpireGroupMembers(of) => tracing::info!(
                target: LOG_TARGET,
                consumer_group = ?group,
                members = ?Vec::from_iter(of.members.iter().map(|(id, _)| id).take(8)),
                "removing members whose sessions or revocations have timed out"
            ),
            _ => {
                tracing::info!(
                    target: LOG_TARGET, consumer_group = ?group,
                    "a rebalance has timed out; continuing without the late members"
                )
            }
        }
        // A refusal means that the group is gone.
        drop(propose_and_wake(kafka, &group, command).await?);
    }
    if !checks_retention || !kafka.kernel.may_delete() {
        return Ok(());
    }
    let pauses = kafka.kernel.pauses();
    let before = |ms: u64| pauses.cutoff(ms);
    let own_ms = kafka.kernel.settings.auto_creation.offsets_retention_ms;
    let retention_ms = kafka.kernel.limit(Limit::OffsetsRetentionS, 1_000, own_ms);
    let with_offsets_before = if retention_ms == 0 { UnixMillis(0) } else { before(retention_ms) };
    let groups = kafka.kernel.state.idle_partition_groups(
        with_offsets_before,
        before(UNUSED_GROUP_MS),
        EXPIRED_PER_ENTRY_MAX,
    );
    if !groups.is_empty() {
        tracing::info!(
            target: LOG_TARGET,
            count = groups.len(),
            consumer_groups = ?Vec::from_iter(groups.iter().map(|(name, _)| name).take(32)),
            "removing unused consumer groups and their offsets (consumer_groups.offsets_retention_s)"
        );
        drop(propose(&kafka.kernel, Typed::ExpirePartitionGroups(ExpirePartitionGroups { groups })).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ledgermq_state::{BrokerAssignment, CatalogId, GroupHeader, GroupMember, MemberProfile, Ownership};

    use super::*;

    fn group(phase: GroupPhase, is_joining: bool) -> Vec<PartitionGroupView> {
        let profile =
            MemberProfile { session_timeout_ms: 6_000, rebalance_timeout_ms: 9_000, ..Default::default() };
        let mut header = GroupHeader::default();
        header.phase = phase;
        vec![PartitionGroupView {
            header,
            members: vec![Arc::new(GroupMember { profile, is_joining, ..Default::default() })],
            assignment: None,
        }]
    }

    /// Checks at these seconds, each in its term, and returns the first command that is due.
    fn first_due(
        groups: &[PartitionGroupView],
        checks: impl IntoIterator<Item = (u64, u64)>,
    ) -> Option<(u64, Command)> {
        let (mut timers, start) = (Timers::default(), Instant::now());
        checks.into_iter().find_map(|(second, term)| {
            let due = timers.check(Term(term), start + Duration::from_secs(second), groups).pop();
            due.map(|(_, typed)| (second, typed.command().clone()))
        })
    }

    #[test]
    fn a_session_starts_again_with_a_new_term_and_after_a_stall() {
        let stable = group(GroupPhase::Stable, false);
        let expiry = |checks: Vec<(u64, u64)>| first_due(&stable, checks).map(|(second, _)| second);
        assert_eq!(expiry((0..30).map(|second| (second, 1)).collect()), Some(6));
        assert_eq!(expiry((0..30).map(|second| (second, 1 + u64::from(second >= 5))).collect()), Some(11));
        assert_eq!(expiry([0].into_iter().chain(20..30).map(|second| (second, 1)).collect()), Some(26));
    }

    #[test]
    fn a_member_that_does_not_revoke_its_partitions_is_removed_after_its_rebalance_timeout() {
        let mut groups = group(GroupPhase::Joining, false);
        Arc::make_mut(&mut groups[0].members[0]).profile.session_timeout_ms = 45_000;
        let mut due = |own: Ownership| {
            groups[0].assignment =
                Some(BrokerAssignment { basis: Arc::default(), ownership: vec![own.into()] });
            first_due(&groups, (0..30).map(|second| (second, 1)))
        };
        assert_eq!(due(Ownership::default()), None);
        let revoking = [((CatalogId(1), 0), 1)].into();
        assert!(matches!(
            due(Ownership { revoking, ..Default::default() }),
            Some((9, Command::ExpireGroupMembers(_)))
        ));
    }

    #[test]
    fn a_member_that_waits_for_a_generation_outlasts_its_session_timeout() {
        let due = first_due(&group(GroupPhase::Joining, true), (0..30).map(|second| (second, 1)));
        assert!(matches!(due, Some((9, Command::TimeOutRebalance(_)))), "{due:?}");
    }
}
