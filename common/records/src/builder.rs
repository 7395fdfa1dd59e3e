//! Writes a batch record by record, into one buffer.

use bytes::BufMut;

use crate::mapping::{names, text};
use crate::{Batch, BatchHeader, Codec, HEADER_BYTES, Producer, Record, Summary, varint};

#[derive(Debug)]
pub struct BatchBuilder {
    /// Begins with room for the header.
    buffer: Vec<u8>,
    base_timestamp: i64,
    last_offset_delta: u32,
    summary: Summary,
}

impl BatchBuilder {
    /// `bytes` is the expected length of the records.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_BYTES + bytes);
        buffer.resize(HEADER_BYTES, 0);
        Self { buffer, base_timestamp: 0, last_offset_delta: 0, summary: Summary::EMPTY }
    }

    pub fn count(&self) -> u32 {
        self.summary.count
    }

    /// Returns the length of the batch so far, uncompressed.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Appends a record. Offset deltas must ascend, and stay below 2^31.
    pub fn push<'a>(
        &mut self,
        offset_delta: u32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone,
    ) {
        let (mut count, mut bytes, mut tag) = (0, 0, None);
        for (name, value) in headers.clone() {
            count += 1;
            bytes += nullable_len(Some(name.as_bytes())) + nullable_len(value);
            if name == names::TAG {
                tag = value;
            }
        }
        self.begin(offset_delta, timestamp, key, value, count, bytes);
        self.summary.add(timestamp, key.is_some(), tag.and_then(text));
        for (name, value) in headers {
            put_nullable(&mut self.buffer, Some(name.as_bytes()));
            put_nullable(&mut self.buffer, value);
        }
    }

    /// Appends a record of another batch.
    pub fn push_record(&mut self, offset_delta: u32, record: &Record<'_>) {
        let Record { timestamp, key, value, headers, .. } = *record;
        self.begin(offset_delta, timestamp, key, value, headers.count, headers.encoded.len());
        self.summary.add(timestamp, key.is_some(), record.tag());
        self.buffer.put_slice(headers.encoded);
    }

    /// Returns the offset delta that follows the last record.
    pub(crate) fn next_offset_delta(&self) -> u32 {
        if self.count() == 0 { 0 } else { self.last_offset_delta + 1 }
    }

    /// Writes a record up to its first header.
    fn begin(
        &mut self,
        offset_delta: u32,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        header_count: u32,
        header_bytes: usize,
    ) {
        assert!(offset_delta >= self.next_offset_delta(), "offset deltas ascend");
        assert!(i32::try_from(offset_delta).is_ok(), "an offset delta has 31 bits");
        if self.count() == 0 {
            self.base_timestamp = timestamp;
        }
        self.last_offset_delta = offset_delta;
        let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
        let length = 1
            + varint::len(timestamp_delta)
            + varint::len(offset_delta.into())
            + nullable_len(key)
            + nullable_len(value)
            + varint::len(header_count.into())
            + header_bytes;
        let out = &mut self.buffer;
        out.reserve(varint::I32_BYTES_MAX + length);
        varint::put(out, length as i64);
        out.put_u8(0);
        varint::put(out, timestamp_delta);
        varint::put(out, offset_delta.into());
        put_nullable(out, key);
        put_nullable(out, value);
        varint::put(out, header_count.into());
    }

    /// Returns a batch without a producer. At least one record must have been pushed. The batch has another codec if
    /// `codec` does not reproduce the records.
    #[expect(clippy::indexing_slicing, reason = "a batch has a whole header")]
    pub fn finish(self, mut codec: Codec) -> (Batch, Summary) {
        let Self { mut buffer, base_timestamp, last_offset_delta, mut summary } = self;
        assert!(summary.count > 0, "a batch has records");
        summary.content_bytes = buffer.len() - HEADER_BYTES;
        if codec != Codec::None {
            let mut compressed = vec![0; HEADER_BYTES];
            codec = codec.compress_verified(&buffer[HEADER_BYTES..], &mut compressed);
            buffer = compressed;
        }
        let header = BatchHeader {
            base_offset: 0,
            bytes: buffer.len(),
            codec,
            is_log_append_time: false,
            is_transactional: false,
            is_control: false,
            last_offset_delta,
            base_timestamp,
            max_timestamp: summary.max_timestamp,
            producer: Producer::NONE,
            count: summary.count,
        };
        (Batch::sealed(header, buffer), summary)
    }
}

#[inline]
fn nullable_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint::len(bytes.len() as i64) + bytes.len())
}

#[inline]
fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint::put(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}
