//! Two histories in one series, which a started copy of a disk writes beside the running cluster.
//!
//! Both have the same identity, so only their entries tell them apart. Nothing shows which one is the original.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin::LogMark;
use ledgermq_proto::admin::backup_entries::Entry;

use super::survey::{Stretch, join};
use super::{Base, CLOCK_TOLERANCE_MS, LogObject, Series, Survey};
use crate::chunk_file::ChunkReader;
use crate::group::Entries;
use crate::{Point, Result};

/// The end of one history.
#[derive(Debug, Clone, Copy)]
pub struct Branch {
    end: LogObject,
    taken_ms: u64,
}

impl Branch {
    pub fn last(&self) -> LogMark {
        self.end.mark()
    }
}

impl LogObject {
    fn mark(&self) -> LogMark {
        LogMark { index: self.last, chain: self.chain_after }
    }
}

impl Series {
    /// The next upload continues that history.
    pub fn continue_branch(&mut self, branch: &Branch) {
        self.head.last = Some((branch.end.last, branch.end.chain_after));
        self.head.latest = Point { index: branch.end.last, taken_ms: branch.taken_ms };
    }

    async fn entries_of(&self, object: LogObject) -> Result<Vec<Entry>> {
        let entries = Entries::of(ChunkReader::new(&self.store, vec![self.log_file(object)]));
        let read = tokio::task::spawn_blocking(move || entries.collect::<Result<Vec<_>>>()).await;
        Ok(read.map_err(|error| self.store.error(&self.key("log"), error))??.concat())
    }
}

impl Survey {
    fn joined(&self) -> impl DoubleEndedIterator<Item = LogObject> {
        self.log.iter().filter_map(|stretch| match stretch {
            Stretch::Stored(object) => Some(*object),
            Stretch::Missing(_) => None,
        })
    }

    /// The objects that no other one continues.
    fn ends(&self) -> impl Iterator<Item = LogObject> {
        let starts =
            BTreeSet::from_iter(self.objects.iter().map(|object| (object.first, object.chain_before)));
        self.objects.iter().copied().filter(move |it| !starts.contains(&(it.last + 1, it.chain_after)))
    }

    /// Where each history ends, and each upload that was interrupted.
    pub fn last_entries(&self) -> Vec<LogMark> {
        self.ends().map(|object| object.mark()).collect()
    }

    /// Empty if the series has one history. Reads two objects for each upload that was not continued.
    pub async fn branches(&self, warnings: &mut Vec<String>) -> Vec<Branch> {
        let joined = BTreeMap::from_iter(self.joined().map(|object| (object.last, object)));
        let Some(furthest) = joined.values().next_back() else { return Vec::new() };
        let (head, mut others) = (&self.series.head, Vec::new());
        for end in self.ends() {
            let beside = joined.range(end.last..).next().map(|(_, object)| *object);
            let Some(beside) = beside.filter(|it| it.first <= end.last && it.mark() != end.mark()) else {
                continue;
            };
            match self.differ(end, beside).await {
                Ok(differ) => others.extend(differ.then_some(end)),
                Err(error) => {
                    warnings.push(format!("two uploads of the same entries cannot be compared: {error}"))
                }
            }
        }
        // An idle history has no object of its own, but its head denies entries that were archived before it.
        let is_at_head = |object: &LogObject| Some(object.mark()) == self.series.last();
        let is_denied = |next: &LogObject| next.taken_ms + CLOCK_TOLERANCE_MS < head.latest.taken_ms;
        let idle = joined.get(&head.latest.index).filter(|object| is_at_head(object));
        others.extend(
            idle.filter(|it| joined.range(it.last + 1..).next().is_some_and(|(_, next)| is_denied(next))),
        );
        if others.is_empty() {
            return Vec::new();
        }
        let branch = |end| Branch {
            end,
            taken_ms: if is_at_head(&end) { head.latest.taken_ms } else { end.taken_ms },
        };
        others.into_iter().chain([*furthest]).map(branch).collect()
    }

    /// `other` has the last entry of `end`.
    async fn differ(&self, end: LogObject, other: LogObject) -> Result<bool> {
        if end.last == other.last {
            return Ok(end.chain_after != other.chain_after);
        }
        let shared = end.first.max(other.first)..=end.last;
        let read = async |object| -> Result<Vec<Entry>> {
            let mut entries = self.series.entries_of(object).await?;
            entries.retain(|entry| shared.contains(&entry.index));
            Ok(entries)
        };
        Ok(read(end).await? != read(other).await?)
    }

    /// Keeps the history that `--series GROUP/NAME@INDEX-CHAIN` names. Fails if there are several, and none is named.
    pub(super) async fn of_one_history(self, warnings: &mut Vec<String>) -> Result<Self> {
        let (store, folder) = (&self.series.store, self.series.folder());
        let name_of = |end: &LogObject| format!("{folder}@{}-{:016x}", end.last, end.chain_after);
        let chosen = store.chosen_series.iter().find(|name| name.starts_with(&format!("{folder}@")));
        let branches = self.branches(warnings).await;
        if let Some(chosen) = chosen {
            // The history may have grown since it was listed.
            let grown = self.objects.iter().map(|end| Branch { end: *end, taken_ms: end.taken_ms });
            let branch = branches.iter().copied().chain(grown).find(|branch| name_of(&branch.end) == *chosen);
            let unknown = || store.error("", format!("has no history {chosen}; omit --series to list them"));
            let branch = branch.ok_or_else(unknown)?;
            return self.of_branch(&branch, &branches).await;
        }
        let describe = |Branch { end, taken_ms }: &Branch| {
            format!("--series {} (up to {})", name_of(end), date_of(UnixMillis(*taken_ms)))
        };
        if branches.is_empty() {
            return Ok(self);
        }
        Err(store.error(
            &folder,
            format!(
                "has several histories, as when a copy of a disk is started with the same archive.url. Choose the same one for all broker groups, here with {}",
                Vec::from_iter(branches.iter().map(describe)).join(" or ")
            ),
        ))
    }

    async fn of_branch(mut self, branch: &Branch, all: &[Branch]) -> Result<Self> {
        let by_end = BTreeMap::from_iter(self.objects.iter().map(|it| ((it.last + 1, it.chain_after), *it)));
        let before = |object: &LogObject| by_end.get(&(object.first, object.chain_before)).copied();
        let mut objects = Vec::from_iter(successors(Some(branch.end), before));
        objects.reverse();
        let own = BTreeSet::from_iter(objects.iter().map(|object| (object.last, object.chain_after)));
        let of_others = all.iter().flat_map(|other| {
            successors(Some(other.end), before).take_while(|it| !own.contains(&(it.last, it.chain_after)))
        });
        let forked_at = of_others.map(|object| object.first).fold(branch.end.last + 1, u64::min);
        // A later snapshot can be attributed only if it ends with an object.
        let is_own =
            |base: &Base| base.next_index <= forked_at || own.contains(&(base.next_index - 1, base.chain));
        self.bases.retain(is_own);
        self.series.continue_branch(branch);
        let entries = self.series.entries_of(branch.end).await?;
        self.series.head.term = entries.last().map_or(self.series.head.term, |entry| entry.term);
        self.log = join(&self.bases, &objects, Some(branch.end.last));
        Ok(self)
    }
}
