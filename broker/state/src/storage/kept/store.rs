//! The directory `kept/` beside the segments: a file `<id>.kept` for each kept file, and `manifest`.
//!
//! A change takes effect when the manifest is renamed into place, after the files that it names are synced and read
//! back. The manifest holds its content twice, and exists before the first file does.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a crash, a full disk or a failed write | the previous manifest counts; files that it does not name are deleted |
//! | one half of the manifest is damaged | it is logged, and the manifest is written again |
//! | both halves are damaged, or there are files without a manifest | damage; nothing is written or deleted |
//! | a file is missing, or a page is damaged | damage; the reads that need it fail |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::clock::UnixMillis;
use ledgermq_raft_store::io::Disk;
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

use super::file::{
    Content, Failures, ID_STEP, KeptError, KeptFile, POSITION_MAX, UNREADABLE, address_of, encode_pages,
    pieces,
};
use super::origins::Origins;
use super::{KeptFiles, Manifest};
use crate::defects::{self, Defect};
use crate::log_target::LOG_TARGET;

const DIRECTORY: &str = "kept";
const MANIFEST: &str = "manifest";
const TEMPORARY: &str = "next.tmp";
const SUFFIX: &str = ".kept";
/// A replaced file stays this long, for the requests that have already located a message in it.
const REPLACED_MS: u64 = 2_000;
/// Records that are at most this far apart are loaded together.
const LOADED_GAP_MAX: u64 = 64;

#[derive(Debug)]
pub struct KeptStore {
    disk: Arc<dyn Disk>,
    log_directory: PathBuf,
    failures: Arc<Failures>,
    open: Mutex<OpenFiles>,
    status: Mutex<Status>,
    written_bytes: AtomicU64,
    /// Those of the last record that was asked for. A consumer asks once for each message of a batch.
    last_origins: Mutex<Option<(PhysicalOffset, Arc<Origins>)>>,
}

#[derive(Debug, Default)]
struct OpenFiles {
    current: Arc<KeptFiles>,
    /// By their first address, each with the time at which it was replaced.
    replaced: BTreeMap<PhysicalOffset, (UnixMillis, Arc<KeptFile>)>,
}

/// What the directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Nothing,
    /// Only the current manifest and open files.
    Clean,
    /// The current manifest, and perhaps files that it does not name.
    Leftovers,
    /// A manifest that has to be written again before anything is deleted.
    ManifestInDoubt,
    ManifestLost,
}

/// The exclusive right to change the directory.
pub(crate) struct KeptWriter<'a> {
    store: &'a KeptStore,
    status: MutexGuard<'a, Status>,
}

impl KeptStore {
    /// Only reads. Damage does not make it fail: see [`Self::damage`].
    pub fn open(disk: Arc<dyn Disk>, log_directory: &Path) -> io::Result<Self> {
        let store = Self {
            disk,
            log_directory: log_directory.to_owned(),
            failures: Arc::default(),
            open: Mutex::default(),
            status: Mutex::new(Status::Nothing),
            written_bytes: AtomicU64::new(0),
            last_origins: Mutex::default(),
        };
        let names = unless_missing(store.disk.list(&store.directory()))?.unwrap_or_default();
        if names.iter().any(|name| name == MANIFEST || name.ends_with(SUFFIX)) {
            let (manifest, status) = store.read_manifest()?;
            if status == Status::ManifestLost {
                store.failures.note(&store.path(MANIFEST), "it is missing, or has a wrong checksum");
            }
            *store.status.lock() = status;
            store.open.lock().current = store.open_files(manifest, &KeptFiles::default())?;
        }
        Ok(store)
    }

    pub fn current(&self) -> Arc<KeptFiles> {
        Arc::clone(&self.open.lock().current)
    }

    /// Damage that was found in a file which is still needed.
    pub fn damage(&self) -> Option<KeptError> {
        self.failures.0.lock().1.values().next().cloned()
    }

    pub fn failed_reads(&self) -> u64 {
        self.failures.0.lock().0
    }

    /// Since the directory was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// The disk space that [`Self::clean_up`] is going to free.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.open.lock().replaced.values().map(|(_, file)| file.disk_bytes()).sum()
    }

    pub(crate) fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.disk.space(&self.log_directory)?.free_bytes)
    }

    /// Reads a record, or its beginning, at an address that the state has returned.
    pub fn read(&self, address: PhysicalOffset, bytes: u32) -> Result<Bytes, KeptError> {
        self.file_with(address)?.read(address.get() & POSITION_MAX, bytes as usize)
    }

    /// Where the messages of the record at this address were first stored.
    pub(crate) fn origins(&self, record: PhysicalOffset) -> Result<Arc<Origins>, KeptError> {
        if let Some((_, origins)) = self.last_origins.lock().as_ref().filter(|(at, _)| *at == record) {
            return Ok(Arc::clone(origins));
        }
        let stored = <dyn Content>::origins(&*self.file_with(record)?, record.get() & POSITION_MAX)?;
        let origins = Arc::new(stored.unwrap_or_else(|| Origins::at(record)));
        *self.last_origins.lock() = Some((record, Arc::clone(&origins)));
        Ok(origins)
    }

    fn file_with(&self, address: PhysicalOffset) -> Result<Arc<KeptFile>, KeptError> {
        if address == UNREADABLE {
            return Err(self.damage().unwrap_or(KeptError::Replaced));
        }
        self.file_at(PhysicalOffset(address.get() & !POSITION_MAX)).ok_or(KeptError::Replaced)
    }

    /// Brings the records into the page cache. Neighbours are read together.
    pub fn load(&self, records: &[(PhysicalOffset, u32)]) {
        let end = |&(at, bytes): &(PhysicalOffset, u32)| at.get() + u64::from(bytes);
        let are_close = |a: &_, b: &(PhysicalOffset, u32)| {
            b.0.get().checked_sub(end(a)).is_some_and(|gap| gap <= LOADED_GAP_MAX)
        };
        for run in records.chunk_by(are_close) {
            drop(self.read(run[0].0, (end(&run[run.len() - 1]) - run[0].0.get()) as u32));
        }
    }

    /// Reads the manifest back. If it is damaged, the next [`Self::clean_up`] writes it again from memory.
    pub fn verify_manifest(&self) {
        let mut status = self.status.lock();
        if *status == Status::Clean && !matches!(self.read_manifest(), Ok((_, Status::Leftovers))) {
            *status = Status::ManifestInDoubt;
        }
    }

    /// Notices files that were deleted while they are open, which no read would.
    pub fn verify_presence(&self) -> io::Result<()> {
        let mut status = self.status.lock();
        if *status == Status::Nothing || self.damage().is_some() {
            return Ok(());
        }
        let (current, names) = (self.current(), unless_missing(self.disk.list(&self.directory()))?);
        let paths = BTreeSet::from_iter(names.iter().flatten().map(|name| self.path(name)));
        for file in current.files().filter(|file| !paths.contains(&file.path)) {
            self.failures.note(&file.path, "the file is missing");
        }
        // Without a manifest, the next start can rebuild the missing files from a whole log.
        if !paths.contains(&self.path(MANIFEST)) && self.damage().is_none() {
            if names.is_none() {
                self.disk.create_directory(&self.directory())?;
            }
            *status = Status::ManifestInDoubt;
        }
        Ok(())
    }

    /// Deletes the files that nothing needs. It does not touch the disk if there can be none.
    pub fn clean_up(&self, now: UnixMillis) -> io::Result<()> {
        let (mut writer, mut open) = (self.writer(), self.open.lock());
        let is_needed =
            |(_, (since, _)): &(_, (UnixMillis, _))| now.get().abs_diff(since.get()) < REPLACED_MS;
        // They are closed without the lock of the readers.
        let expired: BTreeMap<_, _>;
        (open.replaced, expired) = std::mem::take(&mut open.replaced).into_iter().partition(is_needed);
        drop(open);
        match *writer.status {
            Status::Nothing | Status::ManifestLost => return Ok(()),
            Status::Clean if expired.is_empty() => return Ok(()),
            // A manifest that was found at the start may not be durable yet.
            Status::Clean | Status::Leftovers => self.disk.sync_directory(&self.directory())?,
            Status::ManifestInDoubt => writer.write_manifest(&self.current().manifest)?,
        }
        *writer.status = Status::Leftovers;
        for name in self.disk.list(&self.directory())? {
            let id = name.strip_suffix(SUFFIX).and_then(|id| u64::from_str_radix(id, 16).ok());
            let is_unused = |id| self.file_at(address_of(id, 0)).is_none_or(|file| file.id != id);
            if name == TEMPORARY || id.is_some_and(is_unused) {
                self.disk.remove(&self.path(&name))?;
            }
        }
        *writer.status = Status::Clean;
        Ok(())
    }

    pub(crate) fn writer(&self) -> KeptWriter<'_> {
        KeptWriter { store: self, status: self.status.lock() }
    }

    fn file_at(&self, first: PhysicalOffset) -> Option<Arc<KeptFile>> {
        let open = self.open.lock();
        open.current.files.get(&first).or_else(|| Some(&open.replaced.get(&first)?.1)).cloned()
    }

    fn directory(&self) -> PathBuf {
        self.log_directory.join(DIRECTORY)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    fn path_of(&self, id: u64) -> PathBuf {
        self.path(&format!("{id:016x}{SUFFIX}"))
    }

    fn read_manifest(&self) -> io::Result<(Manifest, Status)> {
        let (path, mut bytes, mut piece) = (self.path(MANIFEST), Vec::new(), vec![0; 1 << 16]);
        if let Some(file) = unless_missing(self.disk.open(&path))? {
            while let read @ 1.. = file.read_at(&mut piece, bytes.len() as u64)? {
                bytes.extend_from_slice(&piece[..read]);
            }
        }
        let mut first = Bytes::from(bytes);
        let second = first.split_off(first.len() / 2);
        let found = match Manifest::decode(&first).or_else(|| Manifest::decode(&second)) {
            Some(manifest) if first == second => return Ok((manifest, Status::Leftovers)),
            Some(manifest) => (manifest, Status::ManifestInDoubt),
            None => (Manifest::default(), Status::ManifestLost),
        };
        tracing::error!(target: LOG_TARGET, path = %path.display(), "the manifest of the kept files is damaged");
        Ok(found)
    }

    fn open_file(&self, id: u64, bytes: u64) -> io::Result<Arc<KeptFile>> {
        let (path, disk, failures) = (self.path_of(id), Arc::clone(&self.disk), Arc::clone(&self.failures));
        let handle = unless_missing(disk.open(&path))?;
        if handle.is_none() {
            failures.note(&path, "the file is missing");
        }
        Ok(Arc::new(KeptFile { id, bytes, path, disk, handle, failures, header: OnceLock::new() }))
    }

    /// Shares the files that are open in `previous`.
    fn open_files(&self, manifest: Manifest, previous: &KeptFiles) -> io::Result<Arc<KeptFiles>> {
        let mut files = BTreeMap::new();
        for (&id, &bytes) in &manifest.files {
            let open = previous.files.get(&address_of(id, 0)).cloned();
            files.insert(address_of(id, 0), open.map_or_else(|| self.open_file(id, bytes), Ok)?);
        }
        let addresses = manifest.sections().map(|(queue, of)| (of.address(), (queue, of.from))).collect();
        Ok(Arc::new(KeptFiles { manifest, version: previous.version + 1, files, addresses }))
    }
}

impl KeptWriter<'_> {
    pub(crate) fn current(&self) -> Arc<KeptFiles> {
        self.store.current()
    }

    /// Makes the manifest the current one. `content` has its sections that are in no file yet.
    pub(crate) fn commit(
        &mut self,
        mut manifest: Manifest,
        content: &[u8],
        now: UnixMillis,
    ) -> io::Result<()> {
        if let Some(damage) = self.store.damage().filter(|_| *self.status == Status::ManifestLost) {
            return Err(damage.into());
        }
        if !content.is_empty() {
            let (mut id, bytes) = (xxh3_64(content), content.len() as u64);
            while id < ID_STEP || self.store.file_at(address_of(id, 0)).is_some() {
                id = id.wrapping_add(ID_STEP);
            }
            self.write_file(id, pieces(bytes).map(|pages| Ok(encode_pages(id, content, pages))))?;
            self.store.open_file(id, bytes)?.verify()?;
            manifest.files.insert(id, bytes);
            for queue in manifest.queues.values_mut().filter(|of| of.sections.iter().any(|it| it.file == 0)) {
                Arc::make_mut(queue)
                    .sections
                    .iter_mut()
                    .filter(|it| it.file == 0)
                    .for_each(|it| it.file = id);
            }
        }
        let used: BTreeSet<u64> = manifest.sections().map(|(_, section)| section.file).collect();
        manifest.files.retain(|id, _| used.contains(id));
        self.switch(manifest, &self.current(), now)
    }

    /// Replaces all files with those of another replica, which [`Self::write_file`] has written.
    pub(crate) fn install(&mut self, manifest: Manifest) -> io::Result<()> {
        let none_open = KeptFiles { version: self.current().version, ..KeptFiles::default() };
        self.switch(manifest, &none_open, UnixMillis(0))
    }

    fn switch(&mut self, manifest: Manifest, previous: &KeptFiles, now: UnixMillis) -> io::Result<()> {
        let next = self.store.open_files(manifest, previous)?;
        self.prepare()?;
        self.write_manifest(&next.manifest)?;
        let replaced = previous.files.iter().filter(|(first, _)| !next.files.contains_key(first));
        let stays = |path: &PathBuf| {
            previous.files.iter().any(|(first, file)| file.path == *path && next.files.contains_key(first))
        };
        self.store.failures.0.lock().1.retain(|path, _| stays(path));
        let mut open = self.store.open.lock();
        open.replaced.extend(replaced.map(|(&first, file)| (first, (now, Arc::clone(file)))));
        open.current = next;
        Ok(())
    }

    pub(super) fn write_file(
        &mut self,
        id: u64,
        pages: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        self.prepare()?;
        self.write_durably(&self.store.path_of(id), pages)
    }

    fn prepare(&mut self) -> io::Result<()> {
        match *self.status {
            Status::Nothing => {
                self.store.disk.create_directory(&self.store.directory())?;
                self.write_manifest(&Manifest::default())?;
            }
            Status::ManifestLost => {}
            Status::ManifestInDoubt => self.write_manifest(&self.current().manifest)?,
            Status::Clean | Status::Leftovers => *self.status = Status::Leftovers,
        }
        Ok(())
    }

    fn write_manifest(&mut self, manifest: &Manifest) -> io::Result<()> {
        if *self.status != Status::ManifestLost {
            *self.status = Status::ManifestInDoubt;
        }
        self.write_durably(&self.store.path(MANIFEST), std::iter::once(Ok(manifest.encode().repeat(2))))?;
        *self.status = Status::Leftovers;
        Ok(())
    }

    fn write_durably(
        &self,
        path: &Path,
        pieces: impl Iterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let (disk, temporary) = (&self.store.disk, self.store.path(TEMPORARY));
        let (file, mut at) = (disk.create(&temporary)?, 0);
        for piece in pieces {
            let piece = piece?;
            file.write_at(&piece, at)?;
            at += piece.len() as u64;
        }
        self.store.written_bytes.fetch_add(at, Ordering::Relaxed);
        if !defects::is_active(Defect::KeptFileNotSynced) {
            file.sync_data()?;
        }
        disk.rename(&temporary, path)?;
        disk.sync_directory(&self.store.directory())
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
