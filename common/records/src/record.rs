//! One record. Every number except the attributes is a [`varint`], and a length of -1 means null.
//!
//! ```text
//! length | attributes (1 byte, unused) | timestamp delta | offset delta | key length, key | value length, value |
//! header count | for each header: name length, name, value length, value
//! ```

use crate::{BatchHeader, varint};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// The record's offset minus the base offset of its batch.
    pub offset_delta: u32,
    /// Milliseconds since the epoch; negative if the producer gave none.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Headers<'a>,
}

impl<'a> Record<'a> {
    /// Parses the bytes that follow the record's length. The error is the reason why they are invalid.
    #[inline]
    pub(crate) fn parse(body: &'a [u8], batch: &BatchHeader) -> Result<Self, &'static str> {
        let mut rest = body.get(1..).ok_or("it is empty")?;
        let timestamp_delta = varint::take_i64(&mut rest).ok_or("the timestamp delta is malformed")?;
        let offset_delta = take_count(&mut rest).ok_or("the offset delta is malformed")?;
        let key = take_nullable(&mut rest).ok_or("the key length is wrong")?;
        let value = take_nullable(&mut rest).ok_or("the value length is wrong")?;
        let count = take_count(&mut rest).ok_or("the header count is malformed")?;
        let headers = Headers { count, encoded: rest };
        for _ in 0..count {
            take_header(&mut rest).ok_or("a header has a wrong length, or a name that is not UTF-8")?;
        }
        if !rest.is_empty() {
            return Err("its length exceeds its fields");
        }
        let timestamp = if batch.is_log_append_time {
            batch.max_timestamp
        } else {
            batch.base_timestamp.wrapping_add(timestamp_delta)
        };
        Ok(Self { offset_delta, timestamp, key, value, headers })
    }
}

/// The names and values of a record's headers, in order. A name may repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headers<'a> {
    pub(crate) count: u32,
    pub(crate) encoded: &'a [u8],
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a str, Option<&'a [u8]>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        take_header(&mut self.encoded)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count as usize, Some(self.count as usize))
    }
}

impl ExactSizeIterator for Headers<'_> {}

impl<'a> Headers<'a> {
    /// Like the iterator, without checking again that the names are UTF-8.
    #[inline]
    pub fn as_bytes(self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let mut rest = self.encoded;
        (0..self.count).map_while(move |_| Some((take_nullable(&mut rest)??, take_nullable(&mut rest)?)))
    }
}

#[inline]
pub(crate) fn take_count(input: &mut &[u8]) -> Option<u32> {
    varint::take_i32(input)?.try_into().ok()
}

#[inline]
fn take_nullable<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint::take_i32(input)? {
        -1 => Some(None),
        length => {
            let (bytes, rest) = input.split_at_checked(length.try_into().ok()?)?;
            *input = rest;
            Some(Some(bytes))
        }
    }
}

#[inline]
fn take_header<'a>(input: &mut &'a [u8]) -> Option<(&'a str, Option<&'a [u8]>)> {
    let name = std::str::from_utf8(take_nullable(input)??).ok()?;
    Some((name, take_nullable(input)?))
}
