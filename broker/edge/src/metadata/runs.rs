//! Runs: ids that one producer generated in a row, and that go to one broker group (ADR 0101).
//!
//! | Id, in upper-case hexadecimal digits | Its run |
//! |---|---|
//! | RocketMQ 5 and our SDK: `01`, process (16), second (8), counter (8) | process, second, counter / 256 |
//! | RocketMQ 4: process (20, or 44 with IPv6), millisecond of the month (8), counter (4) | process, millisecond / 1,024, counter / 256 |
//! | any other | none |
//!
//! Older releases choose the broker group by the whole id. From [`features::ID_RUNS`] on, that group *delegates* the id
//! to the group of its run. It does not if the id is dated before the deduplication window after the raise has passed,
//! so the raise moves no id of a producer whose clock is right. The date is no proof, so the delegating group is asked
//! for the other ids until then.
//!
//! Invariant: nodes of different releases compute the same run. A change needs a feature level.
//!
//! [`features::ID_RUNS`]: ledgermq_common::features::ID_RUNS

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::send_targets::{Routing, STALE_MS};

const YEAR_2021_SECONDS: u64 = 1_609_459_200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    key: u64,
    /// By the producer's clock. RocketMQ 4's ids lack the month and the time zone.
    dated: Option<UnixMillis>,
}

impl Run {
    pub(crate) fn of(id: &str) -> Option<Self> {
        let is_version_5 = id.len() == 34 && id.starts_with("01");
        // It begins with an IP address, unlike a number that an application has padded.
        let is_version_4 = matches!(id.len(), 32 | 56) && !id.starts_with("00");
        if !(is_version_5 || is_version_4)
            || !id.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'))
        {
            return None;
        }
        let (process, numbers) = id.split_at(id.len() - if is_version_5 { 16 } else { 12 });
        let numbers = u64::from_str_radix(numbers, 16).ok()?;
        let (run, dated) = if is_version_5 {
            (numbers >> 8, Some(UnixMillis((YEAR_2021_SECONDS + (numbers >> 32)) * 1_000)))
        } else {
            (((numbers >> 26) << 8) | ((numbers >> 8) & 0xff), None)
        };
        Some(Self { key: xxh3_64_with_seed(process.as_bytes(), run), dated })
    }

    /// What orders the broker groups in place of the id.
    pub(crate) fn key(self) -> [u8; 8] {
        self.key.to_le_bytes()
    }

    /// `None` if a group with this [`runs_since`](crate::request::TopicDescription::runs_since) keeps the id.
    /// Otherwise, whether it may still have an attempt.
    pub(crate) fn delegation(self, runs_since: Option<UnixMillis>, now: UnixMillis) -> Option<Routing> {
        let known = runs_since?.get().saturating_add(STALE_MS);
        let is_kept = self.dated.is_some_and(|at| at.get() <= known.saturating_add(MESSAGE_ID_WINDOW_MS));
        (!is_kept).then(|| Routing::after(known, now))
    }
}

#[cfg(test)]
mod tests;
