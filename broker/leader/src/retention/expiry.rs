//! Retention on the leader: a periodic pass proposes what the state calls for.
//!
//! A pass has these steps, each on the state that the one before has left:
//!
//! 1. expire: minimums of queues move past what their topics keep no longer;
//! 2. carry: half messages, timers and [waiting retries](super::waiting_retries) that alone hold old segments are stored once more at the end;
//! 3. release: the oldest byte that is still referred to is written down. From then on every replica
//!    purges its log and deletes its segments by itself (`raft-store`, `group/schedule`). What is not archived
//!    is released only on a nearly full disk;
//! 4. the [size limit](super::size_limit) moves or expires what is still too much, and steps 2 and 3 are repeated.
//!
//! [Compaction](super::sealing) runs concurrently with these steps.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the leader goes between two steps | the next one looks from the start; every step is complete by itself |
//! | a record that is to be carried cannot be read | it is left where it is and pins its segment; an error in the log, every look |
//! | it was decided, fired or recalled meanwhile | apply does not carry it |
//! | the retention of the topic was changed meanwhile | apply expires nothing; the next look goes by the new one |

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::local_window::LocalWindow;
use ledgermq_edge::request::NotExecuted;
use ledgermq_state::{
    BrokerState, CarryPlan, ExpireMessages, Expired, LogPins, Owed, Pinned, Proposal, QueueSizes, ReleaseLog,
    TopicId, Typed, encode_carried,
};
use tokio::time::{Instant, MissedTickBehavior};

use super::relocation::keep_relocating;
use super::sealing::{keep_sealing, planning, seal};
use super::size_limit::{self, Postponement, SizePlan};
use super::tiering::keep_tiering;
use super::{Retainer, waiting_retries};
use crate::consumers::auto_creation::expire_idle_groups;
use crate::defects::{self, Defect};
use crate::kernel::bucket::Agreed;
use crate::kernel::errors::Ended;
use crate::kernel::{Kernel, records};

const LOG_TARGET: &str = log_target!("retention");

/// Carried in one pass, so that carrying never takes more of the disk than clients do.
const CARRY_LOOK_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// While the disk is full, producers wait for what is found.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(1);
/// An opened batch that nobody reads leaves the cache after this time, or up to twice as long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The log is pinned for the archive only while this many more segments of messages fit.
const HOLD_ROOM_SEGMENTS: u64 = 4;
/// Between two carrying entries.
const CARRY_PAUSE: Duration = Duration::from_millis(20);

/// What the last retention pass of this leader found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionPass {
    pub pins: LogPins,
    pub holder: Option<Pinned>,
}

/// Runs retention, relocation, sealing and tiering.
pub(crate) async fn keep_retention(retainer: Weak<Retainer>) {
    let Some(every) = retainer.upgrade().map(|retainer| retainer.kernel.settings.retention.check_interval_ms)
    else {
        return;
    };
    let every = Duration::from_millis(every);
    tokio::join!(
        keep_releasing(retainer.clone(), every),
        keep_relocating(retainer.clone(), every),
        keep_sealing(retainer.clone(), every),
        Box::pin(keep_tiering(retainer, every))
    );
}

async fn keep_releasing(retainer: Weak<Retainer>, every: Duration) {
    let mut ticks = tokio::time::interval(every.min(FULL_DISK_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut sizes, mut postponement) = (QueueSizes::default(), Postponement::default());
    let (mut next_look, mut next_sweep) = (Instant::now(), Instant::now());
    loop {
        let now = ticks.tick().await;
        let Some(retainer) = retainer.upgrade() else { return };
        if now >= next_sweep {
            retainer.kernel.opened_batches().sweep();
            next_sweep = now + SWEEP_INTERVAL;
        }
        if !retainer.kernel.leads() || !retainer.kernel.may_delete() {
            postponement = Postponement::default();
            continue;
        }
        if now < next_look && retainer.kernel.has_room_for_messages() {
            continue;
        }
        next_look = now + every;
        if let Err(ended) = run_pass(&retainer, &mut sizes, &mut postponement).await {
            tracing::debug!(
                target: LOG_TARGET, group = %retainer.kernel.name(), ?ended,
                "a retention pass failed; will retry"
            );
        }
        if let Err(ended) = expire_idle_groups(&retainer.consumers).await {
            tracing::debug!(
                target: LOG_TARGET, group = %retainer.kernel.name(), ?ended,
                "the expiry of idle consumer groups is postponed"
            );
        }
    }
}

async fn run_pass(
    retainer: &Arc<Retainer>,
    sizes: &mut QueueSizes,
    postponement: &mut Postponement,
) -> Result<(), Ended> {
    retainer.kernel.record_pauses().await?;
    let settings = retainer.kernel.retention();
    let (now, pauses) = (retainer.kernel.now(), retainer.kernel.pauses());
    let mut measured = std::mem::take(sizes);
    let plan = move |state: &BrokerState| {
        let mut plans = state.expiry_plan_by(&|age_ms| pauses.cutoff(age_ms), settings.retention_ms, None);
        plans.extend(state.queue_size_plan(&mut measured, now, settings.retention_ms));
        (plans, measured)
    };
    let plans;
    (plans, *sizes) = read_blocking(&retainer.kernel, plan).await?;
    expire(&retainer.kernel, plans).await?;
    carry_and_release(retainer, None).await?;
    let SizePlan { compaction, evacuation, expiry, log_bytes_max } =
        size_limit::plan(&retainer.kernel, postponement).await?;
    if let Some(seals) = compaction {
        seal(&retainer.kernel, seals).await?;
    }
    expire(&retainer.kernel, expiry).await?;
    expire(&retainer.kernel, evacuation.execute(&retainer.kernel).await?).await?;
    if log_bytes_max.is_some() {
        carry_and_release(retainer, log_bytes_max).await?;
    }
    Ok(())
}

async fn expire(kernel: &Kernel, plans: Vec<ExpireMessages>) -> Result<(), Ended> {
    for plan in plans {
        let topic = plan.topic;
        match kernel.propose_on_full_disk(Typed::ExpireMessages(plan).encode(kernel.now())).await? {
            Ok(Expired { messages, unread }) if unread > 0 => {
                let topic = kernel.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default();
                tracing::warn!(
                    target: LOG_TARGET, group = %kernel.name(), topic, messages, unread,
                    "messages expired unread"
                );
            }
            // A topic deleted meanwhile is refused.
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// A rolled-back message holds the log only within its last `log_bytes_max`, and one segment while space is short.
async fn carry_and_release(retainer: &Arc<Retainer>, log_bytes_max: Option<u64>) -> Result<(), Ended> {
    let settings = retainer.kernel.retention();
    // The time at which the retention of a rollback would end now, had there been no pause.
    let now = retainer.kernel.pauses().cutoff(settings.retention_ms).saturating_add_ms(settings.retention_ms);
    let pins = read_blocking(&retainer.kernel, BrokerState::log_pins).await?;
    if defects::is_active(Defect::OwedReleased) {
        return release(retainer, pins.without_owed()).await;
    }
    // On a nearly full disk it comes out of the room that is left.
    let carry_bytes_max = CARRY_LOOK_BYTES_MAX.min(retainer.kernel.group.room_bytes() / 4);
    let carries_retries = waiting_retries::carry(&retainer.kernel, pins, carry_bytes_max).await?;
    let pins =
        if carries_retries { read_blocking(&retainer.kernel, BrokerState::log_pins).await? } else { pins };
    let plan = read_blocking(&retainer.kernel, move |state| {
        state.carry_plan(&pins, settings.segment_bytes, carry_bytes_max)
    })
    .await?;
    let carries = !plan.records.is_empty();
    carry(&retainer.kernel, plan).await?;
    let pins = if carries { read_blocking(&retainer.kernel, BrokerState::log_pins).await? } else { pins };
    *retainer.last_pass.lock() = RetentionPass { pins, holder: pins.holder() };
    // To the byte only where that deletes something: each such entry makes the log longer, too.
    let wants_all = (!retainer.kernel.has_room_for_messages()
        && retainer.kernel.group.has_finished_segments())
        || retainer.kernel.group.purge_waits_for_entries();
    let edge = if wants_all { pins.edge_of_full_log() } else { pins.edge() };
    let may_hold = retainer.kernel.has_room_for_messages()
        && edge > retainer.kernel.state.retention_view().released_below;
    let when_short = planning(&retainer.kernel).is_short.then_some(settings.segment_bytes);
    let window = match retainer.kernel.local_window() {
        Agreed::Window(LocalWindow::Bytes(bytes)) => Some(bytes),
        _ => None,
    };
    let log_bytes_max = log_bytes_max.into_iter().chain(when_short).chain(window).min();
    let held =
        move |state: &BrokerState| state.oldest_recent_rollback(now, settings.retention_ms, log_bytes_max);
    let held = if may_hold { read_blocking(&retainer.kernel, held).await? } else { None };
    release(retainer, held.map_or(edge, |held| held.min(edge))).await
}

async fn release(retainer: &Retainer, below: PhysicalOffset) -> Result<(), Ended> {
    // Sends matter more than the archive's past, and it gets a new start after a gap.
    let held_from = retainer.log_held_from();
    let room_min = retainer
        .kernel
        .settings
        .log_room_min_bytes
        .saturating_add(HOLD_ROOM_SEGMENTS * retainer.kernel.group.segment_bytes());
    let below = held_from
        .filter(|_| retainer.kernel.group.room_bytes() >= room_min)
        .map_or(below, |held| held.min(below));
    if below <= retainer.kernel.state.retention_view().released_below {
        return Ok(());
    }
    let release = Typed::ReleaseLog(ReleaseLog { below });
    retainer.kernel.propose_on_full_disk(release.encode(retainer.kernel.now())).await??;
    Ok(())
}

async fn carry(kernel: &Arc<Kernel>, plan: CarryPlan) -> Result<(), Ended> {
    let bytes_max = kernel.settings.entry_limits.carried_bytes;
    let mut records = plan.records.into_iter().peekable();
    while records.peek().is_some() {
        let mut batch: Vec<(Owed, TopicId, Bytes)> = Vec::new();
        let mut bytes = 0;
        while let Some((owed, topic, entry)) =
            records.next_if(|(_, _, entry)| bytes == 0 || bytes + entry.record_bytes as usize <= bytes_max)
        {
            let log = Arc::clone(&kernel.records);
            let read = kernel.blocking.run(move || log.read(entry.physical, entry.record_bytes)).await?;
            if let Ok(Some(record)) = records::checked(kernel, entry.physical, read) {
                bytes += record.len();
                batch.push((owed, topic, record));
            }
        }
        if batch.is_empty() {
            continue;
        }
        kernel.propose_on_full_disk(Proposal::CarryRecords(encode_carried(kernel.now(), &batch))).await??;
        tokio::time::sleep(CARRY_PAUSE).await;
    }
    Ok(())
}

async fn read_blocking<T: Send + 'static>(
    kernel: &Kernel,
    work: impl FnOnce(&BrokerState) -> T + Send + 'static,
) -> Result<T, NotExecuted> {
    let state = Arc::clone(&kernel.state);
    kernel.blocking.run(move || work(&state)).await
}

impl Retainer {
    /// Where the log that is not archived begins. `None` without an archive.
    pub(crate) fn log_held_from(&self) -> Option<PhysicalOffset> {
        *self.unarchived_from.lock()
    }

    /// Retains the log from this offset on, for the archive.
    pub(crate) fn hold_log_from(&self, offset: Option<PhysicalOffset>) {
        *self.unarchived_from.lock() = offset;
    }

    pub(crate) fn last_retention_pass(&self) -> RetentionPass {
        *self.last_pass.lock()
    }
}
