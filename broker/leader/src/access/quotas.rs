//! The rules of the [quotas](ledgermq_edge::policy::quotas), on the leader of the broker group that stores the users.

use std::time::Duration;

use ledgermq_common::audit::{AuditEvent, Fields, fields, json};
use ledgermq_common::quota::{InvalidQuota, QuotaLimits};
use ledgermq_edge::policy::quotas::wire::{read_key, read_limits, write};
use ledgermq_edge::request::{Code, DEADLINE_MS_MAX, GroupRequest, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_state::{AuditedAction, ChangeQuota, Refusal, Typed};
use tokio::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::long_poll::LongPoll;

/// Sets or deletes a rule. The log entry contains the audit event.
pub(crate) async fn change(kernel: &Kernel, request: &wire::ChangeQuota) -> Result<(), Ended> {
    let invalid = |error: InvalidQuota| Refused::new(Code::BadRequest, error.to_string());
    let quota = request.quota.clone().unwrap_or_default();
    let key = read_key(&quota).map_err(invalid)?;
    let limits = (!request.delete).then(|| read_limits(&key, &quota)).transpose().map_err(invalid)?;

    let rule = key.to_string();
    let action = if request.delete { "delete quota" } else { "set quota" };
    let before = kernel.state.quotas().rules.get(&key).copied();
    let event = AuditEvent::new(action, &format!("Quota:{rule}"), fields(json!({ "rule": rule })));
    let what = event.with_changes(Some(settings(before)), Some(settings(limits))).encode();
    let wire::Deed { by, from, .. } = request.deed.clone().unwrap_or_default();

    let command = ChangeQuota { action: AuditedAction { by, from, what }, key, limits };
    match kernel.propose(Typed::ChangeQuota(command).encode(kernel.now())).await? {
        Ok(()) => {}
        Err(Refusal::QuotaUnknown) => {
            return Err(Refused::new(Code::NotFound, format!("there is no quota {rule}")).into());
        }
        Err(refusal) => return Err(refusal.into()),
    }
    // This broker enforces the change before the administrator gets the response.
    let stored = kernel.state.quotas();
    kernel.quotas.learn(stored.version, &stored.rules);
    Ok(())
}

fn settings(limits: Option<QuotaLimits>) -> Fields {
    limits.map_or_else(Fields::new, |limits| {
        let given = |value: u64| (value > 0).then_some(value);
        fields(json!({
            "messages_per_second": given(limits.messages_per_second),
            "bytes_per_second": given(limits.bytes_per_second),
            "mode": limits.mode.as_str(),
            "burst_ms": limits.burst_ms,
            "max_wait_ms": given(limits.max_wait_ms.into()),
        }))
    })
}

pub(crate) fn list(kernel: &Kernel) -> wire::ListQuotasResponse {
    let status = |(key, limits)| wire::QuotaStatus {
        quota: Some(write(key, limits)),
        usage: Some(kernel.quotas.usage(key)),
    };
    let stored = kernel.state.quotas();
    wire::ListQuotasResponse { quotas: stored.rules.iter().map(status).collect() }
}

/// Returns when the rules differ from the known ones, or the poll is over.
pub(crate) async fn watch(kernel: &Kernel, request: &wire::WatchQuotas) -> Result<wire::QuotaRules, Ended> {
    let ends = Instant::now() + Duration::from_millis(request.poll_ms.min(DEADLINE_MS_MAX));
    let mut poll = LongPoll::new(kernel, ends, kernel.waiters.users());
    while poll.next().await? {
        if kernel.state.quotas().version != request.known {
            barrier(kernel).await?;
            let stored = kernel.state.quotas();
            let quotas = stored.rules.iter().map(|(key, limits)| write(key, limits)).collect();
            return Ok(wire::QuotaRules { version: stored.version, quotas });
        }
    }
    Ok(wire::QuotaRules { version: request.known, quotas: Vec::new() })
}

pub(crate) fn sync(kernel: &Kernel, report: &wire::SyncQuotas) -> wire::QuotaLevels {
    // A broker that has just become the leader has charged these buckets itself.
    if report.node == kernel.node.get() { wire::QuotaLevels::default() } else { kernel.quotas.merge(report) }
}

/// Whether it is one of the requests that brokers make continually, which would distort the metrics of requests.
pub(crate) fn is_background(request: &GroupRequest) -> bool {
    let GroupRequest::Operation(wire::GroupOperation { operation }) = request else { return false };
    matches!(operation, Some(Operation::WatchQuotas(_) | Operation::SyncQuotas(_) | Operation::Cut(_)))
}
