//! A leader whose disk does not answer gives its place away.
//!
//! Such a leader is alive to everybody: its heartbeats and its links need no disk, so nobody
//! suspects it, and with a follower's disk in its place entries may even be committed. But what it
//! has to write itself (a vote, the next segment) waits, its queue fills, and whether the disk comes
//! back nobody knows.
//!
//! | The writer has waited for the disk | Done |
//! |---|---|
//! | less than the [`DiskPatience`] | nothing: a slow disk is still a disk |
//! | longer, and this replica leads | leadership goes to the follower that lacks the least, of those with room on their disks if there are any |
//! | still, and it leads again | again, after another patience |
//!
//! A replica that cannot write cannot vote for itself, so it does not lead again before its disk
//! answers.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use super::{Leadership, status};
use crate::raft::server::Raft;
use crate::room::PeerRooms;
use crate::store::LogStore;

/// How often it looks within one patience.
const LOOKS: u32 = 8;

/// One wait of the writer may span this many syncs: a batch, the superblock's two slots, a new segment.
const SYNCS_PER_WAIT_MAX: u32 = 6;

/// How long a wait for the disk may last before the disk counts as stalled: `disk_patience_ms`, or longer on a
/// disk that is slow and steady. Otherwise a group whose disks are all slow would pass leadership around.
pub(super) struct DiskPatience {
    configured: Duration,
    seen: Mutex<Syncs>,
}

#[derive(Default)]
struct Syncs {
    count: u64,
    total_us: u64,
    /// Of those that completed between the last two looks that found any.
    mean: Duration,
}

impl DiskPatience {
    pub(super) fn new(configured_ms: u64) -> Self {
        Self { configured: Duration::from_millis(configured_ms), seen: Mutex::default() }
    }

    pub(super) fn of(&self, store: &LogStore) -> Duration {
        let stats = store.write_stats();
        self.after(stats.syncs, stats.sync_total_us)
    }

    fn after(&self, count: u64, total_us: u64) -> Duration {
        let mut seen = self.seen.lock();
        if count > seen.count {
            let mean = Duration::from_micros(total_us.saturating_sub(seen.total_us) / (count - seen.count));
            *seen = Syncs { count, total_us, mean };
        }
        // A sync that outlasted the configured patience was a stall, not the speed of this disk.
        let usual = if seen.mean < self.configured { seen.mean } else { Duration::ZERO };
        self.configured.max(usual * SYNCS_PER_WAIT_MAX)
    }
}

pub(super) struct StalledDisk {
    pub(super) raft: Raft,
    pub(super) store: LogStore,
    pub(super) node: NodeId,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) patience: Arc<DiskPatience>,
    pub(super) rooms: Arc<PeerRooms>,
    pub(super) room_min_bytes: u64,
}

impl StalledDisk {
    /// Runs until `stopping` says so.
    pub(super) async fn run(self, mut stopping: watch::Receiver<bool>) {
        let mut ticks = interval((self.patience.configured / LOOKS).max(Duration::from_millis(1)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut syncs = 0;
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = ticks.tick() => {}
            }
            let (waits_for, patience) = (self.store.waits_for_disk(), self.patience.of(&self.store));
            let syncs_before = std::mem::replace(&mut syncs, self.store.write_stats().syncs);
            if syncs == syncs_before && waits_for.is_zero() {
                // The writer is idle, and no wait that begins now can exceed the patience any sooner.
                ticks.reset_after(self.patience.configured.max(Duration::from_millis(1)));
            }
            let leads = self.leadership.borrow().leader == Some(self.node);
            if waits_for < patience || !leads {
                continue;
            }
            let Some(heir) = self.heir() else { continue };
            tracing::warn!(
                waits_ms = u64::try_from(waits_for.as_millis()).unwrap_or(u64::MAX),
                %heir,
                "the disk is stalled: transferring leadership"
            );
            if self.raft.trigger().transfer_leader(heir.get()).await.is_err() {
                return;
            }
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = tokio::time::sleep(patience) => {}
            }
        }
    }

    /// On a full disk one can lead, and serve those who consume; on this one it cannot.
    fn heir(&self) -> Option<NodeId> {
        let has_room = |node| {
            !self.rooms.is_silent(node) && self.rooms.of(node).is_none_or(|room| room >= self.room_min_bytes)
        };
        let heir = |may_lead: &dyn Fn(NodeId) -> bool| {
            status::most_caught_up(&self.raft, &self.store, self.node, may_lead)
        };
        heir(&has_room).or_else(|| heir(&|node| !self.rooms.is_silent(node))).or_else(|| heir(&|_| true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_follows_a_slow_disk_and_not_a_stall() {
        let patience = DiskPatience::new(1_000);
        assert_eq!(patience.after(100, 100_000), Duration::from_secs(1), "syncs of 1 ms");
        assert_eq!(patience.after(102, 1_100_000), Duration::from_secs(3), "syncs of 500 ms");
        assert_eq!(patience.after(102, 1_100_000), Duration::from_secs(3), "idle since");
        assert_eq!(patience.after(103, 9_100_000), Duration::from_secs(1), "a stall of 8 s");
    }
}
