//! The body of a batch, request 320: several messages of one topic, one after the other.
//!
//! | Field | Bytes | Notes |
//! |---|---|---|
//! | total | 4 | of the message, itself included |
//! | magic, checksum | 4, 4 | written as 0, not looked at |
//! | flag | 4 | the application's own |
//! | body | 4 + n | |
//! | properties | 2 + n | with a `UNIQ_KEY` for each message |
//!
//! Topic, queue and time of birth are in the header and hold for all of them.

use bytes::{Buf as _, BufMut, Bytes, BytesMut};

use super::{Properties, each, put_body, put_properties, put_sized, sized, take_properties};
use crate::FieldError;
use crate::frame::FRAME_BYTES_MAX;
use crate::input::Input;

/// One message of a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchMessage {
    pub flag: i32,
    pub body: Bytes,
    pub properties: Properties,
}

impl BatchMessage {
    /// Appends the message; nothing, if it is refused.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), FieldError> {
        let properties = self.properties.wire_text()?;
        FieldError::check_bytes("body", self.body.len(), FRAME_BYTES_MAX)?;
        put_sized(out, |out| {
            out.put_i32(0);
            out.put_i32(0);
            out.put_i32(self.flag);
            put_body(out, &self.body);
            put_properties(out, properties);
        });
        Ok(())
    }

    fn decode(input: &mut Input) -> Result<Self, FieldError> {
        let mut input = sized(input)?;
        input.i32("magic")?;
        input.i32("body checksum")?;
        let flag = input.i32("flag")?;
        let body_bytes = input.length("body")?;
        let body = input.take("body", body_bytes)?;
        Ok(Self { flag, body, properties: take_properties(&mut input)? })
    }
}

/// One message of a batch, borrowed from the body. Its properties have not been checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchView<'a> {
    pub flag: i32,
    pub body: &'a [u8],
    pub properties: &'a [u8],
}

impl<'a> BatchView<'a> {
    #[inline]
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let total = u32::from_be_bytes(*rest.first_chunk()?) as usize;
        let mut fields = rest.split_off(..total)?.get(12..)?;
        let (flag, body_bytes) = (fields.try_get_i32().ok()?, fields.try_get_u32().ok()?);
        let body = fields.split_off(..body_bytes as usize)?;
        let properties_bytes = usize::from(fields.try_get_u16().ok()?);
        (fields.len() == properties_bytes).then_some(Self { flag, body, properties: fields })
    }
}

/// Like [`messages`], without allocating. A malformed message yields `None` and ends the iteration.
pub fn views(mut rest: &[u8]) -> impl Iterator<Item = Option<BatchView<'_>>> {
    std::iter::from_fn(move || {
        let view = (!rest.is_empty()).then(|| BatchView::take(&mut rest))?;
        if view.is_none() {
            rest = &[];
        }
        Some(view)
    })
}

/// The messages of a batch; the first error ends it.
pub fn messages(body: Bytes) -> impl Iterator<Item = Result<BatchMessage, FieldError>> {
    each(body, BatchMessage::decode)
}
