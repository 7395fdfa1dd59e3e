//! The commands of batch records, and of a transaction's participants.
//!
//! `AppendBatches` is a list of (generation u32, batch record), and has a result for each. The generation is 0 unless
//! the topic is FIFO. The other commands are their fields in the order given below.

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::encoded_fields;
use crate::encoding::header::{Body, CommandError, HEADER_BYTES, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};
use crate::message::batch_record::{BatchRecord, BatchSource, HEAD_BYTES};
use crate::names::Generation;

#[derive(Debug, Clone, PartialEq)]
pub struct AppendBatches {
    pub batches: Vec<(Generation, BatchRecord)>,
}

impl AppendBatches {
    /// The bytes that a record adds to the command.
    pub fn bytes_of(record: &BatchRecord) -> usize {
        4 + record.bytes()
    }

    /// The length of the encoded command.
    pub fn bytes(&self) -> usize {
        HEADER_BYTES + 4 + self.batches.iter().map(|(_, record)| Self::bytes_of(record)).sum::<usize>()
    }

    /// Encodes the command with one allocation; each payload is copied once.
    pub fn encode(&self, stamped_at: UnixMillis) -> Bytes {
        let mut out = BytesMut::with_capacity(self.bytes());
        put_header(&mut out, Kind::AppendBatches, stamped_at);
        self.put(&mut out);
        out.freeze()
    }

    /// The records, each with its position in the command.
    pub fn positioned(&self) -> impl Iterator<Item = (Generation, &BatchRecord, u64)> {
        let mut next = HEADER_BYTES + 4;
        self.batches.iter().map(move |(generation, record)| {
            next += Self::bytes_of(record);
            (*generation, record, (next - record.bytes()) as u64)
        })
    }
}

impl Body for AppendBatches {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.batches.len());
        for (generation, record) in &self.batches {
            out.put_u32_le(generation.get());
            record.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let batches = reader.list(HEAD_BYTES + ledgermq_records::HEADER_BYTES, "batches", |reader| {
            let generation = Generation(reader.u32("generation")?);
            let record = BatchRecord::read(reader)?;
            let has_gaps = record.batch.header().last_offset_delta != record.count() - 1;
            match record.source {
                BatchSource::Sent { .. } if !has_gaps => Ok((generation, record)),
                _ => Err(reader.malformed("offsets of a new batch")),
            }
        })?;
        Ok(Self { batches })
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProducerEpoch {
    pub producer: u64,
    pub epoch: u16,
}

/// Lets a participant store the batches of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BeginTransaction {
    pub producer: ProducerEpoch,
    pub serial: u64,
    /// Identifies the initialization that assigned the epoch.
    pub incarnation: u64,
    pub timeout_ms: u32,
}

/// The outcome of a transaction, as its participants are told: the body of `WriteMarkers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// With the next epoch if the abort fences the producer.
    pub producer: ProducerEpoch,
    pub serial: u64,
    pub is_commit: bool,
}

encoded_fields!(ProducerEpoch { producer, epoch });
encoded_fields!(BeginTransaction { producer, serial, incarnation, timeout_ms });
encoded_fields!(Marker { producer, serial, is_commit });
