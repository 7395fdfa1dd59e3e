//! The configuration of a topic as the edge uses it, and its form between nodes.

use ledgermq_common::topic_config::{MESSAGE_TYPE, MIXED, TopicConfig, message_type, perm};
use ledgermq_proto::registry as pb;

use crate::request::TopicDescription;

impl TopicDescription {
    /// Returns the settings that administrators see: the configuration, and the fields that it has keys for.
    pub fn settings(&self) -> TopicConfig {
        let is_type_shown = message_type(self.config.text(&MESSAGE_TYPE)) == self.message_type;
        let of_type = (!is_type_shown).then(|| MESSAGE_TYPE.to(self.message_type.name()));
        self.config.with(of_type.into_iter().chain(self.is_mixed.then(|| MIXED.to(true))))
    }

    pub fn read_queues(&self) -> u32 {
        self.config.read_queues_of(self.queues)
    }

    pub fn write_queues(&self) -> u32 {
        self.config.write_queues_of(self.queues)
    }

    /// Returns the permission that routes show.
    pub fn route_perm(&self) -> u8 {
        self.config.perm() & !self.revoked_perm
    }

    /// Returns how many queues, from the first, routes offer to producers.
    pub fn writable_queues(&self) -> u32 {
        if self.route_perm() & perm::WRITE == 0 { 0 } else { self.write_queues() }
    }

    /// Returns how many queues, from the first, routes offer to consumers.
    pub fn readable_queues(&self) -> u32 {
        if self.route_perm() & perm::READ == 0 { 0 } else { self.read_queues() }
    }
}

/// Returns `None` for the default configuration, which is also what older nodes send.
pub fn write(config: &TopicConfig) -> Option<pb::TopicConfig> {
    (!config.is_empty()).then(|| pb::TopicConfig { settings: config.values() })
}

pub fn read(config: Option<pb::TopicConfig>) -> TopicConfig {
    config.unwrap_or_default().settings.into()
}
