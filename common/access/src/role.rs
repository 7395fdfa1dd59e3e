//! A role: ACL rules with a name, and the principals that have them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::change::{Refusal, delete_rules, set_rules};
use crate::resource::Resource;
use crate::rule::{Actions, Rule};
use crate::{Illegal, Principal};

pub const ROLES_MAX: usize = 1_000;
pub const MEMBERS_MAX: usize = 10_000;

/// Its members are rejected like a disabled user, whatever other roles they have.
pub const BLOCKED: &str = "blocked";

/// Each with its resources and actions. They only allow, so that they can be combined. Apply depends on the names.
pub const BUILT_IN: [(&str, &[(&str, &str)]); 5] = [
    ("auditor", &[("Admin:*", "Get"), ("Topic:__ledgermq_audit", "Sub")]),
    (BLOCKED, &[]),
    (
        "operator",
        &[
            ("Admin:cluster", "Get,Update"),
            ("Topic:*", "Create,Update,Delete,Get,List"),
            ("Group:*", "Create,Update,Delete,Get,List"),
            ("TransactionalId:*", "Get"),
        ],
    ),
    ("security-admin", &[("Admin:*", "Get"), ("Admin:access", "Get,Update")]),
    (
        "viewer",
        &[
            ("Admin:cluster", "Get"),
            ("Topic:*", "Get,List"),
            ("Group:*", "Get,List"),
            ("TransactionalId:*", "Get"),
        ],
    ),
];

/// As it is stored. A built-in role is stored only for its members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    /// One for each resource. See [`Self::effective_rules`].
    pub rules: Vec<Rule>,
    /// As [`check_member`](crate::principal::check_member) accepts them.
    pub members: BTreeSet<String>,
}

impl Role {
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub fn effective_rules(&self) -> Cow<'_, [Rule]> {
        let Some((_, rules)) = BUILT_IN.iter().find(|(name, _)| *name == self.name) else {
            return Cow::Borrowed(&self.rules);
        };
        let allow = |(resource, actions): &(&str, &str)| Rule {
            resource: Resource::parse(resource).expect("a built-in resource"),
            actions: Actions::parse(actions.split(',')).expect("built-in actions"),
            sources: Vec::new(),
            allows: true,
            is_legacy: false,
        };
        rules.iter().map(allow).collect()
    }
}

pub fn is_built_in(role: &str) -> bool {
    BUILT_IN.iter().any(|(name, _)| *name == role)
}

pub fn check_role_name(name: &str) -> Result<(), Illegal> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.len() > 64
        || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
        || !name.bytes().all(is_legal)
    {
        let reason = "it must have 1 to 64 letters, digits or any of - _ . and begin with a letter or digit";
        return Err(Illegal::new("role", name, reason));
    }
    Ok(())
}

/// The members that name local users.
pub fn local_users(members: &[String]) -> impl Iterator<Item = &str> {
    members.iter().map(String::as_str).filter(|member| !Principal::from(*member).is_external())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleChange {
    /// Leaves a role that exists as it is.
    Create,
    Delete,
    /// Each takes the place of the rule for the same resource.
    SetRules(Vec<Rule>),
    /// Without any resource, all rules.
    DeleteRules(Vec<Resource>),
    Grant(Vec<String>),
    /// Each must be a member, so that a misspelt name is no success.
    Revoke(Vec<String>),
}

impl RoleChange {
    /// The role afterwards, if there is one.
    pub fn made_to(self, name: &str, before: Option<&Role>) -> Result<Option<Role>, Refusal> {
        if is_built_in(name) && !matches!(self, Self::Grant(_) | Self::Revoke(_)) {
            return Err(Refusal::BuiltInRole);
        }
        let new = || (is_built_in(name) || self == Self::Create).then(|| Role::named(name));
        let mut role = before.cloned().or_else(new).ok_or(Refusal::UnknownRole)?;
        match self {
            Self::Create => {}
            Self::Delete => return Ok(None),
            Self::SetRules(rules) => set_rules(&mut role.rules, rules)?,
            Self::DeleteRules(resources) => {
                delete_rules(&mut role.rules, &resources).map_err(|_| Refusal::NoSuchRoleRule)?;
            }
            Self::Grant(members) => role.members.extend(members),
            Self::Revoke(members) if members.iter().all(|member| role.members.contains(member)) => {
                for member in &members {
                    role.members.remove(member);
                }
            }
            Self::Revoke(_) => return Err(Refusal::NoSuchMember),
        }
        if role.members.len() > MEMBERS_MAX { Err(Refusal::TooManyMembers) } else { Ok(Some(role)) }
    }
}
