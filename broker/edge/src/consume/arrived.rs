//! Tells the next leader which deliveries have reached their clients through this node (ADR 0006).
//!
//! A leader renews only leases whose [`Arrival`] it knows of, and until the first renewal that knowledge is in its
//! memory alone. So this node remembers the arrivals too, and reports them when the broker group has a new term.
//!
//! | The report | The arrivals |
//! |---|---|
//! | succeeds | are in the log, and forgotten here |
//! | fails | are reported again |
//! | reaches a leader of an older release | are kept for the next leader |

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use ledgermq_common::{GroupName, Term};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Consumer;
use crate::request::coordinator::CoordinatorRequest;
use crate::request::validate::AUTO_RENEW_LEASE_MS;
use crate::request::{Arrival, CallContext, Fate, GroupRequest, Received};

/// By then a lease has been renewed or has expired.
const KEPT: Duration = Duration::from_millis(AUTO_RENEW_LEASE_MS);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Of one broker group. Beyond it the oldest are forgotten, which are the likeliest to be renewed or acknowledged.
const RUNS_MAX: usize = 131_072;

/// The recent arrivals, oldest first. A broker group has an entry while its task runs.
#[derive(Default)]
pub(super) struct Arrived(Mutex<BTreeMap<GroupName, VecDeque<Run>>>);

/// Deliveries of one response with consecutive epochs.
struct Run {
    epochs: Range<u64>,
    /// No leader of a later term may know of them.
    term: Term,
    at: Instant,
}

impl Arrived {
    /// Returns whether the broker group needs a task.
    fn add(&self, group: &GroupName, term: Term, epochs: &[u64]) -> bool {
        let (mut groups, at) = (self.0.lock(), Instant::now());
        let is_first = !groups.contains_key(group);
        let runs = groups.entry(group.clone()).or_default();
        for run in epochs.chunk_by(|one, next| one + 1 == *next) {
            runs.push_back(Run { epochs: run[0]..run[run.len() - 1] + 1, term, at });
        }
        runs.drain(..runs.len().saturating_sub(RUNS_MAX));
        is_first
    }

    /// Removes and returns the runs of earlier terms. `None` if there are no runs at all: the task ends.
    fn take_before(&self, group: &GroupName, term: Term) -> Option<VecDeque<Run>> {
        let (mut groups, now) = (self.0.lock(), Instant::now());
        let runs = groups.get_mut(group)?;
        runs.retain(|run| now < run.at + KEPT);
        if runs.is_empty() {
            groups.remove(group);
            return None;
        }
        let mut earlier = VecDeque::new();
        if runs.iter().any(|run| run.term < term) {
            (earlier, *runs) = runs.drain(..).partition(|run| run.term < term);
        }
        Some(earlier)
    }

    fn put_back(&self, group: &GroupName, mut older: VecDeque<Run>) {
        if let Some(runs) = self.0.lock().get_mut(group) {
            older.append(runs);
            older.drain(..older.len().saturating_sub(RUNS_MAX));
            *runs = older;
        }
    }
}

impl Consumer {
    /// Remembers the deliveries of a response once it arrives. `term` is that from before the request.
    pub(super) fn remember_arrival(&self, group: &GroupName, term: Term, received: &mut Received) {
        let leases = received.messages.iter().filter_map(|message| message.lease.as_ref());
        let epochs: Vec<u64> = leases.map(|lease| lease.handle.delivery_epoch).collect();
        if epochs.is_empty() {
            return;
        }
        let (consumer, group, runtime) = (self.clone(), group.clone(), Handle::current());
        // Dropped with the closure, which reports the other two fates.
        let at_leader = std::mem::take(&mut received.arrival);
        received.arrival = Arrival::new(move |fate| match fate {
            Fate::NotBegun => {}
            Fate::CutOff => at_leader.begin(),
            Fate::Arrived => {
                if consumer.arrived.add(&group, term, &epochs) {
                    let reports = consumer.clone().report_arrivals(group.clone());
                    runtime.spawn(consumer.router.stopping().clone().run_until_cancelled_owned(reports));
                }
                at_leader.confirm();
            }
        });
    }

    async fn report_arrivals(self, group: GroupName) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let term = self.router.leaders().get(&group).term;
            let Some(mut runs) = self.arrived.take_before(&group, term) else { return };
            if runs.is_empty() {
                continue;
            }
            let epochs = runs.iter().map(|run| run.epochs.clone()).collect();
            let report = GroupRequest::Coordinator(CoordinatorRequest::DeliveriesArrived(epochs));
            match self.router.call_if_supported(&group, &CallContext::internal(REPORT_TIMEOUT), &report).await
            {
                Ok(Some(_)) => continue,
                Ok(None) => runs.iter_mut().for_each(|run| run.term = term),
                Err(refused) => {
                    tracing::debug!(%group, %refused, "failed to report deliveries to a new leader; will retry")
                }
            }
            self.arrived.put_back(&group, runs);
        }
    }
}
