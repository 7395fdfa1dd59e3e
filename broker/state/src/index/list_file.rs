//! Files that are one list of entries of one length: key runs, timer runs and ids files. They are written
//! as their entries come, and none is held; the owner of the magic reads them.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | magic, which says what the entries are |
//! | 8 | 8 | number of entries |
//! | 16 | 4 | CRC32C of the entries |
//! | 20 | 4 | CRC32C of bytes 0..20 |
//! | 24 | … | entries |

use std::fs::File;
use std::io::{self, BufWriter, Cursor, Seek, SeekFrom, Write};
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};

use super::derived_files::create;

pub(crate) const LIST_HEADER_BYTES: usize = 24;
const WRITTEN_AT_ONCE_BYTES: usize = 256 * 1024;

/// Where a file of the derived state is written to: a disk, or memory for a state that keeps nothing.
#[derive(Debug)]
pub(crate) enum Output {
    File(BufWriter<File>),
    Memory(Cursor<Vec<u8>>),
}

impl Output {
    /// A new file, in place of one of the same name that was left half written.
    pub(crate) fn file(path: &Path) -> io::Result<Self> {
        Ok(Self::File(BufWriter::with_capacity(WRITTEN_AT_ONCE_BYTES, create(path)?)))
    }

    pub(crate) fn memory() -> Self {
        Self::Memory(Cursor::new(Vec::new()))
    }

    /// Durable on return, but for the name. What was written to memory is returned.
    pub(crate) fn finish(self) -> io::Result<Option<Bytes>> {
        match self {
            Self::File(out) => {
                out.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
                Ok(None)
            }
            Self::Memory(out) => Ok(Some(Bytes::from(out.into_inner()))),
        }
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(out) => out.write(bytes),
            Self::Memory(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::File(out) => out.flush(),
            Self::Memory(out) => out.flush(),
        }
    }
}

impl Seek for Output {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match self {
            Self::File(out) => out.seek(to),
            Self::Memory(out) => out.seek(to),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ListWriter {
    out: Output,
    magic: [u8; 8],
    entries: u64,
    crc: u32,
    ready: BytesMut,
}

impl ListWriter {
    pub(crate) fn new(mut out: Output, magic: [u8; 8]) -> io::Result<Self> {
        out.write_all(&[0; LIST_HEADER_BYTES])?;
        Ok(Self { out, magic, entries: 0, crc: 0, ready: BytesMut::new() })
    }

    /// One more entry, which `put` encodes.
    pub(crate) fn push(&mut self, put: impl FnOnce(&mut BytesMut)) -> io::Result<()> {
        put(&mut self.ready);
        self.entries += 1;
        if self.ready.len() >= WRITTEN_AT_ONCE_BYTES {
            self.write_ready()?;
        }
        Ok(())
    }

    fn write_ready(&mut self) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, &self.ready);
        self.out.write_all(&self.ready)?;
        self.ready.clear();
        Ok(())
    }

    /// See [`Output::finish`].
    pub(crate) fn finish(mut self) -> io::Result<Option<Bytes>> {
        self.write_ready()?;
        let mut header = BytesMut::with_capacity(LIST_HEADER_BYTES);
        header.put_slice(&self.magic);
        header.put_u64_le(self.entries);
        header.put_u32_le(self.crc);
        let crc = crc32c::crc32c(&header);
        header.put_u32_le(crc);
        self.out.seek(SeekFrom::Start(0))?;
        self.out.write_all(&header)?;
        self.out.finish()
    }
}
