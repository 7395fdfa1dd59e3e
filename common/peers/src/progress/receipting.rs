//! The accepting end of a connection between nodes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tonic::transport::server::Connected;

use super::frames::{Frames, RECEIPT};

const RECEIPT_INTERVAL: Duration = Duration::from_millis(250);
/// Far more than pings amount to.
const RECEIPT_BYTES_MIN: usize = 4_096;

/// The stream of an HTTP/2 server, with receipts between the server's frames. One task must both read and write it.
pub struct Receipting<S> {
    stream: S,
    written: Frames,
    /// Since the last receipt.
    read_bytes: usize,
    receipt_at: Instant,
    /// The rest of a receipt, which precedes the next write.
    unsent: &'static [u8],
}

impl<S: AsyncWrite + Unpin> Receipting<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, written: Frames::default(), read_bytes: 0, receipt_at: Instant::now(), unsent: &[] }
    }

    fn poll_receipt(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent = &self.unsent[written..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Receipting<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.read_bytes = self.read_bytes.saturating_add(buffer.filled().len() - before);
        let is_due = self.read_bytes >= RECEIPT_BYTES_MIN && self.receipt_at.elapsed() >= RECEIPT_INTERVAL;
        if is_due && self.unsent.is_empty() && self.written.may_insert() {
            (self.read_bytes, self.receipt_at) = (0, Instant::now());
            self.unsent = &RECEIPT;
            // The server's next write or flush completes the receipt, or meets the same error.
            let _ = self.poll_flush(context);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Receipting<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_receipt(context))?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
        let mut left = written;
        for slice in slices {
            let part = &slice[..left.min(slice.len())];
            self.written.pass(part);
            left -= part.len();
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_receipt(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: Connected> Connected for Receipting<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}
