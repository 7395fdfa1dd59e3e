//! Which broker group takes a message without order, while a topic spreads over more of them.
//!
//! The message id decides ([`order_for`](crate::metadata::topics::order_for)), so a group that joins a topic takes over a
//! share of the ids, and knows nothing of their first tries. For those ids:
//!
//! | Since the group joined | Asked whether it is a repeat | Stores it otherwise |
//! |---|---|---|
//! | less than [`KNOWN_AFTER_MS`]: some edges have not heard of it | the new group | the one before |
//! | then, as long as first tries are remembered | the one before | the new group |
//! | later | nobody | the new group |
//!
//! Since each asks the other, it does no harm that the clocks of edges differ a little. Attempts that overlap
//! are settled by a handover (`produce::first_attempts`).
//!
//! A group whose route offers no write queue is only asked whether the message is a duplicate. It is chosen if all
//! groups are closed, and its leader then gives the error. After it has reopened, the group that stood in for it is
//! asked first, as long as first tries are remembered.
//!
//! Where one of these groups delegates the id to its [run](super::runs), the groups that the same rules find in the
//! order of the run take its place.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, QueueId};

use super::runs::Run;
use super::topics::order_for;
use crate::request::TopicDescription;
use crate::request::topology::ClusterView;

/// How long an attempt may be on its way after it was routed.
const IN_FLIGHT_MS: u64 = 60_000;
/// Longer than an edge believes that a group lacks a topic.
const KNOWN_AFTER_MS: u64 = 5_000;
/// Longer than an edge believes that a group is still closed, or at its former feature level.
pub(super) const STALE_MS: u64 = 60_000;

/// What the last change of a topic in one broker group means for retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Routing {
    Settled,
    /// An earlier attempt may be stored in another broker group.
    Changed,
    /// It may also be still on its way there.
    Changing,
}

impl Routing {
    pub(crate) fn of(topic: &TopicDescription, now: UnixMillis) -> Self {
        let joined = has_joined(topic).then(|| joined_at(topic, now).get().saturating_add(KNOWN_AFTER_MS));
        let reopened = (topic.reopened.get() > 0).then(|| topic.reopened.get().saturating_add(STALE_MS));
        joined.max(reopened).map_or(Self::Settled, |known| Self::after(known, now))
    }

    /// After a change that every edge knows from `known_ms` on.
    pub(super) fn after(known_ms: u64, now: UnixMillis) -> Self {
        match now.get().saturating_sub(known_ms) {
            ms if ms <= IN_FLIGHT_MS => Self::Changing,
            ms if ms <= MESSAGE_ID_WINDOW_MS => Self::Changed,
            _ => Self::Settled,
        }
    }
}

/// A time of creation identifies its topic, so it stays in the future after a wrong clock was corrected.
fn joined_at(topic: &TopicDescription, now: UnixMillis) -> UnixMillis {
    if topic.created.saturating_ms_since(now) > MESSAGE_ID_WINDOW_MS { UnixMillis(0) } else { topic.created }
}

/// A topic without order has a placement only in a group that joined it.
fn has_joined(topic: &TopicDescription) -> bool {
    topic.placement.is_some() && topic.message_type != MessageType::Fifo
}

/// Where a message goes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Carriers {
    /// May have its first try.
    pub(crate) asked_first: Vec<GroupName>,
    pub(crate) chosen: GroupName,
    /// A topic is compacted, so [keys](crate::produce::keys) decide instead.
    pub(crate) is_keyed: bool,
    /// `Some` if a group has delegated the id to its run: whether that group may still have an attempt.
    pub(crate) by_run: Option<Routing>,
}

/// Finds them. It names the groups that matter, and is shown the topics of those that have them.
pub(crate) struct Search<'a> {
    cluster: &'a ClusterView,
    now: UnixMillis,
    order: std::vec::IntoIter<GroupName>,
    choice: Choice,
    /// Until the search by the run begins.
    run: Option<Run>,
    delegating: Vec<(GroupName, Routing)>,
    /// Once it has begun.
    by_id: Option<Carriers>,
}

impl<'a> Search<'a> {
    /// For a send whose first message has this id and queue.
    pub(crate) fn new(cluster: &'a ClusterView, id: &str, queue: Option<QueueId>, now: UnixMillis) -> Self {
        let run = if queue.is_none() && cluster.groups.len() > 1 { Run::of(id) } else { None };
        Self { run, ..Self::among(cluster, order_for(id, cluster.groups.keys()), now) }
    }

    /// Only these groups, in this order.
    pub(crate) fn among(cluster: &'a ClusterView, order: Vec<GroupName>, now: UnixMillis) -> Self {
        let (order, choice) = (order.into_iter(), Choice::default());
        Self { cluster, now, order, choice, run: None, delegating: Vec::new(), by_id: None }
    }

    pub(crate) fn next_group(&mut self) -> Option<GroupName> {
        self.order.next().or_else(|| {
            let run = self.run.take().filter(|_| !self.delegating.is_empty() && !self.choice.is_keyed)?;
            self.by_id = std::mem::take(&mut self.choice).made();
            self.order = order_for(run.key(), self.cluster.groups.keys()).into_iter();
            self.order.next()
        })
    }

    pub(crate) fn consider(&mut self, group: &GroupName, topics: &[TopicDescription]) {
        let delegation = self.run.and_then(|run| run.delegation(topics.first()?.runs_since, self.now));
        self.delegating.extend(delegation.map(|routing| (group.clone(), routing)));
        if self.choice.consider(group, topics, self.now) {
            self.order = Default::default();
        }
    }

    /// `None` if it was shown no group.
    pub(crate) fn made(self) -> Option<Carriers> {
        let last = self.choice.made()?;
        let Some(by_id) = self.by_id else { return Some(last) };
        let delegation = |group: &GroupName| self.delegating.iter().find(|of| of.0 == *group).map(|of| of.1);
        let chosen = if delegation(&by_id.chosen).is_some() { &last.chosen } else { &by_id.chosen }.clone();
        let of_id = by_id.asked_first.into_iter().chain([by_id.chosen]);
        let of_id = of_id.filter(|group| delegation(group) != Some(Routing::Settled));
        let mut asked_first = Vec::new();
        for group in of_id.chain(last.asked_first).chain([last.chosen]) {
            if group != chosen && !asked_first.contains(&group) {
                asked_first.push(group);
            }
        }
        let by_run = self.delegating.iter().map(|(_, routing)| *routing).max();
        Some(Carriers { asked_first, chosen, is_keyed: last.is_keyed, by_run })
    }
}

/// The result for one order of the groups.
#[derive(Default)]
pub(crate) struct Choice {
    asked_first: Vec<GroupName>,
    chosen: Option<GroupName>,
    closed: Vec<GroupName>,
    is_keyed: bool,
}

impl Choice {
    /// Whether groups further down the order do not matter.
    pub(crate) fn consider(
        &mut self,
        group: &GroupName,
        topics: &[TopicDescription],
        now: UnixMillis,
    ) -> bool {
        self.is_keyed |= topics.iter().any(|topic| topic.config.is_compacted());
        if topics.iter().any(|topic| topic.writable_queues() == 0) {
            self.closed.push(group.clone());
            return false;
        }
        let joined = topics.iter().filter(|topic| has_joined(topic));
        let joined_ms_ago =
            joined.map(|topic| now.saturating_ms_since(joined_at(topic, now))).min().unwrap_or(u64::MAX);
        if self.chosen.is_none() && joined_ms_ago >= KNOWN_AFTER_MS {
            self.chosen = Some(group.clone());
        } else {
            self.asked_first.push(group.clone());
        }
        topics.iter().all(|topic| Routing::of(topic, now) == Routing::Settled)
    }

    /// `None` if it was shown no group.
    fn made(mut self) -> Option<Carriers> {
        let chosen = self.chosen.or_else(|| self.asked_first.pop()).or_else(|| self.closed.pop())?;
        self.asked_first.append(&mut self.closed);
        Some(Carriers { asked_first: self.asked_first, chosen, is_keyed: self.is_keyed, by_run: None })
    }
}
