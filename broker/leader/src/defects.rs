//! Broken builds: promises of a leader that can be broken on demand, so that a simulation can show that it
//! would notice.
//!
//! Only the feature `defects` compiles them in, and only the thread that asked for one has it. Without the
//! feature every question here is a constant no.

/// A promise that can be broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// A growth opens the next generation of queues and never closes the one before.
    NothingClosed,
    /// The log is released without a look at half messages and timers.
    OwedReleased,
    /// A log time that is ahead is never set back.
    RewindOmitted,
    /// After another broker group has lost its last messages, Kafka's offsets stay one past its end.
    OffsetPastHistory,
    /// An intent in the audit log stays without an outcome until the next event.
    OverdueIntentIgnored,
    /// The lite subscriptions of live clients are removed.
    LiveLiteClientReleased,
    /// The members of a consumer group expire by a clock that is ahead.
    LiveMemberExpired,
    /// The heartbeats of a Kafka group's members do not count.
    SessionNotRenewed,
    /// Messages are evicted when their objects are reserved, before the upload.
    EvictedOnReservation,
    /// An uploaded object is not read back.
    UploadNotVerified,
    /// Objects with retained messages are deleted.
    LiveObjectDeleted,
    /// An unused object is deleted at once.
    DeletedWithoutDelay,
    /// The log forgets unused objects before they are deleted.
    ForgottenBeforeDeletion,
}

#[cfg(feature = "defects")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Defect>> = const { std::cell::Cell::new(None) };
}

/// Breaks one promise on this thread, or none.
#[cfg(feature = "defects")]
pub fn activate(defect: Option<Defect>) {
    ACTIVE.set(defect);
}

/// Whether this thread is to break the promise.
#[cfg(feature = "defects")]
pub(crate) fn is_active(defect: Defect) -> bool {
    ACTIVE.get() == Some(defect)
}

/// Whether this thread is to break the promise: no.
#[cfg(not(feature = "defects"))]
pub(crate) const fn is_active(_: Defect) -> bool {
    false
}
