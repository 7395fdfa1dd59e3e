//! A cache of what the subjects in a stream look like, so that a session which is behind reads only its own messages.
//!
//! Without it, each of 10,000 devices that return after an hour would read an hour of everybody's records. With it, the
//! first one does, and the others compare 16 bytes for each message. A signature has a 16-bit hash of each of the first
//! eight levels, so a filter is a mask and a value, whatever wildcards it has.
//!
//! The cache is filled by reads, and so costs a publish nothing. A committed message never changes, so it stays valid
//! across elections.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use ledgermq_state::TopicId;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

pub const BLOCK_OFFSETS: u64 = 1024;
/// 64 MiB, for four million messages. Beyond it the block that was added first is dropped.
const BLOCKS_MAX: usize = 4096;
const LEVELS: usize = 8;
const LEVEL_BITS: usize = 16;
const LEVEL_MASK: u128 = 0xffff;
/// An offset without a visible message. A level that exists has an odd hash, and every subject has a first level.
const NO_MESSAGE: u128 = 0;
/// A message without a legal subject.
const UNKNOWN: u128 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Block {
    topic: TopicId,
    queue: u32,
    number: u64,
}

impl Block {
    pub fn of(topic: TopicId, queue: u32, offset: u64) -> Self {
        Self { topic, queue, number: offset / BLOCK_OFFSETS }
    }

    pub fn start(self) -> u64 {
        self.number * BLOCK_OFFSETS
    }
}

pub fn signature(subject: &str) -> u128 {
    subject
        .split('/')
        .take(LEVELS)
        .enumerate()
        .fold(0, |all, (level, text)| all | hash_of(text) << (level * LEVEL_BITS))
}

fn hash_of(level: &str) -> u128 {
    (u128::from(xxh3_64(level.as_bytes())) & LEVEL_MASK) | 1
}

/// Matches the signature of every subject that its filter matches, and few others.
#[derive(Debug, Clone, Copy)]
pub struct Pattern {
    mask: u128,
    value: u128,
}

impl Pattern {
    pub fn of(filter: &str) -> Self {
        let (mut pattern, mut levels) = (Self { mask: 0, value: 0 }, filter.split('/'));
        for shift in (0..LEVELS).map(|level| level * LEVEL_BITS) {
            let (mask, value) = match levels.next() {
                Some("#") => break,
                Some("+") => (1, 1),
                Some(text) => (LEVEL_MASK, hash_of(text)),
                None => (LEVEL_MASK, 0),
            };
            pattern = Self { mask: pattern.mask | mask << shift, value: pattern.value | value << shift };
        }
        pattern
    }

    fn matches(self, signature: u128) -> bool {
        signature & self.mask == self.value
    }
}

#[derive(Debug, Default)]
pub struct Signatures(Mutex<Blocks>);

#[derive(Debug, Default)]
struct Blocks {
    /// Each from its first offset on, without a gap.
    blocks: HashMap<Block, Vec<u128>>,
    order: VecDeque<Block>,
}

impl Signatures {
    /// The offsets of the block from `from` on that may match, and the offset up to which the block is known.
    pub fn candidates(&self, block: Block, from: u64, patterns: &[Pattern]) -> (Vec<u64>, u64) {
        let all = self.0.lock();
        let known = all.blocks.get(&block).map_or(&[][..], Vec::as_slice);
        let may_match = |signature: u128| match signature {
            NO_MESSAGE => false,
            UNKNOWN => true,
            _ => patterns.iter().any(|pattern| pattern.matches(signature)),
        };
        let later = (block.start()..).zip(known).skip((from - block.start()) as usize);
        let candidates = later.filter(|(_, signature)| may_match(**signature)).map(|(offset, _)| offset);
        (candidates.collect(), block.start() + known.len() as u64)
    }

    /// Records the messages at `offsets`, unless another read has extended the block meanwhile.
    pub fn extend(&self, block: Block, offsets: Range<u64>, messages: &[(u64, Option<u128>)]) {
        let Blocks { blocks, order } = &mut *self.0.lock();
        let known = blocks.entry(block).or_insert_with(|| {
            order.push_back(block);
            Vec::new()
        });
        if block.start() + known.len() as u64 == offsets.start && !offsets.is_empty() {
            known.resize((offsets.end - block.start()) as usize, NO_MESSAGE);
            for (offset, signature) in messages.iter().filter(|(offset, _)| offsets.contains(offset)) {
                known[(offset - block.start()) as usize] = signature.unwrap_or(UNKNOWN);
            }
        }
        if order.len() > BLOCKS_MAX
            && let Some(oldest) = order.pop_front()
        {
            blocks.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use ledgermq_common::subjects::matches;

    use super::*;

    #[test]
    fn the_candidates_of_a_filter_are_the_messages_that_match_it_and_those_without_a_subject() {
        let subjects = ["a", "a/", "a/b", "a/c", "/b", "a/b/c", "1/2/3/4/5/6/7/8", "1/2/3/4/5/6/7/8/9"];
        let (cache, block) = (Signatures::default(), Block::of(TopicId(1), 0, 5_000));
        let offset = |position: usize| block.start() + 2 * position as u64;
        let mut messages: Vec<_> =
            subjects.iter().enumerate().map(|(at, it)| (offset(at), Some(signature(it)))).collect();
        messages.push((offset(20), None));
        cache.extend(block, block.start()..offset(21), &messages);
        cache.extend(block, block.start()..offset(1), &[]);
        for filter in ["#", "+", "a", "a/#", "a/+", "+/b", "a/+/#", "a/b/c", "1/+/3/4/5/6/7/#", "x/#"] {
            let matching = (1..subjects.len()).filter(|at| matches(filter, subjects[*at])).chain([20]);
            let expected = (matching.map(offset).collect(), offset(21));
            assert_eq!(cache.candidates(block, offset(1), &[Pattern::of(filter)]), expected, "{filter}");
        }
    }
}
