//! Knows of each message when it was due and whether it has arrived. A body begins with the number of its message.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{Buf as _, Bytes};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::MESSAGE_BYTES;
use crate::latency::{Latency, LatencyRecorder};

/// Longer than the brokers wait before they deliver a message again.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Tally {
    /// The number of the first message. It is random, so that a message of another run is recognized.
    first: u64,
    /// `None` once the message has arrived.
    due: RefCell<Vec<Option<Instant>>>,
    /// The latency of the messages that are due from then on is recorded.
    pub timed_from: Cell<Option<Instant>>,
    latencies: RefCell<LatencyRecorder>,
    pub duplicates: Cell<u64>,
    /// The messages whose acknowledgement the broker has confirmed.
    confirmed: watch::Sender<u64>,
}

impl Tally {
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self {
            first: rand::random(),
            due: RefCell::default(),
            timed_from: Cell::new(None),
            latencies: RefCell::new(LatencyRecorder::new()?),
            duplicates: Cell::new(0),
            confirmed: watch::Sender::new(0),
        })
    }

    /// Returns the body of a new message.
    pub fn issue(&self, due: Instant) -> Bytes {
        let mut body = vec![b'.'; MESSAGE_BYTES];
        body[..8].copy_from_slice(&self.first.wrapping_add(self.issued()).to_be_bytes());
        self.due.borrow_mut().push(Some(due));
        body.into()
    }

    pub fn issued(&self) -> u64 {
        self.due.borrow().len() as u64
    }

    /// Returns whether the message arrives for the first time.
    pub fn arrive(&self, mut body: &[u8]) -> anyhow::Result<bool> {
        let index = (body.len() == MESSAGE_BYTES).then(|| body.get_u64().wrapping_sub(self.first));
        let mut all = self.due.borrow_mut();
        let due = index.and_then(|index| all.get_mut(usize::try_from(index).ok()?));
        let Some(due) = due.context("received a message that this run did not send")?.take() else {
            self.duplicates.set(self.duplicates.get() + 1);
            return Ok(false);
        };
        if self.timed_from.get().is_some_and(|from| due >= from) {
            self.latencies.borrow_mut().record(due.elapsed());
        }
        Ok(true)
    }

    pub fn confirm(&self, messages: u64) {
        self.confirmed.send_modify(|confirmed| *confirmed += messages);
    }

    pub fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    /// Waits until at most `lag` messages are unconfirmed, and fails if that number stops falling.
    pub async fn wait_for_lag(&self, lag: u64) -> anyhow::Result<()> {
        while self.issued() - self.confirmed() > lag {
            let (before, mut watched) = (self.confirmed(), self.confirmed.subscribe());
            if timeout(SILENCE_MAX, watched.wait_for(|confirmed| *confirmed > before)).await.is_err() {
                let (issued, missing) = (self.issued(), self.due.borrow().iter().flatten().count() as u64);
                bail!(
                    "no progress for {SILENCE_MAX:?}: of {issued} messages, {missing} did not arrive, and the \
                     acknowledgements of {} others are not confirmed",
                    issued - before - missing
                );
            }
        }
        Ok(())
    }

    pub fn latency(&self) -> Option<Latency> {
        let latencies = self.latencies.borrow();
        (latencies.count() > 0).then(|| latencies.summary())
    }
}
