//! Topics: their creation, deletion, description and settings.

pub(crate) mod audit_topic;
mod creation;
pub(crate) mod naming;
pub(crate) mod topic_config;

use std::sync::Arc;

use crate::consumers::Consumers;
use crate::kernel::Kernel;
use crate::kernel::reservations::Reservations;

pub(crate) struct Topics {
    kernel: Arc<Kernel>,
    consumers: Arc<Consumers>,
    new_topics: Reservations,
}

impl Topics {
    pub(crate) fn new(kernel: &Arc<Kernel>, consumers: &Arc<Consumers>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            consumers: Arc::clone(consumers),
            new_topics: Reservations::default(),
        })
    }
}
