//! The state of a broker group: what its CommitLog says, applied the same way on every replica.
//!
//! A leader proposes a [`Command`]; once a majority has it on disk, every replica applies it to its
//! [`BrokerState`], and the proposer gets the [`Answer`]. Before it proposes, the leader asks the same state
//! what to propose: those are the questions and plans, and apply judges again whatever follows from them.
//!
//! # What apply may not do
//!
//! Replicas that applied the same entries hold the same state, and [`StateDigest`] compares it. So apply
//! depends on nothing but the entry and the state that the entries before it made:
//!
//! | Not allowed | Instead |
//! |---|---|
//! | reading a clock | the leader stamps its command; log time is the greatest stamp applied so far |
//! | randomness | ids are counted, or the command brings them |
//! | the order of a hash map | `BTreeMap`, wherever an order can be seen |
//! | files, the network, waiting for anybody | checkpoints and snapshots are written by threads of their own, from a cut of the state |
//!
//! A change of what an entry does is a change for entries that were written long ago: it counts from a
//! feature level on (`ledgermq_common::features`).
//!
//! # Where to begin
//!
//! With [`command`], what can happen; then `applied`, what each command does; then [`BrokerState`] in
//! `machine`, the whole as the log and the leader see it.
//!
//! | Module | What lives there |
//! |---|---|
//! | [`command`] | what a leader proposes, and the message record inside |
//! | [`answer`] | what apply answers to the proposer |
//! | [`names`] | numbers that name topics, consumer groups, deliveries and more |
//! | `applied` | the applied state and what each command does to it |
//! | `machine` | [`BrokerState`] |
//! | `questions`, `generation_questions`, `transaction_questions`, `timer_questions`, `dead_letters`, `retries`, `offsets` | what the leader asks it |
//! | `stats` | the sizes of topics and the lag of consumer groups, for monitoring |
//! | `chunked_map`, `shared_records`, `topic_scans` | large tables that snapshots share, and scans that do not stall apply |
//! | `route_changes` | the topics whose routes changed recently, for nameservers |
//! | `access` | users with their rules, and what administrators did |
//! | `devices` | device sessions, retained messages, bindings and shares |
//! | `group_mode` | whether a consumer group consumes by leases or by offsets |
//! | `planner`, `lite` | which messages a receive is to lease |
//! | `heard` | which members and locks of consumer groups are alive, and what to propose when that changes |
//! | `retention`, `queue_sizes` | what goes, what is carried, what pins the log |
//! | `relocation` | which queues are compacted or leave their segments, and the work that does it |
//! | `kept` | the files of the messages that outlive their segments |
//! | `queue_reads`, `opened_batch` | reading a queue, and the messages of a batch record |
//! | `consume_queue` | queue offset → place in the CommitLog, for a million queues |
//! | `key_index`, `message_search` | message ids and keys → records |
//! | `subject_index` | MQTT filters → queue offsets |
//! | `timers` | delayed messages that wait for their time |
//! | `runs` | the immutable files and frozen tails that the indexes and the timers share, and their compaction |
//! | `records`, `encoded` | the state as records, for checkpoints and snapshots; what is to be said of a kind of record stands in `applied`, beside what it keeps |
//! | `checkpoint`, `meta_store`, `persistence` | the state on disk, derived, and how it comes back |
//! | `list_file`, `derived_files`, `shared_files`, `arriving` | its files: how they are written, what they are called, who shares them, how they arrive |
//! | `damage` | how a damaged file stops the state |
//! | `snapshot`, `digest` | the state as a stream, and as a number to compare |
//! | [`defects`] | broken builds that the simulation has to notice |

mod access;
pub mod answer;
mod applied;
mod arriving;
mod checkpoint;
mod chunked_map;
pub mod command;
mod consume_queue;
mod damage;
mod dead_letters;
pub mod defects;
mod derived_files;
mod digest;
mod encoded;
mod ends;
mod generation_questions;
mod group_mode;
mod heard;
mod kafka;
mod kept;
mod key_index;
mod list_file;
mod lite;
mod machine;
mod message_search;
mod meta_store;
mod mqtt;
pub mod names;
mod offsets;
mod opened_batch;
mod persistence;
mod planner;
mod questions;
mod queue_reads;
mod queue_sizes;
mod records;
mod relocation;
mod retention;
mod retries;
mod route_changes;
mod runs;
mod shared_files;
mod shared_records;
mod snapshot;
mod stats;
mod subject_index;
mod timer_questions;
mod timers;
mod topic_scans;
mod transaction_questions;

pub use access::Accessor;
pub use answer::BatchRefusal;
pub use answer::{
    Answer, BatchPartlyStored, ChangeOutcome, CommitOutcome, DeliveryOutcome, Granted, HalfAt, JoinOutcome,
    LiteSynced, LockOutcome, Placed, RecallOutcome, Refusal, Scheduled, SendBackOutcome, StoredAt,
    TransactionEnd,
};
pub use applied::QueueRange;
pub use applied::audit_log::Audited;
pub use applied::catalog::{CATALOG_TOPICS_MAX, CatalogTopic};
pub use applied::dead_letters::REDRIVE_CONSUMER_GROUP;
pub use applied::directory::{OPEN_OPERATIONS_MAX, OpenOperation};
pub use applied::ends::{Deletion, Loss};
pub use applied::generations::GENERATIONS_MAX;
pub use applied::group_admin::FORBIDDEN_TOPICS_MAX;
pub use applied::kafka::partition_groups::{
    GROUP_METADATA_BYTES_MAX, GroupHeader, GroupMember, GroupOutcome, GroupPhase, GroupRefusal,
    PARTITION_GROUP_MEMBERS_MAX,
};
pub use applied::kafka::producers::coordinator::{CoordinatorOutcome, DecidedTransaction, ProducerRejection};
pub use applied::kafka::producers::participant::ParticipantOutcome;
pub use applied::kafka::producers::queries::{
    ActiveProducer, DueTransaction, TransactionStatus, TransactionalIdView,
};
pub use applied::kafka::producers::sequences::{ProducerSequence, SequenceRefusal};
pub use applied::leases::RELEASED_CLIENT_INVISIBLE_MS;
pub use applied::members::{JoinedMember, QueueLock};
pub use applied::mqtt::{DeviceAnswer, DeviceSession, Retained};
pub use applied::offsets::OffsetState;
pub use applied::progress::Lease;
pub use applied::quotas::StoredQuotas;
pub use applied::removal::Removal;
pub use applied::timers::FIRED_PER_ENTRY_MAX;
pub use applied::topic_config::KV_CONFIG_BYTES_MAX;
pub use applied::transaction_conflicts::{ConflictListing, Resolution, TransactionConflict};
pub use command::Addresses;
pub use command::{
    AckEntry, AckMessages, AppendDelayed, Backoff, ChangeInvisible, Command, CommandError, CommitOffset,
    ConsumerGroupSettings, CreateConsumerGroup, CreateTopic, DeadLetter, DeadLetterReason, DeadLetterRecord,
    DeleteConsumerGroup, DeleteTopic, ExtendLeases, FireTimers, LeaseExtension, LeaseMessages, LeasePart,
    Letter, MessageProperties, MessageRecordError, NewMessage, RecallTimer, Record, RedriveDeadLetters,
    RedrivenLetter, ReleaseClient, ResetProgress, StoredMessage, ToRecord, TopicSettings,
    UpdateConsumerGroup, UpdateTopic, encode_append, encode_delayed, encoded_append_bytes,
    encoded_delayed_bytes, tag_code,
};
pub use command::{AdvanceRemoval, RemovalStage};
pub use command::{AppendBatches, BATCH_RECORD_BYTES_MAX, BatchRecord, BatchSource, RelocateQueue};
pub use command::{
    AppendInOrder, AppendLite, CarriedRecord, CarryRecords, CloseGeneration, DrainGeneration, ExpireLite,
    ExpireMessages, ExpiryCause, GroupAttributes, HandOverSends, HoldMessageGroups, LiteAction, LiteStart,
    OpenGeneration, Owed, PRIORITY_FACTOR_MAX, PrepareGeneration, ReleaseLog, SetFilters, SetGroupAttributes,
    SetLiteTopic, SetTopicRetention, SyncLite, TopicRetention, encode_append_in_order, encode_carried,
    encode_lite, encoded_append_in_order_bytes, encoded_lite_bytes,
};
pub use command::{
    AssignPartitions, CommitPartitionOffsets, DeletePartitionGroup, DeletePartitionOffsets,
    ExpireGroupMembers, ExpirePartitionGroups, JoinPartitionGroup, LeavePartitionGroup, MemberProfile,
    MemberRef, Opaque, PartitionOffset, RequestId, TimeOutRebalance,
};
pub use command::{
    AssignmentBasis, Ownership, ReconcileMember, ReturnToClassic, TopicPartition, TopicSelection,
};
pub use command::{BatchTopic, StoreBatch, encode_batch, encoded_batch_bytes};
pub use command::{
    BindTopic, ChangeSubscriptions, CloseShare, Connecting, ConnectionEnd, DeleteRetained, DisconnectDevices,
    EndDeviceSession, ExpireDevices, KeepForSessions, LimitSessions, OpenShare, PublishedItem, Publishing,
    ReportProgress, SessionReport, SettleStreams, UnbindTopic, Wills, records_bytes,
};
pub use command::{CarryRetry, CopyRecord, Seal, SealQueues};
pub use command::{CatalogChange, CatalogEntry, ChangeCatalog, CreateConfiguredTopic, TopicPart, TopicPlan};
pub use command::{ChangeAccess, ChangeQuota, ChangeRole, Deed, NoteDeed};
pub use command::{ClearConsumerGroup, ForbidTopic};
pub use command::{ConfigureTopic, SetKvConfig, SetRevokedPerm};
pub use command::{
    CountTransactionChecks, DecisionSource, EndTransaction, LeaseInOrder, NewHalf, OrderedMessage,
    OrderedPart, ParkTransactions, RaiseFeatureLevel, TransactionCheck, encode_halves, encoded_halves_bytes,
};
pub use command::{DeliverySteps, SharedSteps, encode_steps};
pub use command::{ExpireConsumerGroups, RequiredLevel};
pub use command::{GroupOptions, SetGroupOptions, SetOffset};
pub use command::{HalfRecord, RecordTransactionConflict, TransactionRef};
pub use command::{
    JoinGroup, LeaveGroup, LockQueues, LockWish, Member, MemberTooLong, SendBack, SetGroupMode,
    SetMixedTopic, SetPops, TakeRetries, TakenRetry, TopicSubscription, UnlockQueues, UnlockedQueue,
};
pub use command::{JoinTopic, Roster, RosterNode};
pub use command::{RecordPauses, RewindTime, SkipMessages};
pub use consume_queue::{InBatch, IndexEntry, Span, SpanContent, SpanMarker};
pub use dead_letters::{DeliveryState, EndedDelivery};
pub use digest::StateDigest;
pub use ends::FormerPlace;
pub use generation_questions::{DrainCandidate, Draining, EndedView, Growth, HoldCandidate, PlacementView};
pub use group_mode::ModePlan;
pub use heard::LockPlan;
pub use kafka::{BrokerAssignment, FetchedOffset, MemberView, PartitionGroupView, TopicOffsets};
pub use kept::KeptFiles;
pub use kept::copy::sections_of_copy;
pub use kept::file::{KeptError, is_kept};
pub use kept::origins::Origins;
pub use kept::store::KeptStore;
pub use key_index::SearchKey;
pub use lite::{LitePlan, LiteReader, LiteReceive, LiteTopicView, TakenLite};
pub use machine::{
    ApplyObserver, BrokerState, CHECKPOINT_BYTES, CheckpointError, CheckpointMode, NobodyWaits,
    OpenStateError, StateConfig,
};
pub use message_search::{FoundRecord, RecordAt};
pub use mqtt::DeviceStats;
pub use names::CatalogId;
pub use names::{
    AttemptHash, BodyEncoding, ClientHash, ConsumerGroupId, Decision, DeliveryEpoch, Generation, GroupMode,
    MessageIdHash, MessageType, OrderKey, Permission, ResetId, TopicId,
};
pub use opened_batch::{OpenedBatch, PlaceId};
pub use planner::{
    HOLES_OF_QUEUE_MAX, LeasePlan, LeftPlaces, OthersWant, PLAN_SCAN_ENTRIES_MAX, PLAN_SKIPPED_ENTRIES_MIN,
    PlannedMessage, QueueChoice, ReceiveRequest, TagFilter,
};
pub use planner::{ORDER_SCAN_ENTRIES_MAX, OrderOf, OrderedPlan, PlannedInOrder};
pub use questions::{
    ConsumerGroupView, HandleRefusal, HandleTarget, Lag, RenewableLease, RepeatedDelivery, TopicView,
};
pub use queue_reads::{Isolation, QueueBounds, QueueRead, Visibility};
pub use queue_sizes::QueueSizes;
pub use relocation::{
    Mobility, Occupant, Planning, QueuePart, RelocationError, RelocationLimits, RelocationStep, Relocator,
    SealError, SealLimits, SealStep, Sealer,
};
pub use retention::{CarryPlan, LogPins, Pinned, RetentionView};
pub use retries::{FailedMessage, LeftRetries, NotSentBack};
pub use route_changes::RouteVersion;
pub use stats::QueueLag;
pub use subject_index::{Candidates, IndexedMessage, SubjectIndex};
pub use transaction_questions::{OpenTransaction, TransactionQuery, TransactionState};

pub use timer_questions::{PendingTimer, TimerState};

/// What this crate logs has the name that it had inside the broker's crate: filters of operators name it.
pub(crate) const LOG_TARGET: &str = "ledgermq_broker::state";

#[cfg(test)]
mod tests;
