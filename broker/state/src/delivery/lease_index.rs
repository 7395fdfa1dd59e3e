//! An ordered index of leases by one of their fields.
//!
//! The leases of one receive agree in every indexed field and mostly have consecutive offsets. An entry is therefore a
//! bitmap of 64 offsets, and a batch is added or removed in one step. The order is that of (key, queue, offset).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

const BLOCK_OFFSETS: u64 = u64::BITS as u64;

/// Offsets of one queue that share a bitmap.
#[derive(Debug, Clone, Copy)]
pub(super) struct Block {
    queue: u32,
    number: u64,
    bits: u64,
}

impl Block {
    pub(super) fn of(queue: u32, offset: u64) -> Self {
        Self { queue, number: offset / BLOCK_OFFSETS, bits: 1 << (offset % BLOCK_OFFSETS) }
    }

    pub(super) fn is_shared(one: u64, other: u64) -> bool {
        one / BLOCK_OFFSETS == other / BLOCK_OFFSETS
    }

    /// The offset must belong to this block.
    pub(super) fn with(self, offset: u64) -> Self {
        debug_assert_eq!(offset / BLOCK_OFFSETS, self.number);
        Self { bits: self.bits | 1 << (offset % BLOCK_OFFSETS), ..self }
    }
}

#[derive(Debug)]
pub(crate) struct LeaseIndex<K> {
    /// (key, queue, block) → bitmap, which is never 0.
    blocks: BTreeMap<(K, u32, u64), u64>,
    len: usize,
}

impl<K> Default for LeaseIndex<K> {
    fn default() -> Self {
        Self { blocks: BTreeMap::new(), len: 0 }
    }
}

impl<K: Ord + Copy> LeaseIndex<K> {
    pub(super) fn insert(&mut self, key: K, block: Block) {
        let bits = self.blocks.entry((key, block.queue, block.number)).or_default();
        self.len += (block.bits & !*bits).count_ones() as usize;
        *bits |= block.bits;
    }

    /// Returns whether it had all of these offsets.
    pub(super) fn remove(&mut self, key: K, block: Block) -> bool {
        let Entry::Occupied(mut entry) = self.blocks.entry((key, block.queue, block.number)) else {
            return false;
        };
        let removed = entry.get() & block.bits;
        self.len -= removed.count_ones() as usize;
        *entry.get_mut() &= !removed;
        if *entry.get() == 0 {
            entry.remove();
        }
        removed == block.bits
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, key: K, queue: u32, offset: u64) -> bool {
        let block = Block::of(queue, offset);
        self.blocks.get(&(key, queue, block.number)).is_some_and(|bits| bits & block.bits != 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, u32, u64)> {
        self.blocks.iter().flat_map(places)
    }

    /// The leases with this key or a greater one.
    pub(crate) fn at_least(&self, key: K) -> impl Iterator<Item = (K, u32, u64)> {
        self.blocks.range((key, 0, 0)..).flat_map(places)
    }

    /// The queue and offset of each lease with this key.
    pub(crate) fn of(&self, key: K) -> impl Iterator<Item = (u32, u64)> {
        self.at_least(key).take_while(move |lease| lease.0 == key).map(|(_, queue, offset)| (queue, offset))
    }
}

fn places<K: Copy>(
    (&(key, queue, block), &bits): (&(K, u32, u64), &u64),
) -> impl Iterator<Item = (K, u32, u64)> + use<K> {
    let rests = std::iter::successors(Some(bits), |rest| Some(rest & (rest - 1)).filter(|rest| *rest != 0));
    rests.map(move |rest| (key, queue, block * BLOCK_OFFSETS + u64::from(rest.trailing_zeros())))
}

#[cfg(test)]
impl<K> LeaseIndex<K> {
    pub(crate) fn entries(&self) -> usize {
        self.blocks.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_index_agrees_with_an_ordered_set(
            steps in proptest::collection::vec((any::<bool>(), 0u8..3, 0u32..2, 55u64..135, 0u64..9), 0..200),
        ) {
            let (mut index, mut set) = (LeaseIndex::default(), BTreeSet::new());
            for (is_insert, key, queue, first, more) in steps {
                let offsets = (first..=first + more).filter(|offset| Block::is_shared(first, *offset));
                let block = offsets.clone().fold(Block::of(queue, first), Block::with);
                let leases = offsets.map(|offset| (key, queue, offset));
                if is_insert {
                    index.insert(key, block);
                    set.extend(leases);
                } else {
                    let missing = leases.filter(|lease| !set.remove(lease)).count();
                    prop_assert_eq!(index.remove(key, block), missing == 0);
                }
                prop_assert_eq!(index.contains(key, queue, first), is_insert);
            }
            prop_assert_eq!(index.len(), set.len());
            prop_assert!(index.iter().eq(set.iter().copied()));
            prop_assert!(index.at_least(1).eq(set.range((1, 0, 0)..).copied()));
            prop_assert!(index.of(1).eq(set.range((1, 0, 0)..(2, 0, 0)).map(|lease| (lease.1, lease.2))));
        }
    }
}
