//! Evicts what is outside the local window, in rounds. Each batch of objects is reserved in the log, uploaded, read back,
//! and then named by `EvictQueues`.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the bucket fails, or returns other bytes | nothing is evicted, and it is reported; the log grows |
//! | leadership changes | the next leader begins a round, whose reservation marks the uploaded objects as unused |
//! | a record cannot be read | its queue keeps its messages, with an error in every round |
//! | a queue has expired, or is compacted now | apply rejects its section |

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::local_window::LocalWindow;
use ledgermq_state::command::{EvictQueues, ReserveObjects, ReturnObjects};
use ledgermq_state::{EvictionPlanning, Evictor, Location, ObjectStatus, PackedObject, Typed};
use tokio::time::{Instant, sleep};

use super::{LOG_TARGET, Result, marker, may_work, not_done, own_location, propose, report, upkeep, upload};
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::bucket::{Agreed, Buckets};
use crate::retention::Retainer;
use crate::retention::sealing::{kept_room_bytes, read_log, report_unreadable, running, seal};

const OBJECT_BYTES_MAX: u64 = 16 << 20;
/// The objects that are uploaded at the same time.
const BATCH_OBJECTS: usize = 4;
/// A round is due when this part of the window has passed, and the small queues may keep as much.
const WINDOW_PARTS: u64 = 8;
/// A round covers at most so much of the log, which is then released.
const ROUND_BYTES_MAX: u64 = 1 << 30;
/// What the small queues may keep outside a window of time.
const WAITING_BYTES_MAX: u64 = 1 << 30;
/// Sealing is paced alike.
const PAUSE_NANOS_PER_BYTE: u64 = 2;
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Beside the returned messages, the disk must keep room for so many segments.
const RETURN_ROOM_SEGMENTS: u64 = 4;

/// What this leader remembers of its last round.
#[derive(Default)]
struct Rounds {
    /// When it began, and where the log ended. `None` if the next round is due at once.
    last: Option<(Instant, PhysicalOffset)>,
    /// The log before this has been covered.
    reached: PhysicalOffset,
    /// The last request to the bucket succeeded.
    is_writable: bool,
    /// A batch was evicted since the last pause.
    has_evicted: bool,
}

pub(super) async fn keep_evicting(weak: &Weak<Retainer>, buckets: &dyn Buckets, every: Duration) {
    let (mut rounds, mut pause) = (Rounds::default(), every);
    loop {
        sleep(pause).await;
        let Ok(retainer) = running(weak) else { return };
        let kernel = &retainer.kernel;
        let outcome = match kernel.local_window() {
            Agreed::Window(window) if may_work(kernel) => rounds.run(kernel, buckets, window).await,
            Agreed::Off if may_work(kernel) => switch_off(kernel, buckets).await.map(|()| false),
            _ => Ok(false),
        };
        // With a backlog and a bucket that fails now and then, every round fails somewhere.
        pause = match (&outcome, std::mem::take(&mut rounds.has_evicted)) {
            (Ok(true), _) => Duration::ZERO,
            (Ok(false), _) | (Err(_), true) => every,
            (Err(_), false) => (pause * 2).min(RETRY_PAUSE_MAX).max(every),
        };
        report(kernel, &retainer.tiering_failures.eviction, outcome.map(drop), "eviction");
    }
}

impl Rounds {
    /// Returns whether another round is due at once.
    async fn run(
        &mut self,
        kernel: &Arc<Kernel>,
        buckets: &dyn Buckets,
        window: LocalWindow,
    ) -> Result<bool> {
        let (began, end) = (Instant::now(), kernel.state.log_end());
        let (step_ms, step_bytes, waiting_bytes_max) = match window {
            LocalWindow::Milliseconds(ms) => (ms / WINDOW_PARTS, ROUND_BYTES_MAX, WAITING_BYTES_MAX),
            LocalWindow::Bytes(bytes) => {
                (u64::MAX, ROUND_BYTES_MAX.min(bytes / WINDOW_PARTS), bytes / WINDOW_PARTS)
            }
        };
        let is_due = self.last.is_none_or(|(at, ended)| {
            began - at >= Duration::from_millis(step_ms)
                || end.get().saturating_sub(ended.get()) >= step_bytes
        });
        if !is_due {
            return Ok(false);
        }
        let location = own_location(kernel, &kernel.state.evicted_objects())?;
        // While the bucket fails, nothing is read or reserved.
        if !std::mem::take(&mut self.is_writable) {
            marker::prepare(kernel, buckets, &location).await?;
        }
        let released_below = kernel.state.retention_view().released_below;
        let limit = PhysicalOffset(self.reached.max(released_below).get() + ROUND_BYTES_MAX);
        let planner = Arc::clone(kernel);
        let plan = move || {
            let outside = window_start(&planner, window)?;
            let bound = planner.state.log_time_before(limit).filter(|at| limit < end && *at < outside);
            let limits = planner.settings.entry_limits;
            let planning = EvictionPlanning {
                stored_before: bound.unwrap_or(outside),
                waiting_bytes_max,
                object_bytes: limits.kept_file_bytes.min(OBJECT_BYTES_MAX),
                step_bytes: limits.carried_bytes,
                default_retention_ms: planner.retention().retention_ms,
            };
            Some((planner.state.eviction_plan(planning), bound.is_some()))
        };
        let mut has_more = false;
        if let Some(((evictor, seals), is_bounded)) = kernel.blocking.run(plan).await.map_err(not_done)? {
            for waiting in seals {
                seal(kernel, waiting).await.map_err(not_done)?;
            }
            evict(kernel, buckets, &location, evictor, &mut self.has_evicted).await?;
            has_more = is_bounded;
        }
        (self.last, self.reached) = if has_more { (None, limit) } else { (Some((began, end)), self.reached) };
        self.is_writable = true;
        Ok(has_more)
    }
}

/// The messages from before this time are outside the window. Blocks.
///
/// A window of size has one part for the growth until the next round, and one for the small queues. The log gets the
/// others first, and the kept files what it leaves.
fn window_start(kernel: &Kernel, window: LocalWindow) -> Option<UnixMillis> {
    let bytes = match window {
        LocalWindow::Milliseconds(ms) => return Some(UnixMillis(kernel.now().get().saturating_sub(ms))),
        LocalWindow::Bytes(bytes) => bytes,
    };
    let (state, part) = (&kernel.state, bytes / WINDOW_PARTS);
    let (end, log_max) = (state.log_end().get(), bytes - 2 * part);
    let log_bytes = end.saturating_sub(state.retention_view().released_below.get());
    match log_bytes > log_max {
        true => state.log_time_before(PhysicalOffset(end - log_max)),
        false => state.kept_overflow_time(log_max - log_bytes + part),
    }
}

async fn evict(
    kernel: &Arc<Kernel>,
    buckets: &dyn Buckets,
    location: &Location,
    evictor: Evictor,
    has_evicted: &mut bool,
) -> Result {
    let (mut batch, mut evictor) = pack(kernel, evictor).await?;
    while !batch.is_empty() {
        let (stored, next) = tokio::join!(store(kernel, buckets, location, batch), pack(kernel, evictor));
        stored?;
        *has_evicted = true;
        (batch, evictor) = next?;
    }
    for (topic, queue, error) in &evictor.unreadable {
        report_unreadable(kernel, *topic, *queue, error);
    }
    evictor.unreadable.first().map_or(Ok(()), |(_, _, error)| Err(error.to_string()))
}

async fn pack(kernel: &Arc<Kernel>, mut evictor: Evictor) -> Result<(Vec<PackedObject>, Evictor)> {
    let mut batch = Vec::new();
    while batch.len() < BATCH_OBJECTS {
        let reader = Arc::clone(kernel);
        let work =
            move || (evictor.next_object(&reader.state, &|at, bytes| read_log(&reader, at, bytes)), evictor);
        let packed;
        (packed, evictor) = kernel.blocking.run(work).await.map_err(not_done)?;
        let Some(object) = packed.map_err(|error| error.to_string())? else { break };
        sleep(Duration::from_nanos(object.pages.len() as u64 * PAUSE_NANOS_PER_BYTE)).await;
        batch.push(object);
    }
    Ok((batch, evictor))
}

async fn store(
    kernel: &Kernel,
    buckets: &dyn Buckets,
    location: &Location,
    batch: Vec<PackedObject>,
) -> Result {
    marker::prepare(kernel, buckets, location).await?;
    let objects = batch.iter().map(|object| object.checksum).collect();
    let reserve = ReserveObjects { location: location.clone(), objects, at: kernel.now() };
    let first = propose(kernel, Typed::ReserveObjects(reserve)).await?;
    if defects::is_active(Defect::EvictedOnReservation) {
        let objects = (first..).zip(batch.iter().map(|object| object.content.clone())).collect();
        propose(kernel, Typed::EvictQueues(EvictQueues { objects })).await?;
    }
    let reserved = &kernel.state.evicted_objects();
    let uploads = (first..).zip(batch).map(|(number, PackedObject { pages, content, .. })| async move {
        let object = reserved.get(number).ok_or("another leader has ended the reservation")?;
        upload(buckets, location, &object.at, pages.into()).await?;
        Result::Ok((number, content))
    });
    let objects = try_join_all(uploads.collect::<Vec<_>>()).await?;
    // The file system may have been unmounted meanwhile.
    marker::check(buckets, location).await?;
    let sections = propose(kernel, Typed::EvictQueues(EvictQueues { objects })).await?;
    tracing::debug!(target: LOG_TARGET, group = %kernel.name, first, sections, "evicted messages");
    kernel.blocking.run(crate::memory::release).await.map_err(not_done)
}

/// Has every replica download the evicted messages, if this one has room for them.
async fn switch_off(kernel: &Arc<Kernel>, buckets: &dyn Buckets) -> Result {
    let objects = kernel.state.evicted_objects();
    let Some(location) = &objects.location else { return Ok(()) };
    let bytes =
        objects.bytes_with_status(ObjectStatus::Live) + objects.bytes_with_status(ObjectStatus::Returning);
    let reserve = kernel.log_room_min_bytes() + RETURN_ROOM_SEGMENTS * kernel.group.segment_bytes();
    let reader = Arc::clone(kernel);
    let room = kernel.blocking.run(move || kept_room_bytes(&reader)).await.map_err(not_done)?;
    if bytes > 0 && room < bytes + reserve {
        let needed = (bytes + reserve + kernel.settings.retention.disk_free_min_bytes / 2).div_ceil(1 << 20);
        return Err(format!(
            "tiering.local_window is empty, but the evicted messages do not fit the disk of node {}: every replica \
             needs {needed} MiB of free space. They stay in the bucket, and nothing more is evicted; enlarge the \
             disks, or set the window again",
            kernel.node
        ));
    }
    // Objects return in order, so a missing one would hold up all later ones.
    if objects.with_status(ObjectStatus::Live).next().is_some() {
        upkeep::find_missing(kernel, buckets, location, &objects).await?;
    }
    propose(kernel, Typed::ReturnObjects(ReturnObjects { next_number: objects.next_number })).await?;
    tracing::info!(target: LOG_TARGET, group = %kernel.name, bytes, "tiering is off; the replicas download the evicted messages");
    Ok(())
}
