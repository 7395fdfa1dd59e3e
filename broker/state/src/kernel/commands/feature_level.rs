//! `RaiseFeatureLevel`: level u32. From this entry on the group may have what hangs on the level
//! (see [`features`](ledgermq_common::features)).

use bytes::{BufMut, BytesMut};
use ledgermq_common::{FeatureLevel, Newer};

use crate::encoding::header::{Body, CommandError};
use crate::encoding::wire::FieldReader;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaiseFeatureLevel {
    pub level: FeatureLevel,
}

impl Body for RaiseFeatureLevel {
    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.level.get());
    }

    /// A level this release does not know is no malformed command: what follows cannot be applied here.
    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let level = FeatureLevel::new(reader.u32("feature level")?);
        if level > FeatureLevel::NEWEST {
            let (found, known) = (level.get().into(), FeatureLevel::NEWEST.get().into());
            return Err(CommandError::Newer(Newer { what: "a rise to feature level", found, known }));
        }
        Ok(Self { level })
    }
}
