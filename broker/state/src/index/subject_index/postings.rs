//! The terms under which a subject is indexed, and the terms that a filter looks up.
//!
//! | Subject or filter | Terms |
//! |---|---|
//! | subject `a/b/c` | the texts `a/`, `a/b/` and `a/b/c`; `b` at level 1; `c` at level 2 |
//! | filter `a/b/c` | `a/b/c` |
//! | filter `a/b/#` | `a/b/`, or `a/b` |
//! | filter `a/+/c` | `a/` and `c` at level 2 |

use bytes::{BufMut as _, BytesMut};
use ledgermq_common::subjects::is_wildcard;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::index::derived_files::FileKind;
use crate::index::runs::sorted::Entry;
use crate::index::runs::{u32_at, u64_at};

/// Deeper levels are indexed only as a part of the whole subject.
const LEVELS: usize = 8;
/// The term of a message whose subject is illegal or could not be read. Every search finds it.
pub(super) const UNKNOWN: u32 = 0;

/// A term of the message at a queue offset. Stored as u32 and u64, little endian.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    pub(super) term: u32,
    pub(super) offset: u64,
}

impl Entry for Posting {
    const KIND: FileKind = FileKind::Keys;
    const MAGIC: [u8; 8] = *b"LMQSUB01";
    const BYTES: usize = 12;
    type Horizon = u64;

    fn put(&self, out: &mut BytesMut) {
        out.put_u32_le(self.term);
        out.put_u64_le(self.offset);
    }

    #[inline]
    fn read(bytes: &[u8]) -> Self {
        Self { term: u32_at(bytes, 0), offset: u64_at(bytes, 4) }
    }

    fn horizon(&self) -> u64 {
        self.offset
    }

    fn may_follow(&self, previous: &Self) -> bool {
        previous <= self
    }
}

/// Level 0 stands for a text that begins at the first level.
fn term(level: usize, text: &str) -> u32 {
    xxh3_64_with_seed(text.as_bytes(), level as u64) as u32
}

/// The first levels, each with its number and the text before it.
fn levels(text: &str) -> impl Iterator<Item = (usize, &str, &str)> {
    text.split('/').enumerate().take(LEVELS).scan(0, move |start, (number, level)| {
        let before = &text[..*start];
        *start += level.len() + 1;
        Some((number, before, level))
    })
}

pub(super) fn terms_of(subject: &str) -> impl Iterator<Item = u32> {
    let later = levels(subject).skip(1);
    later.flat_map(|(number, before, level)| [term(0, before), term(number, level)]).chain([term(0, subject)])
}

/// Alternatives, of which a matching subject has all terms of one. An empty one stands for every subject.
pub(super) fn alternatives_of(filter: &str) -> Vec<Vec<u32>> {
    if !filter.split('/').any(is_wildcard) {
        return vec![vec![term(0, filter)]];
    }
    let mut rest =
        levels(filter).skip_while(|(number, _, level)| !is_wildcard(level) && *number < LEVELS - 1);
    let Some((_, prefix, level)) = rest.next() else { return vec![Vec::new()] };
    let Some(parent) = prefix.strip_suffix('/') else { return vec![literal_terms(rest).collect()] };
    let below = literal_terms(rest).chain([term(0, prefix)]).collect();
    if level == "#" { vec![below, vec![term(0, parent)]] } else { vec![below] }
}

fn literal_terms<'a>(levels: impl Iterator<Item = (usize, &'a str, &'a str)>) -> impl Iterator<Item = u32> {
    levels.filter(|(_, _, level)| !is_wildcard(level)).map(|(number, _, level)| term(number, level))
}
