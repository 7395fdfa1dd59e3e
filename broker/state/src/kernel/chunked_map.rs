//! An ordered map that is cheap to clone, however large it is. Its keys are the numbers of topics, device sessions or
//! retained messages.
//!
//! Entries are stored in shared chunks of [`CHUNK_KEYS`] consecutive ids. A clone copies one pointer for each
//! chunk, and the first change of a chunk that is still shared copies that chunk.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::names::{CatalogId, TopicId};

const CHUNK_KEYS: u64 = 256;

/// Sorted by id, and never empty.
type Chunk<K, V> = Vec<(K, V)>;

#[derive(Debug, Clone)]
pub(crate) struct ChunkedMap<V, K = TopicId> {
    chunks: BTreeMap<u64, Arc<Chunk<K, V>>>,
    len: usize,
}

impl<V, K> Default for ChunkedMap<V, K> {
    fn default() -> Self {
        Self { chunks: BTreeMap::new(), len: 0 }
    }
}

/// A number that is assigned in sequence, so that chunks are dense.
pub(crate) trait ChunkKey: Copy + Ord {
    fn number(self) -> u64;
}

impl ChunkKey for TopicId {
    fn number(self) -> u64 {
        self.get().into()
    }
}

impl ChunkKey for CatalogId {
    fn number(self) -> u64 {
        self.get().into()
    }
}

impl ChunkKey for u64 {
    fn number(self) -> u64 {
        self
    }
}

fn chunk_number(id: &impl ChunkKey) -> u64 {
    id.number() / CHUNK_KEYS
}

fn position<K: ChunkKey, V>(chunk: &Chunk<K, V>, id: &K) -> Result<usize, usize> {
    chunk.binary_search_by_key(id, |(id, _)| *id)
}

impl<V: Clone, K: ChunkKey> ChunkedMap<V, K> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, id: &K) -> Option<&V> {
        let chunk = self.chunks.get(&chunk_number(id))?;
        Some(&chunk[position(chunk, id).ok()?].1)
    }

    pub(crate) fn contains_key(&self, id: &K) -> bool {
        self.get(id).is_some()
    }

    pub(crate) fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        let chunk = self.chunks.get_mut(&chunk_number(id))?;
        let at = position(chunk, id).ok()?;
        Some(&mut Arc::make_mut(chunk)[at].1)
    }

    pub(crate) fn get_or_insert_with(&mut self, id: K, value: impl FnOnce() -> V) -> &mut V {
        let chunk = Arc::make_mut(self.chunks.entry(chunk_number(&id)).or_default());
        let at = position(chunk, &id).unwrap_or_else(|at| {
            chunk.insert(at, (id, value()));
            self.len += 1;
            at
        });
        &mut chunk[at].1
    }

    pub(crate) fn insert(&mut self, id: K, value: V) -> Option<V> {
        if let Some(present) = self.get_mut(&id) {
            return Some(std::mem::replace(present, value));
        }
        self.get_or_insert_with(id, || value);
        None
    }

    pub(crate) fn remove(&mut self, id: &K) -> Option<V> {
        let chunk = self.chunks.get_mut(&chunk_number(id))?;
        let at = position(chunk, id).ok()?;
        let (_, value) = Arc::make_mut(chunk).remove(at);
        if chunk.is_empty() {
            self.chunks.remove(&chunk_number(id));
        }
        self.len -= 1;
        Some(value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.values().flat_map(|chunk| chunk.iter()).map(|(id, value)| (id, value))
    }

    /// The entries with an id greater than `id`.
    pub(crate) fn after(&self, id: K) -> impl Iterator<Item = (&K, &V)> {
        let later = self
            .chunks
            .range(chunk_number(&id)..)
            .flat_map(move |(_, chunk)| chunk[chunk.partition_point(|(other, _)| *other <= id)..].iter());
        later.map(|(id, value)| (id, value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(id, _)| id)
    }

    pub(crate) fn last_key(&self) -> Option<K> {
        Some(self.chunks.last_key_value()?.1.last()?.0)
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.chunks.into_values().flat_map(|chunk| (0..chunk.len()).map(move |at| chunk[at].0))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.values_mut().flat_map(|chunk| Arc::make_mut(chunk).iter_mut()).map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map_and_its_clones_do_not_change(
            steps in proptest::collection::vec((0..4u8, (0..40u32).prop_map(|id| id * 32), any::<u8>()), 0..200),
        ) {
            let (mut map, mut model, mut clones) = (ChunkedMap::default(), BTreeMap::new(), Vec::new());
            for (step, id, value) in steps {
                let id = TopicId(id);
                match step {
                    0 => prop_assert_eq!(map.insert(id, value), model.insert(id, value)),
                    1 => prop_assert_eq!(map.remove(&id), model.remove(&id)),
                    2 => map.get_mut(&id).into_iter().chain(model.get_mut(&id)).for_each(|of| *of = value),
                    _ => clones.push((map.clone(), model.clone())),
                }
                prop_assert!(map.after(id).eq(model.iter().filter(|(other, _)| **other > id)));
            }
            for (map, model) in clones.into_iter().chain([(map, model)]) {
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.last_key(), model.keys().next_back().copied());
                prop_assert!(map.iter().eq(model.iter()));
                prop_assert!(map.into_keys().eq(model.into_keys()));
            }
        }
    }
}
