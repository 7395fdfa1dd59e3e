//! The consumer groups of a plan: those with settings, offsets or a consume mode.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::names::NameError;
use ledgermq_common::topic_config::Values;
use ledgermq_common::{group_config, rocketmq_names};
use ledgermq_proto::admin::set_consumer_group_request::Backoff;
use ledgermq_proto::admin::{CustomisedBackoff, ExponentialBackoff, SetConsumerGroupRequest};
use ledgermq_remoting::bodies::{self, Body as _};
use ledgermq_remoting::codes::request;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting_client::cluster::{Cluster, ClusterError};

use super::Plan;
use crate::tables::{GroupConfig, RetryPolicy, Tables};

/// Groups of RocketMQ's own tools and proxies, beside those that no client may name.
const SYSTEM_GROUPS: [&str; 8] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "SELF_TEST_P_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
    "CID_ONSAPI_PULL",
];
const SYSTEM_PREFIXES: [&str; 3] = ["CID_SYS_", "CID_RMQ_SYS_", "CID_DefaultHeartBeatSyncerTopic"];
const DEFAULT_FIELDS: [(&str, &str); 6] = [
    ("brokerId", "0"),
    ("consumeFromMinEnable", "true"),
    ("consumeTimeoutMinute", "15"),
    ("groupSysFlag", "0"),
    ("popShareQueueNum", "0"),
    ("whichBrokerWhenConsumeSlowly", "1"),
];

#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    pub settings: SetConsumerGroupRequest,
    /// Its attributes, which are settings by key.
    pub attributes: Values,
    /// The settings that only `mqadmin updateSubGroup` sets, unless all have their defaults.
    pub switches: Option<bodies::GroupConfig>,
}

impl Group {
    /// Sets the switches in every broker group, over the remoting protocol.
    pub async fn set_switches(&self, cluster: &Cluster) -> Result<(), ClusterError> {
        let Some(switches) = &self.switches else { return Ok(()) };
        let update =
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, 0).with_body(switches.write());
        for broker in cluster.brokers().await? {
            let Some(address) = broker.broker_addrs.values().next() else {
                let reason = "the broker group has no address".to_owned();
                return Err(ClusterError::Unwilling { address: broker.broker_name, reason });
            };
            cluster.ask_at(address, update.clone()).await?;
        }
        Ok(())
    }
}

impl Plan {
    /// Lists the switches of consumer groups as not imported, for an import without the remoting protocol.
    pub fn omit_switches(&mut self) {
        for group in &mut self.groups {
            let Some(switches) = group.switches.take() else { continue };
            let changed = [
                (!switches.consume_enable, "consumeEnable"),
                (!switches.consume_broadcast_enable, "consumeBroadcastEnable"),
                (!switches.notify_consumer_ids_changed_enable, "notifyConsumerIdsChangedEnable"),
                (switches.retry_queue_nums != 1, "retryQueueNums"),
            ];
            for (_, field) in changed.iter().filter(|(is_changed, _)| *is_changed) {
                let reason = "to import it, name LedgerMQ's name servers for RocketMQ 4 clients with --to";
                self.left_out.add(format!("{field} of consumer group {}", switches.group_name), reason);
            }
        }
    }
}

pub fn add(plan: &mut Plan, tables: &[&Tables]) {
    let mut groups: BTreeMap<&str, Group> = BTreeMap::new();
    for (name, config) in tables.iter().flat_map(|tables| tables.subscription_group_table.iter().flatten()) {
        if is_imported(plan, name) {
            let group = convert(plan, name, config);
            if *groups.entry(name).or_insert_with(|| group.clone()) != group {
                let subject = format!("other settings of consumer group {name}");
                plan.left_out.add(subject, "the brokers differ; the value from the first file is used");
            }
        }
    }
    let mut pops: BTreeMap<&str, BTreeSet<bool>> = BTreeMap::new();
    let modes = tables.iter().flat_map(|tables| tables.message_request_mode_map.iter().flatten());
    for (name, mode) in modes.flat_map(|(_, by_group)| by_group) {
        pops.entry(name).or_default().insert(mode.mode == "POP");
        let mut rest = mode.rest.clone();
        // They repeat the keys of the table.
        rest.retain(|field, _| field != "topic" && field != "consumerGroup");
        plan.left_out.add_fields(("consumer group", name), &rest, &DEFAULT_FIELDS);
    }
    let offsets = tables.iter().flat_map(|tables| tables.offset_table.iter().flatten());
    let with_offsets = offsets.filter_map(|(key, _)| Some(key.split_once('@')?.1));
    for name in with_offsets.chain(pops.keys().copied()) {
        if !groups.contains_key(name) && is_imported(plan, name) {
            groups.insert(name, convert(plan, name, &GroupConfig::default()));
        }
    }
    for (name, modes) in pops {
        match groups.get_mut(name) {
            Some(group) if modes.len() == 1 => group.settings.pops = modes.first().copied(),
            _ => plan.left_out.add(
                format!("consume mode of consumer group {name}"),
                "a group has one mode for all its topics here; set it with `mqadmin setConsumeMode`",
            ),
        }
    }
    plan.groups = groups.into_values().collect();
}

/// Lists the group if it is not imported.
fn is_imported(plan: &mut Plan, name: &str) -> bool {
    let is_system =
        SYSTEM_GROUPS.contains(&name) || SYSTEM_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let reason = match rocketmq_names::consumer_group(name) {
        Ok(_) if name.starts_with("LEDGERMQ_RELAY_TO_") => "checkpoints of `ledgermq relay`".to_owned(),
        Ok(_) if !is_system => return true,
        Ok(_) | Err(NameError::Reserved { .. }) => "system groups of RocketMQ".to_owned(),
        Err(error) => error.to_string(),
    };
    plan.left_out.add(format!("consumer group {name}"), reason);
    false
}

fn convert(plan: &mut Plan, name: &str, config: &GroupConfig) -> Group {
    let policy = &config.group_retry_policy;
    let unmapped = [&config.rest, &policy.rest]
        .into_iter()
        .chain(policy.exponential_retry_policy.iter().map(|policy| &policy.rest))
        .chain(policy.customized_retry_policy.iter().map(|policy| &policy.rest));
    for fields in unmapped {
        plan.left_out.add_fields(("consumer group", name), fields, &DEFAULT_FIELDS);
    }
    let defaults = bodies::GroupConfig {
        group_name: name.to_owned(),
        retry_max_times: i32::try_from(config.retry_max_times.max(0)).unwrap_or(i32::MAX),
        ..bodies::GroupConfig::default()
    };
    let switches = bodies::GroupConfig {
        consume_enable: config.consume_enable,
        consume_broadcast_enable: config.consume_broadcast_enable,
        notify_consumer_ids_changed_enable: config.notify_consumer_ids_changed_enable,
        retry_queue_nums: config.retry_queue_nums,
        ..defaults.clone()
    };
    // The first attempt is not a retry. With a negative limit RocketMQ retries nothing.
    let retries = u32::try_from(config.retry_max_times.max(0)).unwrap_or(u32::MAX);
    let settings = SetConsumerGroupRequest {
        name: name.to_owned(),
        fifo: Some(config.consume_message_orderly),
        max_attempts: retries.saturating_add(1),
        backoff: backoff(plan, name, policy),
        ..SetConsumerGroupRequest::default()
    };
    Group {
        settings,
        attributes: attributes(plan, name, config),
        switches: (switches != defaults).then_some(switches),
    }
}

fn attributes(plan: &mut Plan, name: &str, config: &GroupConfig) -> Values {
    let mut attributes = config.attributes.clone();
    // RocketMQ looks only at the presence of this key.
    attributes
        .entry(group_config::LITE_WILDCARD.key.to_owned())
        .and_modify(|value| *value = true.to_string());
    attributes.retain(|key, value| {
        let reason = match group_config::validate(key, value) {
            Ok(_) if group_config::is_attribute(key) => return true,
            Ok(_) => "LedgerMQ has no such attribute".to_owned(),
            Err(reason) => reason,
        };
        plan.left_out.add(format!("{key} of consumer group {name}"), reason);
        false
    });
    attributes
}

fn backoff(plan: &mut Plan, name: &str, policy: &RetryPolicy) -> Option<Backoff> {
    let is_exponential = policy.kind == "EXPONENTIAL";
    let has_unused = if is_exponential {
        policy.customized_retry_policy.is_some()
    } else {
        policy.exponential_retry_policy.is_some() || !["", "CUSTOMIZED"].contains(&policy.kind.as_str())
    };
    if has_unused {
        let subject = format!("the other retry policy of consumer group {name}");
        plan.left_out.add(subject, "groupRetryPolicy.type does not select it");
    }
    if is_exponential {
        let exponential = policy.exponential_retry_policy.clone().unwrap_or_default();
        return Some(Backoff::Exponential(ExponentialBackoff {
            initial_ms: exponential.initial,
            max_ms: exponential.max,
            multiplier_thousandths: (exponential.multiplier * 1000.0).round() as u32,
        }));
    }
    let customized =
        policy.customized_retry_policy.as_ref().filter(|customized| !customized.next.is_empty())?;
    Some(Backoff::Customised(CustomisedBackoff { steps_ms: customized.next.clone() }))
}
