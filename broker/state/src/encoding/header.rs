//! The header of a command, and the table of command numbers.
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
//! | bytes that do not fit their kind | refused by every replica alike ([`Refusal::Malformed`](crate::Refusal)) |
//!
//! Persisted numbers (version, kinds, enum values) never change their meaning.

use bytes::{BufMut, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, Newer, features};

use super::encoded::Encoded;
use super::wire::{FieldReader, MalformedField};

/// Passes the table to a macro. The numbers are in the log and never change; any unused one may be taken. `since` names
/// the constant of `ledgermq_common::features` that introduced the command.
macro_rules! command_table {
    ($then:ident) => {
        $then! {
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
            222 SendSteps(SendSteps) since SHARED_SENDS,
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
            66 ReadLiteParent(ReadLiteParent) since LITE_POSITIONS,
            67 SeekLite(SyncLite) since LITE_POSITIONS,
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
            216 ReserveObjects(ReserveObjects) since TIERING,
            217 EvictQueues(EvictQueues) since TIERING,
            218 MoveObjects(MoveObjects) since TIERING,
            219 ForgetObjects(ForgetObjects) since TIERING,
            253 ReturnObjects(ReturnObjects) since TIERING,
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
            225 ExtendAndBegin(ExtendTransaction) since MERGED_TRANSACTION_STEPS,
            237 DecideAndFinish(DecideAndFinish) since MERGED_TRANSACTION_STEPS,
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
    };
}
pub(crate) use command_table;

macro_rules! command_kinds {
    ($($number:literal $kind:ident($body:ident) since $feature:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub(crate) enum Kind {
            $($kind = $number,)*
        }

        impl Kind {
            pub(crate) fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$kind),)*
                    _ => None,
                }
            }

            pub(crate) fn required_level(self) -> RequiredLevel {
                match self {
                    $(Self::$kind => RequiredLevel { command: stringify!($kind), level: features::$feature },)*
                }
            }
        }
    };
}

command_table!(command_kinds);

/// Why bytes are no message record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageRecordError {
    #[error(transparent)]
    Malformed(#[from] MalformedField),
    #[error(transparent)]
    Newer(Newer),
    #[error("properties of a message record are not valid: {reason}")]
    Properties { reason: String },
    #[error("the payload of a batch record is not valid: {reason}")]
    Payload { reason: String },
}

pub(crate) const VERSION: u8 = 1;
pub(crate) const KIND_AT: usize = 1;
pub(crate) const HEADER_BYTES: usize = 12;

/// What follows the header.
pub(crate) trait Body: Sized {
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

pub(crate) fn put_header(out: &mut BytesMut, kind: Kind, stamped_at: UnixMillis) {
    out.put_u8(VERSION);
    out.put_u8(kind as u8);
    out.put_u16_le(0);
    out.put_u64_le(stamped_at.get());
}
