//! Delayed messages and the task that fires them.

pub(crate) mod delayed;

use std::sync::Arc;

use tokio::sync::Notify;

use crate::kernel::Kernel;

pub(crate) struct Timers {
    kernel: Arc<Kernel>,
    /// A delayed message was stored: the next timer may be another one.
    changed: Arc<Notify>,
}

impl Timers {
    pub(crate) fn new(kernel: &Arc<Kernel>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), changed: Arc::default() })
    }
}
