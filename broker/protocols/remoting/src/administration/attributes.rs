//! RocketMQ 5's topic attributes. A request changes them with a list such as `+message.type=FIFO,-reserve.time`.
//!
//! Every topic setting is an attribute, except those that RocketMQ has in fields or does not report.

use ledgermq_common::names::excerpt;
use ledgermq_common::topic_config::{
    CLEANUP_POLICY, FILTER_TYPE, MIXED, ORDER, PERM, QUEUE_TYPE, READ_QUEUES, SYS_FLAG, Values, WRITE_QUEUES,
    validate,
};
use ledgermq_edge::request::TopicDescription;

const NOT_ATTRIBUTES: [&str; 7] =
    [READ_QUEUES.key, WRITE_QUEUES.key, PERM.key, ORDER.key, SYS_FLAG.key, FILTER_TYPE.key, MIXED.key];
/// RocketMQ accepts these only when it creates the topic.
const FIXED: [&str; 2] = [QUEUE_TYPE.key, CLEANUP_POLICY.key];

/// Returns the attributes that tools see: those that were set, and the type unless it is the default.
pub fn of(topic: &TopicDescription) -> Values {
    let mut attributes = topic.settings().values();
    attributes.retain(|key, _| !NOT_ATTRIBUTES.contains(&key.as_str()));
    attributes
}

/// Validates a list of changes to the attributes `present`, which is `None` for a new topic.
pub fn changes(present: Option<&Values>, list: &str) -> Result<Values, String> {
    let mut changes = Values::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let set = item.strip_prefix('+').and_then(|set| set.split_once('='));
        let (key, value) = (set.filter(|(_, value)| !value.is_empty()))
            .or_else(|| Some((item.strip_prefix('-')?, "")))
            .ok_or_else(|| format!("attribute \"{}\" must be +key=value or -key", excerpt(item)))?;
        validate(key, value)?;
        let before = present.and_then(|present| present.get(key)).map_or("", String::as_str);
        let problem = if NOT_ATTRIBUTES.contains(&key) {
            "is not an attribute; set it with its own option"
        } else if changes.insert(key.to_owned(), value.to_owned()).is_some() {
            "is given twice"
        } else if present.is_some() && FIXED.contains(&key) && before != value {
            "can only be set when the topic is created"
        } else if value.is_empty() && before.is_empty() {
            "cannot be deleted: the topic does not have it"
        } else {
            continue;
        };
        return Err(format!("topic setting {key} {problem}"));
    }
    Ok(changes)
}
