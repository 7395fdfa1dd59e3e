//! The whole state as a stream of bytes, to make it again from, here or on another replica.
//!
//! | Offset | Bytes | Field |
//! |---|---|---|
//! | 0 | 8 | `LMQSNP01`, or `LMQSNP02` if it names files |
//! | 8 | … | sections, the last of kind 255 |
//!
//! Section: kind u8, length u32, CRC32C u32 of kind and content, content.
//!
//! | Kind | Content |
//! |---|---|
//! | 1 | the scalars |
//! | 2 | list of records (key: length u16 and bytes; value: length u32 and bytes) |
//! | 3 | message ids of the window, 40 bytes each as in an ids file |
//! | 4 | the next bytes of the present index run |
//! | 5 | the present index run is complete (its length u64); the next one follows, oldest first |
//! | 40 | pending timers in the order of their keys, 32 bytes each as in a timer run |
//! | 41 | the next bytes of the present key run |
//! | 42 | the present key run is complete (its length u64) |
//! | 43 | always the first: files beside the snapshots ([`shared_files`](crate::machine::shared_files)): entry u64, number u32, list of files (kind u8, number u64), each kind oldest first |
//! | 255 | counts u64 of records, ids, timers, runs and key runs in the sections before |
//!
//! | Which | Index, keys and ids | Written |
//! |---|---|---|
//! | whole (`LMQSNP01`) | in sections 3, 4, 5, 41 and 42 | by a state without files, in a group that may have members of the first release, and for every peer ([`for_peer`]) |
//! | naming (`LMQSNP02`) | in the files of section 43 | otherwise |
//!
//! The state is captured when the snapshot is taken; sections are encoded as they are read. A reader
//! keeps nothing of a stream that ends early, fails a checksum, or does not fit together. One of a later
//! version is refused by name, with the files it may have.

pub(crate) mod for_peer;
pub(crate) mod reading;

use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ledgermq_common::{LogIndex, Newer, PhysicalOffset};

use super::applied::Applied;
use super::records::{RecordValue, SharedRecords, is_shared};
use super::shared_files::SharedBy;
use crate::encoding::record_keys::{RecordKey, TimerKey};
use crate::encoding::wire::{FieldReader, MalformedField, put_list};
use crate::index::consume_queue::run::write_run;
use crate::index::consume_queue::{QueueKey, SealedParts};
use crate::index::derived_files::{DerivedFile, FileKind};
use crate::index::list_file::Output;
use crate::index::runs::sorted::{Entry as _, write_sorted};
use crate::kernel::key_index::SealedKeys;
use crate::kernel::scalars::Scalars;
use crate::kernel::window::{WindowEntry, WindowView};
use crate::kernel::window_files::{ID_BYTES, put_id};
use crate::storage::kept::copy;
use crate::timers::capture::PendingTimers;
use crate::timers::queue::TimerEntry;

const MAGIC_WHOLE: [u8; 8] = *b"LMQSNP01";
const MAGIC_NAMING: [u8; 8] = *b"LMQSNP02";
const SECTION_HEADER_BYTES: usize = 9;
/// A section is closed once it holds this much; one record may make it longer.
const SECTION_BYTES: usize = 256 * 1024;
/// Longer than any section we write: the record of a queue with a million leases is 49 MB.
const SECTION_BYTES_MAX: usize = 1 << 30;

const SCALARS: u8 = 1;
const RECORDS: u8 = 2;
const IDS: u8 = 3;
const RUN_BYTES: u8 = 4;
const RUN_END: u8 = 5;
const TIMERS: u8 = 40;
const KEY_RUN_BYTES: u8 = 41;
const KEY_RUN_END: u8 = 42;
const FILES: u8 = 43;
const END: u8 = 255;

/// The files of a state that lie beside the snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NamedFiles {
    pub(crate) by: SharedBy,
    pub(crate) files: Vec<DerivedFile>,
}

impl NamedFiles {
    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.by.entry.get());
        out.put_u32_le(self.by.number);
        put_list(out, &self.files, |out, file| {
            out.put_u8(file.kind as u8);
            out.put_u64_le(file.number);
        });
    }

    /// Those of a snapshot, read from its start and no further. `None`: it names none.
    pub(crate) fn of(snapshot: &mut impl Read) -> io::Result<Option<Self>> {
        let mut magic = [0; MAGIC_NAMING.len()];
        snapshot.read_exact(&mut magic)?;
        if magic == copy::MAGIC || !names_files(&magic)? {
            return Ok(None);
        }
        let (kind, names) = read_section(snapshot)?;
        if kind != FILES {
            return Err(damaged("file list"));
        }
        Self::read(&mut FieldReader::new(&names)).map(Some).map_err(|error| damaged(error.field))
    }

    fn bytes(&self) -> usize {
        16 + self.files.len() * 9
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, MalformedField> {
        let by = SharedBy { entry: LogIndex(reader.u64("entry")?), number: reader.u32("number")? };
        let files = reader.list(9, "files", |reader| {
            let kind = FileKind::of_code(reader.u8("file kind")?);
            let kind = kind.ok_or_else(|| reader.malformed("file kind"))?;
            Ok(DerivedFile { kind, number: reader.u64("file number")? })
        })?;
        reader.end("end of the files")?;
        Ok(Self { by, files })
    }
}

/// Whether a snapshot that begins like this names files.
fn names_files(magic: &[u8; 8]) -> io::Result<bool> {
    match *magic {
        MAGIC_WHOLE => Ok(false),
        MAGIC_NAMING => Ok(true),
        _ => {
            let newer = Newer::in_magic("snapshot version", magic, &MAGIC_NAMING);
            Err(newer.map_or_else(|| damaged("magic"), io::Error::from))
        }
    }
}

/// The state at one moment, shared with it and not changed by what is applied afterwards.
#[derive(Debug)]
pub(crate) struct Captured {
    pub(crate) scalars: Scalars,
    /// All records except those of `topics`.
    records: Vec<(RecordKey, RecordValue)>,
    pub(crate) topics: SharedRecords,
    pub(crate) window: WindowView,
    pub(crate) sealed: Arc<SealedParts>,
    pub(crate) timers: PendingTimers,
    pub(crate) keys: Arc<SealedKeys>,
    pub(crate) released_below: PhysicalOffset,
}

impl Captured {
    /// Short under the write lock: records are numbers or shared.
    pub(crate) fn of(applied: &mut Applied) -> Self {
        let sealed = applied.kernel.index.freeze();
        let keys = applied.record_keys_where(|key| !is_shared(key));
        let records = keys.filter_map(|key| applied.record(key).map(|value| (key, value))).collect();
        let topics = SharedRecords::of(applied);
        // A feature whose state is all in its records answers `_`. Any other needs a section of the snapshot, and files
        // in the checkpoint. The kept files of `storage` are copied in front of the snapshot (`kept::copy`).
        let Applied {
            kernel: _,
            unwritten: _,
            routing: _,
            access: _,
            transactions: _,
            timers,
            batches: _,
            directory: _,
            storage: _,
            kafka: _,
            delivery: _,
            mqtt: _,
        } = applied;
        let timers = timers.freeze();
        let keys = applied.kernel.keys.freeze();
        let released_below = applied.kernel.references.progress.released_below;
        let (scalars, window) = (applied.kernel.scalars, applied.kernel.window.view());
        Self { scalars, records, topics, window, sealed, timers, keys, released_below }
    }

    /// Returns all records in the order of their keys. Call it once.
    pub(crate) fn take_records(&mut self) -> Records {
        Box::new(self.topics.merged_with(std::mem::take(&mut self.records)))
    }
}

type Records = Box<dyn Iterator<Item = (RecordKey, RecordValue)> + Send>;

/// Writes the files of the captured state and says which they are. `None`: there are none any more.
type NameFiles = Box<dyn FnOnce() -> io::Result<Option<NamedFiles>> + Send>;

/// The stream of a captured state.
pub(crate) struct SnapshotStream {
    captured: Captured,
    records: Records,
    records_written: u64,
    /// Called at the start of the stream. `None`: everything is in it.
    name_files: Option<NameFiles>,
    is_naming: bool,
    step: Step,
    ready: BytesMut,
    ids: Vec<WindowEntry>,
    images: Vec<Bytes>,
    key_images: Vec<Bytes>,
    timers: u64,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Start,
    Records,
    Ids(usize),
    Timers { after: TimerKey, count: u64 },
    Runs { run: usize, at: usize },
    KeyRuns { run: usize, at: usize },
    End,
    Done,
}

impl SnapshotStream {
    pub(crate) fn whole(captured: Captured) -> Self {
        Self::new(captured, None)
    }

    pub(crate) fn naming(captured: Captured, name_files: NameFiles) -> Self {
        Self::new(captured, Some(name_files))
    }

    fn new(mut captured: Captured, name_files: Option<NameFiles>) -> Self {
        Self {
            records: captured.take_records(),
            records_written: 0,
            captured,
            name_files,
            is_naming: false,
            step: Step::Start,
            ready: BytesMut::new(),
            ids: Vec::new(),
            images: Vec::new(),
            key_images: Vec::new(),
            timers: 0,
        }
    }

    /// Encodes the next section.
    fn advance(&mut self) -> io::Result<()> {
        let mut content = BytesMut::new();
        self.step = match self.step {
            Step::Start => {
                let named = self.name_files.take().map(|name_files| name_files()).transpose()?.flatten();
                self.is_naming = named.is_some();
                self.ready.put_slice(if self.is_naming { &MAGIC_NAMING } else { &MAGIC_WHOLE });
                if let Some(named) = named {
                    named.put(&mut content);
                    self.section(FILES, &content);
                    content.clear();
                }
                self.captured.scalars.put(&mut content);
                self.section(SCALARS, &content);
                Step::Records
            }
            Step::Records => {
                for (key, value) in &mut self.records {
                    let (key, value) = (key.encode(), value.encode());
                    content.put_u16_le(key.len() as u16);
                    content.put_slice(&key);
                    content.put_u32_le(u32::try_from(value.len()).map_err(io::Error::other)?);
                    content.put_slice(&value);
                    self.records_written += 1;
                    if content.len() >= SECTION_BYTES {
                        break;
                    }
                }
                if !content.is_empty() {
                    self.section(RECORDS, &content);
                    Step::Records
                } else if self.is_naming {
                    Step::Timers { after: TimerKey::default(), count: 0 }
                } else {
                    self.ids = self.captured.window.iter().copied().collect();
                    Step::Ids(0)
                }
            }
            Step::Ids(at) => {
                let ids = self.ids.iter().skip(at).take(SECTION_BYTES / ID_BYTES);
                let count = ids.len();
                if count > 0 {
                    ids.for_each(|id| put_id(&mut content, id));
                    self.section(IDS, &content);
                    Step::Ids(at + count)
                } else {
                    Step::Timers { after: TimerKey::default(), count: 0 }
                }
            }
            Step::Timers { after, count } => {
                let mut last = after;
                for (key, timer) in self.captured.timers.after(after).take(SECTION_BYTES / TimerEntry::BYTES)
                {
                    last = key;
                    (key, timer).put(&mut content);
                }
                if content.is_empty() {
                    self.timers = count;
                    if self.is_naming {
                        Step::End
                    } else {
                        self.images = self.captured.images()?;
                        Step::Runs { run: 0, at: 0 }
                    }
                } else {
                    self.section(TIMERS, &content);
                    Step::Timers { after: last, count: count + (content.len() / TimerEntry::BYTES) as u64 }
                }
            }
            Step::Runs { run, at } => match self.images.get(run).cloned() {
                Some(image) if at < image.len() => {
                    let end = image.len().min(at + SECTION_BYTES);
                    self.section(RUN_BYTES, &image.slice(at..end));
                    Step::Runs { run, at: end }
                }
                Some(image) => {
                    self.section(RUN_END, &(image.len() as u64).to_le_bytes());
                    Step::Runs { run: run + 1, at: 0 }
                }
                None => {
                    self.key_images = self.captured.key_images()?;
                    Step::KeyRuns { run: 0, at: 0 }
                }
            },
            Step::KeyRuns { run, at } => match self.key_images.get(run).cloned() {
                Some(image) if at < image.len() => {
                    let end = image.len().min(at + SECTION_BYTES);
                    self.section(KEY_RUN_BYTES, &image.slice(at..end));
                    Step::KeyRuns { run, at: end }
                }
                Some(image) => {
                    self.section(KEY_RUN_END, &(image.len() as u64).to_le_bytes());
                    Step::KeyRuns { run: run + 1, at: 0 }
                }
                None => Step::End,
            },
            Step::End => {
                let (records, ids) = (self.records_written, self.ids.len() as u64);
                let (runs, key_runs) = (self.images.len() as u64, self.key_images.len() as u64);
                for count in [records, ids, self.timers, runs, key_runs] {
                    content.put_u64_le(count);
                }
                self.section(END, &content);
                Step::Done
            }
            Step::Done => Step::Done,
        };
        Ok(())
    }

    fn section(&mut self, kind: u8, content: &[u8]) {
        put_section(&mut self.ready, kind, content);
    }
}

impl Captured {
    /// The key runs, and one more made of the tails.
    fn key_images(&self) -> io::Result<Vec<Bytes>> {
        let mut images = self.keys.images()?;
        if !self.keys.tails.is_empty() {
            let tails = SealedKeys::of_tails(&self.keys.tails);
            images.extend(write_sorted(Output::memory(), tails.sorted(|_| true, PhysicalOffset(0)))?);
        }
        Ok(images)
    }

    /// The runs, and one more made of the tails.
    fn images(&self) -> io::Result<Vec<Bytes>> {
        let mut images = self.sealed.images()?;
        if !self.sealed.tails.is_empty() {
            let tails = SealedParts::of_tails(&self.sealed.tails);
            images.extend(write_run(Output::memory(), &tails, &|_: QueueKey| Some(0))?);
        }
        Ok(images)
    }
}

impl Read for SnapshotStream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() {
            if matches!(self.step, Step::Done) {
                return Ok(0);
            }
            self.advance()?;
        }
        let count = out.len().min(self.ready.len());
        self.ready.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}

/// How a snapshot that names files begins.
#[cfg(test)]
pub(super) fn start_of_naming(named: &NamedFiles) -> Vec<u8> {
    let (mut content, mut out) = (BytesMut::new(), BytesMut::from(&MAGIC_NAMING[..]));
    named.put(&mut content);
    put_section(&mut out, FILES, &content);
    out.to_vec()
}

fn put_section(out: &mut BytesMut, kind: u8, content: &[u8]) {
    out.reserve(SECTION_HEADER_BYTES + content.len());
    out.put_u8(kind);
    out.put_u32_le(u32::try_from(content.len()).expect("a section is bounded"));
    out.put_u32_le(section_crc(kind, content));
    out.put_slice(content);
}

fn read_section(from: &mut impl Read) -> io::Result<(u8, Bytes)> {
    let mut header = [0; SECTION_HEADER_BYTES];
    from.read_exact(&mut header)?;
    let mut fields = &header[..];
    let (kind, len, crc) = (fields.get_u8(), fields.get_u32_le() as usize, fields.get_u32_le());
    if len > SECTION_BYTES_MAX {
        return Err(damaged("section length"));
    }
    // Grows as bytes arrive: a wrong length must not allocate what nobody sends.
    let mut content = Vec::new();
    from.by_ref().take(len as u64).read_to_end(&mut content)?;
    if content.len() != len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if section_crc(kind, &content) != crc {
        return Err(damaged("section"));
    }
    Ok((kind, Bytes::from(content)))
}

fn section_crc(kind: u8, content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[kind]), content)
}

fn damaged(part: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot is damaged: {part}"))
}
