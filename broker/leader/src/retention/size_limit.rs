//! Enforces `topics.retention_bytes`, a limit on disk space.
//!
//! | The start of the log | Its oldest messages | Kept files get what is left by |
//! |---|---|---|
//! | has many expired bytes | are [evacuated](super::evacuation); only those that cannot move expire | the log after the trim point |
//! | otherwise | expire, with all older ones | the whole log |
//!
//! Segments count whole, including the active one and the preallocated next one. A replica can trim its log only at
//! one of its own snapshots, which are at most a [`GAPS`]th of the limit apart. Messages therefore expire that far
//! beyond the first segment that may stay, and every replica finds a snapshot in between. Kept files count too.
//!
//! | The disks | In addition |
//! |---|---|
//! | are nearly full | Snapshots and the index files that they reference count too. |
//! | are full | Expiry goes on to the leader's next snapshot, however far it is. |
//!
//! Superseded values count as live until this replica has compacted them. So before anything expires, compacted
//! queues lose their heads, and the leader catches up with its seals: see [`Postponement`].

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{PhysicalOffset, features};
use ledgermq_edge::request::NotExecuted;
use ledgermq_raft_store::Retention;
use ledgermq_state::{ExpireMessages, SealQueues};
use tokio::time::Instant;

use super::evacuation::{self, Evacuation};
use super::sealing::planning;
use crate::kernel::Kernel;

const LOG_TARGET: &str = log_target!("size_limit");

const GAPS: u64 = 8;
const EVACUATION_GAPS: u64 = 2;
/// Other files never make messages expire within this part of the limit from the end of the log.
const RETAINED_PART_MIN: u64 = 4;
/// The limit must also hold where sealing fails, or never catches up.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(60);

/// Removing a snapshot joins two gaps, so a limit needs twice [`GAPS`] of them.
pub fn retained_snapshots_max(limit: u64) -> usize {
    if limit == 0 { Retention::default().snapshots_kept_max } else { 2 * GAPS as usize }
}

/// What takes a group back within the limit.
#[derive(Default)]
pub(super) struct SizePlan {
    pub(super) compaction: Option<SealQueues>,
    pub(super) evacuation: Evacuation,
    pub(super) expiry: Vec<ExpireMessages>,
    /// If the log is to be shortened, the length that may stay.
    pub(super) log_bytes_max: Option<u64>,
}

/// A place at which the log is to be trimmed.
#[derive(Clone, Copy)]
struct TrimPoint {
    /// The first segment that may stay.
    start: u64,
    /// Nothing below may be needed.
    cleared: u64,
}

/// Since when expiry has waited for seals to be carried out.
#[derive(Default)]
pub(super) struct Postponement(Option<Instant>);

impl Postponement {
    fn lasts(&mut self, has_reason: bool) -> bool {
        self.0 = has_reason.then(|| self.0.unwrap_or_else(Instant::now));
        self.0.is_some_and(|since| since.elapsed() < POSTPONEMENT_MAX)
    }
}

pub(super) async fn plan(
    kernel: &Arc<Kernel>,
    postponement: &mut Postponement,
) -> Result<SizePlan, NotExecuted> {
    if kernel.retention().log_bytes_max == 0 {
        return Ok(SizePlan::default());
    }
    let (snapshot_bytes, planner) = (bytes_beside_segments(kernel).await?, Arc::clone(kernel));
    // A seal may be completed or added while the plan is made.
    let was_sealing = kernel.state.has_pending_seals();
    let mut plan = kernel.blocking.run(move || plan_blocking(&planner, snapshot_bytes)).await?;
    let is_sealing = was_sealing || plan.compaction.is_some() || kernel.state.has_pending_seals();
    if postponement.lasts(is_sealing && !plan.expiry.is_empty()) && kernel.has_room_for_messages() {
        plan.expiry.clear();
    }
    Ok(plan)
}

fn plan_blocking(kernel: &Kernel, snapshot_bytes: u64) -> SizePlan {
    let (state, settings) = (&kernel.state, kernel.retention());
    let (limit, segment_bytes) = (settings.log_bytes_max, settings.segment_bytes);
    let (released, end) = (state.retention_view().released_below.get(), state.log_end().get());
    let (permanent_bytes, kept_bytes) = (state.permanent_bytes(), state.expiring_kept_bytes());
    let other_bytes = permanent_bytes + snapshot_bytes;
    let trim_point =
        |kept_bytes| on_full_disk(kernel, bounds(end, limit, other_bytes + kept_bytes, segment_bytes));
    let segments_from = |start: u64| (end / segment_bytes + 2).saturating_sub(start / segment_bytes);
    let expiry_below = |point: TrimPoint| match point.cleared > released {
        true => {
            let (pauses, log_bytes) = (kernel.pauses(), end.saturating_sub(point.cleared));
            state.expiry_plan_by(&|age_ms| pauses.cutoff(age_ms), settings.retention_ms, Some(log_bytes))
        }
        false => Vec::new(),
    };
    let deleting = trim_point(0);
    let moving = on_full_disk(kernel, evacuation_bounds(end, limit, other_bytes + kept_bytes, segment_bytes));
    // Without a trim point, the plan only tells whether the log may displace kept files.
    let is_pressed =
        (other_bytes + kept_bytes).saturating_add(segments_from(released) * segment_bytes) > limit;
    let can_move = (moving.cleared > released || is_pressed) && state.feature_level() >= features::KEPT_FILES;
    // Moving writes messages a second time. That is worth more once the alternative is to delete them.
    let gap = limit / GAPS;
    let expired_min = match () {
        () if is_pressed && kept_bytes > 0 => gap / 2,
        () if deleting.cleared > released => gap,
        () => EVACUATION_GAPS * gap,
    };
    let plan = || evacuation::plan(kernel, PhysicalOffset(moving.cleared.max(released)), gap, expired_min);
    let evacuation = can_move.then(plan).flatten();
    // A trim point trails the end of the log, so it can leave one segment more than a log without pins has.
    let segments_after = |point: TrimPoint| segments_from(point.start.max(released)).saturating_sub(1).max(2);
    let (mut expiry, cleared, segments) = match &evacuation {
        None => (expiry_below(deleting), deleting.cleared, segments_from(released)),
        Some(evacuation) if evacuation.fixed.is_empty() => {
            (Vec::new(), moving.cleared, segments_after(moving))
        }
        Some(evacuation) => {
            let point = trim_point(kept_bytes);
            let mut expiry = expiry_below(point);
            expiry.retain(|plan| evacuation.fixed.binary_search(&plan.topic).is_ok());
            (expiry, moving.cleared, segments_after(point))
        }
    };
    // Kept messages that can expire are older than those in the log, so they get the space that everything else leaves.
    let kept_bytes_max = limit.saturating_sub(segments * segment_bytes + permanent_bytes);
    let spared_from = if deleting.cleared == 0 { end.saturating_sub(limit) } else { deleting.cleared };
    expiry.extend(state.kept_expiry_plan(settings.retention_ms, kept_bytes_max, PhysicalOffset(spared_from)));
    let log_bytes_max = (cleared > released).then(|| end.saturating_sub(cleared));
    let may_compact = !expiry.is_empty() && state.feature_level() >= features::KEPT_FILES;
    let compaction = may_compact.then(|| state.urgent_compaction(planning(kernel), gap / 2)).flatten();
    SizePlan { compaction, evacuation: evacuation.unwrap_or_default(), expiry, log_bytes_max }
}

/// Extends a trim point to the leader's next snapshot if the disk is full.
fn on_full_disk(kernel: &Kernel, (start, mut cleared): (u64, u64)) -> TrimPoint {
    if !kernel.has_room_for_messages()
        && let Some(point) = kernel.group.next_cut(PhysicalOffset(start))
        && point > kernel.state.retention_view().released_below
        && let Some(reaching) = kernel.state.expiry_reaching(point)
    {
        cleared = cleared.max(reaching.get());
    }
    TrimPoint { start, cleared }
}

/// The bytes of the snapshots, while they count against the limit.
async fn bytes_beside_segments(kernel: &Kernel) -> Result<u64, NotExecuted> {
    if !kernel.group.is_short_of_room() {
        return Ok(0);
    }
    let group = kernel.group.clone();
    Ok(kernel.blocking.run(move || group.snapshots_bytes()).await?.unwrap_or_else(|error| {
        tracing::warn!(
            target: LOG_TARGET, group = %kernel.name(), %error,
            "failed to measure the snapshots; will retry"
        );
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

/// The same for an evacuation. It begins [`EVACUATION_GAPS`] before the limit, because its copies need room until the
/// segments are deleted.
fn evacuation_bounds(end: u64, limit: u64, other_bytes: u64, segment_bytes: u64) -> (u64, u64) {
    let gap = limit / GAPS;
    let allowed = (limit - EVACUATION_GAPS * gap).saturating_sub(other_bytes) / segment_bytes;
    let excess = (end / segment_bytes + 2).saturating_sub(allowed);
    match excess.min(end.saturating_sub(gap) / segment_bytes) * segment_bytes {
        0 => (0, 0),
        start => (start, start + gap),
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

    #[tokio::test(start_paused = true)]
    async fn a_postponement_ends_in_time_and_begins_anew_only_after_its_reason_has_gone() {
        let mut postponement = Postponement::default();
        assert!(postponement.lasts(true));
        tokio::time::advance(POSTPONEMENT_MAX).await;
        assert!(!postponement.lasts(true) && !postponement.lasts(true));
        assert!(!postponement.lasts(false));
        assert!(postponement.lasts(true));
    }

    #[test]
    fn an_evacuation_begins_at_three_quarters_and_never_reaches_its_own_copies() {
        assert_eq!(evacuation_bounds(1099, 1600, 0, 100), (0, 0));
        assert_eq!(evacuation_bounds(1100, 1600, 0, 100), (100, 300));
        assert_eq!(evacuation_bounds(1150, 1600, 9000, 100), (900, 1100));
    }
}
