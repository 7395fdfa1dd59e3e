//! Frames over a stream, buffered in both directions so that a blocked writer never blocks the reader.

use std::io;

use bytes::{Bytes, BytesMut};
use ledgermq_listener::Reservation;
use ledgermq_peers::{ByteStream, Connect as _, PeerTls};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::{Frame, FrameError, decode};
use ledgermq_remoting::gateway::MARKER;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};

const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 1024 * 1024;
const LENGTH_BYTES: usize = 4;

pub type NodePipe = Pipe<Box<dyn ByteStream>>;

pub struct Pipe<S> {
    read: ReadHalf<S>,
    write: WriteHalf<S>,
    input: BytesMut,
    input_memory: Reservation,
    output: BytesMut,
    /// TLS keeps written bytes until they are flushed.
    is_unflushed: bool,
}

impl<S: ByteStream> Pipe<S> {
    pub fn new(stream: S) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self {
            read,
            write,
            input: BytesMut::new(),
            input_memory: Reservation::default(),
            output: BytesMut::new(),
            is_unflushed: false,
        }
    }

    pub fn into_stream(self) -> S {
        self.read.unsplit(self.write)
    }

    pub fn queue(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    pub fn queue_frame(&mut self, frame: &Frame) -> io::Result<()> {
        frame.encode(&mut self.output).map_err(io::Error::other)
    }

    pub fn queued_bytes(&self) -> usize {
        self.output.len()
    }

    pub fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// The next complete frame that was read, with a copy of its bytes: relayed unchanged, they keep their signature.
    pub fn next_frame(&mut self) -> Result<Option<(Frame, Bytes)>, FrameError> {
        let length = self.input.first_chunk().map(|length| u32::from_be_bytes(*length) as usize);
        let bytes = length.and_then(|length| self.input.get(..length.saturating_add(LENGTH_BYTES)));
        let bytes = bytes.map(Bytes::copy_from_slice);
        Ok(decode(&mut self.input)?.zip(bytes))
    }

    /// Reads or writes once. The end of the stream is an error. Cancel safe.
    pub async fn step(&mut self, may_read: bool) -> io::Result<()> {
        let Self { read, write, input, input_memory, output, is_unflushed } = self;
        // A gateway knows no users, so all its clients share one budget.
        input_memory
            .cover(input.len(), true)
            .inspect_err(|error| tracing::warn!(%error, "closing a connection"))
            .map_err(io::Error::other)?;
        // An idle connection must not keep the buffers of its longest frames.
        for buffer in [&mut *input, &mut *output] {
            if buffer.is_empty() {
                *buffer = BytesMut::new();
            }
        }
        input.reserve(input.len().clamp(READ_BYTES_MIN, READ_BYTES_MAX));
        let must_write = !output.is_empty() || *is_unflushed;
        let written = async {
            if output.is_empty() {
                write.flush().await?;
            } else if write.write_buf(output).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero));
            } else {
                return Ok(true);
            }
            Ok(false)
        };
        tokio::select! {
            biased;
            needs_flush = written, if must_write => *is_unflushed = needs_flush?,
            bytes = read.read_buf(input), if may_read => if bytes? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            },
            else => std::future::pending::<()>().await,
        }
        Ok(())
    }

    /// Writes everything that is queued.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.write.write_all_buf(&mut self.output).await?;
        self.write.flush().await
    }

    /// Writes what is queued while it waits for the next frame.
    pub async fn receive(&mut self) -> io::Result<(Frame, Bytes)> {
        loop {
            if let Some(frame) = self.next_frame().map_err(io::Error::other)? {
                return Ok(frame);
            }
            self.step(true).await?;
        }
    }

    /// Writes what is queued, and discards what arrives until the other side closes the connection.
    pub async fn finish(mut self) {
        while self.step(true).await.is_ok() {
            self.input.clear();
        }
    }
}

/// Opens a connection to a broker or a gateway with this request, and returns the first response.
pub async fn open(nodes: &PeerTls, address: &str, request: &Frame) -> io::Result<(NodePipe, Frame)> {
    let mut pipe = Pipe::new(nodes.connect(address).await?);
    pipe.queue(&[MARKER]);
    pipe.queue_frame(request)?;
    let (first, _) = pipe.receive().await?;
    if first.code != response::SUCCESS {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, first.remark.unwrap_or_default()));
    }
    Ok((pipe, first))
}
