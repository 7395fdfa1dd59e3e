//! The keys of the records in which the state is checkpointed, sent as a snapshot and compared.
//!
//! A key is the tag of its kind, and then its parts ([`KeyPart`]). Two kinds may have the same tag if their keys differ
//! in length.
//!
//! A new kind needs a row here, a [`Record`](super::record::Record) in its feature, and a line in one of the
//! files of `LATER_RECORDS` (`tests/stored.rs`). It is persisted, so it must not exist below the
//! [feature level](ledgermq_common::features) that brings it.

use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::encoded::{KeyPart, encoded_fields};
use crate::names::{CatalogId, ClientHash, ConsumerGroupId, MessageIdHash, TopicId};

/// Passes the table to a macro. Snapshots and digests have the records in this order. The feature level is the first,
/// so that a reader knows whether it can read the others.
macro_rules! record_table {
    ($then:ident) => {
        $then! {
            FeatureLevel(Alone) = b"v",
            Topic(TopicId) = b"t",
            Queues((TopicId, u32)) = b"q",
            ConsumerGroup(ConsumerGroupId) = b"g",
            Progress((ConsumerGroupId, TopicId, u32)) = b"p",
            Transaction(PhysicalOffset) = b"x\x01",
            TransactionOutcomes(u64) = b"x\x02",
            Timers(Alone) = b"d",
            Recalled(TimerKey) = b"d",
            Offset((ConsumerGroupId, TopicId, u32)) = b"u",
            Resets((ConsumerGroupId, TopicId)) = b"u",
            LiteTopic((TopicId, u32)) = b"l\x01",
            LiteClient((ConsumerGroupId, ClientHash)) = b"l\x02",
            LiteParent(TopicId) = b"l\x03",
            GroupAttributes(ConsumerGroupId) = b"l\x04",
            Generations(TopicId) = b"n\x01",
            Drained((ConsumerGroupId, TopicId)) = b"n\x02",
            TopicRetention(TopicId) = b"r\x01",
            LateReferences((TopicId, u32)) = b"r\x02",
            Carried(PhysicalOffset) = b"r\x03",
            ExpiredUnread((ConsumerGroupId, TopicId)) = b"r\x04",
            TimeMarks(Alone) = b"r\x05",
            RetentionProgress(Alone) = b"r\x06",
            Filters((ConsumerGroupId, TopicId)) = b"f",
            Member((ConsumerGroupId, ClientHash)) = b"m\x01",
            QueueLock((ConsumerGroupId, TopicId, u32)) = b"m\x02",
            GroupMode(ConsumerGroupId) = b"m\x03",
            WaitingRetry(PhysicalOffset) = b"r\x07",
            MixedTopic(TopicId) = b"m\x04",
            Pops(ConsumerGroupId) = b"m\x05",
            AccessUser(u32) = b"a\x01",
            AccessChanged(Alone) = b"a\x02",
            Audited(u64) = b"a\x03",
            Roster(Alone) = b"N",
            Relocation((TopicId, u32)) = b"r\x20",
            AutoCreated(ConsumerGroupId) = b"m\x06",
            ContestedLock((ConsumerGroupId, TopicId, u32)) = b"m\x07",
            TransactionConflict((PhysicalOffset, MessageIdHash)) = b"x\x03",
            CheckedCommit(PhysicalOffset) = b"x\x04",
            Sequence((TopicId, u32, u64)) = b"i\x01",
            ForgottenProducer(Alone) = b"i\x02",
            Participation(u64) = b"i\x03",
            AbortedRange((TopicId, u32, u64)) = b"i\x04",
            ProducerNumber(Alone) = b"i\x05",
            TransactionalId(u64) = b"i\x06",
            TopicConfig(TopicId) = b"c\x01",
            RevokedPerm(Alone) = b"c\x02",
            KvConfig(Alone) = b"c\x03",
            DeviceSession(u64) = b"s\x01",
            Retained(u64) = b"s\x02",
            Bindings(Alone) = b"s\x03",
            DeviceCounters(Alone) = b"s\x04",
            Share(u64) = b"s\x05",
            ShareGroup(ConsumerGroupId) = b"s\x06",
            OffsetVersion((ConsumerGroupId, TopicId, u32)) = b"m\x20",
            GroupOptions(ConsumerGroupId) = b"m\x21",
            ForbiddenTopics(ConsumerGroupId) = b"m\x22",
            Quotas(Alone) = b"a\x04",
            CatalogTopic(CatalogId) = b"G\x01",
            LastCatalogId(Alone) = b"G\x02",
            PartitionGroup(u64) = b"G\x03",
            PartitionGroupMember((u64, u64)) = b"G\x04",
            PartitionOffset((u64, CatalogId, u32)) = b"G\x05",
            TopicReopened(TopicId) = b"c\x04",
            GroupReopened(Alone) = b"c\x05",
            HeldMessageGroups((ConsumerGroupId, TopicId)) = b"n\x03",
            LastHandover(Alone) = b"n\x04",
            Removal(Alone) = b"n\x05",
            Seal((TopicId, u32)) = b"r\x21",
            PendingSeal((TopicId, u32)) = b"r\x22",
            SessionRetention(Alone) = b"s\x07",
            SessionLimit(Alone) = b"s\x08",
            History(u32) = b"H\x01",
            HistoryEnds((TopicId, u32)) = b"H\x02",
            FollowedEpoch(u32) = b"H\x03",
            LastCut(()) = b"H\x04",
            GroupList(Alone) = b"Y\x01",
            LastOperation(Alone) = b"Y\x02",
            OpenOperation(u64) = b"Y\x03",
            FailedOperation(u64) = b"Y\x04",
            FenceFloor(Alone) = b"Y\x05",
            Fence(u64) = b"Y\x06",
            TopicStamp(TopicId) = b"Y\x07",
            AuditHead(Alone) = b"a\x05",
            AccessRole(u32) = b"a\x06",
            AssignmentBasis(u64) = b"G\x06",
            Ownership((u64, u64)) = b"G\x07",
            Skips((ConsumerGroupId, TopicId, u32)) = b"e\x01",
            Deletions((TopicId, u32)) = b"e\x02",
            UnreadLoss((ConsumerGroupId, TopicId)) = b"e\x03",
            SizeLoss(TopicId) = b"e\x04",
            Redriven(((ConsumerGroupId, TopicId, u32), u64)) = b"e\x05",
            Rewound(Alone) = b"T\x01",
            TimeCaps(TopicId) = b"T\x02",
            EarlierFires(Alone) = b"T\x03",
            RecordedPauses(Alone) = b"T\x04",
            RunsSince(Alone) = b"c\x06",
            ParentReader((TopicId, ConsumerGroupId)) = b"l\x05",
            ObjectNumbering(Alone) = b"r\x23",
            EvictedObject(u64) = b"r\x24",
        }
    };
}
pub(crate) use record_table;

/// One row of the table.
pub(crate) trait RecordKind {
    type Key: KeyPart;
}

/// The key of the only record of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Alone;

impl KeyPart for Alone {
    fn put_key(self, _: &mut Vec<u8>) {}

    fn take_key(_: &mut &[u8]) -> Option<Self> {
        Some(Self)
    }
}

macro_rules! record_keys {
    ($($kind:ident($key:ty) = $tag:literal,)*) => {
        pub(crate) mod kinds {
            $(pub(crate) struct $kind;)*
        }

        $(impl RecordKind for kinds::$kind {
            type Key = $key;
        })*

        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) enum RecordKey {
            $($kind($key),)*
        }

        impl RecordKey {
            #[cfg(test)]
            pub(crate) const KINDS: &'static [&'static str] = &[$(stringify!($kind)),*];

            pub(crate) fn encode(self) -> Vec<u8> {
                match self {
                    $(Self::$kind(key) => encode_key($tag, key),)*
                }
            }

            pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
                None$(.or_else(|| decode_key($tag, bytes).map(Self::$kind)))*
            }
        }
    };
}

record_table!(record_keys);

fn encode_key(tag: &[u8], key: impl KeyPart) -> Vec<u8> {
    let mut out = tag.to_vec();
    key.put_key(&mut out);
    out
}

fn decode_key<K: KeyPart>(tag: &[u8], bytes: &[u8]) -> Option<K> {
    let mut rest = bytes.strip_prefix(tag)?;
    let key = K::take_key(&mut rest)?;
    rest.is_empty().then_some(key)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct TimerKey {
    pub(crate) deliver_at: UnixMillis,
    pub(crate) physical: PhysicalOffset,
}

encoded_fields!(TimerKey { deliver_at, physical });

impl KeyPart for TimerKey {
    fn put_key(self, out: &mut Vec<u8>) {
        (self.deliver_at, self.physical).put_key(out);
    }

    fn take_key(from: &mut &[u8]) -> Option<Self> {
        let (deliver_at, physical) = KeyPart::take_key(from)?;
        Some(Self { deliver_at, physical })
    }
}
