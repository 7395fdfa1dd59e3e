//! Commands: what a leader proposes and every replica applies.
//!
//! Each feature defines its commands. `encoding/header.rs` has their numbers and their common header.

pub(crate) mod operation_step;
pub(crate) mod shared_steps;

use bytes::{Buf, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, Newer};

use crate::encoding::header::{Body, HEADER_BYTES, KIND_AT, Kind, VERSION, command_table, put_header};
use crate::encoding::wire::FieldReader;

pub use ledgermq_common::group_options::GroupOptions;
pub use ledgermq_common::message::MessageProperties;

pub use self::operation_step::OperationStep;
pub use self::shared_steps::{DeliverySteps, SendSteps, SharedSteps, encode_steps};
pub use crate::access::commands::audit_log::{AppendAudit, AuditHead, encode_append_audit};
pub use crate::access::commands::quota::ChangeQuota;
pub use crate::access::commands::users::{AuditedAction, ChangeAccess, ChangeRole, NoteDeed};
pub use crate::batches::commands::{AppendBatches, BeginTransaction, Marker, ProducerEpoch};
pub use crate::delivery::commands::dead_letter::{DeadLetter, Letter, RedriveDeadLetters, RedrivenLetter};
pub use crate::delivery::commands::drain::{DrainGeneration, HoldMessageGroups};
pub use crate::delivery::commands::filters::SetFilters;
pub use crate::delivery::commands::group_admin::{ClearConsumerGroup, ForbidTopic};
pub use crate::delivery::commands::group_options::SetGroupOptions;
pub use crate::delivery::commands::lease::{
    AckEntry, AckMessages, ChangeInvisible, ExtendLeases, LeaseExtension, LeaseMessages, LeasePart,
    ReleaseClient,
};
pub use crate::delivery::commands::lite::{
    AppendLite, ExpireLite, GroupAttributes, LiteAction, LiteStart, PRIORITY_FACTOR_MAX, ReadLiteParent,
    SetGroupAttributes, SyncLite, encode_lite, encoded_lite_bytes,
};
pub use crate::delivery::commands::member::{
    JoinGroup, LeaveGroup, LockQueues, LockWish, Member, MemberTooLong, TopicSubscription, UnlockQueues,
    UnlockedQueue,
};
pub use crate::delivery::commands::mode::{SetGroupMode, SetPops};
pub use crate::delivery::commands::offset::{CommitOffset, ResetProgress, SetOffset, SkipMessages};
pub use crate::delivery::commands::order::{LeaseInOrder, OrderedMessage, OrderedPart};
pub use crate::delivery::commands::send_back::{SendBack, TakeRetries, TakenRetry};
pub use crate::directory::commands::catalog::{
    CatalogChange, CatalogEntry, ChangeCatalog, CreateConfiguredTopic, TopicPart, TopicPlan,
};
pub use crate::directory::commands::operations::{
    BeginOperation, CompleteOperation, Fence, GroupList, GroupRecord, Subject,
};
pub use crate::encoding::header::{CommandError, MessageRecordError, RequiredLevel};
pub use crate::encoding::wire::MalformedField;
pub use crate::kafka::commands::assignments::{
    AssignmentBasis, Hidden, Ownership, ReconcileMember, ReturnToClassic, TopicPartition, TopicSelection,
};
pub use crate::kafka::commands::history::FollowHistory;
pub use crate::kafka::commands::partition_groups::{
    AssignPartitions, CommitPartitionOffsets, DeletePartitionGroup, DeletePartitionOffsets,
    ExpireGroupMembers, ExpirePartitionGroups, JoinPartitionGroup, LeavePartitionGroup, MemberProfile,
    MemberRef, Opaque, PartitionOffset, RequestId, TimeOutRebalance,
};
pub use crate::kafka::commands::transactions::{
    AddTransactionOffsets, DecideAndFinish, DecideTransaction, ExtendTransaction, InitProducer,
    TransactionSerial,
};
pub use crate::kernel::commands::feature_level::RaiseFeatureLevel;
pub use crate::kernel::commands::history::{BeginHistory, RecordCut};
pub use crate::kernel::commands::mixed::SetMixedTopic;
pub use crate::kernel::commands::naming::{
    Backoff, ConsumerGroupSettings, CreateConsumerGroup, CreateTopic, DeleteConsumerGroup, DeleteTopic,
    ExpireConsumerGroups, TopicSettings, UpdateConsumerGroup, UpdateTopic,
};
pub use crate::kernel::commands::retention::{ExpiryCause, SetTopicRetention, TopicRetention};
pub use crate::kernel::commands::roster::{Roster, RosterNode};
pub use crate::kernel::commands::time::{RecordPauses, RewindTime};
pub use crate::kernel::commands::topic_config::{ConfigureTopic, SetKvConfig, SetLiteTopic, SetRevokedPerm};
pub use crate::kernel::references::Owed;
pub use crate::message::append::{AppendMessages, AppendedMessage, encode_append, encoded_append_bytes};
pub use crate::message::batch_record::{BATCH_RECORD_BYTES_MAX, BatchRecord, BatchSource};
pub use crate::message::fingerprint::Fingerprint;
pub use crate::message::record::{Addresses, NewMessage, Record, StoredMessage, ToRecord, tag_code};
pub use crate::message::reference::{DeadLetterReason, DeadLetterRecord};
pub use crate::message::relocated::{Relocated, RelocatedPart};
pub use crate::mqtt::commands::{
    BindTopic, ChangeSubscriptions, CloseShare, ConnectDevice, Connecting, ConnectionEnd, DeleteRetained,
    DisconnectDevices, EndDeviceSession, ExpireDevices, KeepForSessions, LimitSessions, OpenShare,
    PublishFromDevice, PublishWills, PublishedItem, Publishing, ReportProgress, SessionReport, SettleStreams,
    UnbindTopic, Wills, WithRecords, records_bytes,
};
pub use crate::retention::commands::{
    CarriedRecord, CarryRecords, ExpireMessages, ReleaseLog, encode_carried,
};
pub use crate::routing::commands::atomic_batch::{BatchTopic, StoreBatch, encode_batch, encoded_batch_bytes};
pub use crate::routing::commands::generation::{
    AppendInOrder, CloseGeneration, HandOverSends, JoinTopic, OpenGeneration, PrepareGeneration,
    encode_append_in_order, encoded_append_in_order_bytes,
};
pub use crate::routing::commands::removal::{AdvanceRemoval, RemovalStage};
pub use crate::storage::commands::eviction::{
    EvictQueues, ForgetObjects, MoveObjects, ObjectContent, ReserveObjects, ReturnObjects,
};
pub use crate::storage::commands::relocation::RelocateQueue;
pub use crate::storage::commands::seal::{CopyRecord, Seal, SealQueues};
pub use crate::timers::commands::{
    AppendDelayed, CarryRetry, FireTimers, RecallTimer, encode_delayed, encoded_delayed_bytes,
};
pub use crate::transactions::commands::conflict::{HalfRecord, RecordTransactionConflict, TransactionRef};
pub use crate::transactions::commands::half::{
    AppendHalves, AppendedHalf, CountTransactionChecks, DecisionSource, EndTransaction, NewHalf,
    ParkTransactions, TransactionCheck, encode_halves, encoded_halves_bytes,
};

macro_rules! commands {
    ($($number:literal $kind:ident($body:ident) since $feature:ident,)*) => {
        #[derive(Debug, Clone, PartialEq)]
        pub enum Command {
            $($kind($body),)*
        }

        /// The body of each command, by the name of the command.
        pub(crate) mod bodies {
            $(pub(crate) type $kind = $crate::command::$body;)*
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

command_table!(commands);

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

#[cfg(test)]
mod tests;
