//! The task of each broker that copies the rules from their home and reports to it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_common::quota::QuotaRules;
use ledgermq_common::{GroupName, NodeId, features};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Outcome;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, WatchQuotas};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Metadata;
use crate::policy::quotas::{Quotas, REPORT_INTERVAL, wire};
use crate::request::topology::home_of;
use crate::request::{CallContext, GroupRequest, GroupResponse};
use crate::routing::leader_watch::PAUSE;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two checks of the feature level: in the local replica, and by asking the members.
const LOCAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const REMOTE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Metadata {
    /// Keeps the rules and shared buckets of this broker current, for as long as it runs.
    pub fn follow_quotas<'a>(&'a self, quotas: &'a Quotas, node: NodeId) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let follow = async {
                let home = self.home_with_quotas().await;
                tokio::join!(self.watch_rules(quotas, &home), self.report_charges(quotas, &home, node))
            };
            self.router.stopping().run_until_cancelled(follow).await;
        })
    }

    /// Waits until the home can have rules, so that no leader of an older release is asked for them.
    async fn home_with_quotas(&self) -> GroupName {
        loop {
            let cluster = self.router.topology().cluster();
            match cluster.as_deref().and_then(home_of) {
                Some(home) if self.router.leaders().feature_level(&home.name) >= features::QUOTAS => {
                    return home.name.clone();
                }
                Some(home) if !self.router.caller().hosts(&home.name) => {
                    if !self.router.caller().all_know(home, features::QUOTAS).await {
                        sleep(REMOTE_CHECK_INTERVAL).await;
                    }
                }
                _ => sleep(LOCAL_CHECK_INTERVAL).await,
            }
        }
    }

    async fn watch_rules(&self, quotas: &Quotas, home: &GroupName) {
        let (_never_changed, changed) = watch::channel(0);
        let asked_with = &Mutex::new(0);
        let request = |poll_until: Instant| {
            let known = quotas.version();
            *asked_with.lock() = known;
            let poll_ms = poll_until.saturating_duration_since(Instant::now()).as_millis();
            let poll_ms = u64::try_from(poll_ms).unwrap_or(u64::MAX);
            Some(operation(Operation::WatchQuotas(WatchQuotas { known, poll_ms })))
        };
        let learn = |response| async move {
            let Some(Outcome::QuotaRules(current)) = outcome(response) else { return false };
            let asked_with = *asked_with.lock();
            if current.version == asked_with {
                // A leader that is stopping ends each poll at once.
                sleep(PAUSE).await;
                return true;
            }
            let rules = current.quotas.iter().filter_map(|quota| {
                let rule = wire::read_key(quota).and_then(|key| Ok((wire::read_limits(&key, quota)?, key)));
                let warn =
                    |error: &_| tracing::warn!(%error, "failed to decode a quota; this node ignores it");
                rule.inspect_err(warn).ok().map(|(limits, key)| (key, limits))
            });
            // The version goes back when the home is recovered from a replica that was behind.
            let replaces = |known| known == asked_with || known < current.version;
            quotas.learn_if(replaces, current.version, &rules.collect::<QuotaRules>());
            true
        };
        self.router.watch_leader(home, changed, request, learn).await;
    }

    async fn report_charges(&self, quotas: &Quotas, home: &GroupName, node: NodeId) {
        let mut has_rules = quotas.has_rules.subscribe();
        while has_rules.wait_for(|has_rules| *has_rules).await.is_ok() {
            sleep(REPORT_INTERVAL).await;
            let leads_home = self.router.leaders().get(home).leader == Some(node);
            let has_other_groups =
                self.router.topology().cluster().is_some_and(|cluster| cluster.groups.len() > 1);
            let report = quotas.report(node, has_other_groups && !leads_home);
            let Some(report) = report.filter(|_| !leads_home) else { continue };
            let context = CallContext::internal(REPORT_TIMEOUT);
            let request = operation(Operation::SyncQuotas(report.clone()));
            match self.router.caller().call(home, &context, &request, context.deadline).await.map(outcome) {
                Ok(Some(Outcome::QuotaLevels(levels))) => quotas.adopt(&report, &levels),
                failed => tracing::debug!(%home, ?failed, "failed to report the usage of quotas"),
            }
        }
    }
}

fn operation(operation: Operation) -> GroupRequest {
    GroupRequest::Operation(GroupOperation { operation: Some(operation) })
}

fn outcome(response: GroupResponse) -> Option<Outcome> {
    match response {
        GroupResponse::Operation(GroupOperationResult { result }) => result,
        _ => None,
    }
}
