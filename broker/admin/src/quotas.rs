//! Quota rules, which the broker group that has the users stores ([`ledgermq_edge::policy::quotas`]).

use std::time::Duration;

use ledgermq_common::audit::{AuditEvent, Fields};
use ledgermq_common::quota::{InvalidQuota, QuotaKey, Scope};
use ledgermq_common::{NameRules, features};
use ledgermq_edge::policy::quotas::wire::{read_key, read_limits, write};
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::audit::{record_failure, stored_event};
use crate::names::topic_name;
use crate::{Cluster, Error, Result, consumer_groups, lookup};

/// For the lookup of a rule's subject, which only yields a warning.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl From<InvalidQuota> for Error {
    fn from(invalid: InvalidQuota) -> Self {
        Self::invalid_argument(invalid.to_string())
    }
}

pub async fn set(cluster: &Cluster, request: wire::SetQuotaRequest) -> Result<wire::SetQuotaResponse> {
    let given = wire::Quota {
        direction: request.direction,
        scope: request.scope,
        name: request.name,
        messages_per_second: request.messages_per_second,
        bytes_per_second: request.bytes_per_second,
        mode: request.mode,
        burst_ms: request.burst_ms,
        max_wait_ms: request.max_wait_ms,
    };
    let key = checked_key(&given)?;
    let quota = write(&key, &read_limits(&key, &given)?);
    // The leader of every broker group has to enforce the rule.
    if let Some(group) = cluster.group_below(features::QUOTAS).await? {
        return Err(Error::failed_precondition(format!(
            "quotas need feature level {}, and broker group {group} is below it or does not respond; once all its \
             brokers run this release, raise the level with `ledgermq admin cluster upgrade`",
            features::QUOTAS
        )));
    }
    change(cluster, quota.clone(), false).await?;
    let node = cluster.with_context(CallContext::internal(LOOKUP_TIMEOUT));
    Ok(wire::SetQuotaResponse { quota: Some(quota), warnings: Vec::from_iter(warning(&node, &key).await) })
}

pub async fn delete(
    cluster: &Cluster,
    request: wire::DeleteQuotaRequest,
) -> Result<wire::DeleteQuotaResponse> {
    let wire::DeleteQuotaRequest { direction, scope, name } = request;
    let quota = wire::Quota { direction, scope, name, ..Default::default() };
    checked_key(&quota)?;
    change(cluster, quota, true).await.map(|()| wire::DeleteQuotaResponse {})
}

pub async fn list(cluster: &Cluster, request: wire::ListQuotasRequest) -> Result<wire::ListQuotasResponse> {
    cluster.operate(&cluster.home()?, Operation::ListQuotas(request)).await
}

async fn change(cluster: &Cluster, quota: wire::Quota, delete: bool) -> Result<()> {
    let deed = Some(stored_event(cluster.context(), String::new()));
    let action = if delete { "delete quota" } else { "set quota" };
    let event = AuditEvent::new(action, &format!("Quota:{}", read_key(&quota)?), Fields::new());
    let change = wire::ChangeQuota { quota: Some(quota), delete, deed };
    record_failure(cluster, event, cluster.operate(&cluster.home()?, Operation::ChangeQuota(change)).await)
        .await
}

fn checked_key(quota: &wire::Quota) -> Result<QuotaKey> {
    let key = read_key(quota)?;
    match key.scope {
        _ if key.is_default() => {}
        _ if key.name.contains('*') => {
            return Err(InvalidQuota::new("name", &key.name, "one name, or * alone for the default").into());
        }
        Scope::User => ledgermq_access::principal::check_principal(&key.name)?,
        Scope::Topic => drop(topic_name(&key.name)?),
        Scope::Group => NameRules::RocketMqOrKafka
            .consumer_group(&key.name)
            .map(drop)
            .map_err(|error| Error::invalid_argument(error.to_string()))?,
    }
    Ok(key)
}

/// A rule may precede its subject, but a misspelt name limits nobody. A lookup that fails yields no warning.
async fn warning(node: &Cluster, key: &QuotaKey) -> Option<String> {
    if key.scope == Scope::User && !node.edge().guard().is_on() {
        let effect = if key.is_default() { "all of them share one quota" } else { "the rule limits nobody" };
        return Some(format!("access.mode is disabled, so clients are anonymous and {effect}"));
    }
    let name = &key.name;
    let (kind, exists) = match key.scope {
        _ if key.is_default() => return None,
        Scope::User if ledgermq_access::Principal::from(name.as_str()).is_external() => return None,
        Scope::User => ("user", !node.users(name).await.ok()?.is_empty()),
        Scope::Topic => ("topic", !lookup::describe(node, &topic_name(name).ok()?).await.ok()?.is_empty()),
        Scope::Group => {
            let request = wire::ShowConsumerGroupRequest { name: name.clone(), with_members: false };
            ("consumer group", consumer_groups::show(node, request).await.ok()?.consumer_group?.exists)
        }
    };
    (!exists).then(|| format!("{kind} {name} does not exist; the rule applies once it does"))
}
