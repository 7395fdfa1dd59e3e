//! The bounds of the front that are not configuration keys.

use std::time::Duration;

/// From the first byte to a complete CONNECT packet.
pub const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// Enough for a will of the greatest size.
pub const CONNECT_BYTES_MAX: usize = 128 * 1024;
/// From the first byte of any later packet to its last.
pub const PACKET_WITHIN: Duration = Duration::from_secs(60);
/// A connection is closed if its socket accepts no byte for this long.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
/// What a socket holds unsent. With a buffer of megabytes, it would accept nothing for minutes from a slow reader.
pub const UNSENT_BYTES_MAX: u32 = 64 * 1024;
/// For the last packets of a connection.
pub const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Announced in CONNACK. A client that exceeds it is slowed down by [`REQUEST_BYTES_MAX`], not disconnected.
pub const RECEIVE_MAXIMUM: u16 = 1_024;
/// In each direction.
pub const TOPIC_ALIASES_MAX: u16 = 16;
/// The deliveries in flight to an MQTT 3.1.1 client, which cannot state a limit.
pub const WINDOW_OF_3_1_1: usize = 32;

/// A connection is not read while this many bytes of its requests wait.
pub const REQUEST_BYTES_MAX: usize = 512 * 1024;
/// The memory of a waiting request, besides its contents.
pub const REQUEST_OVERHEAD_BYTES: usize = 256;

/// A connection gets no further delivery while this many bytes are not written.
pub const DELIVERY_BYTES_MAX: usize = 64 * 1024;
/// A connection is not read while this many bytes of responses are not written.
pub const RESPONSE_BYTES_MAX: usize = 256 * 1024;

/// The recent messages of all streams, besides the newest page of each.
pub const RINGS_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A message may refer to a segment of the log, which it must not keep after retention.
pub const RING_AGE_MAX: Duration = Duration::from_secs(60);

/// The pages of all connections that are behind the rings, or that get retained messages.
pub const PAGES_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Reserved while one page is read.
pub const PAGE_BYTES: usize = 1024 * 1024;
/// A page that its connection has not used up is dropped after this time, and read again later.
pub const PAGE_AGE_MAX: Duration = Duration::from_secs(10);

pub const LONG_POLL: Duration = Duration::from_secs(20);
/// After a read has failed.
pub const RETRY_PAUSE: Duration = Duration::from_millis(500);
