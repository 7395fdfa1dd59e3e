//! Users, on the leader of their home ([`ledgermq_edge::policy::users`]).
//!
//! All of it is made of commands that older releases do not know. Below [`features::ACCESS`] it is refused, with what
//! to do about it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_access::effect::{can_authenticate, dropped_deny, may_administer};
use ledgermq_access::{
    Change, Illegal, PolicyKind, Resource, ResourceKind, Role, Rule, User, UserKind, UserStatus,
};
use ledgermq_common::features;
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::wire::{entry_of_user, read_policy, read_rule};
use ledgermq_edge::request::{Code, NotExecuted, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change as Asked;
use ledgermq_state::{AuditedAction, ChangeAccess, Typed};

use super::AccessControl;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

const LOG_TARGET: &str = log_target!("users");

/// Between attempts to create the first administrator. No node is ready until it exists, so a leader retries soon.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn change(
    access_control: &Arc<AccessControl>,
    guard: &Guard,
    asked: &wire::ChangeStoredUser,
) -> Result<wire::ChangeUserResponse, Ended> {
    change_if(access_control, guard, asked, |_| true).await
}

pub(crate) async fn amend(
    access_control: &Arc<AccessControl>,
    guard: &Guard,
    asked: &wire::AmendUser,
) -> Result<wire::ChangeUserResponse, Ended> {
    let is_expected = |user: Option<&User>| user.map(entry_of_user) == asked.expected;
    change_if(access_control, guard, &asked.change.clone().unwrap_or_default(), is_expected).await
}

async fn change_if(
    access_control: &Arc<AccessControl>,
    guard: &Guard,
    asked: &wire::ChangeStoredUser,
    is_expected: impl FnOnce(Option<&User>) -> bool,
) -> Result<wire::ChangeUserResponse, Ended> {
    check_level(&access_control.kernel)?;
    let request = asked.change.clone().unwrap_or_default();
    let change =
        read_change(&request).map_err(|illegal| Refused::new(Code::BadRequest, illegal.to_string()))?;
    let mut change = change.ok_or_else(|| {
        Refused::new(Code::NotImplemented, "the change is of a kind this node does not know")
    })?;
    let is_subject = |resource: &Resource| resource.kind == Some(ResourceKind::Subject);
    let names_subject = match &change {
        Change::SetRules { rules, .. } => rules.iter().any(|rule| is_subject(&rule.resource)),
        Change::DeleteRules { resources, .. } => resources.iter().any(is_subject),
        _ => false,
    };
    // A replica of an older release could not read the command.
    if names_subject && access_control.kernel.state.feature_level() < features::DEVICE_SESSIONS {
        return Err(ledgermq_edge::mqtt::below_level(&access_control.kernel.name).into());
    }
    check_resource_types(&access_control.kernel, &change)?;
    if let Change::SetRules { rules, .. } = &mut change {
        let is_legacy = access_control.kernel.state.feature_level() < features::STRICT_RULES;
        rules.iter_mut().for_each(|rule| rule.is_legacy = is_legacy);
    }
    let command =
        ChangeAccess { action: audited_action(asked.deed.as_ref()), user: request.username, change };
    let check = || {
        if !is_expected(access_control.kernel.state.user(&command.user).as_deref()) {
            return Err(Refused::new(Code::PreconditionFailed, "the user was changed meanwhile; retry"));
        }
        check_effect(&access_control.kernel, guard, &command.user, &command.change)
    };
    propose_checked(access_control, Typed::ChangeAccess(command.clone()), check).await
}

/// Changes of users and roles take turns, so that `check` sees the state to which the command is applied.
pub(super) async fn propose_checked(
    access_control: &Arc<AccessControl>,
    command: Typed<()>,
    check: impl FnOnce() -> Result<(), Refused>,
) -> Result<wire::ChangeUserResponse, Ended> {
    let turn = Arc::clone(&access_control.user_change).lock_owned().await;
    barrier(&access_control.kernel).await?;
    check()?;
    let (leader, command) = (Arc::clone(&access_control.kernel), command.encode(access_control.kernel.now()));
    // In a task: the next change must wait for this one, even if its caller does not.
    let proposed = tokio::spawn(async move {
        let _turn = turn;
        leader.propose(command).await
    });
    proposed.await.map_err(|error| NotExecuted::OutcomeUnknown { detail: error.to_string() })???;
    Ok(wire::ChangeUserResponse { changed: access_control.kernel.state.access_changed() })
}

/// Rejects a change that would drop a Deny rule unnoticed, or leave nobody to administer the cluster.
fn check_effect(kernel: &Kernel, guard: &Guard, name: &str, change: &Change) -> Result<(), Refused> {
    // Apply rejects what cannot be done at all.
    let Some(before) = kernel.state.user(name) else { return Ok(()) };
    let Ok(after) = change.clone().made_to(name, Some(&before)) else { return Ok(()) };
    if let Change::SetRules { policy, rules } = change {
        let remedy =
            "in one rule of policy Custom, and grant with `ledgermq admin acl create --policy Default`";
        check_denies(&format!("user {name}"), before.rules(*policy), rules, remedy)?;
    }
    let (Some(cluster), roles) = (guard.cluster_name(), kernel.state.roles()) else { return Ok(()) };
    let administers = |users: &[Arc<User>]| has_administrator(guard, users, &roles, &cluster);
    let others = || Vec::from_iter(kernel.state.users().1.into_iter().filter(|user| user.name != name));
    if administers(&[before]) && !administers(after.map(Arc::new).as_slice()) && !administers(&others()) {
        let why = format!(
            "user {name} is the last one that can administer the cluster; create another super user first"
        );
        return Err(Refused::new(Code::PreconditionFailed, why));
    }
    Ok(())
}

pub(super) fn check_denies(
    holder: &str,
    present: &[Rule],
    new: &[Rule],
    remedy: &str,
) -> Result<(), Refused> {
    let Some((deny, rule)) = dropped_deny(present, new) else { return Ok(()) };
    let why = format!(
        "`{rule}` would remove `{deny}` from {holder}, because a policy has one rule for each resource; to keep the \
         Deny, name all denied actions and addresses {remedy}; to remove it, delete it first or add `--replace` to \
         that command"
    );
    Err(Refused::new(Code::PreconditionFailed, why))
}

/// External principals do not count: their issuer may be down.
pub(super) fn has_administrator(
    guard: &Guard,
    users: &[Arc<User>],
    roles: &[Arc<Role>],
    cluster: &str,
) -> bool {
    users.iter().any(|user| {
        may_administer(user, roles.iter().map(Arc::as_ref), cluster) && can_authenticate(user, guard.keys())
    })
}

/// A replica of an older release could not read a command that names a transactional id or an area.
fn check_resource_types(kernel: &Kernel, change: &Change) -> Result<(), Refused> {
    let resources: Vec<&Resource> = match change {
        Change::SetRules { rules, .. } => rules.iter().map(|rule| &rule.resource).collect(),
        Change::DeleteRules { resources, .. } => resources.iter().collect(),
        _ => Vec::new(),
    };
    resources.into_iter().try_for_each(|resource| match resource.kind {
        Some(ResourceKind::TransactionalId) => {
            kernel.check_name("resource", &resource.to_string(), features::PRODUCERS)
        }
        Some(ResourceKind::Admin) => kernel.check_name("resource", &resource.to_string(), features::ROLES),
        _ => Ok(()),
    })
}

fn read_change(request: &wire::ChangeUserRequest) -> Result<Option<Change>, Illegal> {
    let secret = || request.sealed_password.to_vec();
    let given = |text: &str| !text.is_empty();
    Ok(Some(match &request.change {
        None => return Ok(None),
        Some(Asked::Create(create)) => Change::Create {
            kind: if given(&create.user_type) {
                UserKind::parse(&create.user_type)?
            } else {
                UserKind::Normal
            },
            status: UserStatus::Enabled,
            secret: secret(),
        },
        Some(Asked::Update(update)) => Change::Update {
            kind: given(&update.user_type).then(|| UserKind::parse(&update.user_type)).transpose()?,
            status: given(&update.user_status).then(|| UserStatus::parse(&update.user_status)).transpose()?,
            secret: Some(secret()).filter(|secret| !secret.is_empty()),
        },
        Some(Asked::Delete(_)) => Change::Delete,
        Some(Asked::SetAcl(set)) => {
            let entries = set.entries.iter().map(read_rule).collect::<Result<Vec<_>, _>>()?;
            // A change is of one policy: who asks sends one for each.
            let policy = entries.first().map_or(PolicyKind::Custom, |(policy, _)| *policy);
            let rules = entries.into_iter().filter(|(of, _)| *of == policy).map(|(_, rule)| rule);
            Change::SetRules { policy, rules: rules.collect() }
        }
        Some(Asked::DeleteAcl(delete)) => Change::DeleteRules {
            policy: read_policy(&delete.policy_type)?,
            resources: delete.resources.iter().map(|of| Resource::parse(of)).collect::<Result<_, _>>()?,
        },
    }))
}

pub(super) fn audited_action(sent: Option<&wire::Deed>) -> AuditedAction {
    let wire::Deed { by, from, what } = sent.cloned().unwrap_or_default();
    AuditedAction { by, from, what }
}

fn check_level(kernel: &Kernel) -> Result<(), Refused> {
    let level = kernel.state.feature_level();
    if level >= features::ACCESS {
        return Ok(());
    }
    let message = format!(
        "broker group {} stores the cluster's users from feature level {} on, and is at level {level}: \
         once all its brokers run this release, raise it with `ledgermq admin cluster upgrade`",
        kernel.name,
        features::ACCESS,
    );
    Err(Refused::new(Code::PreconditionFailed, message))
}

/// Who is made where the cluster has nobody to administer it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstAdministrator {
    pub name: String,
    pub sealed_secret: Vec<u8>,
}

/// By the leader of the home, once. With a super user that is enabled there is nothing to do, whatever his name.
pub(crate) async fn make_first_administrator(kernel: Weak<Kernel>, first: FirstAdministrator) {
    // Once: to a new receiver every change since the start is news, and the loop would never wait.
    let Some(mut leadership) = kernel.upgrade().map(|kernel| kernel.raft_leadership()) else { return };
    let mut has_warned = false;
    loop {
        let Some(kernel) = kernel.upgrade() else { return };
        if kernel.leads() && kernel.has_begun() {
            match make_first(&kernel, &first).await {
                Ok(true) => {
                    tracing::info!(target: LOG_TARGET, user = first.name, "created the first administrator");
                    return;
                }
                Ok(false) => return,
                Err(Ended::Refused(refused)) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(
                            target: LOG_TARGET, user = first.name, %refused,
                            "failed to create the first administrator; will retry"
                        );
                    }
                }
                // The next leader does it.
                Err(Ended::NotExecuted(_)) => {}
            }
        }
        let pause = if kernel.leads() { LEADER_RETRY_INTERVAL } else { LOOK_INTERVAL };
        drop(kernel);
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Whether there was nobody.
async fn make_first(kernel: &Arc<Kernel>, first: &FirstAdministrator) -> Result<bool, Ended> {
    check_level(kernel)?;
    barrier(kernel).await?;
    let (_, users) = kernel.state.users();
    if users.iter().any(|user| user.kind == UserKind::Super && user.status == UserStatus::Enabled) {
        return Ok(false);
    }
    let secret = first.sealed_secret.clone();
    let change = if kernel.state.user(&first.name).is_some() {
        let (kind, status) = (Some(UserKind::Super), Some(UserStatus::Enabled));
        Change::Update { kind, status, secret: Some(secret) }
    } else {
        Change::Create { kind: UserKind::Super, status: UserStatus::Enabled, secret }
    };
    let what = "the first administrator, by the configuration".to_owned();
    let action = AuditedAction { by: String::new(), from: String::new(), what };
    let command = ChangeAccess { action, user: first.name.clone(), change };
    kernel.propose(Typed::ChangeAccess(command).encode(kernel.now())).await??;
    Ok(true)
}
