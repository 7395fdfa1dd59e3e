//! The audit log (ADR 0087): an outbox in the state, and a topic with one queue.
//!
//! An entry that changes a user or a quota puts its event into the outbox, from which the leader moves it to the
//! topic. Until the topic has its first event, the outbox is the whole log, and a ring.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `Audited` | `a` 3, number u64 | log time, action, and the user before and after where it was about one; without secrets |
//! | `AuditHead` | `a` 5 | [`AuditHead`] |
//!
//! Invariants:
//! - Numbers are consecutive: first those in the topic, then those in the outbox.
//! - An event in the topic goes only when the retention time of the topic has passed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_access::User;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;

use super::commands::audit_log::{AppendAudit, AuditHead};
use super::commands::users::{AuditedAction, NoteDeed};
use super::{Access, HasAccess};
use crate::encoding::encoded::Encoded;
use crate::encoding::record::{alone, in_map};
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::inconsistency::{Inconsistency, require};
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;
use crate::names::TopicId;

/// Of the ring.
pub(crate) const OUTBOX_EVENTS_MAX: usize = 10_000;
pub(crate) const OUTBOX_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    head: AuditHead,
    outbox: BTreeMap<u64, Arc<Audited>>,
    /// As it is stored.
    outbox_bytes: usize,
}

/// An event in the outbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audited {
    pub at: UnixMillis,
    pub action: AuditedAction,
    pub before: Option<Arc<User>>,
    pub after: Option<Arc<User>>,
}

impl Encoded for Audited {
    fn put(&self, out: &mut BytesMut) {
        self.at.put(out);
        self.action.put(out);
        for user in [&self.before, &self.after] {
            Vec::from_iter(user.clone()).put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let (at, action) = (Encoded::read(reader, "at")?, Encoded::read(reader, "action")?);
        let mut user = |field| Vec::<Arc<User>>::read(reader, field).map(|mut users| users.pop());
        Ok(Self { at, action, before: user("before")?, after: user("after")? })
    }
}

impl AuditLog {
    fn load(&mut self, number: u64, audited: Arc<Audited>) {
        self.outbox_bytes += stored_bytes(&audited);
        self.outbox.insert(number, audited);
    }

    /// The number of the next event in the topic.
    fn next(&self) -> u64 {
        self.outbox.first_key_value().map_or(self.head.next.max(1), |(number, _)| *number)
    }
}

fn stored_bytes(audited: &Audited) -> usize {
    let mut stored = BytesMut::new();
    audited.put(&mut stored);
    stored.len()
}

in_map! { Audited => Arc<Audited>, Access.audit.outbox, |access, number, audited| {
    access.audit.load(number, audited);
} }
alone! { AuditHead => AuditHead, Access.audit.head }

impl Access {
    pub(crate) fn is_audit_topic(&self, topic: TopicId) -> bool {
        self.audit.head.exists() && self.audit.head.topic == topic
    }

    /// Whether the size limit of the log applies to the topic.
    pub(crate) fn expires_by_size(&self, kernel: &Kernel, topic: TopicId) -> bool {
        kernel.topic_config(topic).deletes_by_age() && !self.is_audit_topic(topic)
    }

    pub(crate) fn record_action(&mut self, kernel: &mut Kernel, command: NoteDeed) {
        self.remember(
            kernel,
            Audited { at: kernel.scalars.now, action: command.action, before: None, after: None },
        );
    }

    pub(super) fn remember(&mut self, kernel: &mut Kernel, audited: Audited) {
        let number = self.audit.next() + self.audit.outbox.len() as u64;
        self.audit.load(number, Arc::new(audited));
        kernel.dirty.insert(RecordKey::Audited(number));
        let is_full = |log: &AuditLog| {
            log.outbox.len() > OUTBOX_EVENTS_MAX
                || (log.outbox_bytes > OUTBOX_BYTES_MAX && log.outbox.len() > 1)
        };
        while !self.audit.head.exists() && is_full(&self.audit) {
            self.drop_oldest_event(kernel);
        }
    }

    fn drop_oldest_event(&mut self, kernel: &mut Kernel) {
        let Some((number, oldest)) = self.audit.outbox.pop_first() else { return };
        self.audit.outbox_bytes -= stored_bytes(&oldest);
        kernel.dirty.insert(RecordKey::Audited(number));
    }

    pub(crate) fn append_audit(
        &mut self,
        kernel: &mut Kernel,
        command: AppendAudit,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let AppendAudit { number, moved, head, append } = command;
        let (count, waiting) = (append.messages.len() as u64, self.audit.outbox.len() as u64);
        if number != self.audit.next() || moved != count.min(waiting) {
            return Err(Refusal::AuditLogChanged);
        }
        if number.checked_add(count) != Some(head.next) || head.topic != append.topic {
            return Err(Refusal::Malformed);
        }
        kernel.append(&append, payload_at, |_| false, effects)?;
        (0..moved).for_each(|_| self.drop_oldest_event(kernel));
        self.audit.head = head;
        kernel.dirty.insert(RecordKey::AuditHead(Alone));
        Ok(())
    }
}

impl<S: HasAccess> State<S> {
    /// The head, and the oldest `max` events of the outbox with their numbers.
    pub fn audit_log(&self, max: usize) -> (AuditHead, Vec<(u64, Arc<Audited>)>) {
        let applied = self.applied_state();
        let oldest = applied.access().audit.outbox.iter().take(max);
        (
            applied.access().audit.head.clone(),
            oldest.map(|(number, audited)| (*number, Arc::clone(audited))).collect(),
        )
    }

    /// The events of the outbox, the newest first, from the one before `before`.
    pub fn audited(&self, before: Option<u64>, max: usize) -> Vec<(u64, Arc<Audited>)> {
        let applied = self.applied_state();
        let events = applied.access().audit.outbox.range(..before.unwrap_or(u64::MAX));
        events.rev().take(max).map(|(number, audited)| (*number, Arc::clone(audited))).collect()
    }
}

impl AuditLog {
    pub(super) fn check_invariants(&self) -> Result<(), Inconsistency> {
        let Some((&last, _)) = self.outbox.last_key_value() else { return Ok(()) };
        let follows_topic = !self.head.exists() || self.next() == self.head.next;
        require(
            follows_topic && last + 1 - self.next() == self.outbox.len() as u64,
            "sequence of audit event",
            last,
        )
    }
}
