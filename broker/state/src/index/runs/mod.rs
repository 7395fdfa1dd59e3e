//! The structure that the ConsumeQueue index, the key index and the timers share: a log-structured merge of runs.
//!
//! | Part | Where | Written |
//! |---|---|---|
//! | runs | immutable mapped files, oldest first | by a checkpoint, from the frozen tails and by merging |
//! | frozen tails | memory, shared with readers | when a checkpoint or a snapshot starts |
//! | active tail | memory, under the state lock | by apply |
//!
//! Runs are derived. A run is written whole and synced before the checkpoint that names it commits, and it is
//! verified in full when it is opened. Each read verifies its blocks again ([`Table`](table::Table)).
//!
//! | Owner | Format of a run | A run is deleted when |
//! |---|---|---|
//! | [`consume_queue`](crate::index::consume_queue) | a directory of queues, whose entries are addressed by offset | its entries have expired |
//! | [`key_index`](crate::kernel::key_index) | [`SortedRun`](sorted::SortedRun) | the log of its entries is released |
//! | [`timers`](crate::timers::queue) | [`SortedRun`](sorted::SortedRun) | its timers have fired |
//! | [`subject_index`](crate::index::subject_index), which writes its own runs | [`SortedRun`](sorted::SortedRun) | its messages have expired |

pub(crate) mod sorted;
pub(crate) mod table;

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::damage::{Damage, Origin};
use super::derived_files::{FileKind, UnusableFile, map};

/// This many runs of one size class are merged into one of the next.
const RUNS_MERGED: usize = 8;
/// The entries of the smallest size class; each class is `RUNS_MERGED` times the one before.
const RUN_ENTRIES_SMALLEST: usize = 64 * 1024;
/// Runs are merged no further than this, which bounds the work of one checkpoint.
const RUN_ENTRIES_MAX: usize = 16 * 1024 * 1024;

/// The verified bytes of a run: a mapped file, or memory.
pub(crate) trait RunFile: Sized {
    const KIND: FileKind;

    fn check_from(image: Bytes, origin: &Origin) -> Result<Self, UnusableFile>;

    /// Returns the number of entries.
    fn len(&self) -> usize;

    /// Returns the bytes of the file, which may have changed since they were verified.
    fn image(&self) -> &Bytes;

    fn origin(&self) -> &Origin;

    /// For bytes that no state looks entries up in.
    fn check(image: Bytes) -> Result<Self, UnusableFile> {
        Self::check_from(image, &Origin::default())
    }

    fn open(path: &Path, damage: &Arc<Damage>) -> io::Result<Self> {
        let origin = Origin { path: path.to_owned(), damage: Arc::clone(damage) };
        Ok(Self::check_from(map(&File::open(path)?)?, &origin)?)
    }
}

impl<R: RunFile, T> Sealed<R, T> {
    /// Fails if a file of the state was found damaged. All runs share the report.
    pub(crate) fn check_damage(&self) -> io::Result<()> {
        self.runs.first().map_or(Ok(()), |run| run.origin().damage.check())
    }

    /// Verifies the runs in full, and returns their bytes.
    pub(crate) fn images(&self) -> io::Result<Vec<Bytes>> {
        let verified = |run: &Arc<R>| {
            let Origin { path, damage } = run.origin();
            R::check(run.image().clone())
                .inspect_err(|error| damage.report(format!("{}: {error}", path.display())))?;
            Ok(run.image().clone())
        };
        self.runs.iter().map(verified).collect()
    }
}

/// The runs and the frozen tails. Readers share it without the state lock, so it is only ever replaced.
#[derive(Debug)]
pub(crate) struct Sealed<R, T> {
    pub(crate) runs: Vec<Arc<R>>,
    pub(crate) tails: Vec<Arc<T>>,
}

impl<R, T> Default for Sealed<R, T> {
    fn default() -> Self {
        Self::of_tails(&[])
    }
}

impl<R, T> Sealed<R, T> {
    pub(crate) fn of_tails(tails: &[Arc<T>]) -> Self {
        Self { runs: Vec::new(), tails: tails.to_vec() }
    }

    pub(crate) fn push_tail(self: &mut Arc<Self>, tail: T) {
        let tails = self.tails.iter().cloned().chain([Arc::new(tail)]).collect();
        *self = Arc::new(Self { runs: self.runs.clone(), tails });
    }

    /// Replaces the runs with `runs`, which also hold the oldest `tails` frozen tails.
    pub(crate) fn replace_runs(self: &mut Arc<Self>, runs: &[Numbered<R>], tails: usize) {
        let tails = self.tails.get(tails..).expect("tails are frozen before they are written").to_vec();
        *self = Arc::new(Self { runs: runs.iter().map(|(_, run)| Arc::clone(run)).collect(), tails });
    }
}

/// A run with the number of its file.
pub(crate) type Numbered<R> = (u64, Arc<R>);

/// Writes `tails` as a new run, then merges the newest runs for as long as enough of them are of one size class.
///
/// `write` makes one run of its sources, without the entries that are obsolete. It may return `None` if none is left.
pub(crate) fn compact<R: RunFile, T>(
    runs: &mut Vec<Numbered<R>>,
    tails: &[Arc<T>],
    mut write: impl FnMut(&Sealed<R, T>) -> io::Result<Option<Numbered<R>>>,
) -> io::Result<()> {
    if !tails.is_empty() {
        runs.extend(write(&Sealed::of_tails(tails))?);
    }
    while let Some(merged) = runs_to_merge(&Vec::from_iter(runs.iter().map(|(_, run)| run.len()))) {
        let sources = runs.drain(runs.len() - merged..).map(|(_, run)| run).collect();
        runs.extend(write(&Sealed { runs: sources, tails: Vec::new() })?);
    }
    Ok(())
}

/// Returns how many of the newest runs become one, given the entries of each run, oldest first.
pub(crate) fn runs_to_merge(runs: &[usize]) -> Option<usize> {
    let class = |run: usize| {
        let mut class = 0;
        let mut entries = RUN_ENTRIES_SMALLEST;
        while run > entries {
            entries = entries.saturating_mul(RUNS_MERGED);
            class += 1;
        }
        class
    };
    let newest = class(*runs.last()?);
    let same = runs.iter().rev().take_while(|run| class(**run) <= newest).count();
    let entries: usize = runs.iter().rev().take(same).sum();
    (same >= RUNS_MERGED && entries <= RUN_ENTRIES_MAX).then_some(same)
}

/// Returns the first of the positions `0..len` for which `is_before` is false.
fn partition_point(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low + (high - low) / 2;
        if is_before(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

/// Reads a field of bytes whose length was verified.
#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let field = bytes.get(at..).and_then(|rest| rest.first_chunk::<8>());
    u64::from_le_bytes(*field.expect("inside a verified run"))
}

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let field = bytes.get(at..).and_then(|rest| rest.first_chunk::<4>());
    u32::from_le_bytes(*field.expect("inside a verified run"))
}

/// Asserts that every flipped bit and every truncation of a valid run is detected.
#[cfg(test)]
pub(crate) fn assert_corruption_is_detected<R: RunFile>(whole: &Bytes) {
    assert!(R::check(whole.clone()).is_ok());
    for at in 0..whole.len() {
        let mut flipped = whole.to_vec();
        flipped[at] ^= 0x10;
        assert!(R::check(Bytes::from(flipped)).is_err(), "byte {at}");
        assert!(R::check(whole.slice(..at)).is_err(), "truncated at {at}");
    }
}
