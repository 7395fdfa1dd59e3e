//! Long polls that this node keeps open at the leaders of broker groups for as long as it runs.
//!
//! A watch follows leadership like any other request, so it also works on a nameserver. It is sent again after each
//! response, and whenever its subject changes.

use std::collections::BTreeSet;
use std::time::Duration;

use ledgermq_common::GroupName;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use super::Router;
use crate::request::{CallContext, CallFailed, Code, GroupRequest, GroupResponse};

/// How long one request waits at a leader.
pub(crate) const POLL: Duration = Duration::from_secs(20);
/// The additional time for its response to arrive.
pub(crate) const RESPONSE_GRACE: Duration = Duration::from_secs(1);
/// Between two requests, so that a rejection or a burst of new clients causes no busy loop.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
pub(crate) const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

impl Router {
    /// Runs one task for each present and future broker group, until this node stops.
    pub(crate) fn spawn_per_group<F>(&self, task: impl Fn(GroupName) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let router = self.clone();
        tokio::spawn(self.stopping().clone().run_until_cancelled_owned(async move {
            let mut started = BTreeSet::new();
            let mut changes = router.topology().changes();
            loop {
                changes.mark_unchanged();
                for group in router.topology().cluster().iter().flat_map(|cluster| cluster.groups.keys()) {
                    if started.insert(group.clone()) {
                        let task = task(group.clone());
                        tokio::spawn(router.stopping().clone().run_until_cancelled_owned(task));
                    }
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        }));
    }

    /// Long-polls the leader of one group. `request` builds the request for a deadline, or returns `None` while there
    /// is nothing to watch; `changed` signals that it may build another one. `handle` returns whether the response was
    /// of the expected kind.
    pub(crate) async fn watch_leader<F>(
        &self,
        group: &GroupName,
        mut changed: watch::Receiver<u64>,
        request: impl Fn(Instant) -> Option<GroupRequest>,
        handle: impl Fn(GroupResponse) -> F,
    ) where
        F: Future<Output = bool>,
    {
        // A local leader that is stopping responds without yielding, so a `select!` around this loop would
        // never see the stop.
        while !self.stopping().is_cancelled() {
            changed.mark_unchanged();
            let Some(request) = request(Instant::now() + POLL) else {
                if changed.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let response = tokio::select! {
                response = self.poll_leader(group, &request) => response,
                _ = changed.changed() => {
                    // Further changes may follow at once.
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            let is_handled = match response {
                Ok(response) => handle(response).await,
                Err(failed) => {
                    debug!(%group, %failed, "a long poll at the leader failed; retrying");
                    false
                }
            };
            if !is_handled {
                tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }

    /// Some responses are passed on to clients. A node that does not enforce access first asks for those
    /// anonymously, which an enforcing leader rejects. Only a node that authenticates its clients then asks under
    /// its own identity, and it applies the rules strictly ([`Guard::may_check_with`](crate::policy::users::Guard)).
    async fn poll_leader(
        &self,
        group: &GroupName,
        request: &GroupRequest,
    ) -> Result<GroupResponse, CallFailed> {
        let (caller, guard) = (self.caller(), self.guard());
        let own = CallContext::internal(POLL + RESPONSE_GRACE);
        let is_for_clients =
            matches!(request, GroupRequest::AwaitTransactionChecks(_) | GroupRequest::AwaitTakenLite(_));
        if is_for_clients && guard.lets_everybody_in() {
            let anonymous = CallContext { internal: false, ..own.clone() };
            let response = caller.call(group, &anonymous, request, own.deadline).await?;
            let is_rejected =
                matches!(&response, GroupResponse::Refused(refused) if refused.code == Code::Unauthorized);
            if !is_rejected || !guard.is_on() {
                guard.set_enforced_by_leader(false);
                return Ok(response);
            }
            let response = caller.call(group, &own, request, own.deadline).await;
            guard.set_enforced_by_leader(true);
            return response;
        }
        caller.call(group, &own, request, own.deadline).await
    }
}
