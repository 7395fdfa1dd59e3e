//! `/metrics`: the figures kept by the work, and those read from the groups when asked.
//!
//! Series whose number grows with what clients make (topic by consumer group) are cut at
//! [`CONSUMPTION_SERIES_MAX`]; `ledgermq_metrics_series_omitted` says how many were left out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_raft_store::GroupStatus;
use ledgermq_state::RetentionView;

use crate::metrics::{Exposition, Kind};
use crate::process::Node;
use crate::process::stalls::Index;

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
    out.family(
        "ledgermq_group_open",
        Kind::Gauge,
        "1 while the replica is open; 0 while it opens or awaits repair.",
    );
    let closed = node.closed_groups();
    for group in node.config().hosted_groups().map(|group| group.name.as_str()) {
        out.sample(&[("group", group)], u8::from(closed.keys().all(|closed| closed.as_str() != group)));
    }
    out.family(
        "ledgermq_replica_incomplete",
        Kind::Gauge,
        "1 while a copy of this replica would lack retained messages.",
    );
    let incomplete = node.incomplete_groups();
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], u8::from(incomplete.contains_key(hosted.name())));
    }
    out.family("ledgermq_draining", Kind::Gauge, "1 while routes and gateways avoid this node.");
    out.sample(&[], u8::from(node.drain().is_draining()));
    expose_histories(node, &mut out);
    expose_remoting(node, &mut out);
    expose_web(node, &mut out);
    expose_kafka(node, &mut out);
    super::mqtt::expose(node.mqtt_counters(), &mut out);
    super::quotas::expose(node.quotas(), &mut out);
    super::devices::expose(node.hosted_groups(), &mut out);
    expose_raft(&statuses, &mut out);
    expose_stalls(node, &mut out);
    expose_syncs(&statuses, &mut out);
    expose_disks(node, &statuses, &mut out);
    out.family("ledgermq_log_time_seconds", Kind::Gauge, "Log time of this replica, since the Unix epoch.");
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], seconds(hosted.state().now().get()));
    }
    out.family(
        "ledgermq_system_clock_ahead_seconds",
        Kind::Gauge,
        "Offset of the system clock from the steady clock that this node uses.",
    );
    out.sample(&[], node.clock().system_ahead_ms() as f64 / 1e3);
    out.family("ledgermq_timers_pending", Kind::Gauge, "Delayed messages that are not due yet.");
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        out.sample(&[("group", hosted.name().as_str())], hosted.state().timers_pending());
    }
    out.family(
        "ledgermq_transaction_conflicts_listed",
        Kind::Gauge,
        "Transaction conflicts that an operator has not resolved.",
    );
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (kind, listed) in hosted.listed_conflicts() {
            out.sample(&[("group", hosted.name().as_str()), ("kind", kind)], listed);
        }
    }
    out.family("rocketmq_half_messages", Kind::Gauge, "Open transactions.");
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (topic, halves) in hosted.half_messages() {
            out.sample(&[("group", hosted.name().as_str()), ("topic", &topic)], halves);
        }
    }
    out.family(
        "ledgermq_consumer_group_filters",
        Kind::Gauge,
        "Number of different filters that the members of a consumer group use for one topic.",
    );
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        for (consumer_group, topic, filters) in hosted.differing_filters(CONSUMPTION_SERIES_MAX) {
            let labels = [
                ("group", hosted.name().as_str()),
                ("consumer_group", consumer_group.as_str()),
                ("topic", topic.as_str()),
            ];
            out.sample(&labels, filters);
        }
    }
    expose_retention(node, &mut out);
    for family in node.peer_tls().families().into_iter().chain([node.certificate().expiry_metric()]) {
        let kind = if family.is_counter { Kind::Counter } else { Kind::Gauge };
        out.family(family.name, kind, family.help);
        for (label, value) in family.samples {
            out.sample(label.as_slice(), value);
        }
    }
    out.family(
        "ledgermq_access_refused_total",
        Kind::Counter,
        "Requests that failed authentication or authorization; access.mode = permissive serves them \
         anyway.",
    );
    out.sample(&[], node.refused_for_access());
    out.family(
        "ledgermq_open_to_everybody",
        Kind::Gauge,
        "1 if this node is reachable from other machines and access control is not enforced.",
    );
    out.sample(&[], u8::from(node.open_to_everybody().is_some()));
    out.family("ledgermq_long_polls", Kind::Gauge, "Long polls that are waiting for a message.");
    out.sample(&[], node.long_polls());
    out.into_text()
}

fn expose_web(node: &Node, out: &mut Exposition) {
    let counters = node.web_counters();
    out.family("ledgermq_http_requests_total", Kind::Counter, "Responses of the HTTP API and the console.");
    for ((operation, status), count) in counters.requests() {
        out.sample(&[("operation", operation), ("status", &status.to_string())], count);
    }
    out.family("ledgermq_http_connections", Kind::Gauge, "Open connections to listen.web.");
    out.sample(&[], counters.open_connections());
    out.family("ledgermq_http_streams", Kind::Gauge, "Open streams of server-sent events.");
    out.sample(&[], counters.open_streams());
}

fn expose_kafka(node: &Node, out: &mut Exposition) {
    let counts = node.kafka_counters().snapshot();
    out.family("ledgermq_kafka_connections", Kind::Gauge, "Open connections to listen.kafka.");
    out.sample(&[], counts.connections);
    out.family("ledgermq_kafka_requests_total", Kind::Counter, "Requests of Kafka clients.");
    for (api, count) in counts.requests {
        out.sample(&[("api", api.name())], count);
    }
    out.family(
        "ledgermq_kafka_partition_errors_total",
        Kind::Counter,
        "Partitions for which a Produce, Fetch or ListOffsets request got an error.",
    );
    for ((api, error), count) in counts.partition_errors {
        out.sample(&[("api", api.name()), ("error", error)], count);
    }
    out.family(
        "ledgermq_kafka_disconnects_total",
        Kind::Counter,
        "Connections of Kafka clients that this node closed because of an error or a limit.",
    );
    for (reason, count) in counts.disconnects {
        out.sample(&[("reason", reason)], count);
    }
}

fn expose_remoting(node: &Node, out: &mut Exposition) {
    let counters = node.remoting_counters();
    out.family(
        "ledgermq_commits_ignored_total",
        Kind::Counter,
        "Offset commits that were acknowledged and not stored, because they predate a reset or a later commit.",
    );
    out.sample(&[], counters.commits_ignored.load(Ordering::Relaxed));
    out.family(
        "ledgermq_member_removals_deferred_total",
        Kind::Counter,
        "Consumers that stayed in their group for 35 s because they disconnected just after an outage.",
    );
    out.sample(&[], counters.member_removals_deferred.load(Ordering::Relaxed));
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

fn expose_retention(node: &Arc<Node>, out: &mut Exposition) {
    type Figure = fn(&RetentionView) -> u64;
    let families: [(&'static str, Kind, &str, Figure); 5] = [
        (
            "ledgermq_log_released_bytes",
            Kind::Gauge,
            "Physical offset below which no record is referenced.",
            |view| view.released_below.get(),
        ),
        (
            "ledgermq_oldest_retained_seconds",
            Kind::Gauge,
            "Time at which the oldest retained record was stored.",
            |view| view.oldest_at.map_or(0, |at| at.get() / 1000),
        ),
        ("ledgermq_expired_messages_total", Kind::Counter, "Messages that retention has expired.", |view| {
            view.expired_messages
        }),
        (
            "ledgermq_carried_bytes_total",
            Kind::Counter,
            "Bytes that retention has relocated to the end of the log.",
            |view| view.carried_bytes,
        ),
        ("ledgermq_carried_records", Kind::Gauge, "Retained records that have been relocated.", |view| {
            view.carried_now
        }),
    ];
    for (name, kind, help, figure) in families {
        out.family(name, kind, help);
        for hosted in node.hosted_groups() {
            out.sample(&[("group", hosted.name().as_str())], figure(&hosted.state().retention_view()));
        }
    }
    out.family("ledgermq_kept_bytes", Kind::Gauge, "Disk space of this replica's kept files.");
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], hosted.state().kept_files().disk_bytes());
    }
    out.family(
        "ledgermq_kept_written_bytes_total",
        Kind::Counter,
        "Bytes that this replica has written to kept files.",
    );
    for hosted in node.hosted_groups() {
        let written = hosted.state().kept_store().map_or(0, |store| store.written_bytes());
        out.sample(&[("group", hosted.name().as_str())], written);
    }
    out.family(
        "ledgermq_pending_seals",
        Kind::Gauge,
        "Queues that this replica has yet to compact or to move to kept files.",
    );
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], hosted.state().pending_seals() as u64);
    }
    out.family(
        "ledgermq_log_pinned_bytes",
        Kind::Gauge,
        "Oldest physical offset that each kind of reference retains.",
    );
    for hosted in node.hosted_groups().filter(|hosted| hosted.leads()) {
        let pins = hosted.last_look().pins;
        let kinds = [
            ("message", pins.message.map(|pin| pin.0)),
            ("late_message", pins.late.map(|pin| pin.0)),
            ("half", pins.half),
            ("timer", pins.timer),
        ];
        for (kind, at) in kinds {
            if let Some(at) = at {
                out.sample(&[("group", hosted.name().as_str()), ("by", kind)], at.get());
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
    out.family("rocketmq_topic_number", Kind::Gauge, "Topics.");
    let states: Vec<_> = node.hosted_groups().map(|hosted| Arc::clone(hosted.state())).collect();
    out.sample(&[], node.metrics().topic_count().of(&states));
    out.family("rocketmq_consumer_group_number", Kind::Gauge, "Consumer groups.");
    out.sample(&[], consumer_groups.len());

    let omitted = consumptions.len().saturating_sub(CONSUMPTION_SERIES_MAX);
    consumptions.truncate(CONSUMPTION_SERIES_MAX);
    out.family("ledgermq_metrics_series_omitted", Kind::Gauge, "Series omitted from this response.");
    out.sample(&[], omitted);
    type Figure = fn(&crate::execution::Consumption) -> u64;
    let families: [(&'static str, &str, Figure); 4] = [
        ("rocketmq_consumer_lag_messages", "Consumer lag: messages that are not acknowledged.", |c| {
            c.ready + c.inflight
        }),
        ("rocketmq_consumer_inflight_messages", "Messages in flight: delivered and not acknowledged.", |c| {
            c.inflight
        }),
        ("rocketmq_consumer_ready_messages", "Messages that are ready and not delivered yet.", |c| c.ready),
        (
            "ledgermq_expired_unread_messages",
            "Messages that expired before the consumer group had read them.",
            |c| c.expired_unread,
        ),
    ];
    for (name, help, figure) in families {
        out.family(name, Kind::Gauge, help);
        for (consumption, is_of_kafka) in &consumptions {
            let mut labels = vec![
                ("consumer_group", consumption.consumer_group.as_str()),
                ("topic", consumption.topic.as_str()),
                ("group", consumption.group.as_str()),
                ("is_retry", "false"),
                ("is_system", "false"),
            ];
            // A RocketMQ consumer group may have the same name.
            labels.extend(is_of_kafka.then_some(("protocol", "kafka")));
            out.sample(&labels, figure(consumption));
        }
    }
}

/// Only leaders report, so that sums count each broker group once.
fn expose_topic_configs(node: &Node, out: &mut Exposition) {
    let led: Vec<_> = node.hosted_groups().filter(|hosted| hosted.leads()).collect();
    let help = "Unconsumed messages in queues beyond the read queue count of a topic.";
    out.family("ledgermq_hidden_messages", Kind::Gauge, help);
    for hosted in &led {
        let state = hosted.state();
        let topics = state.topics_with_hidden_queues().into_iter().filter_map(|id| state.topic_by_id(id));
        let hidden = topics.map(|topic| (state.hidden_messages(topic.id), topic.name));
        for (messages, topic) in hidden.filter(|(messages, _)| *messages > 0).take(CONSUMPTION_SERIES_MAX) {
            out.sample(&[("group", hosted.name().as_str()), ("topic", &topic)], messages);
        }
    }
    let help = "1 while `mqadmin wipeWritePerm` keeps producers away from the broker group.";
    out.family("ledgermq_write_perm_wiped", Kind::Gauge, help);
    for hosted in &led {
        let is_wiped = hosted.state().revoked_perm() & ledgermq_common::topic_config::perm::WRITE != 0;
        out.sample(&[("group", hosted.name().as_str())], u8::from(is_wiped));
    }
}

fn expose_histories(node: &Node, out: &mut Exposition) {
    let help = "Times that this replica found entries missing which it had acknowledged.";
    out.family("ledgermq_raft_rollbacks_total", Kind::Counter, help);
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], hosted.group().rollbacks());
    }
    out.family(
        "ledgermq_diverged_logs",
        Kind::Gauge,
        "Logs set aside because the group lacks their history.",
    );
    for (name, directories) in node.diverged_logs() {
        out.sample(&[("group", name.as_str())], directories.len());
    }
}

fn expose_raft(statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    type Figure = fn(&GroupStatus) -> u64;
    let families: [(&'static str, Kind, &str, Figure); 12] = [
        ("ledgermq_raft_has_leader", Kind::Gauge, "1 while this replica knows a leader.", |s| {
            u64::from(s.leader.is_some())
        }),
        ("ledgermq_raft_is_leader", Kind::Gauge, "1 while this replica leads.", |s| u64::from(s.is_leader)),
        (
            "ledgermq_raft_is_voter",
            Kind::Gauge,
            "1 while this replica votes; 0 while it learns the log.",
            |s| u64::from(s.is_voter),
        ),
        ("ledgermq_raft_term", Kind::Gauge, "The term of this replica.", |s| s.term.get()),
        (
            "ledgermq_raft_leader_changes_total",
            Kind::Counter,
            "Leader changes that this replica has seen since the process started.",
            |s| s.leader_changes,
        ),
        ("ledgermq_raft_last_index", Kind::Gauge, "Index of the last log entry.", |s| index(s.last)),
        (
            "ledgermq_raft_flushed_index",
            Kind::Gauge,
            "Index of the last entry that is durable on this replica.",
            |s| index(s.flushed),
        ),
        ("ledgermq_raft_commit_index", Kind::Gauge, "Index of the last committed entry.", |s| {
            index(s.committed)
        }),
        ("ledgermq_raft_applied_index", Kind::Gauge, "Index of the last applied entry.", |s| {
            index(s.applied)
        }),
        ("ledgermq_raft_purged_index", Kind::Gauge, "Index up to which the log is purged.", |s| {
            index(s.purged)
        }),
        ("ledgermq_raft_snapshot_index", Kind::Gauge, "Index of the newest snapshot.", |s| index(s.snapshot)),
        ("rocketmq_storage_size", Kind::Gauge, "Size of the CommitLog in bytes.", |s| {
            s.physical_end.get().saturating_sub(s.physical_start.get())
        }),
    ];
    for (name, kind, help, figure) in families {
        out.family(name, kind, help);
        for (group, status) in statuses {
            out.sample(&[("group", group)], figure(status));
        }
    }
    out.family(
        "ledgermq_raft_peer_lag_entries",
        Kind::Gauge,
        "Replication lag of a peer in entries, as seen by the leader.",
    );
    for (group, status) in statuses {
        for peer in &status.peers {
            let node = peer.node.to_string();
            out.sample(&[("group", group), ("peer", &node)], peer.lag_entries);
        }
    }
}

fn expose_stalls(node: &Node, out: &mut Exposition) {
    let help = "Time for which a Raft index of a node has been behind without advancing.";
    out.family("ledgermq_raft_stalled_seconds", Kind::Gauge, help);
    for (group, index, seconds) in node.stalls().seconds() {
        let (index, replica) = match index {
            Index::Commit => ("commit", node.id()),
            Index::Applied => ("applied", node.id()),
            Index::Peer(peer) => ("matched", peer),
        };
        out.sample(&[("group", group.as_str()), ("index", index), ("member", &replica.to_string())], seconds);
    }
}

fn expose_syncs(statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    out.family("ledgermq_fsync_seconds", Kind::Histogram, "Latency of fdatasync on the CommitLog.");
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
        out.cumulative_histogram(&[("group", group)], &buckets, total, writes.sync_total_us as f64 / 1e6);
    }
    out.family("ledgermq_commitlog_written_bytes_total", Kind::Counter, "Bytes written to the CommitLog.");
    for (group, status) in statuses {
        out.sample(&[("group", group)], status.writes.bytes_written);
    }
}

/// What the disk does not say has no sample: a full one is told from one that is not known.
fn expose_disks(node: &Arc<Node>, statuses: &[(String, GroupStatus)], out: &mut Exposition) {
    type Figure = fn(&GroupStatus) -> Option<u64>;
    let families: [(&'static str, &str, Figure); 3] = [
        ("ledgermq_disk_size_bytes", "Size of the file system that holds the log.", |s| {
            s.disk.map(|disk| disk.total_bytes)
        }),
        ("ledgermq_disk_free_bytes", "Free space on the file system that holds the log.", |s| {
            s.disk.map(|disk| disk.free_bytes)
        }),
        ("ledgermq_log_room_bytes", "Bytes that can still be appended to the log of this replica.", |s| {
            s.disk.map(|_| s.room_bytes)
        }),
    ];
    for (name, help, figure) in families {
        out.family(name, Kind::Gauge, help);
        for (group, status) in statuses {
            if let Some(bytes) = figure(status) {
                out.sample(&[("group", group)], bytes);
            }
        }
    }
    out.family(
        "ledgermq_log_room_min_bytes",
        Kind::Gauge,
        "Sends are rejected when less space than this is available.",
    );
    for hosted in node.hosted_groups() {
        out.sample(&[("group", hosted.name().as_str())], hosted.log_room_min_bytes());
    }
}

fn index(index: Option<ledgermq_common::LogIndex>) -> u64 {
    index.map_or(0, |i| i.get())
}
