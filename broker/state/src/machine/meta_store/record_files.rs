//! Sorted, immutable files of record changes, for checkpoints that are too large for sled or tiered (ADR 0070).
//!
//! | Part | Bytes |
//! |---|---|
//! | file | blocks |
//! | block | length u32, CRC32C u32 of the content, content: changes |
//! | change | key length u16, value length u32 (`u32::MAX`: the record is deleted), key, value |
//!
//! Keys ascend within a file, and a newer file overrides an older one. The commit that names a file has its length and
//! a checksum of its block checksums. Files are written, merged and read one block at a time.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{Change, MetaStoreError};

const PREFIX: &str = "records-";
const BLOCK_BYTES: usize = 128 * 1024;
const BLOCK_HEADER_BYTES: usize = 8;
const DELETED: u32 = u32::MAX;
/// Changes are sorted in memory up to this size, and then written as one file.
const SORTED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The memory of a change in addition to its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 128;

type Stored = (Bytes, Option<Bytes>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordFile {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) checksum: u32,
}

/// The files of one checkpoint.
#[derive(Debug, Clone)]
pub(super) struct RecordFiles {
    directory: PathBuf,
    /// Oldest first.
    pub(super) files: Vec<RecordFile>,
}

impl RecordFiles {
    pub(super) fn new(directory: PathBuf, files: Vec<RecordFile>) -> Self {
        Self { directory, files }
    }

    /// Writes and syncs files with `changes`, which have distinct keys, on top of the present ones.
    pub(super) fn add(&mut self, changes: impl Iterator<Item = Change>) -> Result<(), MetaStoreError> {
        let mut changes = changes.peekable();
        while changes.peek().is_some() {
            let (mut sorted, mut bytes) = (Vec::new(), 0);
            while let Some((key, value)) = changes.next_if(|_| bytes < SORTED_BYTES_MAX) {
                bytes += CHANGE_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
                sorted.push((Bytes::from(key), value));
            }
            sorted.sort_unstable_by(|one, other| one.0.cmp(&other.0));
            let file = self.write(sorted.into_iter().map(Ok))?;
            self.files.push(file);
        }
        Ok(())
    }

    /// Merges the newest files until each file is larger than all newer ones together, which keeps their number
    /// logarithmic. On a full disk the files stay as they are, because the checkpoint is valid without the merge.
    pub(super) fn compact(&mut self) -> Result<(), MetaStoreError> {
        let (mut first, mut newer_bytes) = (None, 0);
        for (at, file) in self.files.iter().enumerate().rev() {
            if file.bytes <= newer_bytes {
                first = Some(at);
            }
            newer_bytes += file.bytes;
        }
        let Some(first) = first else { return Ok(()) };
        // A deletion is needed only while an older file may have the record.
        let merged = self.merge(first)?.filter(|change| first > 0 || !matches!(change, Ok((_, None))));
        match self.write(merged) {
            Ok(file) => drop(self.files.splice(first.., [file])),
            Err(error) if error.lacks_room() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The records that exist, in the order of their keys. An error may follow any number of them.
    pub(super) fn records(
        &self,
    ) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), MetaStoreError>> + use<>, MetaStoreError> {
        Ok(self.merge(0)?.filter_map(|change| match change {
            // A copy, because a decoded value may keep a slice, which would keep the whole block.
            Ok((key, value)) => value.map(|value| Ok((key, Bytes::copy_from_slice(&value)))),
            Err(error) => Some(Err(error)),
        }))
    }

    pub(super) fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    /// Deletes the files of earlier and of failed commits.
    pub(super) fn delete_others(&self) -> io::Result<()> {
        for item in fs::read_dir(&self.directory)? {
            let item = item?;
            let name = item.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse::<u64>().ok());
            if number.is_some_and(|number| self.files.iter().all(|file| file.number != number)) {
                fs::remove_file(item.path())?;
            }
        }
        Ok(())
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{number}"))
    }

    fn merge(&self, first: usize) -> Result<Merge, MetaStoreError> {
        let open = |file: &RecordFile| Reader::open(&self.path(file.number), *file);
        Ok(Merge(self.files[first..].iter().map(open).collect::<Result<_, _>>()?))
    }

    /// The newest file has the greatest number, so the next number belongs to no committed file.
    fn write(
        &self,
        changes: impl Iterator<Item = Result<Stored, MetaStoreError>>,
    ) -> Result<RecordFile, MetaStoreError> {
        let number = self.files.last().map_or(0, |file| file.number + 1);
        let path = self.path(number);
        write_file(&path, number, changes).inspect_err(|_| drop(fs::remove_file(&path)))
    }
}

fn write_file(
    path: &Path,
    number: u64,
    changes: impl Iterator<Item = Result<Stored, MetaStoreError>>,
) -> Result<RecordFile, MetaStoreError> {
    let (mut out, mut changes) = (File::create(path)?, changes.peekable());
    let (mut file, mut block) = (RecordFile { number, bytes: 0, checksum: 0 }, Vec::new());
    while changes.peek().is_some() {
        block.clear();
        block.put_bytes(0, BLOCK_HEADER_BYTES);
        while let Some(change) = changes.next_if(|_| block.len() < BLOCK_BYTES) {
            let (key, value) = change?;
            let value_bytes = value.as_ref().map_or(Ok(DELETED), |value| u32::try_from(value.len()));
            block.put_u16_le(u16::try_from(key.len()).map_err(io::Error::other)?);
            block.put_u32_le(value_bytes.map_err(io::Error::other)?);
            block.put_slice(&key);
            block.put_slice(value.as_deref().unwrap_or_default());
        }
        let (mut header, content) = block.split_at_mut(BLOCK_HEADER_BYTES);
        let crc = crc32c::crc32c(content);
        header.put_u32_le(u32::try_from(content.len()).map_err(io::Error::other)?);
        header.put_u32_le(crc);
        out.write_all(&block)?;
        file.bytes += block.len() as u64;
        file.checksum = crc32c::crc32c_append(file.checksum, &crc.to_le_bytes());
    }
    out.sync_all()?;
    Ok(file)
}

struct Reader {
    input: File,
    expected: RecordFile,
    /// The bytes and the checksum of the blocks that were read.
    read: RecordFile,
    block: Bytes,
    /// `None` at the end of the file.
    next: Option<Stored>,
}

impl Reader {
    fn open(path: &Path, expected: RecordFile) -> Result<Self, MetaStoreError> {
        let input = File::open(path)?;
        if input.metadata()?.len() != expected.bytes {
            return Err(damaged("has the wrong length"));
        }
        let read = RecordFile { bytes: 0, checksum: 0, ..expected };
        let mut reader = Self { input, expected, read, block: Bytes::new(), next: None };
        reader.advance()?;
        Ok(reader)
    }

    /// Returns `next`, and reads the change that follows it.
    fn advance(&mut self) -> Result<Option<Stored>, MetaStoreError> {
        let present = self.next.take();
        if self.block.is_empty() {
            if self.read.bytes >= self.expected.bytes {
                return if self.read == self.expected { Ok(present) } else { Err(damaged("was replaced")) };
            }
            self.read_block()?;
        }
        let block = &mut self.block;
        let lengths = block.try_get_u16_le().and_then(|key| Ok((key, block.try_get_u32_le()?)));
        let (key_bytes, value_bytes) = lengths.map_err(|_| damaged("has an incomplete change"))?;
        let mut take = |bytes: usize| {
            (bytes <= block.len())
                .then(|| block.split_to(bytes))
                .ok_or_else(|| damaged("has an incomplete change"))
        };
        let key = take(key_bytes.into())?;
        let value = (value_bytes != DELETED).then(|| take(value_bytes as usize)).transpose()?;
        self.next = Some((key, value));
        Ok(present)
    }

    fn read_block(&mut self) -> Result<(), MetaStoreError> {
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.input.read_exact(&mut header)?;
        let mut fields = &header[..];
        let (bytes, crc) = (fields.get_u32_le(), fields.get_u32_le());
        // It grows with the bytes that are there, because the length is not verified yet.
        let mut content = Vec::with_capacity((bytes as usize).min(2 * BLOCK_BYTES));
        (&self.input).take(bytes.into()).read_to_end(&mut content)?;
        if content.len() != bytes as usize || crc32c::crc32c(&content) != crc {
            return Err(damaged("has a checksum mismatch"));
        }
        self.read.bytes += (BLOCK_HEADER_BYTES + content.len()) as u64;
        self.read.checksum = crc32c::crc32c_append(self.read.checksum, &crc.to_le_bytes());
        self.block = content.into();
        Ok(())
    }
}

/// The newest change of each key. The readers are ordered oldest first.
struct Merge(Vec<Reader>);

impl Merge {
    fn advance(&mut self) -> Result<Option<Stored>, MetaStoreError> {
        let heads = self.0.iter().enumerate().rev();
        let lowest =
            heads.filter_map(|(at, reader)| Some((at, &reader.next.as_ref()?.0))).min_by_key(|of| of.1);
        let Some((newest, _)) = lowest else { return Ok(None) };
        let Some(change) = self.0[newest].advance()? else { return Ok(None) };
        for older in &mut self.0[..newest] {
            if older.next.as_ref().is_some_and(|(key, _)| *key == change.0) {
                older.advance()?;
            }
        }
        Ok(Some(change))
    }
}

impl Iterator for Merge {
    type Item = Result<Stored, MetaStoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().inspect_err(|_| self.0.clear()).transpose()
    }
}

fn damaged(problem: &str) -> MetaStoreError {
    MetaStoreError::Damaged { reason: format!("a record file {problem}") }
}
