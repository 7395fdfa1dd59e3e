//! What is local and what is in the bucket, for `ShowTiering`.

use ledgermq_edge::request::{Refused, topic_not_found};
use ledgermq_proto::admin as wire;

use crate::retention::Retainer;

/// An empty `topic` selects the broker group alone. Blocks.
pub(crate) fn part(retainer: &Retainer, topic: &str) -> Result<wire::TieringPart, Refused> {
    let (kernel, status) = (&retainer.kernel, retainer.tiering_status());
    let log = kernel.group.status();
    let mut part = wire::TieringPart {
        group: kernel.name.to_string(),
        local_window: status.local_window.map(|window| window.to_string()).unwrap_or_default(),
        location: status.location.unwrap_or_default(),
        local_bytes: log.physical_end.get().saturating_sub(log.physical_start.get())
            + kernel.state.kept_files().disk_bytes(),
        evicted_bytes: status.evicted_bytes,
        objects: status.objects,
        unused_bytes: status.unused_bytes,
        returning_bytes: status.returning_bytes,
        sources: status.sources,
        source_bytes: status.source_bytes,
        ..wire::TieringPart::default()
    };
    if !topic.is_empty() {
        let id = kernel.state.topic(topic).ok_or_else(|| topic_not_found(topic))?.id;
        let evicted = kernel.state.evicted_amount(id);
        let lite =
            kernel.state.lite_queues(id).into_iter().filter_map(|queue| kernel.state.queue_bounds(id, queue));
        let ranges = kernel
            .state
            .queue_ranges(id)
            .unwrap_or_default()
            .into_iter()
            .chain(lite.map(|of| of.start..of.end));
        part.topic_local_messages =
            ranges.map(|of| of.end - of.start).sum::<u64>().saturating_sub(evicted.messages);
        (part.topic_evicted_messages, part.topic_evicted_bytes) = (evicted.messages, evicted.bytes);
    }
    Ok(part)
}
