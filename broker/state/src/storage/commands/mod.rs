//! The commands that move messages out of old segments.

pub(crate) mod eviction;
pub(crate) mod relocation;
pub(crate) mod seal;
