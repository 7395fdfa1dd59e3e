//! Enforces `topics.retention_bytes`, a limit on disk space.
//!
//! | The start of the log | Its oldest messages | Kept files get what is left by |
//! |---|---|---|
//! | is at least half expired | are [evacuated](super::evacuation); only those that cannot move expire | the log after the cut |
//! | otherwise | expire, with all older ones | the whole log |
//!
//! Segments count whole, including the active one and the preallocated next one. A replica can cut its log only at
//! one of its own snapshots, which are at most a [`GAPS`]th of the limit apart. Messages therefore expire that far
//! beyond the first segment that may stay, and every replica finds a snapshot in between. Kept files count too.
//!
//! | The disks | In addition |
//! |---|---|
//! | are nearly full | Snapshots and the index files that they reference count too. |
//! | are full | Expiry goes on to the leader's next snapshot, however far it is. |

use std::sync::Arc;

use ledgermq_common::{PhysicalOffset, features};
use ledgermq_edge::request::NotExecuted;
use ledgermq_raft_store::Retention;
use ledgermq_state::ExpireMessages;

use super::evacuation::{self, Evacuation};
use super::hosted_group::HostedGroup;

const GAPS: u64 = 8;
/// Other files never make messages expire within this part of the limit from the end of the log.
const RETAINED_PART_MIN: u64 = 4;

/// Removing a snapshot joins two gaps, so a limit needs twice [`GAPS`] of them.
pub fn snapshots_kept_max(limit: u64) -> usize {
    if limit == 0 { Retention::default().snapshots_kept_max } else { 2 * GAPS as usize }
}

/// What takes a group back within the limit.
#[derive(Default)]
pub(super) struct SizePlan {
    pub(super) evacuation: Evacuation,
    pub(super) expiry: Vec<ExpireMessages>,
    /// If the log is to be shortened, the length that may stay.
    pub(super) log_bytes_max: Option<u64>,
}

/// A place at which the log is to be cut.
#[derive(Clone, Copy)]
struct Cut {
    /// The first segment that may stay.
    start: u64,
    /// Nothing below may be needed.
    cleared: u64,
}

pub(super) async fn plan(hosted: &Arc<HostedGroup>) -> Result<SizePlan, NotExecuted> {
    if hosted.settings.retention.log_bytes_max == 0 {
        return Ok(SizePlan::default());
    }
    let (snapshot_bytes, planner) = (bytes_beside_segments(hosted).await?, Arc::clone(hosted));
    hosted.beside.run(move || plan_beside(&planner, snapshot_bytes)).await
}

fn plan_beside(hosted: &HostedGroup, snapshot_bytes: u64) -> SizePlan {
    let (state, settings) = (&hosted.state, hosted.settings.retention);
    let (limit, segment_bytes) = (settings.log_bytes_max, settings.segment_bytes);
    let (released, end) = (state.retention_view().released_below.get(), state.log_end().get());
    let (permanent_bytes, kept_bytes) = (state.permanent_bytes(), state.expiring_kept_bytes());
    let cut = |kept_bytes, retained_min| {
        let other_bytes = permanent_bytes + snapshot_bytes + kept_bytes;
        on_full_disk(hosted, bounds(end, limit, other_bytes, retained_min, hosted.group.segment_bytes()))
    };
    let expiry_below = |cut: Cut| match cut.cleared > released {
        true => state.expiry_plan(hosted.now(), settings.retention_ms, Some(end.saturating_sub(cut.cleared))),
        false => Vec::new(),
    };
    let (moving, deleting) = (cut(kept_bytes, 0), cut(0, limit / RETAINED_PART_MIN));
    let can_move = moving.cleared > released && state.feature_level() >= features::KEPT_FILES;
    let evacuation =
        can_move.then(|| evacuation::plan(hosted, PhysicalOffset(moving.cleared), limit / GAPS)).flatten();
    let (mut expiry, cleared, start) = match &evacuation {
        None => (expiry_below(deleting), deleting.cleared, released),
        Some(evacuation) if evacuation.fixed.is_empty() => (Vec::new(), moving.cleared, moving.start),
        Some(evacuation) => {
            let cut = cut(kept_bytes, limit / RETAINED_PART_MIN);
            let mut expiry = expiry_below(cut);
            expiry.retain(|plan| evacuation.fixed.binary_search(&plan.topic).is_ok());
            (expiry, moving.cleared, cut.start)
        }
    };
    // Kept messages that can expire are older than those in the log, so they get the space that everything else leaves.
    let segments = (end / segment_bytes + 2).saturating_sub(start.max(released) / segment_bytes);
    let kept_bytes_max = limit.saturating_sub(segments * segment_bytes + permanent_bytes);
    let spared_from = if deleting.cleared == 0 { end.saturating_sub(limit) } else { deleting.cleared };
    expiry.extend(state.kept_expiry_plan(settings.retention_ms, kept_bytes_max, PhysicalOffset(spared_from)));
    let log_bytes_max = (cleared > released).then(|| end.saturating_sub(cleared));
    SizePlan { evacuation: evacuation.unwrap_or_default(), expiry, log_bytes_max }
}

/// Extends a cut to the leader's next snapshot if the disk is full.
fn on_full_disk(hosted: &HostedGroup, (start, mut cleared): (u64, u64)) -> Cut {
    if !hosted.has_room_for_messages()
        && let Some(cut) = hosted.group.next_cut(PhysicalOffset(start))
        && cut > hosted.state.retention_view().released_below
        && let Some(reaching) = hosted.state.expiry_reaching(cut)
    {
        cleared = cleared.max(reaching.get());
    }
    Cut { start, cleared }
}

/// The bytes of the snapshots, while they count against the limit.
async fn bytes_beside_segments(hosted: &HostedGroup) -> Result<u64, NotExecuted> {
    if !hosted.group.is_short_of_room() {
        return Ok(0);
    }
    let group = hosted.group.clone();
    Ok(hosted.beside.run(move || group.snapshots_bytes()).await?.unwrap_or_else(|error| {
        tracing::warn!(group = %hosted.name(), %error, "failed to measure the snapshots; will retry");
        0
    }))
}

/// The first segment that may stay in a log that ends at `end`, and the offset below which messages expire.
fn bounds(end: u64, limit: u64, other_bytes: u64, retained_min: u64, segment_bytes: u64) -> (u64, u64) {
    let expired_max = end.saturating_sub(retained_min.max(segment_bytes));
    let allowed = limit.saturating_sub(other_bytes) / segment_bytes;
    let excess = (end / segment_bytes + 2).saturating_sub(allowed);
    match excess.min(expired_max / segment_bytes) * segment_bytes {
        0 => (0, 0),
        start => (start, expired_max.min(start + limit / GAPS)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_segments_and_other_files_count_and_expiry_leaves_room_for_a_snapshot() {
        assert_eq!(bounds(1499, 1600, 0, 400, 100), (0, 0), "15 segments and the next one fit");
        assert_eq!(bounds(1500, 1600, 0, 400, 100), (100, 300));
        assert_eq!(bounds(1599, 1600, 0, 400, 100), (100, 300));
        assert_eq!(bounds(1500, 1600, 250, 400, 100), (400, 600));
        assert_eq!(bounds(1550, 1600, 9000, 400, 100), (1100, 1150), "the newest messages stay");
        assert_eq!(bounds(1500, u64::MAX, 0, u64::MAX / 4, 100), (0, 0));
    }
}
