//! Why a message has left its queue.

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_state::{
    Decision, ExpiryCause, FormerPlace, FoundRecord, MessageIdHash, MessageType, StoredMessage, TimerState,
    TopicId, TransactionState,
};

use crate::kernel::Kernel;

/// For a message that is in no queue: where it was, if it has been deleted from there. Its record may stay in the log
/// for long, and no query may return it.
pub(crate) fn former_place(
    kernel: &Kernel,
    record: FoundRecord,
    stored: &StoredMessage,
) -> Option<FormerPlace> {
    let state = &kernel.state;
    if was_never_visible(kernel, record, stored) {
        return None;
    }
    let due = stored.properties.deliver_at_ms.map(UnixMillis);
    let is_half = stored.message_type == MessageType::Transaction;
    let queue = match &stored.properties.lite_topic {
        Some(name) if stored.message_type == MessageType::Lite => state.lite_queue(stored.topic, name)?,
        _ => stored.queue,
    };
    state.former_place(stored.topic, queue, record.address(), due.or(is_half.then_some(UnixMillis(0))))
}

/// Whether it waits for its time or its commit, or was recalled or rolled back.
pub(super) fn was_never_visible(kernel: &Kernel, record: FoundRecord, stored: &StoredMessage) -> bool {
    let (state, identity) = (&kernel.state, kernel.state.identity_of(record.physical));
    match stored.message_type {
        MessageType::Transaction => matches!(
            state.transaction(identity, MessageIdHash::of(stored.id.as_bytes())),
            Some(TransactionState::Open(_) | TransactionState::Decided { decision: Decision::Rollback, .. })
        ),
        _ => stored.properties.deliver_at_ms.is_some_and(|due| {
            matches!(
                state.timer(UnixMillis(due), identity),
                TimerState::Pending { .. } | TimerState::Recalled
            )
        }),
    }
}

/// Why a message was deleted; `None` if that cannot be told.
pub(crate) fn cause(
    kernel: &Kernel,
    topic: TopicId,
    queue: QueueId,
    place: FormerPlace,
) -> Option<ExpiryCause> {
    let deletions = kernel.state.deletions_of(topic, queue, place);
    // Expiry is not always recorded, so a message without its offset may belong to none of these.
    let may_have_expired = has_outlived_retention(kernel, topic, place.since);
    match deletions.first() {
        Some(first) if place.offset.is_some() => Some(first.cause),
        Some(first) if !may_have_expired => {
            deletions.iter().all(|of| of.cause == first.cause).then_some(first.cause)
        }
        _ => (may_have_expired && deletions.iter().all(|of| of.cause == ExpiryCause::Time))
            .then_some(ExpiryCause::Time),
    }
}

pub(crate) fn has_outlived_retention(kernel: &Kernel, topic: TopicId, visible_at: UnixMillis) -> bool {
    let retention_ms = kernel.state.topic_retention(topic, kernel.retention().retention_ms).retention_ms;
    retention_ms > 0 && visible_at.saturating_add_ms(retention_ms) <= kernel.now()
}
