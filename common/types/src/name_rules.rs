//! The names that a client of the gRPC port may use: RocketMQ's, or also Kafka's, which allow dots.

use crate::names::{NameError, check_alphabet, check_shape, is_system_topic};
use crate::{ConsumerGroupName, TopicName, rocketmq_names};

pub const KAFKA_TOPIC_CHARS_MAX: usize = 249;

/// Whether Kafka allows a topic of this name.
pub fn is_kafka_topic(name: &str) -> bool {
    (1..=KAFKA_TOPIC_CHARS_MAX).contains(&name.len())
        && !matches!(name, "." | "..")
        && name.chars().all(is_kafka_character)
}

fn is_kafka_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NameRules {
    RocketMq,
    RocketMqOrKafka,
}

impl NameRules {
    /// Rejects the names of system topics.
    pub fn topic(self, name: &str) -> Result<TopicName, NameError> {
        match rocketmq_names::unreserved_topic(name) {
            Err(_) if !is_system_topic(name) && self.is_for_kafka("topic", name)? => TopicName::parse(name),
            parsed => parsed,
        }
    }

    pub fn consumer_group(self, name: &str) -> Result<ConsumerGroupName, NameError> {
        match rocketmq_names::consumer_group(name) {
            Err(_) if self.is_for_kafka("consumer group", name)? => ConsumerGroupName::parse(name),
            parsed => parsed,
        }
    }

    /// A name with a dot gets the error of Kafka's rule, because RocketMQ's would blame the dot.
    fn is_for_kafka(self, kind: &'static str, name: &str) -> Result<bool, NameError> {
        if self == Self::RocketMq {
            return Ok(false);
        }
        if name.contains('.') {
            check_shape(kind, name, KAFKA_TOPIC_CHARS_MAX)?;
            check_alphabet(kind, name, "A-Z a-z 0-9 . _ -", is_kafka_character)?;
        }
        Ok(is_kafka_topic(name))
    }
}

#[cfg(test)]
mod tests {
    use super::NameRules::{RocketMq, RocketMqOrKafka};

    #[test]
    fn kafkas_names_are_added_to_rocketmqs() {
        for name in ["orders.eu", &"x".repeat(249)] {
            assert!(RocketMq.topic(name).is_err() && RocketMq.consumer_group(name).is_err(), "{name}");
            assert!(RocketMqOrKafka.topic(name).is_ok() && RocketMqOrKafka.consumer_group(name).is_ok());
        }
        assert!(RocketMqOrKafka.topic("%DLQ%billing").is_ok());
        for name in ["", "..", "a b", "rmq_sys_a.b", &"x".repeat(250)] {
            assert!(RocketMqOrKafka.topic(name).is_err(), "{name}");
        }
        assert!(RocketMqOrKafka.topic("a.b/c").is_err_and(|error| error.to_string().contains("'/'")));
    }
}
