//! The kept files as a stream that precedes the body of a snapshot, for a new replica or a backup: `LMQKPT01`, the
//! length of the manifest u64, the manifest, and the pages of its files in the order of their ids.
//!
//! The files are the newest ones, and so ahead of the snapshot. That does no harm: they hold only committed messages,
//! and the receiver serves nothing before it has applied the log after the snapshot.

use std::io::{self, Cursor, Read};
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::LogIndex;
use ledgermq_raft_store::SnapshotReader;

use super::Manifest;
use super::file::{KeptFile, PAGE_BYTES, check_pages, pieces};
use super::store::{KeptStore, KeptWriter};
use crate::defects::{self, Defect};

pub(crate) const MAGIC: [u8; 8] = *b"LMQKPT01";

impl KeptStore {
    /// What has to precede this snapshot in a copy, and its length. `None` if there are no kept files, or if the
    /// snapshot arrived with those that it needs.
    pub fn copy_prefix(&self, mut snapshot: SnapshotReader) -> io::Result<Option<(SnapshotReader, u64)>> {
        let kept = self.current();
        if kept.version == 0
            || read_array(&mut snapshot)? == MAGIC
            || defects::is_active(Defect::CopyLacksKeptFiles)
        {
            return Ok(None);
        }
        if let Some(damage) = self.damage() {
            return Err(damage.into());
        }
        let manifest = kept.manifest.encode();
        let head = [&MAGIC, &(manifest.len() as u64).to_le_bytes(), &manifest[..]].concat();
        let bytes = head.len() as u64 + kept.disk_bytes();
        let files = Vec::from_iter(kept.files().cloned()).into_iter();
        let rest = files.flat_map(|file| pieces(file.bytes).map(move |pages| (Arc::clone(&file), pages)));
        Ok(Some((Box::new(Pages { ready: Cursor::new(head), rest }), bytes)))
    }

    /// Whether the snapshot at `index` arrived with kept files that the next start would unpack.
    pub fn lacks_copy(&self, mut snapshot: SnapshotReader, index: LogIndex) -> io::Result<bool> {
        Ok(self.current().manifest.installed < index.get() && read_array(&mut snapshot)? == MAGIC)
    }

    /// Replaces the files with those that precede the snapshot at `index`.
    pub fn unpack_copy(&self, snapshot: SnapshotReader, index: LogIndex) -> io::Result<()> {
        let mut writer = self.writer();
        let (manifest, _) = receive(snapshot, index, Some(&mut writer))?;
        manifest.map_or(Ok(()), |manifest| writer.install(manifest))
    }
}

/// Returns the lengths of the manifest and of each kept file at the start of a copy, and the whole copy again.
pub fn sections_of_copy(mut from: SnapshotReader) -> io::Result<(Vec<u64>, SnapshotReader)> {
    let (mut head, mut sections) = (read_array(&mut from)?.to_vec(), Vec::new());
    if head == MAGIC {
        let manifest = read_manifest(&mut from, &mut head)?;
        let stored = |bytes: &u64| pieces(*bytes).last().map_or(0, |pages| pages.end) * PAGE_BYTES as u64;
        sections = [head.len() as u64].into_iter().chain(manifest.files.values().map(stored)).collect();
    }
    Ok((sections, Box::new(Cursor::new(head).chain(from))))
}

/// The number below which the kept files of a copy have the returning objects, and the rest of the copy.
pub(crate) fn returned_below(mut from: SnapshotReader) -> io::Result<(u64, SnapshotReader)> {
    let (mut head, mut returned_below) = (read_array(&mut from)?.to_vec(), 0);
    if head == MAGIC {
        returned_below = read_manifest(&mut from, &mut head)?.returned_below;
    }
    Ok((returned_below, receive(Box::new(Cursor::new(head).chain(from)), LogIndex(0), None)?.1))
}

/// Appends the bytes that it reads to `head`.
fn read_manifest(from: &mut SnapshotReader, head: &mut Vec<u8>) -> io::Result<Manifest> {
    let (length, mut encoded) = (read_array(from)?, Vec::new());
    from.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut encoded)?;
    head.extend(length.iter().chain(&encoded));
    Manifest::decode(&encoded.into()).ok_or_else(|| io::Error::other("damaged manifest"))
}

struct Pages<I> {
    ready: Cursor<Vec<u8>>,
    rest: I,
}

impl<I: Iterator<Item = (Arc<KeptFile>, Range<u64>)>> Read for Pages<I> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.ready.position() == self.ready.get_ref().len() as u64
            && let Some((file, pages)) = self.rest.next()
        {
            self.ready = Cursor::new(file.read_pages(pages)?);
        }
        self.ready.read(out)
    }
}

/// Verifies the files that precede the snapshot at `index`, and returns the rest of it. Unless the files of `writer`
/// already descend from that snapshot, it also writes them and returns the manifest to [install](KeptWriter::install).
pub(crate) fn receive(
    mut from: SnapshotReader,
    index: LogIndex,
    writer: Option<&mut KeptWriter<'_>>,
) -> io::Result<(Option<Manifest>, SnapshotReader)> {
    let magic = read_array(&mut from)?;
    if magic != MAGIC {
        return Ok((None, Box::new(Cursor::new(magic).chain(from))));
    }
    let damaged =
        |why: &str| io::Error::new(io::ErrorKind::InvalidData, format!("snapshot is damaged: {why}"));
    let (length, mut encoded) = (u64::from_le_bytes(read_array(&mut from)?), Vec::new());
    from.by_ref().take(length).read_to_end(&mut encoded)?;
    let manifest = Manifest::decode(&encoded.into()).ok_or_else(|| damaged("manifest of the kept files"))?;
    let mut writer = writer.filter(|writer| writer.current().manifest.installed < index.get());
    for (&id, &bytes) in &manifest.files {
        let mut verified = pieces(bytes).map(|pages| {
            let mut piece = vec![0; (pages.end - pages.start) as usize * PAGE_BYTES];
            from.read_exact(&mut piece)?;
            check_pages(id, pages.start, &piece).map_err(|why| damaged(&why))?;
            Ok(piece)
        });
        match &mut writer {
            Some(writer) => writer.write_file(id, verified)?,
            None => verified.try_for_each(|piece| piece.map(drop))?,
        }
    }
    Ok((writer.map(|_| Manifest { installed: index.get(), ..manifest }), from))
}

fn read_array(from: &mut impl Read) -> io::Result<[u8; 8]> {
    let mut bytes = [0; 8];
    from.read_exact(&mut bytes).map(|()| bytes)
}
