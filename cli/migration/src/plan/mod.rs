//! What to create here from what RocketMQ has. Every key and field of every file is either mapped or listed in
//! [`Plan::left_out`] with its reason.

mod groups;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ledgermq_access::{check_name, check_secret};
use serde_json::Value;

pub use self::groups::Group;
pub use self::topics::Topic;
use crate::broker_conf;
use crate::files::{Content, File};
use crate::tables::{Fields, Tables};
use crate::users::Account;

pub(crate) const BOOKKEEPING: &str = "RocketMQ's internal metadata, not a setting";

/// What is not imported, grouped by reason.
#[derive(Debug, Default, Clone)]
pub struct Omissions(BTreeMap<String, BTreeSet<String>>);

impl Omissions {
    pub fn add(&mut self, subject: impl Into<String>, reason: impl Into<String>) {
        self.0.entry(reason.into()).or_default().insert(subject.into());
    }

    /// One line for each reason: `subject, subject: reason`.
    pub fn lines(&self) -> Vec<String> {
        let line = |(reason, subjects): (&String, &BTreeSet<String>)| {
            format!("{}: {reason}", subjects.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
        };
        self.0.iter().map(line).collect()
    }

    fn append(&mut self, others: &Self) {
        for (reason, subjects) in &others.0 {
            self.0.entry(reason.clone()).or_default().extend(subjects.iter().cloned());
        }
    }

    /// Lists fields of a topic or consumer group that have no counterpart. `defaults` has RocketMQ's, as JSON.
    fn add_fields(&mut self, (kind, name): (&str, &str), fields: &Fields, defaults: &[(&str, &str)]) {
        for (field, value) in fields {
            let text = value.to_string();
            if value.is_null() || defaults.iter().any(|(name, default)| name == field && *default == text) {
                self.add(
                    format!("{kind} field {field}"),
                    "no equivalent in LedgerMQ; not listed again where it has RocketMQ's default value",
                );
            } else if value.as_str() != Some(name) || !field.ends_with("Name") {
                self.add(format!("{field} = {text} of {kind} {name}"), "LedgerMQ has no such setting");
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct Plan {
    pub topics: Vec<Topic>,
    pub groups: Vec<Group>,
    pub users: Vec<Account>,
    /// Keys of the brokers' configuration with their values in TOML.
    pub configuration: BTreeMap<&'static str, String>,
    /// What is imported, but may not be what the author of a file meant, or needs a further step.
    pub warnings: Vec<String>,
    pub left_out: Omissions,
}

impl Plan {
    /// From the files of one broker, or of several brokers of one cluster.
    pub fn of(files: &[File]) -> Self {
        let mut plan = Self::default();
        let (mut tables, mut settings) = (Vec::new(), Vec::new());
        for File { path, content } in files {
            match content {
                Content::Properties { properties, begins_with_bom } => {
                    broker_conf::add(&mut plan, properties, *begins_with_bom);
                    settings.extend(broker_conf::last_values(properties));
                }
                Content::Tables(of_file) => {
                    plan.add_other_tables(of_file);
                    tables.push(of_file);
                }
                Content::NotRead if files.iter().filter(|file| file.path == *path).count() == 1 => {
                    plan.left_out.add(path.display().to_string(), why_not_read(path));
                }
                Content::NotRead | Content::Acl { .. } => {}
            }
        }
        let is_acl_enabled =
            settings.iter().any(|(key, value)| *key == "aclEnable" && broker_conf::is_true(value));
        let mut accounts = Vec::new();
        for File { path, content } in files {
            match content {
                Content::Acl { acl, is_named } if *is_named || is_acl_enabled => {
                    plan.left_out.append(&acl.left_out);
                    accounts.extend(acl.accounts.iter().cloned());
                }
                // The file that RocketMQ ships has an administrator with a published secret.
                Content::Acl { .. } => plan.left_out.add(
                    path.display().to_string(),
                    "no broker.conf has aclEnable=true; name the ACL file itself to import its users",
                ),
                _ => {}
            }
        }
        if !accounts.is_empty() {
            let reason = "a client that writes message traces needs Pub on Topic:RMQ_SYS_TRACE_TOPIC here";
            plan.left_out.add("the exemption of message traces from ACL 1.0", reason);
        }
        plan.add_users(accounts);
        topics::add(&mut plan, &tables, &settings);
        groups::add(&mut plan, &tables);
        plan
    }

    /// Adds users. A user with several different definitions is not imported: any choice could widen its access.
    pub fn add_users(&mut self, accounts: Vec<Account>) {
        let mut by_name: BTreeMap<String, Vec<Account>> = BTreeMap::new();
        for account in std::mem::take(&mut self.users).into_iter().chain(accounts) {
            by_name.entry(account.name.clone()).or_default().push(account);
        }
        for (name, mut definitions) in by_name {
            definitions.dedup();
            let checked = match definitions.as_slice() {
                [only] => check_name(&name)
                    .and_then(|()| check_secret(&only.secret))
                    .map_err(|error| error.to_string()),
                _ => Err("it is defined several times, with different secrets or permissions".to_owned()),
            };
            match checked {
                Ok(()) => {
                    let rules = definitions.iter().flat_map(|account| &account.rules);
                    for (_, rule) in rules.filter(|(_, rule)| rule.creates_without_updating()) {
                        self.warn(format!(
                            "user {name} has `{rule}`, which in RocketMQ also changes what exists; grant Update if it \
                             must do so"
                        ));
                    }
                    self.users.append(&mut definitions);
                }
                Err(reason) => self.left_out.add(format!("user {name}"), reason),
            }
        }
    }

    pub(crate) fn configure(&mut self, key: &'static str, value: String) {
        if *self.configuration.entry(key).or_insert_with(|| value.clone()) != value {
            self.left_out
                .add(format!("{key} = {value}"), "the brokers differ; the value from the first file is used");
        }
    }

    pub(crate) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    fn add_other_tables(&mut self, tables: &Tables) {
        if tables.offset_table.as_ref().is_some_and(|offsets| !offsets.is_empty()) {
            self.left_out
                .add("offsetTable", "`ledgermq relay --group` transfers consumer offsets with the messages");
        }
        for (name, value) in &tables.rest {
            let is_empty = value.is_null() || value.as_object().is_some_and(serde_json::Map::is_empty);
            match (name.as_str(), value) {
                (
                    "dataVersion" | "exportTime" | "rocketmqVersion" | "groupTopicMap" | "pullOffsetTable",
                    _,
                ) => {
                    self.left_out.add(name, BOOKKEEPING);
                }
                _ if is_empty => self.left_out.add(name, "empty"),
                ("forbiddenTable", Value::Object(groups)) => {
                    for (group, topics) in groups {
                        let reason = "deny Sub on the topic in the ACL of the group's user";
                        self.left_out
                            .add(format!("forbiddenTable of consumer group {group} = {topics}"), reason);
                    }
                }
                _ => self.left_out.add(name, "LedgerMQ has no such table"),
            }
        }
    }
}

fn why_not_read(path: &Path) -> &'static str {
    match path.file_name().and_then(|name| name.to_str()).unwrap_or_default() {
        "users" | "acls" => {
            "ACL 2.0 is stored in RocksDB; import it from the running broker with --users-from"
        }
        "delayOffset.json" | "timercheck" | "timermetrics" | "transactionMetrics" => {
            "the state of pending messages, which `ledgermq relay` copies when they are delivered"
        }
        "consumerFilter.json" | "consumerOrderInfo.json" => "state that consumers recreate",
        "topicQueueMapping.json" => "LedgerMQ has no static topics",
        "topics" | "subscriptionGroups" | "consumerOffsets" | "metadata" => {
            "stored in RocksDB; import the output of `mqadmin exportMetadata` instead"
        }
        _ => "not read; name the file if the broker uses it",
    }
}
