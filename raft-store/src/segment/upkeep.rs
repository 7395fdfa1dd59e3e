//! The work on segment files that the writer must not wait for. One thread does it, most urgent task first.
//!
//! | Task | When | Why |
//! |---|---|---|
//! | Prepare the next segment. | Half of the active segment is used. | A roll then only writes a header and a name. |
//! | Write zeros just ahead of the appends. | Syncs are small. | The first write to a block changes the file's extents, and its sync has to write that metadata too: 110 instead of 71 µs for 4 KiB on ext4. For a large sync, the zeros would cost more than the metadata. |
//! | Free a removed file ([`super::freeing`]). | It has lost its name. | Whichever thread drops the last handle would otherwise free all of it at once, which stalls the file system. |
//! | Erase released entries in a reused file ([`reuse`]). | The reuse window has ended. | An idle log would otherwise keep them for ever. |
//!
//! No task is needed for safety. The writer prepares a missing segment itself, an append may overtake the zeros,
//! and the kernel frees a file without a name when the process ends.
//!
//! The simulation has no thread. There the writer fills and frees at once, prepares a segment when it needs it,
//! and erases nothing.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::Instant;

use super::freeing::{PIECE_BYTES_MAX, Pace, Removed};
use super::prepare::{PreparePlan, Prepared, prepare};
use super::{Segment, TEMPORARY_NAME, reuse};
use crate::io::{BLOCK_BYTES, Disk, DiskFile, lacks_room};
use crate::room::LogRoom;
use crate::store::StoreFault;
use crate::superblock::fault;

/// Between two attempts to prepare a segment.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const ERASE_RETRY: Duration = Duration::from_secs(60);
/// One write of zeros. An append that is synced meanwhile may wait for it.
const FILL_PIECE_BYTES: u64 = 1 << 20;
/// Zeros for a sync of this size take a disk longer than the metadata that they save.
const BULK_SYNC_BYTES: u64 = 32 << 10;
/// The mean size of syncs covers about this many, so that a single one changes little.
const SYNCS_IN_MEAN: u64 = 64;
/// The pause after a piece of erasure is this many times as long as the piece took.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// While the log has room for fewer segments than this, removed ones are freed without pauses.
const SHORT_SEGMENTS: u64 = 4;
/// A removed segment that is still in use after this time is freed by its last user.
const READERS_WAIT: Duration = Duration::from_secs(2);

/// The writer's handle.
#[derive(Debug)]
pub struct Upkeep {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    sync_bytes_mean: u64,
    /// The physical offset up to which zeros were last requested.
    filling_upto: u64,
}

#[derive(Debug)]
struct Shared {
    disk: Arc<dyn Disk>,
    plan: PreparePlan,
    room: Arc<LogRoom>,
    /// Since the last piece of a removed segment was freed.
    appended_bytes: AtomicU64,
    tasks: Mutex<Tasks>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Tasks {
    stop: bool,
    next: Next,
    /// The active segment, and the position up to which it needs zeros.
    fill: Option<(Arc<Segment>, u64)>,
    /// Files without a name, and when they lost it.
    removed: VecDeque<(Removed, Instant)>,
    /// Handles that only have to be closed, which may unmap much.
    closing: Vec<Arc<dyn DiskFile>>,
    /// The active segment if it holds released entries, and when they are to be erased.
    erase: Option<(Arc<Segment>, Instant)>,
}

/// The file with the temporary name. Only the thread touches that name in `Preparing`, and only the writer otherwise.
#[derive(Debug, Default)]
enum Next {
    #[default]
    None,
    Failed(Instant),
    Requested,
    Preparing,
    Ready(Prepared),
    /// A released file, and when it is to be deleted.
    Released(Prepared, Instant),
}

impl Upkeep {
    pub fn inline(disk: Arc<dyn Disk>, plan: PreparePlan, room: Arc<LogRoom>) -> Self {
        let (appended_bytes, tasks, changed) = Default::default();
        let shared = Arc::new(Shared { disk, plan, room, appended_bytes, tasks, changed });
        Self { shared, thread: None, sync_bytes_mean: 0, filling_upto: 0 }
    }

    pub fn threaded(
        disk: Arc<dyn Disk>,
        plan: PreparePlan,
        room: Arc<LogRoom>,
        name: String,
    ) -> io::Result<Self> {
        let mut upkeep = Self::inline(disk, plan, room);
        let shared = Arc::clone(&upkeep.shared);
        upkeep.thread = Some(std::thread::Builder::new().name(name).spawn(move || shared.run())?);
        Ok(upkeep)
    }

    /// Called after each sync, with its size and the position in the file after it.
    pub fn appended(&mut self, active: &Arc<Segment>, sync_bytes: u64, written: u64) {
        let PreparePlan { segment_bytes, fill_ahead_bytes, .. } = self.shared.plan;
        if written >= segment_bytes / 2 && self.thread.is_some() {
            self.request_next();
        }
        self.shared.appended_bytes.fetch_add(sync_bytes, Ordering::Relaxed);
        let sync_bytes = sync_bytes.min(8 * BULK_SYNC_BYTES);
        self.sync_bytes_mean = (self.sync_bytes_mean * (SYNCS_IN_MEAN - 1) + sync_bytes) / SYNCS_IN_MEAN;
        let step = (fill_ahead_bytes / 2).next_multiple_of(BLOCK_BYTES).clamp(BLOCK_BYTES, FILL_PIECE_BYTES);
        let upto = (written - written % step + fill_ahead_bytes).min(segment_bytes);
        let is_wanted =
            self.sync_bytes_mean < BULK_SYNC_BYTES && active.filled() < upto && !active.header.is_reused;
        if !is_wanted || self.filling_upto == active.base().get() + upto {
            return;
        }
        self.filling_upto = active.base().get() + upto;
        if self.thread.is_some() {
            self.shared.tasks.lock().fill = Some((Arc::clone(active), upto));
            self.shared.changed.notify_all();
        } else {
            warn_of_failed_fill(active, active.fill_to(upto, FILL_PIECE_BYTES));
        }
    }

    fn request_next(&self) {
        let mut tasks = self.shared.tasks.lock();
        let is_due = match tasks.next {
            Next::None => true,
            Next::Failed(at) => at.elapsed() >= RETRY_INTERVAL,
            Next::Requested | Next::Preparing | Next::Ready(_) | Next::Released(..) => false,
        };
        if is_due {
            tasks.next = Next::Requested;
            self.shared.changed.notify_all();
        }
    }

    /// The prepared file, or one that is made now. On a full disk the call may be repeated.
    pub fn take_next(&mut self) -> io::Result<Prepared> {
        self.take_prepared().map_or_else(|| self.shared.prepare(), Ok)
    }

    /// Removes a file that was prepared and will not be used.
    pub fn discard_next(&mut self) -> Result<(), StoreFault> {
        let Some(prepared) = self.take_prepared() else { return Ok(()) };
        self.shared.room.reserved_next(false);
        self.shared.disk.remove(&prepared.path).map_err(fault("remove", &prepared.path))
    }

    /// As [`Self::discard_next`], for a released file only.
    pub fn discard_released(&mut self) -> Result<(), StoreFault> {
        let is_released = matches!(self.shared.tasks.lock().next, Next::Released(..));
        if is_released { self.discard_next() } else { Ok(()) }
    }

    /// Gives one of the `released` segments the temporary name, if that is possible and useful, and takes it out of
    /// the list. The caller syncs the directory.
    pub fn reuse_one_of(&mut self, released: &mut Vec<Arc<Segment>>) -> Result<(), StoreFault> {
        let Shared { disk, plan, room, tasks, changed, .. } = &*self.shared;
        let found = released.iter().position(reuse::is_possible).filter(|_| room.check_segment().is_ok());
        let Some(found) = found else { return Ok(()) };
        let Ok(prepared) = reuse::open(&**disk, plan, &released[found]) else { return Ok(()) };
        let replaced = {
            let mut tasks = tasks.lock();
            if matches!(tasks.next, Next::Preparing | Next::Released(..)) {
                return Ok(());
            }
            std::mem::take(&mut tasks.next)
        };
        let segment = released.remove(found);
        disk.rename(&segment.path, &prepared.path).map_err(fault("rename", &segment.path))?;
        let handle = Arc::clone(&segment.file);
        drop(segment);
        let mut tasks = tasks.lock();
        room.reserved_next(true);
        tasks.next = Next::Released(prepared, Instant::now() + plan.reuse_window);
        if self.thread.is_some() {
            tasks.closing.push(handle);
            if let Next::Ready(new) = replaced {
                self.shared.enqueue(&mut tasks, Removed::Spare(new.file));
            }
            changed.notify_all();
        }
        Ok(())
    }

    /// Called whenever the writer starts on a segment.
    pub fn activated(&mut self, active: &Arc<Segment>) {
        let mut tasks = self.shared.tasks.lock();
        if self.thread.is_some() && !tasks.erase.as_ref().is_some_and(|(known, _)| Arc::ptr_eq(known, active))
        {
            let due = Instant::now() + self.shared.plan.reuse_window;
            tasks.erase = active.header.is_reused.then(|| (Arc::clone(active), due));
            self.shared.changed.notify_all();
        }
    }

    fn take_prepared(&self) -> Option<Prepared> {
        let mut tasks = self.shared.tasks.lock();
        self.shared.changed.wait_while(&mut tasks, |tasks| matches!(tasks.next, Next::Preparing));
        match std::mem::take(&mut tasks.next) {
            Next::Ready(prepared) | Next::Released(prepared, _) => Some(prepared),
            _ => None,
        }
    }

    /// Frees the space of segments whose names were removed durably.
    pub fn free(&mut self, segments: Vec<Arc<Segment>>) {
        for removed in segments.into_iter().map(Removed::Segment) {
            if self.thread.is_some() {
                self.shared.enqueue(&mut self.shared.tasks.lock(), removed);
            } else if !removed.is_in_use() {
                while removed.shorten(PIECE_BYTES_MAX) {}
            }
        }
    }
}

impl Drop for Upkeep {
    fn drop(&mut self) {
        // Joined, so that nobody touches the directory once its lock is gone.
        self.shared.tasks.lock().stop = true;
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(&self) {
        let (mut paused_until, mut pace) = (Instant::now(), Pace::default());
        let mut tasks = self.tasks.lock();
        while !tasks.stop {
            if matches!(tasks.next, Next::Requested) {
                tasks.next = Next::Preparing;
                let prepared = MutexGuard::unlocked(&mut tasks, || self.prepare());
                tasks.next = prepared.map_or_else(failed_to_prepare, Next::Ready);
                self.changed.notify_all();
            } else if let Some((segment, upto)) = tasks.fill.take() {
                MutexGuard::unlocked(&mut tasks, move || self.fill(&segment, upto));
            } else if !tasks.closing.is_empty() {
                let handles = std::mem::take(&mut tasks.closing);
                MutexGuard::unlocked(&mut tasks, move || drop(handles));
            } else if Instant::now() < paused_until {
                self.changed.wait_until(&mut tasks, paused_until.into_std());
            } else if let Some((removed, since)) = tasks.removed.pop_front() {
                let pace = &mut pace;
                // The file is dropped without the lock, because that frees what is left of it.
                let rest = MutexGuard::unlocked(&mut tasks, move || {
                    let pause = match removed.is_in_use() {
                        true => (since.elapsed() < READERS_WAIT).then_some(PAUSE_MIN),
                        false => self.free_piece(&removed, pace),
                    };
                    pause.map(|pause| (removed, pause))
                });
                if let Some((removed, pause)) = rest {
                    tasks.removed.push_front((removed, since));
                    paused_until = Instant::now() + pause;
                }
            } else {
                paused_until = self.erase_when_due(&mut tasks);
            }
        }
    }

    /// Does one piece of erasure, or waits until one is due or another task arrives. Returns the end of its pause.
    fn erase_when_due(&self, tasks: &mut MutexGuard<'_, Tasks>) -> Instant {
        let now = Instant::now();
        let next_due = match tasks.next {
            Next::Released(_, due) => Some(due),
            _ => None,
        };
        let active_due = tasks.erase.as_ref().map(|(_, due)| *due);
        if next_due.is_some_and(|due| due <= now) {
            let released = std::mem::replace(&mut tasks.next, Next::Preparing);
            let path = self.plan.directory.join(TEMPORARY_NAME);
            if let Err(error) = MutexGuard::unlocked(tasks, || self.disk.remove(&path)) {
                tracing::warn!(%error, file = %path.display(), "failed to delete a released segment");
            }
            self.room.reserved_next(false);
            tasks.next = Next::None;
            self.changed.notify_all();
            if let Next::Released(released, _) = released {
                self.enqueue(tasks, Removed::Spare(released.file));
            }
        } else if let Some((segment, _)) = tasks.erase.clone().filter(|(_, due)| *due <= now) {
            if segment.filled() >= self.plan.segment_bytes {
                tasks.erase = None;
                return now;
            }
            let is_filled =
                MutexGuard::unlocked(tasks, move || self.fill(&segment, segment.filled() + FILL_PIECE_BYTES));
            if let Some((_, due)) = tasks.erase.as_mut().filter(|_| !is_filled) {
                *due = now + ERASE_RETRY;
            }
            return Instant::now() + pause_after(now);
        } else if let Some(due) = next_due.into_iter().chain(active_due).min() {
            self.changed.wait_until(tasks, due.into_std());
        } else {
            self.changed.wait(tasks);
        }
        now
    }

    fn prepare(&self) -> io::Result<Prepared> {
        self.room.reserve_next(|| prepare(&*self.disk, &self.plan))
    }

    /// Returns whether it succeeded.
    fn fill(&self, segment: &Segment, upto: u64) -> bool {
        let mut filled = segment.fill_to(upto, FILL_PIECE_BYTES);
        if !self.plan.direct_io {
            // Or the writer's next sync would wait for the zeros. If this one fails, so does the writer's.
            filled = filled.and_then(|()| segment.block_file.sync_data());
        }
        let is_filled = filled.is_ok();
        warn_of_failed_fill(segment, filled);
        is_filled
    }

    fn enqueue(&self, tasks: &mut Tasks, removed: Removed) {
        if tasks.removed.is_empty() {
            self.appended_bytes.store(0, Ordering::Relaxed);
        }
        tasks.removed.push_back((removed, Instant::now()));
        self.changed.notify_all();
    }

    /// Frees the end of a removed file. Returns the pause before the next piece, or `None` if the rest is to be
    /// freed by closing the file.
    fn free_piece(&self, removed: &Removed, pace: &mut Pace) -> Option<Duration> {
        if self.room.left_bytes() < SHORT_SEGMENTS * self.plan.segment_bytes {
            return removed.shorten(PIECE_BYTES_MAX).then_some(Duration::ZERO);
        }
        let (began, bytes) = (Instant::now(), pace.next(self.appended_bytes.swap(0, Ordering::Relaxed)));
        removed.shorten(bytes).then(|| pace.observe(bytes, began.elapsed()))
    }
}

fn pause_after(began: Instant) -> Duration {
    (began.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN)
}

fn failed_to_prepare(error: io::Error) -> Next {
    if !lacks_room(&error) {
        tracing::warn!(%error, "failed to preallocate the next segment");
    }
    Next::Failed(Instant::now())
}

fn warn_of_failed_fill(segment: &Segment, filled: io::Result<()>) {
    if let Some(error) = filled.err().filter(|error| !lacks_room(error)) {
        tracing::warn!(%error, file = %segment.path.display(), "failed to zero-fill the segment ahead of the writer");
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ledgermq_common::PhysicalOffset;

    use super::*;
    use crate::io::RealDisk;
    use crate::position::LogPosition;
    use crate::segment::{HEADER_BYTES, SegmentHeader, SegmentOwner};
    use crate::store::StoreConfig;

    const MIB: u64 = 1 << 20;
    const SEGMENT: u64 = 64 * MIB;

    fn first_segment(directory: &Path) -> (Upkeep, Arc<Segment>) {
        let config = StoreConfig {
            segment_bytes: SEGMENT,
            fill_ahead_bytes: 2 * MIB,
            ..StoreConfig::in_directory(directory)
        };
        let room = LogRoom::new(Arc::new(RealDisk), directory.to_owned(), SEGMENT, 0);
        let mut upkeep = Upkeep::inline(Arc::new(RealDisk), PreparePlan::of(&config), Arc::new(room));
        let header = SegmentHeader {
            owner: SegmentOwner { group: 1, cluster_hash: 2, node: 3 },
            base: PhysicalOffset(0),
            start: PhysicalOffset(HEADER_BYTES),
            segment_bytes: SEGMENT,
            before: LogPosition { at: PhysicalOffset(HEADER_BYTES), last: None, chain: 0 },
            life: 1,
            is_reused: false,
        };
        let segment = Segment::make(&RealDisk, directory, upkeep.take_next().unwrap(), header).unwrap();
        (upkeep, Arc::new(segment))
    }

    #[test]
    fn zeros_stay_just_ahead_of_small_syncs_and_stop_for_large_ones() {
        let directory = tempfile::tempdir().unwrap();
        let (mut upkeep, segment) = first_segment(directory.path());
        let mut filled_after = |syncs, bytes, written: u64| {
            segment.claim(written.next_multiple_of(BLOCK_BYTES));
            (0..syncs).for_each(|_| upkeep.appended(&segment, bytes, written));
            segment.filled()
        };
        assert_eq!(filled_after(10, 1024, HEADER_BYTES), 2 * MIB);
        assert_eq!(filled_after(1, 16 * MIB, MIB), 3 * MIB, "a single large sync changes nothing");
        assert_eq!(filled_after(100, MIB, MIB), 3 * MIB);
        assert_eq!(filled_after(1, MIB, 10 * MIB), 10 * MIB);
        assert_eq!(filled_after(300, 1024, 10 * MIB + 1), 12 * MIB);
        assert_eq!(filled_after(1, 1024, 11 * MIB + 1), 13 * MIB);
        assert_eq!(filled_after(1, 1024, SEGMENT - 2 * BLOCK_BYTES), SEGMENT);
    }

    /// Closing a file frees all of it at once, and stalls every sync on the disk meanwhile.
    #[test]
    fn a_preallocated_file_that_a_released_one_replaces_is_freed_in_pieces() {
        let directory = tempfile::tempdir().unwrap();
        let (inline, segment) = first_segment(directory.path());
        let Shared { disk, plan, room, .. } = &*inline.shared;
        let mut upkeep = Upkeep::threaded(disk.clone(), plan.clone(), room.clone(), "upkeep".into()).unwrap();
        let preallocated = upkeep.take_next().unwrap();
        let observer = std::fs::File::open(&preallocated.path).unwrap();
        upkeep.shared.tasks.lock().next = Next::Ready(preallocated);

        let mut released = vec![segment];
        upkeep.reuse_one_of(&mut released).unwrap();
        assert!(released.is_empty());
        let deadline = Instant::now() + Duration::from_secs(30);
        while observer.metadata().unwrap().len() == SEGMENT {
            assert!(Instant::now() < deadline, "the replaced file was not shortened");
            std::thread::yield_now();
        }
        assert_eq!(upkeep.take_next().unwrap().file.byte_len().unwrap(), SEGMENT, "the reused file is whole");
    }

    #[test]
    fn a_removed_segment_is_shortened_unless_a_reader_or_a_hard_link_has_it() {
        for user in ["none", "reader", "mapping", "link"] {
            let directory = tempfile::tempdir().unwrap();
            let (mut upkeep, segment) = first_segment(directory.path());
            let observer = std::fs::File::open(&segment.path).unwrap();
            let _reader = (user == "reader").then(|| Arc::clone(&segment));
            let _mapping = (user == "mapping").then(|| segment.file.map(SEGMENT - 8, 8).unwrap());
            if user == "link" {
                std::fs::hard_link(&segment.path, directory.path().join("copy")).unwrap();
            }
            std::fs::remove_file(&segment.path).unwrap();
            upkeep.free(vec![segment]);
            let left = if user == "none" { 0 } else { SEGMENT };
            assert_eq!(observer.metadata().unwrap().len(), left, "{user}");
        }
    }
}
