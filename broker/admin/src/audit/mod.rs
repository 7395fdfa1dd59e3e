//! Records administrative changes in the audit log (ADR 0087), while access control is on.
//!
//! The log entry that changes a user or a quota contains its event. Any other change has two: its intent before it, and
//! its outcome after it, with the settings that differ.
//!
//! | Failure | Result |
//! |---|---|
//! | the intent cannot be appended | the change is rejected; a repair of replicas goes on with the [`Journal`] |
//! | the outcome cannot be appended | it waits in the journal; a nameserver logs it |
//! | the node or the request ends before the outcome | the leader records that the outcome is unknown |
//! | the settings cannot be read in time | the event says so |
//! | the feature level is below 4 | only a change that succeeded is recorded, after it |

mod journal;
mod parameters;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::audit::AuditEvent;
use ledgermq_common::audit_log::{Event, Kind, Outcome};
use ledgermq_common::features;
use ledgermq_edge::request::{CallContext, Code};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use tokio::time::Instant;

pub use self::journal::Journal;
use self::journal::Slot;
use self::parameters::Audited;
use self::settings::settings;
use crate::{AdminRequest, Cluster, Error, ErrorKind, Result};

/// For appending an event, and for each read of the settings.
const TIMEOUT: Duration = Duration::from_secs(2);
/// After the deadline of a request, until its outcome is overdue.
const OUTCOME_GRACE: Duration = Duration::from_secs(10);
const REASON_CHARS_MAX: usize = 1_024;

/// The error of an audited command.
pub trait Failed: From<Error> {
    fn reason(&self) -> &str;

    /// Whether the change may have been made, or may yet be.
    fn is_uncertain(&self) -> bool;
}

impl Failed for Error {
    fn reason(&self) -> &str {
        &self.message
    }

    fn is_uncertain(&self) -> bool {
        matches!(self.kind, ErrorKind::DeadlineExceeded | ErrorKind::Aborted)
    }
}

/// Where the events of one change go.
#[derive(Clone, Copy)]
pub struct Recorder<'a> {
    pub cluster: &'a Cluster,
    pub journal: Option<&'a Arc<Journal>>,
    /// The change may be what brings the home group back.
    pub is_repair: bool,
}

enum Announced {
    Intent { number: u64, change_id: Option<u64> },
    InJournal(Slot),
    BelowLevel,
}

/// Returns a page that is empty only at the end.
pub async fn list(cluster: &Cluster, mut request: wire::ListAuditRequest) -> Result<wire::ListAuditResponse> {
    loop {
        let page: wire::ListAuditResponse =
            cluster.operate(&cluster.home()?, Operation::ListAudit(request)).await?;
        if !page.records.is_empty() || page.next == 0 {
            return Ok(page);
        }
        request.before = page.next;
    }
}

pub async fn list_events(
    cluster: &Cluster,
    request: wire::ListAuditEventsRequest,
) -> Result<wire::AuditEventPage> {
    cluster.operate(&cluster.home()?, Operation::ListAuditEvents(request)).await
}

/// The event of a call, without its changes.
pub fn event(method: &str, request: &(impl AdminRequest + Audited)) -> AuditEvent {
    AuditEvent::new(&method.replace('_', " "), &request.intent().resource(), request.parameters())
}

impl Recorder<'_> {
    /// Runs `change` between its intent and its outcome.
    pub async fn record<T, E: Failed>(
        self,
        details: AuditEvent,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if !is_audited(self.cluster) {
            return change.await;
        }
        let announced = Box::pin(self.announce(&details)).await?;
        let before = Box::pin(settings(self.cluster, &details.resource)).await;
        let (result, failure) = with_failure(change.await);
        let after = Box::pin(settings(self.cluster, &details.resource)).await;
        let event = outcome(self.cluster, details.with_changes(before, after), failure);
        Box::pin(self.conclude(announced, event)).await;
        result
    }

    /// Like [`Self::record`], for a command that changes no setting.
    pub async fn record_read<T>(
        self,
        details: AuditEvent,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if !is_audited(self.cluster) {
            return read.await;
        }
        let announced = self.announce(&details).await?;
        let (result, failure) = with_failure(read.await);
        self.conclude(announced, outcome(self.cluster, details, failure)).await;
        result
    }

    async fn announce(self, details: &AuditEvent) -> Result<Announced> {
        let (context, edge) = (self.cluster.context(), self.cluster.edge());
        let change_id = Some(rand::random::<u64>() >> 11);
        let intent = Event { change_id, ..event_of(context, Kind::Intent, details.clone()) };
        let outcome_within_ms = (context.remaining() + OUTCOME_GRACE).as_millis() as u64;
        let request = wire::AppendAuditEvents { events: vec![intent.to_line()], outcome_within_ms };
        let soon = Instant::now() + TIMEOUT.min(context.remaining() / 2);
        let mut appended = edge.metadata().append_audit_events(soon, request.clone()).await;
        if appended.is_err() {
            let (router, home) = (edge.router(), self.cluster.home()?);
            // Below the level of users, no member has reported its level.
            if !router.all_know(context, &home, features::AUDIT_LOG).await?
                && router.leaders().feature_level(&home) >= features::ACCESS
            {
                return Ok(Announced::BelowLevel);
            }
            if let Some(journal) = self.journal.filter(|_| self.is_repair) {
                let at_ms = edge.router().now().get();
                let slot = journal.slot(at_ms);
                let unknown = Event { at_ms, kind: Kind::Change, outcome: Some(Outcome::Unknown), ..intent };
                slot.write(&unknown).await.map_err(|error| {
                    Error::internal(format!(
                        "nothing was changed, because neither the audit log nor this broker's audit journal can be \
                         written: {error}; send the command to another broker"
                    ))
                })?;
                return Ok(Announced::InJournal(slot));
            }
            appended = edge.metadata().append_audit_events(context.deadline, request).await;
        }
        let number = appended.map_err(|refused| {
            let is_busy = refused.code == Code::TooManyRequests;
            let why =
                format!("nothing was changed, because the audit log cannot be written: {}", refused.message);
            let error = if is_busy { Error::overloaded(why) } else { Error::deadline_exceeded(why) };
            Error { disk_full: refused.is_disk_full(), ..error }
        })?;
        Ok(number.map_or(Announced::BelowLevel, |number| Announced::Intent { number, change_id }))
    }

    async fn conclude(self, announced: Announced, mut event: Event) {
        let at_ms = self.cluster.edge().router().now().get();
        let slot = match announced {
            Announced::BelowLevel => return note(self.cluster, &event).await,
            Announced::InJournal(slot) => Some(slot),
            Announced::Intent { number, change_id } => {
                (event.intent, event.change_id) = (Some(number), change_id);
                if append(self.cluster, &event).await {
                    return;
                }
                self.journal.map(|journal| journal.slot(at_ms))
            }
        };
        event.at_ms = at_ms;
        let written = match slot {
            Some(slot) => slot.write(&event).await.map_err(|error| error.to_string()),
            None => Err("the home group did not respond".to_owned()),
        };
        if let Err(why) = written {
            tracing::warn!(event = event.to_line(), why, "failed to append an audit event");
        }
    }
}

/// For a change whose log entry contains its event: records that it failed.
pub async fn record_failure<T>(cluster: &Cluster, details: AuditEvent, result: Result<T>) -> Result<T> {
    let (result, failure) = with_failure(result);
    if is_audited(cluster) && failure.as_ref().is_some_and(|(outcome, _)| *outcome == Outcome::Failure) {
        let event = outcome(cluster, details, failure);
        if !append(cluster, &event).await {
            tracing::warn!(event = event.to_line(), "failed to append an audit event");
        }
    }
    result
}

fn with_failure<T, E: Failed>(result: Result<T, E>) -> (Result<T, E>, Option<(Outcome, String)>) {
    let failure = result.as_ref().err().map(|error| {
        let outcome = if error.is_uncertain() { Outcome::Unknown } else { Outcome::Failure };
        (outcome, error.reason().chars().take(REASON_CHARS_MAX).collect())
    });
    (result, failure)
}

fn outcome(cluster: &Cluster, details: AuditEvent, failure: Option<(Outcome, String)>) -> Event {
    let (outcome, reason) = failure.unwrap_or((Outcome::Success, String::new()));
    Event { outcome: Some(outcome), reason, ..event_of(cluster.context(), Kind::Change, details) }
}

fn event_of(context: &CallContext, kind: Kind, details: AuditEvent) -> Event {
    let wire::Deed { by, from, .. } = stored_event(context, String::new());
    Event { by, from, ..Event::new(kind, details) }
}

/// Returns whether the leader responded.
async fn append(cluster: &Cluster, event: &Event) -> bool {
    let request = wire::AppendAuditEvents { events: vec![event.to_line()], ..Default::default() };
    cluster.edge().metadata().append_audit_events(Instant::now() + TIMEOUT, request).await.is_ok()
}

/// Below feature level 4.
async fn note(cluster: &Cluster, event: &Event) {
    if event.outcome != Some(Outcome::Success) {
        return;
    }
    let stored = stored_event(cluster.context(), event.details().encode());
    let node = with_own_deadline(cluster);
    let appended = async { node.operate::<bool>(&node.home()?, Operation::NoteDeed(stored.clone())).await };
    let why = match appended.await {
        Ok(true) => return,
        Ok(false) => "the feature level of the broker group that stores the audit log is too low".to_owned(),
        Err(error) => error.message,
    };
    let wire::Deed { by, from, what } = stored;
    tracing::warn!(by, from, what, why, "failed to append an audit event");
}

/// An event with its principal and source address.
pub fn stored_event(context: &CallContext, what: String) -> wire::Deed {
    let (by, from) = context.origin();
    wire::Deed { by: by.to_owned(), from: from.map(|from| from.to_string()).unwrap_or_default(), what }
}

/// A request that another node relays was audited there, with its principal.
fn is_audited(cluster: &Cluster) -> bool {
    cluster.edge().guard().is_on() && !cluster.context().internal
}

fn with_own_deadline(cluster: &Cluster) -> Cluster {
    cluster.with_context(CallContext::internal(TIMEOUT))
}
