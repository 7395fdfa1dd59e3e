//! The topics of a plan. A topic of several brokers gets, in each broker group, the most queues and the union of
//! the permissions that it has on any of them.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, NameError, RETRY_TOPIC_PREFIX};
use ledgermq_common::rocketmq_names;
use ledgermq_common::topic_config::{LITE_EXPIRATION, Values, validate};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::MessageType;

use super::Plan;
use crate::tables::{Tables, TopicConfig};

const READ_WRITE: u32 = 6;
const SYSTEM_PREFIXES: [&str; 3] = ["DefaultHeartBeatSyncerTopic", "%SYS%", "RMQ_SYS_"];
/// RocketMQ names these topics after the cluster or a broker.
const NAMED_AFTER_PREFIXES: [&str; 2] = ["rmq_sys_REVIVE_LOG_", "rmq_sys_SYNC_BROKER_MEMBER_"];
const REPLY_SUFFIX: &str = "_REPLY_TOPIC";
const TYPE_ATTRIBUTE: &str = "message.type";
const DEFAULT_ATTRIBUTES: [(&str, &str); 3] =
    [("cleanup.policy", "\"DELETE\""), ("queue.type", "\"SimpleCQ\""), ("reserve.time", "\"-1\"")];
const DEFAULT_FIELDS: [(&str, &str); 3] =
    [("order", "false"), ("topicFilterType", "\"SINGLE_TAG\""), ("topicSysFlag", "0")];

#[derive(Debug, Clone, PartialEq)]
pub struct Topic {
    pub create: CreateTopicRequest,
    pub read_queues: u32,
    pub write_queues: u32,
    /// RocketMQ's bits: 4 read, 2 write.
    pub perm: u32,
    /// The attributes that become settings.
    pub settings: Values,
}

impl Topic {
    /// Whether creating the topic is not enough.
    pub fn is_restricted(&self) -> bool {
        self.read_queues != self.write_queues || self.perm != READ_WRITE
    }
}

pub fn add(plan: &mut Plan, tables: &[&Tables], settings: &[(&str, &str)]) {
    let all = || tables.iter().flat_map(|tables| tables.topic_config_table.iter().flatten());
    let configured = settings.iter().filter(|(key, _)| ["brokerName", "brokerClusterName"].contains(key));
    let mut server_names: BTreeSet<&str> = configured.map(|(_, name)| name.trim()).collect();
    for (name, _) in all() {
        server_names.extend(NAMED_AFTER_PREFIXES.iter().filter_map(|prefix| name.strip_prefix(prefix)));
        // The topic of a cluster's name may be inherited from. That of an application that ends like this may not.
        let is_cluster = |cluster: &&str| all().any(|(name, config)| name == cluster && config.perm & 1 != 0);
        server_names.extend(name.strip_suffix(REPLY_SUFFIX).filter(is_cluster));
    }
    let mut topics: BTreeMap<&str, Topic> = BTreeMap::new();
    for (name, config) in all() {
        if let Err(reason) = check_name(name, &server_names) {
            plan.left_out.add(format!("topic {name}"), reason);
            continue;
        }
        let topic = convert(plan, name, config);
        let known = topics.entry(name).or_insert_with(|| topic.clone());
        if known.create.message_type != topic.create.message_type {
            let subject = format!("type {} of topic {name}", topic.create.message_type().as_str_name());
            plan.left_out.add(subject, "the brokers differ; the value from the first file is used");
        }
        if (known.read_queues, known.write_queues, known.perm)
            != (topic.read_queues, topic.write_queues, topic.perm)
        {
            plan.warn(format!(
                "the brokers differ in queues or perm of topic {name}; each broker group gets the maximum"
            ));
        }
        known.create.queues = known.create.queues.max(topic.create.queues);
        known.read_queues = known.read_queues.max(topic.read_queues);
        known.write_queues = known.write_queues.max(topic.write_queues);
        known.perm |= topic.perm;
    }
    plan.topics = topics.into_values().collect();
}

/// Fails with the reason why a topic of this name is not imported.
fn check_name(name: &str, server_names: &BTreeSet<&str>) -> Result<(), String> {
    if name.starts_with(RETRY_TOPIC_PREFIX) || name.starts_with(DEAD_LETTER_TOPIC_PREFIX) {
        return Err("created on demand; `ledgermq relay --group` copies the messages".to_owned());
    }
    let is_system = server_names.contains(name.strip_suffix(REPLY_SUFFIX).unwrap_or(name))
        || SYSTEM_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    match rocketmq_names::unreserved_topic(name) {
        Ok(_) if !is_system => Ok(()),
        Ok(_) | Err(NameError::Reserved { .. }) => Err("system topics of RocketMQ".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn convert(plan: &mut Plan, name: &str, config: &TopicConfig) -> Topic {
    let is_taken = |(key, value): &(String, String)| {
        let is_mixed = key == TYPE_ATTRIBUTE && value == "MIXED";
        (is_mixed || key == LITE_EXPIRATION.key) && validate(key, value).is_ok()
    };
    let (settings, mut attributes): (Values, Values) =
        config.attributes.clone().into_iter().partition(is_taken);
    let message_type = match attributes.remove(TYPE_ATTRIBUTE).as_deref() {
        Some("FIFO") => MessageType::Fifo,
        Some("DELAY") => MessageType::Delay,
        Some("TRANSACTION") => MessageType::Transaction,
        Some("LITE") => MessageType::Lite,
        Some("PRIORITY") => MessageType::Priority,
        None | Some("NORMAL" | "UNSPECIFIED") => MessageType::Normal,
        Some(other) => {
            let reason =
                "imported as NORMAL, which also accepts delayed and half messages from RocketMQ 4 clients";
            plan.left_out.add(format!("type {other} of topic {name}"), reason);
            MessageType::Normal
        }
    };
    let attributes = attributes.into_iter().map(|(key, value)| (key, value.into())).collect();
    plan.left_out.add_fields(("topic", name), &attributes, &DEFAULT_ATTRIBUTES);
    plan.left_out.add_fields(("topic", name), &config.rest, &DEFAULT_FIELDS);
    if config.perm & !READ_WRITE != 0 {
        let subject = format!("perm {} of topic {name}", config.perm);
        plan.left_out.add(subject, "only the bits for read (4) and write (2) are imported");
    }
    let (read_queues, write_queues) = (config.read_queue_nums, config.write_queue_nums);
    let create = CreateTopicRequest {
        name: name.to_owned(),
        queues: read_queues.max(write_queues),
        message_type: message_type.into(),
        groups: Vec::new(),
    };
    Topic { create, read_queues, write_queues, perm: config.perm & READ_WRITE, settings }
}
