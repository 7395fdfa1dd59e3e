//! Kafka's Produce request, version 7, with `acks=all`, to partition 0 of the topic.
//!
//! A broker handles the requests of a connection one after the other, so Kafka's producers put all waiting messages
//! into one record batch. This one does the same, without lingering.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use anyhow::Context as _;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_records::{Batch, BatchBuilder, Codec};

use super::{ANSWER_WITHIN, Dialect, Event};

/// Api key and version.
pub(crate) const PRODUCE: [i16; 2] = [0, 7];
const API_VERSIONS: [i16; 2] = [18, 0];
const ACKS_ALL: i16 = -1;
const NULL_STRING: i16 = -1;
/// The default of Kafka's Java producer.
const REQUESTS_IN_FLIGHT_MAX: usize = 5;
const BATCH_BODY_BYTES_MAX: usize = 256 * 1024;
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 16;

#[derive(Default)]
pub(crate) struct Kafka {
    /// The messages of each request without a response, which arrive in this order.
    in_flight: VecDeque<RangeInclusive<u64>>,
    /// The size of the [table](crate::table); without one, messages have no key.
    keys: Option<u64>,
}

impl Kafka {
    pub(crate) fn with_keys(keys: u64) -> Self {
        Self { keys: Some(keys), ..Self::default() }
    }
}

impl Dialect for Kafka {
    fn greet(&self, out: &mut BytesMut) {
        request(out, API_VERSIONS, |_| {});
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < REQUESTS_IN_FLIGHT_MAX
    }

    fn publish(&mut self, first: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut) {
        let body_bytes = bodies.first().map_or(0, |body| body.len());
        let per_batch = (BATCH_BODY_BYTES_MAX / body_bytes.max(1)).max(1);
        for (first, bodies) in (first..).step_by(per_batch).zip(bodies.chunks(per_batch)) {
            let key =
                |delta| self.keys.map(|keys| crate::table::key_of_message(first + u64::from(delta), keys));
            let batch = batch_of(bodies, key);
            request(out, PRODUCE, |out| put_produce(out, None, topic, &batch));
            self.in_flight.push_back(first..=first + bodies.len() as u64 - 1);
        }
    }

    fn read(&mut self, input: &mut BytesMut, _: &mut BytesMut) -> anyhow::Result<Option<Event>> {
        let Some(mut length) = input.get(..4) else { return Ok(None) };
        let end = 4 + length.get_u32() as usize;
        if input.len() < end {
            return Ok(None);
        }
        let response = input.split_to(end);
        let Some(numbers) = self.in_flight.pop_front() else { return Ok(Some(Event::Ready)) };
        // The length, the correlation id and the number of topics precede the topic's name.
        let mut rest = response.get(12..).context("a truncated response")?;
        let name_bytes = usize::from(rest.try_get_u16()?);
        // The number of partitions and the partition precede its error code.
        let mut rest = rest.get(name_bytes + 8..).context("a truncated response")?;
        Ok(Some(Event::Confirmed { numbers, is_stored: rest.try_get_i16()? == 0 }))
    }
}

pub(crate) fn batch_of(bodies: &[&Bytes], key: impl Fn(u32) -> Option<String>) -> Batch {
    let now = i64::try_from(SystemClock.now().get()).unwrap_or(i64::MAX);
    let mut batch =
        BatchBuilder::with_capacity(bodies.iter().map(|body| body.len() + RECORD_OVERHEAD_BYTES).sum());
    for (delta, body) in (0..).zip(bodies) {
        batch.push(delta, now, key(delta).as_deref().map(str::as_bytes), Some(body), std::iter::empty());
    }
    batch.finish(Codec::None).0
}

pub(crate) fn put_produce(out: &mut BytesMut, transactional_id: Option<&str>, topic: &str, batch: &Batch) {
    match transactional_id {
        Some(id) => put_string(out, id),
        None => out.put_i16(NULL_STRING),
    }
    out.put_i16(ACKS_ALL);
    out.put_u32(ANSWER_WITHIN.as_millis() as u32);
    put_partition(out, topic);
    out.put_u32(batch.bytes().len() as u32);
    out.put_slice(batch.bytes());
}

/// One topic, with the one partition 0.
pub(crate) fn put_partition(out: &mut BytesMut, topic: &str) {
    out.put_u32(1);
    put_string(out, topic);
    out.put_u32(1);
    out.put_u32(0);
}

pub(crate) fn put_string(out: &mut BytesMut, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

pub(crate) fn request(out: &mut BytesMut, [key, version]: [i16; 2], put_body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    out.put_i16(key);
    out.put_i16(version);
    // The correlation id and the client id.
    out.put_u32(0);
    out.put_i16(NULL_STRING);
    put_body(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}
