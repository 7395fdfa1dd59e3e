//! The results of the commands of sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::devices::{NotStored, Subscription};

use super::sessions::DeviceSession;

/// What a command about devices did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceAnswer {
    Connected {
        session: Arc<DeviceSession>,
        /// The connection that this entry ended.
        replaced: Option<Arc<DeviceSession>>,
    },
    Published {
        /// How many messages the first request with this sequence number had.
        messages: u32,
        not_stored: BTreeMap<u32, NotStored>,
        /// The records that this entry stored, by their index in the command.
        stored: Vec<usize>,
    },
    Subscribed {
        /// The added ones that the session has now.
        subscriptions: Vec<Subscription>,
        as_of: u64,
    },
    /// The epochs of the reports that were ignored because their connections have ended.
    Reported(Vec<u64>),
    /// The sessions whose connections this entry ended, as they were before.
    Disconnected(Vec<Arc<DeviceSession>>),
    /// The records that this entry stored, by their index in the command.
    WillsPublished(Vec<usize>),
    /// Whether there was something to do.
    Changed(bool),
    /// The epoch is not that of a connected session. Nothing changed, as with the answers below.
    Fenced,
    /// The leader looked at another will, or the edge at other bindings.
    Stale,
    OfAnotherUser,
    /// A limit on sessions or streams is reached.
    Full,
}
