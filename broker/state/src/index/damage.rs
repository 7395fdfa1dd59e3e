//! Damage to the files of the derived state (ADR 0038).
//!
//! A lookup that meets a damaged block reports it here *before* it returns, and then returns less than the file has.
//! The report is permanent. A result therefore counts only if [`BrokerState::damage`](crate::BrokerState::damage) is `None` *afterwards*, which is
//! checked wherever a result leaves the state:
//!
//! | Exit | Checked |
//! |---|---|
//! | apply | after each entry |
//! | a checkpoint | before it commits and deletes files |
//! | a kept file | before it is committed |
//! | a snapshot | after each read of its stream |
//! | a proposal, a response | by the executor |
//!
//! The owner closes a damaged state and opens a new one. Opening verifies every file, and rebuilds the state from a
//! snapshot and the log if one fails.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

use ledgermq_raft_store::SnapshotReader;
use parking_lot::Mutex;

use crate::log_target::LOG_TARGET;

/// The first damage that a state has met. Its files share it.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    reason: OnceLock<String>,
    watcher: Mutex<Option<Waker>>,
}

impl Damage {
    pub(crate) fn report(&self, reason: String) {
        if self.reason.set(reason).is_ok() {
            tracing::error!(target: LOG_TARGET, reason = self.reason(), "the derived state is damaged");
            if let Some(watcher) = self.watcher.lock().take() {
                watcher.wake();
            }
        }
    }

    /// Only one task may wait at a time.
    pub(crate) async fn wait(&self) -> &str {
        std::future::poll_fn(|context| {
            *self.watcher.lock() = Some(context.waker().clone());
            self.reason().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.reason().map_or(Ok(()), |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason)))
    }

    /// Returns a stream that fails once damage is reported, because its bytes may be incomplete.
    pub(crate) fn guard(self: &Arc<Self>, stream: SnapshotReader) -> SnapshotReader {
        let damage = Arc::clone(self);
        Box::new(AfterRead(stream, move |read| damage.check().and(read)))
    }
}

/// The file that some bytes belong to, and where to report their damage. The default is for bytes in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    pub(crate) path: PathBuf,
    pub(crate) damage: Arc<Damage>,
}

/// Passes the result of each read through a function.
pub(crate) struct AfterRead<F>(pub(crate) SnapshotReader, pub(crate) F);

impl<F: Fn(io::Result<usize>) -> io::Result<usize>> Read for AfterRead<F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        (self.1)(self.0.read(out))
    }
}
