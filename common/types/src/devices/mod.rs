//! Device sessions: the plain data that a front, the edge and the replicated state share (ADR 0076).
//!
//! | Term | Meaning |
//! |---|---|
//! | home | the broker group with the lowest id, which stores all sessions and what devices publish |
//! | epoch | the log index of the entry that accepted a connection; requests with an older epoch change nothing |
//! | binding | a topic that stores the [subjects](crate::subjects) whose first level is its name |
//! | stream | one queue of a bound topic in one broker group |
//! | closed stream | a stream that stopped storing some subjects at a bind, unbind or recovery, and is still owed up to there |
//! | cursor | the first offset of a stream that a session has not been sent |

mod bindings;
mod message;

use std::collections::{BTreeMap, BTreeSet};

pub use self::bindings::{Binding, Bindings, ClosedStream, Stream, StreamId, TopicQueues};
pub use self::message::{DeviceMessage, is_marked_retained, subject_level, subject_of};
use crate::subjects;

pub const CLIENT_ID_BYTES_MAX: usize = 256;
pub const SUBSCRIPTIONS_PER_SESSION_MAX: usize = 4096;
/// The estimated memory of one session's subscriptions.
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Each is a long poll.
pub const SHARES_PER_SESSION_MAX: usize = 256;
/// Of one request to a leader.
pub const FILTERS_PER_REQUEST_MAX: usize = 256;
/// Deliveries that one session has not acknowledged.
pub const IN_FLIGHT_MAX: usize = 128;
/// Messages, and releases, of one publish request.
pub const PUBLISH_MESSAGES_MAX: usize = 1024;
/// Memory of each replica of the home, until its leader sets another limit. Apply uses it, so it never changes.
pub const SESSIONS_BYTES_DEFAULT: u64 = 512 * 1024 * 1024;
pub const RETAINED_MAX: usize = 1_000_000;
/// Memory of each replica of the home.
pub const RETAINED_BYTES_MAX: usize = 256 * 1024 * 1024;
pub const STREAMS_MAX: usize = 256;
pub const CLOSED_STREAMS_MAX: usize = 2 * STREAMS_MAX;
pub const SHARES_MAX: usize = 10_000;
/// The expiry interval of a session that never expires.
pub const NEVER_EXPIRES: u32 = u32::MAX;

/// The delivery guarantee. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(u8)]
pub enum Qos {
    #[default]
    AtMostOnce = 0,
    AtLeastOnce = 1,
    ExactlyOnce = 2,
}

impl Qos {
    pub const fn number(self) -> u8 {
        self as u8
    }

    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::AtMostOnce),
            1 => Some(Self::AtLeastOnce),
            2 => Some(Self::ExactlyOnce),
            _ => None,
        }
    }
}

/// An offset for each of some streams.
pub type Offsets = BTreeMap<StreamId, u64>;

/// The message that is published when a connection is lost.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Will {
    pub message: DeviceMessage,
    pub delay_s: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscriptionOptions {
    pub qos: Qos,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// 0: none.
    pub identifier: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subscription {
    /// As the client wrote it, with `$share/NAME/` if it is shared.
    pub filter: String,
    pub options: SubscriptionOptions,
    /// The ends of the streams when the subscription was made; empty if it is shared.
    pub starts: Offsets,
    /// The number of its share, or 0. A share that has lost its last member starts again with a higher number.
    pub share: u64,
    /// The options that a later SUBSCRIBE replaced, oldest first, each with the ends of the streams at that time.
    pub earlier: Vec<(SubscriptionOptions, Offsets)>,
    /// It was owed the retained messages that were stored up to this log index; 0 if it asked for none.
    pub retained_as_of: u64,
}

impl Subscription {
    /// The options that were in force when a message was stored. The identifier is always the newest, because clients
    /// find their handler by it.
    pub fn options_at(&self, stream: StreamId, offset: u64) -> SubscriptionOptions {
        let earlier =
            self.earlier.iter().find(|(_, ends)| ends.get(&stream).is_some_and(|end| offset < *end));
        earlier.map_or(self.options, |(options, _)| SubscriptionOptions {
            identifier: self.options.identifier,
            ..*options
        })
    }

    /// Whether it may be owed messages that must not be lost.
    pub fn is_reliable(&self) -> bool {
        self.earlier
            .iter()
            .map(|(options, _)| options)
            .chain([&self.options])
            .any(|of| of.qos != Qos::AtMostOnce)
    }

    /// Whether such a message may be below this offset.
    pub fn relies_on(&self, stream: &Stream, below: u64) -> bool {
        self.is_reliable() && self.start(stream).is_some_and(|start| start < below)
    }

    pub fn is_shared(&self) -> bool {
        subjects::split_share(&self.filter).0.is_some()
    }

    /// The first offset of the stream that belongs to this subscription; `None` if it does not read the stream.
    pub fn start(&self, stream: &Stream) -> Option<u64> {
        let reads = !self.is_shared() && stream.may_match(&self.filter);
        reads.then(|| self.starts.get(&stream.id).copied().unwrap_or(stream.first))
    }
}

/// Where a delivered message can be read again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    Stream { stream: StreamId, offset: u64 },
    Retained { subject: String },
}

/// A delivery that the client has not acknowledged completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InFlight {
    pub packet_id: u16,
    pub qos: Qos,
    /// Of an exactly-once delivery: the client has the message, and only the release of the id remains.
    pub is_received: bool,
    pub source: Source,
}

/// How far the deliveries to a session are. Each report replaces the one before.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// Every message below a cursor is acknowledged, not wanted, or in `in_flight`.
    pub cursors: Offsets,
    /// In the order in which they were sent.
    pub in_flight: Vec<InFlight>,
    /// Offsets that retention removed before the session read them, since it began.
    pub skipped: u64,
    pub scan: ScanPosition,
}

/// How far a session's retained messages have been sent. They are sent in the order of these fields.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ScanPosition {
    /// [`Subscription::retained_as_of`].
    pub as_of: u64,
    pub filter: String,
    /// The last subject that was sent or skipped.
    pub after: String,
}

/// What a connection resumes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SessionState {
    /// In the order in which they were first made.
    pub subscriptions: Vec<Subscription>,
    pub progress: Progress,
    /// The packet ids of exactly-once messages that are stored, and that the client has not released.
    pub held_ids: BTreeSet<u16>,
}

impl SessionState {
    /// The first offset of the stream that the session may have to read, for the first time or again.
    pub fn oldest_needed(&self, of: &Stream) -> Option<u64> {
        let unreceived = self.progress.in_flight.iter().filter_map(|delivery| match delivery.source {
            Source::Stream { stream, offset } if stream == of.id && !delivery.is_received => Some(offset),
            _ => None,
        });
        unreceived.chain(self.position(of)).min()
    }

    /// The offset from which the session reads the stream; `None` if no subscription reads it.
    pub fn position(&self, stream: &Stream) -> Option<u64> {
        let start = self.subscriptions.iter().filter_map(|subscription| subscription.start(stream)).min()?;
        Some(self.progress.cursors.get(&stream.id).map_or(start, |cursor| start.max(*cursor)))
    }
}

/// One run of a node's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Owner {
    pub node: u64,
    /// Random.
    pub run: u64,
}

/// Why a message of a publish request was not stored. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum NotStored {
    Unauthorized = 1,
    /// The bound topic does not exist, or has no queue in the home.
    TopicMissing = 2,
    /// The bound topic is read-only, or takes only delayed or transactional messages.
    TopicNotWritable = 3,
    RetainedFull = 4,
    SessionsFull = 5,
}

impl NotStored {
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::Unauthorized),
            2 => Some(Self::TopicMissing),
            3 => Some(Self::TopicNotWritable),
            4 => Some(Self::RetainedFull),
            5 => Some(Self::SessionsFull),
            _ => None,
        }
    }
}
