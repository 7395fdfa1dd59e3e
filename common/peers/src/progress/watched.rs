//! The dialling end of a connection between nodes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::frames::Frames;
use super::{PING_INTERVAL, Progress, SILENCE_MAX};
use crate::ByteStream;

/// The stream of an HTTP/2 client. It fails when the peer has vanished, so that the next call dials again.
pub struct Watched {
    stream: Box<dyn ByteStream>,
    read: Frames,
    progress: Progress,
    /// The silence counts from when this is noticed, because a process that was paused has sent no ping.
    is_ping_due: bool,
    timer: Pin<Box<Sleep>>,
}

impl Watched {
    pub(super) fn new(stream: Box<dyn ByteStream>, progress: Progress) -> Self {
        Self {
            stream,
            read: Frames::default(),
            progress,
            is_ping_due: false,
            timer: Box::pin(sleep(PING_INTERVAL)),
        }
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if Pin::new(&mut self.stream).poll_read(context, buffer)?.is_ready() {
            if self.read.pass(&buffer.filled()[before..]) {
                self.progress.advance();
            }
            self.is_ping_due = false;
            self.timer.as_mut().reset(Instant::now() + PING_INTERVAL);
            return Poll::Ready(Ok(()));
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            if std::mem::replace(&mut self.is_ping_due, true) {
                let why = format!("the peer sent nothing for {} s", (PING_INTERVAL + SILENCE_MAX).as_secs());
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)));
            }
            self.timer.as_mut().reset(Instant::now() + SILENCE_MAX);
        }
    }
}

crate::delegate_writes!(for Watched => stream);
