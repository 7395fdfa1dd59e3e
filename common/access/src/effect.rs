//! Effects of a change that its author can hardly have meant. The leader rejects them, whichever protocol asks.

use std::collections::HashMap;

use crate::resource::{Area, Resource};
use crate::role::Role;
use crate::rule::{Actions, Rule};
use crate::sealed::Keys;
use crate::user::User;
use crate::users::{Need, Users};

/// A Deny rule that setting `new` would drop, and the rule that takes its place without naming all of its actions and
/// addresses. Later rules of `new` replace earlier ones, too.
pub fn dropped_deny<'r>(present: &'r [Rule], new: &'r [Rule]) -> Option<(&'r Rule, &'r Rule)> {
    let mut in_force: HashMap<&Resource, &Rule> = present.iter().map(|rule| (&rule.resource, rule)).collect();
    new.iter().find_map(|rule| {
        let replaced = in_force.insert(&rule.resource, rule)?;
        (!replaced.allows && !covers(rule, replaced)).then_some((replaced, rule))
    })
}

fn covers(rule: &Rule, other: &Rule) -> bool {
    let names_sources = match (rule.sources.is_empty(), other.sources.is_empty()) {
        // An Allow for all addresses reads as "all others".
        (true, is_for_all) => is_for_all || !rule.allows,
        (false, is_for_all) => !is_for_all && other.sources.iter().all(|of| rule.sources.contains(of)),
    };
    names_sources && rule.actions.and(other.actions) == other.actions
}

/// Whether these keys decrypt its secret, and that has not lost its last SCRAM credential.
pub fn can_authenticate(user: &User, keys: &Keys) -> bool {
    let is_usable =
        |secret: Vec<u8>| crate::scram::Credentials::of(&secret).is_none_or(|of| !of.0.is_empty());
    keys.open(&user.name, &user.secret).is_some_and(is_usable)
}

/// Whether the user can change users and roles, at least from some address.
pub fn may_administer<'r>(user: &User, roles: impl IntoIterator<Item = &'r Role>, cluster: &str) -> bool {
    let from_anywhere = |rules: &[Rule]| {
        let rules = rules.iter().filter(|rule| rule.allows || rule.sources.is_empty());
        rules.map(|rule| Rule { sources: Vec::new(), ..rule.clone() }).collect()
    };
    let user =
        User { custom: from_anywhere(&user.custom), default: from_anywhere(&user.default), ..user.clone() };
    let roles = roles.into_iter().filter(|role| role.members.contains(&user.name)).map(|role| Role {
        name: role.name.clone(),
        rules: from_anywhere(&role.rules),
        members: [user.name.clone()].into(),
    });
    let users = Users::new([&user], &Keys::default()).with_roles(&Vec::from_iter(roles));
    let need = Need { name: Some(cluster), ..Need::area(Area::Access, Actions::UPDATE) };
    users.judge(user.name.as_str(), &need, None).allows()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Source, UserKind, UserStatus};

    /// `RESOURCE ACTIONS DECISION [SOURCE...]`, separated by semicolons.
    fn rules(text: &str) -> Vec<Rule> {
        let rule = |text: &str| {
            let words: Vec<&str> = text.split_whitespace().collect();
            Rule {
                resource: Resource::parse(words[0]).expect(text),
                actions: Actions::parse(words[1].split(',')).expect(text),
                allows: words[2] == "Allow",
                sources: words[3..].iter().map(|source| Source::parse(source).expect(text)).collect(),
                is_legacy: false,
            }
        };
        text.split_terminator(';').map(rule).collect()
    }

    #[test]
    fn a_deny_goes_only_for_a_rule_that_names_all_of_it() {
        for (present, new, is_dropped) in [
            ("Topic:a Sub Deny", "Topic:a Pub Allow", true),
            ("Topic:a Sub Deny", "Topic:a Pub Deny", true),
            ("Topic:a Sub Deny", "Topic:a Sub Allow 10.0.0.1", true),
            ("Topic:a Sub Deny 10.0.0.1", "Topic:a Sub Deny 10.0.0.2", true),
            ("Topic:a Sub Deny 10.0.0.1", "Topic:a Sub Allow", true),
            ("Topic:a Sub Deny 10.0.0.1", "Topic:a Sub Deny", false),
            ("", "Topic:a Sub Deny; Topic:a Pub Allow", true),
            ("Topic:a Sub Deny", "Topic:a Sub Deny", false),
            ("Topic:a Sub Deny", "Topic:a Pub,Sub Allow", false),
            ("Topic:a Sub Deny 10.0.0.1", "Topic:a Sub Deny 10.0.0.2 10.0.0.1", false),
            ("Topic:a Sub Deny 10.0.0.1", "Topic:a All Deny; Topic:a All Allow; Topic:a Pub Allow", false),
            ("Topic:a Sub Deny", "Topic:a* Pub Allow", false),
            ("Topic:a Sub Allow", "Topic:a Pub Allow", false),
        ] {
            assert_eq!(
                dropped_deny(&rules(present), &rules(new)).is_some(),
                is_dropped,
                "{present}, then {new}"
            );
        }
    }

    #[test]
    fn an_administrator_is_an_enabled_super_user_or_may_update_the_cluster() {
        for (kind, status, custom, expected) in [
            (UserKind::Super, UserStatus::Enabled, "", true),
            (UserKind::Super, UserStatus::Disabled, "", false),
            (UserKind::Normal, UserStatus::Enabled, "Cluster:* Get Allow; Cluster:other All Allow", false),
            (UserKind::Normal, UserStatus::Enabled, "Cluster:bank Update Allow 10.0.0.1", true),
            (UserKind::Normal, UserStatus::Enabled, "* All Allow; Cluster:* Update Deny", false),
        ] {
            let (name, custom) = ("alice".to_owned(), rules(custom));
            let user = User { name, kind, status, secret: Vec::new(), custom, default: Vec::new() };
            assert_eq!(may_administer(&user, [], "bank"), expected, "{user:?}");
        }
    }
}
