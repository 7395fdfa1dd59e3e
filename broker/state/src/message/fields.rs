//! The fields of encoded [`MessageProperties`](crate::MessageProperties), one by one and without decoding
//! them: apply looks at a few bytes of each message.

/// A field as protobuf writes it: its number and wire type, and what it holds. Numbers hold nothing here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field<'a> {
    pub(crate) number: u64,
    /// Of a text or message; the bytes of a number.
    pub(crate) content: &'a [u8],
}

/// In the order of the bytes. Ends early where they are no properties.
pub(crate) fn fields(properties: &[u8]) -> impl Iterator<Item = Field<'_>> {
    let mut rest = properties;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let tag = take_varint(&mut rest)?;
        let content = match tag & 7 {
            0 => {
                let before = rest;
                take_varint(&mut rest)?;
                before.get(..before.len() - rest.len())?
            }
            2 => {
                let len = usize::try_from(take_varint(&mut rest)?).ok()?;
                let (content, after) = rest.split_at_checked(len)?;
                rest = after;
                content
            }
            _ => return None,
        };
        Some(Field { number: tag >> 3, content })
    })
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}
