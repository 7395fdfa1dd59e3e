//! Sends, atomic batches and record batches on their way into the log.

pub(crate) mod batches;
mod partition_writes;
mod predecessors;
mod rotation;
pub(crate) mod send;

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_state::TopicId;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::rotation::Rotation;
use crate::consumers::Consumers;
use crate::kernel::Kernel;
use crate::timers::Timers;
use crate::topics::Topics;
use crate::traffic::History;
use crate::transactions::Transactions;

pub(crate) struct Producers {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    timers: Arc<Timers>,
    transactions: Arc<Transactions>,
    rotation: Rotation,
    /// When this node last took a batch that a Kafka client built. The log does not know a producer without idempotence.
    partition_writes: Mutex<BTreeMap<TopicId, Instant>>,
    external_readers: Arc<dyn ExternalReaders>,
}

impl Producers {
    pub(crate) fn new(
        kernel: &Arc<Kernel>,
        history: &Arc<History>,
        consumers: &Arc<Consumers>,
        topics: &Arc<Topics>,
        timers: &Arc<Timers>,
        transactions: &Arc<Transactions>,
        external_readers: Arc<dyn ExternalReaders>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            consumers: Arc::clone(consumers),
            topics: Arc::clone(topics),
            timers: Arc::clone(timers),
            transactions: Arc::clone(transactions),
            rotation: Rotation::default(),
            partition_writes: Mutex::default(),
            external_readers,
        })
    }
}

/// Consumers whose positions the queues of this broker group do not record, such as Kafka's consumer groups.
pub(crate) trait ExternalReaders: Send + Sync {
    /// Whether one is known to read the topic.
    fn reads(&self, topic: TopicId) -> bool;
}
