//! Moves old messages to a bucket, and maintains their objects (ADR 0105). No send and no apply waits for it.
//!
//! | Module | Runs on | Work |
//! |---|---|---|
//! | [`eviction`] | the leader | uploads what is outside the local window, or switches tiering off |
//! | [`upkeep`] | the leader | deletes unused objects, and copies those of another cluster |
//! | [`returning`] | every replica | downloads the objects after tiering was switched off |
//! | [`marker`] | every replica | checks that it sees the folder that the log has recorded |
//! | [`report`](mod@report) | the leader | answers `ShowTiering` |

mod eviction;
mod marker;
pub(crate) mod report;
mod returning;
mod upkeep;

use std::path::Path;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use ledgermq_common::features;
use ledgermq_common::local_window::LocalWindow;
use ledgermq_state::{EvictedObjects, Location, ObjectRef, ObjectStatus, Typed};
use parking_lot::Mutex;

use super::Retainer;
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::bucket::{Agreed, Buckets, OBJECTS};
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("tiering");

/// An object is downloaded in parts of this size, all at once.
const PART_BYTES: u64 = 4 << 20;

/// Its error is a text for the operator.
type Result<T = ()> = std::result::Result<T, String>;

/// The last failure of each task.
#[derive(Debug, Default)]
pub(super) struct Failures {
    eviction: Mutex<Option<String>>,
    upkeep: Mutex<Option<String>>,
    returning: Mutex<Option<String>>,
    marker: Mutex<Option<String>>,
}

/// What one replica knows about the bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TieringStatus {
    /// `None` while tiering is off, or a majority does not agree on it.
    pub local_window: Option<LocalWindow>,
    /// Where objects were last written.
    pub location: Option<String>,
    /// The objects that have the only copy of retained messages, and their size.
    pub objects: u64,
    pub evicted_bytes: u64,
    /// The locations of another cluster, or of an earlier history, from which objects have yet to be copied.
    pub sources: Vec<String>,
    pub source_bytes: u64,
    /// What this replica has yet to download, because tiering was switched off.
    pub returning_bytes: u64,
    /// A copy of this replica's log would have to download the returned messages again.
    pub is_return_in_log: bool,
    /// Objects that wait for their deletion.
    pub unused_bytes: u64,
    pub downloads: u64,
    pub downloaded_bytes: u64,
    pub failed_downloads: u64,
    /// Why this replica could not read evicted messages within the last minutes.
    pub read_failure: Option<String>,
    /// Why it cannot evict, copy, delete or download objects.
    pub failures: Vec<String>,
}

impl Retainer {
    /// Its cost grows with the number of objects.
    pub(crate) fn tiering_status(&self) -> TieringStatus {
        let (kernel, objects) = (&self.kernel, self.kernel.state.evicted_objects());
        let Failures { eviction, upkeep, returning, marker } = &self.tiering_failures;
        let mut status = TieringStatus {
            location: objects.location.as_ref().map(ToString::to_string),
            returning_bytes: objects.bytes_with_status(ObjectStatus::Returning),
            is_return_in_log: objects.is_return_replayed_from(kernel.group.oldest_index()),
            unused_bytes: objects.bytes_with_status(ObjectStatus::Unused),
            failures: [eviction, upkeep, returning, marker]
                .iter()
                .filter_map(|of| of.lock().clone())
                .collect(),
            ..TieringStatus::default()
        };
        match kernel.local_window() {
            Agreed::Window(window) if kernel.state.feature_level() >= features::TIERING => {
                status.local_window = Some(window);
            }
            Agreed::Window(_) if kernel.leads() && kernel.state.topic_count() > 0 => status.failures.push(format!(
                "tiering.local_window has no effect below feature level {}; run `ledgermq admin cluster upgrade`",
                features::TIERING
            )),
            Agreed::Window(_) | Agreed::Off | Agreed::Unknown => {}
        }
        if let Some(cache) = &kernel.object_cache {
            status.downloads = cache.downloads.load(Ordering::Relaxed);
            status.downloaded_bytes = cache.downloaded_bytes.load(Ordering::Relaxed);
            status.failed_downloads = cache.failed_downloads.load(Ordering::Relaxed);
            status.read_failure = cache.recent_failure();
        }
        let (folder, mut sources) = (own_folder(kernel), std::collections::BTreeSet::new());
        for object in objects.with_status(ObjectStatus::Live) {
            status.objects += 1;
            status.evicted_bytes += object.at.stored_bytes();
            if object.at.location.folder != folder {
                status.source_bytes += object.at.stored_bytes();
                sources.insert(&object.at.location);
            }
        }
        status.sources = sources.into_iter().map(ToString::to_string).collect();
        status
    }
}

pub(super) async fn keep_tiering(weak: Weak<Retainer>, every: Duration) {
    let Some(retainer) = weak.upgrade() else { return };
    let Some(tiering) = retainer.kernel.tiering.clone() else { return };
    let mut leadership = retainer.kernel.raft_leadership();
    drop(retainer);
    let (buckets, check_interval) = (&*tiering.cache.buckets, tiering.settings.check_interval);
    let lead = async {
        loop {
            let led_term = Some(*leadership.borrow()).filter(|now| now.is_leader_ready).map(|now| now.term);
            if let Some(retainer) = weak.upgrade() {
                (*retainer.tiering_failures.eviction.lock(), *retainer.tiering_failures.upkeep.lock()) =
                    (None, None);
            }
            let has_changed = async {
                leadership.wait_for(|now| now.is_leader_ready.then_some(now.term) != led_term).await.is_ok()
            };
            let work = async {
                tokio::join!(
                    eviction::keep_evicting(&weak, buckets, every),
                    upkeep::keep_objects(&weak, buckets, check_interval)
                )
            };
            tokio::select! {
                biased;
                is_open = has_changed => if !is_open { return },
                _ = work, if led_term.is_some() => return,
            }
        }
    };
    tokio::join!(
        lead,
        returning::keep_returning(&weak, buckets, every),
        marker::keep_checking(&weak, buckets, check_interval)
    );
}

fn may_work(kernel: &Kernel) -> bool {
    kernel.leads() && kernel.may_delete() && kernel.state.feature_level() >= features::TIERING
}

/// Logs a failure when it begins or changes, and when it ends.
fn report(kernel: &Kernel, last: &Mutex<Option<String>>, outcome: Result, what: &str) {
    let (group, error) = (&kernel.name, outcome.err());
    match (std::mem::replace(&mut *last.lock(), error.clone()), error) {
        (Some(_), None) => tracing::info!(target: LOG_TARGET, %group, "{what} works again"),
        (before, Some(error)) if before.as_ref() != Some(&error) => {
            tracing::error!(target: LOG_TARGET, %group, %error, "{what} failed; will retry");
        }
        _ => {}
    }
}

/// Each bootstrap, restore and recovery gives a broker group another folder, and it deletes objects only there.
fn own_folder(kernel: &Kernel) -> String {
    let identity = kernel.group.identity().unwrap_or_default();
    format!("{:016x}/group-{}-{:016x}", identity.origin, kernel.id, identity.id)
}

/// Where this history writes. Once the log has recorded that, no setting changes it.
fn own_location(kernel: &Kernel, objects: &EvictedObjects) -> Result<Location> {
    let folder = own_folder(kernel);
    if let Some(recorded) = objects.location.as_deref().filter(|of| of.folder == folder) {
        return Ok(recorded.clone());
    }
    let url = kernel.tiering_url().ok_or("a majority of the replicas must have the same tiering.url")?;
    let origin_of = |folder: &str| folder.split('/').next().map(str::to_owned);
    let is_source = |other: &Location| {
        let (theirs, own) = (Path::new(&other.url), Path::new(&url));
        (theirs.starts_with(own) || own.starts_with(theirs)) && origin_of(&other.folder) != origin_of(&folder)
    };
    if objects.location.iter().chain(objects.needed().map(|of| &of.at.location)).any(|of| is_source(of)) {
        return Err(format!(
            "tiering.url = {url} overlaps that of the cluster from which this one was restored, so it is only read; \
             unless this is a trial, set it to a separate prefix on all nodes"
        ));
    }
    Ok(Location { url, folder })
}

async fn propose<T>(kernel: &Kernel, command: Typed<T>) -> Result<T> {
    let outcome = kernel.propose_on_full_disk(command.encode(kernel.now())).await;
    outcome.and_then(|applied| Ok(applied?)).map_err(not_done)
}

fn not_done(ended: impl Into<Ended>) -> String {
    match ended.into() {
        Ended::Refused(refused) => refused.message,
        Ended::NotExecuted(not_executed) => not_executed.to_string(),
    }
}

fn key_of(object: &ObjectRef) -> String {
    format!("{OBJECTS}/{}", object.name())
}

/// The pages of the object at this location, unverified.
async fn download(buckets: &dyn Buckets, location: &Location, object: &ObjectRef) -> Result<Vec<Bytes>> {
    let (key, size) = (key_of(object), object.stored_bytes());
    let parts = (0..size).step_by(PART_BYTES as usize).map(|at| at..size.min(at + PART_BYTES));
    try_join_all(parts.map(|part| buckets.get(location, &key, part, size))).await
}

/// Succeeds once the bucket has returned the same bytes.
async fn upload(buckets: &dyn Buckets, location: &Location, object: &ObjectRef, pages: Bytes) -> Result {
    buckets.put(location, &key_of(object), pages.clone()).await?;
    if defects::is_active(Defect::UploadNotVerified) {
        return Ok(());
    }
    let read = download(buckets, location, object).await?;
    let is_same = read.iter().map(|part| &part[..]).eq(pages.chunks(PART_BYTES as usize));
    is_same
        .then_some(())
        .ok_or_else(|| format!("{location}/{} differs from what was uploaded", key_of(object)))
}
