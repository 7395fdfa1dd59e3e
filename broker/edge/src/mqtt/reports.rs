//! The progress of this node's sessions, on its way into the log.
//!
//! One request is in flight at a time, and it has the newest report of every session that made one. So the number of
//! entries depends on time, and not on the number of sessions or deliveries.

use std::collections::BTreeMap;
use std::time::Duration;

use ledgermq_common::devices::{Progress, Source};
use ledgermq_proto::forward::device_request::{Report, report};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{CALL_TIMEOUT, CloseReason, DeviceError, Devices, Reply, Request, wire, wrong_reply};
use crate::request::CallContext;

/// How long a report that nobody waits for is held back.
const INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

type Waiter = oneshot::Sender<Result<(), DeviceError>>;

#[derive(Default)]
pub(super) struct Reports {
    pending: Mutex<BTreeMap<u64, Pending>>,
    has_any: Notify,
    is_awaited: Notify,
}

#[derive(Default)]
struct Pending {
    sequence: u64,
    progress: Progress,
    waiters: Vec<Waiter>,
}

impl Reports {
    pub fn add(&self, epoch: u64, sequence: u64, progress: Progress, waiter: Option<Waiter>) {
        let is_awaited = waiter.is_some();
        let mut all = self.pending.lock();
        let was_empty = all.is_empty();
        let pending = all.entry(epoch).or_default();
        if sequence > pending.sequence {
            (pending.sequence, pending.progress) = (sequence, progress);
        }
        pending.waiters.extend(waiter);
        drop(all);
        if was_empty {
            self.has_any.notify_one();
        }
        if is_awaited {
            self.is_awaited.notify_one();
        }
    }

    /// Withdraws the report of a connection that ends.
    pub fn take(&self, epoch: u64) -> Option<Progress> {
        self.pending.lock().remove(&epoch).map(|pending| pending.progress)
    }
}

impl Devices {
    pub(super) async fn send_reports(self) {
        let reports = &self.0.reports;
        loop {
            reports.has_any.notified().await;
            // The timeout is the normal case.
            let _ = tokio::time::timeout(INTERVAL, reports.is_awaited.notified()).await;
            let mut all = std::mem::take(&mut *reports.pending.lock()).into_iter().peekable();
            while all.peek().is_some() {
                let (mut batch, mut bytes) = (Vec::new(), 0);
                while let Some((epoch, pending)) = all.next_if(|_| bytes < REQUEST_BYTES_MAX) {
                    bytes += bytes_of(&pending.progress);
                    batch.push((epoch, pending));
                }
                self.send_batch(batch).await;
            }
        }
    }

    async fn send_batch(&self, batch: Vec<(u64, Pending)>) {
        let sessions = batch.iter().map(|(epoch, pending)| report::Session {
            epoch: *epoch,
            sequence: pending.sequence,
            progress: Some(wire::write_progress(pending.progress.clone())),
        });
        let request = Request::Report(Report { sessions: sessions.collect() });
        let fenced = match self.call_home(&CallContext::internal(CALL_TIMEOUT), request).await {
            Ok(Reply::Reported(reported)) => Ok(reported.fenced),
            Ok(_) => Err(wrong_reply()),
            Err(refused) => Err(refused),
        };
        if let Ok(fenced) = &fenced {
            self.close(fenced, CloseReason::TakenOver);
        }
        for (epoch, Pending { sequence, progress, waiters }) in batch {
            // The reply lists the epochs in the order of the request.
            let outcome = match &fenced {
                Ok(fenced) if fenced.binary_search(&epoch).is_ok() => {
                    Err(DeviceError::Closed(CloseReason::TakenOver))
                }
                Ok(_) => Ok(()),
                Err(refused) => Err(DeviceError::Unavailable(refused.clone())),
            };
            if fenced.is_err() && self.0.connections.lock().by_epoch.contains_key(&epoch) {
                self.0.reports.add(epoch, sequence, progress, None);
            }
            // A waiter that has gone needs no answer.
            waiters.into_iter().for_each(|waiter| drop(waiter.send(outcome.clone())));
        }
    }
}

/// At least what the report takes in the log.
fn bytes_of(progress: &Progress) -> usize {
    let in_flight = progress.in_flight.iter().map(|delivery| match &delivery.source {
        Source::Stream { .. } => 20,
        Source::Retained { subject } => 20 + subject.len(),
    });
    44 + progress.scan.filter.len()
        + progress.scan.after.len()
        + 12 * progress.cursors.len()
        + in_flight.sum::<usize>()
}
