# Alerts on user-visible failures and their early warnings. Every metric name here is checked
# against the metrics that the processes expose (jepsen-tests/tests/observability.rs).
groups:
  - name: ledgermq
    rules:
      - alert: LedgerMQNodeDown
        expr: up{job=~"ledgermq-.*"} == 0
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: "A three-node broker group stays available with two nodes. Restore this node before another one fails."
          runbook: "docs/operate/runbooks.md#ledgermqnodedown"

      - alert: LedgerMQGroupWithoutLeader
        expr: sum by (cluster, group) (ledgermq_raft_is_leader) == 0
        for: 5s
        labels:
          severity: critical
        annotations:
          summary: "broker group {{ $labels.group }} has no leader"
          description: "Sends and receives are held until a majority of the broker group is available again."
          runbook: "docs/operate/runbooks.md#ledgermqgroupwithoutleader"

      - alert: LedgerMQReplicaWithoutLeader
        expr: ledgermq_raft_has_leader == 0
        for: 10s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees no leader of broker group {{ $labels.group }}"
          description: "The node is partitioned, or the broker group has no quorum."
          runbook: "docs/operate/runbooks.md#ledgermqreplicawithoutleader"

      - alert: LedgerMQLeadershipUnsteady
        expr: increase(ledgermq_raft_leader_changes_total[5m]) > 5
        labels:
          severity: warning
        annotations:
          summary: "broker group {{ $labels.group }} has frequent leader changes"
          description: "Check for stalled disks and packet loss. Each leader change delays requests by a few hundred milliseconds."
          runbook: "docs/operate/runbooks.md#ledgermqleadershipunsteady"

      - alert: LedgerMQReplicaBehind
        expr: ledgermq_raft_peer_lag_entries > 10000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.peer }} is {{ $value }} entries behind in broker group {{ $labels.group }}"
          description: "While this replica lags, the broker group tolerates one failure fewer."
          runbook: "docs/operate/runbooks.md#ledgermqreplicabehind"

      - alert: LedgerMQReplicaStalled
        expr: max by (cluster, group, member) (ledgermq_raft_stalled_seconds{index!="commit"}) >= 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.member }} is behind in broker group {{ $labels.group }} and does not advance"
          description: "Check that node's disk, its peer address, and the network from the leader to it."
          runbook: "docs/operate/runbooks.md#ledgermqreplicastalled"

      - alert: LedgerMQCommitStalled
        expr: max by (cluster, group) (ledgermq_raft_stalled_seconds{index="commit"}) >= 10
        labels:
          severity: critical
        annotations:
          summary: "broker group {{ $labels.group }} has a leader and commits nothing"
          description: "Check the disks of the followers, and the network from the leader to them."
          runbook: "docs/operate/runbooks.md#ledgermqcommitstalled"

      - alert: LedgerMQReplicaNotVoting
        expr: ledgermq_raft_is_voter == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not a voter in broker group {{ $labels.group }}"
          description: "The replica lost its log or was removed, and is catching up as a learner. It does not count towards the quorum until it is a voter again."
          runbook: "docs/operate/runbooks.md#ledgermqreplicanotvoting"

      - alert: LedgerMQLogDiverged
        expr: ledgermq_diverged_logs > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} set aside a log that diverged from broker group {{ $labels.group }}"
          description: "That log may contain the only copy of acknowledged messages. Export them, then delete log.diverged."
          runbook: "docs/operate/runbooks.md#ledgermqlogdiverged"

      - alert: LedgerMQArchiveBehind
        expr: max by (cluster, group) (ledgermq_archive_lag_seconds) > 120
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "broker group {{ $labels.group }} has entries that are not archived after {{ $value | humanizeDuration }}"
          description: "The loss of the cluster would lose them, and the log grows. `ledgermq doctor` gives the reason: docs/operate/archive.md"
          runbook: "docs/operate/runbooks.md#ledgermqarchivebehind"

      - alert: LedgerMQClockWrong
        expr: ledgermq_clock_unconfirmed == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "No majority agrees with the clock of {{ $labels.instance }}"
          description: "Synchronize the clocks with NTP: docs/reference/mistakes.md"
          runbook: "docs/operate/runbooks.md#ledgermqclockwrong"

      - alert: LedgerMQLogTimeAhead
        expr: max by (cluster, group) (ledgermq_log_time_ahead_seconds) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The log time of broker group {{ $labels.group }} is ahead, so leases do not end"
          description: "`ledgermq doctor` names the remedy: docs/reference/mistakes.md"
          runbook: "docs/operate/runbooks.md#ledgermqlogtimeahead"

      - alert: LedgerMQTimeJumped
        expr: ledgermq_recent_pause_seconds > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The time of {{ $labels.instance }} has jumped ahead, after a long stop or by a wrong clock"
          description: "Check the clock: docs/reference/mistakes.md"
          runbook: "docs/operate/runbooks.md#ledgermqtimejumped"

      - alert: LedgerMQSettingsDiffer
        expr: ledgermq_settings_differing > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The configuration of {{ $labels.instance }} differs from that of most nodes"
          description: "`ledgermq doctor` names the keys: docs/reference/mistakes.md"
          runbook: "docs/operate/runbooks.md#ledgermqsettingsdiffer"

      - alert: LedgerMQEvictedMessagesUnreadable
        expr: increase(ledgermq_tiering_failed_downloads_total[2m]) > 0
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot read the evicted messages of broker group {{ $labels.group }}"
          description: "`ledgermq doctor` gives the reason: docs/operate/tiering.md"
          runbook: "docs/operate/runbooks.md#ledgermqevictedmessagesunreadable"

      - alert: LedgerMQTieringFailing
        expr: ledgermq_tiering_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot evict or maintain the objects of broker group {{ $labels.group }}"
          description: "`ledgermq doctor` gives the reason: docs/operate/tiering.md"
          runbook: "docs/operate/runbooks.md#ledgermqtieringfailing"

      - alert: LedgerMQArchiveFailing
        expr: ledgermq_archive_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive of broker group {{ $labels.group }}"
          description: "`ledgermq doctor` gives the reason: docs/operate/archive.md"
          runbook: "docs/operate/runbooks.md#ledgermqarchivefailing"

      - alert: LedgerMQArchiveGap
        expr: max by (cluster, group) (ledgermq_archive_gaps) > 0 unless max by (cluster, group) (ledgermq_archive_gaps offset 1h) > 0
        labels:
          severity: warning
        annotations:
          summary: "some past times of broker group {{ $labels.group }} cannot be restored from the archive"
          description: "The latest point is not affected. `ledgermq doctor` names the gap: docs/operate/archive.md"
          runbook: "docs/operate/runbooks.md#ledgermqarchivegap"

      - alert: LedgerMQReplicaRolledBack
        expr: ledgermq_raft_rollbacks_total > 0 unless ledgermq_raft_rollbacks_total offset 15m == ledgermq_raft_rollbacks_total
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost entries of broker group {{ $labels.group }} that it had acknowledged"
          description: "The replica catches up automatically. Unless a disk snapshot was restored, the disk does not honour fsync."
          runbook: "docs/operate/runbooks.md#ledgermqreplicarolledback"

      - alert: LedgerMQReplicaClosed
        expr: ledgermq_group_open == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot open its replica of broker group {{ $labels.group }}"
          description: "The node's /readyz reports the reason. Until it is fixed, the broker group has one replica fewer."
          runbook: "docs/operate/runbooks.md#ledgermqreplicaclosed"

      - alert: LedgerMQReplicaIncomplete
        expr: ledgermq_replica_incomplete == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the replica of broker group {{ $labels.group }} on {{ $labels.instance }} cannot be copied"
          description: "Its base snapshot is damaged or missing, so it can serve neither a backup nor a new replica."
          runbook: "docs/operate/runbooks.md#ledgermqreplicaincomplete"

      - alert: LedgerMQMessagesExpiredUnread
        expr: ledgermq_lost_unread_messages > 0
        labels:
          severity: warning
        annotations:
          summary: "consumer group {{ $labels.consumer_group }} has lost {{ $value }} unconsumed messages of topic {{ $labels.topic }}"
          description: "Retention or a size limit deleted them. Repair the consumers, raise the retention, or delete an unused group: docs/operate/bad-messages.md"
          runbook: "docs/operate/runbooks.md#ledgermqmessagesexpiredunread"

      - alert: LedgerMQSizeLimitDeletesMessages
        expr: ledgermq_size_limit_deleted_messages > 0
        labels:
          severity: warning
        annotations:
          summary: "the size limit of the log has deleted {{ $value }} retained messages of topic {{ $labels.topic }}"
          description: "Raise topics.retention_bytes, or shorten the retention of large topics: docs/operate/full-disk.md"
          runbook: "docs/operate/runbooks.md#ledgermqsizelimitdeletesmessages"

      - alert: LedgerMQMessagesHidden
        expr: ledgermq_hidden_messages > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the read queue count of topic {{ $labels.topic }} hides unconsumed messages in broker group {{ $labels.group }}"
          description: "Raise it with `ledgermq topic configure --read-queues` before they expire: docs/reference/topics.md"
          runbook: "docs/operate/runbooks.md#ledgermqmessageshidden"

      - alert: LedgerMQWritePermWiped
        expr: ledgermq_write_perm_wiped == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "routes contain no writable queue of broker group {{ $labels.group }}"
          description: "`mqadmin wipeWritePerm` lasts until `mqadmin addWritePerm`, also across restarts."
          runbook: "docs/operate/runbooks.md#ledgermqwritepermwiped"

      - alert: LedgerMQCommitsIgnored
        expr: increase(ledgermq_commits_ignored_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.node_id }} acknowledged offset commits without storing them"
          description: "Expected for 10 s after a reset. If it continues, restart the consumer that the node's log names: docs/reference/rocketmq-4.md"
          runbook: "docs/operate/runbooks.md#ledgermqcommitsignored"

      - alert: LedgerMQMemberRemovalDeferred
        expr: increase(ledgermq_member_removals_deferred_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "node {{ $labels.node_id }} kept consumers that disconnected after an outage in their groups"
          description: "Their queues have no consumer for up to 35 s. Find out why the node stalled or had no leader: docs/reference/rocketmq-4.md"
          runbook: "docs/operate/runbooks.md#ledgermqmemberremovaldeferred"

      - alert: LedgerMQMqttSessionsNearLimit
        expr: ledgermq_mqtt_sessions_bytes / ledgermq_mqtt_sessions_limit_bytes > 0.9
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the memory for MQTT sessions is in use"
          description: "When it is full, new clients are rejected. Raise mqtt.sessions_memory_bytes on every broker: docs/reference/mqtt.md"
          runbook: "docs/operate/runbooks.md#ledgermqmqttsessionsnearlimit"

      - alert: LedgerMQMqttSessionGaps
        expr: increase(ledgermq_mqtt_session_gaps_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "retention overtook MQTT sessions on {{ $labels.instance }}"
          description: "They may have missed messages. The broker's log names the clients and topics. Raise the retention: docs/reference/mqtt.md"
          runbook: "docs/operate/runbooks.md#ledgermqmqttsessiongaps"

      - alert: LedgerMQMqttShareGaps
        expr: delta(ledgermq_expired_unread_messages{consumer_group=~"mqtt-.+"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "retention overtook the MQTT share {{ $labels.consumer_group }}"
          description: "It may have missed messages, unless a bind or an unbind has moved it to another topic. Add members or raise the retention: docs/reference/mqtt.md"
          runbook: "docs/operate/runbooks.md#ledgermqmqttsharegaps"

      - alert: LedgerMQMqttMessagesDropped
        expr: increase(ledgermq_mqtt_messages_dropped_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} drops messages of MQTT clients"
          description: "The clients cannot be told. The broker's log names them and the reason, usually a missing permission: docs/reference/mqtt.md"
          runbook: "docs/operate/runbooks.md#ledgermqmqttmessagesdropped"

      - alert: LedgerMQMessagesUnreadable
        expr: increase(ledgermq_unreadable_messages_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot read retained messages"
          description: "Consumers that reach these messages get errors. The broker's log reports the file and the byte range."
          runbook: "docs/operate/runbooks.md#ledgermqmessagesunreadable"

      - alert: LedgerMQDerivedFilesDamaged
        expr: increase(ledgermq_derived_damage_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found a damaged index file"
          description: "The broker rebuilds it, and its log names the file. Check the disk."
          runbook: "docs/operate/runbooks.md#ledgermqderivedfilesdamaged"

      - alert: LedgerMQTransactionConflicts
        expr: max by (cluster, group, kind) (ledgermq_transaction_conflicts_listed) > 0
        labels:
          severity: warning
        annotations:
          summary: "broker group {{ $labels.group }} rejected transaction commits or rollbacks: {{ $value }} {{ $labels.kind }}"
          description: "Consumers may disagree with a producer's database. Run `ledgermq transaction conflicts`; see docs/build/transactions.md."
          runbook: "docs/operate/runbooks.md#ledgermqtransactionconflicts"

      - alert: LedgerMQTransactionConflictsUnlisted
        expr: increase(ledgermq_transaction_conflicts_unlisted_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejected transaction commits or rollbacks and could not record the conflicts"
          description: "The broker's log reports each transaction and the reason; see docs/build/transactions.md."
          runbook: "docs/operate/runbooks.md#ledgermqtransactionconflictsunlisted"

      - alert: LedgerMQApplyBehind
        expr: ledgermq_raft_commit_index - ledgermq_raft_applied_index > 10000
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} applies entries of broker group {{ $labels.group }} more slowly than they are committed"
          description: "On a leader, apply lag delays acknowledgements. On a follower, it delays taking over as leader."
          runbook: "docs/operate/runbooks.md#ledgermqapplybehind"

      - alert: LedgerMQDiskSlow
        expr: histogram_quantile(0.99, sum by (le, instance, group) (rate(ledgermq_fsync_seconds_bucket[1m]))) > 0.1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "fdatasync latency is {{ $value }} s on {{ $labels.instance }}"
          description: "Every acknowledgement waits for a majority of the disks: the faster two of three."
          runbook: "docs/operate/runbooks.md#ledgermqdiskslow"

      - alert: LedgerMQDiskFull
        expr: ledgermq_log_room_bytes < ledgermq_log_room_min_bytes
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: "the disk of {{ $labels.instance }} is full: the log of {{ $labels.group }} has {{ $value | humanize1024 }}B of free space"
          description: "This node accepts no messages. If a majority of the disks is full, sends are rejected; consumers are still served. See docs/operate/full-disk.md."
          runbook: "docs/operate/runbooks.md#ledgermqdiskfull"

      - alert: LedgerMQDiskNearlyFull
        expr: ledgermq_log_room_bytes / ledgermq_disk_size_bytes < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is still available to the log of {{ $labels.group }}"
          description: "Enlarge the disk or reduce retention before sends are rejected. See docs/operate/full-disk.md."
          runbook: "docs/operate/runbooks.md#ledgermqdisknearlyfull"

      - alert: LedgerMQConsumersBehind
        expr: sum by (cluster, consumer_group, topic) (rocketmq_consumer_ready_messages) > 100000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "consumer group {{ $labels.consumer_group }} has a lag of {{ $value }} messages on topic {{ $labels.topic }}"
          description: "Its consumers are down or too slow."
          runbook: "docs/operate/runbooks.md#ledgermqconsumersbehind"

      - alert: LedgerMQSubscriptionsDiffer
        expr: max by (cluster, consumer_group, topic) (ledgermq_consumer_group_filters) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "members of {{ $labels.consumer_group }} subscribe to {{ $labels.topic }} with {{ $value }} different filters"
          description: "Each member receives the messages that match its filter, and the slowest member delays the others. `ledgermq group show` lists the filters and clients."
          runbook: "docs/operate/runbooks.md#ledgermqsubscriptionsdiffer"

      - alert: LedgerMQRequestsFail
        expr: sum by (cluster, request_code) (rate(rocketmq_rpc_latency_count{result!~"success|throttled"}[1m])) / sum by (cluster, request_code) (rate(rocketmq_rpc_latency_count[1m])) > 0.01
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.request_code }} requests fail"
          description: "The result label of the metric contains the error code."
          runbook: "docs/operate/runbooks.md#ledgermqrequestsfail"

      - alert: LedgerMQQuotaRejectsSends
        expr: sum by (cluster, rule) (rate(ledgermq_quota_rejected_total[1m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "quota {{ $labels.rule }} has been rejecting sends for five minutes"
          description: "`ledgermq quota list` shows the usage and the throttled subject. Slow the producer down or raise the quota: docs/reference/quotas.md"
          runbook: "docs/operate/runbooks.md#ledgermqquotarejectssends"

      - alert: LedgerMQNameserverIncomplete
        expr: ledgermq_nameserver_cluster_known == 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "not all broker groups are registered with {{ $labels.instance }}"
          description: "Clients that get their routes from this nameserver do not see all queues."
          runbook: "docs/operate/runbooks.md#ledgermqnameserverincomplete"

      - alert: LedgerMQConnectionsRefused
        expr: increase(ledgermq_port_connections_refused_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "the {{ $labels.port }} port of {{ $labels.instance }} refuses connections"
          description: "Clients cannot connect to this node. Its log names the limit and how to raise it."
          runbook: "docs/operate/runbooks.md#ledgermqconnectionsrefused"

      - alert: LedgerMQClientCertificateExpires
        expr: ledgermq_client_certificate_expires_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the certificate on the client port of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Clients that verify it will then fail to connect. Replace the files in tls.cert and tls.key; no restart is needed."
          runbook: "docs/operate/runbooks.md#ledgermqclientcertificateexpires"

      - alert: LedgerMQPeerCertificateExpires
        expr: ledgermq_peer_certificate_expires_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: "the peer certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After it expires, new connections between this node and the others fail. Replace the certificate files; no restart is needed. See docs/reference/security.md."
          runbook: "docs/operate/runbooks.md#ledgermqpeercertificateexpires"

      - alert: LedgerMQNodeLeftDrained
        expr: ledgermq_draining == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been drained for an hour"
          description: "RocketMQ 4 clients avoid this node. Restart it, or run `ledgermq cluster undrain`."
          runbook: "docs/operate/runbooks.md#ledgermqnodeleftdrained"

      - alert: LedgerMQPeerCertificateUnusable
        expr: ledgermq_peer_certificate_stale == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot load the changed peer_tls files"
          description: "The node keeps using the previous credentials, but would fail to restart. Its log reports the invalid file and the reason."
          runbook: "docs/operate/runbooks.md#ledgermqpeercertificateunusable"

      - alert: LedgerMQTrustStale
        expr: ledgermq_trust_stale == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a stale source of trust: {{ $labels.source }} {{ $labels.name }}"
          description: "A revocation may not have reached this node. Its /readyz and `ledgermq doctor` say why. With access.refuse_stale_trust it may also refuse clients."
          runbook: "docs/operate/runbooks.md#ledgermqtruststale"

      - alert: LedgerMQNodesRefused
        expr: rate(ledgermq_peer_handshakes_failed_total[5m]) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "TLS handshakes between {{ $labels.instance }} and another node fail: {{ $labels.reason }}"
          description: "docs/reference/security.md explains the reasons. The node's log identifies the other node."
          runbook: "docs/operate/runbooks.md#ledgermqnodesrefused"
