//! Feature levels hold back what an older release does not know until no member of a group runs one.
//!
//! A rolling upgrade has old and new releases in one group, so the group has a *feature level*, a number
//! in its log, and every new command, record, field with a meaning in apply, and frame between replicas
//! hangs on one. **To put something new behind a level:** name it below with a level that is not released.
//! Level 5 is open: write `pub const THING: FeatureLevel = FeatureLevel::new(5);`. A command names its feature in the
//! list in `broker/state/src/command/mod.rs`; `propose` and apply both reject it below that level. For anything
//! else, check `level >= features::THING` wherever it
//! would come into being: `state.feature_level()` before a leader proposes, `applied.feature_level()` in
//! apply and in what apply writes, `machine.feature_level()` in `raft-store`. Below the level nothing may
//! differ from before, byte for byte; *reading* the new thing hangs on nothing. Test both sides: in the
//! state's tests `Replica::in_memory()` is at the newest level and `Replica::at_first_level()` at the first.
//!
//! | Level | Known to |
//! |---|---|
//! | 0 | every release; what commit 2d514bf reads and writes |
//! | 1 | commit bee1e8e and later |
//! | 2 | commit 73eac03 and later |
//! | 3 | commit 13f8ec9 and later |
//! | 4 | commit df06a8f and later |
//! | 5 | not released yet |
//!
//! A level rises by a command of the log, never falls, and rises only to what every member said it knows.
//! Who proposes that, and when: `broker/server/src/admin/upgrade.rs`.

/// The commands of the first release.
pub const BASE: FeatureLevel = FeatureLevel::FIRST;

/// Snapshots name files that lie beside them (`broker/state/src/machine/snapshot/mod.rs`).
pub const SNAPSHOTS_NAME_FILES: FeatureLevel = FeatureLevel::new(1);

/// A repeated send has the content of the first one, not just its id (`broker/state/src/message/fingerprint.rs`).
pub const REPEATS_HAVE_ONE_CONTENT: FeatureLevel = FeatureLevel::new(1);

/// The retry of an event may have another time or trace context (`broker/state/src/message/fingerprint.rs`).
pub const EVENT_IDENTITY: FeatureLevel = FeatureLevel::new(4);

/// The state records when a topic was closed to sends or reopened (`broker/state/src/kernel/reopening.rs`).
pub const REOPENING_TIMES: FeatureLevel = FeatureLevel::new(4);

/// A broker group records the sends that another one has taken over (`broker/state/src/routing/handovers.rs`).
pub const SEND_HANDOVERS: FeatureLevel = FeatureLevel::new(4);

/// Ids that a producer generated in a row go to one broker group (`broker/edge/src/metadata/runs.rs`).
pub const ID_RUNS: FeatureLevel = FeatureLevel::new(5);

/// The consumer groups of a topic get an offset in each queue that is added (`broker/state/src/delivery/offsets.rs`).
pub const OFFSETS_IN_NEW_QUEUES: FeatureLevel = FeatureLevel::new(4);

/// A resized FIFO topic holds back single message groups (`broker/state/src/routing/generations.rs`).
pub const HELD_MESSAGE_GROUPS: FeatureLevel = FeatureLevel::new(4);

/// Members, queue locks and modes of consumer groups.
pub const GROUP_COORDINATOR: FeatureLevel = FeatureLevel::new(1);

/// Messages that consumers send back wait in a retry topic.
pub const RETRY_TOPICS: FeatureLevel = FeatureLevel::new(1);

/// A topic of type NORMAL may also take delayed and half messages.
pub const MIXED_TOPICS: FeatureLevel = FeatureLevel::new(1);

/// Every node knows the chosen queues and the system fields of the remoting front's messages.
pub const REMOTING: FeatureLevel = FeatureLevel::new(1);

/// Read and write queue counts and permissions of topics, the KV configuration, and topics with the names of
/// RocketMQ's system topics (`broker/state/src/kernel/topic_config.rs`).
pub const TOPIC_CONFIG: FeatureLevel = FeatureLevel::new(3);

/// Device sessions, retained messages, bindings, and ACL rules for subjects (`broker/state/src/mqtt`).
pub const DEVICE_SESSIONS: FeatureLevel = FeatureLevel::new(3);

/// Sessions and shares keep their backlogs through retention, new options and new bindings; more subscriptions, and
/// late wills (`broker/state/src/mqtt`).
pub const DEVICE_BACKLOGS: FeatureLevel = FeatureLevel::new(4);

/// The memory for device sessions is a setting.
pub const SESSION_MEMORY: FeatureLevel = FeatureLevel::new(4);

/// Users and their rules, and what administrators did.
pub const ACCESS: FeatureLevel = FeatureLevel::new(1);

/// New ACL rules are not legacy ones, and binding a topic counts as a change of the users (`common/access/src/rule.rs`).
pub const STRICT_RULES: FeatureLevel = FeatureLevel::new(4);

/// Roles, and ACL rules for areas of the cluster (`broker/state/src/access/users.rs`).
pub const ROLES: FeatureLevel = FeatureLevel::new(4);

/// The audit log is a topic with a hash chain (`broker/state/src/access/audit_log.rs`).
pub const AUDIT_LOG: FeatureLevel = FeatureLevel::new(4);

/// Rosters, and broker groups that join a topic.
pub const ROSTERS: FeatureLevel = FeatureLevel::new(1);

/// Conflicting ends of transactions are listed and can be resolved, checks can be resumed, and a commit remembers
/// the check that it answered (`broker/state/src/transactions/conflicts.rs`).
pub const TRANSACTION_CONFLICTS: FeatureLevel = FeatureLevel::new(3);

/// Committed offsets have versions, so that a commit may go back (`broker/state/src/delivery/offsets.rs`).
pub const OFFSET_VERSIONS: FeatureLevel = FeatureLevel::new(3);

/// The switches of RocketMQ's subscription groups (`broker/state/src/delivery/group_options.rs`).
pub const GROUP_OPTIONS: FeatureLevel = FeatureLevel::new(3);

/// Consumer groups that a client created are marked as such, and expire when they hold no state
/// (`broker/state/src/delivery/idle_groups.rs`).
pub const GROUP_EXPIRY: FeatureLevel = FeatureLevel::new(2);

/// The log records that another client waits for a queue lock, so that the wait outlasts elections
/// (`broker/state/src/delivery/heartbeats.rs`).
pub const CONTESTED_LOCKS: FeatureLevel = FeatureLevel::new(2);

/// A leader that supports this level checks that a copy is complete before it sends one, whatever the level of its
/// group (`broker/server/src/admin/incomplete.rs`).
pub const CHECKED_COPIES: FeatureLevel = FeatureLevel::new(2);

/// A topic of type FIFO, DELAY, TRANSACTION or PRIORITY may take delayed and half messages of RocketMQ 4 producers
/// (`broker/state/src/kernel/mixed.rs`).
pub const MIXED_TYPED_TOPICS: FeatureLevel = FeatureLevel::new(3);

/// Names of topics and consumer groups that older releases reject, those of RocketMQ's system topics included
/// (`common/types/src/names.rs`).
pub const WIDE_NAMES: FeatureLevel = FeatureLevel::new(3);

/// Messages with headers or a null body (`common/types/src/headers.rs`).
pub const HEADERS: FeatureLevel = FeatureLevel::new(3);

/// Batch records, and their spans in the ConsumeQueue index (`broker/state/src/message/batch_record.rs`).
pub const RECORD_BATCHES: FeatureLevel = FeatureLevel::new(3);

/// Compacted topics, and the relocation of retained messages (`broker/state/src/storage/relocations.rs`).
pub const COMPACTION: FeatureLevel = FeatureLevel::new(3);

/// Compacted and long-retained messages move to each replica's kept files (`broker/state/src/storage/seals.rs`).
pub const KEPT_FILES: FeatureLevel = FeatureLevel::new(4);

/// Whatever pins a nearly dead segment moves to kept files, at its offset (`broker/state/src/retention/relocation`).
pub const MOVED_PINS: FeatureLevel = FeatureLevel::new(5);

/// The state records how messages ended, and a skip ends exactly the messages that it names.
pub const MESSAGE_ENDS: FeatureLevel = FeatureLevel::new(5);

/// A subscription moves its group within a lite topic, and a group can read a whole parent
/// (`broker/state/src/delivery/lite_parents.rs`).
pub const LITE_POSITIONS: FeatureLevel = FeatureLevel::new(5);

/// Old messages leave the disks for a bucket (`broker/state/src/storage/evicted`).
pub const TIERING: FeatureLevel = FeatureLevel::new(5);

/// The options of a consumer group say where it starts (`common/types/src/group_config.rs`).
pub const GROUP_STARTS: FeatureLevel = FeatureLevel::new(5);

/// A leader reports offsets from which tools compute the true lag (`broker/leader/src/offsets/progress.rs`).
pub const PROGRESS_BY_LAG: FeatureLevel = FeatureLevel::new(5);

/// The log time can go back after a wrong clock has moved it ahead (`broker/state/src/kernel/time.rs`).
pub const TIME_REWIND: FeatureLevel = FeatureLevel::new(5);

/// The log records the [pauses](crate::pauses), so apply and a restored group know them.
pub const RECORDED_PAUSES: FeatureLevel = FeatureLevel::new(5);

/// A leader lists the subscribers of all topics in one pass (`broker/leader/src/offsets/progress.rs`).
pub const SUBSCRIBER_LISTS: FeatureLevel = FeatureLevel::new(5);

/// The snapshots in an archive share their unchanged parts (`broker/backup/src/series.rs`).
pub const SHARED_ARCHIVE_PARTS: FeatureLevel = FeatureLevel::new(5);

/// The file of a released segment may become the next segment (`raft-store/src/segment/reuse.rs`).
pub const SEGMENT_REUSE: FeatureLevel = FeatureLevel::new(3);

/// The partition catalog, partition groups and their offsets, and the deletion of messages on request
/// (`broker/state/src/directory/catalog.rs`, `broker/state/src/kafka/partition_groups`).
pub const PARTITION_CATALOG: FeatureLevel = FeatureLevel::new(3);

/// Producer ids, sequences and transactions of record batches, and ACL rules for transactional ids
/// (`broker/state/src/batches`).
pub const PRODUCERS: FeatureLevel = FeatureLevel::new(3);

/// A recovery or restore records where each queue ended (`broker/state/src/kernel/histories.rs`).
pub const HISTORIES: FeatureLevel = FeatureLevel::new(4);

/// The home group records where all logs ended at one instant (`broker/admin/src/cuts.rs`).
pub const CUTS: FeatureLevel = FeatureLevel::new(4);

/// The end of a transaction can begin the next epoch of its producer, which also outlasts a timeout
/// (`broker/state/src/kafka/coordinator.rs`).
pub const TRANSACTION_EPOCHS: FeatureLevel = FeatureLevel::new(4);

/// The home group takes its steps of a transaction in one entry (`broker/state/src/kafka/merged_steps.rs`).
pub const MERGED_TRANSACTION_STEPS: FeatureLevel = FeatureLevel::new(5);

/// `retention.bytes` takes effect when it is set, and a topic that is created by its partitions has a default retention
/// of a week (`common/types/src/topic_config.rs`).
pub const PARTITION_RETENTION: FeatureLevel = FeatureLevel::new(4);

/// The directory of broker groups, topics and operations (`broker/state/src/directory/operations.rs`).
pub const DIRECTORY: FeatureLevel = FeatureLevel::new(4);

/// The broker assigns the partitions of a Kafka consumer group
/// (`broker/state/src/kafka/partition_groups/ownership.rs`).
pub const BROKER_ASSIGNMENTS: FeatureLevel = FeatureLevel::new(4);

/// The coordinator matches the patterns of Kafka consumers, and a group stores the matches once
/// (`broker/leader/src/kafka/partition_groups/subscriptions.rs`).
pub const SHARED_MATCHES: FeatureLevel = FeatureLevel::new(5);

/// A user is changed only if it is as the caller has read it, and its secret may be SCRAM credentials
/// (`broker/admin/src/users/amendments.rs`).
pub const USER_AMENDMENTS: FeatureLevel = FeatureLevel::new(4);

/// Quota rules (`broker/state/src/access/quotas.rs`).
pub const QUOTAS: FeatureLevel = FeatureLevel::new(3);

/// Leases and acknowledgements of several consumers in one entry (`broker/state/src/command/shared_steps.rs`).
pub const SHARED_DELIVERY_ENTRIES: FeatureLevel = FeatureLevel::new(3);

/// Ends of transactions share entries too (`broker/state/src/command/shared_steps.rs`).
pub const SHARED_TRANSACTION_ENDS: FeatureLevel = FeatureLevel::new(4);

/// Sends of different connections share entries too (`broker/state/src/command/shared_steps.rs`).
pub const SHARED_SENDS: FeatureLevel = FeatureLevel::new(5);

/// A leader knows that the messages of a joined receive go to several calls (`broker/edge/src/consume/joining.rs`).
pub const JOINED_RECEIVES: FeatureLevel = FeatureLevel::new(4);

/// Followers copy the leader's samples of rates and lag (`broker/server/src/admin/history.rs`).
pub const SAMPLE_COPIES: FeatureLevel = FeatureLevel::new(3);

/// The leader can reject a dead-letter request whose delivery has ended.
pub const STALE_DEAD_LETTER_HANDLES: FeatureLevel = FeatureLevel::new(3);

/// A lease end that a consumer has set outlasts that consumer (`broker/state/src/delivery/leases.rs`).
pub const DETACHED_LEASES: FeatureLevel = FeatureLevel::new(3);

/// Ordered: a group at one level knows everything of the levels below.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// What the first release knows, which says nothing about levels.
    pub const FIRST: Self = Self(0);
    /// What this release knows.
    pub const NEWEST: Self = Self(5);

    /// As it is in the log, and as nodes tell each other.
    pub const fn new(level: u32) -> Self {
        Self(level)
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

impl std::fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
