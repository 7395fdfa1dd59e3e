//! Limits the memory and the time of the requests that are still arriving on a connection.
//!
//! A request counts from the first time that its stream has to wait for more bytes, so one that arrives whole costs
//! nothing.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use futures_util::FutureExt as _;
use ledgermq_edge::Edge;
use ledgermq_listener::{ClientConnectInfo, Reservation};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::access::credential;

/// The longest pause within a message.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const PREFIX_BYTES: usize = 5;

/// The unfinished requests of one connection.
pub(crate) struct Unfinished {
    edge: Edge,
    peer: IpAddr,
    certificate: Option<Arc<str>>,
    total: Mutex<Total>,
}

struct Total {
    bytes: usize,
    reservation: Reservation,
    /// A request has had a valid credential, or none is required.
    is_admitted: bool,
}

impl Unfinished {
    pub fn new(edge: Edge, info: &ClientConnectInfo) -> Arc<Self> {
        let total = Total {
            bytes: 0,
            reservation: Reservation::default(),
            is_admitted: edge.guard().lets_everybody_in(),
        };
        Arc::new(Self {
            edge,
            peer: info.peer_addr.ip(),
            certificate: info.certificate.clone(),
            total: Mutex::new(total),
        })
    }

    /// `headers` is called only while the connection has not authenticated.
    pub fn share(self: &Arc<Self>, headers: impl FnOnce() -> Option<MetadataMap>) -> Box<Share> {
        let headers = if self.total.lock().is_admitted { None } else { headers() };
        let header_bytes = headers
            .iter()
            .flat_map(|it| it.as_ref().iter())
            .map(|(name, value)| name.as_str().len() + value.len())
            .sum();
        Box::new(Share { connection: Arc::clone(self), headers, header_bytes, bytes: 0, pause: None })
    }
}

/// What one stream adds to [`Unfinished`].
pub(crate) struct Share {
    connection: Arc<Unfinished>,
    headers: Option<MetadataMap>,
    header_bytes: usize,
    bytes: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Share {
    pub fn end_pause(&mut self) {
        self.pause = None;
    }

    /// Called when the stream has to wait for the client.
    pub fn wait(&mut self, progress: &Progress, context: &mut Context<'_>) -> Result<(), Status> {
        let pause =
            (progress.current > 0).then(|| self.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE_MAX))));
        if pause.is_some_and(|pause| pause.poll_unpin(context).is_ready()) {
            return Err(Status::cancelled(format!(
                "no byte of an unfinished request arrived for {PAUSE_MAX:?}"
            )));
        }
        self.resize(self.header_bytes + progress.largest)
    }

    fn resize(&mut self, to: usize) -> Result<(), Status> {
        let Unfinished { edge, peer, certificate, total } = &*self.connection;
        let Total { bytes, reservation, is_admitted } = &mut *total.lock();
        *bytes = *bytes + to - std::mem::replace(&mut self.bytes, to);
        let needs_memory = to > 0 && *bytes > Reservation::CONNECTION_BYTES_FREE;
        if let Some(headers) = self.headers.take_if(|_| needs_memory && !*is_admitted) {
            let authenticated = edge.guard().authenticate(
                credential(&headers, certificate.as_deref()),
                Some(*peer),
                Instant::now(),
            );
            *is_admitted = matches!(authenticated.now_or_never(), Some(Ok(_)));
        }
        reservation.cover(*bytes, *is_admitted).map_err(|error| Status::resource_exhausted(error.to_string()))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        // If the rest does not fit, the stream that made it grow has failed.
        let _ = self.resize(0);
    }
}

/// Follows the boundaries of the messages in a stream.
#[derive(Default)]
pub(crate) struct Progress {
    /// The bytes that have arrived of the current message, with its prefix.
    current: usize,
    /// The last four bytes of the prefix.
    announced: u32,
    /// A decoder keeps the buffer of its largest message.
    largest: usize,
}

impl Progress {
    pub fn advance(&mut self, mut piece: &[u8]) {
        while let Some(first) = piece.first() {
            let taken = if self.current < PREFIX_BYTES {
                self.announced = self.announced << 8 | u32::from(*first);
                1
            } else {
                piece.len().min(self.missing())
            };
            (piece, self.current) = (&piece[taken..], self.current + taken);
            self.largest = self.largest.max(self.current);
            if self.missing() == 0 {
                self.current = 0;
            }
        }
    }

    fn missing(&self) -> usize {
        PREFIX_BYTES + self.announced as usize - self.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_stream_counts_as_its_largest_message_however_it_is_split() {
        let message = |bytes: u32| [&[0][..], &bytes.to_be_bytes(), &vec![7; bytes as usize]].concat();
        let stream = [0, 300, 0, 20, 200].map(message).concat();
        for size in 1..stream.len() {
            let mut progress = Progress::default();
            stream[..stream.len() - 1].chunks(size).for_each(|piece| progress.advance(piece));
            assert_eq!((progress.largest, progress.current), (305, 204));
        }
    }
}
