//! The snapshot files of one replica: writing, finding, thinning and receiving them. Every call may
//! block on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ledgermq_common::{GroupId, LogIndex, Newer, PhysicalOffset, Term};
use parking_lot::Mutex;

use super::base::is_damage;
use super::body::{BodyReader, read_exact_at, write_body};
use crate::defects::{self, Defect};
use crate::io::{Disk, DiskFile, unreadable};
use crate::machine::{EntryId, SnapshotReader, StateMachine};
use crate::raft::membership::{get_stored, put_stored};
use crate::raft::vocabulary::StoredMembership;
use crate::store::SnapshotBoundary;

const MAGIC: &[u8; 8] = b"LMQSNAP1";
/// The magic, and the length of the head.
const START_BYTES: usize = 12;
const FIXED_HEAD_BYTES: usize = 56;
const CHECKSUM_BYTES: usize = 4;
/// A head is its fixed part and a membership.
const HEAD_BYTES_MAX: usize = 1 << 20;
const NAME_PREFIX: &str = "snapshot-";
const NAME_SUFFIX_UNFINISHED: &str = ".new";
const MARKER_PREFIX: &str = "damaged-";
const SNAPSHOTS_PER_LOG: u64 = 16;
/// A snapshot at the start of a segment waits until the log has grown by this many times its size.
const LOG_PER_SNAPSHOT_MIN: u64 = 4;

/// The name of the empty file which says that a snapshot is set aside.
fn marker_name(index: LogIndex) -> String {
    format!("{MARKER_PREFIX}{:020}", index.get())
}

/// The body of a snapshot whose head is damaged.
struct NoBody;

impl io::Read for NoBody {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(corrupt("the header is damaged"))
    }
}

fn is_finished(name: &str) -> bool {
    name.starts_with(NAME_PREFIX) && !name.ends_with(NAME_SUFFIX_UNFINISHED)
}

/// The head of a snapshot file, without its checksum. Every version has magic, length and checksum where
/// this one has them, so that a later one is told from a damaged one.
fn read_head(file: &dyn DiskFile) -> io::Result<Bytes> {
    let mut start = [0; START_BYTES];
    read_exact_at(file, &mut start, 0)?;
    let (magic, mut len) = start.split_at(MAGIC.len());
    let newer = Newer::in_magic("snapshot file version", magic, MAGIC);
    if magic != MAGIC && newer.is_none() {
        return Err(corrupt("not a snapshot file"));
    }
    let len = usize::try_from(len.get_u32_le()).unwrap_or(usize::MAX);
    if !(FIXED_HEAD_BYTES + CHECKSUM_BYTES..=HEAD_BYTES_MAX).contains(&len) {
        return Err(corrupt(format!("a header of {len} bytes")));
    }
    let mut head = vec![0; len];
    read_exact_at(file, &mut head, 0)?;
    let mut head = Bytes::from(head);
    let mut checksum = head.split_off(len - CHECKSUM_BYTES);
    if crc32c::crc32c(&head) != checksum.get_u32_le() {
        return Err(corrupt("the header checksum does not match"));
    }
    newer.map_or(Ok(head), |newer| Err(newer.into()))
}

fn corrupt(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot: {}", reason.into()))
}

#[derive(Debug, Clone)]
pub(crate) struct SnapshotHead {
    pub(crate) boundary: SnapshotBoundary,
    pub(crate) membership: StoredMembership,
}

/// A finished, or completely received, snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    pub(crate) head: SnapshotHead,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    body_at: u64,
    pub(crate) file_bytes: u64,
    /// Why the snapshot, or a file that it names, failed to verify. Shared by all clones.
    damage: Arc<Mutex<Option<String>>>,
    /// It was chosen in place of a missing snapshot at the purge pointer.
    pub(super) is_substitute: bool,
}

impl SnapshotFile {
    fn new(head: SnapshotHead, path: PathBuf, file: Arc<dyn DiskFile>) -> Self {
        Self { head, path, file, body_at: 0, file_bytes: 0, damage: Arc::default(), is_substitute: false }
    }

    pub(crate) fn index(&self) -> LogIndex {
        self.head.boundary.id.index
    }

    pub(crate) fn damage(&self) -> Option<String> {
        self.damage.lock().clone()
    }

    /// Marks the snapshot if `read` found wrong or missing bytes.
    pub(super) fn noting_damage<T>(&self, read: io::Result<T>) -> io::Result<T> {
        if let Some(error) = read.as_ref().err().filter(|error| is_damage(error))
            && self.damage.lock().replace(format!("{}: {error}", self.path.display())).is_none()
        {
            tracing::error!(file = %self.path.display(), %error, "a snapshot, or a file that it references, is damaged");
        }
        read
    }

    fn verify_body(&self) -> io::Result<()> {
        BodyReader::new(Arc::clone(&self.file), self.body_at).verify().map(drop)
    }

    pub(crate) fn body(&self) -> SnapshotReader {
        Box::new(BodyReader::new(Arc::clone(&self.file), self.body_at))
    }

    pub(super) fn head_bytes(&self) -> u64 {
        self.body_at
    }

    /// Without what frames it; as the end of the file says.
    pub(crate) fn body_bytes(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        read_exact_at(&*self.file, &mut bytes, self.file_bytes.saturating_sub(8))?;
        Ok(u64::from_le_bytes(bytes))
    }

    /// Unverified bytes of the file, for tests and fuzzing.
    pub(crate) fn read_raw(&self, at: u64, len: usize) -> io::Result<Bytes> {
        let rest = usize::try_from(self.file_bytes.saturating_sub(at)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len.min(rest)];
        read_exact_at(&*self.file, &mut bytes, at)?;
        Ok(bytes.into())
    }

    /// The verified head with its checksum, for sending it.
    pub(super) fn encoded_head(&self) -> io::Result<Bytes> {
        let head = self.noting_damage(read_head(&*self.file))?;
        Ok([&head[..], &crc32c::crc32c(&head).to_le_bytes()].concat().into())
    }
}

/// The snapshots of one replica of one group.
#[derive(Debug)]
pub(crate) struct SnapshotCatalog {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    group: GroupId,
    cluster: u64,
    kept_max: usize,
    finished: Mutex<BTreeMap<LogIndex, SnapshotFile>>,
    /// Snapshots with a damaged head, by their file names, until the log is purged beyond them.
    headless: Mutex<BTreeSet<LogIndex>>,
    /// Dropped from `finished`, but not yet durably removed from the disk.
    unremoved: Mutex<Vec<SnapshotFile>>,
    unfinished_made: AtomicU64,
    /// Why a snapshot that may be intact is missing from `finished`.
    unread: Option<io::Error>,
}

impl SnapshotCatalog {
    /// Finds the snapshots in `directory`, which is made if it is missing.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        group: GroupId,
        cluster: u64,
        kept_max: usize,
    ) -> io::Result<Self> {
        disk.create_directory(&directory)?;
        let mut catalog = Self {
            disk,
            directory,
            group,
            cluster,
            kept_max: kept_max.max(2),
            finished: Mutex::new(BTreeMap::new()),
            headless: Mutex::default(),
            unremoved: Mutex::default(),
            unfinished_made: AtomicU64::new(0),
            unread: None,
        };
        let names =
            catalog.disk.list(&catalog.directory).map_err(|error| unreadable(&catalog.directory, &error))?;
        // The process before may have ended between a rename or a removal and its sync. The machine deletes the
        // files that these snapshots do not name, so a power cut must not bring other snapshots back.
        if !names.is_empty() && !defects::is_active(Defect::SnapshotNameNotSynced) {
            catalog.disk.sync_directory(&catalog.directory)?;
        }
        for name in names.iter().filter(|name| is_finished(name)) {
            let path = catalog.directory.join(name);
            match catalog.open_file(&path) {
                Ok(found) => {
                    if names.contains(&marker_name(found.index())) {
                        *found.damage.lock() =
                            Some(format!("{}: an earlier start failed to restore it", path.display()));
                    }
                    catalog.finished.lock().insert(found.head.boundary.id.index, found);
                }
                Err(error) if Newer::of(&error).is_some() => return Err(error),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "a snapshot is not usable");
                    let index = name.trim_start_matches(NAME_PREFIX).parse().ok();
                    catalog.headless.lock().extend(index.map(LogIndex));
                    if !is_damage(&error) {
                        catalog.unread = Some(unreadable(&path, &error));
                    }
                }
            }
        }
        for name in names.iter().filter(|name| name.ends_with(NAME_SUFFIX_UNFINISHED)) {
            match catalog.disk.remove(&catalog.directory.join(name)) {
                // The directory is only being inspected (`offline`).
                Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
                removed => removed?,
            }
        }
        Ok(catalog)
    }

    /// Whether the log that was applied since the last request and the newest snapshot reaches into the next segment,
    /// or into the next [`SNAPSHOTS_PER_LOG`]th part of a long log. It does not block.
    pub(crate) fn is_due_in_segment(
        &self,
        applied: Range<PhysicalOffset>,
        log_bytes: u64,
        segment_bytes: u64,
    ) -> bool {
        let newest = self.newest().map(|file| (file.head.boundary.next_physical_offset, file.file_bytes));
        let (newest_end, snapshot_bytes) = newest.unwrap_or_default();
        let (previous, at) = (applied.start.max(newest_end).get(), applied.end.get());
        at / segment_bytes
            >= previous / segment_bytes + (log_bytes / segment_bytes / SNAPSHOTS_PER_LOG).max(1)
            && at - previous >= LOG_PER_SNAPSHOT_MIN * snapshot_bytes
    }

    /// Fails if a snapshot could not be read. A replica must not run without it: it would delete the files that only
    /// this snapshot names.
    pub(crate) fn fully_read(mut self) -> io::Result<Self> {
        self.unread.take().map_or(Ok(self), Err)
    }

    /// Whether a newer release wrote one of the snapshots in `directory`. Nothing is touched.
    pub(crate) fn refuse_newer(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        // What cannot be read is told when the snapshots are opened.
        let names = disk.list(directory).unwrap_or_default();
        for name in names.iter().filter(|name| is_finished(name)) {
            let head = disk.open(&directory.join(name)).and_then(|file| read_head(&*file));
            if let Err(error) = head
                && Newer::of(&error).is_some()
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// The file names of the snapshots in `directory` and of their markers, each with its entry.
    pub(crate) fn names(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<(LogIndex, String)>> {
        let with_index = |name: String| {
            let index = name.strip_prefix(NAME_PREFIX).or_else(|| name.strip_prefix(MARKER_PREFIX))?;
            Some((LogIndex(index.parse().ok()?), name))
        };
        Ok(disk.list(directory)?.into_iter().filter_map(with_index).collect())
    }

    /// Lets the machine know whose files it has to keep.
    pub(crate) fn tell_kept(&self, machine: &dyn StateMachine) -> io::Result<()> {
        let mut kept: BTreeMap<_, _> =
            self.headless.lock().iter().map(|index| (*index, Box::new(NoBody) as SnapshotReader)).collect();
        kept.extend(self.finished.lock().iter().map(|(index, file)| (*index, file.body())));
        machine.snapshots_kept(&self.directory, kept.into_iter().collect())
    }

    pub(crate) fn newest(&self) -> Option<SnapshotFile> {
        self.finished.lock().last_key_value().map(|(_, file)| file.clone())
    }

    /// From the newest to the oldest.
    pub(crate) fn newest_first(&self) -> Vec<SnapshotFile> {
        self.finished.lock().values().rev().cloned().collect()
    }

    /// The newest one that holds nothing behind `index`.
    pub(crate) fn newest_upto(&self, index: LogIndex) -> Option<SnapshotFile> {
        self.finished.lock().range(..=index).next_back().map(|(_, file)| file.clone())
    }

    /// The snapshot at the purge pointer, or else the next one, which may not be a base.
    pub(crate) fn oldest_from(&self, purged: Option<LogIndex>) -> Option<SnapshotFile> {
        let from = purged.unwrap_or_default();
        let finished = self.finished.lock();
        let (index, file) = finished.range(from..).next()?;
        Some(SnapshotFile { is_substitute: *index != from, ..file.clone() })
    }

    pub(crate) fn get(&self, index: LogIndex) -> Option<SnapshotFile> {
        self.finished.lock().get(&index).cloned()
    }

    /// Verifies the file as the next start would find it, and marks the snapshot if it is damaged. Does not
    /// read the files that it names.
    pub(crate) fn verify(&self, snapshot: &SnapshotFile) -> io::Result<()> {
        let verified = self.open_file(&snapshot.path).and_then(|found| found.verify_body());
        // One that was thinned out meanwhile is not damaged.
        if self.get(snapshot.index()).is_some() { snapshot.noting_damage(verified) } else { verified }
    }

    /// The newest undamaged snapshot at or before `index` that ends at or before `edge`: where the purge
    /// pointer may rest.
    pub(crate) fn newest_within(&self, index: LogIndex, edge: PhysicalOffset) -> Option<EntryId> {
        self.finished
            .lock()
            .range(..=index)
            .rev()
            .filter(|(_, file)| file.damage().is_none())
            .map(|(_, file)| file.head.boundary)
            .find(|boundary| boundary.next_physical_offset <= edge)
            .map(|boundary| boundary.id)
    }

    /// The oldest undamaged snapshot that ends at or after `at`: the next place where the log can be cut.
    pub(crate) fn oldest_beyond(&self, at: PhysicalOffset) -> Option<SnapshotBoundary> {
        let finished = self.finished.lock();
        let intact = finished.values().filter(|file| file.damage().is_none());
        intact.map(|file| file.head.boundary).find(|boundary| boundary.next_physical_offset >= at)
    }

    /// What the snapshots and the files that they name take on the disk.
    pub(crate) fn used_bytes(&self) -> io::Result<u64> {
        self.disk.used_bytes(&self.directory)
    }

    /// Writes a snapshot; finished and durable on return. The log must be durable up to it already.
    pub(crate) fn write(&self, head: SnapshotHead, body: &mut dyn io::Read) -> io::Result<SnapshotFile> {
        self.write_begun(self.begin(head)?, body)
    }

    /// Starts to write a snapshot: an empty one, which is no snapshot yet.
    pub(crate) fn begin(&self, head: SnapshotHead) -> io::Result<SnapshotFile> {
        let (path, file) = self.create_unfinished()?;
        Ok(SnapshotFile::new(head, path, file))
    }

    /// Writes what was begun; finished and durable on return. The log must be durable up to it already.
    pub(crate) fn write_begun(
        &self,
        begun: SnapshotFile,
        body: &mut dyn io::Read,
    ) -> io::Result<SnapshotFile> {
        let written = self.fill(&*begun.file, &begun.head, body);
        if written.is_err() {
            // The space is wanted elsewhere, most of all when it was the lack of it that ended this.
            self.abandon(&begun.path);
        }
        let (body_at, file_bytes) = written?;
        self.finish(SnapshotFile { body_at, file_bytes, ..begun })
    }

    /// Where the body begins, and how many bytes the file has.
    fn fill(
        &self,
        file: &dyn DiskFile,
        head: &SnapshotHead,
        body: &mut dyn io::Read,
    ) -> io::Result<(u64, u64)> {
        let encoded = self.encode_head(head);
        file.write_at(&encoded, 0)?;
        let file_bytes = write_body(file, encoded.len() as u64, body)?;
        if !defects::is_active(Defect::SnapshotNotSynced) {
            file.sync_data()?;
        }
        Ok((encoded.len() as u64, file_bytes))
    }

    /// Starts to receive a snapshot of another replica.
    pub(crate) fn receive(&self, file_bytes: u64) -> io::Result<Incoming> {
        let (path, file) = self.create_unfinished()?;
        Ok(Incoming { path, file, written_bytes: 0, file_bytes })
    }

    /// Checks a received snapshot from the first byte to the last.
    pub(crate) fn accept(&self, incoming: &Incoming) -> io::Result<SnapshotFile> {
        if incoming.written_bytes != incoming.file_bytes {
            return Err(corrupt(format!(
                "{} of {} bytes arrived",
                incoming.written_bytes, incoming.file_bytes
            )));
        }
        if !defects::is_active(Defect::SnapshotNotSynced) {
            incoming.file.sync_data()?;
        }
        let received = self.open_file(&incoming.path)?;
        let end = BodyReader::new(Arc::clone(&received.file), received.body_at).verify()?;
        if end != incoming.file_bytes {
            return Err(corrupt("trailing bytes after the trailer"));
        }
        Ok(received)
    }

    /// Removes what there is of a snapshot under the name it was written or received by. One that was
    /// finished has another name. What stays is removed by the next start.
    pub(crate) fn abandon(&self, unfinished: &Path) {
        match self.disk.remove(unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = %unfinished.display(), %error, "failed to remove a partial snapshot; the next start removes it");
            }
            _ => {}
        }
    }

    /// Gives a snapshot its final name, durably, and drops what is too many.
    pub(crate) fn finish(&self, snapshot: SnapshotFile) -> io::Result<SnapshotFile> {
        let index = snapshot.head.boundary.id.index;
        let path = self.directory.join(format!("{NAME_PREFIX}{:020}", index.get()));
        if path != snapshot.path {
            self.disk.rename(&snapshot.path, &path)?;
            if !defects::is_active(Defect::SnapshotNameNotSynced) {
                self.disk.sync_directory(&self.directory)?;
            }
        }
        let finished = SnapshotFile { path, ..snapshot };
        let replaced = self.finished.lock().insert(index, finished.clone());
        replaced.inspect(|replaced| self.remove_marker(replaced));
        Ok(finished)
    }

    /// Removes what nobody can want: everything below the purge pointer, and above it the ones that
    /// lie closest together until no more than the limit are left. The oldest at the pointer, the
    /// newest and those the pointer may move to (`permitted`) always stay: openraft purges when no
    /// replication reads the log, which may be long after it was asked to, and a pointer without its
    /// snapshot gives a replica that starts there a newer one, without bytes its state refers to.
    /// Damaged ones stay too, and do not count, until the pointer has passed them.
    /// Returns whether any were removed. After an error, the next call retries the removals.
    pub(crate) fn thin(&self, purged: Option<LogIndex>, permitted: &[LogIndex]) -> io::Result<bool> {
        self.headless.lock().retain(|index| Some(*index) >= purged);
        let mut dropped = self.unremoved.lock();
        {
            let mut finished = self.finished.lock();
            // A snapshot that was written again has the same file name.
            dropped.retain(|snapshot| !finished.contains_key(&snapshot.index()));
            let newest = finished.last_key_value().map(|(index, _)| *index);
            let kept_from =
                finished.range(purged.unwrap_or_default()..).next().map(|(index, _)| *index).or(newest);
            let below: Vec<_> =
                finished.keys().copied().take_while(|index| Some(*index) < kept_from).collect();
            dropped.extend(below.into_iter().filter_map(|index| finished.remove(&index)));
            loop {
                let intact = finished.values().filter(|file| file.damage().is_none());
                let ends: Vec<_> =
                    intact.map(|file| (file.index(), file.head.boundary.next_physical_offset)).collect();
                if ends.len() <= self.kept_max {
                    break;
                }
                let closest = ends
                    .windows(3)
                    .filter_map(|window| match window {
                        [(_, before), (middle, _), (_, after)] if !permitted.contains(middle) => {
                            Some((after.get().saturating_sub(before.get()), *middle))
                        }
                        _ => None,
                    })
                    .min();
                let Some((_, middle)) = closest else { break };
                dropped.extend(finished.remove(&middle));
            }
        }
        let some_went = !dropped.is_empty();
        for snapshot in dropped.iter() {
            self.remove_marker(snapshot);
            match self.disk.remove(&snapshot.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let path = snapshot.path.display();
                    return Err(io::Error::new(error.kind(), format!("cannot remove {path}: {error}")));
                }
                _ => {}
            }
        }
        if some_went {
            // The machine deletes the files they named. After a power cut they must not be back without them.
            self.disk.sync_directory(&self.directory)?;
        }
        dropped.clear();
        Ok(some_went)
    }

    /// Marks a snapshot that failed to restore because it is damaged or lacks a file. It keeps its name and its
    /// files. The mark outlasts the process, so that the log is not purged up to it after the next start.
    /// Any other error is returned with the path.
    pub(crate) fn set_aside(&self, snapshot: &SnapshotFile, error: io::Error) -> io::Result<()> {
        if !is_damage(&error) {
            let path = snapshot.path.display();
            return Err(io::Error::new(
                error.kind(),
                format!("cannot restore {path} with its files: {error}"),
            ));
        }
        *snapshot.damage.lock() = Some(format!("{}: {error}", snapshot.path.display()));
        tracing::error!(file = %snapshot.path.display(), %error, "failed to restore a snapshot, which is damaged or references a damaged file; it is set aside until it is intact");
        self.disk.create(&self.directory.join(marker_name(snapshot.index())))?;
        self.disk.sync_directory(&self.directory)
    }

    /// The snapshot and all files that it names were read without an error.
    pub(crate) fn verified(&self, snapshot: &SnapshotFile) {
        self.remove_marker(snapshot);
        *snapshot.damage.lock() = None;
    }

    fn remove_marker(&self, snapshot: &SnapshotFile) {
        if snapshot.damage().is_some() {
            // A marker that stays only makes the next start verify the snapshot again.
            let _ = self.disk.remove(&self.directory.join(marker_name(snapshot.index())));
        }
    }

    fn create_unfinished(&self) -> io::Result<(PathBuf, Arc<dyn DiskFile>)> {
        let number = self.unfinished_made.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("unfinished-{number}{NAME_SUFFIX_UNFINISHED}"));
        let file = self.disk.create(&path)?;
        Ok((path, file))
    }

    fn encode_head(&self, head: &SnapshotHead) -> Bytes {
        let mut out = BytesMut::with_capacity(512);
        out.put_slice(MAGIC);
        out.put_u32_le(0);
        out.put_u32_le(self.group.get());
        out.put_u64_le(self.cluster);
        out.put_u64_le(head.boundary.id.term.get());
        out.put_u64_le(head.boundary.id.index.get());
        out.put_u64_le(head.boundary.next_physical_offset.get());
        out.put_u64_le(head.boundary.chain);
        debug_assert_eq!(out.len(), FIXED_HEAD_BYTES);
        put_stored(&mut out, &head.membership);
        let len = u32::try_from(out.len() + 4).expect("a head is small");
        if let Some(field) = out.get_mut(8..12) {
            field.copy_from_slice(&len.to_le_bytes());
        }
        let checksum = crc32c::crc32c(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    fn open_file(&self, path: &Path) -> io::Result<SnapshotFile> {
        let file = self.disk.open(path)?;
        let mut head = read_head(&*file)?;
        let body_at = head.len() as u64 + CHECKSUM_BYTES as u64;
        let mut fields = head.split_to(FIXED_HEAD_BYTES);
        fields.advance(START_BYTES);
        let (group, cluster) = (GroupId(fields.get_u32_le()), fields.get_u64_le());
        if (group, cluster) != (self.group, self.cluster) {
            return Err(corrupt(format!("it belongs to group {group} of cluster {cluster:016x}")));
        }
        let boundary = SnapshotBoundary {
            id: EntryId { term: Term(fields.get_u64_le()), index: LogIndex(fields.get_u64_le()) },
            next_physical_offset: PhysicalOffset(fields.get_u64_le()),
            chain: fields.get_u64_le(),
        };
        let membership = get_stored(&mut head)?;
        let file_bytes = file.byte_len()?;
        let opened = SnapshotFile::new(SnapshotHead { boundary, membership }, path.to_owned(), file);
        Ok(SnapshotFile { body_at, file_bytes, ..opened })
    }
}

/// A snapshot on its way in.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// See [`SnapshotCatalog::abandon`].
    pub(crate) path: PathBuf,
    file: Arc<dyn DiskFile>,
    written_bytes: u64,
    file_bytes: u64,
}

impl Incoming {
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.written_bytes + bytes.len() as u64 > self.file_bytes {
            return Err(corrupt("more bytes than announced"));
        }
        self.file.write_at(bytes, self.written_bytes)?;
        self.written_bytes += bytes.len() as u64;
        Ok(())
    }
}
