//! What a rule is for: `Topic:orders`, `Topic:ord*`, `Topic:*` or `*`.

use std::fmt;

use crate::{Illegal, names};

/// Longer than every name of a topic or consumer group.
const NAME_BYTES_MAX: usize = 255;

names! {
    /// What a permission can be for.
    ResourceKind, "resource type", "the type must be Cluster, Namespace, Topic, Group, TransactionalId, Mqtt or Admin" {
        2 Cluster "Cluster",
        3 Namespace "Namespace",
        4 Topic "Topic",
        5 Group "Group",
        6 TransactionalId "TransactionalId",
        /// The name is a filter of subjects ([`crate::subject`]).
        7 Subject "Mqtt",
        /// The name is an [`Area`].
        8 Admin "Admin",
    }
}

names! {
    /// A part of what a rule for the cluster allows.
    Area, "Admin resource", "it must be cluster, access, audit, backup or *" {
        /// Replicas, broker groups, quotas, transactions and MQTT sessions.
        1 Cluster "cluster",
        /// Users, roles and their rules.
        2 Access "access",
        3 Audit "audit",
        4 Backup "backup",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Pattern {
    Literal(String),
    Prefix(String),
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    /// `None`: whatever there is.
    pub kind: Option<ResourceKind>,
    pub pattern: Pattern,
}

impl Resource {
    pub const EVERYTHING: Self = Self { kind: None, pattern: Pattern::Any };

    pub fn parse(text: &str) -> Result<Self, Illegal> {
        let illegal = |reason| Illegal::new("resource", text, reason);
        if text == "*" {
            return Ok(Self::EVERYTHING);
        }
        let (kind, name) = text.split_once(':').ok_or_else(|| {
            illegal("it must be TYPE:NAME, TYPE:PREFIX*, TYPE:* or *, such as Topic:orders")
        })?;
        let kind = ResourceKind::parse(kind)?;
        let (name, is_prefix) = name.strip_suffix('*').map_or((name, false), |prefix| (prefix, true));
        if name.contains('*') {
            return Err(illegal("* is allowed only once, at the end"));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(illegal("the name is longer than 255 bytes"));
        }
        if kind == ResourceKind::Subject {
            if is_prefix && !name.is_empty() {
                return Err(illegal("use the wildcards + and #, such as Mqtt:devices/${client}/#"));
            }
            crate::subject::check_rule(name).map_err(illegal)?;
        }
        let pattern = match (name, is_prefix) {
            ("", true) => Pattern::Any,
            ("", false) => return Err(illegal("the name is missing")),
            _ if kind == ResourceKind::Admin => {
                Pattern::Literal(Area::parse(if is_prefix { text } else { name })?.as_str().to_owned())
            }
            (prefix, true) => Pattern::Prefix(prefix.to_owned()),
            (name, false) => Pattern::Literal(name.to_owned()),
        };
        Ok(Self { kind: Some(kind), pattern })
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(kind) = self.kind else { return f.write_str("*") };
        match &self.pattern {
            Pattern::Literal(name) => write!(f, "{}:{name}", kind.as_str()),
            Pattern::Prefix(prefix) => write!(f, "{}:{prefix}*", kind.as_str()),
            Pattern::Any => write!(f, "{}:*", kind.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_are_read_as_they_are_written() {
        for text in
            ["*", "Topic:*", "Topic:ord*", "Topic:orders", "Group:%RETRY%a", "Cluster:a:b", "Mqtt:a/+/#"]
        {
            assert_eq!(Resource::parse(text).expect(text).to_string(), text);
        }
        assert_eq!(Resource::parse("topic:a").expect("any case").to_string(), "Topic:a");
        let long = format!("Topic:{}", "a".repeat(256));
        for text in ["", "orders", "Topic:", "Queue:a", "Topic:a*b", "Topic:**", "Mqtt:a*", "Mqtt:#/a", &long]
        {
            let refused = Resource::parse(text).expect_err(text).to_string();
            assert!(refused.contains(&format!("\"{}", &text[..text.len().min(5)])), "{refused}");
        }
    }
}
