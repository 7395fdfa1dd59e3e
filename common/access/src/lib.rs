//! Who may do what: users, their rules, and how a request shows whose it is.
//!
//! The words and their meaning are those of RocketMQ's ACL 2.0, so that its tools and manuals hold here. Nothing
//! in this crate does I/O or knows of nodes: it judges what it is given.
//!
//! ```text
//! a client's request ─► Credential (signature, password or token) ─► Users::authenticate ─► its user
//! what it wants ─► Need (Pub on Topic:orders) ─► Users::judge ─► allowed or not, and by which rule
//! ```
//!
//! | Module | What lives there |
//! |---|---|
//! | [`user`] | a user with its rules, as it is stored |
//! | [`principal`], [`role`] | who makes a request, and the rules that several of them share |
//! | [`rule`], [`resource`], [`source`] | what a rule says, for what, and for whom |
//! | [`subject`] | rules for the subjects of devices |
//! | [`change`] | what administrators do to a user |
//! | [`effect`] | the changes that a leader rejects for what they would do |
//! | [`users`] | all of them, made ready to judge requests |
//! | [`credential`] | what a client presents: a signature, a password or a token |
//! | [`token`], [`session`] | bearer tokens that every node can verify |
//! | [`scram`] | the exchange by which a client proves its secret without sending it |
//! | [`signature`] | how gRPC and remoting clients sign |
//! | [`sealed`] | secrets as they are stored |
//!
//! # Which rule decides
//!
//! A super user may do everything. For others the rule decides that comes first here, among those that fit the
//! resource, one of the wanted actions and the client's address:
//!
//! | Order | |
//! |---|---|
//! | 1 | policy `Custom` and the principal's roles; `Default` only where nothing of them fits |
//! | 2 | the literal name; then the longest prefix; then every name of the type (`Topic:*`); then `*` |
//!
//! A policy or a role has one rule for each resource, so no two of its rules are equal in this order. If `Custom` and
//! the roles disagree, a Deny wins. If no rule fits, the answer is no.

pub mod change;
pub mod credential;
pub mod effect;
pub mod principal;
pub mod resource;
pub mod role;
pub mod rule;
mod rule_index;
pub mod scram;
pub mod sealed;
pub mod session;
pub mod signature;
pub mod source;
pub mod subject;
pub mod token;
pub mod user;
pub mod users;

pub use change::{Change, Refusal};
pub use credential::{Credential, Malformed, Password, Presented};
pub use principal::{Identity, Principal};
pub use resource::{Area, Pattern, Resource, ResourceKind};
pub use role::{Role, RoleChange};
pub use rule::{Actions, Rule};
pub use sealed::{KeyError, Keys};
pub use signature::Claim;
pub use source::Source;
pub use subject::SubjectNeed;
pub use token::Token;
pub use user::{PolicyKind, User, UserKind, UserStatus, check_name, check_secret};
pub use users::{AUDIT_TOPIC, Denied, Holder, Judgement, Need, Users};

/// A text that is none of what it should be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} is \"{}\": {reason}", excerpt(value))]
pub struct Illegal {
    pub field: &'static str,
    pub value: String,
    pub reason: &'static str,
}

impl Illegal {
    pub(crate) fn new(field: &'static str, value: &str, reason: &'static str) -> Self {
        Self { field, value: value.to_owned(), reason }
    }
}

/// Enough of a text to know it by.
fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 64;
    match text.char_indices().nth(CHARS_MAX) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

/// Names with a number that is stored and never changes; texts are read in any case.
macro_rules! names {
    ($(#[$about:meta])* $name:ident, $field:literal, $among:literal {
        $($(#[$note:meta])* $number:literal $variant:ident $text:literal,)*
    }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name {
            $($(#[$note])* $variant = $number,)*
        }

        impl $name {
            pub const fn number(self) -> u8 {
                self as u8
            }

            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// As RocketMQ writes it.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            pub fn parse(text: &str) -> Result<Self, $crate::Illegal> {
                $(if text.eq_ignore_ascii_case($text) {
                    return Ok(Self::$variant);
                })*
                Err($crate::Illegal::new($field, text, $among))
            }
        }
    };
}
pub(crate) use names;
