//! A whole batch: validating what a client sent, walking its records, and amending its header.

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::headers::HEADERS_BYTES_MAX;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;

use crate::header::check_checksum;
use crate::record::take_count;
use crate::{
    BatchBuilder, BatchError, BatchHeader, CONTENT_BYTES_MAX, Codec, HEADER_BYTES, PREFIX_BYTES, Producer,
    RECORD_BYTES_MAX, Record, varint,
};

/// The key of a marker is a version, 0, and its type. The value is a version and the coordinator's epoch.
const ABORT_KEY: [u8; 4] = [0, 0, 0, 0];
const COMMIT_KEY: [u8; 4] = [0, 0, 0, 1];
const MARKER_VALUE: [u8; 6] = [0; 6];

/// The bytes of exactly one batch, with its parsed header. Cloning copies no records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    header: BatchHeader,
    bytes: Bytes,
}

/// What the records of a batch have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    pub count: u32,
    pub max_timestamp: i64,
    pub tags: Tags,
    pub has_null_key: bool,
    /// The records, decompressed.
    pub content_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tags {
    None,
    /// Every record has this tag.
    One(String),
    /// The tags differ, or only some records have one.
    Mixed,
}

impl Summary {
    pub(crate) const EMPTY: Self =
        Self { count: 0, max_timestamp: i64::MIN, tags: Tags::None, has_null_key: false, content_bytes: 0 };

    #[inline]
    pub(crate) fn add(&mut self, timestamp: i64, has_key: bool, tag: Option<&str>) {
        match (&self.tags, tag) {
            (Tags::Mixed, _) | (Tags::None, None) => {}
            (Tags::One(known), Some(tag)) if known == tag => {}
            (Tags::None, Some(tag)) if self.count == 0 => self.tags = Tags::One(tag.to_owned()),
            _ => self.tags = Tags::Mixed,
        }
        self.count += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.has_null_key |= !has_key;
    }
}

impl Batch {
    /// Reads the header and checks the length. The records are not looked at.
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::read(&bytes)?;
        match bytes.len().checked_sub(header.bytes) {
            Some(0) => Ok(Self { header, bytes }),
            Some(extra) => Err(BatchError::Trailing { extra }),
            None => Err(BatchError::Truncated { needed: header.bytes, found: bytes.len() }),
        }
    }

    /// Writes `header` over the front of `bytes`.
    pub(crate) fn sealed(header: BatchHeader, mut bytes: Vec<u8>) -> Self {
        header.seal(&mut bytes);
        Self { header, bytes: bytes.into() }
    }

    /// Returns the control batch that ends a transaction. It occupies one offset.
    pub fn marker(producer_id: i64, epoch: i16, is_commit: bool, timestamp: i64) -> Self {
        let mut builder = BatchBuilder::with_capacity(32);
        let key = if is_commit { &COMMIT_KEY } else { &ABORT_KEY };
        builder.push(0, timestamp, Some(key), Some(&MARKER_VALUE), std::iter::empty());
        builder.finish(Codec::None).0.amended(|header| {
            (header.is_transactional, header.is_control) = (true, true);
            header.producer = Producer { id: producer_id, epoch, ..Producer::NONE };
        })
    }

    /// Returns a batch without records. It occupies one offset, and moves a consumer past that offset.
    pub fn empty() -> Self {
        let header = BatchHeader {
            base_offset: 0,
            bytes: HEADER_BYTES,
            codec: Codec::None,
            is_log_append_time: false,
            is_transactional: false,
            is_control: false,
            last_offset_delta: 0,
            base_timestamp: -1,
            max_timestamp: -1,
            producer: Producer::NONE,
            count: 0,
        };
        Self::sealed(header, vec![0; HEADER_BYTES])
    }

    /// Returns whether the marker commits, or `None` if the batch is not a marker.
    pub fn marker_outcome(&self) -> Option<bool> {
        let mut is_commit = None;
        if self.header.is_control {
            self.walk(|record| is_commit = Some(record.key == Some(&COMMIT_KEY))).ok()?;
        }
        is_commit
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Returns the bytes that replace the first [`PREFIX_BYTES`] when the batch is fetched.
    pub fn prefix(&self, base_offset: u64, leader_epoch: i32) -> [u8; PREFIX_BYTES] {
        self.header.prefix(base_offset.cast_signed(), leader_epoch)
    }

    /// Writes the batch as it is fetched, without a leader epoch.
    #[expect(clippy::indexing_slicing, reason = "a batch has a whole header")]
    pub fn put_at(&self, base_offset: u64, out: &mut impl BufMut) {
        out.put_slice(&self.prefix(base_offset, -1));
        out.put_slice(&self.bytes[PREFIX_BYTES..]);
    }

    pub fn verify_checksum(&self) -> Result<(), BatchError> {
        check_checksum(&self.bytes)
    }

    /// Returns a copy in which every record has the timestamp `now_ms`. It gets a new checksum, so the old one must
    /// have been verified.
    #[must_use]
    pub fn with_log_append_time(&self, now_ms: i64) -> Self {
        self.amended(|header| (header.is_log_append_time, header.max_timestamp) = (true, now_ms))
    }

    /// Returns a copy that comes from this producer.
    #[must_use]
    pub fn with_producer(&self, producer: Producer, is_transactional: bool) -> Self {
        self.amended(|header| (header.producer, header.is_transactional) = (producer, is_transactional))
    }

    /// Returns a copy of a validated batch with another codec.
    pub fn recompressed(&self, mut codec: Codec) -> Result<Self, BatchError> {
        let (content, mut bytes) = (self.content()?, vec![0; HEADER_BYTES]);
        if codec == Codec::None {
            bytes.extend_from_slice(&content);
        } else {
            codec = codec.compress_verified(&content, &mut bytes);
        }
        Ok(Self::sealed(BatchHeader { codec, bytes: bytes.len(), ..self.header }, bytes))
    }

    fn amended(&self, amend: impl FnOnce(&mut BatchHeader)) -> Self {
        let mut header = self.header;
        amend(&mut header);
        Self::sealed(header, self.bytes.to_vec())
    }

    /// Checks everything about a batch that a client produced, in one pass that shows each record to `visit`.
    ///
    /// Some clients leave the greatest timestamp of the header unset. The returned batch has the correct one.
    pub fn validate(
        self,
        content_bytes_max: usize,
        mut visit: impl FnMut(&Record<'_>),
    ) -> Result<(Self, Summary), BatchError> {
        self.verify_checksum()?;
        check_produced_header(&self.header).map_err(|reason| BatchError::Header { reason })?;
        let mut summary = Summary::EMPTY;
        summary.content_bytes = self.each_record(content_bytes_max, RECORD_BYTES_MAX, |index, record| {
            check_produced_record(index, record)?;
            summary.add(record.timestamp, record.key.is_some(), record.tag());
            visit(record);
            Ok(())
        })?;
        if summary.max_timestamp == self.header.max_timestamp {
            return Ok((self, summary));
        }
        Ok((self.amended(|header| header.max_timestamp = summary.max_timestamp), summary))
    }

    /// Shows each record of a produced batch to `visit`, or why [`Self::validate`] rejects it. It ends at a record whose
    /// length is wrong.
    pub fn examine(
        &self,
        mut visit: impl FnMut(u32, Result<Record<'_>, BatchError>),
    ) -> Result<(), BatchError> {
        let content = self.content()?;
        let mut rest = &content[..];
        for index in 0..self.header.count {
            let invalid = |reason| BatchError::Record { index, reason };
            let length = take_count(&mut rest);
            let Some((body, later)) = length.and_then(|length| rest.split_at_checked(length as usize)) else {
                visit(index, Err(invalid("its length is malformed, or it is truncated")));
                break;
            };
            let (found, limit) = (body.len(), RECORD_BYTES_MAX);
            let record = if found > limit {
                Err(BatchError::RecordTooLarge { index, unit: "bytes", found, limit })
            } else {
                Record::parse(body, &self.header).map_err(invalid)
            };
            visit(index, record.and_then(|record| check_produced_record(index, &record).map(|()| record)));
            rest = later;
        }
        Ok(())
    }

    /// Shows each record of a stored batch to `visit`. Offsets may have gaps, and the checksum is not verified.
    pub fn walk(&self, mut visit: impl FnMut(&Record<'_>)) -> Result<(), BatchError> {
        let limit = self.stored_content_bytes_max();
        let walked = self.each_record(limit, limit, |_, record| {
            visit(record);
            Ok(())
        });
        walked.map(drop)
    }

    fn stored_content_bytes_max(&self) -> usize {
        CONTENT_BYTES_MAX.max(self.bytes.len())
    }

    /// Returns the decompressed records.
    pub(crate) fn content(&self) -> Result<Bytes, BatchError> {
        let records = self.bytes.slice(HEADER_BYTES..);
        if self.header.codec == Codec::None {
            return Ok(records);
        }
        let mut content = BytesMut::new();
        self.header.codec.decompress(&records, self.stored_content_bytes_max(), &mut |part| {
            content.extend_from_slice(part);
            Ok(())
        })?;
        Ok(content.freeze())
    }

    /// Holds at most one record besides the codec's window. Returns the length of the decompressed records.
    #[expect(clippy::indexing_slicing, reason = "a batch has a whole header, and `used` is within the part")]
    fn each_record(
        &self,
        content_bytes_max: usize,
        record_bytes_max: usize,
        mut visit: impl FnMut(u32, &Record<'_>) -> Result<(), BatchError>,
    ) -> Result<usize, BatchError> {
        let mut splitter = Splitter::new(&self.header, record_bytes_max);
        let (mut incomplete, mut content_bytes) = (Vec::new(), 0);
        self.header.codec.decompress(&self.bytes[HEADER_BYTES..], content_bytes_max, &mut |part| {
            content_bytes += part.len();
            if incomplete.is_empty() {
                let used = splitter.split(part, |index, _, record| visit(index, record))?;
                incomplete.extend_from_slice(&part[used..]);
            } else {
                incomplete.extend_from_slice(part);
                let used = splitter.split(&incomplete, |index, _, record| visit(index, record))?;
                incomplete.drain(..used);
            }
            Ok(())
        })?;
        splitter.finish(incomplete.len())?;
        Ok(content_bytes)
    }
}

fn check_produced_header(header: &BatchHeader) -> Result<(), &'static str> {
    let Producer { id, epoch, base_sequence } = header.producer;
    if header.is_control {
        Err("clients may not write control batches")
    } else if header.count == 0 {
        Err("the batch has no records")
    } else if header.last_offset_delta != header.count - 1 {
        Err("the last offset delta does not match the record count")
    } else if id >= 0 && (epoch < 0 || base_sequence < 0) {
        Err("a batch with a producer id needs an epoch and a sequence number")
    } else if id < 0 && header.is_transactional {
        Err("a transactional batch needs a producer id")
    } else {
        Ok(())
    }
}

#[inline]
fn check_produced_record(index: u32, record: &Record<'_>) -> Result<(), BatchError> {
    if record.offset_delta != index {
        return Err(BatchError::Record { index, reason: "its offset delta differs from its position" });
    }
    // A message shows these as its own fields, which it cannot omit.
    if record.headers.encoded.len() > HEADERS_BYTES_MAX {
        let (found, limit) = (record.mapped_bytes(), HEADERS_BYTES_MAX);
        if found > limit {
            return Err(BatchError::RecordTooLarge {
                index,
                unit: "bytes in its rmq.* headers",
                found,
                limit,
            });
        }
    }
    let (found, limit) = (record.value.map_or(0, <[u8]>::len), MESSAGE_BODY_BYTES_MAX);
    if found > limit {
        return Err(BatchError::RecordTooLarge { index, unit: "bytes in its value", found, limit });
    }
    Ok(())
}

/// Cuts the decompressed content of a batch into records.
pub(crate) struct Splitter<'a> {
    header: &'a BatchHeader,
    record_bytes_max: usize,
    found: u32,
}

impl<'a> Splitter<'a> {
    pub(crate) fn new(header: &'a BatchHeader, record_bytes_max: usize) -> Self {
        Self { header, record_bytes_max, found: 0 }
    }

    /// Visits the complete records at the front of `content`, each with its index and with where it starts. Returns
    /// their total length.
    #[inline]
    #[expect(clippy::indexing_slicing, reason = "the loop checks `used`")]
    pub(crate) fn split(
        &mut self,
        content: &[u8],
        mut visit: impl FnMut(u32, usize, &Record<'_>) -> Result<(), BatchError>,
    ) -> Result<usize, BatchError> {
        let mut used = 0;
        while used < content.len() {
            let (index, mut rest) = (self.found, &content[used..]);
            let invalid = |reason| BatchError::Record { index, reason };
            if index == self.header.count {
                return Err(invalid("it exceeds the record count of the header"));
            }
            let Some(length) = take_count(&mut rest).map(|length| length as usize) else {
                let length = &content[used..];
                if length.len() < varint::I32_BYTES_MAX && length.iter().all(|byte| byte & 0x80 != 0) {
                    break;
                }
                return Err(invalid("its length is malformed"));
            };
            if length > self.record_bytes_max {
                let limit = self.record_bytes_max;
                return Err(BatchError::RecordTooLarge { index, unit: "bytes", found: length, limit });
            }
            let Some((body, later)) = rest.split_at_checked(length) else { break };
            visit(index, used, &Record::parse(body, self.header).map_err(invalid)?)?;
            self.found += 1;
            used = content.len() - later.len();
        }
        Ok(used)
    }

    pub(crate) fn finish(self, unused_bytes: usize) -> Result<(), BatchError> {
        if unused_bytes > 0 {
            Err(BatchError::Record { index: self.found, reason: "it is truncated" })
        } else if self.found != self.header.count {
            Err(BatchError::Count { stated: self.header.count, found: self.found })
        } else {
            Ok(())
        }
    }
}
