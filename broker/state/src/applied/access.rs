//! Users with their rules, and what administrators did.
//!
//! The whole cluster has them once, in the state of one broker group (`broker/edge/src/policy/users/mod.rs` says which); in all
//! others this part stays empty.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `AccessUser` | `a` 1, number u32 | name, type, status, sealed secret, rules of both policies |
//! | `AccessChanged` | `a` 2 | log index of the last change: who knows it knows all users |
//! | `Audited` | `a` 3, number u64 | log time, deed, and the user before and after where it was about one; without secrets |
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | users | [`USERS_MAX`](ledgermq_common::limits::USERS_MAX) | refused |
//! | deeds | [`DEEDS_MAX`], and [`DEEDS_BYTES_MAX`] | the oldest goes |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_access::{self as access, User};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features;
use ledgermq_common::limits::USERS_MAX;

use super::Applied;
use super::apply::Effects;
use crate::answer::{Answer, Refusal};
use crate::command::wire::{FieldReader, MalformedField};
use crate::command::{ChangeAccess, Deed, NoteDeed};
use crate::encoded::Encoded;
use crate::records::{Alone, RecordKey, alone, in_map};

pub(crate) const DEEDS_MAX: usize = 10_000;
pub(crate) const DEEDS_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) users: BTreeMap<u32, Arc<User>>,
    names: BTreeMap<String, u32>,
    /// Log index of the last change; 0 before the first.
    pub(crate) changed: u64,
    pub(crate) deeds: BTreeMap<u64, Arc<Audited>>,
    /// Of all deeds as they are stored.
    deeds_bytes: usize,
}

/// What an administrator did, as it is remembered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audited {
    pub at: UnixMillis,
    pub deed: Deed,
    pub before: Option<Arc<User>>,
    pub after: Option<Arc<User>>,
}

impl Encoded for Audited {
    fn put(&self, out: &mut BytesMut) {
        self.at.put(out);
        self.deed.put(out);
        for user in [&self.before, &self.after] {
            Vec::from_iter(user.clone()).put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let (at, deed) = (Encoded::read(reader, "at")?, Encoded::read(reader, "deed")?);
        let mut user = |field| Vec::<Arc<User>>::read(reader, field).map(|mut users| users.pop());
        Ok(Self { at, deed, before: user("before")?, after: user("after")? })
    }
}

impl Access {
    pub(crate) fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(self.names.get(name)?)
    }

    fn load_user(&mut self, id: u32, user: Arc<User>) {
        self.names.insert(user.name.clone(), id);
        self.users.insert(id, user);
    }

    fn load_deed(&mut self, number: u64, audited: Arc<Audited>) {
        self.deeds_bytes += stored_bytes(&audited);
        self.deeds.insert(number, audited);
    }
}

fn stored_bytes(audited: &Audited) -> usize {
    let mut stored = BytesMut::new();
    audited.put(&mut stored);
    stored.len()
}

in_map! { AccessUser: b"a\x01", u32 => Arc<User>, access.users, |applied, id, user| applied.access.load_user(id, user) }
alone! { AccessChanged: b"a\x02", u64, access.changed }
in_map! { Audited: b"a\x03", u64 => Arc<Audited>, access.deeds, |applied, number, audited| {
    applied.access.load_deed(number, audited);
} }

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

    pub(super) fn note_deed(&mut self, command: NoteDeed) -> Answer {
        self.remember(Audited { at: self.scalars.now, deed: command.deed, before: None, after: None });
        Answer::Noted
    }

    fn remember(&mut self, audited: Audited) {
        let number = self.access.deeds.last_key_value().map_or(1, |(number, _)| number + 1);
        self.access.load_deed(number, Arc::new(audited));
        self.dirty.insert(RecordKey::Audited(number));
        while self.access.deeds.len() > DEEDS_MAX
            || (self.access.deeds_bytes > DEEDS_BYTES_MAX && self.access.deeds.len() > 1)
        {
            let Some((number, oldest)) = self.access.deeds.pop_first() else { break };
            self.access.deeds_bytes -= stored_bytes(&oldest);
            self.dirty.insert(RecordKey::Audited(number));
        }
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
