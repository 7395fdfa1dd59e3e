//! What a resumed session finds in its streams.
//!
//! If retention has removed offsets that it had not read at QoS 1 or 2, it has a *gap*, and the client is told by
//! Session Present 0. Its subscriptions and the rest of its backlog stay: nobody knows whether a removed message
//! matched, and ending the session would lose those that certainly do.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::devices::{Offsets, Source, Stream};
use ledgermq_edge::mqtt::{Connected, DeviceError};
use tokio::time::timeout;

use crate::counters::add;
use crate::{Front, reader};

/// If a leader takes longer, all messages of its streams are delivered, and a gap in them closes the connection.
const RANGES_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Backlog {
    /// The messages below them arrived while the session was offline.
    pub ends: Offsets,
    pub has_gap: bool,
}

/// Moves the session past what retention has removed.
pub async fn backlog_of(front: &Front, connected: &mut Connected) -> Result<Backlog, DeviceError> {
    let Connected { link, state, is_resumed } = connected;
    let bindings = Arc::clone(&front.devices.bindings().borrow());
    let streams: Vec<&Stream> =
        bindings.readable().filter(|stream| state.position(stream).is_some()).collect();
    let mut reads = Vec::new();
    for stream in &streams {
        reads.push(timeout(RANGES_WITHIN, reader::range_of(&front.devices, stream)));
    }
    let (ranges, mut backlog) = (join_all(reads).await, Backlog::default());
    for (stream, range) in streams.into_iter().zip(ranges) {
        let Ok(Ok(range)) = range else { continue };
        backlog.ends.insert(stream.id, range.end);
        if state.oldest_needed(stream).is_some_and(|needed| needed < range.start)
            && state.subscriptions.iter().any(|of| of.relies_on(stream, range.start))
        {
            let position = state.position(stream).unwrap_or(range.start);
            let skipped = range.start.saturating_sub(position);
            state.progress.cursors.insert(stream.id, position + skipped);
            state.progress.skipped += skipped;
            state.progress.in_flight.retain(|delivery| match delivery.source {
                Source::Stream { stream: id, offset } => id != stream.id || offset >= range.start,
                Source::Retained { .. } => true,
            });
            count_gap(front, &link.context().client_id, stream, skipped);
            backlog.has_gap = true;
        }
    }
    if backlog.has_gap {
        // The client will forget its packet ids, and use them for new messages.
        state.progress.in_flight.retain(|delivery| !delivery.is_received);
        link.publish(Vec::new(), Vec::from_iter(std::mem::take(&mut state.held_ids))).await?;
    }
    // Only after a recovery or restore does a session that is not resumed have subscriptions.
    backlog.has_gap |= !*is_resumed && !state.subscriptions.is_empty();
    Ok(backlog)
}

pub fn count_gap(front: &Front, client_id: &str, stream: &Stream, offsets: u64) {
    add(&front.counters.session_gaps, 1);
    add(&front.counters.offsets_skipped, offsets);
    tracing::warn!(
        client_id,
        topic = stream.topic,
        stream.queue,
        offsets,
        "retention overtook an MQTT session"
    );
}
