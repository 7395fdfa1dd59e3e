//! Users with their rules.
//!
//! The whole cluster has them once, in the state of one broker group (`broker/edge/src/policy/users/mod.rs` says which); in all
//! others this part stays empty.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AccessUser` | `a` 1, number u32 | name, type, status, sealed secret, rules of both policies |
//! | `AccessChanged` | `a` 2 | log index of the last change: who knows it knows all users |
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | users | [`USERS_MAX`](ledgermq_common::limits::USERS_MAX) | refused |

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_access::{self as access, User};
use ledgermq_common::features;
use ledgermq_common::limits::USERS_MAX;

use super::Applied;
use super::apply::Effects;
use super::audit_log::Audited;
use crate::answer::{Answer, Refusal};
use crate::command::ChangeAccess;
use crate::records::{Alone, RecordKey, alone, in_map};

#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) users: BTreeMap<u32, Arc<User>>,
    names: BTreeMap<String, u32>,
    /// Log index of the last change; 0 before the first.
    pub(crate) changed: u64,
}

impl Access {
    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(self.names.get(name)?)
    }

    fn load_user(&mut self, id: u32, user: Arc<User>) {
        self.names.insert(user.name.clone(), id);
        self.users.insert(id, user);
    }
}

in_map! { AccessUser: b"a\x01", u32 => Arc<User>, access.users, |applied, id, user| applied.access.load_user(id, user) }
alone! { AccessChanged: b"a\x02", u64, access.changed }

impl Applied {
    pub(super) fn change_access(
        &mut self,
        command: ChangeAccess,
        effects: &mut Effects,
    ) -> Result<Answer, Refusal> {
        let ChangeAccess { deed, user: name, change } = command;
        let id = self.access.names.get(&name).copied();
        let before = id.and_then(|id| self.access.users.get(&id)).cloned();
        if before.is_none() && self.access.users.len() >= USERS_MAX {
            return Err(Refusal::TooManyUsers);
        }
        let after = change.made_to(&name, before.as_deref()).map_err(refusal)?.map(Arc::new);
        let last = self.access.users.last_key_value().map_or(0, |(id, _)| *id);
        let id = id.unwrap_or(last + 1);
        match &after {
            Some(user) => self.access.load_user(id, Arc::clone(user)),
            None => {
                self.access.users.remove(&id);
                self.access.names.remove(&name);
            }
        }
        self.dirty.insert(RecordKey::AccessUser(id));
        self.note_access_change(effects);
        let without_secret = |user: Option<Arc<User>>| {
            user.map(|user| Arc::new(User { secret: Vec::new(), ..Arc::unwrap_or_clone(user) }))
        };
        let (before, after) = (without_secret(before), without_secret(after));
        self.remember(Audited { at: self.scalars.now, deed, before, after });
        Ok(Answer::Noted)
    }

    /// Deny rules for subjects apply to the bound topics, so nodes must load both again.
    pub(super) fn note_binding_change(&mut self, effects: &mut Effects) {
        if self.feature_level() >= features::STRICT_RULES && !self.access.users.is_empty() {
            self.note_access_change(effects);
        }
    }

    fn note_access_change(&mut self, effects: &mut Effects) {
        self.access.changed = self.applying_index.get();
        self.dirty.insert(RecordKey::AccessChanged(Alone));
        effects.access = true;
    }
}

fn refusal(refusal: access::Refusal) -> Refusal {
    match refusal {
        access::Refusal::Exists => Refusal::UserExists,
        access::Refusal::Unknown => Refusal::UserUnknown,
        access::Refusal::NoSuchRule => Refusal::RuleUnknown,
        access::Refusal::TooManyRules => Refusal::TooManyRules,
    }
}
