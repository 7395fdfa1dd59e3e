//! The commands of the directory.

pub(crate) mod catalog;
pub(crate) mod operations;
