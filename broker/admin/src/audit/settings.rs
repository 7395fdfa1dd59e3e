//! The settings of a resource, which are read before and after a change.

use ledgermq_common::audit::{Fields, Value, fields, json};
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{LITE_EXPIRATION, MESSAGE_TYPE, RETENTION_MS};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::retry_policy::Backoff;

use super::parameters::{customised, exponential};
use super::with_own_deadline;
use crate::names::topic_name;
use crate::topics::{self, lite_topics, retention};
use crate::{Cluster, Result, consumer_groups, lookup};

/// `None` if they could not be read in time.
pub(super) async fn settings(cluster: &Cluster, resource: &str) -> Option<Fields> {
    let node = &with_own_deadline(cluster);
    match resource.split_once(':') {
        Some(("Topic", name)) => of_topic(node, name).await.ok(),
        Some(("Group", name)) => of_consumer_group(node, name).await.ok(),
        _ => Some(of_cluster(node).await),
    }
}

async fn of_topic(cluster: &Cluster, name: &str) -> Result<Fields> {
    let described = lookup::describe(cluster, &topic_name(name)?).await?;
    let Some(topic) = topics::merge(&described) else { return Ok(Fields::new()) };
    let retention = retention::show(cluster, wire::ShowRetentionRequest { topic: name.to_owned() }).await?;
    let mut settings = Fields::from([
        setting("type", topic.message_type().as_str_name()),
        setting("queues", topic.queues),
        setting("groups", topic.groups),
    ]);
    settings.extend(retention.parts.first().map(|part| setting("retention_ms", part.retention_ms)));
    for (group, topic) in &described {
        // These three have released names in the audit.
        let others = topic.config.with([MESSAGE_TYPE, RETENTION_MS, LITE_EXPIRATION].map(|of| of.to("")));
        settings.extend(
            others.values().into_iter().map(|(key, value)| setting(&format!("{key} in {group}"), value)),
        );
    }
    if described.values().any(|topic| topic.message_type == MessageType::Lite) {
        let request = wire::ShowLiteTopicsRequest { topic: name.to_owned(), from: None, max: 1 };
        let shown = lite_topics::show(cluster, request).await?;
        settings.extend([setting("expire_after_ms", shown.expire_after_ms)]);
    }
    Ok(settings)
}

async fn of_consumer_group(cluster: &Cluster, name: &str) -> Result<Fields> {
    let request = wire::ShowConsumerGroupRequest { name: name.to_owned(), with_members: false };
    let shown = match consumer_groups::show(cluster, request).await {
        // Only a partition group, which has no settings, can have such a name.
        Err(error) if error.kind == crate::ErrorKind::InvalidArgument => None,
        shown => shown?.consumer_group,
    };
    let Some(group) = shown.filter(|group| group.exists) else { return Ok(Fields::new()) };
    let retry = group.retry.unwrap_or_default();
    let mut settings = Fields::from([
        setting("fifo", group.fifo),
        setting("pops", group.pops),
        setting("max_attempts", retry.max_attempts),
    ]);
    settings.extend(retry.backoff.map(|backoff| match backoff {
        Backoff::Exponential(of) => setting("backoff", exponential(&of)),
        Backoff::Customised(of) => setting("backoff", customised(&of)),
    }));
    for broker_group in cluster.groups()? {
        let mut options =
            cluster.edge().consumer().group_options(&broker_group, cluster.context(), name).await?;
        let Some(of) = options.remove(name) else { continue };
        let switches = [
            ("consume_disabled", of.consume_disabled),
            ("broadcast_disabled", of.broadcast_disabled),
            ("retries_disabled", of.retries_disabled),
            ("notifications_disabled", of.notifications_disabled),
            ("lite_wildcard", of.is_wildcard),
        ];
        let set = switches.into_iter().filter(|(_, is_set)| *is_set);
        settings.extend(set.map(|(key, _)| setting(&format!("{key} in {broker_group}"), true)));
        settings
            .extend((of.start_ms > 0).then(|| setting(&format!("start_ms in {broker_group}"), of.start_ms)));
    }
    if let Some(of) = group.attributes {
        settings.extend(fields(json!({
            "priority_factor": of.priority_factor,
            "lite_bind_topic": of.lite_bind_topic,
            "lite_exclusive": of.lite_exclusive,
            "lite_client_quota": of.lite_client_quota,
            "lite_reset_offset_exclusive": of.lite_reset_offset_exclusive,
            "lite_reset_offset_unsubscribe": of.lite_reset_offset_unsubscribe,
        })));
    }
    Ok(settings)
}

async fn of_cluster(cluster: &Cluster) -> Fields {
    let mut settings = Fields::new();
    let Ok(node) = cluster.node() else { return settings };
    for group in node.cluster_status().await.groups {
        settings.extend([
            setting(&format!("leader of {}", group.name), group.leader),
            setting(&format!("feature level of {}", group.name), group.feature_level),
        ]);
        if !group.standby {
            let members: Vec<u64> = group.replicas.iter().map(|replica| replica.node).collect();
            settings.extend([setting(&format!("members of {}", group.name), members)]);
        }
    }
    settings
}

fn setting(name: &str, value: impl Into<Value>) -> (String, Value) {
    (name.to_owned(), value.into())
}
