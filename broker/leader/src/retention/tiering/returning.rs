//! Downloads the returning objects into this replica's kept files.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_state::{ObjectStatus, Returning};
use tokio::time::sleep;

use super::{Result, download, not_done, report};
use crate::kernel::Kernel;
use crate::kernel::bucket::Buckets;
use crate::retention::Retainer;
use crate::retention::sealing::{kept_room_bytes, running};

const FLUSH_WAIT: Duration = Duration::from_millis(10);

pub(super) async fn keep_returning(weak: &Weak<Retainer>, buckets: &dyn Buckets, every: Duration) {
    while let Ok(retainer) = running(weak) {
        let kernel = &retainer.kernel;
        let outcome = match kernel.state.next_returning() {
            Some(next) => bring_back(kernel, buckets, next).await.map(|()| true),
            None => Ok(false),
        };
        let has_more = outcome == Ok(true);
        report(
            kernel,
            &retainer.tiering_failures.returning,
            outcome.map(drop),
            "the download of evicted messages",
        );
        drop(retainer);
        sleep(if has_more { FLUSH_WAIT } else { every }).await;
    }
}

async fn bring_back(kernel: &Arc<Kernel>, buckets: &dyn Buckets, next: Returning) -> Result {
    let (object, reader) = (Arc::clone(next.object()), Arc::clone(kernel));
    let room = kernel.blocking.run(move || kept_room_bytes(&reader)).await.map_err(not_done)?;
    // The log must not lose the room that it needs for messages.
    let reserve = kernel.log_room_min_bytes() + 2 * kernel.group.segment_bytes();
    if room < object.stored_bytes() + reserve {
        let left = kernel.state.evicted_objects().bytes_with_status(ObjectStatus::Returning);
        let needed = (left + reserve + kernel.settings.retention.disk_free_min_bytes / 2).div_ceil(1 << 20);
        return Err(format!(
            "node {} needs {needed} MiB of free space for the rest of the evicted messages, and reads them from the \
             bucket meanwhile",
            kernel.node
        ));
    }
    let pages = download(buckets, &object.location, &object).await?;
    while kernel.group.status().flushed.unwrap_or_default() < next.applied {
        sleep(FLUSH_WAIT).await;
    }
    let (state, now) = (Arc::clone(&kernel.state), kernel.now());
    let stored = kernel.blocking.run(move || state.store_returned(&next, &pages.concat(), now)).await;
    stored
        .map_err(not_done)?
        .map_err(|error| format!("object {} of {}: {error}", object.name(), object.location))
}
