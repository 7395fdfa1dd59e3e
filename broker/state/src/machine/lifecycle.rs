//! Where features meet. Each event changes the kernel, and then calls every [`Feature`].

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use super::applied::Applied;
use crate::kernel::commands::history::BeginHistory;
use crate::kernel::commands::naming::{DeleteTopic, ExpireConsumerGroups, UpdateTopic};
use crate::kernel::commands::time::RewindTime;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{Feature, OwedScan};
use crate::kernel::inconsistency::Inconsistency;
use crate::kernel::refusal::Refusal;
use crate::kernel::topics::TopicResult;
use crate::names::{Generation, TopicId};
use crate::retention::apply::{Expired, expire, release_log};
use crate::retention::commands::{ExpireMessages, ReleaseLog};
use crate::routing::commands::generation::PrepareGeneration;

impl Applied {
    /// Returns whether the topic existed.
    pub(super) fn delete_topic(&mut self, command: &DeleteTopic) -> bool {
        let Some(topic) = self.kernel.remove_topic(&command.name) else { return false };
        self.each_feature(|feature, kernel| feature.topic_deleted(kernel, topic));
        true
    }

    /// Returns whether the consumer group existed.
    pub(super) fn delete_consumer_group(&mut self, name: &str) -> bool {
        let Some(group) = self.kernel.remove_consumer_group(name) else { return false };
        self.each_feature(|feature, kernel| feature.consumer_group_deleted(kernel, group));
        true
    }

    /// Returns the names of the groups whose removal loses nothing.
    pub(super) fn expire_consumer_groups(&mut self, command: &ExpireConsumerGroups) -> Vec<String> {
        let (mut names, mut groups) = (Vec::new(), BTreeSet::new());
        for &id in &command.consumer_groups {
            if self.delivery.may_expire(&self.kernel, id)
                && let Some(name) = self.kernel.consumer_groups.get(&id).map(|group| group.name.clone())
            {
                groups.extend(self.kernel.remove_consumer_group(&name));
                names.push(name);
            }
        }
        self.each_feature(|feature, kernel| feature.consumer_groups_expired(kernel, &groups));
        names
    }

    pub(super) fn update_topic_settings(&mut self, command: UpdateTopic) -> Result<TopicResult, Refusal> {
        let (id, added) =
            self.kernel.update_topic(command, |id| self.routing.generations_of(id).is_some())?;
        self.add_queues(id, added);
        Ok(TopicResult { id, created: false })
    }

    pub(super) fn prepare_next_generation(
        &mut self,
        command: PrepareGeneration,
    ) -> Result<Generation, Refusal> {
        let topic = command.topic;
        let (current, added) = self.routing.prepare_generation(&mut self.kernel, command)?;
        self.add_queues(topic, added);
        Ok(current)
    }

    fn add_queues(&mut self, topic: TopicId, added: Range<u32>) {
        if !added.is_empty() {
            self.each_feature(|feature, kernel| feature.queues_added(kernel, topic, added.clone()));
        }
    }

    pub(super) fn expire_messages(
        &mut self,
        command: &ExpireMessages,
        effects: &mut Effects,
    ) -> Result<Expired, Refusal> {
        let Some(mut deleted) = expire(&mut self.kernel, &self.access, &self.storage, command)? else {
            return Ok(Expired { messages: 0, unread: 0 });
        };
        self.each_feature(|feature, kernel| feature.messages_deleted(kernel, &mut deleted, effects));
        let messages = deleted.queues.iter().map(|(_, offsets)| offsets.end - offsets.start).sum();
        Ok(Expired { messages, unread: deleted.unread })
    }

    /// Returns whether the log time was ahead.
    pub(super) fn rewind_time(&mut self, command: RewindTime, effects: &mut Effects) -> bool {
        let Some(rewind) = self.kernel.rewind_log_time(command.to) else { return false };
        // The next checkpoint replaces the files of the window, in which expired ids would be young again.
        self.unwritten.first_new_id = 0;
        self.each_feature(|feature, kernel| feature.time_rewound(kernel, rewind, effects));
        true
    }

    pub(super) fn begin_new_history(&mut self, command: BeginHistory) -> bool {
        self.kernel.begin_history(command);
        self.each_feature(|feature, kernel| feature.history_began(kernel));
        true
    }

    pub(super) fn owed_by_features(&mut self) -> Vec<OwedScan> {
        let mut scans = Vec::new();
        self.each_feature(|feature, kernel| scans.extend(feature.owed_records(kernel)));
        scans
    }

    pub(super) fn oldest_late_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        self.features()
            .filter_map(Feature::oldest_reference)
            .chain(self.kernel.references.late.oldest())
            .min()
    }

    pub(super) fn release_log(&mut self, command: ReleaseLog) -> PhysicalOffset {
        let oldest = self.oldest_late_reference().map(|(at, _)| at);
        release_log(&mut self.kernel, &mut self.transactions, oldest, command)
    }

    /// After loading a checkpoint or a snapshot.
    pub(super) fn check_loaded(&self) -> Result<(), Inconsistency> {
        self.kernel.check_references()?;
        self.features().try_for_each(|feature| feature.check_references(&self.kernel))
    }

    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        self.check_loaded()?;
        self.kernel.check_invariants()?;
        self.features().try_for_each(|feature| feature.check_invariants(&self.kernel))
    }
}
