//! Zigzag integers of variable length, as in protobuf's `sint32` and `sint64`.

use bytes::BufMut;

/// Takes a number of at most `bytes_max` bytes from the front. Returns `None` if it is longer or incomplete.
#[inline]
fn take(input: &mut &[u8], bytes_max: usize) -> Option<i64> {
    let mut zigzag = 0_u64;
    for (index, byte) in input.iter().take(bytes_max).enumerate() {
        zigzag |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            *input = input.get(index + 1..)?;
            return Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    None
}

pub(crate) const I32_BYTES_MAX: usize = 5;

#[inline]
pub(crate) fn take_i32(input: &mut &[u8]) -> Option<i32> {
    take(input, I32_BYTES_MAX)?.try_into().ok()
}

#[inline]
pub(crate) fn take_i64(input: &mut &[u8]) -> Option<i64> {
    take(input, 10)
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

#[inline]
pub(crate) fn put(out: &mut impl BufMut, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.put_u8(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

#[inline]
pub(crate) fn len(value: i64) -> usize {
    ((64 - (zigzag(value) | 1).leading_zeros()) as usize).div_ceil(7)
}
