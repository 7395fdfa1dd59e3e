//! The features that a run can combine, and how a seed chooses among them.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use ledgermq_faultnet::Dice;

use self::Feature::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    /// Writers and readers with the Rust SDK.
    Grpc,
    /// RocketMQ 4 producers and pull consumers.
    Remoting,
    /// Idempotent Kafka producers, and consumers that commit offsets.
    Kafka,
    /// MQTT publishers and persistent sessions.
    Mqtt,
    /// Writers and readers with the HTTP API.
    Http,
    /// Requests with up to 24 messages.
    Batches,
    /// The SDK's batching producer.
    AutoBatching,
    /// The SDK's clients make concurrent calls, which a broker joins.
    JoinedCalls,
    /// Compressed bodies and record batches.
    Compression,
    /// Bodies with every byte value.
    Binary,
    /// A FIFO topic with FIFO consumer groups.
    Fifo,
    /// A parent of lite topics, with subscriptions by name and wildcard groups.
    Lite,
    /// A priority topic.
    Priorities,
    /// A topic of delayed messages.
    Delays,
    /// Delayed messages are recalled, and some are sent again.
    Recalls,
    /// Half messages, which the producer or a check decides.
    Transactions,
    /// Committed and aborted Kafka transactions.
    KafkaTransactions,
    /// Two Kafka consumers share a group whose partitions the broker assigns. They keep leaving and joining.
    KafkaGroups,
    /// A compacted topic, and reads of the latest value.
    Keys,
    /// Keys are deleted.
    Tombstones,
    /// Kafka transactions write to the compacted topic, if there is one.
    KeyTransactions,
    /// Compaction runs every second.
    Compaction,
    /// Retained MQTT messages.
    Retained,
    /// Shared MQTT subscriptions with two members.
    Shares,
    /// MQTT at QoS 2 instead of QoS 1.
    Qos2,
    /// The SDK's stream consumer.
    Streams,
    /// Readers select a tag.
    Filters,
    /// Readers reject deliveries.
    Nacks,
    /// A reader moves messages to the dead letters, where another one consumes them.
    DeadLetters,
    /// Readers stop for seconds.
    Offline,
    /// Readers lose their connections with deliveries in flight.
    Reconnects,
    /// Acknowledged sends are repeated at once, also message by message.
    Retries,
    /// Sends and acknowledgements are repeated seconds later.
    LateRequests,
    /// After a purge, the writers send their last messages again with the same ids.
    Resends,
    /// Large messages that expire at once fill segments of one broker group, so that the other messages move.
    Ballast,
    /// The ballast is purged instead.
    PurgedBallast,
    /// The ballast is the values of a few keys in a compacted topic instead.
    CompactedBallast,
    /// The topics keep their messages for a year.
    LongRetention,
    /// The log of a broker group may have five segments, and the ballast fills seven.
    SizeLimit,
    /// Each disk is smaller than the ballast. Requires root.
    SmallDisks,
    /// Messages are evicted after 1 or 2 s, to --bucket or to a directory. Excludes size-limit.
    Tiering,
    /// The cluster starts with two broker groups.
    TwoGroups,
    /// It starts with a third one.
    ThreeGroups,
    /// There are four nodes, and each broker group has another three of them.
    OtherNodes,
    /// The nodes have three zones, and the leaders keep returning to one of them.
    Zones,
    /// A restore goes to a time between two backups.
    PointInTime,
    /// The leaders archive their logs.
    Archive,
    /// Each broker has four worker threads and four Raft threads instead of one of each.
    FourThreads,
    /// Permissions come from roles.
    Roles,
    /// All but RocketMQ 4 clients have OIDC tokens, which expire within seconds. The signing key keeps changing.
    Tokens,
    /// The SDK's clients have certificates.
    Certificates,
    /// A node refuses its clients after three seconds without the home group.
    StrictTrust,
    /// An existing topic is created again.
    CreateAgain,
    /// A topic has fewer write queues, or a read-only broker group, for a while.
    Configure,
    /// A topic gets more queues.
    Grow,
    /// Topics begin in one broker group and are spread.
    Spread,
    /// A topic is deleted and created again.
    Recreate,
    /// A topic is unbound from MQTT and bound again.
    Rebind,
    /// A consumer group is reset to the beginning or the end.
    Reset,
    /// A consumer group skips messages of its backlog.
    Skip,
    /// A topic with a backlog is searched, and it or one of its queues is emptied.
    Purge,
    /// A topic has a retention of two seconds for a while.
    Retention,
    /// Nobody consumes the dead letters. They are redriven, also at the end.
    Redrives,
    /// A quota paces or rejects clients for a while.
    Quotas,
    /// Kafka's requests read the replicas, set a quota and, with users, deny writing for a while.
    KafkaAdmin,
    /// A user is disabled for a while.
    DisableUser,
    /// A user has another password for a while.
    ChangePassword,
    /// A rule denies reading a topic for a while.
    DenyRule,
    /// A principal has the role `blocked` for a while.
    Block,
    /// A broker group is added.
    AddGroup,
    /// The last broker group is removed. It has no compacted topic, and none that Kafka clients use.
    RemoveGroup,
    /// An incremental backup is taken and verified.
    Backups,
    /// The cluster is restored from a backup that lacks the last seconds.
    Restore,
    /// All disks are lost. The archive restores everything but the last 15 s.
    LostCluster,
    /// The cluster is recovered from a survivor that lacks the last seconds. One other node keeps its disk.
    Recover,
    /// Brokers are killed, also during a command.
    Kills,
    /// A broker is frozen.
    Freezes,
    /// A broker loses its disk.
    LostDisk,
    /// The kept files of a broker are corrupted or deleted, and it becomes the leader.
    KeptDamage,
    /// The links of a broker are slow. Requires root and /dev/net/tun.
    SlowLink,
    /// The syncs of one broker, or of all, take 20 to 400 ms for a while. Requires root and /dev/fuse.
    SlowDisks,
    /// A broker starts with a clock that is hours or years off, and is asked to lead.
    WrongClock,
    /// The bucket of the evicted messages closes its connections. Requires --bucket with an http endpoint.
    BucketDown,
    /// It delays requests by up to 5 s.
    BucketSlow,
    /// It responds with `503 SlowDown`.
    BucketThrottling,
}

pub type Features = BTreeSet<Feature>;

/// Combinations with a known fault that is not fixed yet. A seed that draws one omits its last feature.
pub const KNOWN_FAULTS: &[(&[Feature], &str)] = &[];

/// Known faults that are so rare that seeds still draw their combinations.
pub const KNOWN_RACES: &[(&[Feature], &str)] = &[];

pub const BUCKET_FAULTS: [Feature; 3] = [BucketDown, BucketSlow, BucketThrottling];

const PROTOCOLS: [Feature; 5] = [Grpc, Remoting, Kafka, Mqtt, Http];

impl Feature {
    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Whether the operator or a fault causes it at a point of the run.
    pub fn is_step(self) -> bool {
        self >= CreateAgain
    }

    /// It needs one of these.
    pub fn prerequisites(self) -> &'static [Self] {
        match self {
            Grpc | Remoting | Kafka | Mqtt | Http => &[],
            AutoBatching | JoinedCalls | Streams | Certificates | Lite | Priorities => &[Grpc],
            Tokens => &[Grpc, Kafka, Mqtt, Http],
            Compression => &[Remoting, Kafka],
            Fifo | Delays | Transactions | Nacks | Reset | Skip => &[Grpc, Http],
            StrictTrust => &[Roles, Tokens, Certificates],
            Recalls => &[Delays],
            KafkaTransactions | KafkaGroups | KafkaAdmin => &[Kafka],
            Keys | Retries | LateRequests => &[Grpc, Remoting, Kafka, Http],
            Filters => &[Grpc, Remoting, Mqtt, Http],
            Tombstones | Compaction => &[Keys],
            Retained | Shares | Qos2 | Rebind => &[Mqtt],
            DeadLetters => &[Http],
            Redrives => &[DeadLetters],
            KeyTransactions => &[KafkaTransactions],
            Resends => &[Purge],
            SizeLimit | SmallDisks | KeptDamage => &[Ballast],
            PurgedBallast | CompactedBallast => &[SizeLimit, SmallDisks],
            Spread => &[TwoGroups, AddGroup],
            ThreeGroups | OtherNodes => &[TwoGroups],
            RemoveGroup => &[ThreeGroups, AddGroup],
            PointInTime => &[Restore],
            LostCluster => &[Archive],
            BucketDown | BucketSlow | BucketThrottling => &[Tiering],
            _ => &PROTOCOLS,
        }
    }

    /// A seed that draws one of these omits it.
    pub fn rivals(self) -> &'static [Self] {
        match self {
            // A broker rejects `topics.retention_bytes` beside a window.
            Tiering => &[SizeLimit],
            // Brokers in network namespaces do not reach the proxy.
            BucketDown | BucketSlow | BucketThrottling => &[SizeLimit, SlowLink],
            _ => &[],
        }
    }

    pub fn can_meet(self, other: Self) -> bool {
        !self.rivals().contains(&other) && !other.rivals().contains(&self)
    }

    pub fn works_with(self, features: &Features) -> bool {
        (self.prerequisites().is_empty() || self.prerequisites().iter().any(|it| features.contains(it)))
            && !self.rivals().iter().any(|it| features.contains(it))
    }

    fn percent(self) -> u64 {
        match self {
            Grpc | Remoting | Kafka | Mqtt | Http | Recalls | Tombstones | Compaction => 70,
            Ballast => 100,
            Resends => 80,
            Redrives | KeyTransactions => 60,
            Spread | Rebind | RemoveGroup | PurgedBallast | CompactedBallast => 40,
            BucketDown | BucketSlow | BucketThrottling => 50,
            Roles | Tokens | Certificates | SizeLimit | SmallDisks => 25,
            _ if self.is_step() => 25,
            _ => 50,
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// Each purpose has its own random numbers, so that removing a feature leaves the choices of the others unchanged.
pub fn dice(seed: u64, purpose: &str) -> Dice {
    Dice::new(purpose.bytes().fold(seed, |state, byte| Dice::new(state).below(u64::MAX) ^ u64::from(byte)))
}

/// The result is empty only if `without` has every protocol.
pub fn draw(seed: u64, without: &[Feature]) -> Features {
    let allowed = || Feature::all().filter(|feature| !without.contains(feature));
    let mut features: Features =
        allowed().filter(|it| dice(seed, &it.to_string()).below(100) < it.percent()).collect();
    if !PROTOCOLS.iter().any(|protocol| features.contains(protocol)) {
        features.extend(allowed().filter(|feature| PROTOCOLS.contains(feature)));
    }
    features = usable(features);
    for (combination, _) in KNOWN_FAULTS {
        if combination.iter().all(|feature| features.contains(feature)) {
            features.retain(|feature| Some(feature) != combination.last());
        }
    }
    usable(features)
}

/// Removes the features whose prerequisites are missing, or that have a rival.
pub fn usable(mut features: Features) -> Features {
    while let Some(feature) = features.iter().copied().find(|feature| !feature.works_with(&features)) {
        features.remove(&feature);
    }
    features
}

/// As `--features` takes them.
pub fn list<'a>(features: impl IntoIterator<Item = &'a Feature>) -> String {
    features.into_iter().map(Feature::to_string).collect::<Vec<_>>().join(",")
}

/// Removes ever smaller runs of features while the rest still fails.
pub async fn shrink(
    mut features: Features,
    mut fails: impl AsyncFnMut(&Features) -> anyhow::Result<bool>,
) -> anyhow::Result<Features> {
    let (mut size, mut tried) = (features.len(), BTreeSet::from([Features::new(), features.clone()]));
    while size > 1 {
        size = size.div_ceil(3);
        for removed in Vec::from_iter(features.clone()).rchunks(size) {
            let rest = usable(features.iter().copied().filter(|it| !removed.contains(it)).collect());
            if tried.insert(rest.clone()) && fails(&rest).await? {
                features = rest;
            }
        }
    }
    Ok(features)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_draw_every_pair_of_features_except_rivals_and_the_known_faults() {
        let drawn: Vec<Features> = (0..400).map(|seed| draw(seed, &[])).collect();
        assert!(drawn.iter().all(|features| !features.is_empty()));
        for (a, b) in Feature::all().flat_map(|a| Feature::all().map(move |b| (a, b))) {
            let is_needed = |it: &Feature| [a, b].iter().any(|own| own == it || own.prerequisites() == [*it]);
            let is_known = KNOWN_FAULTS.iter().any(|(known, _)| known.iter().all(is_needed));
            let have_met = drawn.iter().any(|it| it.contains(&a) && it.contains(&b));
            assert_eq!(have_met, a.can_meet(b) && !is_known, "{a} with {b}");
        }
    }

    #[test]
    fn tiering_displaces_no_other_feature() {
        for seed in 0..100 {
            let mut others = draw(seed, &[]);
            others.retain(|it| *it != Tiering && !BUCKET_FAULTS.contains(it));
            assert_eq!(others, draw(seed, &[Tiering]), "seed {seed}");
        }
    }

    #[tokio::test]
    async fn shrinking_keeps_the_causes_and_their_prerequisites() {
        let fails = async |it: &Features| Ok(it.contains(&Shares) && it.contains(&Kills));
        assert_eq!(list(&shrink(Feature::all().collect(), fails).await.unwrap()), "mqtt,shares,kills");
    }
}
