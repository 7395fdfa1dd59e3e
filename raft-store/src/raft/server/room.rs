//! What a follower with a full disk accepts.
//!
//! An entry that reached openraft has to be written before anything that follows, a vote too. So a full replica takes
//! none: it follows and votes, the group goes on without its copy, and it catches up when there is room.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_common::PhysicalOffset;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::GroupPort;
use crate::raft::merging::bytes_in_log;
use crate::raft::vocabulary::{Consensus, entry_id};

/// A rejection is delayed, so that the leader does not send the same again and again. Less than the leader waits for
/// an answer.
const ROOM_WAIT: Duration = Duration::from_secs(1);
const ROOM_LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the last request of each kind was rejected, so that a series is logged once.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    appends: AtomicBool,
    snapshots: AtomicBool,
}

/// The part of the log that an append takes.
pub(super) struct Needed {
    at: PhysicalOffset,
    bytes: u64,
}

impl Needed {
    pub(super) fn by(append: &AppendEntriesRequest<Consensus>) -> Option<Self> {
        Some(Self { at: append.entries.first()?.payload_at.unwrap_or_default(), bytes: bytes_in_log(append) })
    }
}

impl GroupPort {
    pub(super) async fn has_room(self: Arc<Self>, needed: Option<Needed>) -> bool {
        let Some(Needed { at, bytes }) = needed else { return true };
        // Earlier appends of the stream may not have reached the log yet.
        let with_earlier =
            || bytes.saturating_add(at.get().saturating_sub(self.store.end_at_a_glance().get()));
        let deadline = Instant::now() + ROOM_WAIT;
        while with_earlier() >= self.store.room_bytes() {
            if Instant::now() >= deadline {
                if !self.rejections.appends.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        group = %self.address.group, bytes, room_bytes = self.store.room_bytes(),
                        "disk full: this replica rejects the leader's entries, and lags until it has free space"
                    );
                }
                return false;
            }
            sleep(ROOM_LOOK_INTERVAL).await;
        }
        self.rejections.appends.store(false, Ordering::Relaxed);
        true
    }

    /// Such a probe stores nothing. The conflict tells the leader where this log ends, and thus whether to send a
    /// snapshot, which frees a full disk.
    pub(super) fn probes_beyond_log(&self, request: &AppendEntriesRequest<Consensus>) -> bool {
        request.prev_log_id.as_ref().map(entry_id).is_some_and(|previous| {
            self.store.last_id().is_none_or(|last| previous.index > last.index || previous.term > last.term)
        })
    }

    /// Each attempt to receive a larger snapshot would take the last free bytes from the other groups on the disk.
    pub(super) async fn check_room_for_snapshot(&self, snapshot_bytes: u64) -> Result<(), Status> {
        if snapshot_bytes > self.store.disk_space().free_bytes {
            // The figure may also predate the deletion of an unfinished snapshot.
            sleep(ROOM_WAIT).await;
        }
        let free_bytes = self.store.disk_space().free_bytes;
        let lacks_room = snapshot_bytes > free_bytes;
        let was_logged = self.rejections.snapshots.swap(lacks_room, Ordering::Relaxed);
        if !lacks_room {
            return Ok(());
        }
        if !was_logged {
            tracing::error!(
                group = %self.address.group, snapshot_bytes, free_bytes,
                "disk full: the leader's snapshot does not fit, so this replica cannot catch up; enlarge the disk, \
                 or check that the other members are healthy and restart this node with an empty data directory on a \
                 disk that holds the snapshot twice, beside the retained log and the reserves"
            );
        }
        Err(Status::resource_exhausted(format!(
            "the snapshot has {snapshot_bytes} bytes, and the disk has {free_bytes} free bytes"
        )))
    }
}
