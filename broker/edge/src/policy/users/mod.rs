//! Authentication and authorization.
//!
//! The users and roles are stored once, in the state of the broker group with the lowest id, their *home*. Every
//! node that checks access keeps a copy and decides by it alone, so no request waits for another node.
//!
//! ```text
//! ledgermq admin ─► leader of the home ─► its log ─► the long poll of each node returns ─► its Guard
//! client ─► front (Credential, Intent) ─► Router::call (authorizes the request) ─► leader (authorizes it again)
//! ```
//!
//! | Module | Content |
//! |---|---|
//! | [`intent`] | the permission table: neutral operations and what each requires |
//! | `needs` | the intent of each request to a broker group |
//! | [`guard`] | the checks, and what `access.mode` makes of a failed one |
//! | `activity`, `inspections` | sign-ins, denials and inspections of messages, merged for the audit log |
//! | `password_attempts` | the rate limit on wrong passwords |
//! | `deny_rules` | Deny rules applied to the resources that a response contains |
//! | [`settings`] | what the configurations of brokers and nameservers share |
//! | [`wire`] | users as protobuf, between nodes and for administrators |
//!
//! | Event | Result |
//! |---|---|
//! | a user or role changes | the long poll of each node returns that one, and the node applies it |
//! | a forwarded request was admitted by a newer copy than the leader's | the leader waits for that copy |
//! | the home has no leader, or is unreachable | the last copy stays in force until it is stale; then the node warns or refuses |
//! | a node has just started and has no copy | requests are held, as in an election |
//! | a user loses the permission for a long poll in flight | the poll ends with UNAUTHORIZED |
//! | a user is disabled or deleted, or gets another password | its connections and streams end |
//! | a token expires or loses its key, or an external principal loses its last role | the same |

pub(crate) mod activity;
pub(crate) mod deny_rules;
pub mod guard;
pub(crate) mod inspections;
pub mod intent;
mod needs;
mod password_attempts;
pub mod settings;
pub mod wire;

pub use self::guard::Guard;
pub use self::intent::Intent;
pub use self::needs::{changes_audit_topic, read_only_audit_topic};
