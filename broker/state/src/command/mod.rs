//! Commands: what a leader proposes and every replica applies.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 1 | kind, see [`Kind`] |
//! | 2 | 2 | flags, 0 |
//! | 4 | 8 | the leader's clock when it proposed, Unix ms |
//! | 12 | … | by kind, drawn beside each kind |
//!
//! All numbers are little endian. Text is a two-byte length and UTF-8. A list is a four-byte count
//! and its items.
//!
//! | Failure | Consequence |
//! |---|---|
//! | unknown version or kind | this release is older than the one that proposed it: applying stops in front of the entry, the process ends and says so, and so does every later one; the log stays as it is |
//! | bytes that do not fit their kind | refused by every replica alike ([`Refusal::Malformed`](super::Refusal)) |
//!
//! Persisted numbers (version, kinds, enum values) never change their meaning.

mod access;
mod append;
mod audit_log;
mod batch;
mod catalog;
mod dead_letter;
mod delivery;
mod delivery_steps;
mod directory;
mod feature_level;
pub(crate) mod fields;
mod filters;
mod fingerprint;
mod generation;
mod group_admin;
mod group_options;
mod history;
mod kafka;
mod lite;
mod member;
mod message;
mod mixed;
mod mode;
mod mqtt;
mod naming;
mod offset;
mod order;
pub(crate) mod properties;
mod quota;
mod record_batch;
mod relocation;
mod removal;
mod retention;
mod roster;
mod seal;
mod send_back;
mod time;
mod timer;
mod topic_config;
mod transaction;
mod transaction_conflict;
pub(crate) mod wire;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, Newer, features};

pub use access::{ChangeAccess, ChangeRole, Deed, NoteDeed};
pub use append::{AppendMessages, AppendedMessage, encode_append, encoded_append_bytes};
pub use audit_log::{AppendAudit, AuditHead, encode_append_audit};
pub use batch::{BatchTopic, StoreBatch, encode_batch, encoded_batch_bytes};
pub use catalog::{CatalogChange, CatalogEntry, ChangeCatalog, CreateConfiguredTopic, TopicPart, TopicPlan};
pub use dead_letter::{
    DeadLetter, DeadLetterReason, DeadLetterRecord, Letter, RedriveDeadLetters, RedrivenLetter,
};
pub use delivery::{
    AckEntry, AckMessages, ChangeInvisible, ExtendLeases, LeaseExtension, LeaseMessages, LeasePart,
    ReleaseClient,
};
pub use delivery_steps::{DeliverySteps, SharedSteps, encode_steps};
pub use directory::{
    BeginOperation, CompleteOperation, Fence, GroupList, GroupRecord, OperationStep, Subject,
};
pub use feature_level::RaiseFeatureLevel;
pub use filters::SetFilters;
pub use fingerprint::Fingerprint;
pub use generation::{
    AppendInOrder, CloseGeneration, DrainGeneration, HandOverSends, HoldMessageGroups, JoinTopic,
    OpenGeneration, PrepareGeneration, encode_append_in_order, encoded_append_in_order_bytes,
};
pub use group_admin::{ClearConsumerGroup, ForbidTopic};
pub use group_options::{GroupOptions, SetGroupOptions};
pub use history::{BeginHistory, FollowHistory, RecordCut};
pub use kafka::assignments::{
    AssignmentBasis, Ownership, ReconcileMember, ReturnToClassic, TopicPartition, TopicSelection,
};
pub use kafka::partition_groups::{
    AssignPartitions, CommitPartitionOffsets, DeletePartitionGroup, DeletePartitionOffsets,
    ExpireGroupMembers, ExpirePartitionGroups, JoinPartitionGroup, LeavePartitionGroup, MemberProfile,
    MemberRef, Opaque, PartitionOffset, RequestId, TimeOutRebalance,
};
pub use kafka::producers::{
    AddTransactionOffsets, BeginTransaction, DecideTransaction, ExtendTransaction, InitProducer, Marker,
    ProducerEpoch, TransactionSerial,
};
pub use ledgermq_common::message::MessageProperties;
pub use lite::{
    AppendLite, ExpireLite, GroupAttributes, LiteAction, LiteStart, PRIORITY_FACTOR_MAX, SetGroupAttributes,
    SetLiteTopic, SyncLite, encode_lite, encoded_lite_bytes,
};
pub use member::{
    JoinGroup, LeaveGroup, LockQueues, LockWish, Member, MemberTooLong, TopicSubscription, UnlockQueues,
    UnlockedQueue,
};
pub use message::{Addresses, MessageRecordError, NewMessage, Record, StoredMessage, ToRecord, tag_code};
pub use mixed::SetMixedTopic;
pub use mode::{SetGroupMode, SetPops};
pub use mqtt::{
    BindTopic, ChangeSubscriptions, CloseShare, ConnectDevice, Connecting, ConnectionEnd, DeleteRetained,
    DisconnectDevices, EndDeviceSession, ExpireDevices, KeepForSessions, LimitSessions, OpenShare,
    PublishFromDevice, PublishWills, PublishedItem, Publishing, ReportProgress, SessionReport, SettleStreams,
    UnbindTopic, Wills, WithRecords, records_bytes,
};
pub use naming::{
    Backoff, ConsumerGroupSettings, CreateConsumerGroup, CreateTopic, DeleteConsumerGroup, DeleteTopic,
    ExpireConsumerGroups, TopicSettings, UpdateConsumerGroup, UpdateTopic,
};
pub use offset::{CommitOffset, ResetProgress, SetOffset, SkipMessages};
pub use order::{LeaseInOrder, OrderedMessage, OrderedPart};
pub use quota::ChangeQuota;
pub use record_batch::{AppendBatches, BATCH_RECORD_BYTES_MAX, BatchRecord, BatchSource};
pub(crate) use relocation::PART_BYTES;
pub use relocation::{RelocateQueue, Relocated, RelocatedPart};
pub use removal::{AdvanceRemoval, RemovalStage};
pub use retention::{
    CarriedRecord, CarryRecords, ExpireMessages, ExpiryCause, Owed, ReleaseLog, SetTopicRetention,
    TopicRetention, encode_carried,
};
pub use roster::{Roster, RosterNode};
pub use seal::{CopyRecord, Seal, SealQueues};
pub(crate) use send_back::{CARRIED_REFERENCE_AT, REFERENCE_AT};
pub use send_back::{CarryRetry, SendBack, TakeRetries, TakenRetry};
pub use time::{RecordPauses, RewindTime};
pub use timer::{AppendDelayed, FireTimers, RecallTimer, encode_delayed, encoded_delayed_bytes};
pub use topic_config::{ConfigureTopic, SetKvConfig, SetRevokedPerm};
pub use transaction::{
    AppendHalves, AppendedHalf, CountTransactionChecks, DecisionSource, EndTransaction, NewHalf,
    ParkTransactions, TransactionCheck, encode_halves, encoded_halves_bytes,
};
pub use transaction_conflict::{HalfRecord, RecordTransactionConflict, TransactionRef};
use wire::FieldReader;
pub use wire::MalformedField;

use crate::encoded::Encoded;

const VERSION: u8 = 1;
const KIND_AT: usize = 1;
const HEADER_BYTES: usize = 12;

/// What follows the header.
trait Body: Sized {
    fn put(&self, out: &mut BytesMut);
    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError>;
}

impl<T: Encoded> Body for T {
    fn put(&self, out: &mut BytesMut) {
        Encoded::put(self, out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        Ok(Encoded::read(reader, "body")?)
    }
}

macro_rules! commands {
    ($($number:literal $kind:ident($body:ident) since $feature:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        enum Kind {
            $($kind = $number,)*
        }

        impl Kind {
            fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$kind),)*
                    _ => None,
                }
            }

            fn required_level(self) -> RequiredLevel {
                match self {
                    $(Self::$kind => RequiredLevel { command: stringify!($kind), level: features::$feature },)*
                }
            }
        }

        #[derive(Debug, Clone, PartialEq)]
        pub enum Command {
            $($kind($body),)*
        }

        impl Command {
            fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)*
                }
            }

            fn put_body(&self, out: &mut BytesMut) {
                match self {
                    $(Self::$kind(body) => Body::put(body, out),)*
                }
            }

            fn read_body(kind: Kind, reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
                match kind {
                    $(Kind::$kind => Body::read(reader).map(Self::$kind),)*
                }
            }
        }
    };
}

// The numbers are in the log and never change. `since` names the constant of `ledgermq_common::features` that
// introduced the command; any unused number may be taken.
commands! {
    1 AppendMessages(AppendMessages) since BASE,
    2 CreateTopic(CreateTopic) since BASE,
    3 UpdateTopic(UpdateTopic) since BASE,
    4 DeleteTopic(DeleteTopic) since BASE,
    5 CreateConsumerGroup(CreateConsumerGroup) since BASE,
    6 UpdateConsumerGroup(UpdateConsumerGroup) since BASE,
    7 DeleteConsumerGroup(DeleteConsumerGroup) since BASE,
    8 LeaseMessages(LeaseMessages) since BASE,
    9 AckMessages(AckMessages) since BASE,
    10 ChangeInvisible(ChangeInvisible) since BASE,
    11 ExtendLeases(ExtendLeases) since BASE,
    12 ReleaseClient(ReleaseClient) since BASE,
    13 DetachLease(ChangeInvisible) since DETACHED_LEASES,
    220 DeliverySteps(DeliverySteps) since SHARED_DELIVERY_ENTRIES,
    221 SharedSteps(SharedSteps) since SHARED_TRANSACTION_ENDS,
    20 AppendHalves(AppendHalves) since BASE,
    21 EndTransaction(EndTransaction) since BASE,
    22 CountTransactionChecks(CountTransactionChecks) since BASE,
    23 ParkTransactions(ParkTransactions) since BASE,
    175 RecordTransactionConflict(RecordTransactionConflict) since TRANSACTION_CONFLICTS,
    176 PublishRolledBack(TransactionRef) since TRANSACTION_CONFLICTS,
    177 DismissTransactionConflict(TransactionRef) since TRANSACTION_CONFLICTS,
    178 ResumeTransactionChecks(TransactionRef) since TRANSACTION_CONFLICTS,
    24 LeaseInOrder(LeaseInOrder) since BASE,
    40 DeadLetter(DeadLetter) since BASE,
    41 RedriveDeadLetters(RedriveDeadLetters) since BASE,
    42 AppendDelayed(AppendDelayed) since BASE,
    43 FireTimers(FireTimers) since BASE,
    44 RecallTimer(RecallTimer) since BASE,
    45 CommitOffset(CommitOffset) since BASE,
    46 ResetProgress(ResetProgress) since BASE,
    165 SetOffset(SetOffset) since OFFSET_VERSIONS,
    250 SkipMessages(SkipMessages) since MESSAGE_ENDS,
    166 SetGroupOptions(SetGroupOptions) since GROUP_OPTIONS,
    70 ExpireMessages(ExpireMessages) since BASE,
    71 SetTopicRetention(SetTopicRetention) since BASE,
    72 CarryRecords(CarryRecords) since BASE,
    73 ReleaseLog(ReleaseLog) since BASE,
    60 AppendLite(AppendLite) since BASE,
    61 SetGroupAttributes(SetGroupAttributes) since BASE,
    62 SyncLite(SyncLite) since BASE,
    63 ExpireLite(ExpireLite) since BASE,
    64 SetLiteTopic(SetLiteTopic) since BASE,
    65 SuspendDelivery(ChangeInvisible) since BASE,
    50 PrepareGeneration(PrepareGeneration) since BASE,
    51 CloseGeneration(CloseGeneration) since BASE,
    52 OpenGeneration(OpenGeneration) since BASE,
    53 DrainGeneration(DrainGeneration) since BASE,
    54 AppendInOrder(AppendInOrder) since BASE,
    55 HoldMessageGroups(HoldMessageGroups) since HELD_MESSAGE_GROUPS,
    56 HandOverSends(HandOverSends) since SEND_HANDOVERS,
    57 AdvanceRemoval(AdvanceRemoval) since DIRECTORY,
    90 StoreBatch(StoreBatch) since BASE,
    211 AppendBatches(AppendBatches) since RECORD_BATCHES,
    212 RelocateQueue(RelocateQueue) since COMPACTION,
    213 SealQueues(SealQueues) since KEPT_FILES,
    214 CopyRecord(CopyRecord) since KEPT_FILES,
    215 CarryRetry(CarryRetry) since MOVED_PINS,
    80 SetFilters(SetFilters) since BASE,
    100 RaiseFeatureLevel(RaiseFeatureLevel) since BASE,
    110 JoinGroup(JoinGroup) since GROUP_COORDINATOR,
    111 LeaveGroup(LeaveGroup) since GROUP_COORDINATOR,
    112 LockQueues(LockQueues) since GROUP_COORDINATOR,
    113 UnlockQueues(UnlockQueues) since GROUP_COORDINATOR,
    114 SetGroupMode(SetGroupMode) since GROUP_COORDINATOR,
    115 SendBack(SendBack) since RETRY_TOPICS,
    116 TakeRetries(TakeRetries) since RETRY_TOPICS,
    117 CreateMixedTopic(CreateTopic) since MIXED_TOPICS,
    118 SetMixedTopic(SetMixedTopic) since MIXED_TOPICS,
    119 SetPops(SetPops) since GROUP_COORDINATOR,
    238 InitProducer(InitProducer) since PRODUCERS,
    239 ExtendTransaction(ExtendTransaction) since PRODUCERS,
    240 AddTransactionOffsets(AddTransactionOffsets) since PRODUCERS,
    241 DecideTransaction(DecideTransaction) since PRODUCERS,
    242 TimeOutTransaction(TransactionSerial) since PRODUCERS,
    243 CompleteTransaction(TransactionSerial) since PRODUCERS,
    244 BeginTransaction(BeginTransaction) since PRODUCERS,
    245 WriteMarkers(Marker) since PRODUCERS,
    246 EndEpoch(DecideTransaction) since TRANSACTION_EPOCHS,
    247 BeginHistory(BeginHistory) since HISTORIES,
    248 FollowHistory(FollowHistory) since HISTORIES,
    249 RecordCut(RecordCut) since CUTS,
    251 RewindTime(RewindTime) since TIME_REWIND,
    252 RecordPauses(RecordPauses) since RECORDED_PAUSES,
    180 ConfigureTopic(ConfigureTopic) since TOPIC_CONFIG,
    181 SetRevokedPerm(SetRevokedPerm) since TOPIC_CONFIG,
    182 SetKvConfig(SetKvConfig) since TOPIC_CONFIG,
    226 ChangeCatalog(ChangeCatalog) since PARTITION_CATALOG,
    227 CreateConfiguredTopic(CreateConfiguredTopic) since PARTITION_CATALOG,
    228 JoinPartitionGroup(JoinPartitionGroup) since PARTITION_CATALOG,
    229 AssignPartitions(AssignPartitions) since PARTITION_CATALOG,
    230 LeavePartitionGroup(LeavePartitionGroup) since PARTITION_CATALOG,
    231 ExpireGroupMembers(ExpireGroupMembers) since PARTITION_CATALOG,
    232 TimeOutRebalance(TimeOutRebalance) since PARTITION_CATALOG,
    233 CommitPartitionOffsets(CommitPartitionOffsets) since PARTITION_CATALOG,
    234 DeletePartitionGroup(DeletePartitionGroup) since PARTITION_CATALOG,
    235 DeletePartitionOffsets(DeletePartitionOffsets) since PARTITION_CATALOG,
    236 ExpirePartitionGroups(ExpirePartitionGroups) since PARTITION_CATALOG,
    223 ReconcileMember(ReconcileMember) since BROKER_ASSIGNMENTS,
    224 ReturnToClassic(ReturnToClassic) since BROKER_ASSIGNMENTS,
    183 ConnectDevice(ConnectDevice) since DEVICE_SESSIONS,
    184 PublishFromDevice(PublishFromDevice) since DEVICE_SESSIONS,
    185 ChangeSubscriptions(ChangeSubscriptions) since DEVICE_SESSIONS,
    186 ReportProgress(ReportProgress) since DEVICE_SESSIONS,
    187 DisconnectDevices(DisconnectDevices) since DEVICE_SESSIONS,
    188 PublishWills(PublishWills) since DEVICE_SESSIONS,
    189 ExpireDevices(ExpireDevices) since DEVICE_SESSIONS,
    190 BindTopic(BindTopic) since DEVICE_SESSIONS,
    191 UnbindTopic(UnbindTopic) since DEVICE_SESSIONS,
    192 EndDeviceSession(EndDeviceSession) since DEVICE_SESSIONS,
    193 DeleteRetained(DeleteRetained) since DEVICE_SESSIONS,
    194 OpenShare(OpenShare) since DEVICE_SESSIONS,
    195 CloseShare(CloseShare) since DEVICE_SESSIONS,
    196 SettleStreams(SettleStreams) since DEVICE_BACKLOGS,
    197 KeepForSessions(KeepForSessions) since DEVICE_BACKLOGS,
    198 LimitSessions(LimitSessions) since SESSION_MEMORY,
    130 ChangeAccess(ChangeAccess) since ACCESS,
    131 NoteDeed(NoteDeed) since ACCESS,
    132 AppendAudit(AppendAudit) since AUDIT_LOG,
    133 ChangeRole(ChangeRole) since ROLES,
    140 SetRoster(Roster) since ROSTERS,
    141 JoinTopic(JoinTopic) since ROSTERS,
    150 AutoCreateConsumerGroup(CreateConsumerGroup) since GROUP_EXPIRY,
    151 ExpireConsumerGroups(ExpireConsumerGroups) since GROUP_EXPIRY,
    205 ForbidTopic(ForbidTopic) since GROUP_OPTIONS,
    206 ClearConsumerGroup(ClearConsumerGroup) since GROUP_OPTIONS,
    152 ContestLocks(LockQueues) since CONTESTED_LOCKS,
    210 ChangeQuota(ChangeQuota) since QUOTAS,
    160 BeginOperation(BeginOperation) since DIRECTORY,
    161 CompleteOperation(CompleteOperation) since DIRECTORY,
    162 SetGroups(GroupList) since DIRECTORY,
    163 OperationStep(OperationStep) since DIRECTORY,
}

/// The kind of an encoded command, and the feature level that a group needs for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredLevel {
    pub command: &'static str,
    pub level: FeatureLevel,
}

/// Why bytes are no command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error(transparent)]
    Newer(Newer),
    /// Kinds have no order, so there is no newest one to name.
    #[error(
        "command kind {kind} was written by a newer release, and this one does not know it: \
         start the release that wrote it, or a later one"
    )]
    Kind { kind: u8 },
    #[error(transparent)]
    Malformed(#[from] MalformedField),
    #[error("message record in a command: {0}")]
    Record(MessageRecordError),
}

impl CommandError {
    /// Another version of the product made the command; nobody may guess what it does.
    pub fn is_from_a_newer_version(&self) -> bool {
        matches!(self, Self::Newer(_) | Self::Kind { .. } | Self::Record(MessageRecordError::Newer(_)))
    }
}

impl Command {
    /// Encodes a command stamped with the leader's clock. Messages are encoded by
    /// [`encode_append`], which takes them as they came from the producer.
    pub fn encode(&self, stamped_at: UnixMillis) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        put_header(&mut out, self.kind(), stamped_at);
        self.put_body(&mut out);
        out.freeze()
    }

    /// The level that a group must have before its leader may propose this; below it, apply refuses it.
    pub fn feature_level(&self) -> FeatureLevel {
        self.kind().required_level().level
    }

    /// Reads the required level from the header of an encoded command. `None` if the kind is unknown.
    pub fn required_level(encoded: &[u8]) -> Option<RequiredLevel> {
        Kind::from_number(*encoded.get(KIND_AT)?).map(Kind::required_level)
    }

    /// The stamp and the command. Bytes of messages share `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<(UnixMillis, Self), CommandError> {
        let mut reader = FieldReader::new(bytes);
        let version = reader.u8("version")?;
        if version != VERSION {
            let (found, known) = (version.into(), VERSION.into());
            return Err(CommandError::Newer(Newer { what: "command version", found, known }));
        }
        let kind_number = reader.u8("kind")?;
        let kind = Kind::from_number(kind_number).ok_or(CommandError::Kind { kind: kind_number })?;
        if reader.u16("flags")? != 0 {
            return Err(reader.malformed("flags").into());
        }
        let stamped_at = UnixMillis(reader.u64("stamp")?);
        let command = Self::read_body(kind, &mut reader)?;
        reader.end("end of the command")?;
        Ok((stamped_at, command))
    }

    /// The stamp of a command whose body may be malformed, so that log time is the same for all.
    pub fn peek_stamp(bytes: &Bytes) -> Option<UnixMillis> {
        let mut header = bytes.get(4..HEADER_BYTES)?;
        Some(UnixMillis(header.get_u64_le()))
    }
}

fn put_header(out: &mut BytesMut, kind: Kind, stamped_at: UnixMillis) {
    out.put_u8(VERSION);
    out.put_u8(kind as u8);
    out.put_u16_le(0);
    out.put_u64_le(stamped_at.get());
}

#[cfg(test)]
mod tests;
