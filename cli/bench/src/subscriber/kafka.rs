//! A Kafka consumer that is assigned partition 0, reads committed records, and starts at its group's offset.
//!
//! A fetch is limited in bytes and returns at least one batch, so Kafka may exceed the prefetch by a batch.

use std::cell::Cell;

use anyhow::Context as _;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ledgermq_records::{Batch, BatchHeader, HEADER_BYTES};

use super::{GROUP, PREFETCH, Subscriber};
use crate::publisher::kafka::{RECORD_OVERHEAD_BYTES, put_partition, put_string};
use crate::wire::kafka::Field::{Fixed, Partition, Text};
use crate::wire::kafka::{Api, Broker, Coordinated, skip, take};

const FETCH: Api = Api { name: "Fetch", id: [1, 4], before_error: &[Fixed(4), Partition] };
const OFFSET_COMMIT: Api = Api { name: "OffsetCommit", id: [8, 2], before_error: &[Partition] };
const OFFSET_FETCH: Api = Api { name: "OffsetFetch", id: [9, 1], before_error: &[Partition, Fixed(8), Text] };
/// The default of Kafka's Java consumer.
const WAIT_MS: u32 = 500;
const READ_COMMITTED: u8 = 1;

pub(crate) struct Kafka {
    leader: Broker,
    coordinator: Broker,
    topic: String,
    message_size_bytes: usize,
    next_offset: Cell<i64>,
}

impl Kafka {
    pub async fn connect(address: &str, topic: &str, message_size_bytes: usize) -> anyhow::Result<Self> {
        let leader = Broker::connect(address).await?;
        let coordinator = leader.coordinator(Coordinated::Group, GROUP).await?;
        let put = |out: &mut BytesMut| {
            put_string(out, GROUP);
            put_partition(out, topic);
        };
        let (mut response, _) = coordinator.call(&OFFSET_FETCH, put).await?;
        skip(&mut response, &[Partition])?;
        let next_offset = Cell::new(response.try_get_i64()?.max(0));
        Ok(Self { leader, coordinator, topic: topic.to_owned(), message_size_bytes, next_offset })
    }
}

impl Subscriber for Kafka {
    /// The offset after the record.
    type Receipt = i64;
    const UNCONFIRMED_MAX: usize = PREFETCH;

    async fn receive(&self, room: usize, deliver: impl FnMut(&[u8], i64)) -> anyhow::Result<()> {
        // One half is fetched while the other is committed.
        let max_bytes = (room.min(PREFETCH / 2) * (self.message_size_bytes + RECORD_OVERHEAD_BYTES)) as u32;
        let put = |out: &mut BytesMut| {
            // No replica id, and at least one byte.
            out.put_i32(-1);
            out.put_u32(WAIT_MS);
            out.put_u32(1);
            out.put_u32(max_bytes);
            out.put_u8(READ_COMMITTED);
            put_partition(out, &self.topic);
            out.put_i64(self.next_offset.get());
            out.put_u32(max_bytes);
        };
        let (_, mut rest) = self.leader.call(&FETCH, put).await?;
        // The high watermark and the last stable offset.
        take(&mut rest, 16)?;
        anyhow::ensure!(rest.try_get_i32()? <= 0, "the broker aborted a transaction");
        let bytes = rest.try_get_i32()?.max(0) as usize;
        self.next_offset.set(read_batches(take(&mut rest, bytes)?, self.next_offset.get(), deliver)?);
        Ok(())
    }

    async fn acknowledge(&self, receipts: Vec<i64>) -> anyhow::Result<()> {
        let offset = *receipts.last().context("nothing to acknowledge")?;
        let put = |out: &mut BytesMut| {
            put_string(out, GROUP);
            // No generation, member id or retention time.
            out.put_i32(-1);
            put_string(out, "");
            out.put_i64(-1);
            put_partition(out, &self.topic);
            out.put_i64(offset);
            // No metadata.
            put_string(out, "");
        };
        self.coordinator.call(&OFFSET_COMMIT, put).await.map(drop)
    }
}

/// Returns the next offset to fetch. The last batch may be cut off.
fn read_batches(mut input: Bytes, mut next: i64, mut deliver: impl FnMut(&[u8], i64)) -> anyhow::Result<i64> {
    while input.len() >= HEADER_BYTES {
        let header = BatchHeader::read(&input)?;
        if input.len() < header.bytes {
            break;
        }
        let batch = Batch::parse(input.split_to(header.bytes))?;
        let after = |delta: u32| header.base_offset + i64::from(delta) + 1;
        if !header.is_control {
            batch.walk(|record| deliver(record.value.unwrap_or_default(), after(record.offset_delta)))?;
        }
        next = after(header.last_offset_delta);
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::kafka::batch_of;

    #[test]
    fn a_marker_is_passed_over_and_a_batch_that_is_cut_off_is_fetched_again() {
        let (records, mut input) =
            (batch_of(&[&Bytes::from("a"), &Bytes::from("b")], |_| None), BytesMut::new());
        records.put_at(5, &mut input);
        Batch::marker(1, 0, true, 0).put_at(7, &mut input);
        records.put_at(8, &mut input);
        input.truncate(input.len() - 1);
        let mut delivered = Vec::new();
        let next = read_batches(input.freeze(), 5, |body, offset| delivered.push((body[0], offset))).unwrap();
        assert_eq!((delivered, next), (vec![(b'a', 6), (b'b', 7)], 8));
    }
}
