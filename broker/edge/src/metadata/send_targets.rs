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
//! Since each asks the other, it does no harm that the clocks of edges differ a little. Two tries that are
//! under way together at the moment of the change may both be stored.
//!
//! A group whose route offers no write queue is only asked whether the message is a duplicate. It is chosen if all
//! groups are closed, and its leader then gives the error. After it has reopened, the group that stood in for it is
//! asked first, as long as first tries are remembered.

use ledgermq_common::GroupName;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::message::MessageType;

use crate::request::TopicDescription;

/// A generation that no topic has: a leader answers a repeat that names it, and stores nothing else.
pub const REPEATS_ONLY: u32 = u32::MAX;
/// Longer than an edge believes that a group lacks a topic.
const KNOWN_AFTER_MS: u64 = 5_000;
/// Longer than an edge believes that a group is still closed.
const REOPENING_KNOWN_AFTER_MS: u64 = 60_000;

/// Where a message goes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Carriers {
    /// May have its first try.
    pub(crate) asked_first: Vec<GroupName>,
    pub(crate) chosen: GroupName,
    /// A topic is compacted, so [keys](crate::produce::keys) decide instead.
    pub(crate) is_keyed: bool,
}

/// Finds them among the groups that have the topics, which it is shown in the order of the message id.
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
        // A topic without order has a placement only in a group that joined it.
        let joined = topics
            .iter()
            .filter(|topic| topic.placement.is_some() && topic.message_type != MessageType::Fifo);
        let joined_ms_ago =
            joined.map(|topic| now.saturating_ms_since(topic.created)).min().unwrap_or(u64::MAX);
        if self.chosen.is_none() && joined_ms_ago >= KNOWN_AFTER_MS {
            self.chosen = Some(group.clone());
        } else {
            self.asked_first.push(group.clone());
        }
        let has_just_reopened = topics.iter().any(|topic| {
            topic.reopened.get() > 0
                && now.saturating_ms_since(topic.reopened) <= REOPENING_KNOWN_AFTER_MS + MESSAGE_ID_WINDOW_MS
        });
        joined_ms_ago > KNOWN_AFTER_MS + MESSAGE_ID_WINDOW_MS && !has_just_reopened
    }

    /// `None` if it was shown no group.
    pub(crate) fn made(mut self) -> Option<Carriers> {
        let chosen = self.chosen.or_else(|| self.asked_first.pop()).or_else(|| self.closed.pop())?;
        self.asked_first.append(&mut self.closed);
        Some(Carriers { asked_first: self.asked_first, chosen, is_keyed: self.is_keyed })
    }
}
