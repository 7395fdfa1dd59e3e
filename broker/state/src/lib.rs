//! The state of a broker group: what its CommitLog says, applied the same way on every replica.
//!
//! A leader proposes a [`Command`]; once a majority has it on disk, every replica applies it to its
//! [`BrokerState`], and the proposer gets the [`Answer`]. Before it proposes, the leader asks the same state
//! what to propose: those are the queries and plans, and apply validates again whatever follows from them.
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
//! | files, the network, waiting for anybody | other threads write checkpoints and snapshots, from a copy of the state |
//!
//! A change of what an entry does is a change for entries that were written long ago: it counts from a
//! feature level on (`ledgermq_common::features`).
//!
//! # Layers
//!
//! A module imports only those of earlier rows.
//!
//! | Module | Contents |
//! |---|---|
//! | [`names`], [`defects`] | ids of topics, consumer groups and deliveries; the bugs that the simulation must detect |
//! | `encoding` | how values are encoded, and the tables of command numbers and record keys |
//! | `index` | the ConsumeQueue index, the subject index, and the immutable files of all indexes |
//! | `message` | the records in which the log stores messages |
//! | `kernel` | topics, queues, consumer groups, deduplication, log time and references into the log |
//! | `routing` | which sends this broker group accepts: generations, handovers, removal |
//! | `access` | users, roles, quotas and the audit log |
//! | `transactions` | half messages, their outcomes and conflicts |
//! | `timers` | delayed messages and waiting retries |
//! | `batches` | batch records, producer sequences and aborted ranges |
//! | `directory` | the cluster's topics and broker groups, and the operations that change them |
//! | `storage` | whether a message is in the log or in a kept file; reads and searches |
//! | `kafka` | Kafka's consumer groups and transaction coordinator |
//! | `delivery` | leases, offsets, members, dead letters and the plans of receives |
//! | `mqtt` | sessions, retained messages, bindings and shares |
//! | `retention` | plans of expiry, compaction and relocation |
//! | [`command`], [`answer`], `proposal` | all commands, their results, and a command with the type of its result |
//! | `machine` | [`BrokerState`]: dispatch, the events that concern every feature, checkpoints and snapshots |
//!
//! The modules from `routing` to `retention` are *features*. Each has its commands, a struct with private fields, and
//! two kinds of methods:
//!
//! - Apply is a method of that struct. It takes the kernel and the lower features that it needs as arguments.
//! - A query is a method of `State<S>`, which holds the lock. Its bound, such as `S: HasDelivery`, names the features
//!   that it may read. [`BrokerState`] is the state with all features, so it has all queries.

#![expect(private_bounds, reason = "only this crate assembles a state")]

mod access;
pub mod answer;
mod batches;
pub mod command;
pub mod defects;
mod delivery;
mod directory;
mod encoding;
mod index;
mod kafka;
mod kernel;
mod log_target;
mod machine;
mod message;
mod mqtt;
pub mod names;
mod proposal;
mod retention;
mod routing;
mod storage;
mod timers;
mod transactions;

pub use access::audit_log::Audited;
pub use access::queries::Principal;
pub use access::quotas::StoredQuotas;
pub use answer::{
    Answer, BatchPartlyStored, BatchRefusal, ChangeOutcome, CommitOutcome, ConsumerGroupResult, DeadLettered,
    DeliveryOutcome, Expired, Fired, Granted, HalfAt, JoinOutcome, LiteSynced, LockOutcome, Placed,
    RecallOutcome, Refusal, Scheduled, SendBackOutcome, StoredAt, TopicResult, TransactionEnd,
};
pub use batches::participant::ParticipantOutcome;
pub use batches::queries::ActiveProducer;
pub use batches::sequences::{ProducerSequence, SequenceRefusal};
pub use command::{
    AckEntry, AckMessages, Addresses, AdvanceRemoval, AppendBatches, AppendDelayed, AppendInOrder,
    AppendLite, AssignPartitions, AssignmentBasis, AuditedAction, BATCH_RECORD_BYTES_MAX, Backoff,
    BatchRecord, BatchSource, BatchTopic, BindTopic, CarriedRecord, CarryRecords, CarryRetry, CatalogChange,
    CatalogEntry, ChangeAccess, ChangeCatalog, ChangeInvisible, ChangeQuota, ChangeRole, ChangeSubscriptions,
    ClearConsumerGroup, CloseGeneration, CloseShare, Command, CommandError, CommitOffset,
    CommitPartitionOffsets, ConfigureTopic, Connecting, ConnectionEnd, ConsumerGroupSettings, CopyRecord,
    CountTransactionChecks, CreateConfiguredTopic, CreateConsumerGroup, CreateTopic, DeadLetter,
    DeadLetterReason, DeadLetterRecord, DecisionSource, DeleteConsumerGroup, DeletePartitionGroup,
    DeletePartitionOffsets, DeleteRetained, DeleteTopic, DeliverySteps, DisconnectDevices, DrainGeneration,
    EndDeviceSession, EndTransaction, ExpireConsumerGroups, ExpireDevices, ExpireGroupMembers, ExpireLite,
    ExpireMessages, ExpirePartitionGroups, ExpiryCause, ExtendLeases, FireTimers, ForbidTopic,
    GroupAttributes, GroupOptions, HalfRecord, HandOverSends, Hidden, HoldMessageGroups, JoinGroup,
    JoinPartitionGroup, JoinTopic, KeepForSessions, LeaseExtension, LeaseInOrder, LeaseMessages, LeasePart,
    LeaveGroup, LeavePartitionGroup, Letter, LimitSessions, LiteAction, LiteStart, LockQueues, LockWish,
    Member, MemberProfile, MemberRef, MemberTooLong, MessageProperties, MessageRecordError, NewHalf,
    NewMessage, NoteDeed, Opaque, OpenGeneration, OpenShare, OrderedMessage, OrderedPart, Owed, Ownership,
    PRIORITY_FACTOR_MAX, ParkTransactions, PartitionOffset, PrepareGeneration, PublishedItem, Publishing,
    RaiseFeatureLevel, ReadLiteParent, RecallTimer, ReconcileMember, Record, RecordPauses,
    RecordTransactionConflict, RedriveDeadLetters, RedrivenLetter, ReleaseClient, ReleaseLog, RelocateQueue,
    RemovalStage, ReportProgress, RequestId, RequiredLevel, ResetProgress, ReturnToClassic, RewindTime,
    Roster, RosterNode, Seal, SealQueues, SendBack, SendSteps, SessionReport, SetFilters, SetGroupAttributes,
    SetGroupMode, SetGroupOptions, SetKvConfig, SetLiteTopic, SetMixedTopic, SetOffset, SetPops,
    SetRevokedPerm, SetTopicRetention, SettleStreams, SharedSteps, SkipMessages, StoreBatch, StoredMessage,
    SyncLite, TakeRetries, TakenRetry, TimeOutRebalance, ToRecord, TopicPart, TopicPartition, TopicPlan,
    TopicRetention, TopicSelection, TopicSettings, TopicSubscription, TransactionCheck, TransactionRef,
    UnbindTopic, UnlockQueues, UnlockedQueue, UpdateConsumerGroup, UpdateTopic, Wills, encode_append,
    encode_append_in_order, encode_batch, encode_carried, encode_delayed, encode_halves, encode_lite,
    encode_steps, encoded_append_bytes, encoded_append_in_order_bytes, encoded_batch_bytes,
    encoded_delayed_bytes, encoded_halves_bytes, encoded_lite_bytes, records_bytes, tag_code,
};
pub use delivery::dead_letters::REDRIVE_CONSUMER_GROUP;
pub use delivery::ends::{Deletion, Loss};
pub use delivery::group_admin::FORBIDDEN_TOPICS_MAX;
pub use delivery::heartbeats::LockPlan;
pub use delivery::leases::RELEASED_CLIENT_INVISIBLE_MS;
pub use delivery::members::{JoinedMember, QueueLock};
pub use delivery::offsets::OffsetState;
pub use delivery::planner::left::{HOLES_OF_QUEUE_MAX, LeftPlaces, OthersWant};
pub use delivery::planner::memory::FilterMemory;
pub use delivery::planner::order::{ORDER_SCAN_ENTRIES_MAX, OrderOf, OrderedPlan, PlannedInOrder};
pub use delivery::planner::{
    LeasePlan, PLAN_SCAN_ENTRIES_MAX, PLAN_SKIPPED_ENTRIES_MIN, PlannedMessage, QueueChoice, ReceiveRequest,
    TagFilter,
};
pub use delivery::progress::Lease;
pub use delivery::queries::dead_letters::{DeliveryState, EndedDelivery};
pub use delivery::queries::drains::{DrainCandidate, Draining, HoldCandidate};
pub use delivery::queries::ends::FormerPlace;
pub use delivery::queries::lag::{Lag, QueueLag};
pub use delivery::queries::leases::{HandleRefusal, HandleTarget, RenewableLease, RepeatedDelivery};
pub use delivery::queries::lite::{LitePlan, LiteReader, LiteReceive, LiteTopicView, LiteVerdict, TakenLite};
pub use delivery::queries::mode::ModePlan;
pub use delivery::queries::retries::{FailedMessage, LeftRetries, NotSentBack};
pub use directory::catalog::{CATALOG_TOPICS_MAX, CatalogTopic};
pub use directory::operations::{OPEN_OPERATIONS_MAX, OpenOperation};
pub use directory::topic_views::TopicView;
pub use index::consume_queue::span::{InBatch, IndexEntry, Span, SpanContent, SpanMarker};
pub use index::subject_index::{Candidates, IndexedMessage, SubjectIndex};
pub use kafka::coordinator::{CoordinatorOutcome, DecidedTransaction, ProducerRejection};
pub use kafka::partition_groups::queries::{
    BrokerAssignment, FetchedOffset, MemberView, PartitionGroupView, TopicOffsets,
};
pub use kafka::partition_groups::{
    GROUP_METADATA_BYTES_MAX, GroupHeader, GroupMember, GroupOutcome, GroupPhase, GroupRefusal,
    PARTITION_GROUP_MEMBERS_MAX,
};
pub use kafka::transaction_queries::{DueTransaction, TransactionStatus, TransactionalIdView};
pub use kernel::effects::{ApplyObserver, NobodyWaits};
pub use kernel::key_index::SearchKey;
pub use kernel::queries::{ConsumerGroupView, RetentionView};
pub use kernel::refusal::GENERATIONS_MAX;
pub use kernel::route_changes::RouteVersion;
pub use kernel::topic_config::KV_CONFIG_BYTES_MAX;
pub use kernel::topics::QueueRange;
pub use machine::digest::StateDigest;
pub use machine::needed_objects::NeededObjects;
pub use machine::{
    BrokerState, CHECKPOINT_BYTES, CheckpointError, CheckpointMode, OpenStateError, StateConfig,
};
pub use message::address::{is_evicted, is_kept};
pub use mqtt::queries::DeviceStats;
pub use mqtt::results::{BindOutcome, ConnectOutcome, PublishOutcome, SubscribeOutcome};
pub use mqtt::retained::Retained;
pub use mqtt::sessions::DeviceSession;
pub use names::{
    AttemptHash, BodyEncoding, CatalogId, ClientHash, ConsumerGroupId, Decision, DeliveryEpoch, Generation,
    GroupMode, MessageIdHash, MessageType, OrderKey, Permission, ResetId, TopicId,
};
pub use proposal::{Proposal, ResultOf, Typed};
pub use retention::plans::{CarryPlan, LogPins, Pinned};
pub use retention::queue_sizes::QueueSizes;
pub use retention::relocation::evacuation::{Mobility, Occupant, QueuePart};
pub use retention::relocation::eviction::{EvictionPlanning, Evictor, PackedObject};
pub use retention::relocation::plan::Planning;
pub use retention::relocation::relocator::{RelocationStep, Relocator};
pub use retention::relocation::sealer::{SealError, SealLimits, SealStep, Sealer};
pub use retention::relocation::{RelocationError, RelocationLimits};
pub use routing::queries::{EndedView, Growth, PlacementView};
pub use routing::removal::Removal;
pub use storage::evicted::object::{EvictedObject, Location, ObjectRef, ObjectStatus};
pub use storage::evicted::reads::{EvictedAmount, EvictedObjects, ObjectCache, is_pending};
pub use storage::evicted::returning::Returning;
pub use storage::evicted::search::{SectionBatch, UNPAGED_SECTIONS_MAX};
pub use storage::kept::KeptFiles;
pub use storage::kept::copy::sections_of_copy;
pub use storage::kept::file::KeptError;
pub use storage::kept::origins::Origins;
pub use storage::kept::store::KeptStore;
pub use storage::opened_batch::{OpenedBatch, PlaceId};
pub use storage::reads::{Isolation, QueueBounds, QueueRead, Visibility};
pub use storage::search::{FoundRecord, RecordAt, SearchScope};
pub use timers::delayed::FIRED_PER_ENTRY_MAX;
pub use timers::queries::{PendingTimer, TimerState};
pub use transactions::conflicts::{ConflictListing, Resolution, TransactionConflict};
pub use transactions::queries::{OpenTransaction, TransactionQuery, TransactionState};

#[cfg(test)]
mod tests;
