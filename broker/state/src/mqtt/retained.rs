//! The last retained message of each subject.
//!
//! A value is a copy in the state, and no reference to the log. So it outlives retention without holding a segment,
//! and every snapshot has it. The price is memory, which [`RETAINED_BYTES_MAX`] bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{DeviceMessage, RETAINED_BYTES_MAX, RETAINED_MAX, is_marked_retained};
use ledgermq_common::message::BodyEncoding;

use super::Mqtt;
use super::commands::DeleteRetained;
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::in_large_map;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::append::StoredAt;
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::time::Rewind;
use crate::message::append::{AppendMessages, AppendedMessage};
use crate::message::record::StoredMessage;
use crate::names::TopicId;

/// Estimates of memory, beside the lengths of texts. They decide what apply accepts, so they never change.
const VALUE_BYTES: usize = 384;
const PROPERTY_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retained {
    pub message: DeviceMessage,
    /// The payload is still compressed.
    pub is_gzip: bool,
    pub topic: TopicId,
    pub stored_at: UnixMillis,
    /// Of the entry that stored it.
    pub log_index: u64,
}

encoded_fields!(Retained { message, is_gzip, topic, stored_at, log_index });

impl Retained {
    pub fn expires_at(&self) -> Option<UnixMillis> {
        self.message.expiry_s.map(|seconds| self.stored_at.saturating_add_ms(u64::from(seconds) * 1000))
    }

    fn bytes(&self) -> usize {
        let message = &self.message;
        VALUE_BYTES + message.subject.len() + message.bytes() + message.user_properties.len() * PROPERTY_BYTES
    }
}

/// All but `values` is derived.
#[derive(Debug, Default)]
pub(crate) struct RetainedTable {
    pub(crate) values: ChunkedMap<Arc<Retained>, u64>,
    pub(crate) by_subject: BTreeMap<String, u64>,
    by_topic: BTreeSet<(TopicId, u64)>,
    pub(crate) expiries: BTreeSet<(UnixMillis, u64)>,
    pub(crate) bytes: usize,
}

in_large_map! { Retained => Arc<Retained>, Mqtt.retained.values, |mqtt, number, value| {
    mqtt.retained.insert(number, value);
} }

impl RetainedTable {
    fn insert(&mut self, number: u64, value: Arc<Retained>) {
        self.by_subject.insert(value.message.subject.clone(), number);
        self.by_topic.insert((value.topic, number));
        self.expiries.extend(value.expires_at().map(|at| (at, number)));
        self.bytes += value.bytes();
        self.values.insert(number, value);
    }
}

impl Mqtt {
    /// Retains the marked messages that another producer has just stored in a bound topic.
    pub(crate) fn retain_marked(
        &mut self,
        kernel: &mut Kernel,
        command: &AppendMessages,
        stored: &[StoredAt],
    ) {
        let bindings = &self.bindings.topics;
        let is_bound = !bindings.is_empty()
            && kernel
                .topics
                .get(&command.topic)
                .is_some_and(|topic| bindings.contains_key(topic.name.as_str()));
        if !is_bound {
            return;
        }
        for (message, _) in command.messages.iter().zip(stored).filter(|(_, at)| !at.repeated) {
            self.retain_or_count(kernel, command.topic, message);
        }
    }

    /// For a message whose producer cannot be told that the table is full.
    pub(super) fn retain_or_count(&mut self, kernel: &mut Kernel, topic: TopicId, message: &AppendedMessage) {
        if !self.retain(kernel, topic, message) {
            self.counters.not_retained += 1;
            kernel.dirty.insert(RecordKey::DeviceCounters(Alone));
        }
    }

    /// Replaces the value of the message's subject, if the message is marked. An empty body removes the value.
    /// `false`: the table is full, and nothing changed.
    pub(super) fn retain(&mut self, kernel: &mut Kernel, topic: TopicId, message: &AppendedMessage) -> bool {
        let Some(value) = self.retained_value(kernel, topic, message) else { return true };
        let table = &self.retained;
        let known = table.by_subject.get(&value.message.subject).copied();
        if value.message.payload.is_empty() {
            known.into_iter().for_each(|number| self.remove_retained(kernel, number));
            return true;
        }
        let freed = known.and_then(|number| table.values.get(&number)).map_or(0, |old| old.bytes());
        if table.bytes - freed + value.bytes() > RETAINED_BYTES_MAX
            || (known.is_none() && table.values.len() >= RETAINED_MAX)
        {
            return false;
        }
        let number = known.unwrap_or_else(|| table.values.last_key().map_or(1, |last| last + 1));
        self.remove_retained(kernel, number);
        self.retained.insert(number, Arc::new(value));
        true
    }

    fn retained_value(&self, kernel: &Kernel, topic: TopicId, message: &AppendedMessage) -> Option<Retained> {
        let stored =
            StoredMessage::decode(&message.record).ok().filter(|it| is_marked_retained(&it.properties))?;
        let name = kernel.topics.get(&topic)?.name.as_str();
        // A slice would keep the whole entry in memory.
        let message =
            DeviceMessage::from_stored(name, &stored.properties, Bytes::copy_from_slice(&stored.body))?;
        let (stored_at, log_index) = (kernel.scalars.now, kernel.applying_index.get());
        let is_gzip = stored.body_encoding == BodyEncoding::Gzip;
        let is_admitted = self.bindings.admits(name, &message.subject, stored_at);
        is_admitted.then_some(Retained { message, is_gzip, topic, stored_at, log_index })
    }

    pub(crate) fn delete_retained(&mut self, kernel: &mut Kernel, command: &DeleteRetained) -> bool {
        let known = self.retained.by_subject.get(&command.subject).copied();
        known.into_iter().for_each(|number| self.remove_retained(kernel, number));
        known.is_some()
    }

    pub(super) fn drop_retained_of(&mut self, kernel: &mut Kernel, topic: TopicId) {
        let of_topic = self.retained.by_topic.range((topic, 0)..=(topic, u64::MAX));
        let numbers: Vec<u64> = of_topic.map(|(_, number)| *number).collect();
        numbers.into_iter().for_each(|number| self.remove_retained(kernel, number));
    }

    /// Returns how many values expired.
    pub(super) fn expire_retained(&mut self, kernel: &mut Kernel, max: usize) -> usize {
        let due = self.retained.expiries.range(..=(kernel.scalars.now, u64::MAX)).take(max);
        let numbers: Vec<u64> = due.map(|(_, number)| *number).collect();
        numbers.iter().for_each(|number| self.remove_retained(kernel, *number));
        numbers.len()
    }

    fn remove_retained(&mut self, kernel: &mut Kernel, number: u64) {
        kernel.dirty.insert(RecordKey::Retained(number));
        let table = &mut self.retained;
        let Some(value) = table.values.remove(&number) else { return };
        table.by_subject.remove(&value.message.subject);
        table.by_topic.remove(&(value.topic, number));
        if let Some(at) = value.expires_at() {
            table.expiries.remove(&(at, number));
        }
        table.bytes -= value.bytes();
    }

    pub(super) fn rewind_retained(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let ahead = self.retained.values.iter().filter(|(_, value)| value.stored_at > rewind.to);
        for (number, mut value) in Vec::from_iter(ahead.map(|(number, value)| (*number, Arc::clone(value)))) {
            self.remove_retained(kernel, number);
            Arc::make_mut(&mut value).stored_at = rewind.to;
            self.retained.insert(number, value);
        }
    }
}
