//! Whether the answer of a receive was passed on to its client.
//!
//! A leader renews leases only of deliveries of which it knows that (`broker::execution::renewal`), and gives
//! back what it knows to be lost (`broker::execution::give_back`). The answer carries an [`Arrival`]; the
//! edge that gives it to the client's connection confirms it when the last item is taken. Between nodes it
//! travels as a frame of its own, back along the link the answer came by.
//!
//! | What happens | What the leader learns |
//! |---|---|
//! | the client's connection took the last item | [`Fate::Arrived`] |
//! | nobody wants the answer any more: its client is gone, or another broker group was faster | [`Fate::NotBegun`] |
//! | the client's connection ends amid the answer | [`Fate::CutOff`] |
//! | the node that passes the answer on ends, or its link does | [`Fate::CutOff`]: nobody will say |
//! | the link has no room for the word | nothing, until the link ends |
//! | the client's connection breaks with the answer in its buffers | [`Fate::Arrived`], and it is lost |

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Arrived,
    /// No client has seen any of it, or will.
    NotBegun,
    /// The client may have seen some of it, or all.
    CutOff,
}

/// Tells nobody by default. Clones are of one answer.
#[derive(Clone, Default)]
pub struct Arrival(Option<Arc<Awaited>>);

struct Awaited {
    tell: Box<dyn Fn(Fate) + Send + Sync>,
    stage: AtomicU8,
}

const WAITING: u8 = 0;
const BEGUN: u8 = 1;
const CONFIRMED: u8 = 2;

impl Arrival {
    /// `tell` is called once: when the answer was passed on, or when the last clone is dropped before.
    pub fn new(tell: impl Fn(Fate) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(Awaited { tell: Box::new(tell), stage: AtomicU8::new(WAITING) })))
    }

    /// Whether anybody wants to know.
    pub fn is_awaited(&self) -> bool {
        self.0.is_some()
    }

    /// From here on the client may see some of the answer, or nobody can say that it does not.
    pub fn begin(&self) {
        if let Some(awaited) = &self.0 {
            // Confirmed before: nothing to change.
            let _ = awaited.stage.compare_exchange(WAITING, BEGUN, Ordering::AcqRel, Ordering::Acquire);
        }
    }

    pub fn confirm(&self) {
        if let Some(awaited) = &self.0
            && awaited.stage.swap(CONFIRMED, Ordering::AcqRel) != CONFIRMED
        {
            (awaited.tell)(Fate::Arrived);
        }
    }
}

impl Drop for Awaited {
    fn drop(&mut self) {
        match *self.stage.get_mut() {
            WAITING => (self.tell)(Fate::NotBegun),
            BEGUN => (self.tell)(Fate::CutOff),
            _ => {}
        }
    }
}

/// It is no part of what is answered.
impl PartialEq for Arrival {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for Arrival {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_awaited() { "awaited" } else { "not awaited" })
    }
}
