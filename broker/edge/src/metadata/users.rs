//! The task that keeps this node's copy of the users current.

use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_access::{Rule, User};
use ledgermq_common::GroupName;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, ReadUsers, UsersPage};
use ledgermq_proto::forward::{DeviceReply, DeviceRequest, device_reply, device_request};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Metadata;
use crate::policy::users::wire;
use crate::request::topology::home_of;
use crate::request::{CallContext, CallFailed, GroupRequest, GroupResponse, Refused};
use crate::routing::leader_watch::PAUSE;

/// Until the broker groups are known.
const CLUSTER_WITHIN: Duration = Duration::from_secs(10);

/// Pages that have come of one state of the users.
#[derive(Default)]
struct Pages {
    changed: u64,
    next: String,
    users: Vec<User>,
}

impl Metadata {
    /// Keeps this node's copy of the users, and reports their activity, for as long as it runs.
    pub fn follow_users(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let followed = async {
                let cluster = loop {
                    match self.router.cluster(&CallContext::internal(CLUSTER_WITHIN)).await {
                        Ok(cluster) => break cluster,
                        Err(CallFailed::Stopping) => return,
                        Err(_) => tokio::time::sleep(PAUSE).await,
                    }
                };
                if let Some(home) = home_of(&cluster) {
                    self.follow_home(&cluster.name, &home.name).await;
                }
            };
            tokio::select! {
                () = followed => {}
                () = self.keep_reporting_activity() => {}
                () = self.router.stopping().cancelled() => {}
            }
        })
    }

    async fn follow_home(&self, cluster: &str, home: &GroupName) {
        // The question never changes by itself.
        let (_unchanged, changed) = watch::channel(0);
        let pages: Mutex<Pages> = Mutex::default();
        let question = |poll_until: Instant| {
            let poll_ms = poll_until.saturating_duration_since(Instant::now()).as_millis();
            let operation = Operation::ReadUsers(ReadUsers {
                known: self.router.guard().changed(),
                poll_ms: u64::try_from(poll_ms).unwrap_or(u64::MAX),
                after: pages.lock().next.clone(),
            });
            Some(GroupRequest::Operation(GroupOperation { operation: Some(operation) }))
        };
        let pages = &pages;
        let take = |answer: GroupResponse| async move {
            let page = match answer {
                GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Users(page)) }) => {
                    page
                }
                answer => {
                    tracing::debug!(%home, ?answer, "failed to read the users from their home group");
                    return false;
                }
            };
            let is_unchanged = self.router.guard().changed() == Some(page.changed);
            let complete = self.take_page(&mut pages.lock(), page);
            if let Some(Pages { changed, users, .. }) = complete {
                let bound = match self.bound_topics(home, &users).await {
                    Ok(bound) => bound,
                    Err(refused) => {
                        tracing::debug!(%home, %refused, "failed to read the bound topics from the home group");
                        return false;
                    }
                };
                self.router.guard().learn_with(cluster, changed, &users, bound);
            }
            if is_unchanged {
                // A leader that is stopping ends each poll at once.
                tokio::time::sleep(PAUSE).await;
            }
            true
        };
        self.router.watch_leader(home, changed, question, take).await;
    }

    /// The topics to which the users' Deny rules for subjects apply; `None` if they have no such rule.
    pub async fn bound_topics(
        &self,
        home: &GroupName,
        users: &[User],
    ) -> Result<Option<Vec<String>>, Refused> {
        if !users.iter().flat_map(|user| user.custom.iter().chain(&user.default)).any(Rule::limits_topics) {
            return Ok(None);
        }
        let kind = Some(device_request::Kind::ReadBindings(device_request::ReadBindings {}));
        let (context, request) =
            (CallContext::internal(CLUSTER_WITHIN), GroupRequest::Device(DeviceRequest { kind }));
        match self.router.call(home, &context, &request).await? {
            GroupResponse::Device(DeviceReply { kind: Some(device_reply::Kind::Bindings(bound)) }) => {
                Ok(Some(bound.topics.into_keys().collect()))
            }
            other => Err(other.into_error(home)),
        }
    }

    /// Returns all users after the last page of a change.
    fn take_page(&self, pages: &mut Pages, page: UsersPage) -> Option<Pages> {
        if pages.next.is_empty() && self.router.guard().changed() == Some(page.changed) {
            return None;
        }
        if pages.changed != page.changed && !pages.next.is_empty() {
            // The users changed between two pages: from the first one again.
            *pages = Pages::default();
            return None;
        }
        pages.changed = page.changed;
        for stored in &page.users {
            match wire::read_stored(stored) {
                Ok(user) => pages.users.push(user),
                // Of a newer release: what is not understood allows nothing.
                Err(illegal) => {
                    tracing::warn!(%illegal, "failed to decode a user; it cannot authenticate on this node")
                }
            }
        }
        pages.next = page.next;
        pages.next.is_empty().then(|| std::mem::take(pages))
    }
}
