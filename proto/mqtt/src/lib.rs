//! The packets of MQTT 3.1.1 and 5, in both directions and without I/O.
//!
//! [`decode`] enforces the rules that a packet shows by itself, and each error has the reason code for the peer.
//! It allocates only for bytes that have arrived, and a payload is a slice of the input. Topic names and filters are
//! only checked to be MQTT strings; their syntax is in [`ledgermq_common::subjects`].
//!
//! | Module | Contents |
//! |---|---|
//! | `packet` | the 15 packet types |
//! | `property` | the table of MQTT 5 properties, and the packets that may have each |
//! | `reason` | reason codes |
//! | `decode`, `encode`, `wire` | the bytes |

#![cfg_attr(not(test), deny(clippy::indexing_slicing))]

mod decode;
mod encode;
mod packet;
mod property;
mod reason;
mod wire;

pub use decode::{DecodeError, ITEMS_MAX, decode};
pub use ledgermq_common::devices::Qos;
pub use packet::{
    Ack, ConnAck, Connect, Filter, Notice, Packet, Publish, RetainHandling, SubAck, Subscribe, Unsubscribe,
    Version, Will,
};
pub use property::Property;
pub use reason::Reason;

#[cfg(test)]
mod tests;
