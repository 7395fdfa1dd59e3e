//! The single numbers of the state.

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, LogIndex, Term};
use ledgermq_raft_store::EntryId;

use super::Kernel;
use crate::encoding::record::alone;
use crate::encoding::wire::{FieldReader, MalformedField};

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

/// The single numbers of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scalars {
    pub(crate) applied: Option<EntryId>,
    /// Log time: the greatest stamp applied since the last rewind.
    pub(crate) now: UnixMillis,
    pub(crate) next_topic: u32,
    pub(crate) next_consumer_group: u32,
    pub(crate) next_epoch: u64,
    /// A record of its own, which a group at the first level does not have: the first release reads the
    /// scalars and knows no more of them than the fields above.
    pub(crate) feature_level: FeatureLevel,
}

impl Default for Scalars {
    fn default() -> Self {
        Self {
            applied: None,
            now: UnixMillis(0),
            next_topic: 1,
            next_consumer_group: 1,
            next_epoch: 1,
            feature_level: FeatureLevel::FIRST,
        }
    }
}

impl Kernel {
    /// What may be written for the group (see [`features`](ledgermq_common::features)).
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        self.scalars.feature_level
    }
}

alone! { FeatureLevel => FeatureLevel, Kernel.scalars.feature_level }
