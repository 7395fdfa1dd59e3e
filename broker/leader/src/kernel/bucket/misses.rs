//! How a request reads evicted messages without blocking a thread.
//!
//! Queries of the state have no error result and never wait. Within [`tracked`], a read that the cache cannot serve starts
//! a download and records a *miss*. Whatever was computed after a miss is worthless, so until the misses are
//! [taken](take):
//!
//! - nothing can be proposed,
//! - a long poll ends,
//! - and [`Kernel::reading`], which runs every request that may read, waits for the downloads and runs it again.
//!
//! A reader that can deliver something else meanwhile takes the misses itself. The blocks that a request has used stay
//! pinned, so each repetition gets further however busy the cache is.
//!
//! Outside `tracked` nothing is downloaded, and an evicted section looks like a damaged one that has the time of its
//! last message. That suits expiry and monitoring.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq_common::limits::DEADLINE_MARGIN_MS;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::ObjectRef;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::cache::{BlockKey, Download};
use crate::kernel::Kernel;

/// 64 MiB.
const PINNED_BLOCKS_MAX: usize = 4_096;
/// How long a background task waits for the bucket.
const BACKGROUND_WAIT: Duration = Duration::from_secs(2);
/// The error must reach the client's node before that stops waiting for the leader.
const ANSWER_MARGIN: Duration = Duration::from_millis(DEADLINE_MARGIN_MS + 200);

tokio::task_local! {
    static READS: Option<Arc<Mutex<Reads>>>;
}

#[derive(Default)]
struct Reads {
    missed: Missed,
    pinned: BTreeMap<BlockKey, Bytes>,
    /// Oldest first.
    pin_order: VecDeque<BlockKey>,
}

pub(super) struct Miss {
    pub(super) object: Arc<ObjectRef>,
    pub(super) range: Range<u64>,
    pub(super) download: Download,
}

/// The downloads that a read has to wait for.
#[derive(Default)]
pub(crate) struct Missed(Vec<Miss>);

pub(crate) enum Waited {
    /// Reading again gets further.
    Progress,
    Failed(Refused),
    /// The error is for a caller that cannot wait any longer.
    Pending(Refused),
}

fn with_reads<T>(work: impl FnOnce(&mut Reads) -> T) -> Option<T> {
    READS.try_with(|reads| reads.as_ref().map(|reads| work(&mut reads.lock()))).ok().flatten()
}

pub(crate) fn tracked<F: Future>(future: F) -> impl Future<Output = F::Output> {
    READS.scope(Some(Arc::default()), future)
}

/// For what may be approximate, and must not wait for the bucket.
pub(crate) fn untracked<T>(work: impl FnOnce() -> T) -> T {
    READS.sync_scope(None, work)
}

/// Makes work on another thread count for the present task.
pub(crate) fn inherited<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let reads = READS.try_with(Option::clone).ok().flatten();
    move || READS.sync_scope(reads, work)
}

pub(super) fn is_tracked() -> bool {
    with_reads(|_| ()).is_some()
}

pub(super) fn pinned(key: BlockKey) -> Option<Bytes> {
    with_reads(|reads| reads.pinned.get(&key).cloned())?
}

pub(super) fn pin(key: BlockKey, bytes: &Bytes) {
    with_reads(|reads| {
        if reads.pinned.insert(key, bytes.clone()).is_none() {
            reads.pin_order.push_back(key);
        }
        if reads.pin_order.len() > PINNED_BLOCKS_MAX
            && let Some(oldest) = reads.pin_order.pop_front()
        {
            reads.pinned.remove(&oldest);
        }
    });
}

pub(super) fn record(miss: Miss) {
    with_reads(|reads| {
        if !reads.missed.0.last().is_some_and(|last| last.download.ptr_eq(&miss.download)) {
            reads.missed.0.push(miss);
        }
    });
}

pub(crate) fn any() -> bool {
    with_reads(|reads| !reads.missed.is_empty()).unwrap_or(false)
}

/// The caller answers for using nothing that was read after a miss.
pub(crate) fn take() -> Missed {
    with_reads(|reads| std::mem::take(&mut reads.missed)).unwrap_or_default()
}

/// The latest time until which a request with this deadline waits for the bucket.
pub(crate) fn wait_limit(deadline: Instant) -> Instant {
    deadline.checked_sub(ANSWER_MARGIN).unwrap_or(deadline)
}

impl Missed {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// The error, if every download has failed by now.
    pub(crate) fn failure(&self, kernel: &Kernel) -> Option<Refused> {
        let mut errors = self.0.iter().map(|miss| miss.download.clone().now_or_never()?.err());
        let first = errors.next()??;
        errors.all(|error| error.is_some()).then(|| self.0[0].error(kernel, &first))
    }

    /// Waits for all downloads, but not beyond `until`.
    pub(crate) async fn wait(self, kernel: &Kernel, until: Instant) -> Waited {
        drop(timeout_at(until, join_all(self.0.iter().map(|miss| miss.download.clone()))).await);
        let (mut has_more, mut pending) = (self.is_empty(), None);
        for miss in &self.0 {
            match miss.download.peek() {
                Some(Ok(blocks)) => {
                    blocks.iter().for_each(|(key, bytes)| pin(*key, bytes));
                    has_more = true;
                }
                Some(Err(_)) => {}
                None => pending = Some(miss),
            }
        }
        match (has_more, pending, self.failure(kernel)) {
            (false, Some(miss), _) => Waited::Pending(miss.error(kernel, "the bucket has not responded yet")),
            (false, None, Some(failure)) => Waited::Failed(failure),
            _ => Waited::Progress,
        }
    }
}

impl Miss {
    fn error(&self, kernel: &Kernel, why: &str) -> Refused {
        let (what, group) = (kernel.state.describe_evicted(&self.object, self.range.clone()), &kernel.name);
        let message = format!("{what} of broker group {group} cannot be read from the bucket: {why}; retry");
        Refused::new(Code::InternalServerError, message)
    }
}

impl Kernel {
    /// Repeats `attempt` until it misses nothing. Call it within [`tracked`].
    pub(crate) async fn reading<T, F: Future<Output = T>>(
        &self,
        until: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Refused> {
        loop {
            let result = attempt().await;
            let missed = take();
            if missed.is_empty() {
                return Ok(result);
            }
            drop(result);
            match Box::pin(missed.wait(self, until)).await {
                Waited::Progress if Instant::now() < until => {}
                Waited::Progress => {
                    let why = "the request has not got all that it needs from the bucket in time; retry, or narrow it";
                    return Err(Refused::new(Code::InternalServerError, why));
                }
                Waited::Failed(error) | Waited::Pending(error) => return Err(error),
            }
        }
    }

    /// [`Self::reading`] for a query.
    pub(crate) async fn read_whole<T>(
        &self,
        until: Instant,
        mut query: impl FnMut() -> T,
    ) -> Result<T, Refused> {
        self.reading(until, || std::future::ready(query())).await
    }

    /// The same for a background task.
    pub(crate) async fn read_briefly<T>(&self, query: impl FnMut() -> T) -> Result<T, Refused> {
        tracked(self.read_whole(Instant::now() + BACKGROUND_WAIT, query)).await
    }
}
