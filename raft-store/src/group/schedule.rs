//! When snapshots are taken and how far the log is purged. openraft's own policies are off.
//!
//! The purge pointer rests on a snapshot that is
//! - at least `purge_margin_entries` behind the last applied entry, so that no apply that is still
//!   queued can meet a purged entry (openraft#2116), and
//! - not beyond the oldest byte the state refers to, so that a replica that starts from that
//!   snapshot receives every such byte by replication (see [`crate::snapshot`]).
//!
//! Files are deleted only below both the pointer and that byte. The pointer moves only to a snapshot file that
//! has just been verified, because the move deletes the previous base.
//!
//! On a small disk a log of `snapshot_every_bytes` may never come to be, and without snapshots nothing is
//! ever released; so there is one at least every [`SNAPSHOTS_PER_DISK`]th part of the disk. While fewer
//! than [`SHORT_SEGMENTS`] more segments fit, space goes before the comfort of replicas that were away: the
//! margin is [`SHORT_MARGIN_ENTRIES`], and a segment that nothing refers to has a snapshot taken behind it at
//! once, as a log that is full will not grow until the next one is due.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{LogIndex, PhysicalOffset};
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::config::Retention;
use crate::machine::{EntryId, StateMachine};
use crate::offload::Offload;
use crate::raft::log_storage::PurgePermit;
use crate::raft::server::Raft;
use crate::raft::state_machine::ApplyProgress;
use crate::snapshot::SnapshotCatalog;
use crate::store::LogStore;

const SNAPSHOTS_PER_DISK: u64 = 16;
const SHORT_SEGMENTS: u64 = 4;
/// Queued applies are of entries behind the last applied one, so any margin is safe; the simulation runs
/// with this one.
const SHORT_MARGIN_ENTRIES: u64 = 8;
/// A snapshot the disk had no room for is tried again after so many looks.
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
        let (mut replaced, mut cleaned_at) = (None, None);
        for look in 1u32.. {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = ticks.tick() => {}
            }
            self.store.save_feature_level(self.machine.feature_level());
            if self.is_short() && look.is_multiple_of(LOOKS_PER_RETRY) {
                snapshot_end = self.catalog.newest().map(|file| file.head.boundary.next_physical_offset);
            }
            self.store.snapshot_takes(self.catalog.newest().map_or(0, |file| file.file_bytes));
            let applied_at = self.progress.payload_at();
            let since = applied_at.get().saturating_sub(snapshot_end.unwrap_or_default().get());
            let damaged =
                self.catalog.newest().filter(|file| file.damage().is_some()).map(|file| file.index());
            if damaged.is_some_and(|index| replaced.replace(index) != Some(index))
                || since >= self.snapshot_every_bytes()
                || self.would_free_segments(snapshot_end.unwrap_or_default())
            {
                if self.raft.trigger().snapshot().await.is_err() {
                    return;
                }
                // The next one is due so much further on, whether this one is finished by then or not.
                snapshot_end = Some(applied_at);
            }
            let edge = self.machine.retained_from();
            self.purge(edge).await;
            // It wakes two other threads, so an idle group does it rarely.
            let newest = self.catalog.newest().map(|file| file.index());
            let now = Some((
                edge,
                self.store.end_at_a_glance(),
                self.store.purged(),
                newest,
                self.permit.targets(),
            ));
            if now == cleaned_at && !self.is_short() && !look.is_multiple_of(LOOKS_PER_RETRY) {
                continue;
            }
            match self.delete_unneeded(edge).await {
                Ok(()) => cleaned_at = now,
                Err(error) => tracing::warn!(%error, "failed to purge the log; will retry"),
            }
        }
    }

    fn is_short(&self) -> bool {
        self.store.room_bytes() < SHORT_SEGMENTS * self.store.segment_bytes()
    }

    /// Whether a snapshot now lets segments go that the one which ends there holds.
    fn would_free_segments(&self, snapshot_end: PhysicalOffset) -> bool {
        let segment_of = |at: PhysicalOffset| at.get() / self.store.segment_bytes();
        self.is_short() && segment_of(self.machine.retained_from()) > segment_of(snapshot_end)
    }

    fn snapshot_every_bytes(&self) -> u64 {
        let part_of_disk = self.store.disk_space().total_bytes / SNAPSHOTS_PER_DISK;
        self.retention.snapshot_every_bytes.min(part_of_disk.max(self.store.segment_bytes()))
    }

    async fn purge(&self, edge: PhysicalOffset) {
        if let Some(upto) = self.purge_target(edge)
            && self.is_usable(upto.index).await
        {
            self.permit.allow(upto.index);
            // A stopped Raft purges nothing.
            let _ = self.raft.trigger().purge_log(upto.index.get()).await;
        }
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

    /// The files that the snapshot names are only opened: they can be as large as the whole index.
    async fn is_usable(&self, index: LogIndex) -> bool {
        if self.permit.targets().contains(&index) {
            return true;
        }
        let Some(file) = self.catalog.get(index) else { return false };
        let (catalog, machine) = (Arc::clone(&self.catalog), Arc::clone(&self.machine));
        let verify = move || catalog.verify(&file).and_then(|()| file.whole_body(&*machine)).map(drop);
        let verified = self.offload.run(verify).await;
        verified
            .inspect_err(|error| tracing::warn!(%index, %error, "the log is not purged up to this snapshot"))
            .is_ok()
    }

    /// `None` if the pointer is where it should be.
    fn purge_target(&self, edge: PhysicalOffset) -> Option<EntryId> {
        let applied = self.progress.applied()?;
        let margin = self.retention.purge_margin_entries;
        let margin = if self.is_short() { margin.min(SHORT_MARGIN_ENTRIES) } else { margin };
        let limit = LogIndex(applied.get().checked_sub(margin)?);
        let target = self.catalog.newest_within(limit, edge)?;
        // openraft clamps to the snapshot it knows; a permit must not promise more.
        let known = self.raft.data_metrics().borrow_watched().snapshot.map(|id| LogIndex(id.index));
        let is_ahead = Some(target.index) > self.store.purged().map(|id| id.index);
        // The snapshot it was permitted to go to may have turned out to be unusable since.
        let is_further = self.permit.targets().into_iter().all(|permitted| permitted <= target.index);
        (is_ahead && is_further && known >= Some(target.index)).then_some(target)
    }
}
