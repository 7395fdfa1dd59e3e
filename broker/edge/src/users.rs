//! Authentication and authorization.
//!
//! The users are stored once, in the state of the broker group with the lowest id, their [home](home_of). Every
//! node that checks access keeps a copy and decides by it alone, so no request waits for another node.
//!
//! ```text
//! ledgermq admin ─► leader of the home ─► its log ─► the long poll of each node returns ─► its Guard
//! client ─► front (Credential, Intent) ─► Edge::call (authorizes the request) ─► leader (authorizes it again)
//! ```
//!
//! | Module | Content |
//! |---|---|
//! | [`intent`] | the permission table: neutral operations and what each requires |
//! | `needs` | the intent of each request to a broker group |
//! | [`guard`] | the checks, and what `access.mode` makes of a failed one |
//! | `password_attempts` | the rate limit on wrong passwords |
//! | `deny_rules` | Deny rules applied to the resources that a response contains |
//! | [`settings`] | what the configurations of brokers and nameservers share |
//! | [`wire`] | users as protobuf, between nodes and for administrators |
//!
//! | Event | Result |
//! |---|---|
//! | a user changes | each node applies the change as soon as its long poll returns |
//! | a forwarded request was admitted by a newer copy than the leader's | the leader waits for that copy |
//! | the home has no leader | the last copy stays in force |
//! | a node has just started and has no copy | requests are held, as in an election |
//! | a user loses the permission for a long poll in flight | the poll ends with UNAUTHORIZED |
//! | a user is disabled or deleted, or gets another password | its connections and streams end |

pub(crate) mod deny_rules;
pub mod guard;
pub mod intent;
mod needs;
mod password_attempts;
pub mod settings;
pub mod wire;

use std::sync::Arc;
use std::time::Duration;

use ledgermq_access::User;
use ledgermq_common::GroupName;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, ReadUsers, UsersPage};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::codes::CallFailed;
use crate::context::CallContext;
use crate::edge::Edge;
use crate::group_call::{GroupRequest, GroupResponse};
use crate::leader_watch::PAUSE;
use crate::topology::{ClusterView, GroupView};

pub use guard::Guard;
pub use intent::Intent;

/// Until the broker groups are known.
const CLUSTER_WITHIN: Duration = Duration::from_secs(10);

/// The broker group that has the users. Groups that are added have higher ids.
pub fn home_of(cluster: &ClusterView) -> Option<&GroupView> {
    cluster.groups.values().min_by_key(|group| group.id)
}

/// Pages that have come of one state of the users.
#[derive(Default)]
struct Pages {
    changed: u64,
    next: String,
    users: Vec<User>,
}

impl Edge {
    pub fn guard(&self) -> &Arc<Guard> {
        &self.shared.guard
    }

    /// Keeps this node's copy of the users, for as long as it runs.
    pub async fn follow_users(&self) {
        let followed = async {
            let cluster = loop {
                match self.cluster(&CallContext::internal(CLUSTER_WITHIN)).await {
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
            () = self.shared.stopping.cancelled() => {}
        }
    }

    async fn follow_home(&self, cluster: &str, home: &GroupName) {
        // The question never changes by itself.
        let (_unchanged, changed) = watch::channel(0);
        let pages: Mutex<Pages> = Mutex::default();
        let question = |poll_until: Instant| {
            let poll_ms = poll_until.saturating_duration_since(Instant::now()).as_millis();
            let operation = Operation::ReadUsers(ReadUsers {
                known: self.guard().changed(),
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
            let is_unchanged = self.guard().changed() == Some(page.changed);
            self.take_page(cluster, &mut pages.lock(), page);
            if is_unchanged {
                // A leader that is stopping ends each poll at once.
                tokio::time::sleep(PAUSE).await;
            }
            true
        };
        self.watch_leader(home, changed, question, take).await;
    }

    fn take_page(&self, cluster: &str, pages: &mut Pages, page: UsersPage) {
        if pages.next.is_empty() && self.guard().changed() == Some(page.changed) {
            return;
        }
        if pages.changed != page.changed && !pages.next.is_empty() {
            // The users changed between two pages: from the first one again.
            *pages = Pages::default();
            return;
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
        if pages.next.is_empty() {
            let Pages { changed, users, .. } = std::mem::take(pages);
            self.guard().learn(cluster, changed, &users);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ledgermq_common::GroupId;

    use super::*;

    #[test]
    fn the_home_is_the_broker_group_with_the_lowest_id_whatever_its_name() {
        let group = |id, name: &str| {
            let name = GroupName::parse(name).expect("a name");
            (name.clone(), GroupView { id: GroupId(id), name, members: Vec::new(), leader_hint: None })
        };
        let groups = BTreeMap::from([group(2, "a"), group(1, "b"), group(3, "c")]);
        let cluster = ClusterView { name: "test".to_owned(), groups };
        assert_eq!(home_of(&cluster).map(|home| home.name.as_str()), Some("b"));
        assert_eq!(home_of(&ClusterView::default()), None);
    }
}
