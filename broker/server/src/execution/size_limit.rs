//! Turns `topics.retention_bytes`, a limit on disk space, into the length of log whose messages are retained.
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

use ledgermq_common::PhysicalOffset;
use ledgermq_edge::request::NotExecuted;
use ledgermq_raft_store::Retention;
use ledgermq_state::ExpireMessages;

use super::hosted_group::HostedGroup;

const GAPS: u64 = 8;
/// Other files never reduce the retained log below this part of the limit.
const RETAINED_PART_MIN: u64 = 4;

/// Removing a snapshot joins two gaps, so a limit needs twice [`GAPS`] of them.
pub fn snapshots_kept_max(limit: u64) -> usize {
    if limit == 0 { Retention::default().snapshots_kept_max } else { 2 * GAPS as usize }
}

/// Messages before the last so many bytes of the log expire. `None` without a limit.
pub(super) async fn retained_bytes(hosted: &HostedGroup) -> Result<Option<u64>, NotExecuted> {
    let limit = hosted.settings.retention.log_bytes_max;
    if limit == 0 {
        return Ok(None);
    }
    let state = Arc::clone(&hosted.state);
    let other_bytes =
        hosted.beside.run(move || state.permanent_bytes()).await? + bytes_beside_segments(hosted).await?;
    let end = hosted.state.log_end().get();
    let (start, mut expired) = bounds(end, limit, other_bytes, hosted.group.segment_bytes());
    if !hosted.has_room_for_messages()
        && let Some(cut) = hosted.group.next_cut(PhysicalOffset(start))
        && cut > hosted.state.retention_view().released_below
        && let Some(reaching) = hosted.state.expiry_reaching(cut)
    {
        expired = expired.max(reaching.get());
    }
    Ok(Some(if expired == 0 { limit } else { end.saturating_sub(expired) }))
}

/// Kept messages that can expire are older than those in the log, so they get the space that everything else leaves.
pub(super) async fn expire_kept(
    hosted: &HostedGroup,
    retained_bytes: Option<u64>,
) -> Result<Vec<ExpireMessages>, NotExecuted> {
    let Some(retained_bytes) = retained_bytes else { return Ok(Vec::new()) };
    let (state, settings) = (Arc::clone(&hosted.state), hosted.settings.retention);
    let plan = move || {
        let (start, end) = (state.retention_view().released_below.get(), state.log_end().get());
        let segments = (end / settings.segment_bytes + 2).saturating_sub(start / settings.segment_bytes);
        let bytes_max = settings
            .log_bytes_max
            .saturating_sub(segments * settings.segment_bytes + state.permanent_bytes());
        state.kept_expiry_plan(
            settings.retention_ms,
            bytes_max,
            PhysicalOffset(end.saturating_sub(retained_bytes)),
        )
    };
    hosted.beside.run(plan).await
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
fn bounds(end: u64, limit: u64, other_bytes: u64, segment_bytes: u64) -> (u64, u64) {
    let expired_max = end.saturating_sub((limit / RETAINED_PART_MIN).max(segment_bytes));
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
        assert_eq!(bounds(1499, 1600, 0, 100), (0, 0), "15 segments and the next one fit");
        assert_eq!(bounds(1500, 1600, 0, 100), (100, 300));
        assert_eq!(bounds(1599, 1600, 0, 100), (100, 300));
        assert_eq!(bounds(1500, 1600, 250, 100), (400, 600));
        assert_eq!(bounds(1550, 1600, 9000, 100), (1100, 1150), "the newest messages stay");
        assert_eq!(bounds(1500, u64::MAX, 0, 100), (0, 0));
    }
}
