//! Users as nodes and administrators tell each other of them: in RocketMQ's words.

use ledgermq_access::rule::parse_decision;
use ledgermq_access::{Actions, Illegal, PolicyKind, Resource, Rule, Source, User, UserKind, UserStatus};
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

/// For other nodes. A rule that is not [legacy](Rule::is_legacy) has its decision in capitals: the released messages
/// cannot get another field, and older releases read it in any case.
pub fn write_stored(user: &User) -> wire::StoredUser {
    let mut told = write(user);
    for (entry, rule) in told.acl.iter_mut().zip(user.custom.iter().chain(&user.default)) {
        if !rule.is_legacy {
            entry.decision.make_ascii_uppercase();
        }
    }
    wire::StoredUser { user: Some(told), sealed_password: user.secret.clone().into() }
}

/// For administrators. Unlike [`read_stored`], it passes on the rules of a newer release.
pub fn without_marks(stored: wire::StoredUser) -> Option<wire::User> {
    let mut user = stored.user?;
    let rests = user.acl.iter_mut().filter_map(|entry| entry.decision.get_mut(1..));
    rests.for_each(str::make_ascii_lowercase);
    Some(user)
}

pub fn read_stored(stored: &wire::StoredUser) -> Result<User, Illegal> {
    let told = stored.user.clone().unwrap_or_default();
    let mut user = User {
        kind: UserKind::parse(&told.user_type)?,
        status: UserStatus::parse(&told.user_status)?,
        name: told.username,
        secret: stored.sealed_password.to_vec(),
        custom: Vec::new(),
        default: Vec::new(),
    };
    for entry in &told.acl {
        let (policy, mut rule) = read_rule(entry)?;
        rule.is_legacy = entry.decision == rule.decision();
        match policy {
            PolicyKind::Custom => user.custom.push(rule),
            PolicyKind::Default => user.default.push(rule),
        }
    }
    Ok(user)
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
        assert!(read_stored(&of_older_leader).expect("legal").default[0].is_legacy);
        assert_eq!(read_stored(&write_stored(&user)), Ok(user));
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
