//! The coordinators of Kafka's consumer groups and transactions.

pub(crate) mod partition_groups;
pub(crate) mod producers;

use std::sync::Arc;

use ledgermq_state::TopicId;

use self::partition_groups::PartitionGroups;
use crate::kernel::Kernel;
use crate::produce::ExternalReaders;

pub(crate) struct Kafka {
    kernel: Arc<Kernel>,
    partition_groups: PartitionGroups,
}

impl Kafka {
    pub(crate) fn new(kernel: &Arc<Kernel>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), partition_groups: PartitionGroups::default() })
    }
}

impl ExternalReaders for Kafka {
    fn reads(&self, topic: TopicId) -> bool {
        self.has_partition_group(topic)
    }
}
