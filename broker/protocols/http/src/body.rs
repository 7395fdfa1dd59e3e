//! Reading a request body within limits of size, time and memory.
//!
//! | The body | Status |
//! |---|---|
//! | announces or reaches more than its route accepts | 413, at once |
//! | pauses, or arrives below the minimum rate | 408 |
//! | does not fit into the memory that all requests on this node share | 429 |
//! | has a `Content-Encoding` | 415 |
//!
//! Memory is reserved as bytes arrive, never by an announced length.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use ledgermq_edge::request::Code;
use ledgermq_listener::{RequestMemory, Reservation};
use tokio::time::{Instant, timeout_at};

use crate::Problem;
use crate::connection::Connection;

/// So much of each body is not reserved, so that uploads cannot block acknowledgements or a sign-in.
const UNRESERVED_BYTES: usize = 4 * 1024;
const GRACE: Duration = Duration::from_secs(5);
const BYTES_PER_S_MIN: u32 = 16 * 1024;
const PAUSE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyLimit {
    pub subject: &'static str,
    pub bytes: usize,
    pub code: Code,
}

impl BodyLimit {
    pub const fn of(subject: &'static str, bytes: usize) -> Self {
        Self { subject, bytes, code: Code::PayloadTooLarge }
    }

    fn exceeded(self, size: &str) -> Problem {
        let Self { subject, bytes, code } = self;
        Problem::of(code, format!("the request body has {size} bytes; the limit for {subject} is {bytes}"))
    }
}

/// Keep the reservation until the request is done.
pub(crate) async fn read(
    memory: &'static RequestMemory,
    connection: &Connection,
    headers: &HeaderMap,
    mut body: Body,
    limit: BodyLimit,
) -> Result<(Bytes, Reservation), Problem> {
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::unsupported_media_type(
            "Content-Encoding is not supported; send the body uncompressed",
        ));
    }
    let announced = body.size_hint().lower();
    if announced > limit.bytes as u64 {
        return Err(limit.exceeded(&announced.to_string()));
    }
    let (mut bytes, mut reserved, began) = (Vec::new(), Reservation::default(), Instant::now());
    loop {
        let earned = Duration::from_secs(bytes.len() as u64) / BYTES_PER_S_MIN;
        let deadline = (began + GRACE + earned).min(Instant::now() + PAUSE_MAX);
        let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(|_| too_slow(bytes.len()))? else {
            break;
        };
        let frame = frame
            .map_err(|error| Problem::bad_request(format!("the request body is incomplete: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        let length = bytes.len() + data.len();
        if length > limit.bytes {
            return Err(limit.exceeded(&format!("more than {}", limit.bytes)));
        }
        if length > bytes.capacity() {
            let capacity = length.max(2 * bytes.capacity()).min(limit.bytes);
            reserved
                .resize(memory, capacity.saturating_sub(UNRESERVED_BYTES))
                .map_err(|exhausted| Problem::of(Code::TooManyRequests, exhausted.to_string()))?;
            bytes.reserve_exact(capacity - bytes.len());
        }
        bytes.extend_from_slice(data);
    }
    connection.has_unread_body.store(false, Ordering::Relaxed);
    Ok((bytes.into(), reserved))
}

fn too_slow(bytes: usize) -> Problem {
    Problem::timeout(format!(
        "the request body is too slow: {bytes} bytes have arrived; after the first {} s, it must average \
         {BYTES_PER_S_MIN} bytes per second and never pause for {} s",
        GRACE.as_secs(),
        PAUSE_MAX.as_secs()
    ))
}
