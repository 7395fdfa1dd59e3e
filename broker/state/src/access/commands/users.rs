//! Commands of users, and of what administrators did.
//!
//! | Kind | Body |
//! |---|---|
//! | `ChangeAccess` | action, user text, change |
//! | `ChangeRole` | action, role text, role change |
//! | `NoteDeed` | action |
//!
//! | Part | Bytes |
//! |---|---|
//! | action | who did it text, from where text, what it was text; the leader's words, which stay as they are |
//! | change | u8 and by that: 1 create (type u8, status u8, secret), 2 update (each of them or 0, the secret as a list of none or one), 3 delete, 4 set rules (policy u8, rules), 5 delete rules (policy u8, list of resources) |
//! | role change | u8 and by that: 1 create, 2 delete, 3 set rules (list), 4 delete rules (list of resources), 5 grant and 6 revoke (list of texts) |
//! | rule | resource text, actions u8 as bits, list of addresses as texts, flags u8 (1 allows; 2 not legacy, from feature level 4) |
//!
//! Types, statuses, policies and actions have the numbers of `ledgermq_access`.

use bytes::{BufMut as _, BytesMut};
use ledgermq_access::{
    Actions, Change, PolicyKind, Resource, Role, RoleChange, Rule, Source, User, UserKind, UserStatus,
};

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField, put_text};

/// Something that an administrator did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditedAction {
    /// The principal; empty without authentication.
    pub by: String,
    pub from: String,
    pub what: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeAccess {
    pub action: AuditedAction,
    pub user: String,
    pub change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRole {
    pub action: AuditedAction,
    pub role: String,
    pub change: RoleChange,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteDeed {
    pub action: AuditedAction,
}

encoded_fields!(AuditedAction { by, from, what });
encoded_fields!(ChangeAccess { action, user, change });
encoded_fields!(ChangeRole { action, role, change });
encoded_fields!(Role { name, rules, members });
encoded_fields!(NoteDeed { action });
encoded_fields!(User { name, kind, status, secret, custom, default });

macro_rules! numbers {
    ($($name:ident)*) => {$(
        impl Encoded for $name {
            fn put(&self, out: &mut BytesMut) {
                out.put_u8(self.number());
            }

            fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                Self::from_number(reader.u8(field)?).ok_or_else(|| reader.malformed(field))
            }
        }
    )*};
}

numbers! { UserKind UserStatus PolicyKind }

macro_rules! texts {
    ($($name:ident)*) => {$(
        impl Encoded for $name {
            fn put(&self, out: &mut BytesMut) {
                put_text(out, &self.to_string());
            }

            fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                Self::parse(&reader.text(field)?).map_err(|_| reader.malformed(field))
            }
        }
    )*};
}

texts! { Resource Source }

impl Encoded for Actions {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.bits());
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Self::from_bits(reader.u8(field)?).ok_or_else(|| reader.malformed(field))
    }
}

const ALLOWS: u8 = 1;
const NOT_LEGACY: u8 = 2;

impl Encoded for Rule {
    fn put(&self, out: &mut BytesMut) {
        self.resource.put(out);
        self.actions.put(out);
        self.sources.put(out);
        out.put_u8(if self.allows { ALLOWS } else { 0 } | if self.is_legacy { 0 } else { NOT_LEGACY });
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let (resource, actions) = (Encoded::read(reader, "resource")?, Encoded::read(reader, "actions")?);
        let (sources, flags) = (Encoded::read(reader, "sources")?, reader.u8("flags")?);
        if flags & !(ALLOWS | NOT_LEGACY) != 0 {
            return Err(reader.malformed("flags"));
        }
        Ok(Self {
            resource,
            actions,
            sources,
            allows: flags & ALLOWS != 0,
            is_legacy: flags & NOT_LEGACY == 0,
        })
    }
}

impl Encoded for Change {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Create { kind, status, secret } => {
                out.put_u8(1);
                kind.put(out);
                status.put(out);
                secret.put(out);
            }
            Self::Update { kind, status, secret } => {
                out.put_u8(2);
                out.put_u8(kind.map_or(0, UserKind::number));
                out.put_u8(status.map_or(0, UserStatus::number));
                Vec::from_iter(secret.clone()).put(out);
            }
            Self::Delete => out.put_u8(3),
            Self::SetRules { policy, rules } => {
                out.put_u8(4);
                policy.put(out);
                rules.put(out);
            }
            Self::DeleteRules { policy, resources } => {
                out.put_u8(5);
                policy.put(out);
                resources.put(out);
            }
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(match reader.u8(field)? {
            1 => Self::Create {
                kind: Encoded::read(reader, "user type")?,
                status: Encoded::read(reader, "user status")?,
                secret: Encoded::read(reader, "secret")?,
            },
            2 => {
                let (kind, status) = (reader.u8("user type")?, reader.u8("user status")?);
                let mut secrets: Vec<Vec<u8>> = Encoded::read(reader, "secret")?;
                let secret = secrets.pop();
                if (kind != 0 && UserKind::from_number(kind).is_none())
                    || (status != 0 && UserStatus::from_number(status).is_none())
                    || !secrets.is_empty()
                {
                    return Err(reader.malformed(field));
                }
                Self::Update {
                    kind: UserKind::from_number(kind),
                    status: UserStatus::from_number(status),
                    secret,
                }
            }
            3 => Self::Delete,
            4 => Self::SetRules {
                policy: Encoded::read(reader, "policy")?,
                rules: Encoded::read(reader, "rules")?,
            },
            5 => Self::DeleteRules {
                policy: Encoded::read(reader, "policy")?,
                resources: Encoded::read(reader, "resources")?,
            },
            _ => return Err(reader.malformed(field)),
        })
    }
}

impl Encoded for RoleChange {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(match self {
            Self::Create => 1,
            Self::Delete => 2,
            Self::SetRules(_) => 3,
            Self::DeleteRules(_) => 4,
            Self::Grant(_) => 5,
            Self::Revoke(_) => 6,
        });
        match self {
            Self::Create | Self::Delete => {}
            Self::SetRules(rules) => rules.put(out),
            Self::DeleteRules(resources) => resources.put(out),
            Self::Grant(members) | Self::Revoke(members) => members.put(out),
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok(match reader.u8(field)? {
            1 => Self::Create,
            2 => Self::Delete,
            3 => Self::SetRules(Encoded::read(reader, "rules")?),
            4 => Self::DeleteRules(Encoded::read(reader, "resources")?),
            5 => Self::Grant(Encoded::read(reader, "members")?),
            6 => Self::Revoke(Encoded::read(reader, "members")?),
            _ => return Err(reader.malformed(field)),
        })
    }
}
