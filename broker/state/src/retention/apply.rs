//! What the commands of retention do. [`references`](crate::kernel::references) has their invariants.

use ledgermq_common::{PhysicalOffset, features};

use super::commands::{CarriedRecord, CarryRecords, ExpireMessages, ReleaseLog};
use crate::access::Access;
use crate::encoding::record_keys::{Alone, RecordKey, TimerKey};
use crate::kernel::Kernel;
use crate::kernel::commands::retention::ExpiryCause;
use crate::kernel::feature::DeletedMessages;
use crate::kernel::references::Owed;
use crate::kernel::refusal::Refusal;
use crate::names::MessageIdHash;
use crate::storage::Storage;
use crate::timers::Timers;
use crate::transactions::Transactions;
use crate::transactions::commands::conflict::TransactionRef;

/// The result of `ExpireMessages`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expired {
    pub messages: u64,
    /// Of these, summed over the consumer groups: not read yet.
    pub unread: u64,
}

/// Raises the minimums of the queues; the caller tells the features. `None` if the topic's settings have changed since
/// the plan, or spare the messages.
pub(crate) fn expire(
    kernel: &mut Kernel,
    access: &Access,
    storage: &Storage,
    command: &ExpireMessages,
) -> Result<Option<DeletedMessages>, Refusal> {
    let ExpireMessages { topic, stored_before, cause, retention, .. } = *command;
    if !kernel.topics.contains_key(&topic) {
        return Err(Refusal::TopicUnknown);
    }
    let is_as_planned = match kernel.retention.of_topics.get(&topic) {
        Some(&retention_ms) => retention.is_own && retention.retention_ms == retention_ms,
        None => !retention.is_own,
    };
    let is_over = retention.retention_ms > 0
        && stored_before.saturating_add_ms(retention.retention_ms) <= kernel.scalars.now;
    let is_spared = match cause {
        _ if access.is_audit_topic(topic) => cause != ExpiryCause::Time,
        ExpiryCause::Time | ExpiryCause::Size => !kernel.topic_config(topic).deletes_by_age(),
        ExpiryCause::QueueSize(limit) => kernel.topic_config(topic).retention_bytes(true) != Some(limit),
        ExpiryCause::Request => false,
    };
    if is_spared || !is_as_planned || (cause == ExpiryCause::Time && !is_over) {
        return Ok(None);
    }
    let mut queues = Vec::new();
    for &(queue, min) in &command.queues {
        // The size of the log is no reason to delete what is in the bucket, and a queue can lose only its start.
        if cause == ExpiryCause::Size && storage.evicted().live_end((topic, queue.get())) > 0 {
            continue;
        }
        let Some(deleted) = kernel.delete_messages(topic, queue.get(), min) else { continue };
        kernel.references.progress.expired_messages += deleted.end - deleted.start;
        queues.push((queue.get(), deleted));
    }
    kernel.dirty.insert(RecordKey::RetentionProgress(Alone));
    Ok(Some(DeletedMessages { topic, cause, stored_before, queues, unread: 0 }))
}

/// Returns how many records are at the end of the log now.
pub(crate) fn carry(
    kernel: &mut Kernel,
    transactions: &Transactions,
    timers: &Timers,
    command: &CarryRecords,
    payload_at: PhysicalOffset,
) -> u32 {
    let mut carried = 0;
    for CarriedRecord { owed, topic, message } in &command.records {
        let record_bytes = u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
        // It may have been decided, fired or recalled since the leader looked.
        let (identity, is_owed) = match *owed {
            Owed::Half(id) => {
                let of = TransactionRef { transaction: id, message: MessageIdHash::of(&message.id) };
                (id, transactions.is_owed(of, *topic, record_bytes))
            }
            Owed::Timer(deliver_at, physical) => {
                let timer = timers.pending_timer(TimerKey { deliver_at, physical });
                (
                    physical,
                    timer.is_some_and(|timer| (timer.topic, timer.record_bytes) == (*topic, record_bytes)),
                )
            }
        };
        if !is_owed {
            continue;
        }
        let place = payload_at
            .checked_add(u64::from(message.record_at))
            .expect("an entry lies inside the CommitLog's range of offsets");
        kernel.references.carried.insert(identity, place);
        kernel.keys.add(*topic, &message.id, message.properties(), place, record_bytes);
        kernel.references.progress.carried_records += 1;
        kernel.references.progress.carried_bytes += u64::from(record_bytes);
        kernel.dirty.extend([RecordKey::Carried(identity), RecordKey::RetentionProgress(Alone)]);
        carried += 1;
    }
    carried
}

/// Releases no byte that has become referenced since the plan. Returns the offset below which the log is released now.
pub(crate) fn release_log(
    kernel: &mut Kernel,
    transactions: &mut Transactions,
    oldest_reference: Option<PhysicalOffset>,
    command: ReleaseLog,
) -> PhysicalOffset {
    let referenced = oldest_reference.filter(|_| kernel.feature_level() >= features::RETRY_TOPICS);
    let publishable = transactions.publishable().map(|(id, ..)| kernel.references.place_of(id));
    // An entry cannot know what lies beyond itself.
    let below =
        publishable.chain(referenced).fold(command.below.min(kernel.applying_at), PhysicalOffset::min);
    if kernel.release_log_below(below) {
        transactions.drop_checked_commits_below(kernel, below);
    }
    kernel.references.progress.released_below
}
