//! What this node knows about the consumers of one connection, queue by queue: which reset they have followed.
//!
//! A commit (15) does not say whether its consumer has heard of a reset, so the node infers it. No I/O happens here.
//!
//! | Event | Effect |
//! |---|---|
//! | the consumer queries its offset, and pulls from it or commits | it follows the last reset |
//! | the leader reports a later reset than the connection knows, or a pending one that it has never seen | a fence starts, and the consumer is to be notified |
//! | a commit between the target and what was pulled since | it counts, and ends the fence |
//! | any other commit | is from before the reset, and dropped. After [`FENCE_TIME`] only repeats of the dropped value are |
//! | a pull consumer that was notified pulls from elsewhere | it seeks, which ends the fence |

use std::collections::HashMap;
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, QueueOffset, ResetMark};
use ledgermq_edge::request::{CommittedOffset, QueueOf};
use tokio::time::Instant;

/// Push consumers take 10 s to follow a reset, and commit their old offset meanwhile.
const FENCE_TIME: Duration = Duration::from_secs(30);
/// A commit that rides on a pull costs a log entry, so a queue gets one per interval.
const PULL_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Beyond it all are forgotten, as at a reconnect.
const POSITIONS_MAX: usize = 65_536;

/// A consumer group in a queue.
pub(crate) type Key = (ConsumerGroupName, QueueOf);

#[derive(Debug, Default)]
pub(crate) struct Positions(HashMap<Key, Position>);

impl Positions {
    pub(crate) fn of(&mut self, key: &Key) -> &mut Position {
        if self.0.len() >= POSITIONS_MAX && !self.0.contains_key(key) {
            self.0.clear();
        }
        self.0.entry(key.clone()).or_default()
    }

    /// The queues of the same consumer group and topic.
    pub(crate) fn siblings(&self, (group, queue): &Key) -> Vec<Key> {
        self.0.keys().filter(|key| key.0 == *group && key.1.topic == queue.topic).cloned().collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Position {
    known_reset: Option<ResetMark>,
    /// The response to the last query (14), until the next pull.
    queried: Option<CommittedOffset>,
    /// The offset of the group as this connection last read or wrote it.
    stored: Option<QueueOffset>,
    last_commit: Option<QueueOffset>,
    /// The last commit was not stored.
    is_ignoring: bool,
    has_pulled: bool,
    fence: Option<Fence>,
    /// A pending reset that the next pull confirms.
    unconfirmed: Option<CommittedOffset>,
    pull_committed_at: Option<Instant>,
}

#[derive(Debug)]
struct Fence {
    target: QueueOffset,
    /// How far the consumer has pulled from the target.
    pulled_to: QueueOffset,
    is_notified: bool,
    since: Instant,
    dropped: Option<QueueOffset>,
}

impl Position {
    pub(crate) fn known_reset(&self) -> Option<ResetMark> {
        self.known_reset
    }

    pub(crate) fn has_pulled(&self) -> bool {
        self.has_pulled
    }

    pub(crate) fn queried(&mut self, stored: CommittedOffset) {
        (self.queried, self.stored) = (Some(stored), stored.offset);
    }

    pub(crate) fn follow(&mut self, stored: CommittedOffset) {
        if self.known_reset.is_none_or(|known| known <= stored.last_reset) {
            (self.known_reset, self.fence) = (Some(stored.last_reset), None);
            self.unconfirmed = stored.is_reset_pending.then_some(stored);
        }
    }

    /// Takes in what the leader has. `may_have_missed`: the consumer may have been running on another connection
    /// when a pending reset was made.
    pub(crate) fn observe(&mut self, stored: CommittedOffset, may_have_missed: bool, now: Instant) {
        let is_missed = match self.known_reset {
            Some(known) if known >= stored.last_reset => return,
            Some(_) => true,
            None => stored.is_reset_pending && may_have_missed,
        };
        self.follow(stored);
        if let Some(target) = stored.offset.filter(|_| is_missed) {
            self.move_to(target, now);
        }
    }

    /// Starts a fence: after a reset, or because the consumer's offset is from before a recovery.
    pub(crate) fn move_to(&mut self, target: QueueOffset, now: Instant) {
        let dropped = self.last_commit;
        self.fence = Some(Fence { target, pulled_to: target, is_notified: false, since: now, dropped });
    }

    pub(crate) fn begin_pull(&mut self, from: QueueOffset) {
        self.has_pulled = true;
        if let Some(queried) = self.queried.take().filter(|of| of.offset.is_none_or(|offset| offset == from))
        {
            self.follow(queried);
        }
    }

    pub(crate) fn end_pull(&mut self, from: QueueOffset, next: QueueOffset, may_seek: bool) {
        let Some(fence) = self.fence.as_mut().filter(|fence| fence.is_notified) else { return };
        if (fence.target..=fence.pulled_to).contains(&from) {
            fence.pulled_to = fence.pulled_to.max(next);
        } else if may_seek {
            self.fence = None;
        }
    }

    pub(crate) fn is_to_notify(&self) -> bool {
        self.fence.as_ref().is_some_and(|fence| !fence.is_notified)
    }

    /// The target of a reset that the consumer has not been notified of; the caller notifies it.
    pub(crate) fn take_notice(&mut self) -> Option<QueueOffset> {
        let fence = self.fence.as_mut().filter(|fence| !fence.is_notified)?;
        fence.is_notified = true;
        Some(fence.target)
    }

    pub(crate) fn take_unconfirmed(&mut self) -> Option<CommittedOffset> {
        self.unconfirmed.take()
    }

    /// Whether a commit counts while the leader has `stored`.
    pub(crate) fn accepts(&mut self, offset: QueueOffset, stored: CommittedOffset, now: Instant) -> bool {
        let is_queried = self.queried.is_some_and(|queried| {
            queried.last_reset == stored.last_reset
                && (queried.offset == Some(offset) || self.last_commit != Some(offset))
        });
        if is_queried {
            self.follow(stored);
        }
        self.observe(stored, true, now);
        let Some(fence) = &mut self.fence else { return true };
        let is_after_reset = (fence.target..=fence.pulled_to).contains(&offset);
        let is_new =
            now >= fence.since + FENCE_TIME && fence.dropped.is_some_and(|dropped| dropped != offset);
        if !is_after_reset && !is_new {
            fence.dropped = Some(offset);
            return false;
        }
        if fence.is_notified {
            self.fence = None;
        }
        true
    }

    /// Whether the commit would take back what somebody else has committed since this connection last looked.
    pub(crate) fn is_overtaken(&self, offset: QueueOffset, stored: CommittedOffset) -> bool {
        stored.offset > Some(offset) && self.stored.is_some() && self.stored != stored.offset
    }

    /// Returns whether this is the first ignored commit since the last stored one.
    pub(crate) fn end_commit(&mut self, offset: QueueOffset, is_stored: bool) -> bool {
        self.last_commit = Some(offset);
        if is_stored {
            self.stored = Some(offset);
        }
        !std::mem::replace(&mut self.is_ignoring, !is_stored) && !is_stored
    }

    /// Whether the commit within a pull is to be stored.
    pub(crate) fn takes_pull_commit(&mut self, offset: QueueOffset, now: Instant) -> bool {
        let is_due = self.pull_committed_at.is_none_or(|at| now >= at + PULL_COMMIT_INTERVAL);
        let is_taken = is_due && self.fence.is_none() && self.stored < Some(offset);
        if is_taken {
            (self.pull_committed_at, self.stored) = (Some(now), Some(offset));
        }
        is_taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(offset: u64, reset: u64) -> CommittedOffset {
        CommittedOffset {
            offset: Some(QueueOffset(offset)),
            last_reset: ResetMark(reset),
            ..CommittedOffset::default()
        }
    }

    #[test]
    fn a_consumer_that_never_follows_a_reset_has_its_new_commits_counted_again() {
        let (mut position, start) = (Position::default(), Instant::now());
        assert!(position.accepts(QueueOffset(10), stored(5, 0), start));
        for offset in [10, 11] {
            assert!(!position.accepts(QueueOffset(offset), stored(0, 7), start));
        }
        let later = start + FENCE_TIME;
        assert!(!position.accepts(QueueOffset(11), stored(0, 7), later), "a repeat would undo the reset");
        assert!(position.accepts(QueueOffset(12), stored(0, 7), later));
        assert!(position.accepts(QueueOffset(12), stored(12, 7), later));
        assert_eq!(position.take_notice(), Some(QueueOffset(0)), "its next pull still gets the reset");
    }

    #[test]
    fn a_late_commit_is_overtaken_only_by_what_others_committed() {
        let mut position = Position::default();
        position.end_commit(QueueOffset(20), true);
        assert!(!position.is_overtaken(QueueOffset(5), stored(20, 0)), "it seeks back");
        assert!(position.is_overtaken(QueueOffset(25), stored(30, 0)));
        assert!(!position.is_overtaken(QueueOffset(35), stored(30, 0)));
    }
}
