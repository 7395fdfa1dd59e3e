//! An ids file: the message ids one checkpoint found new, so that the window outlives a restart.
//!
//! A [list](crate::index::list_file) with the magic `LMQIDS01` and 40 bytes per id, oldest first: key
//! u128, queue offset u64, store time u64 ms, queue u32, 0 u32.
//!
//! The same 40 bytes stand for an id in a snapshot.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use ledgermq_common::Newer;
use ledgermq_common::clock::UnixMillis;

use super::window::WindowEntry;
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::index::derived_files::FileKind;
use crate::index::list_file::{LIST_HEADER_BYTES, ListWriter, Output};
use crate::log_target::LOG_TARGET;

const MAGIC: [u8; 8] = *b"LMQIDS01";
pub(crate) const ID_BYTES: usize = 40;
const READ_AT_ONCE_IDS: u64 = 4096;

pub(crate) fn put_id(out: &mut BytesMut, id: &WindowEntry) {
    out.put_u128_le(id.key);
    out.put_u64_le(id.offset);
    out.put_u64_le(id.stored_at.get());
    out.put_u32_le(id.queue);
    out.put_u32_le(0);
}

pub(crate) fn read_id(reader: &mut FieldReader<'_>) -> Result<WindowEntry, MalformedField> {
    let key = reader.u128("id key")?;
    let offset = reader.u64("id offset")?;
    let stored_at = UnixMillis(reader.u64("id store time")?);
    let queue = reader.u32("id queue")?;
    reader.u32("id padding")?;
    Ok(WindowEntry { key, queue, offset, stored_at })
}

/// Writes and syncs a new file. The caller syncs the directory.
pub(crate) fn write_ids_file<'a>(
    path: &Path,
    mut ids: impl Iterator<Item = &'a WindowEntry>,
) -> io::Result<()> {
    let mut list = ListWriter::new(Output::file(path)?, MAGIC)?;
    ids.try_for_each(|id| list.push(|out| put_id(out, id)))?;
    list.finish()?;
    Ok(())
}

/// Shows the ids of a file, oldest first, and returns how many there are. An error may come after some
/// of them: whoever takes them keeps nothing then.
pub(crate) fn read_ids_file(path: &Path, visit: impl FnMut(WindowEntry)) -> io::Result<u64> {
    visit_ids(&File::open(path)?, visit)
}

/// Whether the file is damaged or missing, which is logged.
pub(crate) fn is_ids_file_lost(path: &Path) -> bool {
    let Err(error) = read_ids_file(path, drop) else { return false };
    tracing::error!(target: LOG_TARGET, file = %path.display(), %error, "failed to read message ids");
    Newer::of(&error).is_none()
        && matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound)
}

/// Like [`read_ids_file`], for an open file, from its start.
pub(crate) fn visit_ids(mut file: &File, mut visit: impl FnMut(WindowEntry)) -> io::Result<u64> {
    let damaged = |part| io::Error::from(FileKind::Ids.damaged(part));
    let body_bytes = file.metadata()?.len().checked_sub(LIST_HEADER_BYTES as u64);
    let mut header = [0; LIST_HEADER_BYTES];
    file.read_exact(&mut header).map_err(|_| damaged("length"))?;
    FileKind::Ids.check_header(&header, &MAGIC)?;
    let mut fields = &header[MAGIC.len()..];
    let (count, body_crc) = (fields.get_u64_le(), fields.get_u32_le());
    if count.checked_mul(ID_BYTES as u64) != body_bytes {
        return Err(damaged("ids"));
    }
    let (mut crc, mut left) = (0, count);
    while left > 0 {
        let ids = left.min(READ_AT_ONCE_IDS);
        let mut bytes = vec![0; ids as usize * ID_BYTES];
        file.read_exact(&mut bytes)?;
        crc = crc32c::crc32c_append(crc, &bytes);
        let bytes = Bytes::from(bytes);
        let mut reader = FieldReader::new(&bytes);
        while reader.remaining() > 0 {
            visit(read_id(&mut reader).map_err(|_| damaged("ids"))?);
        }
        left -= ids;
    }
    if crc == body_crc { Ok(count) } else { Err(damaged("ids")) }
}
