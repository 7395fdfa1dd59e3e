//! Half messages, their ends, and the checks of those left open.

pub(crate) mod check_back;
pub(crate) mod conflicts;
pub(crate) mod transaction;

use std::sync::Arc;

use self::check_back::CheckBack;
use crate::kernel::Kernel;

pub(crate) struct Transactions {
    kernel: Arc<Kernel>,
    check_back: Arc<CheckBack>,
}

impl Transactions {
    pub(crate) fn new(kernel: &Arc<Kernel>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), check_back: Arc::default() })
    }

    pub(crate) fn sender_disconnected(&self, client_id: &str) {
        self.check_back.sender_disconnected(client_id);
    }
}
