//! The format of a record batch and its compression codecs, without I/O.
//!
//! The format is Kafka's record batch, version 2. A batch that a Kafka client produces is stored and fetched byte for
//! byte, and batches of other clients are built in the same format.
//!
//! | Module | Job |
//! |---|---|
//! | `header` | the 61 bytes in front of the records |
//! | `record` | one record, borrowed from the bytes of its batch |
//! | `batch` | validating, walking and amending a batch |
//! | `open` | random access to the records of a batch |
//! | `builder` | writing a batch |
//! | `mapping` | records as messages, and messages as records |
//! | `index` | the hashes under which a key or a message id is found |
//! | `compression` | gzip, snappy, lz4 and zstd |
//!
//! No function allocates by a length or count that it has only read, and decompression stops at a limit.

#![cfg_attr(not(test), deny(clippy::indexing_slicing))]

mod batch;
mod builder;
mod compression;
mod error;
mod header;
mod index;
mod mapping;
mod open;
mod record;
#[cfg(test)]
mod tests;
mod varint;

pub use batch::{Batch, Summary, Tags};
pub use builder::BatchBuilder;
pub use compression::Codec;
pub use error::BatchError;
pub use header::{BatchHeader, HEADER_BYTES, PREFIX_BYTES, Producer};
pub use index::{IndexHashes, id_hash, key_hash};
pub use mapping::{MessageParts, MessageView, Origin, is_exact, names, record_key};
pub use open::OpenBatch;
pub use record::{Headers, Record};

use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;

/// The records of one batch, decompressed.
pub const CONTENT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// One record that a client produces: the largest value, with room for a key and headers.
pub const RECORD_BYTES_MAX: usize = MESSAGE_BODY_BYTES_MAX + 128 * 1024;
