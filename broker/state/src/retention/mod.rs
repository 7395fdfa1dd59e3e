//! Expiry, compaction, and releasing the log. This feature has no state: it plans from that of the others.

pub(crate) mod apply;
pub(crate) mod commands;
mod kept_size;
pub(crate) mod plans;
pub(crate) mod queue_sizes;
pub(crate) mod relocation;

use ledgermq_common::{LogIndex, PhysicalOffset};

use self::relocation::sizes::SizeCache;
use crate::access::HasAccess;
use crate::delivery::HasDelivery;
use crate::directory::HasDirectory;
use crate::kernel::feature::OwedScan;
use crate::kernel::state::State;
use crate::names::TopicId;
use crate::transactions::HasTransactions;

pub(crate) trait HasRetention: HasAccess + HasTransactions + HasDirectory + HasDelivery {
    /// Of all features.
    fn owed_records(&mut self) -> Vec<OwedScan>;

    /// The oldest byte that the kernel or a feature refers to from a later entry, and the topic.
    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)>;

    fn size_cache(local: &Self::Local) -> &SizeCache;

    /// How far the log is durable on this replica.
    fn flushed(local: &Self::Local) -> LogIndex;
}

impl<S: HasRetention> State<S> {
    fn flushed_index(&self) -> LogIndex {
        S::flushed(&self.local)
    }
}
