//! Roles, which are stored with the users, and the explanation of a permission.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ledgermq_access::principal::{OIDC_GROUP, check_principal, external_name};
use ledgermq_access::role::{BLOCKED, BUILT_IN, check_role_name};
use ledgermq_access::{
    Actions, Area, Judgement, Keys, Need, Pattern, Principal, Resource, ResourceKind, Role, RoleChange,
    SubjectNeed, Users,
};
use ledgermq_common::audit::{AuditEvent, EVENT_BYTES_MAX, fields, json};
use ledgermq_common::features;
use ledgermq_common::names::excerpt;
use ledgermq_edge::policy::users::wire::{ROLE_KEY, read_role, read_role_change, write_role};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::audit::{record_failure, stored_event};
use crate::users::{await_propagation, read_entries, read_page, stored};
use crate::{Cluster, Error, Result};

pub async fn change(cluster: &Cluster, request: wire::ChangeRoleRequest) -> Result<wire::ChangeUserResponse> {
    let change = read_role_change(&request)?;
    let event = event_of(&request.role, &change);
    let text = event.clone().encode();
    if AuditEvent::parse(&text).is_none_or(|stored| stored.truncated) {
        return Err(Error::invalid_argument(format!(
            "the change does not fit into an audit event of {EVENT_BYTES_MAX} bytes; name fewer rules or members at a time"
        )));
    }
    let changed = async {
        // Every leader must know the roles. Taking access away never waits for another broker group.
        let may_add_access =
            matches!(change, RoleChange::Create | RoleChange::Grant(_)) && request.role != BLOCKED;
        if may_add_access && let Some(group) = cluster.group_below(features::ROLES).await? {
            return Err(Error::failed_precondition(format!(
                "roles need feature level {}, and broker group {group} is below it or does not respond; once all its \
                 brokers run this release, raise the level with `ledgermq admin cluster upgrade`",
                features::ROLES
            )));
        }
        let deed = Some(stored_event(cluster.context(), text));
        let command = wire::ChangeStoredRole { change: Some(request), deed };
        let changed = cluster.operate(&cluster.home()?, Operation::ChangeRole(command)).await?;
        Ok(await_propagation(cluster, changed, change == RoleChange::Create).await)
    };
    record_failure(cluster, event, changed.await).await
}

fn event_of(role: &str, change: &RoleChange) -> AuditEvent {
    fn texts(values: &[impl ToString]) -> Vec<String> {
        values.iter().map(ToString::to_string).collect()
    }
    let (action, parameters) = match change {
        RoleChange::Create => ("create role", json!({ "role": role })),
        RoleChange::Delete => ("delete role", json!({ "role": role })),
        RoleChange::SetRules(rules) => ("set rules of role", json!({ "role": role, "rules": texts(rules) })),
        RoleChange::DeleteRules(of) => {
            ("delete rules of role", json!({ "role": role, "resources": texts(of) }))
        }
        RoleChange::Grant(members) => ("grant role", json!({ "role": role, "members": members })),
        RoleChange::Revoke(members) => ("revoke role", json!({ "role": role, "members": members })),
    };
    AuditEvent::new(action, &format!("Role:{role}"), fields(parameters))
}

pub async fn list(cluster: &Cluster, request: wire::ListRolesRequest) -> Result<wire::RolePage> {
    let wire::ListRolesRequest { role: only, after } = request;
    if !only.is_empty() {
        check_role_name(&only)?;
    }
    let (entries, next) = if only.is_empty() {
        let page = read_page(cluster, ROLE_KEY, format!("{ROLE_KEY}{after}")).await?;
        (page.entries, page.next.strip_prefix(ROLE_KEY).unwrap_or_default().to_owned())
    } else {
        (read_entries(cluster, &format!("{ROLE_KEY}{only}")).await?, String::new())
    };
    let is_on_page = |name: &&str| match only.as_str() {
        "" => *name > after.as_str() && (next.is_empty() || *name <= next.as_str()),
        only => *name == only,
    };
    // A built-in role is stored only once it has had members.
    let built_in =
        BUILT_IN.iter().map(|(name, _)| *name).filter(is_on_page).map(|name| write_role(&Role::named(name)));
    let roles = built_in.chain(entries.into_iter().filter_map(|entry| entry.role));
    let roles: BTreeMap<String, wire::Role> = roles.map(|role| (role.name.clone(), role)).collect();
    if roles.is_empty() && !only.is_empty() {
        return Err(Error::not_found(format!("there is no role {only}")));
    }
    Ok(wire::RolePage { roles: roles.into_values().collect(), next })
}

pub async fn test_user(cluster: &Cluster, request: wire::TestAclRequest) -> Result<wire::TestAclResponse> {
    let wire::TestAclRequest { username: principal, resource, action, source_ip } = request;
    test(cluster, wire::TestPrincipalRequest { principal, groups: Vec::new(), resource, action, source_ip })
        .await
}

pub async fn test(cluster: &Cluster, request: wire::TestPrincipalRequest) -> Result<wire::TestAclResponse> {
    let resource = Resource::parse(&request.resource)?;
    let kind = resource.kind.ok_or_else(|| {
        Error::invalid_argument("resource is *; name a type, such as Topic:orders or Topic:*")
    })?;
    let name = match &resource.pattern {
        Pattern::Literal(name) => Some(name.as_str()),
        Pattern::Any => None,
        Pattern::Prefix(_) => {
            return Err(Error::invalid_argument("resource is a prefix; name one, or all with TYPE:*"));
        }
    };
    let actions = Actions::parse([request.action.as_str()])?;
    let from: Option<IpAddr> = match request.source_ip.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| {
            Error::invalid_argument(format!("source_ip is \"{}\"; it must be an IP address", excerpt(text)))
        })?),
    };
    let groups =
        request.groups.iter().map(|group| external_name(OIDC_GROUP, group)).collect::<Result<Vec<_>, _>>()?;
    let who = Principal { name: &request.principal, groups: &groups };
    if who.is_external() {
        check_principal(who.name)?;
    }
    if !groups.is_empty() && !who.name.starts_with(ledgermq_access::principal::OIDC) {
        return Err(Error::invalid_argument("only a principal of the form oidc:NAME has groups"));
    }

    let (user, roles) = (stored(cluster, who.name).await?, read_entries(cluster, ROLE_KEY).await?);
    let roles =
        roles.iter().filter_map(|entry| entry.role.as_ref()).map(read_role).collect::<Result<Vec<_>, _>>()?;
    let users = Users::new(&user, &Keys::default()).with_roles(&roles);
    let users = cluster.edge().metadata().with_device_topics(&cluster.home()?, users).await?;
    let view = cluster.edge().topology().cluster();
    let judged = match kind {
        ResourceKind::Subject => {
            let (bindings, subject) =
                (cluster.edge().mqtt().device_bindings(cluster.context()).await?, name.unwrap_or("#"));
            // The request has no client id, so this level stands for the device's own.
            let need =
                SubjectNeed { subject, topic: bindings.topic_of(subject), client_id: "${client}", actions };
            users.judge_subject(who, &need, from)
        }
        ResourceKind::Admin => {
            let area = name.ok_or_else(|| {
                Error::invalid_argument("resource is Admin:*; name one, such as Admin:access")
            })?;
            let name = view.as_ref().map(|view| view.name.as_str());
            users.judge(who, &Need { name, ..Need::area(Area::parse(area)?, actions) }, from)
        }
        _ => {
            let of_all_subjects = kind == ResourceKind::Topic && actions == Actions::SUB;
            users.judge(who, &Need { name, of_all_subjects, ..Need::every(kind, actions) }, from)
        }
    };
    let roles = Vec::from_iter(users.roles_of(who)).join(", ");
    let reason = match judged {
        Judgement::NoRule if !roles.is_empty() => format!("{judged} (its roles: {roles})"),
        _ => judged.to_string(),
    };
    Ok(wire::TestAclResponse { allowed: judged.allows(), reason })
}
