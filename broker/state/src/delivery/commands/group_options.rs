//! `SetGroupOptions`: consumer group u32, then the options: five switches u8 each, in the order of their fields,
//! and a text. From feature level 5 on, the start time u64 and the wildcard switch u8 follow unless both are 0.

use bytes::BytesMut;
use ledgermq_common::group_options::GroupOptions;

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::names::ConsumerGroupId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetGroupOptions {
    pub consumer_group: ConsumerGroupId,
    pub options: GroupOptions,
}

/// The options are the last field of their command and of their record.
impl Encoded for GroupOptions {
    fn put(&self, out: &mut BytesMut) {
        self.consume_disabled.put(out);
        self.broadcast_disabled.put(out);
        self.retries_disabled.put(out);
        self.notifications_disabled.put(out);
        self.is_deleted.put(out);
        self.displayed.put(out);
        if self.start_ms > 0 || self.is_wildcard {
            self.start_ms.put(out);
            self.is_wildcard.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut options = Self {
            consume_disabled: reader.bool("consume_disabled")?,
            broadcast_disabled: reader.bool("broadcast_disabled")?,
            retries_disabled: reader.bool("retries_disabled")?,
            notifications_disabled: reader.bool("notifications_disabled")?,
            is_deleted: reader.bool("is_deleted")?,
            displayed: reader.text("displayed")?,
            ..Self::default()
        };
        if reader.remaining() > 0 {
            (options.start_ms, options.is_wildcard) = (reader.u64("start_ms")?, reader.bool("is_wildcard")?);
            if options.start_ms == 0 && !options.is_wildcard {
                return Err(reader.malformed(field));
            }
        }
        Ok(options)
    }
}

encoded_fields!(SetGroupOptions { consumer_group, options });
