//! Consumption by leases: receives, acknowledgements, renewals, dead letters and lite subscriptions.

pub(crate) mod acknowledge;
mod arrivals;
pub(crate) mod dead_letters;
mod gate;
pub(crate) mod lite;
pub(crate) mod order_keys;
pub(crate) mod receive;
mod release;
pub(crate) mod renewal;

use std::sync::Arc;

use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_state::TopicId;

use self::arrivals::Arrivals;
use self::gate::DeliveryGate;
use self::lite::TakeoverNotices;
use self::order_keys::OrderKeys;
use crate::consumers::Consumers;
use crate::coordinator::Coordinator;
use crate::kernel::Kernel;
use crate::offsets::Offsets;
use crate::topics::Topics;
use crate::traffic::History;

pub(crate) struct Delivery {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    offsets: Arc<Offsets>,
    coordinator: Arc<Coordinator>,
    arrivals: Arc<Arrivals>,
    gate: DeliveryGate,
    order_keys: OrderKeys,
    takeover_notices: TakeoverNotices,
}

impl Delivery {
    pub(crate) fn new(
        kernel: &Arc<Kernel>,
        history: &Arc<History>,
        consumers: &Arc<Consumers>,
        topics: &Arc<Topics>,
        offsets: &Arc<Offsets>,
        coordinator: &Arc<Coordinator>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            consumers: Arc::clone(consumers),
            topics: Arc::clone(topics),
            offsets: Arc::clone(offsets),
            coordinator: Arc::clone(coordinator),
            arrivals: Arc::default(),
            gate: DeliveryGate::default(),
            order_keys: OrderKeys::default(),
            takeover_notices: TakeoverNotices::default(),
        })
    }

    /// Whether [`order_keys::read`] needs no record for this message.
    pub(crate) fn has_order_key(&self, topic: TopicId, queue: QueueId, offset: QueueOffset) -> bool {
        self.order_keys.get(topic, queue, offset, || None).is_some()
    }
}
