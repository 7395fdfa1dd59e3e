//! Reads and writes the fields of an encoded protobuf message in place, for batches whose messages are too many to
//! decode one by one.
//!
//! Only varints and length-delimited fields are read. A caller that meets anything else uses the generated decoder,
//! which also reports the errors.

/// The value of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

const VARINT: u8 = 0;
const LENGTH_DELIMITED: u8 = 2;

/// Yields each field with its number. A field that cannot be read yields `None` and ends the iteration.
#[inline]
pub fn fields(mut rest: &[u8]) -> impl Iterator<Item = Option<(u64, Value<'_>)>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let field = take_field(&mut rest);
        if field.is_none() {
            rest = &[];
        }
        Some(field)
    })
}

#[inline]
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Value<'a>)> {
    let (key, number) = (take_varint(rest)?, take_varint(rest)?);
    let value = match key as u8 & 7 {
        VARINT => Value::Varint(number),
        LENGTH_DELIMITED => Value::Bytes(rest.split_off(..usize::try_from(number).ok()?)?),
        _ => return None,
    };
    Some((key >> 3, value))
}

/// Reads at most 63 bits, so no negative number.
#[inline]
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for position in 0..9 {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << (7 * position);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Appends a field.
#[inline]
pub fn put(out: &mut Vec<u8>, number: u64, value: Value<'_>) {
    match value {
        Value::Varint(value) => {
            put_varint(out, number << 3 | u64::from(VARINT));
            put_varint(out, value);
        }
        Value::Bytes(bytes) => {
            put_prefix(out, number, bytes.len());
            out.extend_from_slice(bytes);
        }
    }
}

/// Appends a field that holds a message.
pub fn put_message(out: &mut Vec<u8>, number: u64, message: &impl prost::Message) {
    put_prefix(out, number, message.encoded_len());
    message.encode_raw(out);
}

/// Appends the start of a length-delimited field, whose `len` bytes must follow.
#[inline]
pub fn put_prefix(out: &mut Vec<u8>, number: u64, len: usize) {
    put_varint(out, number << 3 | u64::from(LENGTH_DELIMITED));
    put_varint(out, len as u64);
}

#[inline]
fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
