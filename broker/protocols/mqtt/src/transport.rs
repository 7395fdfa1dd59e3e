//! A socket with its buffers. An idle transport has no buffer: reads go through the stack, and a buffer is released
//! when it is empty.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use ledgermq_listener::{ClientStream, MemoryExhausted, Reservation};
use ledgermq_mqtt::{DecodeError, Packet, Version};
use tokio::io::{AsyncRead as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, timeout};

use crate::limits::{CLOSE_WITHIN, UNSENT_BYTES_MAX};
use crate::websocket::{self, Frames};

const READ_BYTES: usize = 32 * 1024;
/// A larger payload is written from the memory that its subscribers share.
const COPIED_BYTES_MAX: usize = 2 * 1024;
const SLICES_MAX: usize = 32;

pub struct Transport {
    stream: Box<ClientStream>,
    frames: Option<Frames>,
    pub version: Version,
    input: BytesMut,
    /// When the first byte of an incomplete packet was seen.
    pub incomplete_since: Option<Instant>,
    /// Written before `open`.
    sealed: VecDeque<Bytes>,
    sealed_bytes: usize,
    open: BytesMut,
    /// The bytes of packets other than PUBLISH since the output was last empty, less what was written since.
    response_bytes: usize,
    /// Since when there is output of which the socket has accepted nothing.
    pub unwritten_since: Option<Instant>,
    /// After a failed write, the input is still read: it may have the client's last messages.
    is_write_closed: bool,
    memory: Reservation,
}

#[derive(Debug)]
pub enum Io {
    Read,
    Written,
    Ended,
}

impl Transport {
    pub fn new(stream: Box<ClientStream>, is_websocket: bool) -> Self {
        stream.limit_unsent_bytes(UNSENT_BYTES_MAX);
        Self {
            stream,
            frames: is_websocket.then(Frames::default),
            version: Version::V3_1_1,
            input: BytesMut::new(),
            incomplete_since: None,
            sealed: VecDeque::new(),
            sealed_bytes: 0,
            open: BytesMut::new(),
            response_bytes: 0,
            unwritten_since: None,
            is_write_closed: false,
            memory: Reservation::default(),
        }
    }

    pub fn input(&self) -> &[u8] {
        &self.input
    }

    /// The next packet that has arrived completely.
    pub fn packet(&mut self, bytes_max: usize) -> Result<Option<Packet>, DecodeError> {
        let packet = ledgermq_mqtt::decode(&mut self.input, self.version, bytes_max)?;
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let is_incomplete = packet.is_none() && !self.input.is_empty();
        self.incomplete_since = is_incomplete.then(|| self.incomplete_since.unwrap_or_else(Instant::now));
        Ok(packet)
    }

    /// Counts the input and `request_bytes` against the node's request memory. After an error, the connection must close.
    pub fn charge(&mut self, request_bytes: usize, is_admitted: bool) -> Result<(), MemoryExhausted> {
        self.memory.cover(self.input.len() + request_bytes, is_admitted)
    }

    pub fn send(&mut self, packet: &Packet) {
        if self.is_write_closed {
            return;
        }
        if self.frames.is_some() {
            websocket::put_binary_header(packet.encoded_len(self.version), &mut self.open);
        }
        match packet {
            Packet::Publish(publish) if publish.payload.len() > COPIED_BYTES_MAX => {
                publish.encode_head(self.version, &mut self.open);
                self.sealed_bytes += self.open.len() + publish.payload.len();
                self.sealed.extend([self.open.split().freeze(), publish.payload.clone()]);
            }
            Packet::Publish(_) => packet.encode(self.version, &mut self.open),
            _ => {
                let before = self.open.len();
                packet.encode(self.version, &mut self.open);
                self.response_bytes += self.open.len() - before;
            }
        }
        self.unwritten_since.get_or_insert_with(Instant::now);
    }

    pub fn unwritten_bytes(&self) -> usize {
        self.sealed_bytes + self.open.len()
    }

    pub fn response_bytes(&self) -> usize {
        self.response_bytes
    }

    pub fn is_write_closed(&self) -> bool {
        self.is_write_closed
    }

    /// Writes what it can, and waits until bytes were read or written. It is cancellation safe.
    pub async fn io(&mut self, reads: bool) -> Io {
        poll_fn(|context| {
            let has_written = self.poll_write(context).is_ready();
            match reads.then(|| self.poll_read(context)) {
                Some(Poll::Ready(read)) => Poll::Ready(read),
                _ if has_written => Poll::Ready(Io::Written),
                _ => Poll::Pending,
            }
        })
        .await
    }

    /// Writes the remaining output and closes. It then reads to the end, because closing a socket that has unread
    /// bytes resets the connection, and the client could lose the last packet.
    pub async fn close(&mut self) {
        if self.frames.is_some() && !self.is_write_closed {
            self.open.extend_from_slice(websocket::CLOSE_FRAME);
            self.unwritten_since.get_or_insert_with(Instant::now);
        }
        let closing = async {
            self.flush().await;
            self.stream.shutdown().await?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await
        };
        // The client may be gone, or may not cooperate.
        drop(timeout(CLOSE_WITHIN, closing).await);
    }

    pub async fn flush(&mut self) {
        while self.unwritten_since.is_some() {
            self.io(false).await;
        }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Io> {
        if self.frames.as_ref().is_some_and(|frames| frames.is_closed) {
            return Poll::Ready(Io::Ended);
        }
        let mut memory = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut memory);
        if ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer)).is_err()
            || buffer.filled().is_empty()
        {
            return Poll::Ready(Io::Ended);
        }
        let Some(frames) = &mut self.frames else {
            self.input.extend_from_slice(buffer.filled());
            return Poll::Ready(Io::Read);
        };
        if let Err(error) = frames.unwrap_into(buffer.filled(), &mut self.input) {
            tracing::debug!(peer = %self.stream.info().peer_addr, %error, "closing an MQTT connection");
            frames.is_closed = true;
        }
        if let Some(ping) = frames.ping.take().filter(|_| !self.is_write_closed) {
            let before = self.open.len();
            websocket::put_pong(&ping, &mut self.open);
            self.response_bytes += self.open.len() - before;
            self.unwritten_since.get_or_insert_with(Instant::now);
        }
        Poll::Ready(Io::Read)
    }

    /// Ready if it made progress. Without output it is pending, and registers no waker.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.unwritten_since.is_none() {
            return Poll::Pending;
        }
        let mut result = Poll::Pending;
        if self.unwritten_bytes() > 0 {
            let written = ready!(self.poll_write_slices(context));
            self.is_write_closed = !written.as_ref().is_ok_and(|bytes| *bytes > 0);
            self.consume(written.unwrap_or(0));
            self.unwritten_since = Some(Instant::now());
            result = Poll::Ready(());
        }
        // TLS has a buffer of its own.
        if self.is_write_closed
            || (self.unwritten_bytes() == 0 && Pin::new(&mut self.stream).poll_flush(context).is_ready())
        {
            (self.sealed, self.open) = (VecDeque::new(), BytesMut::new());
            (self.sealed_bytes, self.response_bytes, self.unwritten_since) = (0, 0, None);
            result = Poll::Ready(());
        }
        result
    }

    fn poll_write_slices(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let parts = self.sealed.iter().map(|part| &part[..]).chain([&self.open[..]]);
        let (mut slices, mut count) = ([IoSlice::new(&[]); SLICES_MAX], 0);
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
            count += 1;
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, &slices[..count])
    }

    fn consume(&mut self, mut bytes: usize) {
        self.response_bytes = self.response_bytes.saturating_sub(bytes);
        while let Some(first) = self.sealed.front_mut().filter(|_| bytes > 0) {
            let taken = bytes.min(first.len());
            first.advance(taken);
            if first.is_empty() {
                self.sealed.pop_front();
            }
            self.sealed_bytes -= taken;
            bytes -= taken;
        }
        self.open.advance(bytes);
    }
}
