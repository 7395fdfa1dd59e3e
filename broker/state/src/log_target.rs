//! The target of this crate's log events.

/// The name that the state had inside the broker's crate, which operators' filters use.
pub(crate) const LOG_TARGET: &str = "ledgermq_broker::state";
