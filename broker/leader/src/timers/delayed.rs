//! Delayed messages on the leader: stored until their time, fired by the leader's clock, recalled.
//!
//! | Condition of a send | Answer |
//! |---|---|
//! | the delivery time is further away than `topics.delay_max_s` | ILLEGAL_DELIVERY_TIME |
//! | it is past | OK; delivered at once |
//! | the message id is in the window | OK with the first place and the first recall handle |
//! | the same, and that message has fired and was purged or has expired | stored again |
//! | the same, and that message was recalled | PRECONDITION_FAILED: storing it would let a late retry undo the recall |
//!
//! | Condition of a recall | Answer |
//! |---|---|
//! | the timer waits | OK with the message id; it will never be delivered |
//! | it was recalled before, at most `RECALL_REMEMBERED_MS` beyond its time ago | OK: a repeat of a lost answer |
//! | it fired, or was recalled longer ago | PRECONDITION_FAILED |
//! | the handle is of another topic, or of no timer | BAD_REQUEST |
//!
//! The leader sleeps until the next timer and proposes to fire what is due by its clock; a new leader
//! does the same from its own state, so a failover needs no hand-over. Firing the same timer twice is
//! impossible in apply.

use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::Message;
use ledgermq_common::recall_handle::RecallHandle;
use ledgermq_edge::request::{
    Code, GroupResponse, Recall, Refused, Stored, StoredAs, topic_not_found, validate,
};
use ledgermq_state::{
    FIRED_PER_ENTRY_MAX, FireTimers, Fired, Placed, RecallOutcome, RecallTimer, Record, Scheduled,
    StoredMessage, TimerState, TopicId, Typed,
};

use super::Timers;
use crate::kernel::errors::{self, Ended};
use crate::kernel::{Kernel, records};

const LOG_TARGET: &str = log_target!("timers");

/// The leader looks again after this long, should a wake-up be missing.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// A pause after a proposal that failed, so that a leader on its way out does not spin.
const AFTER_FAILURE: Duration = Duration::from_millis(50);

/// Each message with its delivery time.
pub(crate) fn delayed<'a>(
    kernel: &Kernel,
    now: UnixMillis,
    messages: impl Iterator<Item = &'a Message>,
    records: Vec<Record<'a>>,
) -> Result<Vec<(UnixMillis, Record<'a>)>, Refused> {
    let delayed = messages.zip(records).enumerate().map(|(index, (message, record))| {
        let (max_ms, levels) = (kernel.settings.delay_max_ms, &kernel.settings.delay_levels);
        let at_ms = validate::deliver_at_ms(index, message, now.get(), max_ms, levels)?;
        kernel.check_delivery_time(UnixMillis(at_ms))?;
        Ok((UnixMillis(at_ms), Record { deliver_at_ms: Some(at_ms), ..record }))
    });
    delayed.collect()
}

/// Fails if a message is the duplicate of one that will never be delivered.
pub(crate) fn check_not_recalled(
    kernel: &Kernel,
    topic: TopicId,
    messages: &[(UnixMillis, Record<'_>)],
) -> Result<(), Refused> {
    for (_, record) in messages {
        let Some(physical) = kernel.state.scheduled_before(topic, record) else { continue };
        let first = read_at(kernel, kernel.state.timer_place(physical));
        let deliver_at = first.and_then(|first| first.properties.deliver_at_ms).map(UnixMillis);
        if kernel.state.is_recalled(deliver_at, physical) {
            return Err(errors::original_has_ended(record.id, "recalled"));
        }
    }
    Ok(())
}

pub(crate) fn stored(
    timers: &Timers,
    topic: TopicId,
    messages: &[(UnixMillis, Record<'_>)],
    scheduled: Vec<Scheduled>,
) -> Vec<Stored> {
    timers.reschedule();
    let places = messages.iter().zip(scheduled).map(|(&(deliver_at, _), at)| {
        let place = match at.placed {
            Placed::Visible { queue, offset } => StoredAs::Queue { queue: Some(queue), offset },
            Placed::Pending { physical } => {
                // A repeat may name another time; the first one counts.
                let place = timers.kernel.state.timer_place(physical);
                let first = if at.repeated { read_at(&timers.kernel, place) } else { None };
                let deliver_at =
                    first.and_then(|stored| stored.properties.deliver_at_ms).map_or(deliver_at, UnixMillis);
                let (group, topic_id) =
                    (timers.kernel.id, timers.kernel.state.topic_of_recall_handle(topic, physical));
                StoredAs::Delayed(RecallHandle { group, topic_id, deliver_at, physical })
            }
        };
        let physical = match at.placed {
            Placed::Visible { queue, offset } => timers.kernel.state.locate(topic, queue, offset),
            Placed::Pending { .. } => None,
        };
        Stored { place, is_repeat: at.repeated, physical: physical.map(|entry| entry.physical) }
    });
    places.collect()
}

pub(crate) async fn recall(kernel: &Kernel, recall: &Recall) -> Result<GroupResponse, Ended> {
    let (topic_name, handle) = (recall.topic.as_str(), recall.handle);
    let topic = kernel.state.topic(topic_name).ok_or_else(|| topic_not_found(topic_name))?;
    let bad = |why: String| Ended::from(Refused::new(Code::BadRequest, why));
    if handle.group != kernel.id
        || handle.topic_id != kernel.state.topic_of_recall_handle(topic.id, handle.physical)
    {
        return Err(bad(format!(
            "recall handle is not of topic {topic_name}, or a recovery has lost its message"
        )));
    }
    match kernel.state.timer(handle.deliver_at, handle.physical) {
        TimerState::Pending { topic: of } if of == topic.id => {}
        TimerState::Recalled => {}
        TimerState::Over => return Err(too_late()),
        TimerState::Pending { .. } | TimerState::Unknown => {
            return Err(bad("recall handle names no delayed message of this topic".to_owned()));
        }
    }
    // It may have been carried, which its recall makes the state forget.
    let place = kernel.state.timer_place(handle.physical);
    let command = RecallTimer { deliver_at: handle.deliver_at, physical: handle.physical };
    match kernel.propose(Typed::RecallTimer(command).encode(kernel.now())).await?? {
        RecallOutcome::Recalled | RecallOutcome::RecalledBefore => {}
        RecallOutcome::TooLate => return Err(too_late()),
    }
    let message_id = read_at(kernel, place).map(|stored| stored.id).unwrap_or_default();
    Ok(GroupResponse::Recalled(message_id))
}

fn too_late() -> Ended {
    Refused::new(Code::PreconditionFailed, "the message is already due and cannot be recalled").into()
}

/// The message record at a position the state named.
fn read_at(kernel: &Kernel, physical: PhysicalOffset) -> Option<StoredMessage> {
    // The recall has succeeded either way; a failed read is logged and counted.
    StoredMessage::decode(&records::record_at(kernel, physical).ok()??).ok()
}

/// Fires what is due, while this node leads.
pub(crate) async fn fire_timers(timers: Weak<Timers>) {
    let Some((mut leadership, news)) = timers
        .upgrade()
        .map(|timers| (timers.kernel.raft_leadership(), std::sync::Arc::clone(&timers.changed)))
    else {
        return;
    };
    loop {
        let wait = {
            let Some(timers) = timers.upgrade() else { return };
            leadership.borrow_and_update();
            if timers.kernel.leads() { fire_due(&timers.kernel).await } else { LOOK_AGAIN }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = news.notified() => {}
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// How long until there is something to do.
async fn fire_due(kernel: &Kernel) -> Duration {
    loop {
        let now = kernel.now();
        let Some(next) = kernel.state.next_timer() else { return LOOK_AGAIN };
        if next > now {
            return Duration::from_millis(next.saturating_ms_since(now)).min(LOOK_AGAIN);
        }
        let max = kernel.settings.entry_limits.timers.min(FIRED_PER_ENTRY_MAX);
        let command = FireTimers { through: now, max };
        match kernel.propose(Typed::FireTimers(command).encode(now)).await {
            Ok(Ok(Fired { fired, .. })) => {
                tracing::trace!(target: LOG_TARGET, group = %kernel.name(), fired, "timers fired");
            }
            Ok(other) => {
                tracing::error!(
                    target: LOG_TARGET, group = %kernel.name(), ?other,
                    "FireTimers returned the result of another command"
                );
                return AFTER_FAILURE;
            }
            Err(ended) => {
                tracing::debug!(
                    target: LOG_TARGET, group = %kernel.name(), ?ended,
                    "failed to fire timers; the next leader will retry"
                );
                return AFTER_FAILURE;
            }
        }
    }
}

impl Timers {
    /// The next timer may be another one now.
    pub(crate) fn reschedule(&self) {
        self.changed.notify_one();
    }
}
