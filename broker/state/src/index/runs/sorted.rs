//! A run that is a [list](crate::index::list_file) of fixed-size entries in ascending order.

use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::fmt::Debug;
use std::io;

use bytes::{Bytes, BytesMut};

use super::table::Table;
use super::{RunFile, u32_at, u64_at};
use crate::index::damage::Origin;
use crate::index::derived_files::{FileKind, UnusableFile};
use crate::index::list_file::{LIST_HEADER_BYTES, ListWriter, Output};

/// An entry of a [`SortedRun`]. Its order and its bytes are stored, so neither ever changes.
pub(crate) trait Entry: Copy + Ord {
    const KIND: FileKind;
    const MAGIC: [u8; 8];
    const BYTES: usize;
    /// A position that the state advances past; the entry is obsolete from then on.
    type Horizon: Copy + Ord + Debug;

    fn put(&self, out: &mut BytesMut);

    /// Decodes [`Self::BYTES`] bytes.
    fn read(bytes: &[u8]) -> Self;

    fn horizon(&self) -> Self::Horizon;

    fn may_follow(&self, previous: &Self) -> bool;
}

#[derive(Debug)]
pub(crate) struct SortedRun<E: Entry> {
    image: Bytes,
    entries: Table,
    horizon: Option<E::Horizon>,
}

impl<E: Entry> RunFile for SortedRun<E> {
    const KIND: FileKind = E::KIND;

    fn check_from(image: Bytes, origin: &Origin) -> Result<Self, UnusableFile> {
        let (header, entries) = image.split_at_checked(LIST_HEADER_BYTES).ok_or(E::KIND.damaged("length"))?;
        E::KIND.check_header(header, &E::MAGIC)?;
        if u64_at(header, 8).checked_mul(E::BYTES as u64) != Some(entries.len() as u64) {
            return Err(E::KIND.damaged("length"));
        }
        let table = Table::new(image.slice(LIST_HEADER_BYTES..), E::BYTES, origin);
        if crc32c::crc32c(entries) != u32_at(header, 16) {
            return Err(E::KIND.damaged("entries"));
        }
        let (mut previous, mut horizon) = (None, None);
        for entry in entries.chunks_exact(E::BYTES).map(E::read) {
            if previous.replace(entry).is_some_and(|previous| !entry.may_follow(&previous)) {
                return Err(E::KIND.damaged("order"));
            }
            horizon = horizon.max(Some(entry.horizon()));
        }
        Ok(Self { image, entries: table, horizon })
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    fn image(&self) -> &Bytes {
        &self.image
    }

    fn origin(&self) -> &Origin {
        self.entries.origin()
    }
}

impl<E: Entry> SortedRun<E> {
    /// Returns the greatest horizon of the entries.
    pub(crate) fn horizon(&self) -> Option<E::Horizon> {
        self.horizon
    }

    /// Returns the entries from the first for which `is_before` is false, in ascending order.
    pub(crate) fn starting_at(&self, is_before: impl Fn(E) -> bool) -> impl Iterator<Item = E> {
        let mut rows = self.entries.rows();
        let first = rows.search(0..self.len(), |row| is_before(E::read(row))).unwrap_or(self.len());
        (first..self.len()).map_while(move |at| rows.get(at).map(E::read))
    }

    /// Returns the entries for which `is_before` is true, in descending order.
    pub(crate) fn before(&self, is_before: impl Fn(E) -> bool) -> impl Iterator<Item = E> {
        let mut rows = self.entries.rows();
        let end = rows.search(0..self.len(), |row| is_before(E::read(row))).unwrap_or(0);
        (0..end).rev().map_while(move |at| rows.get(at).map(E::read))
    }
}

/// Writes a run of entries that arrive in order. Returns its bytes if `out` is memory.
pub(crate) fn write_sorted<E: Entry>(
    out: Output,
    mut entries: impl Iterator<Item = E>,
) -> io::Result<Option<Bytes>> {
    let mut list = ListWriter::new(out, E::MAGIC)?;
    entries.try_for_each(|entry| list.push(|out| entry.put(out)))?;
    list.finish()
}

/// Entries in ascending order.
pub(crate) type Source<'a, E> = Box<dyn Iterator<Item = E> + 'a>;

/// Merges the sources into one ascending sequence. It holds one entry of each source at a time.
pub(crate) fn merge<E: Entry>(mut sources: Vec<Source<'_, E>>) -> impl Iterator<Item = E> {
    let firsts =
        sources.iter_mut().enumerate().filter_map(|(at, source)| Some(Reverse((source.next()?, at))));
    let mut heads: BinaryHeap<_> = firsts.collect();
    std::iter::from_fn(move || {
        let mut head = heads.peek_mut()?;
        let Reverse((entry, at)) = *head;
        match sources.get_mut(at).and_then(Iterator::next) {
            Some(next) => *head = Reverse((next, at)),
            None => _ = PeekMut::pop(head),
        }
        Some(entry)
    })
}
