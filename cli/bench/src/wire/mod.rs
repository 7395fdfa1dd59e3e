//! Connections for clients that wait for each frame: the subscribers, and Kafka's transactional producer.

pub(crate) mod kafka;

use anyhow::{Context as _, ensure};
use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;

const READ_BYTES: usize = 64 * 1024;

/// The size of the frame at the start of the input, if enough of it is there to tell.
pub(crate) type FrameBytes = fn(&[u8]) -> Option<usize>;

/// It can be written while a read waits.
pub(crate) struct Wire {
    reader: Mutex<(OwnedReadHalf, BytesMut)>,
    writer: Mutex<OwnedWriteHalf>,
    frame_bytes: FrameBytes,
}

impl Wire {
    pub async fn connect(address: &str, frame_bytes: FrameBytes) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (reader, writer) = stream.into_split();
        Ok(Self { reader: Mutex::new((reader, BytesMut::new())), writer: Mutex::new(writer), frame_bytes })
    }

    pub async fn write(&self, bytes: &[u8]) -> anyhow::Result<()> {
        Ok(self.writer.lock().await.write_all(bytes).await?)
    }

    /// Returns the next frame. Dropping the future loses no input.
    pub async fn read(&self) -> anyhow::Result<BytesMut> {
        let (reader, input) = &mut *self.reader.lock().await;
        loop {
            let bytes = (self.frame_bytes)(input);
            if let Some(bytes) = bytes.filter(|bytes| *bytes <= input.len()) {
                return Ok(input.split_to(bytes));
            }
            input.reserve(bytes.unwrap_or(0).max(READ_BYTES));
            ensure!(reader.read_buf(input).await? > 0, "the broker closed the connection");
        }
    }
}
