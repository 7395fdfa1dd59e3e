//! Keeps the offsets that consumers remember from before a recovery or restore from skipping messages (ADR 0082).
//!
//! A pull or commit has a bare offset, and one beyond the end that the queue had then may count lost messages. For a
//! while, such an offset is accepted only if the consumer group has committed it, or if this node has served the
//! messages before it. A wrong suspicion, as after an election, repeats messages and skips none.

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{ClientHash, ConsumerGroupId, TopicId};
use parking_lot::Mutex;

use super::Offsets;

/// All consumers of a queue are checked for this long after its first new message.
const ALL_CHECKED_MS: u64 = 60 * 60 * 1_000;
/// A consumer group whose committed offset has passed no new message is checked for this long after the recovery.
const ABSENT_CHECKED_MS: u64 = 7 * 24 * ALL_CHECKED_MS;
/// Beyond it all are forgotten, as at an election.
const PULLED_OFFSETS_MAX: usize = 1_000_000;

type QueueOfGroup = (ConsumerGroupId, TopicId, QueueId);

/// How far each client has pulled in the queues that are checked.
#[derive(Debug, Default)]
pub(super) struct PulledOffsets(Mutex<BTreeMap<(QueueOfGroup, ClientHash), QueueOffset>>);

/// The check of one consumer group in one queue.
pub(super) struct Check<'a> {
    pulled: &'a PulledOffsets,
    key: QueueOfGroup,
    /// Offsets up to this one skip nothing.
    trusted: QueueOffset,
    /// Where a consumer with a stale offset continues. It may drop its buffer, so this is the committed offset.
    pub(super) restart: QueueOffset,
}

impl<'a> Check<'a> {
    /// `None` if every offset is accepted.
    pub(super) fn of(offsets: &'a Offsets, key: QueueOfGroup) -> Option<Self> {
        let (state, (group, topic, queue)) = (&offsets.kernel.state, key);
        state.history().filter(|history| *history > 0)?;
        let ago = |ms| UnixMillis(offsets.kernel.now().get().saturating_sub(ms));
        state.history_ends_since(topic, queue, ago(ABSENT_CHECKED_MS)).into_iter().find_map(|end| {
            // The check ends when the first new message expires.
            state.queue_bounds(topic, queue).filter(|bounds| bounds.start <= end)?;
            let end = QueueOffset(end);
            let committed = state.group_offset(group, topic, queue);
            let is_checked = committed.is_some_and(|committed| committed <= end)
                || state.stored_at(topic, queue, end.get()).is_none_or(|at| at >= ago(ALL_CHECKED_MS));
            let restart = committed.unwrap_or(end);
            is_checked.then(|| Self {
                pulled: &offsets.checked_pulls,
                key,
                trusted: end.max(restart),
                restart,
            })
        })
    }

    pub(super) fn allows_pull(&self, client_id: &str, offset: QueueOffset) -> bool {
        offset <= self.trusted
            || Some(&offset) <= self.pulled.0.lock().get(&(self.key, ClientHash::of(client_id)))
    }

    pub(super) fn note_pull(&self, client_id: &str, next: QueueOffset) {
        let mut pulled = self.pulled.0.lock();
        if pulled.len() >= PULLED_OFFSETS_MAX {
            pulled.clear();
        }
        let known = pulled.entry((self.key, ClientHash::of(client_id))).or_default();
        *known = next.max(*known);
    }

    pub(super) fn check_commit(&self, offset: QueueOffset) -> Result<(), Refused> {
        let clients = (self.key, ClientHash(0))..=(self.key, ClientHash(u64::MAX));
        let limit = self.pulled.0.lock().range(clients).map(|(_, next)| *next).fold(self.trusted, Ord::max);
        if offset <= limit {
            return Ok(());
        }
        let why = format!(
            "offset {offset} is not committed: the broker group was recovered or restored, and the consumer group is \
             known to have pulled only up to offset {limit}; continue at offset {}, or reset the consumer group",
            self.restart
        );
        Err(Refused::new(Code::IllegalOffset, why))
    }
}
