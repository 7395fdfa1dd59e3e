//! Users and roles, with their rules.
//!
//! The whole cluster has them once, in the state of one broker group (`broker/edge/src/policy/users/mod.rs` says which); in all
//! others this part stays empty.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AccessUser` | `a` 1, number u32 | name, type, status, sealed secret, rules of both policies |
//! | `AccessChanged` | `a` 2 | log index of the last change: who knows it knows all users and roles |
//! | `AccessRole` | `a` 6, number u32 | name, rules, members |
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | users | [`USERS_MAX`](ledgermq_common::limits::USERS_MAX) | refused |
//! | roles | [`ROLES_MAX`] | refused |
//!
//! Every local member of a role exists, so a new user never inherits the roles of a deleted one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ledgermq_access as access;
use ledgermq_access::role::{ROLES_MAX, is_built_in, local_users};
use ledgermq_access::{Role, RoleChange, User};
use ledgermq_common::features;
use ledgermq_common::limits::USERS_MAX;

use super::Access;
use super::audit_log::Audited;
use super::commands::users::{ChangeAccess, ChangeRole, NoteDeed};
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::refusal::Refusal;

const RECENT_MAX: usize = 4_096;

/// The name of a user or role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Named {
    User(String),
    Role(String),
}

#[derive(Debug, Default)]
pub(crate) struct Principals {
    pub(crate) users: BTreeMap<u32, Arc<User>>,
    names: BTreeMap<String, u32>,
    /// Log index of the last change; 0 before the first.
    pub(crate) changed: u64,
    pub(crate) roles: BTreeMap<u32, Arc<Role>>,
    /// The last changes, each with the value that `changed` had before it. They are not stored: without them, a node
    /// reads everything.
    pub(crate) recent: VecDeque<(u64, Vec<Named>)>,
}

impl Principals {
    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(self.names.get(name)?)
    }

    pub(crate) fn role(&self, name: &str) -> Option<(u32, &Arc<Role>)> {
        self.roles.iter().find(|(_, role)| role.name == name).map(|(id, role)| (*id, role))
    }

    fn load_user(&mut self, id: u32, user: Arc<User>) {
        self.names.insert(user.name.clone(), id);
        self.users.insert(id, user);
    }
}

in_map! { AccessUser => Arc<User>, Access.principals.users, |access, id, user| access.principals.load_user(id, user) }
in_map! { AccessRole => Arc<Role>, Access.principals.roles }
alone! { AccessChanged => u64, Access.principals.changed }

impl Access {
    pub(crate) fn change_access(
        &mut self,
        kernel: &mut Kernel,
        command: ChangeAccess,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let ChangeAccess { action, user: name, change } = command;
        let id = self.principals.names.get(&name).copied();
        let before = id.and_then(|id| self.principals.users.get(&id)).cloned();
        if before.is_none() && self.principals.users.len() >= USERS_MAX {
            return Err(Refusal::TooManyUsers);
        }
        let after = change.made_to(&name, before.as_deref()).map_err(refusal)?.map(Arc::new);
        let last = self.principals.users.last_key_value().map_or(0, |(id, _)| *id);
        let id = id.unwrap_or(last + 1);
        let mut changed = vec![Named::User(name.clone())];
        match &after {
            Some(user) => self.principals.load_user(id, Arc::clone(user)),
            None => {
                self.principals.users.remove(&id);
                self.principals.names.remove(&name);
                for (id, role) in
                    self.principals.roles.iter_mut().filter(|(_, role)| role.members.contains(&name))
                {
                    Arc::make_mut(role).members.remove(&name);
                    kernel.dirty.insert(RecordKey::AccessRole(*id));
                    changed.push(Named::Role(role.name.clone()));
                }
            }
        }
        kernel.dirty.insert(RecordKey::AccessUser(id));
        self.note_access_change(kernel, changed, effects);
        let without_secret = |user: Option<Arc<User>>| {
            user.map(|user| Arc::new(User { secret: Vec::new(), ..Arc::unwrap_or_clone(user) }))
        };
        let (before, after) = (without_secret(before), without_secret(after));
        self.remember(kernel, Audited { at: kernel.scalars.now, action, before, after });
        Ok(())
    }

    pub(crate) fn change_role(
        &mut self,
        kernel: &mut Kernel,
        command: ChangeRole,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let ChangeRole { action, role: name, change } = command;
        if let RoleChange::Grant(members) = &change
            && local_users(members).any(|user| self.principals.user(user).is_none())
        {
            return Err(Refusal::UserUnknown);
        }
        let (id, before) = self.principals.role(&name).unzip();
        let after = change.made_to(&name, before.map(Arc::as_ref)).map_err(refusal)?;
        if id.is_none() && !is_built_in(&name) && self.principals.roles.len() >= ROLES_MAX {
            return Err(refusal(access::Refusal::TooManyRoles));
        }
        let id = id.unwrap_or(self.principals.roles.last_key_value().map_or(0, |(id, _)| *id) + 1);
        match after {
            Some(role) => self.principals.roles.insert(id, Arc::new(role)),
            None => self.principals.roles.remove(&id),
        };
        kernel.dirty.insert(RecordKey::AccessRole(id));
        self.note_access_change(kernel, vec![Named::Role(name)], effects);
        self.record_action(kernel, NoteDeed { action });
        Ok(())
    }

    /// Deny rules for subjects apply to the bound topics, so nodes must load both again.
    pub(crate) fn note_binding_change(&mut self, kernel: &mut Kernel, effects: &mut Effects) {
        if kernel.feature_level() >= features::STRICT_RULES && !self.principals.users.is_empty() {
            self.note_access_change(kernel, Vec::new(), effects);
        }
    }

    fn note_access_change(&mut self, kernel: &mut Kernel, changed: Vec<Named>, effects: &mut Effects) {
        if self.principals.recent.len() == RECENT_MAX {
            self.principals.recent.pop_front();
        }
        self.principals.recent.push_back((self.principals.changed, changed));
        self.principals.changed = kernel.applying_index.get();
        kernel.dirty.insert(RecordKey::AccessChanged(Alone));
        effects.access = true;
    }
}

fn refusal(refusal: access::Refusal) -> Refusal {
    match refusal {
        access::Refusal::Exists => Refusal::UserExists,
        access::Refusal::Unknown => Refusal::UserUnknown,
        access::Refusal::NoSuchRule => Refusal::RuleUnknown,
        access::Refusal::TooManyRules => Refusal::TooManyRules,
        of_role => Refusal::Role(of_role),
    }
}

impl Principals {
    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        require(self.names.len() == self.users.len(), "names of users", 0u32)?;
        for (id, user) in &self.users {
            require(self.names.get(&user.name) == Some(id), "name of user", *id)?;
        }
        self.roles.iter().try_for_each(|(id, role)| {
            let members = Vec::from_iter(role.members.iter().cloned());
            require(local_users(&members).all(|user| self.user(user).is_some()), "members of role", *id)
        })
    }
}
