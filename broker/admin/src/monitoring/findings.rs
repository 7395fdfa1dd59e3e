//! The English text of each health finding: the problem and its remedy.

use ledgermq_proto::admin::Finding;

use crate::PRODUCER_TRANSACTION_PREFIX;
use crate::codes::Problem;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// A finding of a later release keeps the texts that its node gave it.
pub fn describe(finding: &mut Finding) {
    match Problem::parse(&finding.code) {
        Some(problem) => (finding.message, finding.remedy) = texts(problem, finding),
        None if finding.message.is_empty() => finding.message.clone_from(&finding.code),
        None => {}
    }
}

fn texts(problem: Problem, finding: &Finding) -> (String, String) {
    let Finding { node, group, topic, consumer_group, count, detail, .. } = finding;
    let counted = |noun: &str| format!("{count} {noun}{}", if *count == 1 { "" } else { "s" });
    let size = bytesize::ByteSize(*count);
    let (topic_argument, group_argument) = (shell_word(topic), shell_word(consumer_group));
    match problem {
        Problem::NoLeader => (
            format!("Broker group {group} has no leader, so its queues are unavailable."),
            "Start its stopped nodes and check the network between them. If a majority is lost for good, see \
             `ledgermq recover --help`."
                .to_owned(),
        ),
        Problem::GroupUnavailable => (
            format!("The leader of broker group {group} does not respond: {detail}."),
            "An election resolves this within seconds. If it persists, check the leader's log, load and disk.".to_owned(),
        ),
        Problem::DiskFull => (
            format!("The disk of node {node} is full: the log has {size} left, and the node accepts no messages."),
            "Enlarge the disk, or shorten the retention of large topics. `ledgermq admin retention` shows what \
             holds the log."
                .to_owned(),
        ),
        Problem::LogDiverged => (
            format!("Node {node} set aside a log that may hold acknowledged messages which {group} lacks: {detail}."),
            "Save the messages with `ledgermq export`, as the file `diverged` there says, then delete that directory.".to_owned(),
        ),
        Problem::HistoryConflict => (
            format!("The log of {group} on node {node} does not match that of its peers: {detail}."),
            "A rolled-back replica catches up by itself. Otherwise read the node's log before you change anything."
                .to_owned(),
        ),
        Problem::NodeUnreachable => (
            format!("Node {node} does not respond."),
            "Start it, or check its peer address, the network and the TLS settings. If it is lost, see \
             `ledgermq admin cluster replace-node --help`."
                .to_owned(),
        ),
        Problem::RedundancyLost => (
            format!("Broker group {group} has {} and cannot tolerate another failure.", counted("healthy voter")),
            "Restore its other replicas before you stop any node.".to_owned(),
        ),
        Problem::ZoneCritical => (
            format!("Broker group {group} would lose its quorum with the loss of zone {}.", detail.replace(", ", " or ")),
            "Start its stopped nodes. If all are up, move replicas with `ledgermq admin cluster replace-node` until \
             each zone has less than half of them."
                .to_owned(),
        ),
        Problem::ZoneMissing => (
            format!("Node {node} has no zone, although other nodes have one."),
            "Set `node.zone` in its configuration, and restart it.".to_owned(),
        ),
        Problem::ZoneConflict => (
            format!("Node {node} has another `node.zone` than its entry in `[[nodes]]`: {detail}."),
            "The first one counts. Correct the wrong one, and restart the node.".to_owned(),
        ),
        Problem::LeaderZoneEmpty => (
            format!("Broker group {group} prefers a leader in zone {detail}, where it has no member."),
            "Correct its `leader_zones`, or add a member in that zone. `ledgermq admin cluster zones` lists them."
                .to_owned(),
        ),
        Problem::LeaderOutsideZone => (
            format!("Node {node} leads broker group {group}, which prefers a leader in zone {detail}."),
            "The leadership returns once a member there is healthy, unless it was transferred by hand or \
             `balancer.enabled` is false."
                .to_owned(),
        ),
        Problem::EvictedUnreadable => (
            format!("Node {node} cannot read evicted messages of {group}: {detail}."),
            "Check the bucket and `[tiering]`. Put a missing or damaged object back from a version or a replica of the \
             bucket, and never delete one. Readers retry, and consumers of local messages are not affected."
                .to_owned(),
        ),
        Problem::TieringFailing => (
            format!("Tiering of {group} fails on node {node}: {detail}."),
            "Check the bucket and `[tiering]`. The broker retries, and keeps what it cannot evict until its disk is full."
                .to_owned(),
        ),
        Problem::TieringDependsOnSource => (
            format!("{group} still reads {} MiB of evicted messages from {detail}.", count.div_ceil(1 << 20)),
            "Do not delete that location. This warning ends when the objects are copied to `tiering.url`.".to_owned(),
        ),
        Problem::TieringReturning if *count == 0 => (
            format!("The log of {group} on node {node} still refers to evicted messages, which a new replica would download."),
            "Keep the bucket and its credentials. This ends when retention has deleted that part of the log.".to_owned(),
        ),
        Problem::TieringReturning => (
            format!("Node {node} has yet to download {} MiB of evicted messages of {group}.", count.div_ceil(1 << 20)),
            "Keep the bucket and its credentials until no node reports this.".to_owned(),
        ),
        Problem::ArchiveFailing => (
            format!("Node {node} cannot use the archive of {group}: {detail}."),
            "Check the bucket and `[archive]`. The broker retries, and keeps the log that is not archived until its \
             disk is nearly full."
                .to_owned(),
        ),
        Problem::ArchiveBehind => (
            format!("On node {node}, the oldest entry of {group} that is not archived is {} s old.", count / 1000),
            "Unless this is the first upload, check that the group's leader has the same `[archive]`, that a \
             directory is shared by all nodes, and that the bucket and `archive.bytes_per_s` keep up with the log."
                .to_owned(),
        ),
        Problem::ArchiveGap => (
            format!("Some past times of {group} cannot be restored from the archive: {detail}."),
            "The latest point is not affected. This notice ends when those times leave `archive.retention_s`."
                .to_owned(),
        ),
        Problem::ArchiveCurrent => (
            match count {
                0 => format!("Every entry of {group} is archived."),
                _ => format!("The oldest entry of {group} that is not archived is {} s old.", count.div_ceil(1000)),
            },
            "`ledgermq restore --check` verifies the archive.".to_owned(),
        ),
        Problem::ReplicaClosed => (
            format!("The replica of {group} on node {node} is not open: {detail}."),
            "Recovery and repair run by themselves. If this persists, check the node's disk and log.".to_owned(),
        ),
        Problem::ReplicaLearner => (
            format!("The replica of {group} on node {node} is a learner and does not vote."),
            "It votes again once it has caught up. `ledgermq admin cluster status` shows its progress.".to_owned(),
        ),
        Problem::ReplicaLagging => (
            format!("The replica of {group} on node {node} is {count} entries behind."),
            "Check the disk latency, CPU load and network of that node.".to_owned(),
        ),
        Problem::OperationStalled => (
            format!("A change of {topic}{consumer_group} has been unfinished for {} s.", count / 1_000),
            "It finishes by itself once each of its broker groups has a leader and free disk space.".to_owned(),
        ),
        Problem::ReplicaStalled => (
            format!("The replica of {group} on node {node} is behind and does not advance."),
            "Check that node's disk, its peer address, and the network from the leader to it.".to_owned(),
        ),
        Problem::CommitStalled => (
            format!("Node {node} leads broker group {group} and cannot commit its entries, so sends fail."),
            "Check the disks of its followers, and the network from the leader to them.".to_owned(),
        ),
        Problem::ReplicaIncomplete => (
            format!("The replica of {group} on node {node} cannot serve a backup or a new replica: {detail}."),
            format!(
                "While the other replicas are healthy, run `ledgermq admin cluster rejoin {group} {node}`. If there \
                 are none, put a sound copy of the file back and restart the node, or restore a backup."
            ),
        ),
        Problem::NodeDraining => (
            format!("Node {node} is draining, so RocketMQ 4 clients avoid it."),
            format!("Restart it, or run `ledgermq admin cluster undrain {node}`."),
        ),
        Problem::DiskNearlyFull => (
            format!("The log on node {node} has {size} left, less than 10 % of the disk."),
            "Enlarge the disk or shorten the retention before sends are rejected. `ledgermq admin retention` shows \
             what holds the log."
                .to_owned(),
        ),
        Problem::ClockSkew => (
            format!("The clock of node {node} differs from the others by {:.1} s.", *count as f64 / 1e3),
            "Synchronize the clocks with NTP. Beyond 3 s the node is not ready and does not lead, until its clock is \
             right. Restart a node of an older release."
                .to_owned(),
        ),
        Problem::ClockDisputed => (
            format!("No majority agrees with the clock of node {node} or against it, so its time advances by elapsed time only."),
            "Synchronize the clocks with NTP, and start the stopped nodes.".to_owned(),
        ),
        Problem::LogTimeAhead => (
            format!(
                "The log time of broker group {group} is {} s ahead of the clocks, so leases do not end and delayed \
                 messages are rejected.",
                count / 1_000
            ),
            if detail.is_empty() {
                "Check the clocks. The leader sets the log time back when a majority agrees on the time; after 10 \
                 minutes if that time is before the whole log."
                    .to_owned()
            } else {
                format!(
                    "Check the clocks, then run `ledgermq admin cluster upgrade {group}`: from feature level {detail}, \
                     the leader sets the log time back."
                )
            },
        ),
        Problem::TimeJumped => (
            format!("The time of node {node} has jumped {:.1} h ahead, after a long stop or by a wrong clock.", *count as f64 / 3.6e6),
            "Check the clock. These hours do not count towards the retention of earlier data.".to_owned(),
        ),
        Problem::SettingDiffers => (
            format!("Node {node} has {detail}."),
            "Give the key the same value on all nodes, and restart those that you change. Until then, only what a \
             majority allows is deleted."
                .to_owned(),
        ),
        Problem::MixedVersions => (
            format!("Node {node} runs an older release than the others."),
            "Upgrade the remaining nodes one at a time, then run `ledgermq admin cluster upgrade`.".to_owned(),
        ),
        Problem::MembersOutdated => (
            format!("The configuration of node {node} lists only a minority of the members of {group}."),
            "Add the others to it, so that a replacement machine cannot start a second broker group.".to_owned(),
        ),
        Problem::CertificateExpiring => (
            match count.div_ceil(DAY_MS) {
                0 => format!("The {detail} certificate of node {node} has expired."),
                1 => format!("The {detail} certificate of node {node} expires within a day."),
                days => format!("The {detail} certificate of node {node} expires within {days} days."),
            },
            "Replace the certificate files. No restart is needed.".to_owned(),
        ),
        Problem::ConnectionsRefused => (
            format!("Node {node} refused connections in the last five minutes, because {detail} was full."),
            "Its log names the limit. Raise that, or spread the clients over more nodes.".to_owned(),
        ),
        Problem::AccessProblem => (
            format!("Node {node} cannot authenticate all users: {detail}."),
            "Check the `[access]` section of its configuration.".to_owned(),
        ),
        Problem::OpenToEverybody => (
            match node {
                0 => "Other machines can reach the cluster without authentication.".to_owned(),
                _ => format!("Other machines can reach node {node} without authentication."),
            },
            "Create users and set `access.mode` to `enforcing`, or listen on a loopback address.".to_owned(),
        ),
        Problem::WritesDisabled => (
            format!("Producers avoid broker group {group}, because its write permission was wiped."),
            "Run `mqadmin addWritePerm` to restore it.".to_owned(),
        ),
        Problem::TransactionsParked => (
            format!("The cluster has {} whose producers answered no check.", counted("parked transaction")),
            "Look up the outcomes in the producers' databases, and commit or roll back each one that \
             `ledgermq admin transaction list --parked` shows."
                .to_owned(),
        ),
        Problem::TransactionConflicts => (
            format!("The cluster has {}; consumers may disagree with a producer.", counted("transaction conflict")),
            "Resolve each one that `ledgermq admin transaction conflicts` shows.".to_owned(),
        ),
        Problem::TransactionLongOpen => (
            format!("The transaction of {detail:?} has been open for {} s, and holds back the consumers of {topic}.", count / 1_000),
            format!(
                "Check its producer, or abort it with `ledgermq admin transaction rollback {}`.",
                shell_word(&format!("{PRODUCER_TRANSACTION_PREFIX}{detail}"))
            ),
        ),
        Problem::MessagesDeletedBySize => (
            format!("The size limit of the log has deleted {} of topic {topic} before their retention had passed.", counted("message")),
            "Raise `topics.retention_bytes`, or shorten the retention of large topics. This warning ends a day after \
             the last deletion."
                .to_owned(),
        ),
        Problem::MessagesExpired => (
            format!("Consumer group {consumer_group} has lost {} of topic {topic} to retention.", counted("unconsumed message")),
            format!(
                "Send them again if they are needed, and repair its consumers or raise the retention. If the group is no \
                 longer used, run `ledgermq admin group delete {group_argument}`. This warning ends a day after the last loss."
            ),
        ),
        Problem::MessagesExpiring => (
            format!("Consumer group {consumer_group} will lose {} of topic {topic} to retention within {detail}.", counted("unconsumed message")),
            format!(
                "Start or repair its consumers, or raise the retention with `ledgermq admin topic set {topic_argument} \
                 --retention TIME`. If the group is no longer used, run `ledgermq admin group delete {group_argument}`."
            ),
        ),
        Problem::LagGrowing => (
            format!("The lag of consumer group {consumer_group} in topic {topic} is {} and growing.", counted("message")),
            format!("Start more consumers, or find the slow queue with `ledgermq admin group lag {group_argument} {topic_argument}`."),
        ),
        Problem::MessagesHidden => (
            format!("The read queue count of topic {topic} hides {}.", counted("unconsumed message")),
            format!("Raise it with `ledgermq admin topic configure {topic_argument} --read-queues N` before they expire."),
        ),
        Problem::FiltersDiffer => (
            format!("The consumers of {consumer_group} subscribe to {topic} with different filters."),
            format!("Use one filter for each consumer group. `ledgermq admin group show {group_argument}` lists them."),
        ),
        Problem::DeadLetters => (
            format!("Consumer group {consumer_group} has {}.", counted("dead letter")),
            format!("Inspect them with `ledgermq admin dlq list {group_argument}`, and redrive them after the fix."),
        ),
        Problem::TopicPartlyDeleted => (
            format!("Topic {topic} is missing in {count} of its broker groups, so its Kafka partitions there are offline."),
            format!("Create its queues again with `ledgermq admin topic spread {topic_argument}`, or delete the topic."),
        ),
        Problem::SettingInactive => (
            format!("Topic {topic} has {detail}, which was set while it had no effect, and stays inactive."),
            format!("To have it delete messages, run `ledgermq admin topic set {topic_argument} {detail}` at feature level 4."),
        ),
        Problem::GroupSettingInactive => (
            format!("Consumer group {consumer_group} has {detail}, which was set while it had no effect, and stays inactive."),
            match crate::group_config::invalid_key(detail) {
                Some(key) => format!(
                    "The value is invalid. Set a valid one, or remove it with `ledgermq admin group set {group_argument} {key}=`."
                ),
                None => format!(
                    "To have it take effect, run `ledgermq admin group set {group_argument} {detail}`. To remove it, omit the value."
                ),
            },
        ),
        Problem::UpgradePending => (
            format!("All members of broker group {group} support feature level {count}, which is not enabled yet."),
            format!("When you no longer need to downgrade, run `ledgermq admin cluster upgrade {group}`."),
        ),
        Problem::GroupMissing => (
            format!("Broker group {group} is a part of the cluster, but node {node} does not know it."),
            format!(
                "Put it back into the configuration. If it is gone for good, then run `ledgermq admin cluster remove-group \
                 {group} --dead`."
            ),
        ),
        Problem::PeerAddressShared => (
            format!("The configuration of node {node} gives two nodes the peer address {detail}."),
            "Correct advertise.peer or [[nodes]] there, and restart the node.".to_owned(),
        ),
        Problem::GroupUnlisted => (
            format!("Node {node} has broker group {group} in its configuration, but the cluster does not, so it stands by."),
            format!("Run `ledgermq admin cluster add-group {group}`, or delete it from that configuration."),
        ),
        Problem::GroupLeaving => (
            format!("Broker group {group} is being removed."),
            format!("`ledgermq admin cluster remove-group {group} --dry-run` shows what it waits for."),
        ),
        Problem::GroupStandby => (
            format!("Broker group {group} is on standby and serves no client."),
            format!("Run `ledgermq admin cluster add-group {group}` on one of its nodes."),
        ),
        Problem::SingleReplica => (
            format!("Broker group {group} has one replica, so the loss of its disk loses its messages."),
            "For production, grow it to three nodes with `ledgermq admin cluster add-node`.".to_owned(),
        ),
    }
}

/// Clients choose names, and operators paste remedies into a shell.
fn shell_word(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '%');
    if name.chars().all(is_plain) { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
}
