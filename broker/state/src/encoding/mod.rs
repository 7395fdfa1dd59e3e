//! Stored encodings, and the numbers and tags that identify commands and records.

pub(crate) mod encoded;
pub(crate) mod header;
pub(crate) mod record;
pub(crate) mod record_keys;
pub(crate) mod wire;
