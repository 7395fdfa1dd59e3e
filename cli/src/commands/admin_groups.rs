//! `ledgermq admin group`: consumer groups, their settings, and whether their members agree.

use std::collections::BTreeSet;

use clap::{Subcommand, ValueEnum};
use ledgermq_client::Admin;
use ledgermq_common::times::length_of;
use ledgermq_common::{group_config, rocketmq_names};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::{retry_policy, set_consumer_group_request};
use serde_json::{Value, json};

use super::admin_kafka_groups;
use super::admin_reset::reset;
use super::admin_skip::{self, SkipArgs};
use super::admin_stats::{self, GroupStatsArgs};
use super::admin_topic_config::{key_and_value, settings_help};
use super::time_args::length_ms;
use crate::output;
use crate::table::table;

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Create a consumer group, or update the specified settings.
    #[command(after_long_help = settings_help(group_config::SETTINGS))]
    Set {
        name: String,
        /// Settings by key; `KEY=` resets one to its default. `--help` lists the keys.
        #[arg(value_name = "KEY=VALUE", value_parser = key_and_value)]
        settings: Vec<(String, String)>,
        /// Maximum delivery attempts before a message is dead-lettered.
        #[arg(long)]
        max_attempts: Option<u32>,
        /// Retry delays before the second, third, ... delivery: `1s,10s,5m`. The last delay repeats.
        #[arg(
            long = "backoff",
            alias = "backoff-ms",
            value_name = "TIMES",
            value_delimiter = ',',
            value_parser = length_ms,
            conflicts_with = "exponential_ms"
        )]
        backoff_ms: Vec<u64>,
        /// Exponential backoff as initial delay, maximum delay and multiplier: `1s,1m,2`.
        #[arg(
            long = "exponential",
            alias = "exponential-ms",
            value_name = "FIRST,LONGEST,FACTOR",
            value_parser = exponential
        )]
        exponential_ms: Option<wire::ExponentialBackoff>,
        /// Deliver the messages of a message group in order, one at a time.
        #[arg(long, num_args = 0..=1, default_missing_value = "true")]
        fifo: Option<bool>,
        /// Percentage of receives from a priority topic that are served in priority order (priority.factor).
        #[arg(long)]
        priority_factor: Option<u32>,
        /// Parent topic of the lite topics that the group consumes. An empty value removes the binding
        /// (lite.bind.topic).
        #[arg(long)]
        lite_bind_topic: Option<String>,
        /// Whether a lite topic can have several subscribers or only one (lite.sub.model).
        #[arg(long, value_enum)]
        lite_sub_model: Option<LiteModel>,
        /// Maximum number of lite topics that one client can subscribe to (lite.sub.client.quota).
        #[arg(long)]
        lite_sub_client_quota: Option<u32>,
        /// Return to the oldest message when a subscriber takes over an exclusive lite topic
        /// (lite.sub.reset.offset.exclusive).
        #[arg(long, num_args = 0..=1, default_missing_value = "true")]
        lite_sub_reset_offset_exclusive: Option<bool>,
        /// Return to the oldest message when the last subscriber of a lite topic unsubscribes
        /// (lite.sub.reset.offset.unsubscribe).
        #[arg(long, num_args = 0..=1, default_missing_value = "true")]
        lite_sub_reset_offset_unsubscribe: Option<bool>,
    },
    /// Reset a consumer group's offsets in a topic; its consumers can keep running, unless they are Kafka
    /// clients. On a terminal, asks for confirmation if messages would be redelivered, unless --yes is given.
    Reset {
        name: String,
        topic: String,
        /// Target position: beginning, end, a store time (2026-12-18T10:00 in UTC, 2h for two hours ago, Unix
        /// seconds or milliseconds), or GROUP:QUEUE:OFFSET.
        #[arg(long)]
        to: String,
    },
    /// Move a consumer group past a message in one queue. It counts the messages first. Its consumers can keep
    /// running, unless they are Kafka clients.
    Skip(SkipArgs),
    /// Delete a consumer group that has no members, with its settings and offsets. Its dead letters are kept.
    /// A new consumer group with the same name starts at the oldest messages.
    Delete { name: String },
    /// Show a consumer group's settings and subscription conflicts, or a Kafka group's members and offsets.
    Show { name: String },
    /// Search and sort the consumer groups, with their lag, members and dead letters.
    Stats(GroupStatsArgs),
    /// Show a consumer group's lag in each topic, or in each queue of one topic.
    Lag { name: String, topic: Option<String> },
    /// Show the messages that wait for a consumer group in a topic, as an autoscaler sees them. The group need not
    /// exist yet.
    Backlog { name: String, topic: String },
    /// List the consumer groups.
    List {
        /// Maximum number of consumer groups.
        #[arg(long, default_value_t = 10_000)]
        max: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LiteModel {
    Shared,
    Exclusive,
}

fn exponential(text: &str) -> Result<wire::ExponentialBackoff, String> {
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    let [initial, max, factor] = parts.as_slice() else {
        return Err("must be FIRST,LONGEST,FACTOR, as in 1s,1m,2".to_owned());
    };
    let ms = |text: &str| length_ms(text).map_err(|error| error.to_string());
    let factor: f64 = factor.parse().map_err(|error| format!("{factor}: {error}"))?;
    if !(1.0..=100.0).contains(&factor) {
        return Err(format!("factor {factor} must be within 1..=100"));
    }
    Ok(wire::ExponentialBackoff {
        initial_ms: ms(initial)?,
        max_ms: ms(max)?,
        multiplier_thousandths: (factor * 1000.0).round() as u32,
    })
}

pub async fn run(admin: &Admin, command: GroupCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    match command {
        GroupCommand::Set {
            name,
            settings: by_key,
            max_attempts,
            backoff_ms,
            exponential_ms,
            fifo,
            priority_factor,
            lite_bind_topic,
            lite_sub_model,
            lite_sub_client_quota,
            lite_sub_reset_offset_exclusive,
            lite_sub_reset_offset_unsubscribe,
        } => {
            let backoff = match exponential_ms {
                Some(exponential) => Some(set_consumer_group_request::Backoff::Exponential(exponential)),
                None if backoff_ms.is_empty() => None,
                None => Some(set_consumer_group_request::Backoff::Customised(wire::CustomisedBackoff {
                    steps_ms: backoff_ms,
                })),
            };
            anyhow::ensure!(max_attempts != Some(0), "--max-attempts must be at least 1");
            let max_attempts = max_attempts.unwrap_or(0);
            let request = wire::SetConsumerGroupRequest {
                name,
                fifo,
                max_attempts,
                backoff,
                priority_factor,
                lite_bind_topic,
                lite_exclusive: lite_sub_model.map(|model| model == LiteModel::Exclusive),
                lite_client_quota: lite_sub_client_quota,
                lite_reset_offset_exclusive: lite_sub_reset_offset_exclusive,
                lite_reset_offset_unsubscribe: lite_sub_reset_offset_unsubscribe,
                pops: None,
            };
            if !by_key.is_empty() {
                let (name, settings) = (request.name.clone(), by_key.into_iter().collect());
                admin
                    .configure_consumer_group(wire::ConfigureConsumerGroupRequest { name, settings })
                    .await?;
            }
            let shown = admin.set_consumer_group(request).await?.consumer_group.unwrap_or_default();
            Ok(with_config(admin, &shown).await)
        }
        GroupCommand::Reset { name, topic, to } => reset(admin, name, topic, &to, yes).await,
        GroupCommand::Skip(arguments) => admin_skip::run(admin, arguments, yes).await,
        GroupCommand::Delete { name } => delete(admin, name, yes).await,
        GroupCommand::List { max } => list(admin, max).await,
        GroupCommand::Stats(arguments) => admin_stats::groups(admin, arguments).await,
        GroupCommand::Lag { name, topic } => admin_stats::lag(admin, name, topic).await,
        GroupCommand::Backlog { name, topic } => admin_stats::backlog(admin, name, topic).await,
        GroupCommand::Show { name } => show(admin, name).await,
    }
}

/// [`settings`], followed by those that only have keys. A broker of an earlier release does not have that call.
async fn with_config(admin: &Admin, shown: &wire::ConsumerGroup) -> (String, Value) {
    let (mut text, mut value) = settings(shown);
    let request = wire::ShowConsumerGroupConfigRequest { name: shown.name.clone() };
    let config =
        if shown.exists { admin.show_consumer_group_config(request).await } else { Ok(Default::default()) };
    let groups = match config {
        Ok(config) => config.groups,
        Err(error) => return (format!("{text}\nsettings by key are not available: {error}"), value),
    };
    let is_uniform = groups
        .windows(2)
        .all(|pair| (&pair[0].settings, &pair[0].inactive) == (&pair[1].settings, &pair[1].inactive));
    for of in groups.iter().take(if is_uniform { 1 } else { groups.len() }) {
        let place = if is_uniform { String::new() } else { format!(" in {}", of.group) };
        for (heading, values) in [("settings", &of.settings), ("inactive until set again", &of.inactive)] {
            let listed = Vec::from_iter(values.iter().map(|(key, value)| format!("{key}={value}")));
            if !listed.is_empty() {
                text += &format!("\n{heading}{place}: {}", listed.join(", "));
            }
        }
    }
    let of_group = |of: &wire::consumer_group_config::Group| json!({ "group": of.group, "settings": of.settings, "inactive": of.inactive });
    value["config"] = groups.iter().map(of_group).collect();
    (text, value)
}

/// RocketMQ clients and Kafka clients may each have a group of this name.
async fn show(admin: &Admin, name: String) -> anyhow::Result<(String, Value)> {
    let of_kafka = admin_kafka_groups::show(admin, &name).await?;
    let mut shown = wire::ConsumerGroup::default();
    if of_kafka.is_none() || rocketmq_names::check_consumer_group(&name).is_ok() {
        let request = wire::ShowConsumerGroupRequest { name: name.clone(), with_members: true };
        shown = admin.show_consumer_group(request).await?.consumer_group.unwrap_or_default();
    }
    let (text, mut value) = with_config(admin, &shown).await;
    Ok(match of_kafka {
        None => (text, value),
        Some((kafka_text, kafka)) if shown.exists => {
            value["kafka"] = kafka;
            (format!("{text}\n\n{kafka_text}"), value)
        }
        Some((text, kafka)) => {
            (text, json!({ "name": name, "exists": true, "consumed_by": "kafka", "kafka": kafka }))
        }
    })
}

fn settings(shown: &wire::ConsumerGroup) -> (String, Value) {
    let retry = shown.retry.clone().unwrap_or_default();
    let attributes = shown.attributes.clone().unwrap_or_default();
    let model = if attributes.lite_exclusive { "exclusive" } else { "shared" };
    let (text, value) = match &retry.backoff {
        Some(retry_policy::Backoff::Exponential(exponential)) => (
            format!(
                "{}, multiplier {}, maximum {}",
                length_of(exponential.initial_ms),
                f64::from(exponential.multiplier_thousandths) / 1000.0,
                length_of(exponential.max_ms)
            ),
            json!({ "exponential": {
                "initial_ms": exponential.initial_ms, "max_ms": exponential.max_ms,
                "multiplier_thousandths": exponential.multiplier_thousandths,
            } }),
        ),
        Some(retry_policy::Backoff::Customised(customised)) => {
            let steps: Vec<String> = customised.steps_ms.iter().copied().map(length_of).collect();
            (steps.join(", "), json!({ "steps_ms": customised.steps_ms }))
        }
        None => (String::new(), Value::Null),
    };
    let protocol = protocol(shown).map_or_else(String::new, |text| format!("\n{text}"));
    let pops = if shown.pops { "\nPOP: yes, for RocketMQ 4 clients" } else { "" };
    let warning = disagreement(shown).map_or_else(String::new, |text| format!("\n{text}"));
    let clients = clients(shown);
    (
        format!(
            "consumer group {}{}\nordered: {}\nattempts: {}\nbackoff: {text}\npriority factor: {}\nlite \
             topics: {model}, of {}, {} per client{pops}{protocol}{clients}{warning}",
            shown.name,
            if shown.exists { "" } else { " (not used yet; these are the defaults)" },
            if shown.fifo { "yes" } else { "no" },
            retry.max_attempts,
            attributes.priority_factor,
            match attributes.lite_bind_topic.as_str() {
                "" => "the first topic it subscribes to",
                topic => topic,
            },
            attributes.lite_client_quota,
        ),
        json!({
            "name": shown.name, "exists": shown.exists, "fifo": shown.fifo,
            "max_attempts": retry.max_attempts, "backoff": value,
            "priority.factor": attributes.priority_factor,
            "lite.bind.topic": attributes.lite_bind_topic,
            "lite.sub.model": model,
            "lite.sub.client.quota": attributes.lite_client_quota,
            "lite.sub.reset.offset.exclusive": attributes.lite_reset_offset_exclusive,
            "lite.sub.reset.offset.unsubscribe": attributes.lite_reset_offset_unsubscribe,
            "conflicts": conflicts_as_json(shown),
            "differing_topics": topics_as_json(shown),
            "consumed_by": if shown.is_of_remoting { "rocketmq-4" } else { "rocketmq-5" },
            "rocketmq_4_members": shown.remoting_members,
            "pops": shown.pops,
            "clients": clients_as_json(shown),
        }),
    )
}

/// Those that are connected, where they were asked for. `mqadmin consumerConnection` shows the same.
fn clients(group: &wire::ConsumerGroup) -> String {
    let clients = group.members.iter().map(|client| match &client.remoting {
        Some(remoting) => format!("\nclient: {} at {}", client.client_id, remoting.address),
        None => format!("\nclient: {}", client.client_id),
    });
    clients.collect()
}

fn clients_as_json(group: &wire::ConsumerGroup) -> Value {
    let clients = group.members.iter().map(|client| {
        let address = client.remoting.as_ref().map(|remoting| &remoting.address);
        let topics =
            client.subscriptions.iter().map(|wanted| (wanted.topic.clone(), json!(wanted.expression)));
        json!({
            "client_id": client.client_id, "address": address,
            "topics": topics.collect::<serde_json::Map<_, _>>(),
        })
    });
    clients.collect()
}

/// Whose messages they are, where clients of RocketMQ 4 are concerned.
fn protocol(group: &wire::ConsumerGroup) -> Option<String> {
    let members = group.remoting_members.join(", ");
    if group.is_of_remoting {
        let members = if members.is_empty() { "none connected".to_owned() } else { members };
        return Some(format!(
            "consumed by RocketMQ 4 clients ({members}); RocketMQ 5 clients receive no messages"
        ));
    }
    let idle = "WARNING: consumed by RocketMQ 5 clients; these RocketMQ 4 clients receive no messages";
    (!members.is_empty()).then(|| format!("{idle}: {members}"))
}

async fn delete(admin: &Admin, name: String, yes: bool) -> anyhow::Result<(String, Value)> {
    output::confirm(&format!("Consumer group {name} and its offsets will be deleted"), yes)?;
    let request = wire::DeleteConsumerGroupRequest { name: name.clone(), only_ask: false };
    let answer = admin.delete_consumer_group(request).await?;
    anyhow::ensure!(answer.deleted, "consumer group {name} does not exist");
    Ok((format!("deleted consumer group {name}"), json!({ "deleted": name })))
}

async fn list(admin: &Admin, max: usize) -> anyhow::Result<(String, Value)> {
    let mut groups = Vec::new();
    let mut after = String::new();
    loop {
        let page = admin.list_consumer_groups(wire::ListConsumerGroupsRequest { after, max: 0 }).await?;
        groups.extend(page.consumer_groups);
        after = page.next;
        if after.is_empty() || groups.len() >= max {
            break;
        }
    }
    groups.truncate(max);
    let mut table = table(&["consumer group", "ordered", "attempts", "subscription conflicts"]);
    for group in &groups {
        let topics: BTreeSet<&str> = group.conflicts.iter().map(|of| of.topic.as_str()).collect();
        let mut differ: Vec<String> = topics.into_iter().map(|topic| format!("filters of {topic}")).collect();
        if !group.differing_topics.is_empty() {
            differ.push("topics".to_owned());
        }
        table.add_row([
            group.name.clone(),
            if group.fifo { "yes" } else { "no" }.to_owned(),
            group.retry.as_ref().map_or(0, |retry| retry.max_attempts).to_string(),
            differ.join(", "),
        ]);
    }
    let values = groups.iter().map(|group| {
        json!({
            "name": group.name, "fifo": group.fifo,
            "max_attempts": group.retry.as_ref().map(|retry| retry.max_attempts),
            "conflicts": conflicts_as_json(group), "differing_topics": topics_as_json(group),
        })
    });
    Ok(match admin_kafka_groups::list(admin, max - groups.len()).await? {
        None => (table.to_string(), values.collect()),
        Some((text, of_kafka)) if groups.is_empty() => (text, of_kafka.into()),
        Some((text, of_kafka)) => (format!("{table}\n\n{text}"), values.chain(of_kafka).collect()),
    })
}

/// What members of the group do not agree about, for people.
fn disagreement(group: &wire::ConsumerGroup) -> Option<String> {
    let mut lines = Vec::new();
    for conflict in &group.conflicts {
        lines.push(format!(
            "WARNING: members subscribe to {} with different filters ({}):",
            conflict.topic, conflict.group
        ));
        for filter in &conflict.filters {
            let clients = match filter.client_ids.as_slice() {
                [] => "an unidentified member".to_owned(),
                clients => clients.join(", "),
            };
            lines.push(format!("  {}: {clients}", filter.expression));
        }
    }
    for of in &group.differing_topics {
        let (topics, clients) = (of.topics.join(", "), of.client_ids.join(", "));
        lines.push(format!(
            "WARNING: members subscribe to different topics; subscribers of {topics} ({}): {clients}",
            of.group
        ));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

fn conflicts_as_json(group: &wire::ConsumerGroup) -> Value {
    let conflicts = group.conflicts.iter().map(|conflict| {
        let filters: Vec<Value> = conflict
            .filters
            .iter()
            .map(|filter| json!({ "expression": filter.expression, "clients": filter.client_ids }))
            .collect();
        json!({ "group": conflict.group, "topic": conflict.topic, "filters": filters })
    });
    conflicts.collect()
}

fn topics_as_json(group: &wire::ConsumerGroup) -> Value {
    let of = group.differing_topics.iter();
    of.map(|of| json!({ "group": of.group, "topics": of.topics, "clients": of.client_ids })).collect()
}
