//! A file of chunks, each with the checksum that the leader gave it. Little endian:
//!
//! | Offset | Bytes | What |
//! |---|---|---|
//! | 0 | 8 | `LMQBACK1` |
//! | 8 | 4 | length of a chunk, *n* |
//! | 12 | 4 | its crc32c |
//! | 16 | *n* | the `content` of a `ledgermq.admin.v1.BackupChunk`; the next length follows |

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use ledgermq_common::limits::BACKUP_PIECE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::BackupError;
use crate::store::{Pending, Store};

const MAGIC: [u8; 8] = *b"LMQBACK1";
const HEAD_BYTES: usize = 8;
const CHUNK_BYTES_MAX: u64 = BACKUP_PIECE_BYTES_MAX as u64;
/// Enough for an object of a series.
const DOWNLOAD_BYTES_MAX: u64 = 12 << 20;
const DOWNLOADS_MAX: usize = 32;
const READ_AHEAD_BYTES: u64 = 32 << 20;

/// Tells a file from one that is cut, and from any other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seal {
    pub(crate) bytes: u64,
    /// Of the lengths and checksums of all chunks.
    pub(crate) crc32c: u32,
}

impl Seal {
    const EMPTY: Self = Self { bytes: MAGIC.len() as u64, crc32c: 0 };

    fn add(&mut self, head: &[u8], content: &[u8]) {
        self.bytes += (head.len() + content.len()) as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, head);
    }
}

/// A file that is assembled in memory.
pub(crate) struct ChunkBuffer {
    pub(crate) content: Vec<Bytes>,
    pub(crate) seal: Seal,
}

impl ChunkBuffer {
    pub(crate) fn new() -> Self {
        Self { content: vec![Bytes::from_static(&MAGIC)], seal: Seal::EMPTY }
    }

    pub(crate) fn push(&mut self, content: Bytes, crc32c: u32) {
        let head = head_of(&content, crc32c);
        self.seal.add(&head, &content);
        self.content.extend([head.into(), content]);
    }
}

fn head_of(content: &[u8], crc32c: u32) -> Vec<u8> {
    [u32::try_from(content.len()).unwrap_or(u32::MAX).to_le_bytes(), crc32c.to_le_bytes()].concat()
}

pub(crate) struct ChunkWriter {
    path: PathBuf,
    file: File,
    written: Seal,
}

impl ChunkWriter {
    /// In place of what an interrupted run left. It holds messages, so it is its owner's alone.
    pub(crate) fn create(path: PathBuf) -> Result<Self, BackupError> {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let mut file = file.map_err(BackupError::at(&path))?;
        file.write_all(&MAGIC).map_err(BackupError::at(&path))?;
        Ok(Self { path, file, written: Seal::EMPTY })
    }

    pub(crate) fn write(&mut self, content: &[u8], crc32c: u32) -> Result<(), BackupError> {
        let head = head_of(content, crc32c);
        self.written.add(&head, content);
        self.file
            .write_all(&head)
            .and_then(|()| self.file.write_all(content))
            .map_err(BackupError::at(&self.path))
    }

    /// Syncs it and reads it back.
    pub(crate) fn finish(self) -> Result<Seal, BackupError> {
        self.file.sync_all().map_err(BackupError::at(&self.path))?;
        let key = self.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let folder = Store::directory(self.path.parent().unwrap_or(Path::new(".")));
        ChunkReader::new(&folder, vec![StoredFile { key, seal: Ok(self.written) }]).verify()?;
        Ok(self.written)
    }
}

/// A file, or an object in a bucket.
#[derive(Debug, Clone)]
pub(crate) struct StoredFile {
    pub(crate) key: String,
    /// The error says what is missing in its place.
    pub(crate) seal: Result<Seal, String>,
}

impl StoredFile {
    pub(crate) fn bytes(&self) -> u64 {
        self.seal.as_ref().map_or(0, |seal| seal.bytes)
    }
}

/// Reads files one after the other, and yields no chunk that does not verify. As a [`Read`] it is the contents of the
/// remaining chunks. Every call blocks.
pub struct ChunkReader {
    store: Store,
    files: Vec<StoredFile>,
    /// The file that is being read, and what was read of it.
    current: (usize, Option<Seal>),
    /// The file and the byte at which the next download begins.
    requested: (usize, u64),
    /// Each with its length.
    downloads: VecDeque<(u64, Pending<Result<Bytes, BackupError>>)>,
    downloaded: Bytes,
    rest_of_chunk: Bytes,
}

impl ChunkReader {
    pub(crate) fn new(store: &Store, files: Vec<StoredFile>) -> Self {
        Self {
            store: store.clone(),
            files,
            current: (0, None),
            requested: (0, 0),
            downloads: VecDeque::new(),
            downloaded: Bytes::new(),
            rest_of_chunk: Bytes::new(),
        }
    }

    /// `None` after the last file.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, BackupError> {
        while let Some(file) = self.files.get(self.current.0) {
            let listed = file.seal.clone().map_err(|missing| self.error(missing))?;
            let Some(mut read) = self.current.1 else {
                if listed.bytes < MAGIC.len() as u64 || self.take(MAGIC.len())? != MAGIC[..] {
                    return Err(self.error("is damaged, or is not a backup file"));
                }
                self.current.1 = Some(Seal::EMPTY);
                continue;
            };
            if read == listed {
                self.current = (self.current.0 + 1, None);
                continue;
            }
            if let Some(left) = listed.bytes.checked_sub(read.bytes + HEAD_BYTES as u64) {
                let head = self.take(HEAD_BYTES)?;
                let (len, crc32c) = (head.slice(..4).get_u32_le(), head.slice(4..).get_u32_le());
                if u64::from(len) <= left.min(CHUNK_BYTES_MAX) {
                    let content = self.take(len as usize)?;
                    if crc32c::crc32c(&content) == crc32c {
                        read.add(&head, &content);
                        self.current.1 = Some(read);
                        return Ok(Some(content));
                    }
                }
            }
            let (at, bytes) = (read.bytes, listed.bytes);
            return Err(
                self.error(format!("is damaged at byte {at} of {bytes}; use another copy of the file"))
            );
        }
        Ok(None)
    }

    pub(crate) fn verify(mut self) -> Result<(), BackupError> {
        while self.next_chunk()?.is_some() {}
        Ok(())
    }

    /// Names the file that is being read.
    pub(crate) fn error(&self, reason: impl ToString) -> BackupError {
        self.store.error(self.files.get(self.current.0).map_or("", |file| &file.key), reason)
    }

    /// The listed size of the current file has room for `len` more bytes.
    fn take(&mut self, len: usize) -> Result<Bytes, BackupError> {
        self.store.count_read(len as u64);
        let mut joined = Vec::new();
        while joined.len() + self.downloaded.len() < len {
            joined.extend_from_slice(&std::mem::take(&mut self.downloaded));
            self.request_more();
            let (_, download) = self.downloads.pop_front().ok_or_else(|| self.error("is truncated"))?;
            self.downloaded = download.wait()?;
        }
        let rest = self.downloaded.split_to(len - joined.len());
        if joined.is_empty() {
            return Ok(rest);
        }
        joined.extend_from_slice(&rest);
        Ok(joined.into())
    }

    fn request_more(&mut self) {
        while self.downloads.len() < DOWNLOADS_MAX
            && self.downloads.iter().map(|(bytes, _)| bytes).sum::<u64>() < READ_AHEAD_BYTES
            && let (number, from) = self.requested
            && let Some(StoredFile { key, seal: Ok(seal) }) = self.files.get(number)
        {
            let to = seal.bytes.min(from + DOWNLOAD_BYTES_MAX);
            self.downloads
                .push_back((to - from, Pending::start(self.store.get_range(key, from..to, seal.bytes))));
            self.requested = if to == seal.bytes { (number + 1, 0) } else { (number, to) };
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest_of_chunk.is_empty() {
            let Some(chunk) = self.next_chunk().map_err(io::Error::other)? else { return Ok(0) };
            self.rest_of_chunk = chunk;
        }
        (&mut self.rest_of_chunk).reader().read(into)
    }
}
