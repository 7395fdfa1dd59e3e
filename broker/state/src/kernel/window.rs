//! The message-id window: a repeated send is stored once and gets the first answer.
//!
//! A repeat has the id and the content of the first send ([`Fingerprint`]). Below the feature level that
//! brings this, it has the id, and what the window learned then it keeps: until such an id leaves the window
//! it stands for every message that has it.
//!
//! Which ids are in the window depends on the log alone: an id leaves when the log time is
//! `MESSAGE_ID_WINDOW_MS` past its store time, or when `MESSAGE_ID_WINDOW_IDS_MAX` newer ones came.
//! The topic number is part of the key, so a topic deleted and made again starts afresh, and texts
//! that are ids in two topics do not meet.
//!
//! Ids are stored as 128-bit hashes: at four million ids the chance that two collide is below 2⁻⁸³. The content
//! changes only the upper half, so one look into the table finds all messages with an id. A producer that reuses
//! one message object gives millions of messages the same id, and each would lengthen every later probe. The table
//! therefore holds only a few entries with one id, and the rest are in an ordered set.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use hashbrown::HashTable;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features::{self, FeatureLevel};
use ledgermq_common::limits::{MESSAGE_ID_WINDOW_IDS_MAX, MESSAGE_ID_WINDOW_MS};
use ledgermq_common::{PhysicalOffset, ResetMark};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::time::Rewind;
use crate::defects::{self, Defect};
use crate::message::append::AppendedMessage;
use crate::message::fingerprint::Fingerprint;
use crate::names::{ConsumerGroupId, TopicId};

/// Ids per sealed chunk; a snapshot shares the sealed ones and copies the newest. They fill a block of
/// the allocator, which would round another size up by as much as a ninth.
const CHUNK_IDS: usize = 128 * 1024 / size_of::<WindowEntry>();
/// A table is rebuilt as a whole, inside apply. One for four million ids would hold heartbeats up, and need
/// its memory twice meanwhile. With so many, a full window takes two thirds of 16,384 slots in each.
const TABLES: usize = 368;
/// A table that uses less than this part of its capacity shrinks, so the memory of a burst is released with its ids.
const SPARSE_PART: usize = 8;
/// Entries with one id in a table.
const SAME_ID_MAX: usize = 4;
/// Part of what is persisted, like the hash function itself.
const KEY_SEED: u64 = 0x4c65_6467_6572_4d51;

/// Failures of consumers meet no message.
const FAILURE_SEED: u64 = 0x4661_696c_6564_4d51;
const BATCH_SEED: u64 = 0x4261_7463_6865_4d51;
const HANDOVER_SEED: u64 = 0x4861_6e64_6564_4d51;

/// One stored message, as its id finds it. There may be four million, so none has room between its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(Rust, packed(4))]
pub(crate) struct WindowEntry {
    pub(crate) key: u128,
    pub(crate) queue: u32,
    pub(crate) offset: u64,
    pub(crate) stored_at: UnixMillis,
}

fn id_hash(seed: u64, topic: TopicId, id: &[u8]) -> u128 {
    xxh3_128_with_seed(id, seed ^ u64::from(topic.get()))
}

/// What a message is looked for by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowKey {
    /// Of the id within its topic.
    id: u128,
    /// ... and of the content, where that counts.
    whole: u128,
    /// The same, except for an event: the key that it had below [`features::EVENT_IDENTITY`].
    former: u128,
}

impl WindowKey {
    /// Of an ordinary message.
    pub(crate) fn new(level: FeatureLevel, topic: TopicId, message: &AppendedMessage) -> Self {
        Self::seeded(KEY_SEED, level, topic, &message.id, || message.fingerprint())
    }

    /// Ids seeded otherwise never meet these.
    pub(crate) fn seeded(
        seed: u64,
        level: FeatureLevel,
        topic: TopicId,
        id: &[u8],
        fingerprint: impl FnOnce() -> Fingerprint,
    ) -> Self {
        let id = id_hash(seed, topic, id);
        let content_counts =
            level >= features::REPEATS_HAVE_ONE_CONTENT && !defects::is_active(Defect::RepeatById);
        if !content_counts {
            return Self::of_id(id);
        }
        let (fingerprint, with) = (fingerprint(), |content: u64| id ^ (u128::from(content) << 64));
        let former = with(fingerprint.get());
        let whole = if level >= features::EVENT_IDENTITY { with(fingerprint.essential()) } else { former };
        Self { id, whole, former }
    }

    fn of_id(id: u128) -> Self {
        Self { id, whole: id, former: id }
    }

    /// Of a message that is not in a command (yet).
    pub(crate) fn known_by(level: FeatureLevel, topic: TopicId, id: &str, fingerprint: Fingerprint) -> Self {
        Self::seeded(KEY_SEED, level, topic, id.as_bytes(), || fingerprint)
    }

    /// Of a message that a consumer group could not process: the record it had, and the last reset before.
    pub(crate) fn of_failure(group: ConsumerGroupId, delivered: PhysicalOffset, reset: ResetMark) -> Self {
        let place = [delivered.get().to_le_bytes(), reset.get().to_le_bytes()].concat();
        let id = id_hash(FAILURE_SEED, TopicId(group.get()), &place);
        Self::of_id(id)
    }

    /// Of a batch record without a producer id.
    pub(crate) fn of_batch(topic: TopicId, identity: u128) -> Self {
        let id = id_hash(BATCH_SEED, topic, &identity.to_le_bytes());
        Self::of_id(id)
    }

    /// Of the marker with this number among those of one [handover](crate::routing::handovers).
    pub(crate) fn of_handover(key: u64, number: u32) -> Self {
        Self::of_id(xxh3_128_with_seed(&key.to_le_bytes(), HANDOVER_SEED ^ u64::from(number)))
    }

    /// The same for all messages with one id.
    pub(crate) fn id(self) -> u128 {
        self.id
    }

    /// To be stored as.
    pub(crate) fn get(self) -> u128 {
        self.whole
    }
}

#[derive(Debug)]
pub(crate) struct MessageIdWindow {
    /// Oldest first; all but the last hold `CHUNK_IDS` entries.
    chunks: VecDeque<Arc<Vec<WindowEntry>>>,
    /// Sequence number of the first entry of the first chunk; a multiple of `CHUNK_IDS`.
    first_chunk_at: u64,
    /// Sequence number of the oldest id that is still in the window.
    oldest: u64,
    next: u64,
    /// The lower halves of the sequence numbers of the ids in the window, by key, in [`TABLES`] parts.
    by_key: Vec<HashTable<u32>>,
    /// The entries that are not in a table: lower and upper half of the key, and sequence number.
    same_id: BTreeSet<(u64, u64, u64)>,
    /// A chunk that left, to be the next one. Memory that a restore took on its thread would not be used again
    /// by the thread of apply.
    spare: Option<Vec<WindowEntry>>,
    /// Holds the content of a table while that is rebuilt.
    rebuilding: Vec<u32>,
}

impl Default for MessageIdWindow {
    fn default() -> Self {
        let by_key = vec![HashTable::new(); TABLES];
        Self {
            chunks: VecDeque::new(),
            first_chunk_at: 0,
            oldest: 0,
            next: 0,
            by_key,
            same_id: BTreeSet::new(),
            spare: None,
            rebuilding: Vec::new(),
        }
    }
}

/// By bits that a table does not use itself: those are the lowest and the highest.
fn table_of(hash: u64) -> usize {
    ((hash >> 32) & 0xff_ffff) as usize % TABLES
}

impl MessageIdWindow {
    pub(crate) fn len(&self) -> usize {
        (self.next - self.oldest) as usize
    }

    pub(crate) fn find(&self, key: WindowKey) -> Option<WindowEntry> {
        let is_same = |found: u128| found == key.whole || found == key.former || found == key.id;
        let hash = key.id as u64;
        let found =
            self.by_key[table_of(hash)].find(hash, |&low| is_same(self.at(whole(low, self.oldest)).key));
        let in_set = |key: u128| {
            let (lower, upper) = halves(key);
            self.same_id.range((lower, upper, 0)..=(lower, upper, u64::MAX)).next().map(|entry| entry.2)
        };
        let sequence = found.map(|&low| whole(low, self.oldest));
        sequence
            .or_else(|| in_set(key.whole))
            .or_else(|| in_set(key.former))
            .or_else(|| in_set(key.id))
            .map(|sequence| *self.at(sequence))
    }

    /// The tables are far larger than the processor's caches. With nothing between the looks, it waits for the
    /// memory of many at once.
    pub(crate) fn prefetch(&self, keys: &[WindowKey]) {
        for key in keys {
            let hash = key.id as u64;
            std::hint::black_box(self.by_key[table_of(hash)].find(hash, |_| true));
        }
    }

    /// All ordinary messages with an id, whatever their content.
    pub(crate) fn with_id(&self, topic: TopicId, id: &[u8]) -> impl Iterator<Item = WindowEntry> {
        self.with_seeded_id(KEY_SEED, topic, id)
    }

    /// The same for the keys of [`WindowKey::seeded`].
    pub(crate) fn with_seeded_id(
        &self,
        seed: u64,
        topic: TopicId,
        id: &[u8],
    ) -> impl Iterator<Item = WindowEntry> {
        let low_half = id_hash(seed, topic, id) as u64;
        let in_set = self.same_id.range((low_half, 0, 0)..=(low_half, u64::MAX, u64::MAX));
        self.in_table(low_half).chain(in_set.map(|entry| *self.at(entry.2)))
    }

    fn in_table(&self, low_half: u64) -> impl Iterator<Item = WindowEntry> {
        let with_hash =
            self.by_key[table_of(low_half)].iter_hash(low_half).map(|&low| *self.at(whole(low, self.oldest)));
        with_hash.filter(move |entry| entry.key as u64 == low_half)
    }

    /// Adds a message that [`Self::find`] does not know.
    pub(crate) fn insert(&mut self, entry: WindowEntry) {
        if self.len() == MESSAGE_ID_WINDOW_IDS_MAX {
            self.drop_oldest();
        }
        if self.chunks.back().is_none_or(|chunk| chunk.len() == CHUNK_IDS) {
            let mut chunk = self.spare.take().unwrap_or_else(|| Vec::with_capacity(CHUNK_IDS));
            chunk.clear();
            self.chunks.push_back(Arc::new(chunk));
        }
        let newest = self.chunks.back_mut().expect("a chunk was pushed");
        Arc::make_mut(newest).push(entry);
        let sequence = self.next;
        self.next += 1;
        let (lower, upper) = halves(entry.key);
        if self.in_table(lower).count() >= SAME_ID_MAX {
            self.same_id.insert((lower, upper, sequence));
            return;
        }
        let (chunks, first_chunk_at, oldest) = (&self.chunks, self.first_chunk_at, self.oldest);
        let hash_of = |&low: &u32| entry_at(chunks, first_chunk_at, whole(low, oldest)).key as u64;
        let table = &mut self.by_key[table_of(entry.key as u64)];
        if table.len() == table.capacity() {
            // Ids that left still take room. Left to itself the table would double for them.
            // It keeps its allocation: apply changes threads, and new ones would fragment the heap of each.
            self.rebuilding.extend(table.drain());
            table.reserve(self.rebuilding.len() + self.rebuilding.len() / 4 + 1, hash_of);
            for low in self.rebuilding.drain(..) {
                table.insert_unique(hash_of(&low), low, hash_of);
            }
        }
        table.insert_unique(entry.key as u64, sequence as u32, hash_of);
    }

    /// Lets go of the ids that are too old at log time `now`.
    pub(crate) fn expire(&mut self, now: UnixMillis) {
        while self.oldest < self.next
            && now.saturating_ms_since(self.at(self.oldest).stored_at) > MESSAGE_ID_WINDOW_MS
        {
            self.drop_oldest();
        }
    }

    pub(crate) fn rewind(&mut self, rewind: Rewind) {
        let is_ahead = |entry: &WindowEntry| { entry.stored_at } > rewind.to;
        for chunk in self.chunks.iter_mut().filter(|chunk| chunk.last().is_some_and(is_ahead)) {
            Arc::make_mut(chunk)
                .iter_mut()
                .for_each(|entry| entry.stored_at = rewind.to.min(entry.stored_at));
        }
    }

    /// The sequence number the next id gets; ids keep theirs as long as the process lives.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.next
    }

    /// The ids in the window, oldest first, to be read without the state lock.
    pub(crate) fn view(&self) -> WindowView {
        self.view_from(self.oldest)
    }

    /// The ids in the window from a sequence number on.
    pub(crate) fn view_from(&self, sequence: u64) -> WindowView {
        let skip = (sequence.max(self.oldest) - self.first_chunk_at) as usize;
        // A view keeps its chunks alive, also those whose ids leave the window meanwhile.
        let chunks = self.chunks.iter().skip(skip / CHUNK_IDS).cloned().collect();
        WindowView { chunks, skip: skip % CHUNK_IDS }
    }

    fn drop_oldest(&mut self) {
        let sequence = self.oldest;
        let key = self.at(sequence).key;
        let table = &mut self.by_key[table_of(key as u64)];
        match table.find_entry(key as u64, |&low| low == sequence as u32) {
            Ok(found) => {
                found.remove();
            }
            Err(_) => {
                let (lower, upper) = halves(key);
                let was_in_set = self.same_id.remove(&(lower, upper, sequence));
                assert!(was_in_set, "every id in the window is in its table or in the set");
            }
        }
        if table.len() < table.capacity() / SPARSE_PART {
            let (chunks, first_chunk_at) = (&self.chunks, self.first_chunk_at);
            let hash_of = |&low: &u32| entry_at(chunks, first_chunk_at, whole(low, sequence)).key as u64;
            table.shrink_to(2 * table.len(), hash_of);
        }
        self.oldest += 1;
        if self.oldest - self.first_chunk_at == CHUNK_IDS as u64 {
            self.spare = self.chunks.pop_front().and_then(Arc::into_inner);
            self.first_chunk_at = self.oldest;
        }
    }

    fn at(&self, sequence: u64) -> &WindowEntry {
        entry_at(&self.chunks, self.first_chunk_at, sequence)
    }
}

fn halves(key: u128) -> (u64, u64) {
    (key as u64, (key >> 64) as u64)
}

/// The sequence number at or behind `oldest` that ends in `low`; a window is far shorter than 2³².
fn whole(low: u32, oldest: u64) -> u64 {
    oldest + u64::from(low.wrapping_sub(oldest as u32))
}

fn entry_at(chunks: &VecDeque<Arc<Vec<WindowEntry>>>, first_chunk_at: u64, sequence: u64) -> &WindowEntry {
    let position = (sequence - first_chunk_at) as usize;
    &chunks[position / CHUNK_IDS][position % CHUNK_IDS]
}

/// The window at one moment.
#[derive(Debug, Clone)]
pub(crate) struct WindowView {
    chunks: Vec<Arc<Vec<WindowEntry>>>,
    skip: usize,
}

impl WindowView {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &WindowEntry> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).skip(self.skip)
    }
}
/// In the window, instead of a queue: the message was stored as a timer, at the physical offset that
/// stands for the queue offset. No topic has so many queues.
pub(crate) const TIMER_QUEUE: u32 = u32::MAX;
/// Part of what is persisted. Ids of half messages and of ordinary messages never meet.
pub(crate) const HALF_KEY_SEED: u64 = 0x4861_6c66_4d65_7373;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(topic: u32, id: &[u8]) -> WindowKey {
        WindowKey::seeded(KEY_SEED, FeatureLevel::FIRST, TopicId(topic), id, || {
            unreachable!("it does not count")
        })
    }

    fn key_of(number: u64) -> WindowKey {
        key(1, &number.to_le_bytes())
    }

    fn entry(number: u64, stored_at: u64) -> WindowEntry {
        WindowEntry { key: key_of(number).get(), queue: 0, offset: number, stored_at: UnixMillis(stored_at) }
    }

    #[test]
    fn the_tables_shrink_after_a_burst() {
        let mut window = MessageIdWindow::default();
        (0..100_000).for_each(|number| window.insert(entry(number, number)));
        window.expire(UnixMillis(MESSAGE_ID_WINDOW_MS + 99_000));
        assert!((99_000..100_000).all(|number| window.find(key_of(number)) == Some(entry(number, number))));
        assert!(window.by_key.iter().map(HashTable::capacity).sum::<usize>() < 20_000);
    }

    #[test]
    fn a_table_is_rebuilt_in_place_at_a_steady_rate() {
        const IDS: u64 = 1_200;
        let in_first_table = |number| WindowKey::of_id(key_of(number).get() & !(0xff_ffff << 32));
        let (mut window, mut addresses, mut rebuilds) = (MessageIdWindow::default(), BTreeSet::new(), 0);
        for number in 0..100_000 {
            let (now, capacity) = (number * (MESSAGE_ID_WINDOW_MS / IDS), window.by_key[0].capacity());
            window.insert(WindowEntry { key: in_first_table(number).get(), ..entry(number, now) });
            window.expire(UnixMillis(now));
            if number > IDS {
                let table = &window.by_key[0];
                rebuilds += usize::from(table.capacity() > capacity + 1);
                addresses.extend(table.iter().next().map(|first| std::ptr::from_ref(first).addr()));
                assert!(window.find(in_first_table(number - IDS)).is_some());
            }
        }
        assert!(rebuilds > 0);
        let spread = addresses.last().expect("an id") - addresses.first().expect("an id");
        assert!(spread < window.by_key[0].allocation_size() / 2, "the table moved by {spread} bytes");
    }

    #[test]
    fn ids_leave_in_order_when_they_are_too_old() {
        let mut window = MessageIdWindow::default();
        for number in 0..10_000 {
            window.insert(entry(number, number));
        }
        window.expire(UnixMillis(MESSAGE_ID_WINDOW_MS + 5_000));
        assert_eq!(window.len(), 5_000);
        assert_eq!(window.find(key_of(4_999)), None);
        assert_eq!(window.find(key_of(5_000)), Some(entry(5_000, 5_000)));
        let offsets: Vec<u64> = window.view().iter().map(|entry| entry.offset).collect();
        assert_eq!(offsets, (5_000..10_000).collect::<Vec<u64>>());
    }

    #[test]
    fn the_oldest_id_makes_room_when_the_window_is_full() {
        let mut window = MessageIdWindow::default();
        for number in 0..MESSAGE_ID_WINDOW_IDS_MAX as u64 + 3 {
            window.insert(entry(number, 1));
        }
        assert_eq!(window.len(), MESSAGE_ID_WINDOW_IDS_MAX);
        assert_eq!(window.find(key_of(2)), None);
        assert_eq!(window.find(key_of(3)), Some(entry(3, 1)));
    }

    #[test]
    fn many_messages_with_one_id_are_found_and_expire_without_lengthening_probes() {
        let id = key(1, b"reused").id;
        let of_content = |content: u64| WindowKey { id, former: id, whole: id ^ (u128::from(content) << 64) };
        let mut window = MessageIdWindow::default();
        for content in 1..=1_000 {
            assert_eq!(window.find(of_content(content)), None);
            window.insert(WindowEntry { key: of_content(content).get(), ..entry(content, content) });
        }
        assert_eq!(window.in_table(id as u64).count(), SAME_ID_MAX);
        window.expire(UnixMillis(MESSAGE_ID_WINDOW_MS + 501));
        let offset = |content| window.find(of_content(content)).map(|found| found.offset);
        assert_eq!([1, 500, 501, 1_000].map(offset), [None, None, Some(501), Some(1_000)]);
        assert_eq!(window.with_id(TopicId(1), b"reused").count(), 500);
    }

    #[test]
    fn the_same_text_in_two_topics_is_two_ids() {
        assert_ne!(key(1, b"order-1"), key(2, b"order-1"));
    }
}
