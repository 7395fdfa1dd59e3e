//! Every bound of the Kafka port.

use std::time::Duration;

use ledgermq_records::{HEADER_BYTES, RECORD_BYTES_MAX};

/// One request; Kafka's `socket.request.max.bytes`.
pub(crate) const REQUEST_BYTES_MAX: usize = 100 * 1024 * 1024;
/// One request of a client that still has to authenticate.
pub(crate) const ANONYMOUS_REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The same where it may contain an OIDC token.
pub(crate) const TOKEN_REQUEST_BYTES_MAX: usize = 24 * 1024;
/// The buffers of all requests that a node is reading or executing. Beyond it, the node stops reading.
/// Producers reach it under backpressure, so it leaves a part of the node's request memory to the other protocols.
pub(crate) const REQUEST_MEMORY_BYTES_MAX: usize = ledgermq_listener::REQUEST_MEMORY_BYTES_MAX / 4 * 3;
/// The default of the topic setting `max.message.bytes`, which limits one batch: room for the largest record.
pub(crate) const MESSAGE_BYTES_DEFAULT: usize = RECORD_BYTES_MAX + HEADER_BYTES;
/// Longer client ids are shortened.
pub(crate) const CLIENT_ID_CHARS_MAX: usize = 100;

/// The Produce requests of one connection that have no response yet. Beyond either limit, it is not read.
pub(crate) const PIPELINED_REQUESTS_MAX: usize = 256;
pub(crate) const PIPELINED_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The pairs of a producer and a partition whose order a connection follows; about 64 bytes each. Beyond it, the
/// table starts over.
pub(crate) const ORDERED_PARTITIONS_MAX: usize = 50_000;
/// Batches that are being validated on blocking threads, each with at most 32 MiB of content.
pub(crate) const LONG_VALIDATIONS_MAX: usize = 8;

/// The invalid records of one batch that a response names, and those of them that have a message of their own.
pub(crate) const NAMED_RECORDS_MAX: usize = 10_000;
pub(crate) const EXPLAINED_RECORDS_MAX: usize = 100;

/// One Metadata response.
pub(crate) const METADATA_TOPICS_MAX: usize = 100_000;
pub(crate) const METADATA_PARTITIONS_MAX: usize = 500_000;

/// From the first byte of a request to its last.
pub(crate) const FRAME_TIME: Duration = Duration::from_secs(60);
/// From the start of a connection until its client has authenticated, if it must.
pub(crate) const AUTHENTICATION_TIME: Duration = Duration::from_secs(30);
/// Without a request; Kafka's `connections.max.idle.ms`.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(600);
/// A client that has read nothing of a response for this long is disconnected.
pub(crate) const WRITE_TIME: Duration = Duration::from_secs(60);
/// What a socket holds unsent. With a buffer of megabytes, a slow reader would seem to read nothing for [`WRITE_TIME`].
pub(crate) const UNSENT_BYTES_MAX: u32 = 256 * 1024;
/// How long a request without a timeout of its own is held. Clients wait for 30 s by default.
pub(crate) const REQUEST_TIME: Duration = Duration::from_secs(25);
