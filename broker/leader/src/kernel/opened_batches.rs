//! A cache of opened batch records, so that a batch is decompressed once and not for each of its messages.
//!
//! A committed record never changes, so an entry is never wrong.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::PhysicalOffset;
use ledgermq_state::OpenedBatch;
use parking_lot::Mutex;

const BYTES_MAX: usize = 64 * 1024 * 1024;
/// What an entry takes besides its batch.
const ENTRY_BYTES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct OpenedBatches(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    /// With the number of the last use.
    batches: BTreeMap<PhysicalOffset, (u64, Arc<OpenedBatch>)>,
    by_use: BTreeMap<u64, PhysicalOffset>,
    uses: u64,
    /// The value of `uses` at the last sweep.
    swept_at: u64,
    bytes: usize,
}

impl OpenedBatches {
    pub fn get(&self, at: PhysicalOffset) -> Option<Arc<OpenedBatch>> {
        let cache = &mut *self.0.lock();
        let (used, batch) = cache.batches.get_mut(&at)?;
        if *used != cache.uses || *used <= cache.swept_at {
            cache.uses += 1;
            cache.by_use.remove(&std::mem::replace(used, cache.uses));
            cache.by_use.insert(cache.uses, at);
        }
        Some(Arc::clone(batch))
    }

    pub fn insert(&self, at: PhysicalOffset, batch: &Arc<OpenedBatch>) {
        let cache = &mut *self.0.lock();
        if cache.batches.contains_key(&at) {
            return;
        }
        cache.bytes += ENTRY_BYTES + batch.memory_bytes();
        cache.evict_while(|cache, _| cache.bytes > BYTES_MAX);
        cache.uses += 1;
        cache.by_use.insert(cache.uses, at);
        cache.batches.insert(at, (cache.uses, Arc::clone(batch)));
    }

    /// Drops the batches that were not used since the previous call.
    pub fn sweep(&self) {
        let cache = &mut *self.0.lock();
        cache.evict_while(|cache, used| used <= cache.swept_at);
        cache.swept_at = cache.uses;
    }
}

impl Cache {
    /// Evicts in the order of last use.
    fn evict_while(&mut self, is_evicted: impl Fn(&Self, u64) -> bool) {
        while let Some((&used, &at)) =
            self.by_use.first_key_value().filter(|(used, _)| is_evicted(self, **used))
        {
            self.by_use.remove(&used);
            self.bytes -= self.batches.remove(&at).map_or(0, |(_, batch)| ENTRY_BYTES + batch.memory_bytes());
        }
    }
}
