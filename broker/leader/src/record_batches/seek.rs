//! Finds the bounds of queues, and offsets by the producers' timestamps.
//!
//! The index has the greatest timestamp of each batch, so only a batch that reaches the time is opened. For a single
//! record it has the store time: the search begins at the first one that was stored at that time, and goes forward
//! to the first one whose [timestamp] reaches it.

use std::ops::Range;

use ledgermq_common::ids::leader_epoch;
use ledgermq_common::topic_config::TopicConfig;
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::records::{Position, Seek, SeekTarget};
use ledgermq_edge::request::{Refused, topic_not_found};
use ledgermq_state::{Span, SpanContent, TopicId};

use super::{queue_bounds, timestamp};
use crate::kernel::Kernel;
use crate::kernel::records::{open_batch, read_record};

/// After so many index entries the search returns the next one, which is too early and therefore skips nothing.
const SPANS_MAX: usize = 10_000;

/// An offset and its timestamp.
type Found = (u64, i64);

pub(super) async fn seek(
    kernel: &Kernel,
    seeks: &[Seek],
    read_committed: bool,
) -> Vec<Result<Position, Refused>> {
    let mut results = Vec::with_capacity(seeks.len());
    for seek in seeks {
        results.push(position(kernel, seek, read_committed));
        tokio::task::consume_budget().await;
    }
    results
}

fn position(kernel: &Kernel, seek: &Seek, read_committed: bool) -> Result<Position, Refused> {
    let topic =
        kernel.state.topic(seek.topic.as_str()).ok_or_else(|| topic_not_found(seek.topic.as_str()))?;
    let bounds = queue_bounds(kernel, &topic, seek.queue)?;
    let end = if read_committed { bounds.stable_end } else { bounds.end };
    let (queue, offsets) = (
        Queue { kernel, topic: topic.id, config: &topic.config, id: seek.queue },
        bounds.start.get()..end.get(),
    );
    let found = match seek.target {
        SeekTarget::Start => return Ok(Position { bounds, offset: Some(bounds.start), timestamp: None }),
        SeekTarget::End => return Ok(Position { bounds, offset: Some(end), timestamp: None }),
        SeekTarget::HistoryEnd(seen) => {
            let end = kernel.state.history_end(topic.id, seek.queue, seen, leader_epoch::of(kernel.term()));
            return Ok(Position { bounds, offset: end.map(QueueOffset), timestamp: None });
        }
        SeekTarget::Timestamp(timestamp) => queue.first_at(offsets, timestamp)?,
        SeekTarget::MaxTimestamp => queue.latest(offsets)?,
    };
    let (offset, timestamp) = found.unzip();
    Ok(Position { bounds, offset: offset.map(QueueOffset), timestamp })
}

struct Queue<'a> {
    kernel: &'a Kernel,
    topic: TopicId,
    config: &'a TopicConfig,
    id: QueueId,
}

impl Queue<'_> {
    fn first_at(&self, mut offsets: Range<u64>, timestamp: i64) -> Result<Option<Found>, Refused> {
        let mut examined = 0;
        while let Some(span) =
            self.kernel.state.first_span_reaching(self.topic, self.id, offsets.clone(), timestamp)
        {
            examined += 1;
            let found =
                self.timestamps(&span)?.into_iter().find(|(_, of)| *of >= timestamp || examined > SPANS_MAX);
            if found.is_some() {
                return Ok(found);
            }
            offsets.start = span.end();
        }
        Ok(None)
    }

    fn latest(&self, offsets: Range<u64>) -> Result<Option<Found>, Refused> {
        let state = &self.kernel.state;
        let Some(greatest) = state.max_timestamp(self.topic, self.id, offsets.clone()) else {
            return Ok(None);
        };
        if let Some(found) = self.first_at(offsets.clone(), greatest)? {
            return Ok(Some(found));
        }
        // The greatest value is a store time, or its message has expired.
        let span = state.first_span_reaching(self.topic, self.id, offsets, greatest);
        let timestamps = span.map(|span| self.timestamps(&span)).transpose()?.unwrap_or_default();
        Ok(timestamps.into_iter().rev().max_by_key(|(_, timestamp)| *timestamp))
    }

    fn timestamps(&self, span: &Span) -> Result<Vec<Found>, Refused> {
        let Some((_, first)) = span.entries().next() else { return Ok(Vec::new()) };
        if span.content == SpanContent::Single {
            let stored = read_record(self.kernel, first)?;
            let at = stored.map(|stored| timestamp::of_single(self.config, stored.born_at, span.stored_at));
            return Ok(Vec::from_iter(at.map(|at| (span.first, at.get().cast_signed()))));
        }
        let Some(batch) = open_batch(self.kernel, span.physical, span.record_bytes)? else {
            return Ok(Vec::new());
        };
        let positions = (span.first..span.end()).zip(span.position()..);
        Ok(positions
            .filter_map(|(offset, position)| Some((offset, batch.record(position)?.timestamp)))
            .collect())
    }
}
