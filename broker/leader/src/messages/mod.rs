//! Finds stored messages by id, key, place or time. It has no state.

pub(crate) mod ends;
pub(crate) mod message_find;
pub(crate) mod message_query;
