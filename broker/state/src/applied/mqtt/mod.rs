//! Device sessions, retained messages, bindings and shares ([`ledgermq_common::devices`], ADR 0076).
//!
//! Only the home has these records, except `ShareGroup` and `SessionRetention`.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `DeviceSession` | `s` 1, epoch u64 | [`DeviceSession`] |
//! | `Retained` | `s` 2, number u64 | [`Retained`] |
//! | `Bindings` | `s` 3 | all bindings |
//! | `DeviceCounters` | `s` 4 | [`Counters`] |
//! | `Share` | `s` 5, number u64 | its consumer group, and how many sessions subscribe to it |
//! | `ShareGroup` | `s` 6, consumer group u32 | the number of the share that it was started for |
//! | `SessionRetention` | `s` 7 | how long each bound topic keeps its messages for sessions |
//! | `SessionLimit` | `s` 8 | the memory for sessions |
//!
//! Invariants:
//! - A command of a connection changes nothing unless its epoch is that of a connected session, and its sequence
//!   number is above the last one of its kind. So a retry, a delayed copy and a replaced connection are harmless.
//! - A will leaves its session in the entry that stores it, and before the next connection of its client is accepted.
//! - The packet id of an exactly-once message is held from the entry that stores it to the entry that releases it.

mod bindings;
mod publishing;
mod retained;
mod retention;
mod sessions;
mod shares;
mod subscriptions;

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::devices::{Bindings, NotStored, Subscription};
use ledgermq_common::features;

pub use self::retained::Retained;
use self::retained::RetainedTable;
pub use self::sessions::DeviceSession;
use self::sessions::Sessions;
use self::shares::Shares;
use crate::applied::Applied;
use crate::applied::rewind::Rewind;
use crate::encoded::encoded_fields;
use crate::records::alone;

#[derive(Debug, Default)]
pub(crate) struct Devices {
    pub(crate) sessions: Sessions,
    pub(crate) retained: RetainedTable,
    pub(crate) bindings: Arc<Bindings>,
    pub(crate) shares: Shares,
    pub(crate) counters: Counters,
    /// Seconds, by the name of the topic.
    pub(crate) retention: BTreeMap<String, u32>,
}

impl Applied {
    pub(super) fn rewind_devices(&mut self, rewind: Rewind) {
        self.rewind_sessions(rewind);
        self.rewind_retained(rewind);
        self.rewind_bindings(rewind);
    }

    fn keeps_device_backlogs(&self) -> bool {
        self.feature_level() >= features::DEVICE_BACKLOGS
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counters {
    last_share: u64,
    /// Wills and messages of other producers that were stored, and not retained because the table was full.
    pub(crate) not_retained: u64,
}

encoded_fields!(Counters { last_share, not_retained });

alone! { Bindings: b"s\x03", Arc<Bindings>, devices.bindings }
alone! { DeviceCounters: b"s\x04", Counters, devices.counters }
alone! { SessionRetention: b"s\x07", BTreeMap<String, u32>, devices.retention }
alone! { SessionLimit: b"s\x08", u64, devices.sessions.limit }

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
