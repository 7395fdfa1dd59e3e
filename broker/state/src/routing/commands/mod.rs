//! The commands that decide which sends a broker group accepts, and the sends that depend on that.

pub(crate) mod atomic_batch;
pub(crate) mod generation;
pub(crate) mod removal;
