//! What is counted of the connections between nodes, and how often the same thing is said about them: nodes
//! that do not come together try again many times a second.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use ledgermq_monitoring::{Exposition, metrics};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};

use crate::refusal::Reason;

/// A log line about one node and one reason comes at most once in this time.
const SAY_AGAIN: Duration = Duration::from_secs(60);
/// Beyond, the oldest are forgotten: addresses are anybody's.
const SAID_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Figures {
    /// As [`Self::open`] has them.
    open: [AtomicU64; 2],
    failed: [AtomicU64; Reason::ALL.len()],
    /// The files changed and could not be used.
    pub(crate) is_stale: AtomicBool,
    said: Mutex<HashMap<(String, Reason), Instant>>,
}

impl Figures {
    /// Counts a connection that failed, and answers whether to say so.
    pub(crate) fn failed(&self, with: &str, reason: Reason) -> bool {
        if let Some((_, count)) = Reason::ALL.iter().zip(&self.failed).find(|(known, _)| **known == reason) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.is_news(with, reason)
    }

    pub(crate) fn is_news(&self, with: &str, reason: Reason) -> bool {
        let (mut said, now) = (self.said.lock(), Instant::now());
        if said.len() >= SAID_MAX {
            said.retain(|_, at| now.duration_since(*at) < SAY_AGAIN);
        }
        if said.len() >= SAID_MAX {
            said.clear();
        }
        let about = (with.to_owned(), reason);
        if said.get(&about).is_some_and(|at| now.duration_since(*at) < SAY_AGAIN) {
            return false;
        }
        said.insert(about, now);
        true
    }

    /// Connections to other nodes that are open: in plaintext, by TLS.
    pub(crate) fn open(&self) -> [u64; 2] {
        self.open.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// `expires_s` is `None` where nodes speak plaintext.
    pub(crate) fn expose(&self, expires_s: Option<u64>, out: &mut Exposition) {
        out.by_label(metrics::ledgermq_peer_connections, ["plaintext", "tls"].into_iter().zip(self.open()));
        let failed = Reason::ALL.iter().zip(&self.failed);
        let failed = failed.map(|(reason, count)| (reason.label(), count.load(Ordering::Relaxed)));
        out.by_label(metrics::ledgermq_peer_handshakes_failed_total, failed);
        out.optional(metrics::ledgermq_peer_certificate_expires_seconds, expires_s);
        let stale = u64::from(self.is_stale.load(Ordering::Relaxed));
        out.optional(metrics::ledgermq_peer_certificate_stale, expires_s.map(|_| stale));
    }
}

/// A connection that is counted while it is open.
pub(crate) struct Counted<IO> {
    io: IO,
    figures: Arc<Figures>,
    is_tls: bool,
}

impl<IO> Counted<IO> {
    pub(crate) fn new(io: IO, figures: &Arc<Figures>, is_tls: bool) -> Self {
        let counted = Self { io, figures: Arc::clone(figures), is_tls };
        counted.count().fetch_add(1, Ordering::Relaxed);
        counted
    }

    fn count(&self) -> &AtomicU64 {
        let [plaintext, tls] = &self.figures.open;
        if self.is_tls { tls } else { plaintext }
    }
}

impl<IO> Drop for Counted<IO> {
    fn drop(&mut self) {
        self.count().fetch_sub(1, Ordering::Relaxed);
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Counted<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

crate::delegate_writes!(impl<IO> for Counted<IO> => io);
