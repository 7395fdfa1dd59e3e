//! The one reader that a node has for each stream with subscribers. It long-polls the leader and fills the ring.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_common::devices::Stream;
use ledgermq_edge::mqtt::{Devices, Read, StreamPage};
use ledgermq_edge::request::Refused;
use tokio::time::{Instant, sleep};

use crate::Front;
use crate::limits::{LONG_POLL, RETRY_PAUSE};

const PAGE_MESSAGES_MAX: u32 = 1_024;

pub fn start(front: &Arc<Front>, stream: &Arc<Stream>) {
    let (front, stream) = (Arc::clone(front), Arc::clone(stream));
    tokio::spawn(async move { front.leaving.run_until_cancelled(run(&front, &stream)).await });
}

pub async fn range_of(devices: &Devices, stream: &Stream) -> Result<Range<u64>, Refused> {
    let read = Read { from: u64::MAX, filters: Vec::new(), messages_max: 1, wait: Duration::ZERO };
    devices.read(stream, read).await.map(|page| page.first..page.end)
}

async fn run(front: &Front, stream: &Stream) {
    let mut position = None;
    while !front.hub.lock().close_if_unused(stream.id) {
        let reached = match position {
            Some(from) => read_page(front, stream, from).await,
            None => range_of(&front.devices, stream)
                .await
                .map(|range| range.end)
                .inspect(|end| front.hub.lock().open_at(stream.id, *end)),
        };
        match reached {
            Ok(reached) => position = Some(reached),
            Err(refused) => {
                tracing::debug!(
                    topic = stream.topic,
                    stream.queue,
                    ?refused,
                    "failed to read a stream; will retry"
                );
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Returns the offset of the next page.
async fn read_page(front: &Front, stream: &Stream, from: u64) -> Result<u64, Refused> {
    let read = Read { from, filters: Vec::new(), messages_max: PAGE_MESSAGES_MAX, wait: LONG_POLL };
    let StreamPage { messages, next, first, .. } = front.devices.read(stream, read).await?;
    front.counters.messages_undeliverable.store(front.devices.undeliverable(), Ordering::Relaxed);
    let now = Instant::now();
    front.hub.lock().trim(stream.id, now);
    if first > from {
        front.hub.lock().open_at(stream.id, first);
    }
    for message in messages {
        // One message may have tens of thousands of subscribers, so neither the lock nor the thread is kept.
        front.hub.lock().append(stream.id, message, now);
        tokio::task::coop::consume_budget().await;
    }
    front.hub.lock().advance(stream.id, next);
    Ok(next.max(from))
}
