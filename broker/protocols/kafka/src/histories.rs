//! Leader epochs tell consumers that a recovery or restore has truncated a partition (KIP-320, ADR 0082).
//!
//! Every batch and offset that a consumer gets has the first leader epoch of the present history, whenever it was
//! written. An election truncates nothing, so it fences no request.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::GroupName;
use ledgermq_common::ids::leader_epoch;
use ledgermq_edge::metadata::catalog::TopicLayout;
use ledgermq_edge::request::records::{Bounds, Position, Seek, SeekTarget};
use ledgermq_kafka::{ErrorCode, OffsetFetchResponsePartitions};

use crate::Call;

/// Epochs this close differ by elections. Two restores of one backup begin at two of a million epochs.
const SAME_HISTORY_WITHIN: u32 = 256;
/// How long OffsetFetch waits for the end of a partition. It must also work while a broker group is down.
const END_WITHIN: Duration = Duration::from_millis(500);

/// The first history appears as 1, because a client that tracks no epochs may commit with 0.
pub(crate) fn epoch_of(history: Option<u32>) -> i32 {
    history.map_or(-1, |history| history.max(1).cast_signed())
}

fn current_epoch(call: &Call, group: &GroupName) -> u32 {
    leader_epoch::of(call.edge().router().leaders().get(group).term)
}

/// Rejects the fetch of a consumer whose metadata is of another history, so that it validates its position first.
pub(crate) fn check_fetch(
    call: &Call,
    group: &GroupName,
    known: i32,
    bounds: Bounds,
) -> Result<(), ErrorCode> {
    match (u32::try_from(known), bounds.history) {
        (Ok(known), Some(history)) if known < history => Err(ErrorCode::FENCED_LEADER_EPOCH),
        (Ok(known), Some(history @ 1..))
            if known > current_epoch(call, group).max(history) + SAME_HISTORY_WITHIN =>
        {
            Err(ErrorCode::UNKNOWN_LEADER_EPOCH)
        }
        _ => Ok(()),
    }
}

/// The offset to store for a commit: no later than the end of the history in which the consumer reached it.
pub(crate) async fn offset_to_commit(
    call: &Call,
    topic: &TopicLayout,
    partition: i32,
    (offset, epoch): (i64, i32),
) -> Result<i64, ErrorCode> {
    let (Ok(seen @ 1..), Some(partition)) =
        (u32::try_from(epoch), topic.partition(partition.cast_unsigned()))
    else {
        return Ok(offset);
    };
    let current = current_epoch(call, partition.group);
    if leader_epoch::range_start(current) == 0 || seen.abs_diff(current) <= SAME_HISTORY_WITHIN {
        return Ok(offset);
    }
    let seek =
        Seek { topic: topic.name().clone(), queue: partition.queue, target: SeekTarget::HistoryEnd(seen) };
    let found = call.edge().consumer().seek(&call.context, partition.group, vec![seek], false).await;
    let end = found
        .map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?
        .iter()
        .flatten()
        .find_map(Position::history_end);
    let Some(end) = end.map(|end| end.get().cast_signed()).filter(|end| *end < offset) else {
        return Ok(offset);
    };
    if call.front.shared.counters.may_log("commit_of_lost_offset") {
        tracing::warn!(topic = %topic.name(), partition = partition.index, offset, end, "lowered a commit from before a recovery");
    }
    Ok(end)
}

/// Gives committed offsets the epoch of their history, so that a consumer notices a later truncation even if it has
/// fetched nothing until then. `histories` must have been read before the offsets: an older one only repeats records.
///
/// An offset that was committed beyond the end gets no epoch. A client would take it for a truncation and continue at
/// the end, whatever its `auto.offset.reset`.
pub(crate) async fn add_epochs(
    call: &Call,
    histories: &BTreeMap<GroupName, u32>,
    offsets: Vec<(&TopicLayout, &mut OffsetFetchResponsePartitions)>,
) {
    let mut by_group: BTreeMap<&GroupName, (Vec<_>, Vec<_>)> = BTreeMap::new();
    for (topic, offset) in offsets.into_iter().filter(|(_, of)| of.committed_offset > 0) {
        if let Some(partition) = topic.partition(offset.partition_index.cast_unsigned())
            && let Some(history) = histories.get(partition.group)
        {
            offset.committed_leader_epoch = epoch_of(Some(*history));
            let (seeks, offsets) = by_group.entry(partition.group).or_default();
            seeks.push(Seek { topic: topic.name().clone(), queue: partition.queue, target: SeekTarget::End });
            offsets.push(offset);
        }
    }
    let context = &call.context.by_this_node();
    let checks = by_group.into_iter().map(|(group, (seeks, offsets))| async move {
        let ends =
            tokio::time::timeout(END_WITHIN, call.edge().consumer().seek(context, group, seeks, false));
        let Ok(Ok(ends)) = ends.await else { return };
        for (offset, found) in offsets.into_iter().zip(ends) {
            if let Ok(Position { bounds, .. }) = found
                && epoch_of(bounds.history) == offset.committed_leader_epoch
                && bounds.end.get().cast_signed() < offset.committed_offset
            {
                offset.committed_leader_epoch = -1;
            }
        }
    });
    join_all(Vec::from_iter(checks)).await;
}
