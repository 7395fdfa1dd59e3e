//! The results of the commands of sessions. Only the first variant of each has changed something.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::devices::{NotStored, Subscription};

use super::sessions::DeviceSession;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectOutcome {
    Connected {
        session: Arc<DeviceSession>,
        /// The connection that this entry ended.
        replaced: Option<Arc<DeviceSession>>,
    },
    /// The same node has made a later connection, or has ended this one.
    Fenced,
    /// The leader looked at another will.
    Stale,
    OfAnotherUser,
    /// The sessions have reached their limit of memory.
    Full,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublishOutcome {
    Published {
        /// How many messages the first request with this sequence number had.
        messages: u32,
        not_stored: BTreeMap<u32, NotStored>,
        /// The records that this entry stored, by their index in the command.
        stored: Vec<usize>,
    },
    /// The epoch is not that of a connected session.
    Fenced,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubscribeOutcome {
    Subscribed {
        /// The added ones that the session has now.
        subscriptions: Vec<Subscription>,
        as_of: u64,
    },
    /// The epoch is not that of a connected session.
    Fenced,
    /// The edge looked at other bindings.
    Stale,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindOutcome {
    /// Whether there was something to do.
    Changed(bool),
    /// A limit on streams is reached.
    Full,
}
