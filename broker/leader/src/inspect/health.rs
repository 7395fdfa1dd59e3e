//! The problems that the state of a broker group shows. The admin service merges and describes them.

use std::cmp::Reverse;

use ledgermq_admin::codes::Problem;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::{RETENTION_BYTES, perm};
use ledgermq_proto::admin::inspection::Subscription;
use ledgermq_proto::admin::{Finding, Inspected};
use ledgermq_state::{ConsumerGroupId, TopicId};

use super::{Inspector, expiry, partition_history, ranking, stats};
use crate::consumers::group_options;
use crate::kernel::Kernel;

/// Of each code; those with the greatest counts.
const FINDINGS_MAX: usize = 1_000;
/// A consumer group whose oldest message is younger keeps up, even if its lag has risen with the traffic.
const LAG_AGE_MS_MIN: u64 = 60_000;
/// Twice the timeout that producers ask for by default.
const TRANSACTION_AGE_MS_MAX: u64 = 120_000;
const OPERATION_AGE_MS_MAX: u64 = 10_000;
/// The subscriptions that are checked for expiring messages, of consumer groups and of partition groups each.
const SUBSCRIPTIONS_MAX: usize = 50_000;

pub(super) fn check(inspector: &Inspector) -> Inspected {
    let state = &inspector.kernel.state;
    let counted = |problem: Problem, count: u64| (count > 0).then(|| Finding { count, ..problem.finding() });
    let mut findings = Vec::new();
    findings.extend(counted(Problem::TransactionsParked, state.parked_transactions() as u64));
    findings.extend(counted(Problem::TransactionConflicts, state.count_conflicts(|_| true) as u64));
    let now = inspector.kernel.now();
    let old = state.transactions_begun_before(UnixMillis(now.get().saturating_sub(TRANSACTION_AGE_MS_MAX)));
    findings.extend(greatest(old.into_iter().map(|(detail, topic, started_at)| Finding {
        topic,
        detail,
        count: now.saturating_ms_since(started_at),
        ..Problem::TransactionLongOpen.finding()
    })));
    let open = state.open_operations().into_iter().map(|(_, operation)| Finding {
        topic: operation.subject.topic.clone(),
        consumer_group: operation.subject.consumer_group.clone(),
        count: now.saturating_ms_since(operation.began_at),
        ..Problem::OperationStalled.finding()
    });
    findings.extend(greatest(open.filter(|finding| finding.count > OPERATION_AGE_MS_MAX)));
    if state.removal().stage != ledgermq_state::RemovalStage::Active {
        findings
            .push(Finding { group: inspector.kernel.name.to_string(), ..Problem::GroupLeaving.finding() });
    } else if state.revoked_perm() & perm::WRITE != 0 {
        findings
            .push(Finding { group: inspector.kernel.name.to_string(), ..Problem::WritesDisabled.finding() });
    }
    findings.extend(greatest(
        ranking::dead_letters(&inspector.kernel).map(|(consumer_group, count)| Finding {
            consumer_group,
            count,
            ..Problem::DeadLetters.finding()
        }),
    ));
    findings.extend(greatest(inspector.history.growing().into_iter().filter_map(|lag| {
        growing_lag(&inspector.kernel, ConsumerGroupId(lag.consumer_group), TopicId(lag.topic))
    })));
    if let Some([oldest, middle, newest]) = inspector.history.growth_samples() {
        findings.extend(partition_history::growing(&oldest, &middle, &newest).into_iter().map(|lag| {
            Finding {
                consumer_group: lag.consumer_group,
                topic: lag.topic,
                count: lag.messages,
                ..Problem::LagGrowing.finding()
            }
        }));
    }
    findings.extend(greatest(state.topics_with_hidden_queues().into_iter().filter_map(|id| {
        let finding = counted(Problem::MessagesHidden, state.hidden_messages(id))?;
        Some(Finding { topic: state.topic_by_id(id)?.name, ..finding })
    })));
    findings.extend(greatest(state.topics_with_retention_bytes(false).into_iter().filter_map(
        |(id, limit)| {
            let (topic, detail) = (state.topic_by_id(id)?.name, format!("{}={limit}", RETENTION_BYTES.key));
            Some(Finding { topic, detail, ..Problem::SettingInactive.finding() })
        },
    )));
    findings.extend(greatest(group_options::inactive_settings(&inspector.kernel).into_iter().map(
        |(consumer_group, detail)| Finding {
            consumer_group,
            detail,
            ..Problem::GroupSettingInactive.finding()
        },
    )));
    findings.extend(greatest(state.partly_deleted_topics().into_iter().map(|(topic, groups)| Finding {
        topic,
        count: groups as u64,
        ..Problem::TopicPartlyDeleted.finding()
    })));
    findings.extend(inspector.consumers.differing_filters(FINDINGS_MAX).into_iter().map(
        |(consumer_group, topic, _)| Finding { consumer_group, topic, ..Problem::FiltersDiffer.finding() },
    ));
    findings.extend(greatest(state.subscriptions().take(SUBSCRIPTIONS_MAX).filter_map(|(group, topic)| {
        let finding = expiry::finding(&inspector.kernel, topic, &state.queue_lags(Some(group), topic, now))?;
        Some(Finding { consumer_group: state.consumer_group_by_id(group)?.name, ..finding })
    })));
    findings.extend(greatest(inspector.unread_losses().into_iter().map(|lost| Finding {
        consumer_group: lost.consumer_group,
        topic: lost.topic,
        count: lost.messages,
        ..Problem::MessagesExpired.finding()
    })));
    findings.extend(greatest(inspector.size_losses().into_iter().map(|(topic, count)| Finding {
        topic,
        count,
        ..Problem::MessagesDeletedBySize.finding()
    })));
    let partition_subscriptions = stats::all_partition_subscriptions(inspector, SUBSCRIPTIONS_MAX);
    Inspected { findings, partition_subscriptions, ..Inspected::default() }
}

/// The second step, for partition groups, whose offsets only the home group has.
pub(super) fn check_subscriptions(kernel: &Kernel, subscriptions: &[Subscription]) -> Inspected {
    let findings = greatest(subscriptions.iter().filter_map(|of| {
        let topic = kernel.state.topic(&of.topic)?.id;
        let finding = expiry::finding(kernel, topic, &stats::partition_lags(kernel, topic, of))?;
        Some(Finding { consumer_group: of.consumer_group.clone(), ..finding })
    }));
    Inspected { findings, ..Inspected::default() }
}

fn growing_lag(kernel: &Kernel, group: ConsumerGroupId, topic: TopicId) -> Option<Finding> {
    let queues = kernel.state.queue_lags(Some(group), topic, kernel.now());
    if queues.iter().all(|queue| stats::age_ms(kernel, topic, queue) < LAG_AGE_MS_MIN) {
        return None;
    }
    Some(Finding {
        consumer_group: kernel.state.consumer_group_by_id(group)?.name,
        topic: kernel.state.topic_by_id(topic)?.name,
        count: queues.iter().map(|queue| queue.messages()).sum(),
        ..Problem::LagGrowing.finding()
    })
}

fn greatest(findings: impl Iterator<Item = Finding>) -> Vec<Finding> {
    let mut findings: Vec<Finding> = findings.collect();
    findings.sort_by_key(|finding| Reverse(finding.count));
    findings.truncate(FINDINGS_MAX);
    findings
}
