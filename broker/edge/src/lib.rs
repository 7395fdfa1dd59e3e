//! The protocol-neutral API of a node: it takes a request to the leader of the right broker group.
//!
//! A front checks what its client sent, builds a type of [`request`], calls a part of [`Edge`], and encodes the
//! response. Nothing here is durable, so a restarted edge serves at once.
//!
//! A layer imports only the rows above it, which `common/types/tests/layers.rs` enforces.
//!
//! | Layer | Handle | State |
//! |---|---|---|
//! | [`request`] | | none |
//! | [`policy`] | `Guard`, `Quotas` | users, token buckets |
//! | [`routing`] | `Router` | leaders, connections to other nodes |
//! | [`metadata`], [`sessions`] | `Metadata`, `Clients` | cached topics; the clients of this node |
//! | [`produce`], [`consume`] | `Producer`, `Consumer` | sends in flight; the budget of unread responses |
//! | [`kafka`], [`mqtt`] | `Kafka`, `Mqtt`, `Devices` | MQTT connections |

pub mod consume;
mod edge;
#[doc(hidden)]
pub mod fuzzing;
pub mod kafka;
pub mod metadata;
pub mod mqtt;
pub mod policy;
pub mod produce;
pub mod request;
pub mod routing;
pub mod sessions;

pub use edge::Edge;
