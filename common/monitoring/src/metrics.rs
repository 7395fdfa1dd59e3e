//! Every metric with its type, labels and help text. `docs/reference/metrics.md` is generated from this table.
//!
//! A released metric keeps its name, type and labels. A label after a semicolon is optional.

#![expect(non_upper_case_globals, reason = "a search for a metric's name finds the code that writes it")]

#[derive(Debug)]
pub struct Metric {
    pub(crate) name: &'static str,
    pub(crate) kind: &'static str,
    pub(crate) help: &'static str,
    pub(crate) labels: &'static [&'static str],
    pub(crate) optional_labels: &'static [&'static str],
}

macro_rules! metrics {
    ($($section:literal { $($kind:ident $name:ident($($label:ident),* $(; $optional:ident)?) $help:literal)* })*) => {
        $($(pub const $name: &Metric = &Metric {
            name: stringify!($name),
            kind: stringify!($kind),
            help: $help,
            labels: &[$(stringify!($label)),*],
            optional_labels: &[$(stringify!($optional))?],
        };)*)*

        #[cfg(test)]
        const SECTIONS: &[(&str, &[&Metric])] = &[$(($section, &[$($name),*])),*];
    };
}

metrics! {
    "Broker process" {
        histogram rocketmq_rpc_latency(protocol_type, request_code, is_long_polling, result)
            "Request latency on the leader of a broker group, in milliseconds."
        gauge ledgermq_draining() "1 while routes and gateways avoid this node."
        gauge ledgermq_system_clock_ahead_seconds()
            "Offset of the system clock from the steady clock that this node uses."
        gauge ledgermq_clock_unconfirmed() "1 while a majority of the voters respond, and none agrees with the system clock."
        gauge ledgermq_recent_pause_seconds()
            "Forward jumps of the time within the last day, after a long stop or by wrong clocks. Retention skips them."
        gauge ledgermq_settings_differing() "Configuration keys in which this node differs from most others."
        counter ledgermq_access_refused_total()
            "Requests that failed authentication or authorization; access.mode = permissive serves them anyway."
        gauge ledgermq_trust_stale(source, name)
            "1 while a revocation may not have reached this node. The sources are users, oidc and crl."
        gauge ledgermq_trust_age_seconds(source, name)
            "Time since the users were confirmed, the issuer's keys were fetched, or the revocation list was issued."
        gauge ledgermq_trust_version(source, name)
            "Log index of the users, count of the issuer's key sets since the start, or number of the revocation list."
        gauge ledgermq_open_to_everybody()
            "1 if this node is reachable from other machines and access control is not enforced."
        gauge ledgermq_long_polls() "Long polls that are waiting for a message."
        gauge ledgermq_metrics_series_omitted() "Series omitted from this response."
    }
    "Messages, topics and consumer groups" {
        counter rocketmq_messages_in_total(topic, message_type, is_system) "Messages stored."
        counter rocketmq_throughput_in_total(topic, message_type, is_system) "Bytes of message bodies stored."
        histogram rocketmq_message_size(topic, message_type, is_system) "Size of message bodies in bytes."
        counter rocketmq_messages_out_total(topic, consumer_group, is_system, is_retry) "Messages delivered."
        counter rocketmq_throughput_out_total(topic, consumer_group, is_system, is_retry)
            "Bytes of message bodies delivered."
        counter rocketmq_send_to_dlq_messages_total(topic, consumer_group, is_system, is_retry)
            "Messages moved to dead letters."
        gauge ledgermq_timers_pending(group) "Delayed messages that are not due yet."
        gauge ledgermq_consumer_group_filters(group, consumer_group, topic)
            "Number of different filters that the members of a consumer group use for one topic."
        gauge rocketmq_topic_number() "Topics."
        gauge rocketmq_consumer_group_number() "Consumer groups."
        gauge rocketmq_consumer_lag_messages(consumer_group, topic, group, is_retry, is_system; protocol)
            "Consumer lag: messages that are not acknowledged."
        gauge rocketmq_consumer_inflight_messages(consumer_group, topic, group, is_retry, is_system; protocol)
            "Messages in flight: delivered and not acknowledged."
        gauge rocketmq_consumer_ready_messages(consumer_group, topic, group, is_retry, is_system; protocol)
            "Messages that are ready and not delivered yet."
        gauge ledgermq_expired_unread_messages(consumer_group, topic, group, is_retry, is_system; protocol)
            "Messages that expired before the consumer group had read them."
        gauge ledgermq_lost_unread_messages(consumer_group, topic, group; protocol)
            "Messages that retention or a size limit deleted before the consumer group had consumed them. The series ends a day after the last one."
        gauge ledgermq_size_limit_deleted_messages(group, topic)
            "Messages that the size limit of the log deleted within their retention. The series ends a day after the last one."
        gauge ledgermq_hidden_messages(group, topic)
            "Unconsumed messages in queues beyond the read queue count of a topic."
        gauge ledgermq_write_perm_wiped(group)
            "1 while `mqadmin wipeWritePerm` keeps producers away from the broker group."
    }
    "Storage and retention" {
        counter ledgermq_derived_damage_total() "Failed verifications of derived files."
        counter ledgermq_unreadable_messages_total() "Failed reads of retained messages."
        gauge ledgermq_log_released_bytes(group) "Physical offset below which no record is referenced."
        gauge ledgermq_oldest_retained_seconds(group) "Time at which the oldest retained record was stored."
        counter ledgermq_expired_messages_total(group) "Messages that retention has expired."
        counter ledgermq_carried_bytes_total(group) "Bytes that retention has relocated to the end of the log."
        gauge ledgermq_carried_records(group) "Retained records that have been relocated."
        gauge ledgermq_kept_bytes(group) "Disk space of this replica's kept files."
        counter ledgermq_kept_written_bytes_total(group) "Bytes that this replica has written to kept files."
        gauge ledgermq_pending_seals(group) "Queues that this replica has yet to compact or to move to kept files."
        gauge ledgermq_log_pinned_bytes(group, by) "Oldest physical offset that each kind of reference retains."
        gauge rocketmq_storage_size(group) "Size of the CommitLog in bytes."
        histogram ledgermq_fsync_seconds(group) "Latency of fdatasync on the CommitLog."
        counter ledgermq_commitlog_written_bytes_total(group) "Bytes written to the CommitLog."
        gauge ledgermq_disk_size_bytes(group) "Size of the file system that holds the log."
        gauge ledgermq_disk_free_bytes(group) "Free space on the file system that holds the log."
        gauge ledgermq_log_room_bytes(group) "Bytes that can still be appended to the log of this replica."
        gauge ledgermq_log_room_min_bytes(group) "Sends are rejected when less space than this is available."
    }
    "Archive" {
        gauge ledgermq_archive_lag_seconds(group)
            "Age of the oldest entry that is not archived; 0 without one. Followers read it from the archive."
        gauge ledgermq_archive_failing(group) "1 while this node's last use of the archive has failed."
        gauge ledgermq_archive_gaps(group) "Periods within the retention that cannot be restored. Only on the leader."
    }
    "Tiering" {
        gauge ledgermq_evicted_bytes(group) "Size of the objects that hold the only copy of retained messages."
        gauge ledgermq_tiering_source_bytes(group) "The part of them that a restored or recovered group has yet to copy."
        gauge ledgermq_tiering_returning_bytes(group) "What this replica has yet to download after tiering was switched off."
        gauge ledgermq_tiering_failing(group) "1 while this node cannot evict, copy, delete or return objects."
        counter ledgermq_tiering_downloaded_bytes_total(group) "Bytes downloaded for readers of evicted messages."
        counter ledgermq_tiering_downloads_total(group) "Requests to the bucket for those readers."
        counter ledgermq_tiering_failed_downloads_total(group) "Downloads for those readers that failed."
    }
    "Replication" {
        counter ledgermq_replica_repairs_total(group) "Logs set aside since the process started."
        gauge ledgermq_group_open(group) "1 while the replica is open; 0 while it opens or awaits repair."
        gauge ledgermq_replica_incomplete(group) "1 while a copy of this replica would lack retained messages."
        gauge ledgermq_log_time_seconds(group) "Log time of this replica, since the Unix epoch."
        gauge ledgermq_log_time_ahead_seconds(group) "How far a wrong clock has put the log time ahead; 0 if it has not."
        gauge ledgermq_diverged_logs(group) "Logs set aside because the group lacks their history."
        gauge ledgermq_raft_has_leader(group) "1 while this replica knows a leader."
        gauge ledgermq_raft_is_leader(group) "1 while this replica leads."
        gauge ledgermq_raft_is_voter(group) "1 while this replica votes; 0 while it learns the log."
        gauge ledgermq_raft_term(group) "The term of this replica."
        counter ledgermq_raft_leader_changes_total(group)
            "Leader changes that this replica has seen since the process started."
        gauge ledgermq_raft_last_index(group) "Index of the last log entry."
        gauge ledgermq_raft_flushed_index(group) "Index of the last entry that is durable on this replica."
        gauge ledgermq_raft_commit_index(group) "Index of the last committed entry."
        gauge ledgermq_raft_applied_index(group) "Index of the last applied entry."
        gauge ledgermq_raft_purged_index(group) "Index up to which the log is purged."
        gauge ledgermq_raft_snapshot_index(group) "Index of the newest snapshot."
        gauge ledgermq_raft_peer_lag_entries(group, peer) "Replication lag of a peer in entries, as seen by the leader."
        counter ledgermq_raft_rollbacks_total(group)
            "Times that this replica found entries missing which it had acknowledged."
        gauge ledgermq_raft_stalled_seconds(group, index, member)
            "Time for which a Raft index of a node has been behind without advancing."
        counter ledgermq_balancer_transfers_total(result)
            "Leadership transfers that the balancer started on this node: moved or failed."
        gauge ledgermq_balancer_eligible()
            "1 while the balancer may move leaders to this node."
        gauge ledgermq_balancer_pinned(group)
            "1 while the transfer of an operator keeps the leader on this node."
    }
    "Transactions" {
        counter rocketmq_commit_messages_total(topic) "Transactions committed."
        counter rocketmq_rollback_messages_total(topic) "Transactions rolled back."
        counter ledgermq_transaction_conflicts_total(topic, kind)
            "Ends that were rejected because the transaction had the opposite outcome or was unknown."
        counter ledgermq_transaction_conflicts_unlisted_total()
            "Transaction conflicts that are only in the broker's log."
        gauge ledgermq_transaction_conflicts_listed(group, kind)
            "Transaction conflicts that an operator has not resolved."
        gauge rocketmq_half_messages(group, topic) "Open transactions."
    }
    "Kafka, HTTP and RocketMQ 4" {
        counter ledgermq_http_requests_total(operation, status) "Responses of the HTTP API and the console."
        gauge ledgermq_http_connections() "Open connections to listen.web."
        gauge ledgermq_http_streams() "Open streams of server-sent events."
        gauge ledgermq_kafka_connections() "Open connections to listen.kafka."
        counter ledgermq_kafka_requests_total(api) "Requests of Kafka clients."
        counter ledgermq_kafka_partition_errors_total(api, error)
            "Partitions for which a Produce, Fetch or ListOffsets request got an error."
        counter ledgermq_kafka_disconnects_total(reason)
            "Connections of Kafka clients that this node closed because of an error or a limit."
        counter ledgermq_commits_ignored_total()
            "Offset commits that were acknowledged and not stored, because they predate a reset or a later commit."
        counter ledgermq_member_removals_deferred_total()
            "Consumers that stayed in their group for 35 s because they disconnected just after an outage."
    }
    "MQTT" {
        gauge ledgermq_mqtt_connections() "Open connections to listen.mqtt."
        counter ledgermq_mqtt_connects_total(result) "CONNECT packets by their result."
        counter ledgermq_mqtt_disconnects_total(reason) "Ends of accepted MQTT connections."
        counter ledgermq_mqtt_messages_in_total() "Messages of MQTT clients that were accepted."
        counter ledgermq_mqtt_messages_rejected_total() "Messages of MQTT clients that were rejected."
        counter ledgermq_mqtt_messages_out_total() "Messages sent to MQTT clients."
        counter ledgermq_mqtt_messages_denied_total() "Messages that were skipped because their subscriber may not receive them."
        counter ledgermq_mqtt_messages_too_large_total()
            "Messages that were skipped because they exceed the subscriber's Maximum Packet Size."
        counter ledgermq_mqtt_messages_undeliverable_total()
            "Reads of a message that has an illegal mqtt_topic or a body that cannot be decompressed."
        counter ledgermq_mqtt_offsets_skipped_total() "Offsets that retention removed before a session read them."
        counter ledgermq_mqtt_session_gaps_total()
            "Times that a subscriber at QoS 1 or 2 was told that retention had overtaken it."
        counter ledgermq_mqtt_messages_dropped_total()
            "Rejected messages whose publishers could not be told, because they use MQTT 3.1.1 or QoS 0."
        counter ledgermq_mqtt_catch_up_reads_total()
            "Reads from a leader for a session that is behind the recent messages of this node."
        gauge ledgermq_mqtt_sessions(group) "MQTT sessions, connected or offline."
        gauge ledgermq_mqtt_sessions_connected(group) "MQTT sessions that have a connection."
        gauge ledgermq_mqtt_sessions_bytes(group) "Estimated memory of the MQTT sessions."
        gauge ledgermq_mqtt_sessions_limit_bytes(group) "The estimated memory beyond which new MQTT sessions are rejected."
        gauge ledgermq_mqtt_subject_index_bytes(group) "Disk space of this replica's indexes of MQTT topic names."
        gauge ledgermq_mqtt_retained_messages(group) "Retained MQTT messages."
        gauge ledgermq_mqtt_retained_bytes(group) "Estimated memory of the retained messages."
        counter ledgermq_mqtt_not_retained_total(group)
            "Wills and messages of other protocols that were stored, and not retained because of the limit."
    }
    "Quotas" {
        gauge ledgermq_quota_limit_messages_per_second(rule)
            "Messages per second that the rule allows in the whole cluster; 0 means no limit."
        gauge ledgermq_quota_limit_bytes_per_second(rule)
            "Bytes per second that the rule allows in the whole cluster; 0 means no limit."
        counter ledgermq_quota_messages_total(rule) "Messages charged to the rule."
        counter ledgermq_quota_bytes_total(rule) "Bytes of message bodies charged to the rule."
        counter ledgermq_quota_paced_total(rule) "Requests that the rule delayed."
        counter ledgermq_quota_paced_seconds_total(rule) "Total delay of these requests."
        counter ledgermq_quota_rejected_total(rule) "Sends that the rule rejected."
    }
    "Ports (brokers, name servers and gateways)" {
        gauge ledgermq_port_connections(port)
            "Open connections, by the key of the port in `[listen]`."
        gauge ledgermq_port_connections_max()
            "Connections that the limit on open files allows on all client ports together."
        counter ledgermq_port_connections_refused_total(port, limit)
            "Connections that were reset at a limit: `port` or `open_files`."
    }
    "TLS (brokers and name servers)" {
        gauge ledgermq_peer_connections(security) "Connections that this node has opened to other nodes."
        counter ledgermq_peer_handshakes_failed_total(reason) "Failed TLS handshakes between this node and other nodes."
        gauge ledgermq_peer_certificate_expires_seconds()
            "Expiry time of this node's peer certificate, in Unix seconds."
        gauge ledgermq_peer_certificate_stale()
            "1 while changed peer_tls files cannot be loaded and the previous credentials remain in use."
        gauge ledgermq_client_certificate_expires_seconds()
            "Expiry time of the client port's certificate chain, in Unix seconds."
    }
    "Name servers" {
        gauge rocketmq_proxy_up() "1 while the process is running."
        gauge ledgermq_nameserver_groups() "Number of registered broker groups."
        gauge ledgermq_nameserver_topics() "Number of topics in the registered broker groups."
        gauge ledgermq_nameserver_cluster_known() "1 when every broker group of the cluster has registered."
        counter ledgermq_nameserver_registrations_accepted_total() "Registrations accepted."
        counter ledgermq_nameserver_registrations_refused_total()
            "Registrations rejected because they came from a deposed leader or another cluster, or were not \
             authenticated."
        counter ledgermq_nameserver_registrations_expired_total()
            "Registrations that expired because they were not renewed."
    }
    "Gateways" {
        gauge ledgermq_gateway_connections() "Open client connections."
        gauge ledgermq_gateway_holds_address() "1 while this gateway's client ports are open."
        counter ledgermq_gateway_moves_total() "Client connections that failed over to another broker."
        counter ledgermq_gateway_abandoned_total() "Client connections that were reset because no broker was available."
        gauge ledgermq_gateway_broker_serving(service, broker) "1 while the broker accepts clients of this service."
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTRODUCTION: &str = "# Metrics

<!-- Generated from common/monitoring/src/metrics.rs by `LEDGERMQ_METRICS_WRITE=1 cargo test -p ledgermq-monitoring`. -->

Brokers, name servers and gateways serve `/metrics` on their monitoring port, in the text format of Prometheus.
Every sample of a broker also has the labels `cluster`, `node_type` and `node_id`.
The label `group` names a broker group, and only the consumer groups of Kafka clients have the label `protocol`.
";

    #[test]
    fn the_manual_lists_every_metric() {
        let mut page = INTRODUCTION.to_owned();
        for (section, metrics) in SECTIONS {
            page += &format!("\n## {section}\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n");
            for Metric { name, kind, help, labels, optional_labels } in *metrics {
                let labels = [*labels, *optional_labels].concat().join(", ");
                page += &format!("| `{name}` | {kind} | {labels} | {help} |\n");
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
        if std::env::var_os("LEDGERMQ_METRICS_WRITE").is_some() {
            std::fs::write(path, &page).expect("a writable manual");
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            written == page,
            "docs/reference/metrics.md is outdated; run this test with LEDGERMQ_METRICS_WRITE=1"
        );
    }
}
