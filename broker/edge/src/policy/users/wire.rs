//! Users and roles as nodes and administrators tell each other of them: in RocketMQ's words.

use ledgermq_access::principal::check_member;
use ledgermq_access::role::{check_role_name, is_built_in};
use ledgermq_access::rule::parse_decision;
use ledgermq_access::{
    Actions, Illegal, PolicyKind, Resource, Role, RoleChange, Rule, Source, User, UserKind, UserStatus,
};
use ledgermq_proto::admin as wire;

/// Without its secret.
pub fn write(user: &User) -> wire::User {
    let entries = [PolicyKind::Custom, PolicyKind::Default];
    let entries = entries.into_iter().flat_map(|policy| {
        let rules = user.rules(policy).iter();
        rules.map(move |rule| write_rule(policy, rule))
    });
    wire::User {
        username: user.name.clone(),
        user_type: user.kind.as_str().to_owned(),
        user_status: user.status.as_str().to_owned(),
        acl: entries.collect(),
    }
}

fn write_rule(policy: PolicyKind, rule: &Rule) -> wire::AclEntry {
    wire::AclEntry {
        policy_type: policy.as_str().to_owned(),
        resource: rule.resource.to_string(),
        actions: rule.actions.names().into_iter().map(str::to_owned).collect(),
        source_ips: rule.sources.iter().map(Source::to_string).collect(),
        decision: rule.decision().to_owned(),
    }
}

pub const USER_KEY: &str = "user:";
pub const ROLE_KEY: &str = "role:";

/// Whether [`wire::ReadAccess::only`] includes the key.
pub fn selects(only: &str, key: &str) -> bool {
    if ["", USER_KEY, ROLE_KEY].contains(&only) { key.starts_with(only) } else { key == only }
}

/// For other nodes.
pub fn entry_of_user(user: &User) -> wire::AccessEntry {
    let rules = (0..).zip(user.custom.iter().chain(&user.default));
    wire::AccessEntry {
        key: format!("{USER_KEY}{}", user.name),
        user: Some(wire::StoredUser { user: Some(write(user)), sealed_password: user.secret.clone().into() }),
        legacy_rules: rules.filter(|(_, rule)| rule.is_legacy).map(|(position, _)| position).collect(),
        role: None,
    }
}

pub fn entry_of_role(role: &Role) -> wire::AccessEntry {
    wire::AccessEntry {
        key: format!("{ROLE_KEY}{}", role.name),
        role: Some(write_role(role)),
        ..Default::default()
    }
}

/// Such a leader has only legacy rules, and always sends all users.
pub fn page_of_older_leader(request: &wire::ReadAccess, page: wire::UsersPage) -> wire::AccessPage {
    let entries = page.users.into_iter().filter_map(|stored| {
        let user = stored.user.as_ref()?;
        let (key, legacy_rules) =
            (format!("{USER_KEY}{}", user.username), (0..user.acl.len() as u32).collect());
        selects(&request.only, &key).then_some(wire::AccessEntry {
            key,
            user: Some(stored),
            legacy_rules,
            role: None,
        })
    });
    wire::AccessPage {
        changed: page.changed,
        is_delta: request.after.is_empty() && request.known == Some(page.changed),
        lacks_roles: true,
        entries: entries.collect(),
        next: if page.next.is_empty() { page.next } else { format!("{USER_KEY}{}", page.next) },
    }
}

pub fn read_user(entry: &wire::AccessEntry) -> Result<Option<User>, Illegal> {
    let Some(wire::StoredUser { user: Some(told), sealed_password }) = &entry.user else { return Ok(None) };
    let mut user = User {
        kind: UserKind::parse(&told.user_type)?,
        status: UserStatus::parse(&told.user_status)?,
        name: told.username.clone(),
        secret: sealed_password.to_vec(),
        custom: Vec::new(),
        default: Vec::new(),
    };
    for (position, written) in (0..).zip(&told.acl) {
        let (policy, mut rule) = read_rule(written)?;
        rule.is_legacy = entry.legacy_rules.binary_search(&position).is_ok();
        match policy {
            PolicyKind::Custom => user.custom.push(rule),
            PolicyKind::Default => user.default.push(rule),
        }
    }
    Ok(Some(user))
}

pub fn write_role(role: &Role) -> wire::Role {
    wire::Role {
        name: role.name.clone(),
        built_in: is_built_in(&role.name),
        acl: role.effective_rules().iter().map(|rule| write_rule(PolicyKind::Custom, rule)).collect(),
        members: role.members.iter().cloned().collect(),
    }
}

pub fn read_role(role: &wire::Role) -> Result<Role, Illegal> {
    let rules = role.acl.iter().map(|entry| Ok(read_rule(entry)?.1)).collect::<Result<_, _>>()?;
    Ok(Role { name: role.name.clone(), rules, members: role.members.iter().cloned().collect() })
}

pub fn read_role_change(request: &wire::ChangeRoleRequest) -> Result<RoleChange, Illegal> {
    use wire::change_role_request::Change;
    check_role_name(&request.role)?;
    let illegal = |field, value: &str, reason| Illegal { field, value: value.to_owned(), reason };
    let check_policy = |policy: &str| match read_policy(policy)? {
        PolicyKind::Custom => Ok(()),
        PolicyKind::Default => Err(illegal("policy type", policy, "a role has only the policy Custom")),
    };
    let members = |of: &wire::RoleMembers| match of.members.is_empty() {
        true => Err(illegal("members", "", "at least one is needed")),
        false => of.members.iter().map(|member| check_member(member).map(|()| member.clone())).collect(),
    };
    Ok(match &request.change {
        Some(Change::Create(_)) => RoleChange::Create,
        Some(Change::Delete(_)) => RoleChange::Delete,
        Some(Change::SetAcl(set)) if set.entries.is_empty() => {
            return Err(illegal("entries", "", "at least one rule is needed"));
        }
        Some(Change::SetAcl(set)) => {
            let rule = |entry: &wire::AclEntry| {
                check_policy(&entry.policy_type).and_then(|()| Ok(read_rule(entry)?.1))
            };
            RoleChange::SetRules(set.entries.iter().map(rule).collect::<Result<_, _>>()?)
        }
        Some(Change::DeleteAcl(delete)) => {
            check_policy(&delete.policy_type)?;
            RoleChange::DeleteRules(
                delete.resources.iter().map(|of| Resource::parse(of)).collect::<Result<_, _>>()?,
            )
        }
        Some(Change::Grant(of)) => RoleChange::Grant(members(of)?),
        Some(Change::Revoke(of)) => RoleChange::Revoke(members(of)?),
        None => {
            return Err(illegal(
                "change",
                "",
                "it must be create, delete, set_acl, delete_acl, grant or revoke",
            ));
        }
    })
}

pub fn read_rule(entry: &wire::AclEntry) -> Result<(PolicyKind, Rule), Illegal> {
    let sources = entry.source_ips.iter().map(|source| Source::parse(source));
    let rule = Rule {
        resource: Resource::parse(&entry.resource)?,
        actions: Actions::parse(entry.actions.iter().map(String::as_str))?,
        sources: sources.collect::<Result<_, _>>()?,
        allows: parse_decision(&entry.decision)?,
        is_legacy: false,
    };
    Ok((read_policy(&entry.policy_type)?, rule))
}

/// `Custom` unless it is named.
pub fn read_policy(policy: &str) -> Result<PolicyKind, Illegal> {
    if policy.is_empty() { Ok(PolicyKind::Custom) } else { PolicyKind::parse(policy) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_arrives_as_it_was_and_what_is_none_is_refused() {
        let entry = wire::AclEntry {
            policy_type: "Default".to_owned(),
            resource: "Topic:ord*".to_owned(),
            actions: vec!["Pub".to_owned(), "Sub".to_owned()],
            source_ips: vec!["10.1.0.0/16".to_owned()],
            decision: "Deny".to_owned(),
        };
        let (policy, rule) = read_rule(&entry).expect("legal");
        assert_eq!((policy, rule.allows), (PolicyKind::Default, false));
        let user = User {
            name: "alice".to_owned(),
            kind: UserKind::Normal,
            status: UserStatus::Disabled,
            secret: vec![1, 2],
            custom: Vec::new(),
            default: vec![rule.clone()],
        };
        assert_eq!(write(&user).acl, std::slice::from_ref(&entry));
        let user = User { custom: vec![Rule { is_legacy: true, ..rule }], ..user };
        let of_older_leader = wire::StoredUser { user: Some(write(&user)), ..Default::default() };
        let page = wire::UsersPage { users: vec![of_older_leader], ..Default::default() };
        let page = page_of_older_leader(&wire::ReadAccess::default(), page);
        assert!(read_user(&page.entries[0]).expect("legal").expect("a user").default[0].is_legacy);
        assert_eq!(read_user(&entry_of_user(&user)), Ok(Some(user)));
        for spoilt in [
            wire::AclEntry { decision: String::new(), ..entry.clone() },
            wire::AclEntry { actions: Vec::new(), ..entry.clone() },
            wire::AclEntry { source_ips: vec!["here".to_owned()], ..entry.clone() },
            wire::AclEntry { resource: "orders".to_owned(), ..entry.clone() },
            wire::AclEntry { policy_type: "Other".to_owned(), ..entry },
        ] {
            assert!(read_rule(&spoilt).is_err(), "{spoilt:?}");
        }
    }
}
