//! When a topic, or the whole broker group, last became writable again.
//!
//! While it was closed, other broker groups stored its share of the messages. Edges ask them for duplicates until the
//! deduplication window has passed.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `TopicReopened` | `c` 4, topic u32 | the log time |
//! | `GroupReopened` | `c` 5 | the log time |

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features::REOPENING_TIMES;
use ledgermq_common::topic_config::{TopicConfig, perm};

use super::Applied;
use crate::machine::BrokerState;
use crate::names::TopicId;
use crate::records::{Alone, RecordKey, alone, in_map};

#[derive(Debug, Default)]
pub(crate) struct Reopened {
    topics: BTreeMap<TopicId, UnixMillis>,
    group: UnixMillis,
}

in_map! { TopicReopened: b"c\x04", TopicId => UnixMillis, configs.reopened.topics }
alone! { GroupReopened: b"c\x05", UnixMillis, configs.reopened.group }

impl Reopened {
    pub(crate) fn of(&self, topic: TopicId) -> UnixMillis {
        self.topics.get(&topic).map_or(self.group, |at| self.group.max(*at))
    }
}

impl Applied {
    /// Called before `config` replaces the configuration of a topic, also of one that was just deleted.
    pub(super) fn note_topic_reopening(&mut self, topic: TopicId, config: &TopicConfig) {
        let is_open = |config: &TopicConfig| config.may_write() && config.write_queues_of(1) > 0;
        if !self.topics.contains_key(&topic) {
            self.dirty
                .extend(self.configs.reopened.topics.remove(&topic).map(|_| RecordKey::TopicReopened(topic)));
        } else if self.feature_level() >= REOPENING_TIMES
            && is_open(config)
            && !is_open(&self.topic_config(topic))
        {
            self.configs.reopened.topics.insert(topic, self.scalars.now);
            self.dirty.insert(RecordKey::TopicReopened(topic));
        }
    }

    /// Called before the broker group gets these permission bits.
    pub(super) fn note_group_reopening(&mut self, granted: u8) {
        if self.feature_level() >= REOPENING_TIMES && self.configs.revoked_perm & granted & perm::WRITE != 0 {
            self.configs.reopened.group = self.scalars.now;
            self.dirty.insert(RecordKey::GroupReopened(Alone));
        }
    }
}

impl BrokerState {
    /// When the broker group last got its write permission back; 0 if never.
    pub fn reopened(&self) -> UnixMillis {
        self.applied_state().configs.reopened.group
    }
}
