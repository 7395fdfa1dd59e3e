//! Retention on the leader: it looks every now and then and proposes what its state calls for.
//!
//! One look, in this order; each step works with what the one before has done to the state:
//!
//! 1. expire: minimums of queues move past what their topics keep no longer;
//! 2. carry: half messages, timers and [waiting retries](super::waiting_retries) that alone hold old segments are stored once more at the end;
//! 3. release: the oldest byte that is still referred to is written down. From then on every replica
//!    purges its log and deletes its segments by itself (`raft-store`, `group/schedule`). What is not archived
//!    is released only on a nearly full disk;
//! 4. the [size limit](super::size_limit) moves or expires what is still too much, and steps 2 and 3 are repeated.
//!
//! [Compaction](super::sealing) runs beside these steps.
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
use ledgermq_edge::request::NotExecuted;
use ledgermq_state::{
    Answer, BrokerState, CarryPlan, Command, ExpireMessages, LogPins, Owed, Pinned, QueueSizes, ReleaseLog,
    TopicId, encode_carried,
};
use tokio::time::{Instant, MissedTickBehavior};

use super::auto_creation::expire_idle_groups;
use super::hosted_group::{Ended, HostedGroup, unexpected};
use super::relocation::keep_relocating;
use super::sealing::{keep_sealing, planning, seal};
use super::size_limit::{self, Postponement, SizePlan};
use crate::defects::{self, Defect};

const LOG_TARGET: &str = log_target!("retention");

/// Carried in one look, so that carrying never takes more of the disk than clients do.
const CARRY_LOOK_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// While the disk is full, producers wait for what is found.
const FULL_DISK_INTERVAL: Duration = Duration::from_secs(1);
/// An opened batch that nobody reads leaves the cache after this time, or up to twice as long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// The log is kept for the archive only while this many more segments of messages fit.
const HOLD_ROOM_SEGMENTS: u64 = 4;
/// Between two carrying entries.
const CARRY_PAUSE: Duration = Duration::from_millis(20);

/// What the configuration says about keeping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetentionSettings {
    /// How long a topic without a retention of its own keeps its messages; 0: for ever.
    pub retention_ms: u64,
    /// The disk space of the log, beyond which the oldest messages expire; 0: no limit.
    pub log_bytes_max: u64,
    pub check_interval_ms: u64,
    pub segment_bytes: u64,
    pub disk_free_min_bytes: u64,
    /// 0: kept files are not scrubbed.
    pub scrub_interval_ms: u64,
}

/// What the last look of this leader found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LastLook {
    pub pins: LogPins,
    pub holder: Option<Pinned>,
}

/// Looks after the log, while this node leads.
pub async fn keep_retention(hosted: Weak<HostedGroup>) {
    let Some(every) = hosted.upgrade().map(|hosted| hosted.settings.retention.check_interval_ms) else {
        return;
    };
    let every = Duration::from_millis(every);
    tokio::join!(
        keep_releasing(hosted.clone(), every),
        keep_relocating(hosted.clone(), every),
        keep_sealing(hosted, every)
    );
}

async fn keep_releasing(hosted: Weak<HostedGroup>, every: Duration) {
    let mut ticks = tokio::time::interval(every.min(FULL_DISK_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut sizes, mut postponement) = (QueueSizes::default(), Postponement::default());
    let (mut next_look, mut next_sweep) = (Instant::now(), Instant::now());
    loop {
        let now = ticks.tick().await;
        let Some(hosted) = hosted.upgrade() else { return };
        if now >= next_sweep {
            hosted.opened_batches.sweep();
            next_sweep = now + SWEEP_INTERVAL;
        }
        if !hosted.leads() || !hosted.may_delete() {
            postponement = Postponement::default();
            continue;
        }
        if now < next_look && hosted.has_room_for_messages() {
            continue;
        }
        next_look = now + every;
        if let Err(ended) = look_once(&hosted, &mut sizes, &mut postponement).await {
            tracing::debug!(target: LOG_TARGET, group = %hosted.name(), ?ended, "a retention pass failed; will retry");
        }
        if let Err(ended) = expire_idle_groups(&hosted).await {
            tracing::debug!(target: LOG_TARGET, group = %hosted.name(), ?ended, "the expiry of idle consumer groups is postponed");
        }
    }
}

async fn look_once(
    hosted: &Arc<HostedGroup>,
    sizes: &mut QueueSizes,
    postponement: &mut Postponement,
) -> Result<(), Ended> {
    hosted.record_pauses().await?;
    let settings = hosted.retention();
    let (now, pauses) = (hosted.now(), hosted.pauses());
    let mut measured = std::mem::take(sizes);
    let plan = move |state: &BrokerState| {
        let mut plans = state.expiry_plan_by(&|age_ms| pauses.cutoff(age_ms), settings.retention_ms, None);
        plans.extend(state.queue_size_plan(&mut measured, now, settings.retention_ms));
        (plans, measured)
    };
    let plans;
    (plans, *sizes) = look_at(hosted, plan).await?;
    expire(hosted, plans).await?;
    carry_and_release(hosted, None).await?;
    let SizePlan { compaction, evacuation, expiry, log_bytes_max } =
        size_limit::plan(hosted, postponement).await?;
    if let Some(seals) = compaction {
        seal(hosted, seals).await?;
    }
    expire(hosted, expiry).await?;
    expire(hosted, evacuation.carry_out(hosted).await?).await?;
    if log_bytes_max.is_some() {
        carry_and_release(hosted, log_bytes_max).await?;
    }
    Ok(())
}

impl HostedGroup {
    /// Appends an entry that changes nothing, at any feature level.
    pub async fn propose_nothing(&self) -> Result<(), Ended> {
        let command = Command::ReleaseLog(ReleaseLog { below: PhysicalOffset(0) });
        self.propose_on_full_disk(command.encode(self.now())).await?;
        Ok(())
    }
}

async fn expire(hosted: &HostedGroup, plans: Vec<ExpireMessages>) -> Result<(), Ended> {
    for plan in plans {
        let topic = plan.topic;
        match hosted.propose_on_full_disk(Command::ExpireMessages(plan).encode(hosted.now())).await? {
            Answer::Expired { messages, unread } if unread > 0 => {
                let topic = hosted.state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default();
                tracing::warn!(target: LOG_TARGET, group = %hosted.name(), topic, messages, unread, "messages expired unread");
            }
            // A topic deleted meanwhile is refused.
            Answer::Expired { .. } | Answer::Refused(_) => {}
            other => return Err(unexpected("ExpireMessages", &other)),
        }
    }
    Ok(())
}

/// A rolled-back message holds the log only within its last `log_bytes_max`, and one segment while space is short.
async fn carry_and_release(hosted: &Arc<HostedGroup>, log_bytes_max: Option<u64>) -> Result<(), Ended> {
    let settings = hosted.retention();
    // The time at which the retention of a rollback would end now, had there been no pause.
    let now = hosted.pauses().cutoff(settings.retention_ms).saturating_add_ms(settings.retention_ms);
    let pins = look_at(hosted, BrokerState::log_pins).await?;
    if defects::is_active(Defect::OwedReleased) {
        return release(hosted, pins.without_owed()).await;
    }
    // On a nearly full disk it comes out of the room that is left.
    let carry_bytes_max = CARRY_LOOK_BYTES_MAX.min(hosted.group.room_bytes() / 4);
    let carries_retries = super::waiting_retries::carry(hosted, pins, carry_bytes_max).await?;
    let pins = if carries_retries { look_at(hosted, BrokerState::log_pins).await? } else { pins };
    let plan = look_at(hosted, move |state| state.carry_plan(&pins, settings.segment_bytes, carry_bytes_max))
        .await?;
    let carries = !plan.records.is_empty();
    carry(hosted, plan).await?;
    let pins = if carries { look_at(hosted, BrokerState::log_pins).await? } else { pins };
    *hosted.last_look.lock() = LastLook { pins, holder: pins.holder() };
    // To the byte only where that deletes something: each such entry makes the log longer, too.
    let wants_all = (!hosted.has_room_for_messages() && hosted.group.has_finished_segments())
        || hosted.group.purge_waits_for_entries();
    let edge = if wants_all { pins.edge_of_full_log() } else { pins.edge() };
    let may_hold = hosted.has_room_for_messages() && edge > hosted.state.retention_view().released_below;
    let when_short = planning(hosted).is_short.then_some(settings.segment_bytes);
    let log_bytes_max = log_bytes_max.into_iter().chain(when_short).min();
    let held =
        move |state: &BrokerState| state.oldest_recent_rollback(now, settings.retention_ms, log_bytes_max);
    let held = if may_hold { look_at(hosted, held).await? } else { None };
    release(hosted, held.map_or(edge, |held| held.min(edge))).await
}

async fn release(hosted: &HostedGroup, below: PhysicalOffset) -> Result<(), Ended> {
    // Sends matter more than the archive's past, and it gets a new start after a gap.
    let held_from = *hosted.log_held_from.lock();
    let room_min =
        hosted.settings.log_room_min_bytes.saturating_add(HOLD_ROOM_SEGMENTS * hosted.group.segment_bytes());
    let below =
        held_from.filter(|_| hosted.group.room_bytes() >= room_min).map_or(below, |held| held.min(below));
    if below <= hosted.state.retention_view().released_below {
        return Ok(());
    }
    let release = Command::ReleaseLog(ReleaseLog { below });
    match hosted.propose_on_full_disk(release.encode(hosted.now())).await? {
        Answer::LogReleased { .. } => Ok(()),
        other => Err(unexpected("ReleaseLog", &other)),
    }
}

async fn carry(hosted: &Arc<HostedGroup>, plan: CarryPlan) -> Result<(), Ended> {
    let bytes_max = hosted.settings.entry_limits.carried_bytes;
    let mut records = plan.records.into_iter().peekable();
    while records.peek().is_some() {
        let mut batch: Vec<(Owed, TopicId, Bytes)> = Vec::new();
        let mut bytes = 0;
        while let Some((owed, topic, entry)) =
            records.next_if(|(_, _, entry)| bytes == 0 || bytes + entry.record_bytes as usize <= bytes_max)
        {
            let log = Arc::clone(&hosted.records);
            let read = hosted.beside.run(move || log.read(entry.physical, entry.record_bytes)).await?;
            if let Ok(Some(record)) = super::records::checked(hosted, entry.physical, read) {
                bytes += record.len();
                batch.push((owed, topic, record));
            }
        }
        if batch.is_empty() {
            continue;
        }
        match hosted.propose_on_full_disk(encode_carried(hosted.now(), &batch)).await? {
            Answer::Carried(_) => tokio::time::sleep(CARRY_PAUSE).await,
            other => return Err(unexpected("CarryRecords", &other)),
        }
    }
    Ok(())
}

async fn look_at<T: Send + 'static>(
    hosted: &HostedGroup,
    work: impl FnOnce(&BrokerState) -> T + Send + 'static,
) -> Result<T, NotExecuted> {
    let state = Arc::clone(&hosted.state);
    hosted.beside.run(move || work(&state)).await
}
