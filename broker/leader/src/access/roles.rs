//! Changes of roles, on the leader of the broker group that stores the users.

use std::sync::Arc;

use ledgermq_access::{Role, RoleChange};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::wire::read_role_change;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::{ChangeRole, Typed};

use super::AccessControl;
use super::users::{audited_action, check_denies, has_administrator, propose_checked};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

pub(crate) async fn change(
    access_control: &Arc<AccessControl>,
    guard: &Guard,
    asked: &wire::ChangeStoredRole,
) -> Result<wire::ChangeUserResponse, Ended> {
    let request = asked.change.clone().unwrap_or_default();
    let change =
        read_role_change(&request).map_err(|illegal| Refused::new(Code::BadRequest, illegal.to_string()))?;
    let command = ChangeRole { action: audited_action(asked.deed.as_ref()), role: request.role, change };
    let check = || check_effect(&access_control.kernel, guard, &command.role, &command.change);
    propose_checked(access_control, Typed::ChangeRole(command.clone()), check).await
}

/// Rejects a change that would drop a Deny rule unnoticed, or leave no local user to administer the cluster.
fn check_effect(kernel: &Kernel, guard: &Guard, name: &str, change: &RoleChange) -> Result<(), Refused> {
    let mut roles = kernel.state.roles();
    let before = roles.iter().find(|role| role.name == name).map(Arc::as_ref);
    // Apply rejects what cannot be done at all.
    let Ok(after) = change.clone().made_to(name, before) else { return Ok(()) };
    match change {
        RoleChange::SetRules(rules) => {
            let present = before.map_or(&[][..], |role: &Role| &role.rules);
            check_denies(
                &format!("role {name}"),
                present,
                rules,
                "in one rule, and grant with another role",
            )?;
        }
        RoleChange::Grant(members) => {
            let mut users = ledgermq_access::role::local_users(members);
            if let Some(user) = users.find(|user| kernel.state.user(user).is_none()) {
                let why = format!(
                    "there is no user {user}; an external principal is named cert:{user}, oidc:{user} or \
                     oidc-group:{user}"
                );
                return Err(Refused::new(Code::NotFound, why));
            }
        }
        _ => {}
    }
    let (Some(cluster), (_, users)) = (guard.cluster_name(), kernel.state.users()) else { return Ok(()) };
    let had_administrator = has_administrator(guard, &users, &roles, &cluster);
    roles.retain(|role| role.name != name);
    roles.extend(after.map(Arc::new));
    if had_administrator && !has_administrator(guard, &users, &roles, &cluster) {
        let why =
            "no local user could administer the cluster after this change; create another super user first";
        return Err(Refused::new(Code::PreconditionFailed, why));
    }
    Ok(())
}
