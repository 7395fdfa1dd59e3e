//! The settings of a consumer group by key: one table for the command line, HTTP, `mqadmin` and imports (ADR 0104).
//!
//! | Key | Effect |
//! |---|---|
//! | in the table, [`Enforced`] | takes effect |
//! | in the table, [`Stored`] | is stored and reported |
//! | any other that begins like one of [`RESERVED_PREFIXES`], or has the letters of a setting | is rejected as a typing error |
//! | any other | is a label: stored and reported |

use serde_json::{Map, Value};

use crate::features::{BASE, GROUP_COORDINATOR, GROUP_OPTIONS, GROUP_STARTS, LITE_POSITIONS};
use crate::group_options::GroupOptions;
use crate::limits::LITE_SUBSCRIPTIONS_PER_CLIENT_MAX;
use crate::names::excerpt;
use crate::topic_config::Effect::{Enforced, Stored};
use crate::topic_config::Kind::{Choice, Number, Text, Time};
use crate::topic_config::{BOOLEAN, Setting, Values, settings};

// NAME: key, valid values, default, effect, description. Keys are stored, so a released key never changes.
settings! {
    FIFO: "fifo", BOOLEAN, "false", Enforced(BASE),
        "Whether the messages of a message group are delivered in order.";
    MAX_ATTEMPTS: "max.attempts", Number(1, i32::MAX as i64), "17", Enforced(BASE),
        "The deliveries of a message before it becomes a dead letter: up to 10000, or 2147483647 for no limit.";
    POP: "pop", BOOLEAN, "false", Enforced(GROUP_COORDINATOR),
        "Whether the push consumers of the remoting protocol consume by POP.";
    CONSUME_ENABLE: "consume.enable", BOOLEAN, "true", Enforced(GROUP_OPTIONS),
        "Whether the group may receive and pull.";
    BROADCAST_ENABLE: "consume.broadcast.enable", BOOLEAN, "true", Enforced(GROUP_OPTIONS),
        "Whether broadcasting consumers may pull.";
    RETRY_ENABLE: "retry.enable", BOOLEAN, "true", Enforced(GROUP_OPTIONS),
        "Whether a message that a remoting consumer sends back is retried.";
    NOTIFY_ENABLE: "notify.members.enable", BOOLEAN, "true", Enforced(GROUP_OPTIONS),
        "Whether remoting consumers are notified when a member joins or leaves.";
    START_TIME: "start.time", Time, "0", Enforced(GROUP_STARTS),
        "In a topic that the group receives from for the first time, it skips the messages stored before this time.";
    PRIORITY_FACTOR: "priority.factor", Number(0, 100), "100", Enforced(BASE),
        "The percentage of receives from a priority topic that are served in priority order.";
    LITE_BIND_TOPIC: "lite.bind.topic", Text(255), "", Enforced(BASE),
        "The parent of the group's lite topics; by default that of its first subscription.";
    LITE_MODEL: "lite.sub.model", Choice(&["Shared", "Exclusive", "shared", "exclusive"]), "Shared", Enforced(BASE),
        "Whether a lite topic has several subscribers, or only the latest.";
    LITE_CLIENT_QUOTA: "lite.sub.client.quota", Number(1, LITE_SUBSCRIPTIONS_PER_CLIENT_MAX as i64), "2000",
        Enforced(BASE), "The number of lite topics that one client may subscribe to.";
    LITE_RESET_EXCLUSIVE: "lite.sub.reset.offset.exclusive", BOOLEAN, "false", Enforced(BASE),
        "Whether a client that takes over an exclusive lite topic starts at its oldest message.";
    LITE_RESET_UNSUBSCRIBE: "lite.sub.reset.offset.unsubscribe", BOOLEAN, "false", Enforced(BASE),
        "Whether the group returns to the oldest message of a lite topic when the last subscriber unsubscribes.";
    LITE_WILDCARD: "lite.sub.wildcard", BOOLEAN, "false", Enforced(LITE_POSITIONS),
        "Whether the group reads all lite topics of the parent, without subscribing to them by name.";
    LITE_MAX_EVENTS: "lite.sub.client.max.event.cnt", Number(10, i64::MAX), "400", Stored,
        "The size of RocketMQ's queue of notifications for one client.";
}

/// RocketMQ has these in fields of a subscription group, and all other settings among its attributes.
pub const FIELDS: [Setting; 7] =
    [FIFO, MAX_ATTEMPTS, POP, CONSUME_ENABLE, BROADCAST_ENABLE, RETRY_ENABLE, NOTIFY_ENABLE];
pub const RESERVED_PREFIXES: [&str; 8] =
    ["lite.", "priority.", "start.", "consume.", "retry.", "notify.", "max.", "fifo."];
/// The member of [`GroupOptions::displayed`] that has the attributes.
const ATTRIBUTES: &str = "attributes";

pub fn named(key: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.key == key)
}

pub fn is_attribute(key: &str) -> bool {
    FIELDS.iter().all(|field| field.key != key)
}

/// Validates one entry of a change, and returns its setting; `None` for a label. Any key can be reset.
pub fn validate(key: &str, value: &str) -> Result<Option<&'static Setting>, String> {
    match named(key) {
        Some(setting) if value.is_empty() || setting.kind.accepts(value) => Ok(Some(setting)),
        Some(Setting { kind, description, .. }) => Err(format!(
            "consumer group setting {key} is \"{}\"; it must be {kind}. {description}",
            excerpt(value)
        )),
        None if value.is_empty() => Ok(None),
        None if key.is_empty() || looks_like_a_setting(key) => {
            let known = Vec::from_iter(SETTINGS.iter().map(|setting| setting.key)).join(", ");
            Err(format!("consumer group setting \"{}\" is unknown; the settings are {known}", excerpt(key)))
        }
        None => Ok(None),
    }
}

fn looks_like_a_setting(key: &str) -> bool {
    let letters = |key: &str| key.replace(|letter: char| !letter.is_alphanumeric(), "").to_lowercase();
    RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
        || SETTINGS.iter().any(|of| letters(of.key) == letters(key))
}

impl GroupOptions {
    /// The attributes as they were last set. Earlier releases stored them without acting on them.
    pub fn attributes(&self) -> Values {
        let attributes = self.displayed_fields().remove(ATTRIBUTES).unwrap_or_default();
        serde_json::from_value(attributes).unwrap_or_default()
    }

    pub fn set_attributes(&mut self, attributes: Values) {
        if attributes == self.attributes() {
            return;
        }
        let mut fields = self.displayed_fields();
        match attributes.is_empty() {
            true => fields.remove(ATTRIBUTES),
            false => fields.insert(ATTRIBUTES.to_owned(), Value::from_iter(attributes)),
        };
        self.displayed = if fields.is_empty() { String::new() } else { Value::Object(fields).to_string() };
    }

    fn displayed_fields(&self) -> Map<String, Value> {
        serde_json::from_str(&self.displayed).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_setting_is_rejected_and_a_label_is_not() {
        let error = validate("lite.sub.modle", "Exclusive").expect_err("misspelled");
        assert!(error.contains("lite.sub.model,"), "{error}");
        assert!(validate("maxAttempts", "3").is_err() && validate("start.time", "1799166417").is_err());
        assert!(matches!(validate("owner", "payments"), Ok(None)));
        assert!(matches!(validate("lite.sub.modle", ""), Ok(None)), "an earlier release may have stored it");
    }
}
