//! Sends events to the audit log, which the home group stores.

use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_common::audit_log::Event;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{AppendAuditEvents, GroupOperation, GroupOperationResult};
use tokio::time::{Instant, sleep, timeout_at};

use super::Metadata;
use crate::policy::users::activity::REPORT_EVENTS_MAX;
use crate::request::{CallContext, Code, GroupRequest, GroupResponse, Refused};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// While the feature level is too low, or the home group is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const LAST_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Metadata {
    /// Returns the number of the last event, or `None` below feature level 4.
    pub fn append_audit_events(
        &self,
        deadline: Instant,
        events: AppendAuditEvents,
    ) -> BoxFuture<'_, Result<Option<u64>, Refused>> {
        Box::pin(async move {
            let context = CallContext { deadline, ..CallContext::internal(Duration::ZERO) };
            let (home, operation) =
                (self.router.home_group(&context).await?, Operation::AppendAuditEvents(events));
            let request = GroupRequest::Operation(GroupOperation { operation: Some(operation) });
            match self.router.call(&home, &context, &request).await? {
                GroupResponse::Operation(GroupOperationResult {
                    result: Some(Answered::AuditAppended(last)),
                }) => Ok((last > 0).then_some(last)),
                GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => Ok(None),
                other => Err(other.into_error(&home)),
            }
        })
    }

    /// Reports the sign-ins, denials and inspections of this node, for as long as it runs.
    pub(super) async fn keep_reporting_activity(&self) {
        loop {
            let is_reported = self.report_activity(false, Instant::now() + REPORT_TIMEOUT).await;
            sleep(if is_reported { REPORT_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Reports the repeats that are not due yet, before the node stops.
    pub async fn report_all_activity(&self) {
        if !self.report_activity(true, Instant::now() + LAST_REPORT_TIMEOUT).await {
            tracing::info!("the audit log lacks the latest sign-ins, denials and inspections of this node");
        }
    }

    async fn report_activity(&self, all: bool, deadline: Instant) -> bool {
        let activity = self.router.guard().activity();
        let Ok(_reporting) = timeout_at(deadline, activity.reporting.lock()).await else { return false };
        loop {
            let report = activity.report(self.router.now(), all);
            let events = Vec::from_iter(report.events.iter().map(Event::to_line));
            let is_last = events.len() < REPORT_EVENTS_MAX;
            if events.is_empty() {
                return true;
            }
            match self.append_audit_events(deadline, AppendAuditEvents { events, ..Default::default() }).await
            {
                Ok(Some(_)) => activity.confirm(&report),
                Ok(None) => return false,
                Err(refused) => {
                    tracing::debug!(%refused, "failed to report to the audit log");
                    return false;
                }
            }
            if is_last {
                return true;
            }
        }
    }
}
