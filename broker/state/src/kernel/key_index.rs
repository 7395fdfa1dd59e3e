//! The key index: message ids and message keys → where the record lies in the CommitLog.
//!
//! For administrators who look for a message. An entry is a hash of the topic and the text, and the
//! place of the record, 24 bytes; the record itself says whether the text is really its own. It is
//! written when the record is appended, so it finds delayed messages before they are visible.
//!
//! Its [tails](crate::index::runs) are in the order of appending and are searched from end to end. Its runs have the magic
//! `LMQKEY01` and are sorted by hash and physical offset. An entry is, in little endian: hash u64, physical offset u64,
//! topic u32, record bytes u32.
//!
//! A batch record brings its own [hashes](ledgermq_records::IndexHashes), and has one more entry for each 4 KiB of
//! the addresses of its messages. Relocated records have other hashes than those that were sent, because their order in
//! the log says nothing about their age.
//!
//! Nothing that apply decides depends on it.

use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::PhysicalOffset;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::index::derived_files::FileKind;
use crate::index::runs::sorted::{Entry, SortedRun, Source, merge};
use crate::index::runs::{Sealed, u32_at, u64_at};
use crate::message::batch_record::{BatchRecord, BatchSource};
use crate::message::fields::fields;
use crate::message::relocated::Relocated;
use crate::names::TopicId;

/// Part of what is persisted, like the hash function itself. Ids and keys do not meet.
const ID_SEED: u64 = 0x6d65_7373_6167_6569;
const KEY_SEED: u64 = 0x6d65_7373_6167_6b65;
const PLACE_SEED: u64 = 0x6d65_7373_6167_706c;
const BATCH_SEED: u64 = 0x6d65_7373_6167_6261;
const BLOCK_SEED: u64 = 0x6d65_7373_6167_626c;
/// The hashes of a relocated record differ by these bits.
const RELOCATED: u64 = 0x9e37_79b9_7f4a_7c15;
const BLOCK_ADDRESSES: u64 = 4_096;
/// Keys of one message that are indexed; what lies beyond is found by the others. A trace message
/// has the ids of several hundred messages.
const KEYS_PER_MESSAGE_MAX: usize = 1_024;

/// Ordered as in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyEntry {
    pub(crate) hash: u64,
    pub(crate) physical: PhysicalOffset,
    pub(crate) topic: TopicId,
    pub(crate) record_bytes: u32,
}

impl Entry for KeyEntry {
    const KIND: FileKind = FileKind::Keys;
    const MAGIC: [u8; 8] = *b"LMQKEY01";
    const BYTES: usize = 24;
    type Horizon = PhysicalOffset;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.hash);
        out.put_u64_le(self.physical.get());
        out.put_u32_le(self.topic.get());
        out.put_u32_le(self.record_bytes);
    }

    #[inline]
    fn read(bytes: &[u8]) -> Self {
        Self {
            hash: u64_at(bytes, 0),
            physical: PhysicalOffset(u64_at(bytes, 8)),
            topic: TopicId(u32_at(bytes, 16)),
            record_bytes: u32_at(bytes, 20),
        }
    }

    fn horizon(&self) -> PhysicalOffset {
        self.physical
    }

    /// A message may have the same key twice.
    fn may_follow(&self, previous: &Self) -> bool {
        (previous.hash, previous.physical) <= (self.hash, self.physical)
    }
}

/// What a message is looked for by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchKey<'a> {
    MessageId(&'a str),
    Key(&'a str),
}

/// What a reference to a message is found by: it has no id.
pub(crate) fn hash_of_place(physical: PhysicalOffset) -> u64 {
    hash_of(PLACE_SEED, TopicId(0), &physical.get().to_le_bytes())
}

/// The hash of the batch records that may contain the message with this address.
pub(crate) fn hash_of_block(address: u64) -> u64 {
    hash_of(BLOCK_SEED, TopicId(0), &(address / BLOCK_ADDRESSES).to_le_bytes())
}

/// The hash of a sent batch record with a message of which `hash` is the key hash or id hash.
pub(crate) fn hash_in_batch(topic: TopicId, hash: u64) -> u64 {
    hash ^ hash_of(BATCH_SEED, topic, &[])
}

pub(crate) const fn relocated(hash: u64) -> u64 {
    hash ^ RELOCATED
}

pub(crate) type KeyRun = SortedRun<KeyEntry>;
pub(crate) type SealedKeys = Sealed<KeyRun, Vec<KeyEntry>>;

#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    pub(crate) sealed: Arc<SealedKeys>,
    active: Vec<KeyEntry>,
}

impl SearchKey<'_> {
    /// Those of single records and of batch records, as sent and as relocated.
    pub(crate) fn hashes(self, topic: TopicId) -> [u64; 4] {
        let of_batch = match self {
            Self::MessageId(id) => ledgermq_records::id_hash(id),
            Self::Key(key) => ledgermq_records::key_hash(key.as_bytes()),
        };
        let (single, batch) = (self.hash(topic), hash_in_batch(topic, of_batch));
        [single, batch, relocated(single), relocated(batch)]
    }

    /// That of a single record as it was sent.
    pub(crate) fn hash(self, topic: TopicId) -> u64 {
        match self {
            Self::MessageId(id) => hash_of(ID_SEED, topic, id.as_bytes()),
            Self::Key(key) => hash_of(KEY_SEED, topic, key.as_bytes()),
        }
    }
}

fn hash_of(seed: u64, topic: TopicId, text: &[u8]) -> u64 {
    xxh3_64_with_seed(text, seed ^ u64::from(topic.get()))
}

fn hashes_of_single(topic: TopicId, id: &[u8], properties: &[u8]) -> impl Iterator<Item = u64> {
    let keys = keys_in(properties).filter(|key| !key.is_empty()).take(KEYS_PER_MESSAGE_MAX);
    std::iter::once(hash_of(ID_SEED, topic, id)).chain(keys.map(move |key| hash_of(KEY_SEED, topic, key)))
}

/// Those of its ids and keys.
pub(crate) fn hashes_of_relocated(topic: TopicId, item: &Relocated) -> Vec<u64> {
    match item {
        Relocated::Single { message, .. } => {
            hashes_of_single(topic, &message.id, message.properties()).map(relocated).collect()
        }
        Relocated::Batch { record, .. } => {
            let bits = relocated(hash_in_batch(topic, 0));
            record.hashes().map(|hash| hash ^ bits).collect()
        }
        Relocated::Marker { .. } => Vec::new(),
    }
}

impl KeyIndex {
    /// A record was appended; `properties` are its encoded properties.
    pub(crate) fn add(
        &mut self,
        topic: TopicId,
        id: &[u8],
        properties: &[u8],
        physical: PhysicalOffset,
        record_bytes: u32,
    ) {
        let entry = |hash| KeyEntry { hash, physical, topic, record_bytes };
        self.active.extend(hashes_of_single(topic, id, properties).map(entry));
    }

    pub(crate) fn add_relocated(&mut self, topic: TopicId, item: &Relocated, physical: PhysicalOffset) {
        if let Relocated::Batch { record, .. } = item {
            return self.add_batch(record, physical);
        }
        let entry = |hash| KeyEntry { hash, physical, topic, record_bytes: item.record_bytes() as u32 };
        self.active.extend(hashes_of_relocated(topic, item).into_iter().map(entry));
    }

    pub(crate) fn add_batch(&mut self, record: &BatchRecord, physical: PhysicalOffset) {
        let (topic, record_bytes) = (record.topic, record.bytes() as u32);
        let bits = match record.source {
            BatchSource::Sent { .. } => hash_in_batch(topic, 0),
            BatchSource::Relocated { .. } => relocated(hash_in_batch(topic, 0)),
        };
        let last = physical.get() + u64::from(record.count()) - 1;
        let blocks = physical.get() / BLOCK_ADDRESSES..=last / BLOCK_ADDRESSES;
        let of_blocks = blocks.map(|block| hash_of_block(block * BLOCK_ADDRESSES));
        let hashes = record.hashes().map(|hash| hash ^ bits).chain(of_blocks);
        self.active.extend(hashes.map(|hash| KeyEntry { hash, physical, topic, record_bytes }));
    }

    /// A reference to a message was appended.
    pub(crate) fn add_place(&mut self, topic: TopicId, physical: PhysicalOffset, record_bytes: u32) {
        self.active.push(KeyEntry { hash: hash_of_place(physical), physical, topic, record_bytes });
    }

    pub(crate) fn active_len(&self) -> usize {
        self.active.len()
    }

    pub(crate) fn freeze(&mut self) -> Arc<SealedKeys> {
        if !self.active.is_empty() {
            self.sealed.push_tail(std::mem::take(&mut self.active));
        }
        Arc::clone(&self.sealed)
    }

    /// What lies in the active tail with one of these hashes, and the parts to be searched without the lock.
    pub(crate) fn search(&self, hashes: &[u64]) -> (Vec<KeyEntry>, Arc<SealedKeys>) {
        let found = self.active.iter().filter(|entry| hashes.contains(&entry.hash)).copied().collect();
        (found, Arc::clone(&self.sealed))
    }
}

impl SealedKeys {
    /// Entries with this hash at or above `from`, in order, at most `max`.
    pub(crate) fn find(&self, hash: u64, from: PhysicalOffset, max: usize) -> Vec<KeyEntry> {
        let is_before = |entry: KeyEntry| (entry.hash, entry.physical) < (hash, from);
        let in_runs = self
            .runs
            .iter()
            .flat_map(|run| run.starting_at(is_before).take_while(|entry| entry.hash == hash).take(max));
        let in_tails = self.tails.iter().flat_map(|tail| tail.iter().copied());
        let in_tails = in_tails.filter(|entry| entry.hash == hash && entry.physical >= from);
        let mut found: Vec<KeyEntry> = in_runs.chain(in_tails).collect();
        found.sort_unstable();
        found.truncate(max);
        found
    }

    /// Entries with this hash below `before`, unsorted. They include the newest `max`.
    pub(crate) fn find_before(&self, hash: u64, before: PhysicalOffset, max: usize) -> Vec<KeyEntry> {
        let is_before = |entry: KeyEntry| (entry.hash, entry.physical) < (hash, before);
        let in_runs = self
            .runs
            .iter()
            .flat_map(|run| run.before(is_before).take_while(|entry| entry.hash == hash).take(max));
        let in_tails = self.tails.iter().flat_map(|tail| tail.iter().copied());
        in_runs.chain(in_tails.filter(|entry| entry.hash == hash && entry.physical < before)).collect()
    }

    /// All entries of the topics that `keep` names and of records at or above `from`, sorted. Only tails are
    /// held: runs are sorted already.
    pub(crate) fn sorted(
        &self,
        keep: impl Fn(TopicId) -> bool,
        from: PhysicalOffset,
    ) -> impl Iterator<Item = KeyEntry> {
        let mut in_tails: Vec<KeyEntry> = self.tails.iter().flat_map(|tail| tail.iter().copied()).collect();
        in_tails.sort_unstable();
        let mut sources: Vec<Source<'_, KeyEntry>> = vec![Box::new(in_tails.into_iter())];
        sources.extend(self.runs.iter().map(|run| Box::new(run.starting_at(|_| false)) as Source<'_, _>));
        merge(sources).filter(move |entry| entry.physical >= from && keep(entry.topic))
    }
}

/// The keys of encoded properties, without decoding the rest.
fn keys_in(properties: &[u8]) -> impl Iterator<Item = &[u8]> {
    const KEYS: u64 = 3;
    fields(properties).filter(|field| field.number == KEYS).map(|field| field.content)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::index::list_file::Output;
    use crate::index::runs::sorted::write_sorted;
    use crate::index::runs::{RunFile as _, assert_corruption_is_detected};
    use crate::message::properties::encode_to_vec;
    use ledgermq_common::message::MessageProperties;

    #[test]
    fn a_run_finds_entries_by_hash_in_both_directions_and_detects_corruption() {
        let entries = [(1, 10), (3, 5), (3, 7), (3, 9), (4, 1), (4, 1)].map(|(hash, physical)| KeyEntry {
            hash,
            physical: PhysicalOffset(physical),
            topic: TopicId(1),
            record_bytes: 5,
        });
        let whole = write_sorted(Output::memory(), entries.into_iter()).expect("memory").expect("an image");
        assert_corruption_is_detected::<KeyRun>(&whole);
        let run = KeyRun::check(whole).expect("whole");
        assert_eq!(run.horizon(), Some(PhysicalOffset(10)));
        let sealed = SealedKeys { runs: vec![Arc::new(run)], tails: Vec::new() };
        let offsets = |found: Vec<KeyEntry>| Vec::from_iter(found.iter().map(|entry| entry.physical.get()));
        for (from, expected) in [(5, &[5, 7, 9][..]), (6, &[7, 9]), (7, &[7, 9]), (9, &[9]), (10, &[])] {
            assert_eq!(offsets(sealed.find(3, PhysicalOffset(from), 9)), expected, "from {from} on");
        }
        assert!(sealed.find(2, PhysicalOffset(0), 9).is_empty());
        assert_eq!(offsets(sealed.find_before(3, PhysicalOffset(9), 9)), [7, 5]);
    }

    proptest! {
        #[test]
        fn the_keys_of_properties_are_found_without_decoding_them(
            keys in proptest::collection::vec("[a-zé ]{0,200}", 0..6),
            user in proptest::collection::btree_map("[a-z]{1,9}", "[a-z]{0,300}", 0..5),
            deliver_at_ms in proptest::option::of(any::<u64>()),
            tag in proptest::option::of("[a-z]{0,5}"),
        ) {
            let properties = MessageProperties { user, keys, deliver_at_ms, tag, ..Default::default() };
            let encoded = encode_to_vec(&properties);
            let found: Vec<&[u8]> = keys_in(&encoded).collect();
            let expected: Vec<&[u8]> = properties.keys.iter().map(|key| key.as_bytes()).collect();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn bytes_that_are_no_properties_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = keys_in(&bytes).count();
        }
    }
}
