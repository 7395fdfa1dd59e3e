//! Checkpoints: the applied state on disk, so that a restart need not read the whole log.
//!
//! Directory (`state/` of the group's data):
//!
//! | Name | What |
//! |---|---|
//! | `sled/` | records, and the header that names the files below (see [`meta_store`](crate::machine::meta_store)) |
//! | `run-<number>` | index runs |
//! | `timers-<number>` | timer runs |
//! | `keys-<number>` | key runs |
//! | `ids-<number>` | message ids of the window |
//! | `sled.bad-<n>`, `sled.loading` | see [`sled_store`](crate::machine::meta_store) |
//!
//! Header: version u8 (2); the scalars; next file number u64; list of runs (number u64); list of timer
//! runs (number u64); list of key runs (number u64); list of ids files (number u64, ids u64, newest store time u64 ms).
//!
//! Order of a checkpoint at applied entry A:
//! 1. under the state lock: take the dirty records as they are at A, freeze the index tail;
//! 2. wait until the log is flushed up to A on this replica;
//! 3. write and sync the run and the ids file, sync the directory;
//! 4. commit records and header in one batch (this is the moment it counts);
//! 5. let the run take the place of the frozen tails; delete the files no longer named.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the process ends before 4 | the checkpoint before is used; files it does not name are deleted |
//! | a named file is missing or damaged, sled is damaged, the records do not fit together | everything here is reset; Raft restores a snapshot or applies from the first entry |
//! | the log ends before A (its disk lost what was flushed) or starts after A + 1 | the same |
//! | a file is found damaged later | no further checkpoint commits ([`damage`](crate::index::damage)) |
//! | the disk is full | the checkpoint before stays, and is never thrown away for that; the next one holds what this one was to |
//! | writing fails otherwise | the state takes no more entries: the process ends and starts over |

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::{BufMut, Bytes, BytesMut};
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::{MESSAGE_ID_WINDOW_IDS_MAX, MESSAGE_ID_WINDOW_MS};

use super::applied::Applied;
use super::meta_store::{MetaStore, MetaStoreError};
use super::records::{RecordValue, SharedRecords};
use super::run_set::RunSet;
use crate::encoding::record_keys::RecordKey;
use crate::encoding::wire::{FieldReader, MalformedField, put_list};
use crate::index::consume_queue::run::write_run;
use crate::index::consume_queue::tail::Tail;
use crate::index::consume_queue::{QueueKey, SealedParts};
use crate::index::damage::Damage;
use crate::index::derived_files::{DerivedFile, FileKind};
use crate::index::list_file::Output;
use crate::index::runs::sorted::write_sorted;
use crate::index::runs::{Numbered, RunFile, compact, runs_to_merge};
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::key_index::KeyEntry;
use crate::kernel::lite::is_lite;
use crate::kernel::scalars::Scalars;
use crate::kernel::window::{WindowEntry, WindowView};
use crate::kernel::window_files::{is_ids_file_lost, read_ids_file, write_ids_file};
use crate::log_target::LOG_TARGET;
use crate::names::TopicId;
use crate::timers::capture::FiredTimers;
use crate::timers::queue::TimerTail;

const HEADER_VERSION: u8 = 2;
/// A file goes only when all its ids are old.
const IDS_PER_FILE_MAX: usize = 512 * 1024;

/// What has changed since the last checkpoint. The next one takes it from the state under its lock.
#[derive(Debug)]
pub(crate) struct Delta {
    pub(crate) scalars: Scalars,
    pub(crate) records: Vec<(RecordKey, Option<RecordValue>)>,
    /// The records of all topics, if no checkpoint has them. `records` then has none of these kinds.
    pub(crate) all_shared: Option<SharedRecords>,
    pub(crate) tails: Vec<Arc<Tail>>,
    pub(crate) ids: WindowView,
    /// The number the first of them has in the window.
    pub(crate) first_id: u64,
    pub(crate) timers: TimerDelta,
    pub(crate) keys: Vec<Arc<Vec<KeyEntry>>>,
    pub(crate) live: LiveEntries,
}

/// The minimum of each queue by topic; empty for a topic where none has moved.
pub(crate) type Minimums = ChunkedMap<Box<[u64]>>;

impl Applied {
    /// Brings the entry of one topic in `Unwritten::minimums` up to date.
    pub(super) fn refresh_minimums(&mut self, id: TopicId) {
        let Some(topic) = self.kernel.topics.get(&id) else {
            self.unwritten.minimums.remove(&id);
            return;
        };
        let moved = topic.queues.iter().any(|range| range.min > 0);
        let minimums: Box<[u64]> = topic.queues.iter().filter(|_| moved).map(|range| range.min).collect();
        if self.unwritten.minimums.get(&id) != Some(&minimums) {
            self.unwritten.minimums.insert(id, minimums);
        }
    }
}

/// Which entries of the indexes are still needed.
#[derive(Debug)]
pub(crate) struct LiveEntries {
    minimums: Minimums,
    /// The minimum of each lite topic, in the order of their queues. One that is gone is not among them.
    lite: Vec<(QueueKey, u64)>,
    /// The same for relocated queues and their lanes.
    relocated: Vec<(QueueKey, u64)>,
    released_below: PhysicalOffset,
}

impl LiveEntries {
    pub(crate) fn of(applied: &Applied) -> Self {
        Self {
            minimums: applied.unwritten.minimums.clone(),
            lite: applied.kernel.lite.minimums().collect(),
            relocated: applied.storage.relocated_minimums(&applied.kernel),
            released_below: applied.storage.needed_from(&applied.kernel),
        }
    }

    fn has(&self, topic: TopicId) -> bool {
        self.minimums.contains_key(&topic)
    }

    /// The first offset of a queue that is wanted; `None` if its topic is gone.
    fn from(&self, key: QueueKey) -> Option<u64> {
        let within = |minimums: &[(QueueKey, u64)]| {
            let at = minimums.binary_search_by_key(&key, |&(key, _)| key).ok()?;
            minimums.get(at).map(|&(_, minimum)| minimum)
        };
        let relocated = within(&self.relocated);
        if relocated.is_some() || key.is_lane() {
            return relocated;
        }
        if is_lite(key.queue()) {
            return within(&self.lite);
        }
        let minimums = self.minimums.get(&key.topic())?;
        Some(minimums.get(key.queue() as usize).copied().unwrap_or(0))
    }
}

/// The timers of a delta.
#[derive(Debug)]
pub(crate) struct TimerDelta {
    pub(crate) tails: Vec<Arc<TimerTail>>,
    pub(crate) fired: FiredTimers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IdsFile {
    number: u64,
    ids: u64,
    newest: UnixMillis,
}

#[derive(Debug, Clone, Default)]
struct Manifest {
    next_file: u64,
    runs: RunSet,
    ids: Vec<IdsFile>,
}

/// The files of the checkpoint and the store that names them.
pub(crate) struct CheckpointFiles {
    directory: PathBuf,
    store: Box<dyn MetaStore>,
    manifest: Manifest,
    pub(crate) damage: Arc<Damage>,
    /// The checkpoint failed verification at opening. If it was loaded nevertheless, it lacks message ids.
    pub(crate) was_damaged: bool,
    /// A snapshot is restored even if one of its ids files is lost.
    pub(crate) gives_up_ids: bool,
}

impl CheckpointFiles {
    /// Opens what is there. Returns the state as of the last checkpoint, empty if there is none or
    /// it is damaged.
    pub(crate) fn open(
        directory: &Path,
        store: Box<dyn MetaStore>,
    ) -> Result<(Self, Applied), MetaStoreError> {
        fs::create_dir_all(directory)?;
        let mut files = Self {
            directory: directory.to_owned(),
            store,
            manifest: Manifest::default(),
            damage: Arc::default(),
            was_damaged: false,
            gives_up_ids: false,
        };
        let applied = match files.load() {
            Ok(applied) => applied,
            Err(error) if error.lacks_room() => return Err(error),
            Err(error) => {
                files.was_damaged = !matches!(error, MetaStoreError::Interrupted);
                tracing::error!(
                    target: LOG_TARGET,
                    %error,
                    directory = %directory.display(),
                    "the checkpoint is unusable; rebuilding the derived state"
                );
                files.reset(true)?;
                Applied::default()
            }
        };
        files.delete_unnamed()?;
        Ok((files, applied))
    }

    /// Forgets everything.
    pub(crate) fn reset(&mut self, damaged: bool) -> Result<(), MetaStoreError> {
        self.store.reset(damaged)?;
        self.manifest = Manifest { next_file: self.manifest.next_file, ..Manifest::default() };
        self.delete_unnamed()?;
        Ok(())
    }

    /// Steps 3 and 4. Returns all runs, which now hold the tails of the delta. Nothing is left of one that
    /// finds no room.
    pub(crate) fn write(&mut self, delta: &Delta) -> Result<RunSet, MetaStoreError> {
        let written = self.write_whole(delta);
        if written.as_ref().is_err_and(MetaStoreError::lacks_room) {
            self.delete_unnamed()?;
        } else if let Err(error @ MetaStoreError::Damaged { .. }) = &written {
            self.damage.report(format!("{}: {error}", self.directory.display()));
        }
        written
    }

    fn write_whole(&mut self, delta: &Delta) -> Result<RunSet, MetaStoreError> {
        let mut manifest = self.manifest.clone();
        self.write_index(&mut manifest, delta)?;
        self.write_timers(&mut manifest, delta)?;
        self.write_keys(&mut manifest, delta)?;
        if delta.first_id == 0 {
            // The delta has the whole window.
            manifest.ids.clear();
        }
        self.write_ids(&mut manifest, delta.ids.iter())?;
        manifest.drop_old_ids(delta.scalars.now);
        self.merge_ids(&mut manifest, delta.scalars.now)?;
        self.damage.check()?;
        fs::File::open(&self.directory)?.sync_all()?;

        // Every evicted object is a record, for as long as its messages are retained.
        if delta.records.iter().any(|(key, _)| matches!(key, RecordKey::ObjectNumbering(_))) {
            self.store.expect_growth();
        }
        let all_shared = delta.all_shared.iter().flat_map(SharedRecords::records);
        let mut changes = (delta.records.iter())
            .map(|(key, value)| (key.encode(), value.as_ref().map(RecordValue::encode)))
            .chain(all_shared.map(|(key, value)| (key.encode(), Some(value.encode()))));
        self.store.commit(&encode_header(&delta.scalars, &manifest), &mut changes)?;
        self.manifest = manifest;
        self.delete_unnamed()?;
        Ok(self.manifest.runs.clone())
    }

    /// Takes the runs of a snapshot in place of all that was here; nothing names them before the next
    /// checkpoint.
    pub(crate) fn adopt(&mut self, runs: RunSet) -> Result<(), MetaStoreError> {
        self.store.reset(false)?;
        self.manifest = Manifest { next_file: self.manifest.next_file, runs, ids: Vec::new() };
        Ok(self.delete_unnamed()?)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// For a file that is not named yet.
    pub(crate) fn take_number(&mut self) -> u64 {
        self.manifest.take_number()
    }

    /// The files of the last checkpoint, each kind oldest first.
    pub(crate) fn named(&self) -> Vec<DerivedFile> {
        let ids =
            self.manifest.ids.iter().map(|file| DerivedFile { kind: FileKind::Ids, number: file.number });
        self.manifest.runs.files().chain(ids).collect()
    }

    fn path(&self, kind: FileKind, number: u64) -> PathBuf {
        DerivedFile { kind, number }.path_in(&self.directory)
    }

    fn write_ids<'a>(
        &self,
        manifest: &mut Manifest,
        ids: impl Iterator<Item = &'a WindowEntry>,
    ) -> io::Result<()> {
        let mut ids = ids.peekable();
        while let Some(first) = ids.peek() {
            let mut file = IdsFile { number: manifest.take_number(), ids: 0, newest: first.stored_at };
            let path = self.path(FileKind::Ids, file.number);
            let of_file = ids.by_ref().take(IDS_PER_FILE_MAX);
            write_ids_file(
                &path,
                of_file.inspect(|id| (file.ids, file.newest) = (file.ids + 1, id.stored_at)),
            )?;
            manifest.ids.push(file);
        }
        Ok(())
    }

    /// Each checkpoint adds a file. Each snapshot links all of them, and its reader holds all of them open.
    fn merge_ids(&self, manifest: &mut Manifest, now: UnixMillis) -> io::Result<()> {
        let counts = Vec::from_iter(manifest.ids.iter().map(|file| file.ids as usize));
        let Some(first) = runs_to_merge(&counts).map(|merged| counts.len() - merged) else { return Ok(()) };
        if counts.iter().skip(first).sum::<usize>() > IDS_PER_FILE_MAX {
            return Ok(());
        }
        let mut ids = Vec::new();
        for file in manifest.ids.split_off(first) {
            let path = self.path(FileKind::Ids, file.number);
            read_ids_file(&path, |id| ids.push(id)).inspect_err(|error| {
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) {
                    self.damage.report(format!("{}: {error}", path.display()));
                }
            })?;
        }
        // Ids leave the window only at its front.
        let has_left =
            |id: &&WindowEntry| first == 0 && now.saturating_ms_since(id.stored_at) > MESSAGE_ID_WINDOW_MS;
        self.write_ids(manifest, ids.iter().skip_while(has_left))
    }

    /// Creates the next file, has `write` fill and sync it, and opens it as a run.
    fn write_run<R: RunFile>(
        &self,
        next_file: &mut u64,
        write: impl FnOnce(Output) -> io::Result<Option<Bytes>>,
    ) -> io::Result<Numbered<R>> {
        let number = *next_file;
        *next_file += 1;
        let path = self.path(R::KIND, number);
        write(Output::file(&path)?)?;
        Ok((number, Arc::new(R::open(&path, &self.damage)?)))
    }

    /// Also deletes runs whose entries have all expired, and rewrites the oldest run of which more than half have.
    /// It rewrites one run at most, which keeps a checkpoint short.
    fn write_index(&self, manifest: &mut Manifest, delta: &Delta) -> io::Result<()> {
        let (runs, next_file) = (&mut manifest.runs.index, &mut manifest.next_file);
        let keep = |key: QueueKey| delta.live.from(key);
        let mut write = |sealed: &SealedParts| self.write_run(next_file, |out| write_run(out, sealed, &keep));
        compact(runs, &delta.tails, |sealed| write(sealed).map(Some))?;
        let mut may_rewrite = true;
        for (number, run) in std::mem::take(runs) {
            let live = run.live_len(&keep);
            if live > 0 && live < run.len() / 2 && std::mem::take(&mut may_rewrite) {
                runs.push(write(&SealedParts { runs: vec![run], tails: Vec::new() })?);
            } else if live > 0 {
                runs.push((number, run));
            }
        }
        Ok(())
    }

    /// Timers of deleted topics stay: the number of timers that a fire takes must not depend on compaction.
    fn write_timers(&self, manifest: &mut Manifest, delta: &Delta) -> io::Result<()> {
        let (runs, next_file) = (&mut manifest.runs.timers, &mut manifest.next_file);
        let TimerDelta { tails, fired } = &delta.timers;
        let fired_through = &fired.through;
        runs.retain(|(_, run)| run.horizon() > Some(*fired_through));
        compact(runs, tails, |sealed| {
            let mut pending =
                sealed.after(*fired_through).filter(|(key, _)| !fired.contains(*key)).peekable();
            let has_any = pending.peek().is_some();
            has_any.then(|| self.write_run(next_file, |out| write_sorted(out, pending))).transpose()
        })
    }

    fn write_keys(&self, manifest: &mut Manifest, delta: &Delta) -> io::Result<()> {
        let (runs, next_file) = (&mut manifest.runs.keys, &mut manifest.next_file);
        let released_below = delta.live.released_below;
        compact(runs, &delta.keys, |sealed| {
            let entries = sealed.sorted(|topic| delta.live.has(topic), released_below);
            self.write_run(next_file, |out| write_sorted(out, entries)).map(Some)
        })?;
        if released_below > PhysicalOffset(0) {
            runs.retain(|(_, run)| run.horizon() >= Some(released_below));
        }
        Ok(())
    }

    fn load(&mut self) -> Result<Applied, MetaStoreError> {
        let Some(checkpoint) = self.store.load()? else { return Ok(Applied::default()) };
        let (scalars, mut manifest, runs) = decode_header(&checkpoint.header).map_err(damaged)?;
        let mut applied = Applied::default();
        applied.kernel.scalars = scalars;
        for record in checkpoint.records {
            let (key, value) = record?;
            let key = RecordKey::decode(&key)
                .ok_or_else(|| MetaStoreError::Damaged { reason: "unknown record key".to_owned() })?;
            let value = RecordValue::decode(key, &value).map_err(damaged)?;
            applied.load_record(key, value).map_err(damaged)?;
        }
        applied.check_loaded().map_err(damaged)?;
        for file in runs {
            manifest.runs.open(file, &self.directory, &self.damage)?;
        }
        applied.attach(&manifest.runs);
        let lost =
            manifest.ids.extract_if(.., |file| is_ids_file_lost(&self.path(FileKind::Ids, file.number)));
        self.was_damaged = lost.count() > 0;
        for file in &manifest.ids {
            let path = self.path(FileKind::Ids, file.number);
            let ids = read_ids_file(&path, |id| applied.kernel.window.insert(id))?;
            if ids != file.ids {
                return Err(MetaStoreError::Damaged {
                    reason: "a message id file belongs to another checkpoint".to_owned(),
                });
            }
        }
        applied.mark_ids_written();
        applied.finish_loading();
        applied.kernel.window.expire(applied.kernel.scalars.now);
        self.manifest = manifest;
        Ok(applied)
    }

    /// Deletes files that no checkpoint names. Mapped files stay readable.
    pub(crate) fn delete_unnamed(&self) -> io::Result<()> {
        let named: BTreeSet<DerivedFile> = self.named().into_iter().collect();
        for item in fs::read_dir(&self.directory)? {
            let item = item?;
            let file = item.file_name().to_str().and_then(DerivedFile::of_name);
            if file.is_some_and(|file| !named.contains(&file)) {
                fs::remove_file(item.path())?;
            }
        }
        Ok(())
    }
}

impl Manifest {
    fn take_number(&mut self) -> u64 {
        let number = self.next_file;
        self.next_file += 1;
        number
    }

    /// An ids file goes when all its ids left the window.
    fn drop_old_ids(&mut self, now: UnixMillis) {
        let mut newer_ids = 0;
        let mut keep = 0;
        for file in self.ids.iter().rev() {
            let is_old = now.saturating_ms_since(file.newest) > MESSAGE_ID_WINDOW_MS;
            if is_old || newer_ids >= MESSAGE_ID_WINDOW_IDS_MAX as u64 {
                break;
            }
            newer_ids += file.ids;
            keep += 1;
        }
        let drop = self.ids.len() - keep;
        self.ids.drain(..drop);
    }
}

fn encode_header(scalars: &Scalars, manifest: &Manifest) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(HEADER_VERSION);
    scalars.put(&mut out);
    out.put_u64_le(manifest.next_file);
    put_list(&mut out, &manifest.runs.index, |out, (number, _)| out.put_u64_le(*number));
    put_list(&mut out, &manifest.runs.timers, |out, (number, _)| out.put_u64_le(*number));
    put_list(&mut out, &manifest.runs.keys, |out, (number, _)| out.put_u64_le(*number));
    put_list(&mut out, &manifest.ids, |out, file| {
        out.put_u64_le(file.number);
        out.put_u64_le(file.ids);
        out.put_u64_le(file.newest.get());
    });
    out.freeze()
}

/// Returns the manifest without its runs, and the files of the runs.
fn decode_header(header: &Bytes) -> Result<(Scalars, Manifest, Vec<DerivedFile>), MalformedField> {
    let mut reader = FieldReader::new(header);
    let reader = &mut reader;
    if reader.u8("header version")? != HEADER_VERSION {
        return Err(reader.malformed("header version"));
    }
    let scalars = Scalars::read(reader)?;
    let next_file = reader.u64("next file")?;
    let mut runs = Vec::new();
    for kind in [FileKind::Index, FileKind::Timers, FileKind::Keys] {
        runs.extend(reader.list(8, "runs", |reader| Ok(DerivedFile { kind, number: reader.u64("run")? }))?);
    }
    let ids = reader.list(24, "ids files", |reader| {
        Ok(IdsFile {
            number: reader.u64("ids file")?,
            ids: reader.u64("ids")?,
            newest: UnixMillis(reader.u64("newest id")?),
        })
    })?;
    reader.end("end of the header")?;
    Ok((scalars, Manifest { next_file, runs: RunSet::default(), ids }, runs))
}

fn damaged(error: impl std::error::Error) -> MetaStoreError {
    MetaStoreError::Damaged { reason: error.to_string() }
}
