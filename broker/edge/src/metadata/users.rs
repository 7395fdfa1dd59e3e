//! The task that keeps this node's copy of the users and roles current. After the first copy it reads only changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use ledgermq_access::role::BLOCKED;
use ledgermq_access::{Role, Users};
use ledgermq_common::GroupName;
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{
    AccessEntry, AccessPage, GroupOperation, GroupOperationResult, ReadAccess, ReadUsers,
};
use ledgermq_proto::forward::{DeviceReply, DeviceRequest, device_reply, device_request};
use tokio::time::{Instant, sleep};

use super::Metadata;
use crate::policy::users::wire::{self, ROLE_KEY, USER_KEY};
use crate::request::topology::home_of;
use crate::request::{CallContext, CallFailed, Code, GroupRequest, GroupResponse, Refused};
use crate::routing::leader_watch::{PAUSE, PAUSE_AFTER_FAILURE, POLL, RESPONSE_GRACE};

/// Until the broker groups are known.
const CLUSTER_WITHIN: Duration = Duration::from_secs(10);
/// So many polls fit into `access.users_max_age_s`, so that one failure does not make the copy stale.
const POLLS_PER_MAX_AGE: u32 = 3;

enum Read {
    Changed(u64, Replica),
    Unchanged,
    /// Something changed between two pages.
    Torn,
}

/// What the guard has, in the form that a change applies to.
#[derive(Clone)]
struct Replica {
    changed: Option<u64>,
    lacks_roles: bool,
    users: Users,
    roles: BTreeMap<String, Arc<Role>>,
}

impl Metadata {
    /// Keeps this node's copy of the users and the issuers' keys, and reports activity, for as long as it runs.
    pub fn follow_users(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let followed = async {
                let cluster = loop {
                    match self.router.cluster(&CallContext::internal(CLUSTER_WITHIN)).await {
                        Ok(cluster) => break cluster,
                        Err(CallFailed::Stopping) => return,
                        Err(_) => sleep(PAUSE).await,
                    }
                };
                if let Some(home) = home_of(&cluster) {
                    self.follow_home(&cluster.name, &home.name).await;
                }
            };
            let guard = self.router.guard();
            let on_new_keys = || guard.wake_connections();
            tokio::select! {
                () = followed => {}
                Some(()) = OptionFuture::from(guard.issuers().map(|all| all.keep_fresh(&on_new_keys))) => {}
                () = guard.watch_age() => {}
                () = self.keep_reporting_activity() => {}
                () = self.router.stopping().cancelled() => {}
            }
        })
    }

    async fn follow_home(&self, cluster: &str, home: &GroupName) {
        let (mut known, guard) = (self.empty_replica(), self.router.guard());
        let usual_poll = POLL.min(guard.users_max_age() / POLLS_PER_MAX_AGE);
        let mut poll = usual_poll;
        // A local leader that is stopping responds without yielding, so the caller would never see the stop.
        while !self.router.stopping().is_cancelled() {
            let read = self.next_replica(home, &known, poll).await;
            // After a failure the copy is confirmed without waiting for a change.
            poll = if read.is_ok() { usual_poll } else { Duration::ZERO };
            match read {
                Ok(Read::Changed(changed, next)) => {
                    guard.learn_users(cluster, changed, next.users.clone());
                    known = next;
                }
                Ok(Read::Unchanged) => {
                    guard.confirm_users();
                    sleep(PAUSE).await;
                }
                Ok(Read::Torn) => sleep(PAUSE).await,
                Err(refused) => {
                    tracing::debug!(%home, %refused, "failed to read the users from their home group");
                    sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    fn empty_replica(&self) -> Replica {
        let users = Users::new([], self.router.guard().keys());
        Replica { changed: None, lacks_roles: false, users, roles: BTreeMap::new() }
    }

    async fn next_replica(&self, home: &GroupName, known: &Replica, poll: Duration) -> Result<Read, Refused> {
        let (poll_ms, lacks_roles) = (poll.as_millis() as u64, known.lacks_roles);
        let mut request = ReadAccess { known: known.changed, lacks_roles, poll_ms, ..ReadAccess::default() };
        let deadline = Instant::now() + if poll.is_zero() { CLUSTER_WITHIN } else { poll + RESPONSE_GRACE };
        let mut page = self.read_access(home, request.clone(), deadline).await?;
        let (changed, is_delta, lacks_roles) = (page.changed, page.is_delta, page.lacks_roles);
        if is_delta && Some(changed) == known.changed {
            return Ok(Read::Unchanged);
        }
        let base = if is_delta { known.clone() } else { self.empty_replica() };
        let (mut next, mut have_roles_changed) =
            (Replica { changed: Some(changed), lacks_roles, ..base }, false);
        loop {
            have_roles_changed |= page.entries.iter().any(|entry| entry.key.starts_with(ROLE_KEY));
            page.entries.iter().for_each(|entry| self.take_entry(&mut next, entry));
            if page.next.is_empty() {
                break;
            }
            request.after = page.next;
            page = self.read_access(home, request.clone(), Instant::now() + CLUSTER_WITHIN).await?;
            if (page.changed, page.is_delta, page.lacks_roles) != (changed, is_delta, lacks_roles) {
                return Ok(Read::Torn);
            }
        }
        if have_roles_changed {
            next.users = next.users.with_roles(next.roles.values().map(AsRef::as_ref));
        }
        next.users = self.with_device_topics(home, next.users).await?;
        Ok(Read::Changed(changed, next))
    }

    /// What a newer release has written and this one cannot read allows nothing.
    fn take_entry(&self, replica: &mut Replica, entry: &AccessEntry) {
        if let Some(name) = entry.key.strip_prefix(ROLE_KEY) {
            let role = entry.role.as_ref().map(|role| {
                wire::read_role(role).unwrap_or_else(|illegal| {
                    tracing::warn!(role = name, %illegal, "failed to decode a role; its members are blocked on this node");
                    Role { members: role.members.iter().cloned().collect(), ..Role::named(BLOCKED) }
                })
            });
            replica.roles.remove(name);
            replica.roles.extend(role.map(|role| (name.to_owned(), role.into())));
        } else if let Some(name) = entry.key.strip_prefix(USER_KEY) {
            replica.users.remove(name);
            match wire::read_user(entry) {
                Ok(Some(user)) => replica.users.set(&user, self.router.guard().keys()),
                Ok(None) => {}
                Err(illegal) => {
                    tracing::warn!(user = name, %illegal, "failed to decode a user; it cannot authenticate on this node");
                }
            }
        }
    }

    /// Reads a page in this node's own name, also from a leader of an older release.
    pub fn read_access<'a>(
        &'a self,
        home: &'a GroupName,
        request: ReadAccess,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<AccessPage, Refused>> {
        Box::pin(async move {
            let context = CallContext { deadline, ..CallContext::internal(Duration::ZERO) };
            let operate = async |operation| {
                let request = GroupRequest::Operation(GroupOperation { operation: Some(operation) });
                self.router.caller().call(home, &context, &request, deadline).await
            };
            let mut response = operate(Operation::ReadAccess(request.clone())).await?;
            if matches!(response, GroupResponse::Refused(Refused { code: Code::NotImplemented, .. })) {
                let after = request.after.strip_prefix(USER_KEY).unwrap_or_default().to_owned();
                let ReadAccess { known, poll_ms, .. } = request;
                response = operate(Operation::ReadUsers(ReadUsers { known, poll_ms, after })).await?;
            }
            match response {
                GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Access(page)) }) => {
                    Ok(page)
                }
                GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Users(page)) }) => {
                    Ok(wire::page_of_older_leader(&request, page))
                }
                other => Err(other.into_error(home)),
            }
        })
    }

    /// Adds the topics to which Deny rules for subjects apply, if there is such a rule.
    pub async fn with_device_topics(&self, home: &GroupName, users: Users) -> Result<Users, Refused> {
        if !users.limit_topics() {
            return Ok(users.without_device_topics());
        }
        let kind = Some(device_request::Kind::ReadBindings(device_request::ReadBindings {}));
        let (context, request) =
            (CallContext::internal(CLUSTER_WITHIN), GroupRequest::Device(DeviceRequest { kind }));
        match self.router.call(home, &context, &request).await? {
            GroupResponse::Device(DeviceReply { kind: Some(device_reply::Kind::Bindings(bound)) }) => {
                Ok(users.with_device_topics(DEFAULT_TOPIC, bound.topics.into_keys()))
            }
            other => Err(other.into_error(home)),
        }
    }
}
