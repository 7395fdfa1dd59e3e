//! When a topic, or the whole broker group, was last closed to sends or reopened, when a compacted topic grew, and when
//! the broker group began to delegate ids to their runs.
//!
//! Each of these moves sends between broker groups. Edges ask the others for duplicates until the deduplication window
//! has passed.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `TopicReopened` | `c` 4, topic u32 | the log time |
//! | `GroupReopened` | `c` 5 | the log time |
//! | `RunsSince` | `c` 6 | the log time; absent if the group had no topic then |

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features::{FeatureLevel, ID_RUNS, REOPENING_TIMES};
use ledgermq_common::topic_config::{TopicConfig, perm};

use super::Kernel;
use super::state::{HasKernel, State};
use super::time::Rewind;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::names::TopicId;

#[derive(Debug, Default)]
pub(crate) struct Reopened {
    topics: BTreeMap<TopicId, UnixMillis>,
    group: UnixMillis,
    runs_since: UnixMillis,
}

in_map! { TopicReopened => UnixMillis, Kernel.configs.reopened.topics }
alone! { GroupReopened => UnixMillis, Kernel.configs.reopened.group }
alone! { RunsSince => UnixMillis, Kernel.configs.reopened.runs_since }

impl Reopened {
    pub(crate) fn of(&self, topic: TopicId) -> UnixMillis {
        self.topics.get(&topic).map_or(self.group, |at| self.group.max(*at))
    }
}

impl Kernel {
    /// Called before `config` replaces the configuration of a topic, also of one that was just deleted.
    pub(super) fn note_topic_reopening(&mut self, topic: TopicId, config: &TopicConfig) {
        let is_open = |config: &TopicConfig| config.may_write() && config.write_queues_of(1) > 0;
        if !self.topics.contains_key(&topic) {
            self.dirty
                .extend(self.configs.reopened.topics.remove(&topic).map(|_| RecordKey::TopicReopened(topic)));
        } else if self.feature_level() >= REOPENING_TIMES
            && is_open(config) != is_open(&self.topic_config(topic))
        {
            self.configs.reopened.topics.insert(topic, self.scalars.now);
            self.dirty.insert(RecordKey::TopicReopened(topic));
        }
    }

    pub(super) fn rewind_reopenings(&mut self, rewind: Rewind) {
        let Reopened { topics, group, runs_since } = &mut self.configs.reopened;
        let changed = topics.iter_mut().filter_map(|(topic, at)| rewind.cap(at).then_some(*topic));
        let changed = Vec::from_iter(changed);
        self.dirty.extend(rewind.cap(group).then_some(RecordKey::GroupReopened(Alone)));
        self.dirty.extend(rewind.cap(runs_since).then_some(RecordKey::RunsSince(Alone)));
        for topic in changed {
            self.dirty.insert(RecordKey::TopicReopened(topic));
            self.note_route_change(topic);
        }
    }

    pub(super) fn note_growth(&mut self, topic: TopicId) {
        if self.feature_level() >= REOPENING_TIMES && self.topic_config(topic).is_compacted() {
            self.configs.reopened.topics.insert(topic, self.scalars.now);
            self.dirty.insert(RecordKey::TopicReopened(topic));
        }
    }

    /// Called after the feature level has risen from `before`.
    pub(crate) fn note_start_of_runs(&mut self, before: FeatureLevel) {
        if before < ID_RUNS && self.feature_level() >= ID_RUNS && !self.topic_names.is_empty() {
            self.configs.reopened.runs_since = self.scalars.now;
            self.dirty.insert(RecordKey::RunsSince(Alone));
        }
    }

    pub(crate) fn runs_since(&self) -> Option<UnixMillis> {
        (self.feature_level() >= ID_RUNS).then_some(self.configs.reopened.runs_since)
    }

    /// Called when these permission bits of the broker group change.
    pub(super) fn note_group_reopening(&mut self, changed: u8) {
        if self.feature_level() >= REOPENING_TIMES && changed & perm::WRITE != 0 {
            self.configs.reopened.group = self.scalars.now;
            self.dirty.insert(RecordKey::GroupReopened(Alone));
        }
    }
}

impl<S: HasKernel> State<S> {
    /// When the broker group last lost or regained its write permission; 0 if never.
    pub fn reopened(&self) -> UnixMillis {
        self.applied_state().kernel().configs.reopened.group
    }

    /// Since when the broker group delegates ids to their runs; 0 if it has never kept one.
    pub fn runs_since(&self) -> Option<UnixMillis> {
        self.applied_state().kernel().runs_since()
    }
}
