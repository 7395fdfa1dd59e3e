//! What each part of a topic stores about the whole topic (ADR 0083).

use crate::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};

/// Written by every step of a directory operation, in the same log entry as the step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicStamp {
    /// The id of that operation. It is never reused, so it also tells apart two topics of one name.
    pub epoch: u64,
    /// The ids of the broker groups that have the topic, sorted.
    pub groups: Vec<u32>,
}

/// Whether each broker group creates this topic for itself when it needs it. The directory does not list those.
pub fn is_group_local(topic: &str) -> bool {
    topic.starts_with(RETRY_TOPIC_PREFIX) || topic.starts_with(DEAD_LETTER_TOPIC_PREFIX)
}
