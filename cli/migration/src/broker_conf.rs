//! The counterpart of each key of `broker.conf`.
//!
//! The import takes the value that RocketMQ ran with. RocketMQ reads a boolean as true only if it is `true` in any
//! case, and silently ignores a number that Java cannot parse. An inline comment or a trailing blank is part of the
//! value, so it makes a boolean false and a number invalid. The plan warns of each such value.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ledgermq_common::limits::{MESSAGE_BODY_BYTES_MAX, TOPIC_QUEUES_MAX};

use crate::plan::Plan;
use crate::properties::Property;

const DAY_MS: u64 = 24 * 3_600 * 1_000;
const DURABLE: &str = "an acknowledged message is always on the disks of a majority";
const NO_COUNTERPART: &str = "LedgerMQ has no such setting";

/// RocketMQ's key, LedgerMQ's key, the factor between their units, and the values that LedgerMQ accepts.
const NUMBERS: [(&str, &str, u64, RangeInclusive<u64>); 6] = [
    ("defaultTopicQueueNums", "topics.default_queues", 1, 1..=TOPIC_QUEUES_MAX as u64),
    ("fileReservedTime", "topics.retention_s", 3_600, 1..=100 * 366 * 24 * 3_600),
    ("timerMaxDelaySec", "topics.delay_max_s", 1, 1..=366 * DAY_MS / 1_000),
    ("transactionTimeOut", "transactions.timeout_ms", 1, 100..=DAY_MS),
    ("transactionCheckInterval", "transactions.check_interval_ms", 1, 100..=DAY_MS),
    ("transactionCheckMax", "transactions.checks_max", 1, 1..=10_000),
];

/// For keys without a counterpart: parts of their names in lower case, and the reason. The first match counts.
const REASONS: [(&[&str], &str); 7] = [
    (&["auth", "aclfile"], "see docs/reference/security.md; --users-from imports the users of ACL 2.0"),
    (&["flush", "brokerrole"], DURABLE),
    (
        &["dleger", "controller", "slave", "replica", "hasend", "halisten", "hamaster"],
        "Raft replicates each broker group: [[groups]]",
    ),
    (
        &["brokername", "brokerid", "brokerip", "listenport", "namesrv", "bindaddress"],
        "names and addresses are set for the new machines: [listen], [[nodes]], [[groups]]",
    ),
    (
        &["storepath", "mappedfile", "mapedfile", "disk", "deletewhen", "rocketmqhome"],
        "LedgerMQ has its own storage settings: [storage]",
    ),
    (&["thread", "queuecapacity"], "LedgerMQ sizes its own threads and queues: worker_threads"),
    (
        &["tracetopicenable", "enablepropertyfilter", "timerwheelenable", "longpollingenable"],
        "the feature is always on",
    ),
];

/// The last value of each key, which is the value that Java keeps.
pub fn last_values(properties: &[Property]) -> BTreeMap<&str, &str> {
    properties.iter().map(|property| (property.key.as_str(), property.value.as_str())).collect()
}

pub fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

pub fn add(plan: &mut Plan, properties: &[Property], begins_with_bom: bool) {
    let values = last_values(properties);
    if let Some(first) = properties.first().filter(|_| begins_with_bom) {
        let key = &first.key;
        plan.warn(format!(
            "RocketMQ ignores {key}, because a byte-order mark precedes it; the import reads it"
        ));
    }
    for Property { key, value } in properties.iter().filter(|one| values[one.key.as_str()] != one.value) {
        plan.left_out.add(shown(key, value), "a later line overrides the key");
    }
    for (key, value) in &values {
        if let Err(reason) = add_key(plan, key, value) {
            plan.left_out.add(shown(key, value), reason);
        }
    }
    // RocketMQ's default is not LedgerMQ's.
    if !values.contains_key("autoCreateTopicEnable") {
        plan.configure("topics.auto_create", "true".to_owned());
    }
}

/// Fails with the reason why the key is not imported.
fn add_key(plan: &mut Plan, key: &str, value: &str) -> Result<(), String> {
    if let Some((_, ours, factor, accepted)) = NUMBERS.iter().find(|(theirs, ..)| *theirs == key) {
        let number: i64 = value.parse().map_err(|_| {
            format!("RocketMQ ignores a number that is followed by a comment, a blank or other text, and runs with its default; to apply it, set {ours}")
        })?;
        let number = u64::try_from(number).ok().and_then(|number| number.checked_mul(*factor));
        let number = number
            .filter(|number| accepted.contains(number))
            .ok_or_else(|| format!("{ours} must be {} to {}", accepted.start(), accepted.end()))?;
        plan.configure(ours, number.to_string());
        return Ok(());
    }
    match key {
        "brokerClusterName" => {
            let name = value.trim();
            if !(1..=64).contains(&name.len())
                || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            {
                return Err("cluster.name must be 1 to 64 letters, digits, '-', '_' and '.'; RocketMQ reads an inline comment as part of the name".to_owned());
            }
            plan.configure("cluster.name", format!("\"{name}\""));
        }
        "autoCreateTopicEnable" => {
            let value = boolean(plan, key, value);
            plan.configure("topics.auto_create", value.to_string());
        }
        "autoCreateSubscriptionGroup" => {
            let value = boolean(plan, key, value);
            plan.configure("consumer_groups.auto_create", value.to_string());
        }
        "aclEnable" | "authenticationEnabled" | "authorizationEnabled" => {
            if !boolean(plan, key, value) {
                return Err("access.mode is \"disabled\" by default".to_owned());
            }
            plan.configure("access.mode", "\"enforcing\"".to_owned());
            plan.warn(format!(
                "{key} is on: set access.key_file and access.first_administrator_file too (docs/reference/security.md)"
            ));
            if key != "aclEnable" {
                plan.warn("ACL 2.0 users are not stored in a file: import them with --users-from".to_owned());
            }
        }
        "messageDelayLevel" => {
            let is_level = |level: &str| {
                level.strip_suffix(['s', 'm', 'h', 'd']).is_some_and(|number| number.parse::<u32>().is_ok())
            };
            if !value.trim().split(' ').all(is_level) {
                return Err("RocketMQ cannot read these levels either; set topics.delay_levels, such as \"1s 5m 2h 1d\"".to_owned());
            }
            plan.configure("topics.delay_levels", format!("\"{}\"", value.trim()));
        }
        "maxMessageSize" => return Err(format!("the limit is {MESSAGE_BODY_BYTES_MAX}")),
        _ => {
            let key = key.to_ascii_lowercase();
            let known = REASONS.iter().find(|(parts, _)| parts.iter().any(|part| key.contains(part)));
            return Err(known.map_or(NO_COUNTERPART, |(_, reason)| reason).to_owned());
        }
    }
    Ok(())
}

fn boolean(plan: &mut Plan, key: &str, value: &str) -> bool {
    if !is_true(value) && !value.eq_ignore_ascii_case("false") {
        plan.warn(format!("{key} = {value:?} is false for RocketMQ, which reads comments and trailing blanks as part of the value; the import reads it the same way"));
    }
    is_true(value)
}

/// A key with its value, unless the value may be a secret.
fn shown(key: &str, value: &str) -> String {
    let name = key.to_ascii_lowercase();
    if ["secret", "password", "credential", "user", "key", "token", "header"]
        .iter()
        .any(|part| name.contains(part))
    {
        key.to_owned()
    } else if value.trim() == value {
        format!("{key} = {value}")
    } else {
        format!("{key} = {value:?}")
    }
}
