//! Reads the frames of one connection.
//!
//! Frames are slices of a shared buffer. A buffer grows with the bytes that have arrived, never with an announced
//! length, and all but the smallest count against the request memory of the node until their last frame is dropped.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use ledgermq_kafka::LENGTH_BYTES;
use ledgermq_listener::RequestMemory;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use super::Closed;
use crate::limits::{FRAME_TIME, REQUEST_MEMORY_BYTES_MAX};

/// A buffer of this size is not charged, so that small requests are read however busy the node is.
const SMALL_BUFFER_BYTES: usize = 16 * 1024;
const FIRST_STEP_BYTES: usize = 256 * 1024;
/// While memory is plentiful, a buffer has room for several frames, up to this size.
const ROOMY_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// An idle connection gives up a charged buffer after this time.
const KEEP_BUFFER: Duration = Duration::from_secs(1);

/// A share of this front's limit, and of the node's request memory.
pub(crate) type Memory = Arc<[OwnedSemaphorePermit; 2]>;

pub(super) struct Frame {
    /// Without the length.
    pub bytes: Bytes,
    pub memory: Option<Memory>,
}

pub(super) struct Input<R> {
    io: R,
    buffer: BytesMut,
    buffer_memory: Option<Memory>,
    node_memory: Arc<Semaphore>,
    last_frame_bytes: usize,
    has_ended: bool,
}

impl<R: AsyncRead + Unpin> Input<R> {
    pub fn new(io: R, node_memory: Arc<Semaphore>) -> Self {
        Self {
            io,
            buffer: BytesMut::new(),
            buffer_memory: None,
            node_memory,
            last_frame_bytes: 0,
            has_ended: false,
        }
    }

    /// Returns a frame that has already arrived.
    pub fn buffered_frame(&mut self, bytes_max: usize) -> Result<Option<Frame>, Closed> {
        let Some(length) = self.announced() else { return Ok(None) };
        if length > bytes_max {
            let why = format!("a request announces {length} bytes, and the limit is {bytes_max}");
            return Err(Closed::because("request_too_large", format!("{why}; is this a Kafka client?")));
        }
        if self.buffer.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        self.last_frame_bytes = length;
        Ok(Some(Frame { bytes: self.buffer.split_to(length).freeze(), memory: self.buffer_memory.clone() }))
    }

    /// Waits for the next frame, which must begin by `idle_until`.
    pub async fn frame(&mut self, bytes_max: usize, idle_until: Instant) -> Result<Frame, Closed> {
        let mut complete_by = None;
        loop {
            if let Some(frame) = self.buffered_frame(bytes_max)? {
                return Ok(frame);
            }
            if self.has_ended {
                return Err(Closed::ByClient);
            }
            if self.buffer.is_empty() {
                let idle = |_| Closed::because("idle", "the client sent no request in time");
                timeout_at(idle_until, self.read_first_bytes()).await.map_err(idle)?;
            } else {
                let slow =
                    |_| Closed::because("incomplete_request", format!("a request took over {FRAME_TIME:?}"));
                let until = *complete_by.get_or_insert_with(|| Instant::now() + FRAME_TIME);
                timeout_at(until, self.read_more()).await.map_err(slow)?;
            }
        }
    }

    /// Returns when the client has closed the connection, unless it has first filled the buffer with requests.
    pub async fn ended(&mut self) {
        if self.buffer.is_empty() {
            self.use_small_buffer();
        }
        while !self.has_ended {
            if self.spare() == 0 {
                std::future::pending::<()>().await;
            }
            self.read().await;
        }
    }

    /// Discards input until the client closes the connection.
    pub async fn discard(&mut self) {
        while !self.has_ended {
            self.buffer.clear();
            self.use_small_buffer();
            self.read().await;
        }
    }

    /// Waits for request memory.
    pub async fn charge(&mut self, bytes: usize) -> Memory {
        let permits = Arc::clone(&self.node_memory).acquire_many_owned(bytes as u32).await;
        let shared = RequestMemory::of(true).permits().acquire_many_owned(bytes as u32).await;
        Arc::new([permits, shared].map(|permits| permits.expect("the semaphore is never closed")))
    }

    fn announced(&self) -> Option<usize> {
        self.buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
    }

    fn spare(&self) -> usize {
        self.buffer.capacity() - self.buffer.len()
    }

    async fn read(&mut self) {
        self.has_ended = !matches!(self.io.read_buf(&mut self.buffer).await, Ok(1..));
    }

    /// The buffer is empty.
    fn use_small_buffer(&mut self) {
        if self.buffer_memory.take().is_some() || !self.buffer.try_reclaim(SMALL_BUFFER_BYTES / 4) {
            self.buffer = BytesMut::with_capacity(SMALL_BUFFER_BYTES);
        }
    }

    async fn read_first_bytes(&mut self) {
        // A frame that starts in too little room would have to be copied.
        let is_useful =
            self.buffer_memory.is_some() && self.buffer.try_reclaim(self.last_frame_bytes + LENGTH_BYTES);
        if !is_useful || timeout(KEEP_BUFFER, self.read()).await.is_err() {
            self.use_small_buffer();
            self.read().await;
        }
    }

    async fn read_more(&mut self) {
        let needed = LENGTH_BYTES + self.announced().unwrap_or(0);
        let justified = FIRST_STEP_BYTES.max(2 * self.buffer.len()).max(2 * self.last_frame_bytes);
        if self.spare() == 0 || (self.buffer.capacity() < needed && needed <= justified) {
            let is_plentiful = self.node_memory.available_permits() > REQUEST_MEMORY_BYTES_MAX / 2;
            let several = 4 * (LENGTH_BYTES + self.last_frame_bytes);
            let roomy = if is_plentiful { ROOMY_BUFFER_BYTES_MAX.min(several) } else { 0 };
            let capacity = needed.min(justified).max(roomy).max(SMALL_BUFFER_BYTES);
            let memory = if capacity > SMALL_BUFFER_BYTES { Some(self.charge(capacity).await) } else { None };
            let mut buffer = BytesMut::with_capacity(capacity);
            buffer.extend_from_slice(&self.buffer);
            (self.buffer, self.buffer_memory) = (buffer, memory);
        }
        self.read().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, DuplexStream};

    use super::*;
    use crate::limits::{IDLE_TIME, REQUEST_BYTES_MAX};

    fn connect() -> (DuplexStream, Input<DuplexStream>, impl Fn() -> usize) {
        let (client, server) = tokio::io::duplex(100_000);
        let memory = Arc::new(Semaphore::new(REQUEST_MEMORY_BYTES_MAX));
        let input = Input::new(server, Arc::clone(&memory));
        (client, input, move || REQUEST_MEMORY_BYTES_MAX - memory.available_permits())
    }

    async fn next(input: &mut Input<DuplexStream>) -> Result<Frame, &'static str> {
        input.frame(REQUEST_BYTES_MAX, Instant::now() + IDLE_TIME).await.map_err(|closed| match closed {
            Closed::Fault { reason, .. } => reason,
            _ => "closed",
        })
    }

    #[tokio::test(start_paused = true)]
    async fn frames_of_any_size_arrive_whole_and_an_idle_connection_holds_no_memory() {
        let (mut client, mut input, used) = connect();
        let sizes = [0, 10, 16_380, 3, 3_000_000, 70_000, 70_000, 70_001, 1, 400_000];
        let write = async {
            for (fill, size) in (0..).zip(sizes) {
                client
                    .write_all(&[&(size as u32).to_be_bytes()[..], &vec![fill; size]].concat())
                    .await
                    .unwrap();
            }
        };
        let read = async {
            for (fill, size) in (0..).zip(sizes) {
                assert!(next(&mut input).await.unwrap().bytes == vec![fill; size], "frame {fill}");
            }
        };
        tokio::join!(write, read);
        assert!(used() > 0);
        assert_eq!(next(&mut input).await.err(), Some("idle"));
        assert_eq!(used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_false_length_takes_little_memory_and_ends_the_connection() {
        let (mut client, mut input, used) = connect();
        client
            .write_all(&[&(REQUEST_BYTES_MAX as u32).to_be_bytes()[..], &[0; 50_000]].concat())
            .await
            .unwrap();
        assert_eq!(next(&mut input).await.err(), Some("incomplete_request"));
        assert_eq!(used(), FIRST_STEP_BYTES);
    }
}
