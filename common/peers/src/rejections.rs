//! When a connection is replaced because its peer rejects the calls.
//!
//! A name may have resolved to the wrong node, which keeps the connection alive for ever. Dialling again resolves the
//! name again. The calls on the former connection continue, so replacing that of the right node costs only a dial.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Limits the rate of dials to a peer that rejects every call.
const REPLACE_AFTER: Duration = Duration::from_millis(500);

/// The rejections on one connection.
#[derive(Debug, Default)]
pub struct Rejections(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    first_at: Option<Instant>,
    is_last_rejected: bool,
}

impl Rejections {
    pub fn record(&self, is_rejected: bool) {
        let mut state = self.0.lock();
        state.is_last_rejected = is_rejected;
        if is_rejected {
            state.first_at.get_or_insert_with(Instant::now);
        }
    }

    pub fn needs_new_connection(&self) -> bool {
        let state = self.0.lock();
        state.is_last_rejected && state.first_at.is_some_and(|at| at.elapsed() >= REPLACE_AFTER)
    }
}
