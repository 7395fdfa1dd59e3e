//! The events in the trace of a message. [`released`](super::wire::released) has their form in a trace row.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use super::transactions::{Decision, DecisionSource};

/// Defines an enum whose variants have texts that never change, and the list of those texts.
#[macro_export]
macro_rules! stable_codes {
    ($(#[$doc:meta])* $name:ident, $list:ident: $($variant:ident $code:literal,)*) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($variant,)*
        }

        /// All codes of this kind, for tests of translations.
        pub const $list: &[&str] = &[$($code,)*];

        impl $name {
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                }
            }

            /// `None` for a code of a later release.
            pub fn parse(code: &str) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

stable_codes! {
    /// The code of an event in the timeline of a message.
    Event, EVENTS:
    Stored "stored",
    HalfStored "half_stored",
    Delayed "delayed",
    DuplicateSend "duplicate_send",
    Relocated "relocated",
    Committed "committed",
    CommittedByCheck "committed_by_check",
    CommittedByAdmin "committed_by_admin",
    RolledBack "rolled_back",
    RolledBackByCheck "rolled_back_by_check",
    RolledBackByAdmin "rolled_back_by_admin",
    DuplicateDecision "duplicate_decision",
    Checked "checked",
    Parked "parked",
    PublishRequested "publish_requested",
    ChecksResumed "checks_resumed",
    Fired "fired",
    Recalled "recalled",
    RecallTooLate "recall_too_late",
    Expired "expired",
    ExpiredBySize "expired_by_size",
    Purged "purged",
    Delivered "delivered",
    FilteredOut "filtered_out",
    Acknowledged "acknowledged",
    DuplicateAck "duplicate_ack",
    StaleRequest "stale_request",
    LeaseChanged "lease_changed",
    Suspended "suspended",
    Renewed "renewed",
    Released "released",
    DeadLettered "dead_lettered",
    ForwardedToDeadLetters "forwarded_to_dead_letters",
    Redriven "redriven",
    Skipped "skipped",
    OffsetAfter "offset_after",
    OffsetBefore "offset_before",
    ResetBefore "reset_before",
    ResetAfter "reset_after",
}

/// What a log entry did to a message, as the leader finds it. `delivery` is the epoch of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceEvent<'a> {
    Stored(RecordKind, TracedRecord<'a>),
    StoredInBatch { position: u64, count: u64, bytes: u64, at: u64, queue: QueueId, offset: Option<u64> },
    DuplicateSend,
    Relocated { to: u64 },
    Decided { decision: Decision, by: DecisionSource },
    DuplicateDecision { decision: Decision, by: DecisionSource },
    Checked { number: u32 },
    Parked { checks: u32 },
    PublishRequested,
    ChecksResumed,
    Fired { offset: Option<u64>, late_ms: u64 },
    Recalled,
    RecallTooLate,
    Expired(Expiry),
    Delivered { attempt: u32, until_ms: u64, follows_stale_ack: bool },
    FilteredOut,
    Acknowledged { delivery: u64, late_ms: u64 },
    DuplicateAck { delivery: u64 },
    StaleAck { delivery: u64 },
    LeaseChanged { change: LeaseChange, delivery: u64, until_ms: u64 },
    StaleLeaseChange { change: LeaseChange, delivery: u64 },
    Released { until_ms: u64 },
    DeadLettered { cause: DeadLetterCause, attempts: u32 },
    StaleDeadLetter { delivery: u64 },
    Redriven { letter: u64 },
    Skipped,
    OffsetCommitted { offset: QueueOffset, is_after: bool },
    Reset { offset: QueueOffset, is_after: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKind {
    Visible { offset: Option<u64> },
    Half,
    Delayed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TracedRecord<'a> {
    pub bytes: usize,
    /// The physical offset.
    pub at: u64,
    pub queue: QueueId,
    pub deliver_at_ms: Option<u64>,
    pub message_group: Option<&'a str>,
    pub born_at: UnixMillis,
    pub born_host: &'a str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    Time,
    LogSize,
    QueueSize,
    Request,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    InvisibleDuration,
    Suspension,
    Renewal,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterCause {
    AttemptsExhausted,
    Forwarded,
    SentBack,
}
