//! The events of the audit log, and the hash chain that links them (ADR 0087).
//!
//! An event is one line of JSON. Its `previous` is the SHA-256 of the line before it, so the hash of one line vouches
//! for all earlier ones. Lines are hashed and passed on as they are stored, and never encoded again.
//!
//! An export has consecutive events, and a [`Trailer`] as its last line.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};

use crate::audit::{AuditEvent, Change, Fields, json};

/// Of a line. An event about a user with many rules keeps only the rules that differ, or none.
pub const LINE_BYTES_MAX: usize = 1024 * 1024;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A change is about to begin.
    Intent,
    #[default]
    Change,
    SignIn,
    Denial,
    /// Messages were read without consuming them.
    Inspection,
    /// The broker group was restored or recovered, so it may have had other events from this number on.
    Recovery,
    /// Of a newer release.
    #[serde(other)]
    Other,
}

impl Kind {
    pub const NAMES: [&str; 7] = ["intent", "change", "sign-in", "denial", "inspection", "recovery", "other"];

    /// Also the tag of the message.
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Success,
    Failure,
    #[serde(other)]
    Unknown,
}

impl Outcome {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Unknown => "unknown",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub number: u64,
    /// 0 until the leader sets it.
    pub at_ms: u64,
    pub kind: Kind,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,
    pub by: String,
    pub from: String,
    pub action: String,
    pub resource: String,
    pub parameters: Fields,
    /// `None` in a change: the settings could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<BTreeMap<String, Change>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<User>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<User>,
    /// The event as free text, for changes of users and for the events of early releases.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub text: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Of an intent and its outcome: random, and exact as a JSON number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_id: Option<u64>,
    /// The number of the event that announced this change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub intent: Option<u64>,
    /// How often it happened from `at_ms` to `until_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// Empty in the first event.
    pub previous: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub username: String,
    pub user_type: String,
    pub user_status: String,
    pub acl: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub policy_type: String,
    pub resource: String,
    pub actions: Vec<String>,
    pub source_ips: Vec<String>,
    pub decision: String,
}

impl Event {
    pub fn new(kind: Kind, details: AuditEvent) -> Self {
        let AuditEvent { action, resource, parameters, changes, truncated } = details.bounded();
        let changes = changes.filter(|_| kind == Kind::Change);
        Self { kind, action, resource, parameters, changes, truncated, ..Self::default() }
    }

    pub fn parse(line: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(line)
    }

    pub fn details(&self) -> AuditEvent {
        AuditEvent {
            action: self.action.clone(),
            resource: self.resource.clone(),
            parameters: self.parameters.clone(),
            changes: self.changes.clone().or_else(|| (self.kind != Kind::Change).then(BTreeMap::new)),
            truncated: self.truncated,
        }
    }

    pub fn to_line(&self) -> String {
        serde_json::to_string(self).expect("all keys are text")
    }

    fn into_bounded_line(mut self) -> String {
        for keeps_differences in [true, false] {
            let line = self.to_line();
            if line.len() <= LINE_BYTES_MAX {
                return line;
            }
            let [before, after] = [&self.before, &self.after]
                .map(|user| user.as_ref().map(|of| of.acl.clone()).unwrap_or_default());
            for user in [&mut self.before, &mut self.after].into_iter().flatten() {
                user.acl.retain(|rule| keeps_differences && !(before.contains(rule) && after.contains(rule)));
            }
            self.truncated = true;
        }
        self.to_line()
    }
}

/// What happened, without the time and the user.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.as_str() {
            "" => self.details().fmt(f)?,
            text => f.write_str(text)?,
        }
        if !self.reason.is_empty() {
            write!(f, ": {}", self.reason)?;
        }
        self.count.filter(|count| *count > 1).map_or(Ok(()), |count| write!(f, " ({count} times)"))
    }
}

/// SHA-256, in lower-case hex digits.
pub fn hash_of(line: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, line);
    digest.as_ref().iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("a string grows");
        hex
    })
}

/// Consecutive events. There are none yet while `first` equals `next`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chain {
    pub first: u64,
    pub next: u64,
    /// Of the event before `next`.
    pub hash: String,
}

impl Chain {
    /// Numbers and links the event, and returns its line.
    pub fn append(&mut self, event: Event) -> String {
        let line = Event { number: self.next, previous: self.hash.clone(), ..event }.into_bounded_line();
        (self.next, self.hash) = (self.next + 1, hash_of(line.as_bytes()));
        line
    }

    /// Accepts the line of the next event. Any event may be the first.
    pub fn verify(&mut self, line: &[u8]) -> Result<(), Broken> {
        #[derive(Deserialize)]
        struct Link {
            number: u64,
            previous: String,
        }
        let Link { number, previous } =
            serde_json::from_slice(line).map_err(|error| Broken::NoEvent(error.to_string()))?;
        if self.first == self.next {
            self.first = number;
        } else if number > self.next {
            return Err(Broken::Missing { from: self.next, to: number - 1 });
        } else if number < self.next {
            return Err(Broken::OutOfOrder { number, expected: self.next });
        } else if previous != self.hash {
            return Err(Broken::Altered { number: number - 1 });
        }
        (self.next, self.hash) = (number.saturating_add(1), hash_of(line));
        Ok(())
    }

    pub fn trailer(&self) -> Trailer {
        Trailer { first: self.first, last: self.next.saturating_sub(1), sha256: self.hash.clone() }
    }

    /// Checks that these are all the events that were exported.
    pub fn verify_trailer(&self, trailer: &Trailer) -> Result<(), Broken> {
        let found = self.trailer();
        if self.first == self.next {
            Err(Broken::Missing { from: trailer.first, to: trailer.last })
        } else if found.first > trailer.first {
            Err(Broken::Missing { from: trailer.first, to: found.first - 1 })
        } else if found.last < trailer.last {
            Err(Broken::Missing { from: self.next, to: trailer.last })
        } else if found != *trailer {
            Err(Broken::Trailer { last: found.last })
        } else {
            Ok(())
        }
    }
}

/// The last line of an export: `{"export":{"first":1,"last":9,"sha256":"…"}}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trailer {
    pub first: u64,
    pub last: u64,
    /// Of the last event.
    pub sha256: String,
}

impl Trailer {
    pub fn to_line(&self) -> String {
        json!({ "export": self }).to_string()
    }

    pub fn parse(line: &[u8]) -> Option<Self> {
        let line = Some(line).filter(|line| line.starts_with(br#"{"export":"#))?;
        serde_json::from_slice::<BTreeMap<String, Self>>(line).ok()?.remove("export")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    #[error("it is not an audit event: {0}")]
    NoEvent(String),
    #[error("{}", if from == to { format!("event {from} is missing") } else { format!("events {from} to {to} are missing") })]
    Missing { from: u64, to: u64 },
    #[error("event {number} is repeated or out of order; event {expected} was expected")]
    OutOfOrder { number: u64, expected: u64 },
    #[error("event {number} was altered, or the hash that the next event has of it")]
    Altered { number: u64 },
    #[error("there are two different events {number}, and no restore or recovery explains that")]
    Twice { number: u64 },
    #[error("event {last} or the trailer was altered, or events were added")]
    Trailer { last: u64 },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify(lines: &[String], trailer: &Trailer) -> Result<(), Broken> {
        let mut chain = Chain::default();
        lines.iter().try_for_each(|line| chain.verify(line.as_bytes()))?;
        chain.verify_trailer(trailer)
    }

    #[test]
    fn every_changed_byte_and_every_missing_or_moved_event_is_detected() {
        let mut chain = Chain { first: 7, next: 7, hash: String::new() };
        let event = || Event::new(Kind::SignIn, AuditEvent::new("sign in", "User:a\n", Fields::new()));
        let lines: Vec<String> = (0..4).map(|_| chain.append(event())).collect();
        let trailer = Trailer::parse(chain.trailer().to_line().as_bytes()).expect("a trailer");
        assert_eq!(verify(&lines, &trailer), Ok(()));
        for (index, number) in (0..lines.len()).zip(7..) {
            for at in 0..lines[index].len() {
                let (mut altered, mut bytes) = (lines.clone(), lines[index].clone().into_bytes());
                bytes[at] ^= 1;
                altered[index] = String::from_utf8(bytes).expect("ASCII");
                assert!(verify(&altered, &trailer).is_err(), "{}", altered[index]);
            }
            let mut fewer = lines.clone();
            let removed = fewer.remove(index);
            assert_eq!(verify(&fewer, &trailer), Err(Broken::Missing { from: number, to: number }));
            fewer.insert((index + 1) % lines.len(), removed);
            assert!(verify(&fewer, &trailer).is_err());
        }
        assert_eq!(verify(&[], &trailer), Err(Broken::Missing { from: 7, to: 10 }));
    }

    #[test]
    fn an_oversized_user_keeps_the_rules_that_changed() {
        let rule = |number: usize| Rule {
            policy_type: "Custom".to_owned(),
            resource: format!("Topic:{number}"),
            actions: Vec::new(),
            source_ips: vec!["10.0.0.1".to_owned(); 100],
            decision: "Allow".to_owned(),
        };
        let user = |rules: usize| User {
            username: "a".to_owned(),
            user_type: "Normal".to_owned(),
            user_status: "enable".to_owned(),
            acl: (0..rules).map(rule).collect(),
        };
        let event = Event { before: Some(user(999)), after: Some(user(1_000)), ..Event::default() };
        let stored = Event::parse(Chain::default().append(event).as_bytes()).expect("an event");
        assert!(stored.truncated);
        assert_eq!(stored.after.expect("a user").acl, [rule(999)]);
    }
}
