//! The state as records: the form in which it is checkpointed, sent as a snapshot and compared.
//!
//! All that is to be said of a kind of record stands beside the part of the state that it keeps, as its
//! [`Record`]. Here is the list of the kinds, and what follows from it.
//!
//! | Part of a record | Bytes |
//! |---|---|
//! | key | the tag of the kind, then the parts of the key ([`KeyPart`]) |
//! | value | version u8 (1), then the value ([`Encoded`]) |
//!
//! **A new kind of record** needs its name in the list below, its [`Record`] (mostly one line of [`in_map`] or
//! [`alone`]), and a line in `tests/stored/records.txt`, which a test asks for. It is persisted, so it must not exist
//! below the [feature level](ledgermq_common::features) that brings it.

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, LogIndex, Term};
use ledgermq_raft_store::EntryId;

use super::applied::{Applied, Scalars};
use super::command::wire::{FieldReader, MalformedField};
use super::encoded::{Encoded, KeyPart};

const VALUE_VERSION: u8 = 1;

/// One kind of record.
pub(crate) trait Record {
    /// What its keys begin with. Two kinds may have the same if their keys differ in length.
    const TAG: &'static [u8];
    type Key: KeyPart;
    /// Taken while the state is locked and encoded afterwards: what may be large is shared.
    type Value: Encoded;

    /// `None` when it does not exist (any more).
    fn get(applied: &Applied, key: Self::Key) -> Option<Self::Value>;

    /// Those that exist, in order.
    fn keys(applied: &Applied) -> impl Iterator<Item = Self::Key>;

    /// Puts it where it belongs, when the state is loaded. The order of records is free. `false`: it cannot
    /// belong there.
    fn load(applied: &mut Applied, key: Self::Key, value: Self::Value) -> bool;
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

/// Records that are the entries of a map; the last part says how one is loaded that more hangs on.
macro_rules! in_map {
    ($kind:ident: $tag:literal, $key:ty => $value:ty, $($map:tt).+) => {
        $crate::records::in_map! { $kind: $tag, $key => $value, $($map).+, |applied, key, value| {
            applied.$($map).+.insert(key, value);
        } }
    };
    ($kind:ident: $tag:literal, $key:ty => $value:ty, $($map:tt).+, $load:expr) => {
        impl $crate::records::Record for $crate::records::kinds::$kind {
            const TAG: &'static [u8] = $tag;
            type Key = $key;
            type Value = $value;

            fn get(applied: &$crate::applied::Applied, key: $key) -> Option<$value> {
                applied.$($map).+.get(&key).cloned()
            }

            fn keys(applied: &$crate::applied::Applied) -> impl Iterator<Item = $key> {
                applied.$($map).+.keys().copied()
            }

            fn load(applied: &mut $crate::applied::Applied, key: $key, value: $value) -> bool {
                let load: fn(&mut $crate::applied::Applied, $key, $value) = $load;
                load(applied, key, value);
                true
            }
        }
    };
}
pub(crate) use in_map;

/// The only record of its kind; there is none while the value is as at first.
macro_rules! alone {
    ($kind:ident: $tag:literal, $value:ty, $($place:tt).+) => {
        impl $crate::records::Record for $crate::records::kinds::$kind {
            const TAG: &'static [u8] = $tag;
            type Key = $crate::records::Alone;
            type Value = $value;

            fn get(applied: &$crate::applied::Applied, _: Self::Key) -> Option<$value> {
                let value = &applied.$($place).+;
                (*value != <$value>::default()).then(|| value.clone())
            }

            fn keys(applied: &$crate::applied::Applied) -> impl Iterator<Item = Self::Key> {
                Self::get(applied, $crate::records::Alone).map(|_| $crate::records::Alone).into_iter()
            }

            fn load(applied: &mut $crate::applied::Applied, _: Self::Key, value: $value) -> bool {
                applied.$($place).+ = value;
                true
            }
        }
    };
}
pub(crate) use alone;

macro_rules! records {
    ($($kind:ident)*) => {
        /// What the [`Record`] of each kind is an `impl` of.
        pub(crate) mod kinds {
            $(pub(crate) struct $kind;)*
        }

        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) enum RecordKey {
            $($kind(<kinds::$kind as Record>::Key),)*
        }

        #[derive(Debug, Clone, PartialEq)]
        pub(crate) enum RecordValue {
            $($kind(<kinds::$kind as Record>::Value),)*
        }

        impl RecordKey {
            #[cfg(test)]
            pub(crate) const KINDS: &'static [&'static str] = &[$(stringify!($kind)),*];

            pub(crate) fn encode(self) -> Vec<u8> {
                match self {
                    $(Self::$kind(key) => encode_key::<kinds::$kind>(key),)*
                }
            }

            pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
                None$(.or_else(|| decode_key::<kinds::$kind>(bytes).map(Self::$kind)))*
            }
        }

        impl RecordValue {
            pub(crate) fn encode(&self) -> Bytes {
                let mut out = BytesMut::new();
                out.put_u8(VALUE_VERSION);
                match self {
                    $(Self::$kind(value) => value.put(&mut out),)*
                }
                out.freeze()
            }

            pub(crate) fn decode(key: RecordKey, value: &Bytes) -> Result<Self, MalformedField> {
                let mut reader = FieldReader::new(value);
                if reader.u8("value version")? != VALUE_VERSION {
                    return Err(reader.malformed("value version"));
                }
                let value = match key {
                    $(RecordKey::$kind(_) => Self::$kind(Encoded::read(&mut reader, stringify!($kind))?),)*
                };
                reader.end("end of the value")?;
                Ok(value)
            }
        }

        impl Applied {
            /// The present content of a record; `None` when it does not exist (any more).
            pub(crate) fn record(&self, key: RecordKey) -> Option<RecordValue> {
                match key {
                    $(RecordKey::$kind(key) => kinds::$kind::get(self, key).map(RecordValue::$kind),)*
                }
            }

            /// The keys of all records, in order.
            #[cfg(test)]
            pub(crate) fn record_keys(&self) -> impl Iterator<Item = RecordKey> {
                self.record_keys_where(|_| true)
            }

            /// The keys of the selected kinds, in order. `is_selected` must depend on the kind alone.
            pub(crate) fn record_keys_where(
                &self,
                is_selected: fn(&RecordKey) -> bool,
            ) -> impl Iterator<Item = RecordKey> {
                let by_kind: Vec<Box<dyn Iterator<Item = RecordKey> + '_>> =
                    vec![$(Box::new(kinds::$kind::keys(self).map(RecordKey::$kind))),*];
                by_kind.into_iter().flat_map(move |keys| keys.take_while(is_selected))
            }

            /// Puts a record where it belongs, when the state is loaded. The order of records is free.
            pub(crate) fn load_record(
                &mut self,
                key: RecordKey,
                value: RecordValue,
            ) -> Result<(), MisplacedRecord> {
                let belongs = match (key, value) {
                    $((RecordKey::$kind(key), RecordValue::$kind(value)) => {
                        kinds::$kind::load(self, key, value)
                    })*
                    _ => false,
                };
                if belongs { Ok(()) } else { Err(MisplacedRecord { key }) }
            }
        }
    };
}

// In the order in which snapshots have them and digests count them. The feature level is the first, so that
// whoever reads the records knows whether it can.
records! {
    FeatureLevel
    Topic Queues ConsumerGroup Progress
    Transaction TransactionOutcomes
    Timers Recalled
    Offset Resets
    LiteTopic LiteClient LiteParent GroupAttributes
    Generations Drained
    TopicRetention LateReferences Carried ExpiredUnread TimeMarks RetentionProgress
    Filters
    Member QueueLock GroupMode WaitingRetry MixedTopic Pops
    AccessUser AccessChanged Audited
    Roster
    Relocation
    AutoCreated ContestedLock
    TransactionConflict CheckedCommit
    Sequence ForgottenProducer Participation AbortedRange ProducerNumber TransactionalId
    TopicConfig RevokedPerm KvConfig
    DeviceSession Retained Bindings DeviceCounters Share ShareGroup
    OffsetVersion GroupOptions ForbiddenTopics
    Quotas
    CatalogTopic LastCatalogId PartitionGroup PartitionGroupMember PartitionOffset
    TopicReopened GroupReopened
    HeldMessageGroups LastHandover Removal
    Seal PendingSeal
    SessionRetention SessionLimit
    History HistoryEnds FollowedEpoch LastCut
    GroupList LastOperation OpenOperation FailedOperation FenceFloor Fence TopicStamp
    AuditHead AccessRole
    AssignmentBasis Ownership
    Skips Deletions UnreadLoss SizeLoss Redriven
    Rewound TimeCaps EarlierFires RecordedPauses
}

fn encode_key<R: Record>(key: R::Key) -> Vec<u8> {
    let mut out = R::TAG.to_vec();
    key.put_key(&mut out);
    out
}

fn decode_key<R: Record>(bytes: &[u8]) -> Option<R::Key> {
    let mut rest = bytes.strip_prefix(R::TAG)?;
    let key = R::Key::take_key(&mut rest)?;
    rest.is_empty().then_some(key)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("record {key:?} has a value of the wrong kind, or is out of range for its topic")]
pub(crate) struct MisplacedRecord {
    key: RecordKey,
}

impl Scalars {
    /// `applied` (presence u8, term u64, index u64), log time u64, next topic u32, next consumer
    /// group u32, next epoch u64. The feature level is a record.
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let applied = self.applied.unwrap_or_default();
        out.put_u8(u8::from(self.applied.is_some()));
        out.put_u64_le(applied.term.get());
        out.put_u64_le(applied.index.get());
        out.put_u64_le(self.now.get());
        out.put_u32_le(self.next_topic);
        out.put_u32_le(self.next_consumer_group);
        out.put_u64_le(self.next_epoch);
    }

    pub(crate) fn read(reader: &mut FieldReader<'_>) -> Result<Self, MalformedField> {
        let is_applied = reader.bool("applied")?;
        let term = Term(reader.u64("term")?);
        let index = LogIndex(reader.u64("index")?);
        Ok(Self {
            applied: is_applied.then_some(EntryId { term, index }),
            now: UnixMillis(reader.u64("log time")?),
            next_topic: reader.u32("next topic")?,
            next_consumer_group: reader.u32("next consumer group")?,
            next_epoch: reader.u64("next epoch")?,
            feature_level: FeatureLevel::FIRST,
        })
    }
}
