//! A rule: which actions on a resource are allowed, or denied, to clients from where.

use std::fmt;
use std::net::IpAddr;

use crate::Illegal;
use crate::resource::{Resource, ResourceKind};
use crate::source::Source;

/// A set of actions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Actions(u8);

const NAMED: [(Actions, &str); 7] = [
    (Actions::PUB, "Pub"),
    (Actions::SUB, "Sub"),
    (Actions::CREATE, "Create"),
    (Actions::UPDATE, "Update"),
    (Actions::DELETE, "Delete"),
    (Actions::GET, "Get"),
    (Actions::LIST, "List"),
];

impl Actions {
    pub const NONE: Self = Self(0);
    pub const PUB: Self = Self(1);
    pub const SUB: Self = Self(2);
    pub const CREATE: Self = Self(4);
    pub const UPDATE: Self = Self(8);
    pub const DELETE: Self = Self(16);
    pub const GET: Self = Self(32);
    pub const LIST: Self = Self(64);
    pub const ALL: Self = Self(127);

    #[must_use]
    pub const fn or(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    /// The actions of the set, one at a time.
    pub fn each(self) -> impl Iterator<Item = Self> {
        NAMED.into_iter().map(|(action, _)| action).filter(move |action| self.meets(*action))
    }

    /// They have one in common.
    pub const fn meets(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }

    /// As it is stored.
    pub const fn bits(self) -> u8 {
        self.0
    }

    pub const fn from_bits(bits: u8) -> Option<Self> {
        if bits != 0 && bits & !Self::ALL.0 == 0 { Some(Self(bits)) } else { None }
    }

    pub fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, Illegal> {
        let mut actions = Self::NONE;
        for name in names {
            let named = NAMED.iter().find(|(_, known)| name.eq_ignore_ascii_case(known));
            actions = actions.or(match named {
                Some((action, _)) => *action,
                None if name.eq_ignore_ascii_case("All") => Self::ALL,
                None => {
                    let among = "it must be All, Pub, Sub, Create, Update, Delete, Get or List";
                    return Err(Illegal::new("action", name, among));
                }
            });
        }
        if actions == Self::NONE {
            return Err(Illegal::new("actions", "", "at least one is needed"));
        }
        Ok(actions)
    }

    pub fn names(self) -> Vec<&'static str> {
        if self == Self::ALL {
            return vec!["All"];
        }
        NAMED.iter().filter(|(action, _)| self.meets(*action)).map(|(_, name)| *name).collect()
    }
}

impl fmt::Display for Actions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(","))
    }
}

impl fmt::Debug for Actions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub resource: Resource,
    pub actions: Actions,
    /// Empty: from everywhere.
    pub sources: Vec<Source>,
    /// It denies otherwise.
    pub allows: bool,
    /// It was set below feature level 4, and keeps what it allowed: `Create` also changes what exists, and a Deny of
    /// subjects does not limit other protocols.
    pub is_legacy: bool,
}

impl Rule {
    /// Whether it speaks of one of these actions, by a client from there. Where a client comes from is unknown
    /// only of a node's own doing.
    pub fn fits(&self, actions: Actions, from: Option<IpAddr>) -> bool {
        self.actions.meets(actions)
            && (self.sources.is_empty()
                || from.is_some_and(|from| self.sources.iter().any(|source| source.has(from))))
    }

    /// Whether it denies subjects in a way that also limits the use of their topics by other protocols.
    pub fn limits_topics(&self) -> bool {
        !self.allows && !self.is_legacy && self.resource.kind == Some(ResourceKind::Subject)
    }

    pub const fn creates_without_updating(&self) -> bool {
        self.allows && self.actions.meets(Actions::CREATE) && !self.actions.meets(Actions::UPDATE)
    }

    pub const fn decision(&self) -> &'static str {
        if self.allows { "Allow" } else { "Deny" }
    }
}

/// Reads `Allow` and `Deny`.
pub fn parse_decision(text: &str) -> Result<bool, Illegal> {
    match text {
        _ if text.eq_ignore_ascii_case("Allow") => Ok(true),
        _ if text.eq_ignore_ascii_case("Deny") => Ok(false),
        _ => Err(Illegal::new("decision", text, "it must be Allow or Deny")),
    }
}

/// `Topic:ord* Pub,Sub Allow from 10.1.0.0/16`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.resource, self.actions, self.decision())?;
        for (at, source) in self.sources.iter().enumerate() {
            write!(f, "{}{source}", if at == 0 { " from " } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_read_as_they_are_written() {
        for names in [vec!["Pub"], vec!["Sub", "Get"], vec!["All"]] {
            assert_eq!(Actions::parse(names.clone()).expect("known").names(), names);
        }
        assert_eq!(Actions::parse(["pub", "ALL"]).expect("any case"), Actions::ALL);
        assert!(Actions::parse(["Any"]).is_err(), "RocketMQ refuses it in a rule");
        assert!(Actions::parse([]).is_err());
        assert_eq!(Actions::from_bits(0), None);
        assert_eq!(Actions::from_bits(128), None);
    }
}
