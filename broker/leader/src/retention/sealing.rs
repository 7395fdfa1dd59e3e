//! Maintains the kept files of this replica (ADR 0078). The leader also proposes the seals.
//!
//! | Failure | Consequence |
//! |---|---|
//! | leadership changes | none: every replica does the same work |
//! | a record cannot be read | its queue is not compacted, with an error in the log at every check. A record of the log keeps its segment |
//! | the disk is full | files may take half of `storage.disk_free_min_bytes`; beyond that the work is tried again |
//! | a kept file is damaged or missing | the replica counts as incomplete, and is replaced if the group can spare it |

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, features};
use ledgermq_edge::request::NotExecuted;
use ledgermq_raft_store::StateMachine as _;
use ledgermq_state::{
    Planning, RelocationError, RelocationLimits, SealError, SealLimits, SealQueues, SealStep, Sealer,
    TopicId, Typed,
};
use tokio::time::sleep;

use super::Retainer;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("sealing");

/// The work pauses for each byte that it reads, so that clients keep a share of the disk and the processor.
const PAUSE_NANOS_PER_BYTE: u64 = 2;
const PAUSE_NANOS_PER_STEP: u64 = 100_000;
/// Shorter pauses add up.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const WAIT: Duration = Duration::from_millis(10);
/// The heads of compacted queues take at most this part of the room that the log has left.
const HEADS_ROOM_PART: u64 = 2;
/// Space is short once the log has room for less than this part of its length.
const SHORT_ROOM_PART: u64 = 3;
/// The table of a pass then takes about 100 MiB.
const KEYS_PER_PASS_MAX: usize = 6_000_000;
/// Freed buffers are released after so many bytes read. The allocator would keep several times the memory in use.
const RELEASE_EVERY_BYTES: usize = 32 << 20;

/// The group is held for one step at a time, so that it can be closed.
pub(super) async fn keep_sealing(weak: Weak<Retainer>, every: Duration) {
    let Ok(mut scrubbed_at) = running(&weak).map(|retainer| retainer.kernel.now()) else { return };
    for number in (0..).take_while(|_| running(&weak).is_ok()) {
        sleep(every).await;
        if let Err(ended) = propose(&weak, number).await {
            tracing::debug!(target: LOG_TARGET, ?ended, "the sealing of queues is postponed");
        }
        while let Ok(true) = round(&weak).await {}
        scrubbed_at = scrub(&weak, scrubbed_at).await.unwrap_or(scrubbed_at);
    }
}

pub(super) fn running(weak: &Weak<Retainer>) -> Result<Arc<Retainer>, NotExecuted> {
    weak.upgrade().filter(|retainer| !*retainer.kernel.stopping.borrow()).ok_or(NotExecuted::Stopping)
}

pub(super) fn planning(kernel: &Kernel) -> Planning {
    let (settings, end) = (kernel.retention(), kernel.group.status().physical_end.get());
    let room = kernel.group.room_bytes().saturating_sub(kernel.log_room_min_bytes());
    // The heads of compacted queues must not be what fills the disk, or takes the log to its limit.
    let heads_bytes_max = match settings.log_bytes_max {
        0 => room / HEADS_ROOM_PART,
        limit => (room / HEADS_ROOM_PART).min(limit / 4),
    };
    let log_bytes = end.saturating_sub(kernel.state.retention_view().released_below.get());
    Planning {
        now: kernel.now(),
        default_retention_ms: settings.retention_ms,
        segment_bytes: settings.segment_bytes,
        heads_from: PhysicalOffset(end.saturating_sub(heads_bytes_max)),
        is_short: kernel.group.is_short_of_room() || room < log_bytes / SHORT_ROOM_PART,
        kept_room_bytes: u64::MAX,
        round: 0,
    }
}

/// Kept files may take half of the disk's reserve. Blocks.
pub(super) fn kept_room_bytes(kernel: &Kernel) -> u64 {
    // An error must not be what deletes messages. Whoever writes the kept files reports it.
    let free = kernel.state.kept_free_bytes().unwrap_or(u64::MAX);
    free.saturating_sub(kernel.settings.retention.disk_free_min_bytes / 2)
}

pub(super) fn report_unreadable(kernel: &Kernel, topic: TopicId, queue: QueueId, error: &RelocationError) {
    let (group, topic) = (&kernel.name, kernel.state.topic_by_id(topic).map(|topic| topic.name));
    kernel.metrics.message_unreadable();
    tracing::error!(
        target: LOG_TARGET, %group, topic, %queue, %error,
        "a queue cannot be compacted or relocated"
    );
}

async fn propose(weak: &Weak<Retainer>, round: u64) -> Result<(), Ended> {
    let retainer = running(weak)?;
    if !retainer.kernel.leads()
        || !retainer.kernel.may_delete()
        || retainer.kernel.state.feature_level() < features::KEPT_FILES
    {
        return Ok(());
    }
    retainer.kernel.record_pauses().await?;
    let planner = Arc::clone(&retainer.kernel);
    let plan = move || {
        let planning = Planning { kept_room_bytes: kept_room_bytes(&planner), round, ..planning(&planner) };
        planner.state.seal_plan(planning, &|at, bytes| read_log(&planner, at, bytes))
    };
    let Some(seals) = retainer.kernel.blocking.run(plan).await? else { return Ok(()) };
    seal(&retainer.kernel, seals).await
}

pub(super) async fn seal(kernel: &Kernel, seals: SealQueues) -> Result<(), Ended> {
    kernel.propose_on_full_disk(Typed::SealQueues(seals).encode(kernel.now())).await??;
    Ok(())
}

pub(super) fn read_log(kernel: &Kernel, at: PhysicalOffset, bytes: u32) -> Result<Bytes, String> {
    kernel.records.read(at, bytes).map_err(|error| error.to_string())
}

/// Returns whether there was work, and all of it was done.
async fn round(weak: &Weak<Retainer>) -> Result<bool, NotExecuted> {
    let retainer = running(weak)?;
    let (state, now, name) =
        (Arc::clone(&retainer.kernel.state), retainer.kernel.now(), retainer.kernel.name.clone());
    let failed = |error: std::io::Error| {
        tracing::error!(
            target: LOG_TARGET, group = %name, %error,
            "failed to write the kept files; will retry"
        );
        Ok(false)
    };
    let (entry, retention) = (retainer.kernel.settings.entry_limits, retainer.kernel.retention());
    let limits = SealLimits {
        step: RelocationLimits { command_bytes: entry.carried_bytes, keys: KEYS_PER_PASS_MAX },
        file_bytes: entry.kept_file_bytes,
        free_min_bytes: retention.disk_free_min_bytes / 2,
    };
    let plan = move || {
        state.kept_store().map_or(Ok(()), |store| store.verify_presence())?;
        Sealer::plan(&state, now, limits)
    };
    let mut sealer = match retainer.kernel.blocking.run(plan).await? {
        Ok(Some(sealer)) => sealer,
        Ok(None) => return Ok(false),
        Err(error) => return failed(error),
    };
    drop(retainer);
    let (mut is_whole, mut pause, mut unreleased_bytes) = (true, Duration::ZERO, 0);
    loop {
        let retainer = running(weak)?;
        let (state, log, now) =
            (Arc::clone(&retainer.kernel.state), Arc::clone(&retainer.kernel.records), retainer.kernel.now());
        state.log_flushed(retainer.kernel.group.status().flushed.unwrap_or_default());
        let work = move || {
            let read = |at, bytes| log.read(at, bytes).map_err(|error| error.to_string());
            (sealer.step(&state, now, &read), sealer)
        };
        let step;
        (step, sealer) = retainer.kernel.blocking.run(work).await?;
        match step {
            Ok(SealStep::Continue { read_bytes }) => {
                pause +=
                    Duration::from_nanos(PAUSE_NANOS_PER_STEP + read_bytes as u64 * PAUSE_NANOS_PER_BYTE);
                unreleased_bytes += read_bytes;
                if unreleased_bytes >= RELEASE_EVERY_BYTES {
                    unreleased_bytes = 0;
                    retainer.kernel.blocking.run(crate::memory::release).await?;
                }
            }
            Ok(SealStep::Wait) => pause += WAIT,
            Ok(SealStep::Done) => return Ok(is_whole),
            Err(SealError::Queue { topic, queue, error }) => {
                is_whole = false;
                report_unreadable(&retainer.kernel, topic, queue, &error);
            }
            Err(SealError::Io(error)) => return failed(error),
        }
        drop(retainer);
        if pause >= PAUSE_MIN {
            sleep(std::mem::take(&mut pause)).await;
        }
    }
}

/// Verifies the files whose turn has come since `since`, and returns the time. The id of a file fixes its turn within
/// the scrub interval, so a restart does not postpone it and no position has to be stored.
async fn scrub(weak: &Weak<Retainer>, since: UnixMillis) -> Result<UnixMillis, NotExecuted> {
    let retainer = running(weak)?;
    let (now, interval, blocking) = (
        retainer.kernel.now(),
        retainer.kernel.settings.retention.scrub_interval_ms,
        retainer.kernel.blocking,
    );
    let Some(store) = retainer.kernel.state.kept_store().filter(|_| interval > 0).cloned() else {
        return Ok(now);
    };
    drop(retainer);
    let turn = |at: UnixMillis, id: u64| at.get().saturating_add(id % interval) / interval;
    let due = Vec::from_iter(
        store.current().files().filter(|file| turn(since, file.id) < turn(now, file.id)).cloned(),
    );
    for file in due {
        // The store logs and remembers the damage.
        drop(blocking.run(move || file.verify()).await?);
    }
    if turn(since, 0) < turn(now, 0) {
        blocking.run(move || store.verify_manifest()).await?;
    }
    Ok(now)
}
