//! The header of a batch. Numbers are big-endian.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | base offset |
//! | 8 | 4 | length of the rest of the batch |
//! | 12 | 4 | leader epoch |
//! | 16 | 1 | format version, 2 |
//! | 17 | 4 | CRC-32C of everything behind it |
//! | 21 | 2 | attributes: bits 0 to 2 codec, 3 log append time, 4 transactional, 5 control |
//! | 23 | 4 | offset delta of the last record |
//! | 27 | 8 | base timestamp |
//! | 35 | 8 | greatest timestamp |
//! | 43 | 8 | producer id |
//! | 51 | 2 | producer epoch |
//! | 53 | 4 | sequence number of the first record |
//! | 57 | 4 | number of records |

use bytes::{Buf, BufMut};

use crate::{BatchError, Codec};

pub const HEADER_BYTES: usize = 61;
/// Base offset, length and leader epoch. The checksum does not cover them, so a fetch can replace them.
pub const PREFIX_BYTES: usize = 16;

const LENGTH_END: usize = 12;
const MAGIC: i8 = 2;
const CRC_AT: usize = 17;
const CHECKED_FROM: usize = 21;

const CODEC_BITS: u16 = 0b111;
const LOG_APPEND_TIME: u16 = 1 << 3;
const TRANSACTIONAL: u16 = 1 << 4;
const CONTROL: u16 = 1 << 5;

/// The identity by which the retry of an idempotent producer is recognized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
    pub base_sequence: i32,
}

impl Producer {
    pub const NONE: Self = Self { id: -1, epoch: -1, base_sequence: -1 };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: i64,
    /// The whole batch, including this header.
    pub bytes: usize,
    pub codec: Codec,
    /// Every record has `max_timestamp` as its timestamp.
    pub is_log_append_time: bool,
    pub is_transactional: bool,
    pub is_control: bool,
    pub last_offset_delta: u32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer: Producer,
    pub count: u32,
}

impl BatchHeader {
    /// Reads the first [`HEADER_BYTES`]. Neither the checksum nor the presence of the records is checked.
    pub fn read(bytes: &[u8]) -> Result<Self, BatchError> {
        // The older formats have their version at the same position, and may be shorter than this header.
        if let Some(found) = bytes.get(PREFIX_BYTES).map(|byte| byte.cast_signed())
            && found != MAGIC
        {
            return Err(BatchError::Magic { found });
        }
        let truncated = BatchError::Truncated { needed: HEADER_BYTES, found: bytes.len() };
        let mut header = bytes.get(..HEADER_BYTES).ok_or(truncated)?;
        let invalid = |reason| BatchError::Header { reason };
        let base_offset = header.get_i64();
        let bytes = usize::try_from(header.get_i32()).map_or(0, |length| length + LENGTH_END);
        if bytes < HEADER_BYTES {
            return Err(invalid("the length is smaller than the header"));
        }
        header.advance(CHECKED_FROM - LENGTH_END);
        let attributes = header.get_u16();
        Ok(Self {
            base_offset,
            bytes,
            codec: Codec::from_number((attributes & CODEC_BITS) as u8)?,
            is_log_append_time: attributes & LOG_APPEND_TIME != 0,
            is_transactional: attributes & TRANSACTIONAL != 0,
            is_control: attributes & CONTROL != 0,
            last_offset_delta: u32::try_from(header.get_i32())
                .map_err(|_| invalid("the last offset delta is negative"))?,
            base_timestamp: header.get_i64(),
            max_timestamp: header.get_i64(),
            producer: Producer {
                id: header.get_i64(),
                epoch: header.get_i16(),
                base_sequence: header.get_i32(),
            },
            count: u32::try_from(header.get_i32()).map_err(|_| invalid("the record count is negative"))?,
        })
    }

    /// Writes the header, with the checksum, over the front of a complete batch.
    #[expect(clippy::indexing_slicing, reason = "a batch has a whole header")]
    pub(crate) fn seal(&self, batch: &mut [u8]) {
        assert_eq!(batch.len(), self.bytes, "batch length");
        let bit = |is_set: bool, bit: u16| if is_set { bit } else { 0 };
        let mut out = &mut batch[..HEADER_BYTES];
        out.put_slice(&self.prefix(self.base_offset, -1));
        out.put_i8(MAGIC);
        out.put_u32(0);
        out.put_u16(
            self.codec as u16
                | bit(self.is_log_append_time, LOG_APPEND_TIME)
                | bit(self.is_transactional, TRANSACTIONAL)
                | bit(self.is_control, CONTROL),
        );
        out.put_u32(self.last_offset_delta);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(self.producer.id);
        out.put_i16(self.producer.epoch);
        out.put_i32(self.producer.base_sequence);
        out.put_u32(self.count);
        let checksum = crc32c::crc32c(&batch[CHECKED_FROM..]);
        batch[CRC_AT..CHECKED_FROM].copy_from_slice(&checksum.to_be_bytes());
    }

    pub(crate) fn prefix(&self, base_offset: i64, leader_epoch: i32) -> [u8; PREFIX_BYTES] {
        let mut prefix = [0; PREFIX_BYTES];
        let mut out = &mut prefix[..];
        out.put_i64(base_offset);
        out.put_u32((self.bytes - LENGTH_END) as u32);
        out.put_i32(leader_epoch);
        prefix
    }
}

/// `batch` has at least [`HEADER_BYTES`].
#[expect(clippy::indexing_slicing, reason = "a batch has a whole header")]
pub(crate) fn check_checksum(batch: &[u8]) -> Result<(), BatchError> {
    let (stated, computed) = ((&batch[CRC_AT..]).get_u32(), crc32c::crc32c(&batch[CHECKED_FROM..]));
    if stated == computed { Ok(()) } else { Err(BatchError::Checksum { stated, computed }) }
}
