//! A folder gets a marker before the log records it, and never again. A node that does not find the marker has another
//! bucket or file system at that URL, such as an empty mount point, and must not put the only copy of messages there.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_state::Location;
use tokio::time::sleep;

use super::{Result, own_folder, report};
use crate::kernel::Kernel;
use crate::kernel::bucket::Buckets;
use crate::retention::Retainer;
use crate::retention::sealing::running;

const SUBFOLDER: &str = "about";
const NAME: &str = "README";
const TEXT: &str = "LedgerMQ has evicted messages to this folder, which holds their only copy. Do not delete or change \
                    objects or this file, and set no lifecycle rule that expires them.\n";

/// Marks a location that the log has yet to record, and checks one that it has.
pub(super) async fn prepare(kernel: &Kernel, buckets: &dyn Buckets, location: &Location) -> Result {
    if kernel.state.evicted_objects().location.as_deref() == Some(location) {
        return check(buckets, location).await;
    }
    buckets.put(location, &format!("{SUBFOLDER}/{NAME}"), Bytes::from_static(TEXT.as_bytes())).await
}

pub(super) async fn check(buckets: &dyn Buckets, location: &Location) -> Result {
    if buckets.list(location, SUBFOLDER).await?.iter().any(|(name, _)| name == NAME) {
        return Ok(());
    }
    Err(format!(
        "{location}/{SUBFOLDER}/{NAME} is missing, so this is not where the evicted messages are. Every node must have \
         the same bucket or mount; if only that file was deleted, create it again"
    ))
}

/// A follower would notice the mistake only when it leads.
pub(super) async fn keep_checking(weak: &Weak<Retainer>, buckets: &dyn Buckets, every: Duration) {
    loop {
        sleep(every).await;
        let Ok(retainer) = running(weak) else { return };
        let kernel = &retainer.kernel;
        let outcome = match kernel.state.evicted_objects().location {
            Some(location) if location.folder == own_folder(kernel) => check(buckets, &location).await,
            _ => Ok(()),
        };
        report(kernel, &retainer.tiering_failures.marker, outcome, "the check of the bucket");
    }
}
