//! The hashes by which a batch is found in the key index. They are stored, so the functions never change.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Origin, Record};

const KEY_SEED: u64 = 0x6261_7463_686b_6579;
const ID_SEED: u64 = 0x6261_7463_685f_6964;
/// Message ids end in a counter, so the ids of a batch usually have one or two hashes without these bytes.
const ID_COUNTER_BYTES: usize = 3;
/// So many hashes make a batch too large to be stored, so collecting more would only take memory.
const HASHES_MAX: usize = 1 << 21;

pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, KEY_SEED)
}

#[expect(clippy::indexing_slicing, reason = "the end is at most the length")]
pub fn id_hash(id: &str) -> u64 {
    xxh3_64_with_seed(&id.as_bytes()[..id.len().saturating_sub(ID_COUNTER_BYTES)], ID_SEED)
}

/// The distinct hashes of the ids and keys of one batch.
#[derive(Debug, Default)]
pub struct IndexHashes {
    hashes: Vec<u64>,
    last_id: Option<u64>,
    last_key: Option<u64>,
}

impl IndexHashes {
    /// Adds the record's id, its key, and each key that it has as a message.
    #[inline]
    pub fn add(&mut self, record: &Record<'_>, origin: Origin) {
        if let Some(key) = record.key {
            self.add_key(key);
        }
        // Without headers, a record that a client built has no id and no other key.
        if origin == Origin::Records && record.headers.len() == 0 {
            return;
        }
        if let Some(id) = record.id() {
            self.add_id(id);
        }
        record.keys(origin).for_each(|key| self.add_key(key.as_bytes()));
    }

    #[inline]
    pub fn add_id(&mut self, id: &str) {
        let hash = id_hash(id);
        if self.last_id.replace(hash) != Some(hash) {
            self.push(hash);
        }
    }

    #[inline]
    pub fn add_key(&mut self, key: &[u8]) {
        let hash = key_hash(key);
        if self.last_key.replace(hash) != Some(hash) {
            self.push(hash);
        }
    }

    fn push(&mut self, hash: u64) {
        if self.hashes.len() == 2 * HASHES_MAX {
            self.deduplicate();
        }
        self.hashes.push(hash);
    }

    fn deduplicate(&mut self) {
        self.hashes.sort_unstable();
        self.hashes.dedup();
        self.hashes.truncate(HASHES_MAX);
    }

    /// Returns them in ascending order, each as 8 bytes in little endian.
    pub fn finish(mut self) -> Bytes {
        self.deduplicate();
        Vec::from_iter(self.hashes.into_iter().map(u64::to_le_bytes)).into_flattened().into()
    }
}
