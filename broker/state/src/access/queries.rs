//! What a leader asks about users and roles ([`access`](crate::access::users)).

use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_access::{Role, User};

use super::HasAccess;
use super::users::Named;
use crate::kernel::state::State;

/// A user or role by its name; `None` if it has been deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    User(String, Option<Arc<User>>),
    Role(String, Option<Arc<Role>>),
}

impl<S: HasAccess> State<S> {
    /// Log index of the last change of users; 0 before the first.
    pub fn access_changed(&self) -> u64 {
        self.applied_state().access().principals.changed
    }

    /// All users, and the change that made them so.
    pub fn users(&self) -> (u64, Vec<Arc<User>>) {
        let applied = self.applied_state();
        (applied.access().principals.changed, applied.access().principals.users.values().cloned().collect())
    }

    pub fn roles(&self) -> Vec<Arc<Role>> {
        self.applied_state().access().principals.roles.values().cloned().collect()
    }

    /// Returns the last change, `true`, and what has changed since `known`. If this replica does not remember that, it
    /// returns `false` and all users and roles.
    pub fn access_since(&self, known: Option<u64>) -> (u64, bool, Vec<Principal>) {
        let applied = self.applied_state();
        let access = &applied.access().principals;
        let Some(first) = access.recent.iter().rposition(|(before, _)| Some(*before) == known) else {
            let users =
                access.users.values().map(|user| Principal::User(user.name.clone(), Some(Arc::clone(user))));
            let roles =
                access.roles.values().map(|role| Principal::Role(role.name.clone(), Some(Arc::clone(role))));
            return (access.changed, false, users.chain(roles).collect());
        };
        let names: BTreeSet<&Named> = access.recent.range(first..).flat_map(|(_, names)| names).collect();
        let changed = names.into_iter().map(|named| match named {
            Named::User(name) => Principal::User(name.clone(), access.user(name).cloned()),
            Named::Role(name) => {
                Principal::Role(name.clone(), access.role(name).map(|(_, role)| Arc::clone(role)))
            }
        });
        (access.changed, true, changed.collect())
    }

    pub fn user(&self, name: &str) -> Option<Arc<User>> {
        self.applied_state().access().principals.user(name).cloned()
    }
}
