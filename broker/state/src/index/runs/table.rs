//! Fixed-size rows of a mapped file, verified at every read.
//!
//! A file stores one checksum for all its rows, but the kernel may read any page from the disk again. A table therefore
//! keeps a checksum for each block in memory. A read copies the block and verifies the copy. A mismatch is reported as
//! [damage](crate::index::damage), and ends the read.

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::partition_point;
use crate::index::damage::Origin;

/// The checksums then take 0.5 % of the size of 24-byte rows.
const BLOCK_ROWS: usize = 32;

#[derive(Debug, Clone)]
pub(crate) struct Table<const ROWS: usize = BLOCK_ROWS> {
    bytes: Bytes,
    row_bytes: usize,
    checksums: Box<[u32]>,
    origin: Origin,
}

/// Reads rows through a verified copy of their block.
pub(crate) struct Rows<'a, const ROWS: usize = BLOCK_ROWS> {
    table: &'a Table<ROWS>,
    block: Option<usize>,
    copy: Vec<u8>,
}

fn checksum(block: &[u8]) -> u32 {
    xxh3_64(block) as u32
}

impl<const ROWS: usize> Table<ROWS> {
    /// The caller verifies the stored checksum *afterwards*, which vouches for the checksums of the blocks.
    pub(crate) fn new(bytes: Bytes, row_bytes: usize, origin: &Origin) -> Self {
        let checksums = bytes.chunks(ROWS * row_bytes).map(checksum).collect();
        Self { bytes, row_bytes, checksums, origin: origin.clone() }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len() / self.row_bytes
    }

    pub(crate) fn rows(&self) -> Rows<'_, ROWS> {
        Rows { table: self, block: None, copy: Vec::new() }
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    #[cold]
    fn report(&self, row: usize) {
        let Origin { path, damage } = &self.origin;
        damage.report(format!("{}: the block of row {row} fails its checksum", path.display()));
    }
}

impl<const ROWS: usize> Rows<'_, ROWS> {
    /// Returns `None` if the block of the row is damaged.
    #[inline]
    pub(crate) fn get(&mut self, row: usize) -> Option<&[u8]> {
        let Table { bytes, row_bytes, checksums, .. } = self.table;
        let block = row / ROWS;
        if self.block != Some(block) {
            let start = block * ROWS * row_bytes;
            bytes[start..bytes.len().min(start + ROWS * row_bytes)].clone_into(&mut self.copy);
            self.block = (checksum(&self.copy) == checksums[block]).then_some(block);
            if self.block.is_none() {
                self.table.report(row);
                return None;
            }
        }
        Some(&self.copy[row % ROWS * row_bytes..][..*row_bytes])
    }

    /// Returns the first row `within` for which `is_before` is false, or `None` after damage.
    ///
    /// The rows are sorted, so the two beside the result prove it, and only those are verified. `is_before` must
    /// accept any bytes.
    pub(crate) fn search(
        &mut self,
        within: Range<usize>,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> Option<usize> {
        let Table { bytes, row_bytes, .. } = self.table;
        let unverified = |step| is_before(&bytes[(within.start + step) * row_bytes..][..*row_bytes]);
        let found = within.start + partition_point(within.len(), unverified);
        let is_proven = (found == within.start || is_before(self.get(found - 1)?))
            && (found == within.end || !is_before(self.get(found)?));
        if !is_proven {
            self.table.report(found);
        }
        is_proven.then_some(found)
    }
}
