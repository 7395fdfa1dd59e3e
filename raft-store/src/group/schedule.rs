//! When snapshots are taken and how far the log is purged. openraft's own policies are off.
//!
//! The purge pointer rests on a snapshot that is
//! - at least `purge_margin_entries` behind the last applied entry, so that no apply that is still
//!   queued can meet a purged entry (openraft#2116), and
//! - not beyond the oldest byte the state refers to, so that a replica that starts from that
//!   snapshot receives every such byte by replication (see [`crate::snapshot`]).
//!
//! Files are deleted only below both the pointer and that byte. The pointer moves only to a snapshot file that
//! has just been verified, because the move deletes the previous base, and only after this replica's own state has
//! confirmed that it refers to nothing before it.
//!
//! The log can be cut only at a snapshot. With [`Retention::frees_promptly`] there is one just after the start of
//! each segment, or of each sixteenth of a long log, and the margin shrinks, down to
//! [`SHORT_MARGIN_ENTRIES`], so that it holds no segment that ended more than half a segment ago.
//!
//! On a small disk a log of `snapshot_every_bytes` may never come to be, and without snapshots nothing is
//! ever released; so there is one at least every [`SNAPSHOTS_PER_DISK`]th part of the disk. While fewer
//! than [`SHORT_SEGMENTS`] more segments fit, space goes before the comfort of replicas that were away: the
//! margin is [`SHORT_MARGIN_ENTRIES`], and a segment that nothing refers to has a snapshot taken behind it at
//! once, as a log that is full will not grow until the next one is due.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_common::{LogIndex, PhysicalOffset};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Group;
use super::config::Retention;
use crate::machine::{EntryId, StateMachine};
use crate::offload::Offload;
use crate::raft::log_storage::PurgePermit;
use crate::raft::server::Raft;
use crate::raft::state_machine::ApplyProgress;
use crate::segment::base_of;
use crate::snapshot::{SnapshotCatalog, SnapshotFile};
use crate::store::LogStore;

const SNAPSHOTS_PER_DISK: u64 = 16;
/// For the first entry of a new segment to be applied.
const ROLL_DELAY: Duration = Duration::from_millis(50);
const SHORT_SEGMENTS: u64 = 4;
/// Queued applies are of entries behind the last applied one, so any margin is safe; the simulation runs
/// with this one.
const SHORT_MARGIN_ENTRIES: u64 = 8;
/// A snapshot the disk had no room for, or a purge that failed its checks, is tried again after so many looks.
const LOOKS_PER_RETRY: u32 = 10;

pub(super) struct Schedule {
    pub(super) raft: Raft,
    pub(super) store: LogStore,
    pub(super) machine: Arc<dyn StateMachine>,
    pub(super) catalog: Arc<SnapshotCatalog>,
    pub(super) permit: Arc<PurgePermit>,
    pub(super) progress: Arc<ApplyProgress>,
    pub(super) offload: Offload,
    pub(super) retention: Retention,
}

impl Schedule {
    /// Runs until `stopping` says so.
    pub(super) async fn run(self, mut stopping: watch::Receiver<bool>) {
        let mut ticks = interval(Duration::from_millis(self.retention.check_interval_ms));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut snapshot_end = self.catalog.newest().map(|file| file.head.boundary.next_physical_offset);
        let (mut replaced, mut cleaned_at, mut reserved_for) = (None, None, None);
        let (mut next_purge, mut forgotten_looks) = (0, 0);
        for look in 1u32.. {
            let rolled = async {
                self.store.rolled().await;
                sleep(ROLL_DELAY).await;
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = ticks.tick() => {}
                () = rolled, if self.retention.frees_promptly => {}
            }
            self.store.save_feature_level(self.machine.feature_level());
            // openraft also drops a request that arrives while it writes a snapshot.
            if (is_short(&self.store) || self.retention.frees_promptly)
                && look.is_multiple_of(LOOKS_PER_RETRY)
            {
                snapshot_end = self.catalog.newest().map(|file| file.head.boundary.next_physical_offset);
            }
            if let Some(newest) = self.catalog.newest()
                && reserved_for.replace(newest.index()) != Some(newest.index())
            {
                self.store.snapshot_takes(self.next_snapshot_bytes(newest).await);
            }
            let applied_at = self.progress.payload_at();
            let since = applied_at.get().saturating_sub(snapshot_end.unwrap_or_default().get());
            let damaged =
                self.catalog.newest().filter(|file| file.damage().is_some()).map(|file| file.index());
            // The state may have been restored from an older one.
            let damaged = damaged.filter(|index| Some(*index) <= self.progress.applied());
            forgotten_looks = if self.may_have_forgotten_purge() { forgotten_looks + 1 } else { 0 };
            if damaged.is_some_and(|index| replaced.replace(index) != Some(index))
                || self.progress.has_replay_snapshot.swap(false, Ordering::AcqRel)
                || since >= self.snapshot_every_bytes()
                || self.is_due_in_new_segment(snapshot_end.unwrap_or_default())
                || self.would_free_segments(snapshot_end.unwrap_or_default())
                // At the first look the purge may still be running.
                || forgotten_looks % LOOKS_PER_RETRY == 2
            {
                if self.raft.trigger().snapshot().await.is_err() {
                    return;
                }
                // The next one is due so much further on, whether this one is finished by then or not.
                snapshot_end = Some(applied_at);
            }
            let edge = self.machine.retained_from();
            if look >= next_purge
                && let Err(error) = self.purge(edge).await
            {
                tracing::error!(group = %self.store.identity().group, %error, "the log is not purged; will retry");
                next_purge = look + LOOKS_PER_RETRY;
            }
            // It wakes two other threads, so an idle group does it rarely.
            let newest = self.catalog.newest().map(|file| file.index());
            let now = Some((
                edge,
                self.store.end_at_a_glance(),
                self.store.purged(),
                newest,
                self.permit.targets(),
            ));
            if now == cleaned_at && !is_short(&self.store) && !look.is_multiple_of(LOOKS_PER_RETRY) {
                continue;
            }
            match self.delete_unneeded(edge).await {
                Ok(()) => cleaned_at = now,
                Err(error) => tracing::warn!(%error, "failed to purge the log; will retry"),
            }
        }
    }

    /// A received snapshot has a prefix, which this replica's own ones do not repeat.
    async fn next_snapshot_bytes(&self, newest: SnapshotFile) -> u64 {
        let (machine, file_bytes) = (Arc::clone(&self.machine), newest.file_bytes);
        // Whoever needs the snapshot reports its damage.
        let prefix_bytes = self.offload.run(move || machine.prefix_bytes(newest.body())).await.unwrap_or(0);
        file_bytes.saturating_sub(prefix_bytes)
    }

    fn is_due_in_new_segment(&self, requested_at: PhysicalOffset) -> bool {
        let applied_at = self.progress.payload_at();
        let retained_bytes = applied_at.get().saturating_sub(self.machine.retained_from().get());
        self.retention.frees_promptly
            && self.catalog.is_due_in_segment(
                requested_at..applied_at,
                retained_bytes,
                self.store.segment_bytes(),
            )
    }

    /// Whether a snapshot now lets segments go that the one which ends there holds.
    fn would_free_segments(&self, snapshot_end: PhysicalOffset) -> bool {
        let segment_of = |at: PhysicalOffset| at.get() / self.store.segment_bytes();
        is_short(&self.store) && segment_of(self.machine.retained_from()) > segment_of(snapshot_end)
    }

    /// A leader postpones a purge while a follower needs the entries. After it has stepped down, openraft ignores
    /// further requests for that purge, and carries it out only when a newer snapshot is finished.
    fn may_have_forgotten_purge(&self) -> bool {
        let purged = self.store.purged().map(|id| id.index);
        self.permit.targets().into_iter().any(|target| Some(target) > purged)
            && self.progress.applied() > self.catalog.newest().map(|file| file.index())
            && !self.raft.server_metrics().borrow_watched().state.is_leader()
    }

    fn snapshot_every_bytes(&self) -> u64 {
        let part_of_disk = self.store.disk_space().total_bytes / SNAPSHOTS_PER_DISK;
        self.retention.snapshot_every_bytes.min(part_of_disk.max(self.store.segment_bytes()))
    }

    async fn purge(&self, edge: PhysicalOffset) -> std::io::Result<()> {
        let Some(file) = self.purge_target(edge).and_then(|id| self.catalog.get(id.index)) else {
            return Ok(());
        };
        let index = file.index();
        if !self.permit.targets().contains(&index) {
            let (catalog, machine) = (Arc::clone(&self.catalog), Arc::clone(&self.machine));
            let check = move || {
                catalog.verify(&file)?;
                // The files that the snapshot names are only opened: they can be as large as the whole index.
                drop(file.whole_body(&*machine)?);
                machine.check_unreferenced(file.head.boundary.next_physical_offset)
            };
            self.offload.run(check).await?;
        }
        self.permit.allow(index);
        // A stopped Raft purges nothing.
        let _ = self.raft.trigger().purge_log(index.get()).await;
        Ok(())
    }

    /// Snapshots and segments.
    async fn delete_unneeded(&self, edge: PhysicalOffset) -> std::io::Result<()> {
        let purged = self.store.purged().map(|id| id.index);
        let (snapshots, permitted) = (Arc::clone(&self.catalog), self.permit.targets());
        let machine = Arc::clone(&self.machine);
        let thin = move || match snapshots.thin(purged, &permitted)? {
            true => snapshots.tell_kept(&*machine),
            false => Ok(()),
        };
        // A snapshot that cannot be removed must not keep the log from freeing space.
        let thinned = self.offload.run(thin).await;
        self.store.release_before(edge).await.map_err(std::io::Error::other)?;
        thinned
    }

    /// The last entry that the margin allows to purge.
    fn margin_limit(&self) -> Option<LogIndex> {
        let (applied, margin) = (self.progress.applied()?, self.retention.purge_margin_entries);
        let behind = |entries| applied.get().checked_sub(entries).map(LogIndex);
        let (usual, furthest) = (behind(margin), behind(margin.min(SHORT_MARGIN_ENTRIES)));
        if is_short(&self.store) {
            return furthest;
        }
        let start = margin_start(&self.store, self.progress.payload_at());
        if !self.retention.frees_promptly || start <= self.store.physical_start() {
            return usual;
        }
        let needed = self.catalog.oldest_beyond(start).map_or(applied, |boundary| boundary.id.index);
        usual.max(furthest.min(Some(needed)))
    }

    /// `None` if the pointer is where it should be.
    fn purge_target(&self, edge: PhysicalOffset) -> Option<EntryId> {
        let target = self.catalog.newest_within(self.margin_limit()?, edge)?;
        // openraft clamps to the snapshot it knows; a permit must not promise more.
        let known = self.raft.data_metrics().borrow_watched().snapshot.map(|id| LogIndex(id.index));
        let is_ahead = Some(target.index) > self.store.purged().map(|id| id.index);
        // The snapshot it was permitted to go to may have turned out to be unusable since.
        let is_further = self.permit.targets().into_iter().all(|permitted| permitted <= target.index);
        (is_ahead && is_further && known >= Some(target.index)).then_some(target)
    }
}

fn is_short(store: &LogStore) -> bool {
    store.room_bytes() < SHORT_SEGMENTS * store.segment_bytes()
}

/// The oldest segment that the purge margin may hold.
fn margin_start(store: &LogStore, applied_at: PhysicalOffset) -> PhysicalOffset {
    base_of(PhysicalOffset(applied_at.get().saturating_sub(store.segment_bytes() / 2)), store.segment_bytes())
}

impl Group {
    /// How far the state must release the log for this replica to delete its segments below `start`. `None` if they
    /// are deleted, or if there is no snapshot after them yet.
    pub fn next_cut(&self, start: PhysicalOffset) -> Option<PhysicalOffset> {
        let cut = self.inner.catalog.oldest_beyond(start)?;
        (self.inner.store.physical_start() < start).then_some(cut.next_physical_offset)
    }

    /// Whether segments stay because the snapshot after them is too close to the end of the log. It becomes false
    /// after a few entries that release the log up to themselves.
    pub fn purge_waits_for_entries(&self) -> bool {
        let super::Inner { store, catalog, progress, machine, .. } = &*self.inner;
        let start = margin_start(store, progress.payload_at());
        store.physical_start() < start
            && catalog.oldest_beyond(start).is_some_and(|cut| {
                machine.retained_from() < cut.next_physical_offset
                    || progress.applied() < Some(LogIndex(cut.id.index.get() + SHORT_MARGIN_ENTRIES))
            })
    }

    /// Whether the disks of a majority have room for only a few more segments.
    pub fn is_short_of_room(&self) -> bool {
        self.room_bytes() < SHORT_SEGMENTS * self.segment_bytes()
    }

    /// What the snapshots and the files that they name take on this replica's disk. Blocks, and may fail if a
    /// snapshot is deleted meanwhile.
    pub fn snapshots_bytes(&self) -> std::io::Result<u64> {
        self.inner.catalog.used_bytes()
    }
}
