//! Builds a batch from borrowed messages, so that a front can pack a send straight from its request (ADR 0065).

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::Message;
use ledgermq_common::{QueueId, TopicName};
use ledgermq_records::{BatchBuilder, Codec, IndexHashes, MessageView};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::packing::is_worth_packing;
use crate::request::records::{NewBatch, Packed};

/// The parts of a message that a batch stores. One value is refilled for all messages of a send.
#[derive(Debug, Default)]
pub struct PlainMessage<'a> {
    pub id: &'a str,
    pub born_at: UnixMillis,
    pub tag: Option<&'a str>,
    pub keys: Vec<&'a str>,
    pub message_group: Option<&'a str>,
    pub trace_context: Option<&'a str>,
    /// User properties, including the hidden ones, sorted by name.
    pub user: Vec<(&'a str, &'a str)>,
    pub body: &'a [u8],
}

impl<'a> PlainMessage<'a> {
    /// Empties the message and keeps its allocations.
    #[inline]
    pub fn reset(&mut self, born_at: UnixMillis) {
        (self.id, self.born_at, self.body) = ("", born_at, &[]);
        (self.tag, self.message_group, self.trace_context) = (None, None, None);
        self.keys.clear();
        self.user.clear();
    }

    pub(super) fn fill(&mut self, message: &'a Message, now: UnixMillis) -> &Self {
        let Message { id, born_at, properties, body, .. } = message;
        self.reset(born_at.unwrap_or(now));
        (self.id, self.body) = (id, body);
        self.tag = properties.tag.as_deref();
        self.message_group = properties.message_group.as_deref();
        self.trace_context = properties.trace_context.as_deref();
        self.keys.extend(properties.keys.iter().map(String::as_str));
        self.user.extend(properties.user.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        self
    }
}

/// The identity of a send in the deduplication window: the ids and contents of its messages, in their order. It omits
/// the fields that a retry may change. It is stored, so the function never changes.
#[derive(Default)]
pub(super) struct Identity {
    first_id: Option<u64>,
    content: u64,
}

impl Identity {
    pub fn add(&mut self, message: &PlainMessage<'_>) {
        self.first_id.get_or_insert_with(|| xxh3_64(message.id.as_bytes()));
        let hash = &mut self.content;
        let mut add = |field: u64, bytes: &[u8]| *hash = xxh3_64_with_seed(bytes, hash.wrapping_add(field));
        add(1, message.id.as_bytes());
        message.tag.iter().for_each(|tag| add(2, tag.as_bytes()));
        message.keys.iter().for_each(|key| add(3, key.as_bytes()));
        message.message_group.iter().for_each(|group| add(4, group.as_bytes()));
        for (name, value) in &message.user {
            add(5, name.as_bytes());
            add(6, value.as_bytes());
        }
        add(7, message.body);
    }

    pub fn finish(&self) -> u128 {
        (u128::from(self.first_id.unwrap_or(0)) << 64) | u128::from(self.content)
    }
}

pub struct Packer {
    builder: BatchBuilder,
    hashes: IndexHashes,
    identity: Identity,
    value_bytes: usize,
    /// Taken from the first message.
    shared: Option<Packed>,
    joined_keys: String,
}

impl Packer {
    /// `bytes` is the expected size of the batch.
    pub fn with_capacity(bytes: usize) -> Self {
        Self {
            builder: BatchBuilder::with_capacity(bytes),
            hashes: IndexHashes::default(),
            identity: Identity::default(),
            value_bytes: 0,
            shared: None,
            joined_keys: String::new(),
        }
    }

    /// Appends a message that its front has validated; the properties may be in any order. Returns `None` if it
    /// would not come back exactly, and the packer must then be dropped.
    #[must_use]
    pub fn push(&mut self, message: &mut PlainMessage<'_>) -> Option<()> {
        message.user.sort_unstable_by_key(|(name, _)| *name);
        if message.user.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return None;
        }
        self.identity.add(message);
        self.push_unhashed(message)
    }

    /// For a caller that has computed the identity.
    pub(super) fn push_unhashed(&mut self, message: &PlainMessage<'_>) -> Option<()> {
        let &PlainMessage { id, born_at, tag, message_group, trace_context, body, .. } = message;
        // Hidden names sort before all others.
        let hidden = message.user.iter().take_while(|(name, _)| name.starts_with('\u{1}')).count();
        let (hidden, shown) = message.user.split_at(hidden);
        let shared = self.shared.get_or_insert_with(|| Packed {
            first_id: id.to_owned(),
            is_fifo: message_group.is_some(),
            hidden: hidden.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        });
        let shared_hidden = shared.hidden.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        if shared.is_fifo != message_group.is_some()
            || !shared_hidden.eq(hidden.iter().copied())
            || message.keys.iter().any(|key| key.contains(' '))
        {
            return None;
        }
        let keys = match message.keys.as_slice() {
            [] => None,
            [key] => Some(*key),
            keys => {
                keys.iter().for_each(|key| self.hashes.add_key(key.as_bytes()));
                self.joined_keys.clear();
                self.joined_keys.extend(keys.iter().flat_map(|key| [" ", *key]).skip(1));
                Some(self.joined_keys.as_str())
            }
        };
        let view = MessageView { id, born_at, tag, keys, message_group, trace_context, body };
        self.builder.push_view(&view, shown.iter().copied()).then_some(())?;
        self.hashes.add_id(id);
        keys.iter().for_each(|keys| self.hashes.add_key(keys.as_bytes()));
        self.value_bytes += body.len();
        Some(())
    }

    /// Returns `None` if the messages are too few or too large to be stored as a batch.
    pub fn finish(self, topic: TopicName, queue: Option<QueueId>, born_host: String) -> Option<NewBatch> {
        if !is_worth_packing(self.builder.count() as usize, self.value_bytes) {
            return None;
        }
        let (batch, summary) = self.builder.finish(Codec::None);
        Some(NewBatch {
            topic,
            queue,
            generation: 0,
            batch,
            identity: self.identity.finish(),
            hashes: self.hashes.finish(),
            tags: summary.tags,
            has_null_key: summary.has_null_key,
            value_bytes: self.value_bytes as u64,
            born_host,
            packed: self.shared,
            needs_predecessor: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_identity_keeps_its_value_and_ignores_what_a_retry_may_change() {
        for (born_at, trace_context) in [(UnixMillis(1), None), (UnixMillis(2), Some("trace"))] {
            let message = PlainMessage {
                id: "id-1",
                born_at,
                tag: Some("paid"),
                keys: vec!["k1", "k2"],
                message_group: Some("account"),
                trace_context,
                user: vec![("a", "1")],
                body: b"body",
            };
            let mut identity = Identity::default();
            identity.add(&message);
            identity.add(&message);
            assert_eq!(identity.finish(), 0x4788_b441_b115_a61c_156f_677a_91ce_adb1);
        }
    }
}
