//! Walks the frames of one segment and verifies what it hands out.
//!
//! It reads a piece of the file at a time, so that what lies close together costs one read.

use ledgermq_common::{LogIndex, PhysicalOffset};

use bytes::Bytes;

use super::Segment;
use super::points::POINT_INTERVAL_BYTES;
use crate::defects::{self, Defect};
use crate::frame::{FrameError, FrameHeader, HEADER_BYTES, LogName};
use crate::store::ReadError;

/// Stands in front of a frame of the flushed log.
#[derive(Debug)]
pub struct FrameCursor<'a> {
    segment: &'a Segment,
    log: LogName,
    at: PhysicalOffset,
    index: LogIndex,
    /// What was read last, and where in the file it starts.
    piece: Bytes,
    piece_at: u64,
    piece_bytes: usize,
}

/// Where a payload is, and the checksum that it was written with.
#[derive(Debug, Clone, Copy)]
pub struct Payload {
    pub at: PhysicalOffset,
    pub len: u32,
    pub crc: u32,
}

impl Payload {
    pub fn of(header: &FrameHeader) -> Self {
        Self { at: header.payload_at(), len: header.payload_len, crc: header.payload_crc }
    }

    /// Turns a checksum mismatch into the error that names the frame.
    pub fn check(self, is_intact: bool, segment: &Segment, index: LogIndex) -> Result<(), ReadError> {
        if is_intact || defects::is_active(Defect::ReadUnverified) {
            return Ok(());
        }
        let position = segment.file_position(self.at);
        Err(ReadError::Corrupt {
            file: segment.path.clone(),
            from: position - HEADER_BYTES as u64,
            to: position + u64::from(self.len),
            why: format!("the payload checksum of entry {index} does not match"),
        })
    }
}

impl<'a> FrameCursor<'a> {
    pub fn new(segment: &'a Segment, log: LogName, at: PhysicalOffset, index: LogIndex) -> Self {
        // A region: what lies between two points is found with one read.
        Self::reading(segment, log, at, index, POINT_INTERVAL_BYTES as usize)
    }

    /// One that reads `piece_bytes` at once.
    pub fn reading(
        segment: &'a Segment,
        log: LogName,
        at: PhysicalOffset,
        index: LogIndex,
        piece_bytes: usize,
    ) -> Self {
        let piece_bytes = piece_bytes.max(HEADER_BYTES);
        Self { segment, log, at, index, piece: Bytes::new(), piece_at: 0, piece_bytes }
    }

    /// Whether the next header needs no further read.
    pub fn has_header(&self) -> bool {
        self.in_piece(self.segment.file_position(self.at), HEADER_BYTES).is_some()
    }

    /// Whether the payload of this header needs no further read.
    pub fn has_payload(&self, header: &FrameHeader) -> bool {
        self.in_piece(self.segment.file_position(header.payload_at()), header.payload_len as usize).is_some()
    }

    pub fn at(&self) -> PhysicalOffset {
        self.at
    }

    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The header of the frame here, and steps behind it.
    pub fn step(&mut self) -> Result<FrameHeader, ReadError> {
        let header = self.peek()?;
        self.at = header.end();
        self.index = self.index.next();
        Ok(header)
    }

    pub fn peek(&mut self) -> Result<FrameHeader, ReadError> {
        let position = self.segment.file_position(self.at);
        if self.in_piece(position, HEADER_BYTES).is_none() {
            let room = self.segment.header.segment_bytes.saturating_sub(position);
            let len = self.piece_bytes.min(usize::try_from(room).unwrap_or(usize::MAX)).max(HEADER_BYTES);
            let mut piece = vec![0; len];
            let read = self.segment.file.read_at(&mut piece, position).map_err(|source| self.io(source))?;
            piece.truncate(read);
            (self.piece, self.piece_at) = (Bytes::from(piece), position);
        }
        let Some(bytes) = self.in_piece(position, HEADER_BYTES) else {
            return Err(self.corrupt(HEADER_BYTES as u64, "the file ends inside a frame header".to_owned()));
        };
        let header = FrameHeader::decode(bytes.first_chunk().expect("as long as a header"));
        let header = header.map_err(|error| match error {
            FrameError::Newer(newer) => ReadError::Newer { file: self.segment.path.clone(), newer },
            error => self.corrupt(HEADER_BYTES as u64, error.to_string()),
        })?;
        if header.at != self.at || header.log != self.log {
            return Err(self.corrupt(HEADER_BYTES as u64, "the frame belongs to another offset".to_owned()));
        }
        if header.id.index != self.index {
            let why = format!("found entry {} in place of entry {}", header.id.index, self.index);
            return Err(self.corrupt(HEADER_BYTES as u64, why));
        }
        if header.end() >= self.segment.limit() {
            return Err(self.corrupt(HEADER_BYTES as u64, "the frame extends beyond its segment".to_owned()));
        }
        Ok(header)
    }

    /// The payload of a frame this cursor read the header of, checked against its checksum.
    pub fn payload(&self, header: &FrameHeader) -> Result<Bytes, ReadError> {
        let len = header.payload_len as usize;
        let position = self.segment.file_position(header.payload_at());
        let payload = if let Some(payload) = self.in_piece(position, len) {
            self.piece.slice_ref(payload)
        } else {
            let mut copy = vec![0; len];
            if self.segment.file.read_at(&mut copy, position).map_err(|source| self.io(source))? < len {
                return Err(self.io(std::io::ErrorKind::UnexpectedEof.into()));
            }
            Bytes::from(copy)
        };
        let is_intact = crc32c::crc32c(&payload) == header.payload_crc;
        Payload::of(header).check(is_intact, self.segment, header.id.index)?;
        Ok(payload)
    }

    fn in_piece(&self, position: u64, len: usize) -> Option<&[u8]> {
        let from = usize::try_from(position.checked_sub(self.piece_at)?).ok()?;
        self.piece.get(from..from.checked_add(len)?)
    }

    fn corrupt(&self, len: u64, why: String) -> ReadError {
        let from = self.segment.file_position(self.at);
        ReadError::Corrupt { file: self.segment.path.clone(), from, to: from + len, why }
    }

    fn io(&self, source: std::io::Error) -> ReadError {
        ReadError::Io { file: self.segment.path.clone(), source }
    }
}
