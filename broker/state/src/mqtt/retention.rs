//! A bound topic keeps its messages for as long as a persistent session may return and ask for them.
//!
//! The home knows the longest expiry among the readers of each topic, and its leader has every broker group store
//! it. It extends only the broker's default: a topic's own retention and the size limit of the log still apply.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::devices::Subscription;
use ledgermq_common::subjects::{DEFAULT_TOPIC, first_level, is_wildcard, split_share};
use xxhash_rust::xxh3::xxh3_64;

use super::Mqtt;
use super::commands::KeepForSessions;
use crate::kernel::Kernel;

/// An abandoned session that never expires must not fill the disk.
const EXPIRY_S_MAX: u32 = 30 * 24 * 3600;
const ANY_LEVEL: &str = "+";

/// The number of sessions with reliable subscriptions, by the hash of a topic that they may read and their expiry.
#[derive(Debug, Default)]
pub(crate) struct Readers(BTreeMap<(u64, u32), u32>);

impl Readers {
    pub(super) fn add(&mut self, expiry_s: u32, subscriptions: &[Subscription]) {
        for key in keys(expiry_s, subscriptions) {
            *self.0.entry(key).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, expiry_s: u32, subscriptions: &[Subscription]) {
        for key in keys(expiry_s, subscriptions) {
            if let Some(count @ 2..) = self.0.remove(&key) {
                self.0.insert(key, count - 1);
            }
        }
    }

    /// A tenth more than the longest expiry, so that a session which returns at the last moment has time to read.
    pub(crate) fn retention_s(&self, topic: &str) -> Option<u32> {
        let hashes = [topic, ANY_LEVEL].map(|level| xxh3_64(level.as_bytes()));
        let longest =
            hashes.into_iter().filter_map(|hash| self.0.range((hash, 0)..=(hash, u32::MAX)).next_back());
        longest.map(|((_, expiry_s), _)| expiry_s + expiry_s / 10).max()
    }
}

fn keys(expiry_s: u32, subscriptions: &[Subscription]) -> BTreeSet<(u64, u32)> {
    let reliable = subscriptions.iter().filter(|of| expiry_s > 0 && of.is_reliable());
    let levels = reliable.map(|of| first_level(split_share(&of.filter).1));
    let topics = levels.flat_map(|level| [if is_wildcard(level) { ANY_LEVEL } else { level }, DEFAULT_TOPIC]);
    topics.map(|topic| (xxh3_64(topic.as_bytes()), expiry_s.min(EXPIRY_S_MAX))).collect()
}

impl Mqtt {
    pub(crate) fn keep_for_sessions(&mut self, kernel: &mut Kernel, command: KeepForSessions) -> bool {
        kernel.extend_retention(command.seconds);
        true
    }
}
