//! The commands of consumer groups.

pub(crate) mod dead_letter;
pub(crate) mod drain;
pub(crate) mod filters;
pub(crate) mod group_admin;
pub(crate) mod group_options;
pub(crate) mod lease;
pub(crate) mod lite;
pub(crate) mod member;
pub(crate) mod mode;
pub(crate) mod offset;
pub(crate) mod order;
pub(crate) mod send_back;
