# Unit tests of the alert rules: `promtool test rules rules_test.yml`.
rule_files:
  - rules.yml

evaluation_interval: 5s

tests:
  - name: a rollback is found right after a start, and is reported for fifteen minutes
    interval: 1m
    input_series:
      - series: 'ledgermq_raft_rollbacks_total{group="group-1", instance="broker-1:8083"}'
        values: "_x5 1x30"
      - series: 'ledgermq_raft_rollbacks_total{group="group-1", instance="broker-2:8083"}'
        values: "0x35"
    alert_rule_test:
      - eval_time: 6m
        alertname: LedgerMQReplicaRolledBack
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
              instance: broker-1:8083
            exp_annotations:
              summary: "broker-1:8083 lost entries of broker group group-1 that it had acknowledged"
              description: "The replica catches up automatically. Unless a disk snapshot was restored, the disk does not honour fsync."
              runbook: "docs/operate/runbooks.md#ledgermqreplicarolledback"
      - eval_time: 25m
        alertname: LedgerMQReplicaRolledBack
        exp_alerts: []

  - name: a damaged index file
    interval: 1m
    input_series:
      - series: 'ledgermq_derived_damage_total{instance="broker-1"}'
        values: "0 0 1+0x70"
    alert_rule_test:
      - eval_time: 5m
        alertname: LedgerMQDerivedFilesDamaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: broker-1}
            exp_annotations:
              summary: "broker-1 found a damaged index file"
              description: "The broker rebuilds it, and its log names the file. Check the disk."
              runbook: "docs/operate/runbooks.md#ledgermqderivedfilesdamaged"
      - eval_time: 70m
        alertname: LedgerMQDerivedFilesDamaged
        exp_alerts: []

  - name: a commit index and a replica that do not advance
    interval: 5s
    input_series:
      - series: 'ledgermq_raft_stalled_seconds{group="group-1", index="commit", member="1"}'
        values: "0+5x20"
      - series: 'ledgermq_raft_stalled_seconds{group="group-1", index="matched", member="2"}'
        values: "0+5x20"
    alert_rule_test:
      - eval_time: 5s
        alertname: LedgerMQCommitStalled
        exp_alerts: []
      - eval_time: 10s
        alertname: LedgerMQCommitStalled
        exp_alerts:
          - exp_labels: {severity: critical, group: group-1}
            exp_annotations:
              summary: "broker group group-1 has a leader and commits nothing"
              description: "Check the disks of the followers, and the network from the leader to them."
              runbook: "docs/operate/runbooks.md#ledgermqcommitstalled"
      - eval_time: 80s
        alertname: LedgerMQReplicaStalled
        exp_alerts:
          - exp_labels: {severity: warning, group: group-1, member: "2"}
            exp_annotations:
              summary: "node 2 is behind in broker group group-1 and does not advance"
              description: "Check that node's disk, its peer address, and the network from the leader to it."
              runbook: "docs/operate/runbooks.md#ledgermqreplicastalled"

  - name: a node that does not answer, and one that does
    interval: 5s
    input_series:
      - series: 'up{job="ledgermq-broker", instance="broker-1:8083"}'
        values: "1 1 0x10"
      - series: 'up{job="ledgermq-broker", instance="broker-2:8083"}'
        values: "1x12"
    alert_rule_test:
      - eval_time: 20s
        alertname: LedgerMQNodeDown
        exp_alerts: []
      - eval_time: 30s
        alertname: LedgerMQNodeDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: ledgermq-broker
              instance: broker-1:8083
            exp_annotations:
              summary: "broker-1:8083 is down"
              description: "A three-node broker group stays available with two nodes. Restore this node before another one fails."
              runbook: "docs/operate/runbooks.md#ledgermqnodedown"

  - name: a failover of a second is no alarm, a group that stays without a leader is
    interval: 5s
    input_series:
      - series: 'ledgermq_raft_is_leader{cluster="payments", group="group-1", instance="broker-1:8083"}'
        values: "1 0 0 0 0 0 0"
      - series: 'ledgermq_raft_is_leader{cluster="payments", group="group-1", instance="broker-2:8083"}'
        values: "0 0 1 0 0 0 0"
      - series: 'ledgermq_raft_is_leader{cluster="payments", group="group-1", instance="broker-3:8083"}'
        values: "0 0 0 0 0 0 0"
    alert_rule_test:
      - eval_time: 10s
        alertname: LedgerMQGroupWithoutLeader
        exp_alerts: []
      - eval_time: 25s
        alertname: LedgerMQGroupWithoutLeader
        exp_alerts:
          - exp_labels:
              severity: critical
              cluster: payments
              group: group-1
            exp_annotations:
              summary: "broker group group-1 has no leader"
              description: "Sends and receives are held until a majority of the broker group is available again."
              runbook: "docs/operate/runbooks.md#ledgermqgroupwithoutleader"

  - name: one planned move of the leadership is no alarm, ten in five minutes are
    interval: 30s
    input_series:
      - series: 'ledgermq_raft_leader_changes_total{instance="broker-1:8083", group="group-1"}'
        values: "0+1x20"
      - series: 'ledgermq_raft_leader_changes_total{instance="broker-2:8083", group="group-1"}'
        values: "0 1x19"
    alert_rule_test:
      - eval_time: 6m
        alertname: LedgerMQLeadershipUnsteady
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
              group: group-1
            exp_annotations:
              summary: "broker group group-1 has frequent leader changes"
              description: "Check for stalled disks and packet loss. Each leader change delays requests by a few hundred milliseconds."
              runbook: "docs/operate/runbooks.md#ledgermqleadershipunsteady"

  - name: a disk whose slowest syncs take a quarter of a second
    interval: 5s
    input_series:
      - series: 'ledgermq_fsync_seconds_bucket{instance="broker-1:8083", group="group-1", le="0.05"}'
        values: "0+90x40"
      - series: 'ledgermq_fsync_seconds_bucket{instance="broker-1:8083", group="group-1", le="0.25"}'
        values: "0+100x40"
      - series: 'ledgermq_fsync_seconds_bucket{instance="broker-1:8083", group="group-1", le="+Inf"}'
        values: "0+100x40"
      - series: 'ledgermq_fsync_seconds_bucket{instance="broker-2:8083", group="group-1", le="0.05"}'
        values: "0+100x40"
      - series: 'ledgermq_fsync_seconds_bucket{instance="broker-2:8083", group="group-1", le="+Inf"}'
        values: "0+100x40"
    promql_expr_test:
      - expr: count(ALERTS{alertname="LedgerMQDiskSlow", alertstate="firing", instance="broker-1:8083"})
        eval_time: 3m
        exp_samples:
          - value: 1
      - expr: count(ALERTS{alertname="LedgerMQDiskSlow", instance="broker-2:8083"})
        eval_time: 3m
        exp_samples: []

  - name: a disk that fills up is told of before it is full, and when it is
    interval: 30s
    input_series:
      - series: 'ledgermq_log_room_bytes{group="group-1", instance="broker-1:8083"}'
        values: "20000000000 8000000000x14 33554432x4"
      - series: 'ledgermq_log_room_min_bytes{group="group-1", instance="broker-1:8083"}'
        values: "67108864x20"
      - series: 'ledgermq_disk_size_bytes{group="group-1", instance="broker-1:8083"}'
        values: "100000000000x20"
      - series: 'ledgermq_log_room_bytes{group="group-1", instance="broker-2:8083"}'
        values: "20000000000x20"
      - series: 'ledgermq_log_room_min_bytes{group="group-1", instance="broker-2:8083"}'
        values: "67108864x20"
      - series: 'ledgermq_disk_size_bytes{group="group-1", instance="broker-2:8083"}'
        values: "100000000000x20"
    alert_rule_test:
      - eval_time: 7m
        alertname: LedgerMQDiskFull
        exp_alerts: []
      - eval_time: 7m
        alertname: LedgerMQDiskNearlyFull
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
              instance: broker-1:8083
            exp_annotations:
              summary: "only 8% of the disk of broker-1:8083 is still available to the log of group-1"
              description: "Enlarge the disk or reduce retention before sends are rejected. See docs/operate/full-disk.md."
              runbook: "docs/operate/runbooks.md#ledgermqdisknearlyfull"
      - eval_time: 9m
        alertname: LedgerMQDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              group: group-1
              instance: broker-1:8083
            exp_annotations:
              summary: "the disk of broker-1:8083 is full: the log of group-1 has 32MiB of free space"
              description: "This node accepts no messages. If a majority of the disks is full, sends are rejected; consumers are still served. See docs/operate/full-disk.md."
              runbook: "docs/operate/runbooks.md#ledgermqdiskfull"

  - name: a subscription that changes member by member is no alarm, members that go on to differ are
    interval: 30s
    input_series:
      - series: 'ledgermq_consumer_group_filters{cluster="payments", group="group-1", consumer_group="billing", topic="orders", instance="broker-1:8083"}'
        values: "2x20"
      - series: 'ledgermq_consumer_group_filters{cluster="payments", group="group-1", consumer_group="mailing", topic="orders", instance="broker-1:8083"}'
        values: "2x6 stale"
    alert_rule_test:
      - eval_time: 4m
        alertname: LedgerMQSubscriptionsDiffer
        exp_alerts: []
      - eval_time: 8m
        alertname: LedgerMQSubscriptionsDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: payments
              consumer_group: billing
              topic: orders
            exp_annotations:
              summary: "members of billing subscribe to orders with 2 different filters"
              description: "Each member receives the messages that match its filter, and the slowest member delays the others. `ledgermq group show` lists the filters and clients."
              runbook: "docs/operate/runbooks.md#ledgermqsubscriptionsdiffer"

  - name: sends that fail, one in fifty
    interval: 5s
    input_series:
      - series: 'rocketmq_rpc_latency_count{cluster="payments", request_code="SendMessage", result="success"}'
        values: "0+49x40"
      - series: 'rocketmq_rpc_latency_count{cluster="payments", request_code="SendMessage", result="internal_server_error"}'
        values: "0+1x40"
    alert_rule_test:
      - eval_time: 3m
        alertname: LedgerMQRequestsFail
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: payments
              request_code: SendMessage
            exp_annotations:
              summary: "2% of SendMessage requests fail"
              description: "The result label of the metric contains the error code."
              runbook: "docs/operate/runbooks.md#ledgermqrequestsfail"

  - name: a replica that learns the log for some minutes is no alarm, one that never votes again is
    interval: 1m
    input_series:
      - series: 'ledgermq_raft_is_voter{group="group-1", instance="broker-1:8083"}'
        values: "1 0x5 1x14"
      - series: 'ledgermq_raft_is_voter{group="group-1", instance="broker-2:8083"}'
        values: "1 0x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: LedgerMQReplicaNotVoting
        exp_alerts: []
      - eval_time: 15m
        alertname: LedgerMQReplicaNotVoting
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
              instance: broker-2:8083
            exp_annotations:
              summary: "broker-2:8083 is not a voter in broker group group-1"
              description: "The replica lost its log or was removed, and is catching up as a learner. It does not count towards the quorum until it is a voter again."
              runbook: "docs/operate/runbooks.md#ledgermqreplicanotvoting"

  - name: a certificate is told of two weeks before it expires
    interval: 1m
    input_series:
      - series: 'ledgermq_peer_certificate_expires_seconds{instance="broker-1:8083"}'
        values: "1210200x20"
      - series: 'ledgermq_peer_certificate_expires_seconds{instance="broker-2:8083"}'
        values: "2000000x20"
    alert_rule_test:
      - eval_time: 9m
        alertname: LedgerMQPeerCertificateExpires
        exp_alerts: []
      - eval_time: 11m
        alertname: LedgerMQPeerCertificateExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
            exp_annotations:
              summary: "the peer certificate of broker-1:8083 expires in 13d 23h 59m 0s"
              description: "After it expires, new connections between this node and the others fail. Replace the certificate files; no restart is needed. See docs/reference/security.md."
              runbook: "docs/operate/runbooks.md#ledgermqpeercertificateexpires"

  - name: a refused connection raises an alert for five minutes
    interval: 1m
    input_series:
      - series: 'ledgermq_port_connections_refused_total{instance="broker-1:8083", port="kafka", limit="open_files"}'
        values: "0x4 7x15"
    alert_rule_test:
      - eval_time: 6m
        alertname: LedgerMQConnectionsRefused
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
              port: kafka
              limit: open_files
            exp_annotations:
              summary: "the kafka port of broker-1:8083 refuses connections"
              description: "Clients cannot connect to this node. Its log names the limit and how to raise it."
              runbook: "docs/operate/runbooks.md#ledgermqconnectionsrefused"
      - eval_time: 15m
        alertname: LedgerMQConnectionsRefused
        exp_alerts: []

  - name: the certificate of a client port alerts two weeks before it expires
    interval: 1m
    input_series:
      - series: 'ledgermq_client_certificate_expires_seconds{instance="broker-1:8083"}'
        values: "1210200x20"
      - series: 'ledgermq_client_certificate_expires_seconds{instance="broker-2:8083"}'
        values: "2000000x20"
    alert_rule_test:
      - eval_time: 9m
        alertname: LedgerMQClientCertificateExpires
        exp_alerts: []
      - eval_time: 11m
        alertname: LedgerMQClientCertificateExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
            exp_annotations:
              summary: "the certificate on the client port of broker-1:8083 expires in 13d 23h 59m 0s"
              description: "Clients that verify it will then fail to connect. Replace the files in tls.cert and tls.key; no restart is needed."
              runbook: "docs/operate/runbooks.md#ledgermqclientcertificateexpires"

  - name: hidden messages and a forgotten wipeWritePerm raise alerts
    interval: 1m
    input_series:
      - series: 'ledgermq_hidden_messages{group="group-1", topic="orders"}'
        values: "7x40"
      - series: 'ledgermq_write_perm_wiped{group="group-1"}'
        values: "1x40"
    alert_rule_test:
      - eval_time: 10m
        alertname: LedgerMQMessagesHidden
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
              topic: orders
            exp_annotations:
              summary: "the read queue count of topic orders hides unconsumed messages in broker group group-1"
              description: "Raise it with `ledgermq topic configure --read-queues` before they expire: docs/reference/topics.md"
              runbook: "docs/operate/runbooks.md#ledgermqmessageshidden"
      - eval_time: 10m
        alertname: LedgerMQWritePermWiped
      - eval_time: 35m
        alertname: LedgerMQWritePermWiped
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
            exp_annotations:
              summary: "routes contain no writable queue of broker group group-1"
              description: "`mqadmin wipeWritePerm` lasts until `mqadmin addWritePerm`, also across restarts."
              runbook: "docs/operate/runbooks.md#ledgermqwritepermwiped"

  - name: ignored commits and deferred removals of members alert for five minutes
    interval: 1m
    input_series:
      - series: 'ledgermq_commits_ignored_total{node_id="1"}'
        values: "0x9 2x20"
      - series: 'ledgermq_member_removals_deferred_total{node_id="2"}'
        values: "0x9 1x20"
    alert_rule_test:
      - eval_time: 9m
        alertname: LedgerMQCommitsIgnored
      - eval_time: 11m
        alertname: LedgerMQCommitsIgnored
        exp_alerts:
          - exp_labels:
              severity: warning
              node_id: "1"
            exp_annotations:
              summary: "node 1 acknowledged offset commits without storing them"
              description: "Expected for 10 s after a reset. If it continues, restart the consumer that the node's log names: docs/reference/rocketmq-4.md"
              runbook: "docs/operate/runbooks.md#ledgermqcommitsignored"
      - eval_time: 11m
        alertname: LedgerMQMemberRemovalDeferred
        exp_alerts:
          - exp_labels:
              severity: warning
              node_id: "2"
            exp_annotations:
              summary: "node 2 kept consumers that disconnected after an outage in their groups"
              description: "Their queues have no consumer for up to 35 s. Find out why the node stalled or had no leader: docs/reference/rocketmq-4.md"
              runbook: "docs/operate/runbooks.md#ledgermqmemberremovaldeferred"
      - eval_time: 20m
        alertname: LedgerMQMemberRemovalDeferred

  - name: files that are being replaced are no alarm, files that stay wrong are
    interval: 1m
    input_series:
      - series: 'ledgermq_peer_certificate_stale{instance="broker-1:8083"}'
        values: "0 1 0x18"
      - series: 'ledgermq_peer_certificate_stale{instance="broker-2:8083"}'
        values: "0 1x19"
    alert_rule_test:
      - eval_time: 10m
        alertname: LedgerMQPeerCertificateUnusable
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-2:8083
            exp_annotations:
              summary: "broker-2:8083 cannot load the changed peer_tls files"
              description: "The node keeps using the previous credentials, but would fail to restart. Its log reports the invalid file and the reason."
              runbook: "docs/operate/runbooks.md#ledgermqpeercertificateunusable"

  - name: a start or a short outage is no alarm, a list that stays expired is
    interval: 1m
    input_series:
      - series: 'ledgermq_trust_stale{instance="broker-1:8083",source="users"}'
        values: "0 0 0 0 1 1"
      - series: 'ledgermq_trust_stale{instance="broker-2:8083",source="crl",name="CN=Issuing"}'
        values: "0 1x4"
    alert_rule_test:
      - eval_time: 5m
        alertname: LedgerMQTrustStale
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: broker-2:8083
              source: crl
              name: CN=Issuing
            exp_annotations:
              summary: "broker-2:8083 has a stale source of trust: crl CN=Issuing"
              description: "A revocation may not have reached this node. Its /readyz and `ledgermq doctor` say why. With access.refuse_stale_trust it may also refuse clients."
              runbook: "docs/operate/runbooks.md#ledgermqtruststale"

  - name: a drain for maintenance is no alarm, a forgotten one is
    interval: 1m
    input_series:
      - series: 'ledgermq_draining{instance="broker-1:8083"}'
        values: "0x50 1x20"
      - series: 'ledgermq_draining{instance="broker-2:8083"}'
        values: "1x70"
    alert_rule_test:
      - eval_time: 65m
        alertname: LedgerMQNodeLeftDrained
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-2:8083
            exp_annotations:
              summary: "broker-2:8083 has been drained for an hour"
              description: "RocketMQ 4 clients avoid this node. Restart it, or run `ledgermq cluster undrain`."
              runbook: "docs/operate/runbooks.md#ledgermqnodeleftdrained"

  - name: a transaction conflict alerts until it is resolved, and an unlisted one for an hour
    interval: 1m
    input_series:
      - series: 'ledgermq_transaction_conflicts_listed{group="group-1", kind="commit_after_rollback", instance="broker-1:8083"}'
        values: "0 2x9 0x9"
      - series: 'ledgermq_transaction_conflicts_unlisted_total{instance="broker-1:8083"}'
        values: "0 0 1x18"
    alert_rule_test:
      - eval_time: 5m
        alertname: LedgerMQTransactionConflicts
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
              kind: commit_after_rollback
            exp_annotations:
              summary: "broker group group-1 rejected transaction commits or rollbacks: 2 commit_after_rollback"
              description: "Consumers may disagree with a producer's database. Run `ledgermq transaction conflicts`; see docs/build/transactions.md."
              runbook: "docs/operate/runbooks.md#ledgermqtransactionconflicts"
      - eval_time: 15m
        alertname: LedgerMQTransactionConflicts
      - eval_time: 15m
        alertname: LedgerMQTransactionConflictsUnlisted
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: broker-1:8083
            exp_annotations:
              summary: "broker-1:8083 rejected transaction commits or rollbacks and could not record the conflicts"
              description: "The broker's log reports each transaction and the reason; see docs/build/transactions.md."
              runbook: "docs/operate/runbooks.md#ledgermqtransactionconflictsunlisted"

  - name: a restart that cuts handshakes is no alarm, a node that never gets in is
    interval: 1m
    input_series:
      - series: 'ledgermq_peer_handshakes_failed_total{reason="plaintext", instance="broker-1:8083"}'
        values: "0 3x29"
      - series: 'ledgermq_peer_handshakes_failed_total{reason="expired", instance="broker-2:8083"}'
        values: "0+60x30"
    alert_rule_test:
      - eval_time: 20m
        alertname: LedgerMQNodesRefused
        exp_alerts:
          - exp_labels:
              severity: critical
              instance: broker-2:8083
              reason: expired
            exp_annotations:
              summary: "TLS handshakes between broker-2:8083 and another node fail: expired"
              description: "docs/reference/security.md explains the reasons. The node's log identifies the other node."
              runbook: "docs/operate/runbooks.md#ledgermqnodesrefused"

  - name: MQTT sessions near their limit raise an alert
    interval: 15s
    input_series:
      - series: 'ledgermq_mqtt_sessions_bytes{group="group-1"}'
        values: "90x20 95x20"
      - series: 'ledgermq_mqtt_sessions_limit_bytes{group="group-1"}'
        values: "100x41"
    alert_rule_test:
      - eval_time: 4m
        alertname: LedgerMQMqttSessionsNearLimit
      - eval_time: 8m
        alertname: LedgerMQMqttSessionsNearLimit
        exp_alerts:
          - exp_labels:
              severity: warning
              group: group-1
            exp_annotations:
              summary: "95% of the memory for MQTT sessions is in use"
              description: "When it is full, new clients are rejected. Raise mqtt.sessions_memory_bytes on every broker: docs/reference/mqtt.md"
              runbook: "docs/operate/runbooks.md#ledgermqmqttsessionsnearlimit"

  - name: deleted messages raise an alert with the first sample of their series
    interval: 15s
    input_series:
      - series: 'ledgermq_lost_unread_messages{consumer_group="billing",topic="orders"}'
        values: "_x20 10x20"
      - series: 'ledgermq_size_limit_deleted_messages{topic="orders"}'
        values: "_x20 10x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: LedgerMQMessagesExpiredUnread
      - eval_time: 6m
        alertname: LedgerMQMessagesExpiredUnread
        exp_alerts:
          - exp_labels:
              severity: warning
              consumer_group: billing
              topic: orders
            exp_annotations:
              summary: "consumer group billing has lost 10 unconsumed messages of topic orders"
              description: "Retention or a size limit deleted them. Repair the consumers, raise the retention, or delete an unused group: docs/operate/bad-messages.md"
              runbook: "docs/operate/runbooks.md#ledgermqmessagesexpiredunread"
      - eval_time: 4m
        alertname: LedgerMQSizeLimitDeletesMessages
      - eval_time: 6m
        alertname: LedgerMQSizeLimitDeletesMessages
        exp_alerts:
          - exp_labels:
              severity: warning
              topic: orders
            exp_annotations:
              summary: "the size limit of the log has deleted 10 retained messages of topic orders"
              description: "Raise topics.retention_bytes, or shorten the retention of large topics: docs/operate/full-disk.md"
              runbook: "docs/operate/runbooks.md#ledgermqsizelimitdeletesmessages"

  - name: each loss of an MQTT client raises an alert
    interval: 15s
    input_series:
      - series: 'ledgermq_mqtt_session_gaps_total{instance="broker-1:8083"}'
        values: "0x20 1x20"
      - series: 'ledgermq_expired_unread_messages{consumer_group="mqtt-a-1"}'
        values: "0x20 1x20"
      - series: 'ledgermq_mqtt_messages_dropped_total{instance="broker-1:8083"}'
        values: "0x20 1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: LedgerMQMqttSessionGaps
      - eval_time: 8m
        alertname: LedgerMQMqttSessionGaps
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
            exp_annotations:
              summary: "retention overtook MQTT sessions on broker-1:8083"
              description: "They may have missed messages. The broker's log names the clients and topics. Raise the retention: docs/reference/mqtt.md"
              runbook: "docs/operate/runbooks.md#ledgermqmqttsessiongaps"
      - eval_time: 4m
        alertname: LedgerMQMqttShareGaps
      - eval_time: 8m
        alertname: LedgerMQMqttShareGaps
        exp_alerts:
          - exp_labels:
              severity: warning
              consumer_group: mqtt-a-1
            exp_annotations:
              summary: "retention overtook the MQTT share mqtt-a-1"
              description: "It may have missed messages, unless a bind or an unbind has moved it to another topic. Add members or raise the retention: docs/reference/mqtt.md"
              runbook: "docs/operate/runbooks.md#ledgermqmqttsharegaps"
      - eval_time: 4m
        alertname: LedgerMQMqttMessagesDropped
      - eval_time: 8m
        alertname: LedgerMQMqttMessagesDropped
        exp_alerts:
          - exp_labels:
              severity: warning
              instance: broker-1:8083
            exp_annotations:
              summary: "broker-1:8083 drops messages of MQTT clients"
              description: "The clients cannot be told. The broker's log names them and the reason, usually a missing permission: docs/reference/mqtt.md"
              runbook: "docs/operate/runbooks.md#ledgermqmqttmessagesdropped"

  - name: sends that a quota keeps rejecting raise its own alert and are no failed requests
    interval: 15s
    input_series:
      - series: 'ledgermq_quota_rejected_total{rule="produce:user:alice", instance="broker-1:8083"}'
        values: "0+10x40"
      - series: 'ledgermq_quota_rejected_total{rule="produce:user:bob", instance="broker-1:8083"}'
        values: "0 500x39"
      - series: 'rocketmq_rpc_latency_count{request_code="send_message", result="throttled"}'
        values: "0+10x40"
    alert_rule_test:
      - eval_time: 8m
        alertname: LedgerMQRequestsFail
      - eval_time: 8m
        alertname: LedgerMQQuotaRejectsSends
        exp_alerts:
          - exp_labels:
              severity: warning
              rule: produce:user:alice
            exp_annotations:
              summary: "quota produce:user:alice has been rejecting sends for five minutes"
              description: "`ledgermq quota list` shows the usage and the throttled subject. Slow the producer down or raise the quota: docs/reference/quotas.md"
              runbook: "docs/operate/runbooks.md#ledgermqquotarejectssends"

  - name: an archive that falls behind raises one alert for its broker group
    interval: 15s
    input_series:
      - series: 'ledgermq_archive_lag_seconds{cluster="bank", group="group-1", instance="broker-1:8083"}'
        values: "0+15x40"
      - series: 'ledgermq_archive_lag_seconds{cluster="bank", group="group-1", instance="broker-2:8083"}'
        values: "0+14x40"
      - series: 'ledgermq_archive_lag_seconds{cluster="bank", group="group-2", instance="broker-1:8083"}'
        values: "5x40"
    alert_rule_test:
      - eval_time: 2m
        alertname: LedgerMQArchiveBehind
      - eval_time: 5m
        alertname: LedgerMQArchiveBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              cluster: bank
              group: group-1
            exp_annotations:
              summary: "broker group group-1 has entries that are not archived after 5m 0s"
              description: "The loss of the cluster would lose them, and the log grows. `ledgermq doctor` gives the reason: docs/operate/archive.md"
              runbook: "docs/operate/runbooks.md#ledgermqarchivebehind"

  - name: failing downloads and evictions raise their alerts, and a single failure none
    interval: 30s
    input_series:
      - series: 'ledgermq_tiering_failed_downloads_total{group="group-1", instance="broker-1"}'
        values: "0+20x20"
      - series: 'ledgermq_tiering_failed_downloads_total{group="group-2", instance="broker-1"}'
        values: "0x10 1x10"
      - series: 'ledgermq_tiering_failing{group="group-1", instance="broker-1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 7m
        alertname: LedgerMQEvictedMessagesUnreadable
        exp_alerts:
          - exp_labels: {severity: critical, group: group-1, instance: broker-1}
            exp_annotations:
              summary: "broker-1 cannot read the evicted messages of broker group group-1"
              description: "`ledgermq doctor` gives the reason: docs/operate/tiering.md"
              runbook: "docs/operate/runbooks.md#ledgermqevictedmessagesunreadable"
      - eval_time: 7m
        alertname: LedgerMQTieringFailing
        exp_alerts:
          - exp_labels: {severity: warning, group: group-1, instance: broker-1}
            exp_annotations:
              summary: "broker-1 cannot evict or maintain the objects of broker group group-1"
              description: "`ledgermq doctor` gives the reason: docs/operate/tiering.md"
              runbook: "docs/operate/runbooks.md#ledgermqtieringfailing"

  - name: LedgerMQClockWrong fires while its cause lasts
    interval: 1m
    input_series:
      - series: 'ledgermq_clock_unconfirmed{instance="broker-1"}'
        values: "0 1x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: LedgerMQClockWrong
        exp_alerts:
          - exp_labels: {severity: warning, instance: broker-1}
            exp_annotations:
              summary: "No majority agrees with the clock of broker-1"
              description: "Synchronize the clocks with NTP: docs/reference/mistakes.md"
              runbook: "docs/operate/runbooks.md#ledgermqclockwrong"
      - eval_time: 45m
        alertname: LedgerMQClockWrong
        exp_alerts: []

  - name: LedgerMQLogTimeAhead fires while its cause lasts
    interval: 1m
    input_series:
      - series: 'ledgermq_log_time_ahead_seconds{instance="broker-1", group="group-1"}'
        values: "0 1x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: LedgerMQLogTimeAhead
        exp_alerts:
          - exp_labels: {severity: warning, group: group-1}
            exp_annotations:
              summary: "The log time of broker group group-1 is ahead, so leases do not end"
              description: "`ledgermq doctor` names the remedy: docs/reference/mistakes.md"
              runbook: "docs/operate/runbooks.md#ledgermqlogtimeahead"
      - eval_time: 45m
        alertname: LedgerMQLogTimeAhead
        exp_alerts: []

  - name: LedgerMQTimeJumped fires while its cause lasts
    interval: 1m
    input_series:
      - series: 'ledgermq_recent_pause_seconds{instance="broker-1"}'
        values: "0 1x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: LedgerMQTimeJumped
        exp_alerts:
          - exp_labels: {severity: warning, instance: broker-1}
            exp_annotations:
              summary: "The time of broker-1 has jumped ahead, after a long stop or by a wrong clock"
              description: "Check the clock: docs/reference/mistakes.md"
              runbook: "docs/operate/runbooks.md#ledgermqtimejumped"
      - eval_time: 45m
        alertname: LedgerMQTimeJumped
        exp_alerts: []

  - name: LedgerMQSettingsDiffer fires while its cause lasts
    interval: 1m
    input_series:
      - series: 'ledgermq_settings_differing{instance="broker-1"}'
        values: "0 1x40 0x5"
    alert_rule_test:
      - eval_time: 35m
        alertname: LedgerMQSettingsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, instance: broker-1}
            exp_annotations:
              summary: "The configuration of broker-1 differs from that of most nodes"
              description: "`ledgermq doctor` names the keys: docs/reference/mistakes.md"
              runbook: "docs/operate/runbooks.md#ledgermqsettingsdiffer"
      - eval_time: 45m
        alertname: LedgerMQSettingsDiffer
        exp_alerts: []
