//! The subject index of one queue: MQTT filters → the offsets that may match them (ADR 0089).
//!
//! It is not a part of the applied state. One writer on each replica feeds it committed messages in order, and a reader
//! checks every offset against its record. Only an omission could do harm, so a search that meets damage has no result.
//!
//! The newest [postings] are in memory, and the others in [sorted runs](crate::index::runs) in `subjects/<topic>-<queue>/`.
//! A run is named `<first offset>-<end>-<anchor>`, in hexadecimal. The anchor is a hash of its last message.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the process ends | the postings in memory are made again; the sources of a finished merge are deleted |
//! | a run is missing or damaged | it and all later ones are made again |
//! | a recovery has given the offsets to other messages | the same, because the anchor differs |
//! | a run cannot be written | its postings stay in memory, and the writer adds no more |

mod postings;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::RwLock;

use self::postings::{Posting, UNKNOWN, alternatives_of, terms_of};
use super::damage::Damage;
use super::list_file::Output;
use super::runs::sorted::{SortedRun, Source, merge, write_sorted};
use super::runs::{RunFile as _, runs_to_merge};
use crate::log_target::LOG_TARGET;
use crate::names::TopicId;

const UNFINISHED: &str = "new";
/// An intersection of terms that has not agreed on an offset by then returns the one that it has reached.
const INTERSECTION_STEPS_MAX: usize = 256;
/// A search ends with the first offset that it finds after this many lookups.
const LOOKUPS_MAX: usize = 16 * 1024;
/// The postings in memory are copied without those below the start of the queue when these are this part of them.
const OUTDATED_PART: u64 = 8;

/// A message for the index.
#[derive(Debug)]
pub struct IndexedMessage {
    pub offset: u64,
    /// `None` if it is illegal or could not be read.
    pub subject: Option<String>,
}

/// The result of a search.
#[derive(Debug)]
pub struct Candidates {
    /// Those that may match, in order.
    pub offsets: Vec<u64>,
    /// Where the search continues.
    pub next: u64,
    /// The work that it took.
    pub lookups: usize,
}

#[derive(Debug)]
pub struct SubjectIndex {
    /// `None`: the runs are in memory.
    directory: Option<PathBuf>,
    damage: Arc<Damage>,
    parts: RwLock<Parts>,
}

#[derive(Debug)]
struct Parts {
    covered: Range<u64>,
    runs: Vec<Run>,
    tail: BTreeSet<Posting>,
    /// From the end of the runs to just after the last message.
    tail_offsets: Range<u64>,
}

#[derive(Debug, Clone)]
struct Run {
    name: RunName,
    postings: Arc<SortedRun<Posting>>,
}

#[derive(Debug, Clone, Copy)]
struct RunName {
    start: u64,
    end: u64,
    anchor: u64,
}

impl RunName {
    fn parse(path: &Path) -> Option<Self> {
        let mut numbers =
            path.file_name()?.to_str()?.splitn(3, '-').map(|it| u64::from_str_radix(it, 16).ok());
        Some(Self { start: numbers.next()??, end: numbers.next()??, anchor: numbers.next()?? })
    }

    fn path_in(self, directory: &Path) -> PathBuf {
        directory.join(format!("{:016x}-{:016x}-{:016x}", self.start, self.end, self.anchor))
    }
}

impl SubjectIndex {
    pub(crate) fn open(
        directory: Option<PathBuf>,
        from: u64,
        anchor_at: impl Fn(u64) -> Option<u64>,
    ) -> io::Result<(Self, bool)> {
        let (damage, mut runs, mut end, mut was_damaged) = (Arc::default(), Vec::new(), from, false);
        let mut files = directory.as_deref().map(files_in).transpose()?.unwrap_or_default();
        files.sort_by_cached_key(|path| RunName::parse(path).map(|name| (name.start, Reverse(name.end))));
        for path in files {
            let is_next = |name: &RunName| {
                (name.start..name.end).contains(&end) && anchor_at(name.end - 1) == Some(name.anchor)
            };
            match RunName::parse(&path).filter(is_next).map(|name| (name, SortedRun::open(&path, &damage))) {
                Some((name, Ok(postings))) => {
                    runs.push(Run { name, postings: Arc::new(postings) });
                    end = name.end;
                    continue;
                }
                Some((_, Err(error))) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                Some((_, Err(error))) => {
                    let file = path.display();
                    tracing::error!(target: LOG_TARGET, %file, %error, "a subject index is damaged; rebuilding it");
                    was_damaged = true;
                }
                None => {}
            }
            delete(&path)?;
        }
        let parts = Parts { covered: from..end, runs, tail: BTreeSet::new(), tail_offsets: end..end };
        Ok((Self { directory, damage, parts: RwLock::new(parts) }, was_damaged))
    }

    /// The offsets that it can search.
    pub fn covered(&self) -> Range<u64> {
        self.parts.read().covered.clone()
    }

    /// A damaged index is of no further use. Opening it again replaces the damaged run.
    pub fn is_damaged(&self) -> bool {
        self.damage.reason().is_some()
    }

    /// The size of its runs.
    pub fn bytes(&self) -> u64 {
        self.parts.read().runs.iter().map(|run| run.postings.image().len() as u64).sum()
    }

    /// The number of postings in memory.
    pub fn tail_len(&self) -> usize {
        self.parts.read().tail.len()
    }

    /// Up to `max` offsets that may match one of the filters. `None` if the index cannot tell for the first offset, so
    /// that the caller has to read the records.
    pub fn search(&self, filters: &[String], within: Range<u64>, max: usize) -> Option<Candidates> {
        let mut alternatives = Vec::from_iter(filters.iter().flat_map(|filter| alternatives_of(filter)));
        alternatives.push(vec![UNKNOWN]);
        let parts = self.parts.read();
        if !parts.covered.contains(&within.start) || alternatives.iter().any(Vec::is_empty) {
            return None;
        }
        let (end, lookups) = (within.end.min(parts.covered.end), Cell::new(0));
        let first_from = |terms: &[u32], from| {
            parts.intersect(terms, from, &lookups).filter(|at| *at < end).unwrap_or(end)
        };
        let mut heads = Vec::from_iter(alternatives.iter().map(|terms| first_from(terms, within.start)));
        let mut found = Vec::new();
        loop {
            let next = heads.iter().copied().min().unwrap_or(end);
            if next == end || found.len() == max || (lookups.get() > LOOKUPS_MAX && !found.is_empty()) {
                return (!self.is_damaged()).then_some(Candidates {
                    offsets: found,
                    next,
                    lookups: lookups.get(),
                });
            }
            found.push(next);
            for (head, terms) in heads.iter_mut().zip(&alternatives).filter(|(head, _)| **head == next) {
                *head = first_from(terms, next + 1);
            }
        }
    }

    /// Adds all messages from the end of [`Self::covered`] up to `end`.
    pub fn append(&self, messages: &[IndexedMessage], end: u64) {
        let mut parts = self.parts.write();
        for IndexedMessage { offset, subject } in messages {
            let terms = subject.iter().flat_map(|subject| terms_of(subject));
            let terms = terms.chain(subject.is_none().then_some(UNKNOWN));
            parts.tail.extend(terms.map(|term| Posting { term, offset: *offset }));
            parts.tail_offsets.end = offset + 1;
        }
        parts.covered.end = end;
    }

    /// Writes the postings in memory as a run, and merges runs. Searches go on meanwhile. Blocks.
    pub fn flush(&self, anchor_at: impl Fn(u64) -> Option<u64>) -> io::Result<()> {
        let parts = self.parts.read();
        let Range { start, end } = parts.tail_offsets;
        if start == end {
            return Ok(());
        }
        let run = self.write(
            RunName { start, end, anchor: anchor_at(end - 1).unwrap_or_default() },
            parts.tail.iter().copied(),
        )?;
        let mut runs = parts.runs.clone();
        drop(parts);
        runs.push(run);
        let mut parts = self.parts.write();
        let tail = std::mem::take(&mut parts.tail);
        (parts.runs, parts.tail_offsets) = (runs.clone(), end..end);
        drop((parts, tail));
        while let Some(count) = runs_to_merge(&Vec::from_iter(runs.iter().map(|run| run.postings.len()))) {
            let old = runs.split_off(runs.len() - count);
            let sources =
                old.iter().map(|run| Box::new(run.postings.starting_at(|_| false)) as Source<'_, _>);
            let name = RunName { start: old[0].name.start, ..old[count - 1].name };
            runs.push(self.write(name, merge(sources.collect()))?);
            self.parts.write().runs.clone_from(&runs);
            self.delete_runs(&old)?;
        }
        Ok(())
    }

    /// Whether [`Self::release`] would delete a run, or postings in memory.
    pub fn can_release(&self, below: u64) -> bool {
        let parts = self.parts.read();
        parts.runs.first().is_some_and(|run| run.name.end <= below) || parts.is_tail_outdated(below)
    }

    /// Deletes the runs whose messages are all below the start of the queue, and such postings in memory. Blocks.
    pub fn release(&self, below: u64) -> io::Result<()> {
        let mut parts = self.parts.write();
        let expired = Vec::from_iter(parts.runs.extract_if(.., |run| run.name.end <= below));
        // Evicted messages can still be read, so neither the index nor a later run may claim to cover them.
        if below > parts.covered.end || parts.is_tail_outdated(below) {
            let tail = std::mem::take(&mut parts.tail);
            parts.tail = tail.into_iter().filter(|posting| posting.offset >= below).collect();
            parts.tail_offsets = below..parts.tail_offsets.end.max(below);
        }
        parts.covered = parts.covered.start.max(below)..parts.covered.end.max(below);
        drop(parts);
        self.delete_runs(&expired)
    }

    fn write(&self, name: RunName, postings: impl Iterator<Item = Posting>) -> io::Result<Run> {
        let Some(directory) = &self.directory else {
            let image = write_sorted(Output::memory(), postings)?.unwrap_or_default();
            return Ok(Run { name, postings: Arc::new(SortedRun::check(image)?) });
        };
        // Not `create_dir_all`, which would bring back the directory of a broker group that was removed.
        for level in directory.parent().into_iter().chain([directory.as_path()]).filter(|it| !it.exists()) {
            fs::create_dir(level)?;
        }
        let (unfinished, path) = (directory.join(UNFINISHED), name.path_in(directory));
        let written = write_sorted(Output::file(&unfinished)?, postings).and_then(|_| self.damage.check());
        written.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        fs::rename(unfinished, &path)?;
        Ok(Run { name, postings: Arc::new(SortedRun::open(&path, &self.damage)?) })
    }

    fn delete_runs(&self, runs: &[Run]) -> io::Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        runs.iter().try_for_each(|run| delete(&run.name.path_in(directory)))
    }
}

impl Parts {
    fn is_tail_outdated(&self, below: u64) -> bool {
        let Range { start, end } = self.tail_offsets;
        start < end.min(below) && below - start >= (end - start) / OUTDATED_PART
    }

    /// The first offset from `from` on that has the term.
    fn seek(&self, term: u32, from: u64) -> Option<u64> {
        let wanted = Posting { term, offset: from };
        let runs = &self.runs[self.runs.partition_point(|run| run.name.end <= from)..];
        let in_runs = runs.iter().filter_map(|run| run.postings.starting_at(|it| it < wanted).next());
        let mut firsts = in_runs.chain(self.tail.range(wanted..).copied().take(1));
        firsts.find(|first| first.term == term).map(|first| first.offset)
    }

    /// An offset from `from` on, before which none has all the terms.
    fn intersect(&self, terms: &[u32], mut from: u64, lookups: &Cell<usize>) -> Option<u64> {
        let mut agreeing = 0;
        for term in terms.iter().cycle().take(INTERSECTION_STEPS_MAX) {
            lookups.set(lookups.get() + 1);
            let next = self.seek(*term, from)?;
            (agreeing, from) = (if next == from { agreeing + 1 } else { 1 }, next);
            if agreeing == terms.len() {
                break;
            }
        }
        Some(from)
    }
}

pub(crate) fn directory_of(all: &Path, (topic, queue): (TopicId, u32)) -> PathBuf {
    all.join(format!("{}-{queue}", topic.get()))
}

pub(crate) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        items => items?.map(|item| Ok(item?.path())).collect(),
    }
}

pub(crate) fn delete(path: &Path) -> io::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}
#[cfg(test)]
mod tests;
