//! The audit log, which the broker group that has the users stores. It is kept only while access control is on.
//!
//! The log entry that changes a user contains its event. Any other event is appended after the change, with the
//! settings that differ between a read before it and a read after it.
//!
//! | Failure | Result |
//! |---|---|
//! | the event cannot be appended | the change stands, and this node logs the event |
//! | the settings cannot be read in time | the event says so |

mod parameters;

use std::time::Duration;

use ledgermq_common::audit::{AuditEvent, Fields, Value, fields, json};
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{LITE_EXPIRATION, MESSAGE_TYPE, RETENTION_MS};
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::retry_policy::Backoff;

use crate::audit::parameters::{Audited, customised, exponential};
use crate::names::topic_name;
use crate::topics::{self, lite_topics, retention};
use crate::{AdminRequest, Cluster, Result, consumer_groups, lookup};

/// For appending an event, and for each read of the settings.
const TIMEOUT: Duration = Duration::from_secs(2);

pub async fn list(cluster: &Cluster, request: wire::ListAuditRequest) -> Result<wire::ListAuditResponse> {
    cluster.operate(&cluster.home()?, Operation::ListAudit(request)).await
}

/// The event of a call, without its changes.
pub fn event(method: &str, request: &(impl AdminRequest + Audited)) -> AuditEvent {
    AuditEvent::new(&method.replace('_', " "), &request.intent().resource(), request.parameters())
}

/// Runs `change`, and appends `event` if it succeeds.
pub async fn record<T, E>(
    cluster: &Cluster,
    event: AuditEvent,
    change: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    if !is_audited(cluster) {
        return change.await;
    }
    let before = settings(cluster, &event.resource).await;
    let response = change.await?;
    let after = settings(cluster, &event.resource).await;
    append(cluster, event.with_changes(before, after)).await;
    Ok(response)
}

pub async fn append(cluster: &Cluster, event: AuditEvent) {
    if !is_audited(cluster) {
        return;
    }
    let stored = stored_event(cluster.context(), event.encode());
    let node = with_own_deadline(cluster);
    let appended = async { node.operate::<bool>(&node.home()?, Operation::NoteDeed(stored.clone())).await };
    let why = match appended.await {
        Ok(true) => return,
        Ok(false) => "the feature level of the broker group that stores the audit log is too low".to_owned(),
        Err(error) => error.message,
    };
    let wire::Deed { by, from, what } = stored;
    tracing::warn!(by, from, what, why, "failed to append an audit event");
}

/// An event with its principal and source address.
pub fn stored_event(context: &CallContext, what: String) -> wire::Deed {
    wire::Deed {
        by: context.asker.as_ref().map(|principal| principal.user.to_string()).unwrap_or_default(),
        from: context.peer.map(|peer| peer.ip().to_string()).unwrap_or_default(),
        what,
    }
}

/// A request that another node relays was audited there, with its principal.
fn is_audited(cluster: &Cluster) -> bool {
    cluster.edge().guard().is_on() && !cluster.context().internal
}

fn with_own_deadline(cluster: &Cluster) -> Cluster {
    cluster.with_context(CallContext::internal(TIMEOUT))
}

/// `None` if they could not be read in time.
async fn settings(cluster: &Cluster, resource: &str) -> Option<Fields> {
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
        ];
        let set = switches.into_iter().filter(|(_, is_set)| *is_set);
        settings.extend(set.map(|(key, _)| setting(&format!("{key} in {broker_group}"), true)));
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
