//! What an audit event says of a change. [`audit_log`](crate::audit_log) has the whole event.
//!
//! In the outbox and in `ListAudit`, it is in the text field that every release has: its action, a space, and one JSON object.
//!
//! ```text
//! update topic {"resource":"Topic:orders","parameters":{"name":"orders","queues":8},"changes":{"queues":{"before":4,"after":8}}}
//! ```
//!
//! So the stored format needs no feature level, and older releases show the text as it is. Their own events are
//! free text, for which [`AuditEvent::parse`] returns `None`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
pub use serde_json::{Value, json};

/// Of a stored event. A longer one loses its parameters, and then its changes.
pub const EVENT_BYTES_MAX: usize = 8 * 1024;
const NAME_CHARS_MAX: usize = 300;

/// Values by name: the parameters of a request, or the settings of a resource.
pub type Fields = BTreeMap<String, Value>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// `create topic`, or the name of a RocketMQ 4 request.
    #[serde(skip)]
    pub action: String,
    /// As ACLs name it: `Topic:orders`.
    pub resource: String,
    /// Never a secret or a message body.
    pub parameters: Fields,
    /// The settings of the resource that differ afterwards. `None`: they could not be read in time.
    pub changes: Option<BTreeMap<String, Change>>,
    /// Parameters or changes were dropped to fit [`EVENT_BYTES_MAX`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// `null` stands for a setting that did not exist.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    pub before: Value,
    pub after: Value,
}

/// The members of a JSON object, without those that are `null`.
pub fn fields(object: Value) -> Fields {
    let Value::Object(members) = object else { return Fields::new() };
    members.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

impl AuditEvent {
    /// An event that changed no setting.
    pub fn new(action: &str, resource: &str, parameters: Fields) -> Self {
        let [action, resource] = [action, resource].map(|name| name.chars().take(NAME_CHARS_MAX).collect());
        Self { action, resource, parameters, changes: Some(BTreeMap::new()), truncated: false }
    }

    #[must_use]
    pub fn with_changes(self, before: Option<Fields>, after: Option<Fields>) -> Self {
        let changes = before.zip(after).map(|(before, after)| {
            let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
            let changes = names.into_iter().filter_map(|name| {
                let [before, after] = [&before, &after].map(|of| of.get(name).cloned().unwrap_or_default());
                (before != after).then(|| (name.clone(), Change { before, after }))
            });
            changes.collect()
        });
        Self { changes, ..self }
    }

    /// The text that is stored, of at most [`EVENT_BYTES_MAX`].
    pub fn encode(self) -> String {
        self.bounded().text()
    }

    pub(crate) fn bounded(mut self) -> Self {
        if self.text().len() > EVENT_BYTES_MAX {
            (self.parameters, self.truncated) = (Fields::new(), true);
        }
        if self.text().len() > EVENT_BYTES_MAX {
            self.changes = None;
        }
        self
    }

    fn text(&self) -> String {
        format!("{} {}", self.action, json!(self))
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (action, object) = text.split_at(text.find(" {")?);
        Some(Self { action: action.to_owned(), ..serde_json::from_str(object).ok()? })
    }
}

/// `update topic name=orders queues=8; queues: 4 -> 8`
impl fmt::Display for AuditEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action)?;
        for (name, value) in &self.parameters {
            write!(f, " {name}={}", shown(value))?;
        }
        if self.truncated {
            write!(f, " {} (truncated)", shown(&json!(self.resource)))?;
        }
        let Some(changes) = &self.changes else { return f.write_str("; before and after are not known") };
        changes.iter().try_for_each(|(name, Change { before, after })| {
            write!(f, "; {name}: {} -> {}", shown(before), shown(after))
        })
    }
}

/// JSON, but a plain name has no quotes.
fn shown(value: &Value) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:%@".contains(c);
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) if !text.is_empty() && text.chars().all(is_plain) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_read_back_and_shown_as_text() {
        let parameters = fields(json!({ "name": "orders", "note": "a; b\n", "unset": null }));
        let event = AuditEvent::new("update topic", "Topic:orders", parameters).with_changes(
            Some(fields(json!({ "queues": 4, "type": "FIFO" }))),
            Some(fields(json!({ "queues": 8, "type": "FIFO", "retention_ms": 5 }))),
        );
        assert_eq!(AuditEvent::parse(&event.clone().encode()).as_ref(), Some(&event));
        let text = r#"update topic name=orders note="a; b\n"; queues: 4 -> 8; retention_ms: none -> 5"#;
        assert_eq!(event.to_string(), text);
    }

    #[test]
    fn an_oversized_event_stays_readable_and_says_so() {
        let long = "\u{1}".repeat(EVENT_BYTES_MAX);
        let event = AuditEvent::new(&long, &long, fields(json!({ "name": long })));
        let text = event.with_changes(Some(Fields::new()), Some(fields(json!({ "a": long })))).encode();
        assert!(text.len() <= EVENT_BYTES_MAX);
        assert!(AuditEvent::parse(&text).expect("valid JSON").truncated);
    }

    #[test]
    fn events_of_older_releases_are_not_mistaken_for_structured_ones() {
        for text in [
            "create user bob",
            r#"delete topic { name: "orders" }; queues: 4 -> none"#,
            r#"UPDATE_AND_CREATE_SUBSCRIPTIONGROUP {"groupName":"billing"}"#,
        ] {
            assert_eq!(AuditEvent::parse(text), None, "{text}");
        }
    }
}
