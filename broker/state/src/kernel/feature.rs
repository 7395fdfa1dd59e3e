//! The events at which features meet. `machine::lifecycle` calls every feature for each of them.

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::Kernel;
use super::commands::retention::ExpiryCause;
use super::effects::Effects;
use super::inconsistency::Inconsistency;
use super::references::OwedRecord;
use super::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

/// Visits owed records. It may read files, so it runs without the state's lock.
pub(crate) type OwedScan = Box<dyn FnOnce(&mut dyn FnMut(OwedRecord))>;

/// No method has a default, so a feature cannot compile without an answer to each. The kernel has already made its own
/// change when a method is called, and no feature may depend on the order in which the others are called.
pub(crate) trait Feature {
    fn topic_deleted(&mut self, kernel: &mut Kernel, topic: TopicId);

    fn consumer_group_deleted(&mut self, kernel: &mut Kernel, group: ConsumerGroupId);

    /// Idle consumer groups that clients created were removed. One entry can remove many, so do not scan for each.
    fn consumer_groups_expired(&mut self, kernel: &mut Kernel, groups: &BTreeSet<ConsumerGroupId>);

    fn queues_added(&mut self, kernel: &mut Kernel, topic: TopicId, queues: Range<u32>);

    /// Messages have expired or were purged.
    fn messages_deleted(&mut self, kernel: &mut Kernel, deleted: &mut DeletedMessages, effects: &mut Effects);

    /// The log time was set back, and so must be every time that the feature stores.
    fn time_rewound(&mut self, kernel: &mut Kernel, rewind: Rewind, effects: &mut Effects);

    /// A recovery or restore may have taken back entries whose results clients have seen.
    fn history_began(&mut self, kernel: &mut Kernel);

    /// The records outside the queues that pin the log until retention stores them again.
    fn owed_records(&mut self, kernel: &Kernel) -> Option<OwedScan>;

    /// The oldest byte that the feature refers to from a later entry, and the topic. The log is not released beyond it.
    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)>;

    /// Whether each record finds those that it refers to. A checkpoint or snapshot that fails this is rejected, so it
    /// must hold for everything that any release has stored.
    fn check_references(&self, kernel: &Kernel) -> Result<(), Inconsistency>;

    /// The other invariants, which tests and the simulation check after every entry.
    fn check_invariants(&self, kernel: &Kernel) -> Result<(), Inconsistency>;
}

/// What one command has deleted from the queues of a topic.
#[derive(Debug)]
pub(crate) struct DeletedMessages {
    pub(crate) topic: TopicId,
    pub(crate) cause: ExpiryCause,
    pub(crate) stored_before: UnixMillis,
    /// No range is empty.
    pub(crate) queues: Vec<(u32, Range<u64>)>,
    /// Features add the messages that their consumers had not read.
    pub(crate) unread: u64,
}
