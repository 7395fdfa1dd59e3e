//! Frees disk space: expires, compacts, relocates and evicts messages, and releases the log.

mod evacuation;
pub(crate) mod expiry;
mod relocation;
mod sealing;
pub(crate) mod size_limit;
pub(crate) mod tiering;
mod waiting_retries;

use std::sync::Arc;

use ledgermq_common::PhysicalOffset;
use parking_lot::Mutex;

use self::expiry::RetentionPass;
use crate::consumers::Consumers;
use crate::kernel::Kernel;

pub(crate) struct Retainer {
    kernel: Arc<Kernel>,
    consumers: Arc<Consumers>,
    /// What the last retention pass found; stale on a replica that no longer leads.
    last_pass: Mutex<RetentionPass>,
    unarchived_from: Mutex<Option<PhysicalOffset>>,
    tiering_failures: tiering::Failures,
}

impl Retainer {
    pub(crate) fn new(kernel: &Arc<Kernel>, consumers: &Arc<Consumers>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            consumers: Arc::clone(consumers),
            last_pass: Mutex::default(),
            unarchived_from: Mutex::default(),
            tiering_failures: tiering::Failures::default(),
        })
    }
}
