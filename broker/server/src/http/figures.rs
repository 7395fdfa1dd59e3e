//! `/metrics`: the figures kept by the work, and those read from the groups when asked.
//!
//! Series whose number grows with what clients make (topic by consumer group) are cut at
//! [`CONSUMPTION_SERIES_MAX`]; `ledgermq_metrics_series_omitted` says how many were left out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_monitoring::Exposition;
use ledgermq_monitoring::metrics::{self, Metric};
use ledgermq_raft_store::GroupStatus;
use ledgermq_state::RetentionView;

use crate::execution::HostedGroup;
use crate::node::Node;
use crate::node::stalls::Index;

const CONSUMPTION_SERIES_MAX: usize = 20_000;

pub fn expose(node: &Arc<Node>) -> String {
    let id = node.id().to_string();
    let mut out =
        Exposition::with_labels(&[("cluster", node.cluster()), ("node_type", "broker"), ("node_id", &id)]);
    // The topics of a closed group are unknown, not deleted.
    if node.closed_groups().is_empty() {
        node.metrics().drop_deleted(
            |topic| node.hosted_groups().any(|hosted| hosted.state().topic(topic).is_some()),
            |group| node.hosted_groups().any(|hosted| hosted.state().consumer_group(group).is_some()),
        );
    }
    node.metrics().expose(&mut out);
    expose_topics(node, &mut out);
    expose_topic_configs(node, &mut out);
    let statuses: Vec<(String, GroupStatus)> =
        node.hosted_groups().map(|hosted| (hosted.name().to_string(), hosted.group().status())).collect();
    let mut family = out.family(metrics::ledgermq_group_open);
    let closed = node.closed_groups();
    for group in node.config().hosted_groups().map(|group| group.name.as_str()) {
        family.sample(&[group], u8::from(closed.keys().all(|closed| closed.as_str() != group)));
    }
    let mut family = out.family(metrics::ledgermq_replica_incomplete);
    let incomplete = node.incomplete_groups();
    for hosted in node.hosted_groups() {
        family.sample(&[hosted.name().as_str()], u8::from(incomplete.contains_key(hosted.name())));
    }
    out.value(metrics::ledgermq_draining, u8::from(node.drain().is_draining()));
    expose_histories(node, &mut out);
    expose_archive(node, &mut out);
    expose_tiering(node, &mut out);
    expose_remoting(node, &mut out);
    expose_web(node, &mut out);
    expose_kafka(node, &mut out);
    super::mqtt::expose(node.mqtt_counters(), &mut out);
    super::quotas::expose(node.quotas(), &mut out);
    super::devices::expose(node.hosted_groups(), &mut out);
    expose_raft(&statuses, &mut out);
    expose_stalls(node, &mut out);
    crate::node::balancer::expose(node, &mut out);
    expose_syncs(&statuses, &mut out);
    expose_disks(node, &statuses, &mut out);
    out.by_label(
        metrics::ledgermq_log_time_seconds,
        of_replicas(node, |hosted| seconds(hosted.state().now().get())),
    );
    out.value(metrics::ledgermq_system_clock_ahead_seconds, node.clock().system_ahead_ms() as f64 / 1e3);
    out.value(
        metrics::ledgermq_clock_unconfirmed,
        u8::from(crate::admin::comparison::clock_problem(node).is_some()),
    );
    out.value(metrics::ledgermq_recent_pause_seconds, seconds(node.agreement().pauses().recent_ms()));
    out.value(metrics::ledgermq_settings_differing, node.agreement().differing_settings().len());
    out.by_label(
        metrics::ledgermq_log_time_ahead_seconds,
        of_replicas(node, |hosted| seconds(hosted.log_time_lead_ms().unwrap_or(0))),
    );
    let mut family = out.family(metrics::ledgermq_timers_pending);
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        family.sample(&[hosted.name().as_str()], hosted.state().timers_pending());
    }
    let mut family = out.family(metrics::ledgermq_transaction_conflicts_listed);
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (kind, listed) in hosted.listed_conflicts() {
            family.sample(&[hosted.name().as_str(), kind], listed);
        }
    }
    let mut family = out.family(metrics::rocketmq_half_messages);
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (topic, halves) in hosted.half_messages() {
            family.sample(&[hosted.name().as_str(), &topic], halves);
        }
    }
    let mut family = out.family(metrics::ledgermq_consumer_group_filters);
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (consumer_group, topic, filters) in hosted.differing_filters(CONSUMPTION_SERIES_MAX) {
            let labels = [hosted.name().as_str(), consumer_group.as_str(), topic.as_str()];
            family.sample(&labels, filters);
        }
    }
    expose_retention(node, &mut out);
    node.connections().expose(&mut out);
    node.peer_tls().expose(&mut out);
    out.optional(metrics::ledgermq_client_certificate_expires_seconds, node.certificate().expires_s());
    out.value(metrics::ledgermq_access_refused_total, node.refused_for_access());
    ledgermq_monitoring::trust::expose(&node.trust_statuses(), &mut out);
    out.value(metrics::ledgermq_open_to_everybody, u8::from(node.open_to_everybody().is_some()));
    out.value(metrics::ledgermq_long_polls, node.long_polls());
    out.into_text()
}

fn expose_archive(node: &Node, out: &mut Exposition) {
    let Some(archive) = node.archive() else { return };
    let statuses = of_replicas(node, |hosted| (hosted.leads(), archive.status(hosted.id())));
    let lags =
        statuses.iter().filter_map(|(group, (_, status))| Some((group.clone(), seconds(status.lag_ms?))));
    out.by_label(metrics::ledgermq_archive_lag_seconds, Vec::from_iter(lags));
    let mut family = out.family(metrics::ledgermq_archive_failing);
    for (group, (_, status)) in &statuses {
        family.sample(&[group.as_str()], u8::from(status.failure().is_some()));
    }
    let mut family = out.family(metrics::ledgermq_archive_gaps);
    for (group, (_, status)) in statuses.iter().filter(|(_, (leads, _))| *leads) {
        family.sample(&[group.as_str()], status.gaps.len());
    }
}

fn expose_tiering(node: &Node, out: &mut Exposition) {
    let statuses = of_replicas(node, |hosted| hosted.tiering_status());
    let each = |value: fn(&ledgermq_leader::TieringStatus) -> u64| {
        Vec::from_iter(statuses.iter().map(|(group, status)| (group.clone(), value(status))))
    };
    out.by_label(metrics::ledgermq_evicted_bytes, each(|of| of.evicted_bytes));
    out.by_label(metrics::ledgermq_tiering_source_bytes, each(|of| of.source_bytes));
    out.by_label(metrics::ledgermq_tiering_returning_bytes, each(|of| of.returning_bytes));
    out.by_label(metrics::ledgermq_tiering_failing, each(|of| u64::from(!of.failures.is_empty())));
    out.by_label(metrics::ledgermq_tiering_downloaded_bytes_total, each(|of| of.downloaded_bytes));
    out.by_label(metrics::ledgermq_tiering_downloads_total, each(|of| of.downloads));
    out.by_label(metrics::ledgermq_tiering_failed_downloads_total, each(|of| of.failed_downloads));
}

fn expose_web(node: &Node, out: &mut Exposition) {
    let counters = node.web_counters();
    let mut family = out.family(metrics::ledgermq_http_requests_total);
    for ((operation, status), count) in counters.requests() {
        family.sample(&[operation, &status.to_string()], count);
    }
    out.value(metrics::ledgermq_http_connections, counters.open_connections());
    out.value(metrics::ledgermq_http_streams, counters.open_streams());
}

fn expose_kafka(node: &Node, out: &mut Exposition) {
    let counts = node.kafka_counters().snapshot();
    out.value(metrics::ledgermq_kafka_connections, counts.connections);
    let mut family = out.family(metrics::ledgermq_kafka_requests_total);
    for (api, count) in counts.requests {
        family.sample(&[api.name()], count);
    }
    let mut family = out.family(metrics::ledgermq_kafka_partition_errors_total);
    for ((api, error), count) in counts.partition_errors {
        family.sample(&[api.name(), error], count);
    }
    out.by_label(metrics::ledgermq_kafka_disconnects_total, counts.disconnects);
}

fn expose_remoting(node: &Node, out: &mut Exposition) {
    let counters = node.remoting_counters();
    out.value(metrics::ledgermq_commits_ignored_total, counters.commits_ignored.load(Ordering::Relaxed));
    out.value(
        metrics::ledgermq_member_removals_deferred_total,
        counters.member_removals_deferred.load(Ordering::Relaxed),
    );
}

/// A sample for each replica of this node.
fn of_replicas<T>(node: &Node, value: impl Fn(&HostedGroup) -> T) -> Vec<(String, T)> {
    node.hosted_groups().map(|hosted| (hosted.name().to_string(), value(&hosted))).collect()
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

fn expose_retention(node: &Arc<Node>, out: &mut Exposition) {
    type Figure = fn(&RetentionView) -> u64;
    let families: [(&Metric, Figure); 5] = [
        (metrics::ledgermq_log_released_bytes, |view| view.released_below.get()),
        (metrics::ledgermq_oldest_retained_seconds, |view| view.oldest_at.map_or(0, |at| at.get() / 1000)),
        (metrics::ledgermq_expired_messages_total, |view| view.expired_messages),
        (metrics::ledgermq_carried_bytes_total, |view| view.carried_bytes),
        (metrics::ledgermq_carried_records, |view| view.carried_now),
    ];
    for (metric, figure) in families {
        let mut family = out.family(metric);
        for hosted in node.hosted_groups() {
            family.sample(&[hosted.name().as_str()], figure(&hosted.state().retention_view()));
        }
    }
    out.by_label(
        metrics::ledgermq_kept_bytes,
        of_replicas(node, |hosted| hosted.state().kept_files().disk_bytes()),
    );
    let mut family = out.family(metrics::ledgermq_kept_written_bytes_total);
    for hosted in node.hosted_groups() {
        let written = hosted.state().kept_store().map_or(0, |store| store.written_bytes());
        family.sample(&[hosted.name().as_str()], written);
    }
    out.by_label(
        metrics::ledgermq_pending_seals,
        of_replicas(node, |hosted| hosted.state().pending_seals() as u64),
    );
    let mut family = out.family(metrics::ledgermq_log_pinned_bytes);
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        let pins = hosted.last_retention_pass().pins;
        let kinds = [
            ("message", pins.message.map(|pin| pin.0)),
            ("late_message", pins.late.map(|pin| pin.0)),
            ("half", pins.half),
            ("timer", pins.timer),
        ];
        for (kind, at) in kinds {
            if let Some(at) = at {
                family.sample(&[hosted.name().as_str(), kind], at.get());
            }
        }
    }
}

fn expose_topics(node: &Arc<Node>, out: &mut Exposition) {
    let mut consumer_groups = std::collections::BTreeSet::new();
    let mut consumptions = Vec::new();
    for hosted in node.hosted_groups() {
        consumer_groups.extend(hosted.consumer_group_names());
        // Only the leader counts: the same lag of every replica would add up to a multiple.
        if hosted.leads() {
            consumptions
                .extend(hosted.consumptions(CONSUMPTION_SERIES_MAX + 1).into_iter().map(|of| (of, false)));
            consumptions.extend(hosted.partition_group_lags().into_iter().map(|of| (of, true)));
        }
    }
    let mut family = out.family(metrics::rocketmq_topic_number);
    let states: Vec<_> = node.hosted_groups().map(|hosted| Arc::clone(hosted.state())).collect();
    family.sample(&[], node.metrics().topic_count().of(&states));
    out.value(metrics::rocketmq_consumer_group_number, consumer_groups.len());

    let omitted = consumptions.len().saturating_sub(CONSUMPTION_SERIES_MAX);
    consumptions.truncate(CONSUMPTION_SERIES_MAX);
    out.value(metrics::ledgermq_metrics_series_omitted, omitted);
    type Figure = fn(&crate::execution::Consumption) -> u64;
    let families: [(&Metric, Figure); 4] = [
        (metrics::rocketmq_consumer_lag_messages, |c| c.ready + c.inflight),
        (metrics::rocketmq_consumer_inflight_messages, |c| c.inflight),
        (metrics::rocketmq_consumer_ready_messages, |c| c.ready),
        (metrics::ledgermq_expired_unread_messages, |c| c.expired_unread),
    ];
    for (metric, figure) in families {
        let mut family = out.family(metric);
        for (consumption, is_of_kafka) in &consumptions {
            let mut labels = vec![
                consumption.consumer_group.as_str(),
                consumption.topic.as_str(),
                consumption.group.as_str(),
                "false",
                "false",
            ];
            // A RocketMQ consumer group may have the same name.
            labels.extend(is_of_kafka.then_some("kafka"));
            family.sample(&labels, figure(consumption));
        }
    }
}

/// Only leaders report, so that sums count each broker group once.
fn expose_topic_configs(node: &Node, out: &mut Exposition) {
    let led: Vec<_> = node.hosted_groups().filter(|hosted| hosted.leads()).collect();
    let mut family = out.family(metrics::ledgermq_hidden_messages);
    for hosted in &led {
        let state = hosted.state();
        let topics = state.topics_with_hidden_queues().into_iter().filter_map(|id| state.topic_by_id(id));
        let hidden = topics.map(|topic| (state.hidden_messages(topic.id), topic.name));
        for (messages, topic) in hidden.filter(|(messages, _)| *messages > 0).take(CONSUMPTION_SERIES_MAX) {
            family.sample(&[hosted.name().as_str(), &topic], messages);
        }
    }
    let mut family = out.family(metrics::ledgermq_lost_unread_messages);
    for lost in led.iter().flat_map(|hosted| hosted.unread_losses()).take(CONSUMPTION_SERIES_MAX) {
        let mut labels = vec![lost.consumer_group.as_str(), &lost.topic, &lost.group];
        labels.extend(lost.is_of_kafka.then_some("kafka"));
        family.sample(&labels, lost.messages);
    }
    let mut family = out.family(metrics::ledgermq_size_limit_deleted_messages);
    for hosted in &led {
        for (topic, messages) in hosted.size_losses().into_iter().take(CONSUMPTION_SERIES_MAX) {
            family.sample(&[hosted.name().as_str(), &topic], messages);
        }
    }
    let mut family = out.family(metrics::ledgermq_write_perm_wiped);
    for hosted in &led {
        let is_wiped = hosted.state().revoked_perm() & ledgermq_common::topic_config::perm::WRITE != 0;
        family.sample(&[hosted.name().as_str()], u8::from(is_wiped));
    }
}

fn expose_histories(node: &Node, out: &mut Exposition) {
    out.by_label(
        metrics::ledgermq_raft_rollbacks_total,
        of_replicas(node, |hosted| hosted.group().rollbacks()),
    );
    let mut family = out.family(metrics::ledgermq_diverged_logs);
    for (name, directories) in node.diverged_logs() {
        family.sample(&[name.as_str()], directories.len());
    }
}

fn expose_raft(statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    type Figure = fn(&GroupStatus) -> u64;
    let families: [(&Metric, Figure); 12] = [
        (metrics::ledgermq_raft_has_leader, |s| u64::from(s.leader.is_some())),
        (metrics::ledgermq_raft_is_leader, |s| u64::from(s.is_leader)),
        (metrics::ledgermq_raft_is_voter, |s| u64::from(s.is_voter)),
        (metrics::ledgermq_raft_term, |s| s.term.get()),
        (metrics::ledgermq_raft_leader_changes_total, |s| s.leader_changes),
        (metrics::ledgermq_raft_last_index, |s| index(s.last)),
        (metrics::ledgermq_raft_flushed_index, |s| index(s.flushed)),
        (metrics::ledgermq_raft_commit_index, |s| index(s.committed)),
        (metrics::ledgermq_raft_applied_index, |s| index(s.applied)),
        (metrics::ledgermq_raft_purged_index, |s| index(s.purged)),
        (metrics::ledgermq_raft_snapshot_index, |s| index(s.snapshot)),
        (metrics::rocketmq_storage_size, |s| s.physical_end.get().saturating_sub(s.physical_start.get())),
    ];
    for (metric, figure) in families {
        let mut family = out.family(metric);
        for (group, status) in statuses {
            family.sample(&[group], figure(status));
        }
    }
    let mut family = out.family(metrics::ledgermq_raft_peer_lag_entries);
    for (group, status) in statuses {
        for peer in &status.peers {
            let node = peer.node.to_string();
            family.sample(&[group, &node], peer.lag_entries);
        }
    }
}

fn expose_stalls(node: &Node, out: &mut Exposition) {
    let mut family = out.family(metrics::ledgermq_raft_stalled_seconds);
    for (group, index, seconds) in node.stalls().seconds() {
        let (index, replica) = match index {
            Index::Commit => ("commit", node.id()),
            Index::Applied => ("applied", node.id()),
            Index::Peer(peer) => ("matched", peer),
        };
        family.sample(&[group.as_str(), index, &replica.to_string()], seconds);
    }
}

fn expose_syncs(statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    let mut family = out.family(metrics::ledgermq_fsync_seconds);
    for (group, status) in statuses {
        let writes = &status.writes;
        let mut buckets = Vec::new();
        let mut total = 0;
        for (exponent, count) in writes.sync_buckets.iter().enumerate() {
            total += count;
            // The last bucket takes everything above, so it is the infinite one.
            if exponent + 1 < writes.sync_buckets.len() {
                buckets.push(((1u64 << exponent) as f64 / 1e6, total));
            }
        }
        family.histogram(&[group], (buckets, total, writes.sync_total_us as f64 / 1e6));
    }
    let mut family = out.family(metrics::ledgermq_commitlog_written_bytes_total);
    for (group, status) in statuses {
        family.sample(&[group], status.writes.bytes_written);
    }
}

/// What the disk does not say has no sample: a full one is told from one that is not known.
fn expose_disks(node: &Arc<Node>, statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    type Figure = fn(&GroupStatus) -> Option<u64>;
    let families: [(&Metric, Figure); 3] = [
        (metrics::ledgermq_disk_size_bytes, |s| s.disk.map(|disk| disk.total_bytes)),
        (metrics::ledgermq_disk_free_bytes, |s| s.disk.map(|disk| disk.free_bytes)),
        (metrics::ledgermq_log_room_bytes, |s| s.disk.map(|_| s.room_bytes)),
    ];
    for (metric, figure) in families {
        let mut family = out.family(metric);
        for (group, status) in statuses {
            if let Some(bytes) = figure(status) {
                family.sample(&[group], bytes);
            }
        }
    }
    out.by_label(
        metrics::ledgermq_log_room_min_bytes,
        of_replicas(node, |hosted| hosted.log_room_min_bytes()),
    );
}

fn index(index: Option<ledgermq_common::LogIndex>) -> u64 {
    index.map_or(0, |i| i.get())
}
