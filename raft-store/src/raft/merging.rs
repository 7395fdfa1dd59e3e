//! Merges the appends that have arrived at a follower together.
//!
//! openraft takes 64 appends ahead of the disk, whatever their size. Without merging, a follower with slow syncs would
//! store 64 entries per sync of a leader that sends them one by one. Nothing waits here for a further append.

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use super::log_storage::READ_BYTES_MAX;
use super::vocabulary::{Consensus, Payload};
use crate::frame;

type Append = AppendEntriesRequest<Consensus>;

/// Yields each merged append with the number of its parts. The leader expects a response for each part.
pub(super) fn merged(
    appends: impl Stream<Item = Append> + Send,
) -> impl Stream<Item = (Append, usize)> + Send {
    futures_util::stream::unfold(Box::pin(appends.fuse().peekable()), |mut appends| async move {
        let mut merged = appends.next().await?;
        let (mut parts, mut bytes) = (1, bytes_in_log(&merged));
        loop {
            let fits = |next: &Append| {
                next.vote == merged.vote
                    && next.prev_log_id == merged.last_log_id()
                    && bytes + bytes_in_log(next) <= READ_BYTES_MAX as u64
            };
            let Some(next) = appends.as_mut().next_if(fits).now_or_never().flatten() else { break };
            parts += 1;
            bytes += bytes_in_log(&next);
            merged.leader_commit = merged.leader_commit.max(next.leader_commit);
            merged.entries.extend(next.entries);
        }
        Some(((merged, parts), appends))
    })
}

pub(super) fn bytes_in_log(append: &Append) -> u64 {
    let bytes = append.entries.iter().map(|entry| match &entry.payload {
        Payload::Normal(command) => frame::frame_bytes(command.len()),
        Payload::Blank | Payload::Membership(_) => frame::frame_bytes(0),
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{LogIndex, Term};

    use super::*;
    use crate::machine::EntryId;
    use crate::raft::vocabulary::{Entry, Vote, log_id};

    fn append(term: u64, previous: u64, entry_bytes: &[usize]) -> Append {
        let id = |index| log_id(EntryId { term: Term(1), index: LogIndex(index) });
        let entries = entry_bytes.iter().zip(previous + 1..).map(|(bytes, index)| Entry {
            log_id: id(index),
            payload: Payload::Normal(vec![0; *bytes].into()),
            payload_at: None,
        });
        Append {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(id(previous)),
            entries: entries.collect(),
            leader_commit: Some(id(previous)),
        }
    }

    #[tokio::test]
    async fn only_consecutive_appends_of_one_leader_are_merged_up_to_the_limit() {
        let appends = [
            append(1, 0, &[1, 1]),
            append(1, 2, &[]),
            append(1, 2, &[1]),
            // After a gap, of another term, and too large.
            append(1, 4, &[1]),
            append(2, 5, &[1]),
            append(2, 6, &[READ_BYTES_MAX]),
        ];
        let stream = merged(futures_util::stream::iter(appends).chain(futures_util::stream::pending()));
        let summary = |(append, parts): (Append, usize)| {
            (parts, append.entries.len(), append.leader_commit.map(|id| id.index))
        };
        let merged: Vec<_> = stream.take(4).map(summary).collect().await;
        assert_eq!(merged, [(3, 3, Some(2)), (1, 1, Some(4)), (1, 1, Some(5)), (1, 1, Some(6))]);
    }
}
