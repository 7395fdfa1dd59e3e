//! The keys that an issuer has published since this process started.
//!
//! A key is *replaced* if it was withdrawn while a newer one was published. Its return means that the key set has gone
//! back. A new key that comes and goes, because caches disagree during a rotation, is not replaced.

use std::collections::{BTreeSet, HashMap};

/// Beyond this, the oldest withdrawn keys are forgotten.
const KEYS_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct KeyHistory {
    /// Counts the different key sets in a row.
    pub version: u64,
    /// By fingerprint.
    keys: HashMap<u64, Record>,
    published: BTreeSet<u64>,
}

struct Record {
    /// The version that first had it.
    since: u64,
    is_replaced: bool,
}

impl KeyHistory {
    /// Returns whether the set differs from the last one.
    pub fn record(&mut self, published: BTreeSet<u64>) -> bool {
        if self.version > 0 && published == self.published {
            return false;
        }
        self.version += 1;
        let since = self.version;
        let of_published = published
            .iter()
            .map(|key| self.keys.entry(*key).or_insert(Record { since, is_replaced: false }).since);
        let newest = of_published.max().unwrap_or(0);
        for withdrawn in self.published.difference(&published) {
            self.keys.entry(*withdrawn).and_modify(|record| record.is_replaced |= record.since < newest);
        }
        if self.keys.len() > KEYS_MAX {
            self.keys
                .retain(|key, record| published.contains(key) || since - record.since < KEYS_MAX as u64 / 2);
        }
        self.published = published;
        true
    }

    pub fn is_replaced(&self, key: u64) -> bool {
        self.keys.get(&key).is_some_and(|record| record.is_replaced)
    }

    /// Whether the issuer has published it, and does not now.
    pub fn is_withdrawn(&self, key: u64) -> bool {
        !self.published.contains(&key) && self.keys.contains_key(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_that_a_newer_one_has_outlived_is_replaced() {
        let mut history = KeyHistory::default();
        for flapping in [&[1][..], &[1, 2], &[1], &[], &[1, 2]] {
            assert!(history.record(flapping.iter().copied().collect()));
        }
        assert!(!history.record([1, 2].into()) && !history.is_replaced(1) && !history.is_replaced(2));
        history.record([2].into());
        assert!(history.is_withdrawn(1) && !history.is_withdrawn(2) && !history.is_withdrawn(3));
        history.record([1, 2].into());
        assert!(history.is_replaced(1) && !history.is_withdrawn(1));
    }
}
