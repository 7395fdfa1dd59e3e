//! Enforces a limit on creations that run concurrently.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts creations that are proposed and not applied, so that concurrent ones cannot pass a limit together.
#[derive(Debug, Default)]
pub(crate) struct Reservations(AtomicU64);

pub(crate) struct Reserved<'a>(&'a Reservations);

impl Reservations {
    pub(crate) fn reserve(&self, existing: impl FnOnce() -> usize, max: u64) -> Option<Reserved<'_>> {
        let others = self.0.fetch_add(1, Ordering::SeqCst);
        let reserved = Reserved(self);
        (existing() as u64 + others < max).then_some(reserved)
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}
