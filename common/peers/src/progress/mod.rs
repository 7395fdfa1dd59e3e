//! Tells a slow connection from a dead one.
//!
//! A response or a ping waits behind all bytes that were sent before it, and a write succeeds as soon as a kernel or a
//! proxy has buffered it. Only the receiver knows that a large request is arriving. It says so with *receipts*: empty
//! HTTP/2 frames of an extension type, which a peer that does not know them ignores (RFC 9113, section 5.5).
//!
//! | End | Wrapper | Job |
//! |---|---|---|
//! | accepts | [`Receipting`] | sends receipts while bytes arrive |
//! | dials | [`Watched`] | counts [`Progress`], and fails when no byte arrives despite a ping |

mod frames;
mod receipting;
mod watched;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::{Endpoint, Uri};
use tower::util::BoxService;

pub use self::receipting::Receipting;
pub use self::watched::Watched;
use crate::ByteStream;

const PING_INTERVAL: Duration = Duration::from_secs(2);
/// After a ping is due, any byte must arrive within this time.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// For the response to the ping itself.
const PING_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns an endpoint for [`Progress::connector`]. Its name only goes into `:authority`.
pub fn endpoint() -> Endpoint {
    Endpoint::from_static("http://ledgermq-peer")
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
}

/// Advances while requests reach the peer or responses arrive. Pings do not count.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Returns a connector whose connections count here.
    pub fn connector<F>(
        &self,
        dial: impl Fn() -> F + Send + 'static,
    ) -> BoxService<Uri, TokioIo<Watched>, io::Error>
    where
        F: Future<Output = io::Result<Box<dyn ByteStream>>> + Send + 'static,
    {
        let progress = self.clone();
        BoxService::new(tower::service_fn(move |_: Uri| {
            let (dialled, progress) = (dial(), progress.clone());
            async move { Ok(TokioIo::new(Watched::new(dialled.await?, progress))) }
        }))
    }

    /// Awaits `future`, and returns `None` after a whole `period` without progress.
    pub async fn unless_stalled<F: Future>(&self, period: Duration, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        loop {
            let before = self.0.load(Ordering::Relaxed);
            match tokio::time::timeout(period, &mut future).await {
                Ok(output) => return Some(output),
                Err(_) if self.0.load(Ordering::Relaxed) == before => return None,
                Err(_) => {}
            }
        }
    }

    fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::{Instant, sleep};

    use super::frames::RECEIPT;
    use super::*;

    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    #[tokio::test(start_paused = true)]
    async fn receipts_never_split_a_frame_or_a_header_block() {
        let block = [0, 0, 1, 1, 0, 0, 0, 0, 1, 7, 0, 0, 1, 9, 4, 0, 0, 0, 1, 7];
        let data = [0, 0, 2, 0, 0, 0, 0, 0, 1, 7, 7];
        // The pipe takes a receipt only in parts.
        let (outgoing, mut peer) = duplex(4);
        let mut port = Receipting::new(tokio::io::join(tokio::io::repeat(0), outgoing));
        let serve = async move {
            for byte in [&SETTINGS[..], &block, &data].concat() {
                sleep(Duration::from_secs(1)).await;
                port.read_exact(&mut [0; 8_192]).await.unwrap();
                port.write_all(&[byte]).await.unwrap();
            }
        };
        let mut sent = Vec::new();
        tokio::join!(serve, peer.read_to_end(&mut sent)).1.unwrap();
        assert_eq!(sent, [&SETTINGS[..], &RECEIPT, &block, &RECEIPT, &data].concat());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_lasts_while_receipts_arrive_and_a_connection_while_anything_does() {
        let ((near, mut far), progress, began) = (duplex(64), Progress::default(), Instant::now());
        let mut watched = Watched::new(Box::new(near), progress.clone());
        let peer = async {
            for frame in [[RECEIPT; 10], [SETTINGS; 10]].concat() {
                sleep(Duration::from_secs(1)).await;
                far.write_all(&frame).await.unwrap();
            }
        };
        let call = async {
            progress.unless_stalled(Duration::from_secs(3), std::future::pending::<()>()).await;
            began.elapsed().as_secs()
        };
        let mut bytes = Vec::new();
        let ((), call_s, read) = tokio::join!(peer, call, watched.read_to_end(&mut bytes));
        assert_eq!(
            (call_s, began.elapsed().as_secs(), read.unwrap_err().kind()),
            (15, 25, io::ErrorKind::TimedOut)
        );
    }
}
