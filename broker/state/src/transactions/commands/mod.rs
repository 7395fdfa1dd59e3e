//! The commands of half messages.

pub(crate) mod conflict;
pub(crate) mod half;
