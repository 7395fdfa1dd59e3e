//! `AppendAudit`: number u64, moved u64, the new [`AuditHead`], then as `AppendMessages`.

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;

use crate::encoding::encoded::{Encoded, encoded_fields};
use crate::encoding::header::{Body, CommandError, Kind, put_header};
use crate::encoding::wire::{FieldReader, put_count};
use crate::message::append::AppendMessages;
use crate::message::record::ToRecord;
use crate::names::TopicId;

/// Where the audit log ends. It has its default until the first event is in the topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditHead {
    pub topic: TopicId,
    /// The number of the first event in the topic, and its offset.
    pub first: u64,
    pub first_offset: u64,
    pub next: u64,
    /// Of the last event.
    pub hash: String,
    /// The id of the broker group's identity, which a restore or recovery changes.
    pub identity: u64,
    /// The intents without an outcome, by number: the id of each, and when its outcome is overdue.
    pub open: BTreeMap<u64, (u64, UnixMillis)>,
    /// The highest intent whose outcome was recorded as unknown because it was overdue.
    pub abandoned: u64,
}

encoded_fields!(AuditHead { topic, first, first_offset, next, hash, identity, open, abandoned });

impl AuditHead {
    pub fn exists(&self) -> bool {
        self.next > 0
    }
}

/// Appends events that the leader has numbered and linked, unless the audit log has changed since.
#[derive(Debug, Clone, PartialEq)]
pub struct AppendAudit {
    /// Of the first event.
    pub number: u64,
    /// So many of the first events leave the outbox.
    pub moved: u64,
    pub head: AuditHead,
    pub append: AppendMessages,
}

pub fn encode_append_audit(
    stamped_at: UnixMillis,
    head: &AuditHead,
    moved: u64,
    events: &[impl ToRecord],
) -> Bytes {
    let mut out = BytesMut::new();
    put_header(&mut out, Kind::AppendAudit, stamped_at);
    put_fields(&mut out, head.next - events.len() as u64, moved, head);
    out.put_u32_le(head.topic.get());
    put_count(&mut out, events.len());
    for event in events {
        event.record().put(&mut out, head.topic);
    }
    out.freeze()
}

fn put_fields(out: &mut BytesMut, number: u64, moved: u64, head: &AuditHead) {
    out.put_u64_le(number);
    out.put_u64_le(moved);
    Encoded::put(head, out);
}

impl Body for AppendAudit {
    fn put(&self, out: &mut BytesMut) {
        put_fields(out, self.number, self.moved, &self.head);
        self.append.put(out);
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let (number, moved) = (reader.u64("number")?, reader.u64("moved")?);
        let head = Encoded::read(reader, "head")?;
        Ok(Self { number, moved, head, append: AppendMessages::read(reader)? })
    }
}
