//! What a section stores for one record of a queue.

use bytes::{BufMut as _, Bytes};
use ledgermq_common::PhysicalOffset;

use super::origins::{FileContent, Origins};
use crate::index::consume_queue::span::Span;
use crate::kernel::key_index::hashes_of_relocated;
use crate::message::reference::DeadLetterRecord;
use crate::message::relocated::Relocated;
use crate::names::TopicId;

#[derive(Debug)]
pub(crate) struct KeptItem {
    pub(crate) content: ItemContent,
    pub(crate) origins: Origins,
}

#[derive(Debug)]
pub(crate) enum ItemContent {
    Record(Relocated),
    /// A dead letter or a retry. A copy of its message follows it, and its `physical` is the distance to that copy.
    Reference {
        span: Span,
        reference: DeadLetterRecord,
        message: Bytes,
        message_origins: Origins,
    },
}

impl KeptItem {
    pub(crate) fn record(record: Relocated, origins: Origins) -> Self {
        Self { content: ItemContent::Record(record), origins }
    }

    /// `None` for a reference, which only a kept file can hold.
    pub(crate) fn into_record(self) -> Option<Relocated> {
        match self.content {
            ItemContent::Record(record) => Some(record),
            ItemContent::Reference { .. } => None,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match &self.content {
            ItemContent::Record(record) => record.bytes(),
            ItemContent::Reference { reference, message, .. } => reference.encoded_bytes() + message.len(),
        }
    }

    /// Includes the origins of its messages; `None` for a marker.
    pub(crate) fn origin_bounds(&self) -> Option<std::ops::Range<PhysicalOffset>> {
        let record_bytes = match &self.content {
            ItemContent::Record(record) => record.record_bytes(),
            ItemContent::Reference { reference, .. } => reference.encoded_bytes(),
        };
        (record_bytes > 0).then(|| self.origins.bounds(record_bytes as u32))
    }

    /// Those of the key index. References are searched by reading their queue, as in the log.
    pub(super) fn hashes(&self, topic: TopicId) -> Vec<u64> {
        match &self.content {
            ItemContent::Record(record) => hashes_of_relocated(topic, record),
            ItemContent::Reference { .. } => Vec::new(),
        }
    }

    /// Appends it to a file. Returns its spans, with the position of the record as their `physical`.
    pub(super) fn put(&self, file: &mut FileContent) -> Vec<Span> {
        let at = file.begin_record(&self.origins);
        let physical = PhysicalOffset(at as u64);
        let spans = match &self.content {
            ItemContent::Record(record) => {
                record.put_record(&mut file.bytes);
                record.spans(physical).collect()
            }
            ItemContent::Reference { span, reference, message, message_origins } => {
                file.bytes.put_bytes(0, reference.encoded_bytes());
                let distance = PhysicalOffset((file.begin_record(message_origins) - at) as u64);
                file.bytes.put_slice(message);
                let encoded = DeadLetterRecord { physical: distance, ..reference.clone() }.encode();
                file.bytes[at..at + encoded.len()].copy_from_slice(&encoded);
                vec![Span { physical, ..*span }]
            }
        };
        for span in spans.iter().filter(|span| span.record_bytes > 0) {
            file.list(at, &self.origins, span.position()..span.position() + span.count);
        }
        spans
    }
}
