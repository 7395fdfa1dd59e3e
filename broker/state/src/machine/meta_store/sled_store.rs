//! The checkpoint in sled 0.34.
//!
//! | Key | Value |
//! |---|---|
//! | `h` | CRC32C u32 of the rest; number of records u64; sum of the records' hashes u64; the header |
//! | any other (see [`records`](crate::machine::records)) | CRC32C u32 of key and value; the value |
//!
//! The hash of a record is xxh3-64 of key and value. Count and sum are in the same batch as the
//! records, so a record that silently went missing or came back is noticed, not only a damaged one.
//!
//! sled needs kilobytes of memory for each record of a batch, and caches what it has written. A store that exceeds
//! [`BATCH_RECORDS_MAX`] or [`RECORDS_MAX`] once, or [expects to grow](MetaStore::expect_growth),
//! therefore moves its records to [files](crate::machine::meta_store::record_files) in sled's directory, and from then
//! on sled commits only `h`: the number [`IN_FILES`], the number of files u64, the files (number u64, length u64,
//! checksum u32), and the header. An older release takes that for a damaged store, and rebuilds its state.
//!
//! | Failure | Consequence |
//! |---|---|
//! | sled cannot open its files, or panics over them | directory moved aside, state made again |
//! | the process died while sled opened its files (a panic that aborts) | the same, seen by the marker `sled.loading` at the next start |
//! | a record or the header fails its checksum, or count or sum differ | the same |
//! | sled recovers an older commit, whole | that one is used; the log from there on is applied again |
//! | the disk is nearly full | sled is not asked for anything: it would end in the middle, and a process that is killed while it opens looks like damage |
//! | it is full all the same when sled writes | sled does nothing any more after that, and may have the commit or not: it is opened and read anew |

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use bytes::{Buf as _, BufMut, Bytes};
use ledgermq_raft_store::io::{Disk as _, RealDisk};
use xxhash_rust::xxh3::xxh3_64;

use super::record_files::{RecordFile, RecordFiles};
use super::{Change, Checkpoint, MetaStore, MetaStoreError};

const HEADER_KEY: &[u8] = b"h";
const DIRECTORY: &str = "sled";
const LOADING_MARKER: &str = "sled.loading";
const ASIDE: &str = "sled.bad-";
/// Checkpoints are written rarely and read once; a larger cache would only hold memory.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// sled's file lock of a store closed a moment ago in this process goes away with its last thread.
const OPEN_ATTEMPTS: u32 = 100;
const OPEN_RETRY_MS: u64 = 20;
/// What opening writes, with a margin.
const OPENING_BYTES: u64 = 1 << 20;
/// sled writes a commit more than once.
const WRITTEN_PER_BYTE: u64 = 4;
/// Opening writes a little; what the broker keeps for a full disk is free by then.
const SETTLE_ATTEMPTS: u32 = 25;
const SETTLE_RETRY_MS: u64 = 200;
const BATCH_RECORDS_MAX: usize = 4_096;
const RECORDS_MAX: u64 = 65_536;
/// In place of the number of records.
const IN_FILES: u64 = u64::MAX;
const FILE_ENTRY_BYTES: usize = 20;

pub(crate) struct SledStore {
    parent: PathBuf,
    database: Option<sled::Db>,
    /// Of the last commit, as far as it was read or written here.
    header: Option<Bytes>,
    count: u64,
    sum: u64,
    /// `None` while the records are in sled.
    files: Option<RecordFiles>,
    batch_records_max: usize,
    expects_growth: bool,
}

impl SledStore {
    /// The store below `parent`; opened when it is first used.
    pub(crate) fn below(parent: &Path) -> Self {
        Self {
            parent: parent.to_owned(),
            database: None,
            header: None,
            count: 0,
            sum: 0,
            files: None,
            batch_records_max: BATCH_RECORDS_MAX,
            expects_growth: false,
        }
    }

    #[cfg(test)]
    pub(crate) fn with_batches_of(self, batch_records_max: usize) -> Self {
        Self { batch_records_max, ..self }
    }

    fn open(&mut self) -> Result<&sled::Db, MetaStoreError> {
        if self.database.is_none() {
            let marker = self.parent.join(LOADING_MARKER);
            if marker.exists() {
                return Err(MetaStoreError::Interrupted);
            }
            self.check_room(OPENING_BYTES)?;
            fs::write(&marker, b"")?;
            let opened = guarded(|| open_database(&self.parent.join(DIRECTORY)));
            fs::remove_file(&marker)?;
            self.database = Some(opened?);
        }
        self.database.as_ref().ok_or_else(|| damaged("the store is closed"))
    }

    fn check_room(&self, bytes: u64) -> Result<(), MetaStoreError> {
        match RealDisk.space(&self.parent) {
            Ok(space) if space.free_bytes < bytes => Err(io::Error::from(io::ErrorKind::StorageFull).into()),
            _ => Ok(()),
        }
    }

    fn close(&mut self) {
        // Closing flushes, which a damaged store may not survive.
        if let Some(database) = self.database.take() {
            let _ = guarded(move || {
                drop(database);
                Ok(())
            });
        }
    }

    fn read_all(&mut self) -> Result<Option<Checkpoint>, MetaStoreError> {
        let database = self.open()?.clone();
        self.files = None;
        let Some(stored) = database.get(HEADER_KEY).map_err(sled_error)? else {
            return if read_records(&database)?.is_empty() {
                Ok(None)
            } else {
                Err(damaged("records without a header"))
            };
        };
        let (count, sum, mut header) = split_header(&unsealed(HEADER_KEY, &stored)?)?;
        let records: Box<dyn Iterator<Item = _>> = if count == IN_FILES {
            let files = RecordFiles::new(self.parent.join(DIRECTORY), take_files(&mut header, sum)?);
            Box::new(self.files.insert(files).records()?)
        } else {
            let records = read_records(&database)?;
            let found_sum = records.iter().fold(0u64, |sum, (key, value)| sum.wrapping_add(hash(key, value)));
            if count != records.len() as u64 || sum != found_sum {
                return Err(damaged("records are missing or belong to another commit"));
            }
            (self.count, self.sum) = (count, sum);
            Box::new(records.into_iter().map(|(key, value)| Ok((key.into(), value))))
        };
        self.header = Some(header.clone());
        Ok(Some(Checkpoint { header, records }))
    }

    /// Writes the files of a commit, which nothing names yet.
    fn write_files(&mut self, changes: impl Iterator<Item = Change>) -> Result<RecordFiles, MetaStoreError> {
        let database = self.open()?.clone();
        let mut files = self.committed_files();
        if self.files.is_none() {
            let records = guarded(|| read_records(&database))?;
            files.add(records.into_iter().map(|(key, value)| (key, Some(value))))?;
        }
        files.add(changes)?;
        files.compact()?;
        files.sync_directory()?;
        self.check_room(OPENING_BYTES)?;
        Ok(files)
    }

    fn name_files(&mut self, header: &[u8], files: RecordFiles) -> Result<(), MetaStoreError> {
        let database = self.open()?.clone();
        let mut body = Vec::new();
        body.put_u64_le(IN_FILES);
        body.put_u64_le(files.files.len() as u64);
        for file in &files.files {
            body.put_u64_le(file.number);
            body.put_u64_le(file.bytes);
            body.put_u32_le(file.checksum);
        }
        body.put_slice(header);
        database.insert(HEADER_KEY, sealed(HEADER_KEY, &body)).map_err(sled_error)?;
        database.flush().map_err(sled_error)?;
        // The records that moved to the files are ignored from here on. Each commit removes some of them.
        for key in database.iter().keys().take(BATCH_RECORDS_MAX) {
            let key = key.map_err(sled_error)?;
            if key != HEADER_KEY {
                database.remove(key).map_err(sled_error)?;
            }
        }
        self.files = Some(files);
        self.header = Some(Bytes::copy_from_slice(header));
        Ok(())
    }

    fn committed_files(&self) -> RecordFiles {
        self.files.clone().unwrap_or_else(|| RecordFiles::new(self.parent.join(DIRECTORY), Vec::new()))
    }

    fn write(&mut self, header: &[u8], changes: &[Change]) -> Result<(), MetaStoreError> {
        let database = self.open()?.clone();
        let (mut count, mut sum) = (self.count, self.sum);
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            assert_ne!(key.as_slice(), HEADER_KEY, "record keys are longer than the header's");
            if let Some(old) = database.get(key).map_err(sled_error)? {
                sum = sum.wrapping_sub(hash(key, &unsealed(key, &old)?));
                count = count
                    .checked_sub(1)
                    .ok_or_else(|| damaged("the store has more records than its header counts"))?;
            }
            match value {
                Some(value) => {
                    sum = sum.wrapping_add(hash(key, value));
                    count += 1;
                    batch.insert(key.as_slice(), sealed(key, value));
                }
                None => batch.remove(key.as_slice()),
            }
        }
        let mut body = Vec::with_capacity(16 + header.len());
        body.put_u64_le(count);
        body.put_u64_le(sum);
        body.put_slice(header);
        batch.insert(HEADER_KEY, sealed(HEADER_KEY, &body));
        database.apply_batch(batch).map_err(sled_error)?;
        database.flush().map_err(sled_error)?;
        self.count = count;
        self.sum = sum;
        self.header = Some(Bytes::copy_from_slice(header));
        Ok(())
    }

    /// After a commit that found no room: what is there is that commit, or the one before. Which one has to
    /// be known, because the files of the other one are deleted.
    fn settle(&mut self, header: &[u8], full: MetaStoreError) -> Result<(), MetaStoreError> {
        let before = self.header.clone();
        for _ in 0..SETTLE_ATTEMPTS {
            self.close();
            match guarded(|| self.read_all()) {
                Ok(Some(found)) if found.header == header => return Ok(()),
                Ok(found) if found.as_ref().map(|found| &found.header) == before.as_ref() => {
                    return Err(full);
                }
                Ok(_) => {
                    return Err(damaged(
                        "the store lost an earlier commit after a write failed on a full disk",
                    ));
                }
                Err(error) if error.lacks_room() => thread::sleep(Duration::from_millis(SETTLE_RETRY_MS)),
                Err(error) => return Err(error),
            }
        }
        Err(damaged("disk full: cannot reopen the store after a failed commit"))
    }
}

impl MetaStore for SledStore {
    fn load(&mut self) -> Result<Option<Checkpoint>, MetaStoreError> {
        // sled trusts parts of its files and panics when they lie; so the reading is guarded too.
        let marker = self.parent.join(LOADING_MARKER);
        self.open()?;
        fs::write(&marker, b"")?;
        let loaded = guarded(|| self.read_all());
        fs::remove_file(&marker)?;
        if loaded.is_ok() {
            self.committed_files().delete_others()?;
        }
        loaded
    }

    fn commit(
        &mut self,
        header: &[u8],
        changes: &mut dyn Iterator<Item = Change>,
    ) -> Result<(), MetaStoreError> {
        let first: Vec<Change> = (&mut *changes).take(self.batch_records_max + 1).collect();
        let is_small = first.len() <= self.batch_records_max && self.count <= RECORDS_MAX;
        let fits_sled = self.files.is_none() && is_small && !self.expects_growth;
        let committed = if fits_sled {
            let bytes =
                first.iter().map(|(key, value)| (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64);
            self.check_room(OPENING_BYTES + WRITTEN_PER_BYTE * bytes.sum::<u64>())?;
            guarded(|| self.write(header, &first))
        } else {
            let files = self.write_files(first.into_iter().chain(changes));
            let files = files.inspect_err(|_| drop(self.committed_files().delete_others()))?;
            guarded(|| self.name_files(header, files))
        };
        let committed = match committed {
            Err(error) if error.lacks_room() => self.settle(header, error),
            committed => committed,
        };
        // After any other error it is unknown which commit counts.
        if !fits_sled && committed.as_ref().err().is_none_or(MetaStoreError::lacks_room) {
            self.committed_files().delete_others()?;
        }
        committed
    }

    fn expect_growth(&mut self) {
        self.expects_growth = true;
    }

    fn reset(&mut self, damaged: bool) -> Result<(), MetaStoreError> {
        self.close();
        (self.header, self.count, self.sum, self.files) = (None, 0, 0, None);
        let directory = self.parent.join(DIRECTORY);
        if directory.exists() {
            if damaged {
                move_aside(&self.parent, &directory)?;
            } else {
                fs::remove_dir_all(&directory)?;
            }
        }
        let marker = self.parent.join(LOADING_MARKER);
        if marker.exists() {
            fs::remove_file(marker)?;
        }
        fs::File::open(&self.parent)?.sync_all()?;
        Ok(())
    }
}

fn read_records(database: &sled::Db) -> Result<Vec<(Vec<u8>, Bytes)>, MetaStoreError> {
    let mut records = Vec::new();
    for item in database.iter() {
        let (key, value) = item.map_err(sled_error)?;
        if key != HEADER_KEY {
            records.push((key.to_vec(), unsealed(&key, &value)?));
        }
    }
    Ok(records)
}

/// Removes the list of `count` files from the start of `header`.
fn take_files(header: &mut Bytes, count: u64) -> Result<Vec<RecordFile>, MetaStoreError> {
    if count > (header.len() / FILE_ENTRY_BYTES) as u64 {
        return Err(damaged("the header is too short"));
    }
    let file = |_| RecordFile {
        number: header.get_u64_le(),
        bytes: header.get_u64_le(),
        checksum: header.get_u32_le(),
    };
    Ok((0..count).map(file).collect())
}

fn open_database(directory: &Path) -> Result<sled::Db, MetaStoreError> {
    let config = sled::Config::new()
        .path(directory)
        .cache_capacity(CACHE_BYTES)
        .mode(sled::Mode::LowSpace)
        // Every commit flushes; a background flusher would only wake an idle node.
        .flush_every_ms(None);
    for _ in 1..OPEN_ATTEMPTS {
        match config.open() {
            Err(sled::Error::Io(error)) if is_lock_conflict(&error) => {
                thread::sleep(Duration::from_millis(OPEN_RETRY_MS));
            }
            opened => return opened.map_err(sled_error),
        }
    }
    config.open().map_err(sled_error)
}

fn is_lock_conflict(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.to_string().contains("could not acquire lock")
}

/// Keeps the newest damaged directory for inspection, under the next number, and no older one.
fn move_aside(parent: &Path, directory: &Path) -> Result<(), MetaStoreError> {
    let mut number = 0;
    for item in fs::read_dir(parent)? {
        let item = item?;
        let name = item.file_name();
        let of_before = name.to_str().and_then(|name| name.strip_prefix(ASIDE));
        if let Some(before) = of_before.and_then(|number| number.parse::<u64>().ok()) {
            number = number.max(before + 1);
            fs::remove_dir_all(item.path())?;
        }
    }
    fs::rename(directory, parent.join(format!("{ASIDE}{number}")))?;
    Ok(())
}

fn guarded<T>(work: impl FnOnce() -> Result<T, MetaStoreError>) -> Result<T, MetaStoreError> {
    ledgermq_common::crash::guarded(work).unwrap_or_else(|panic| {
        let said = panic.downcast_ref::<String>().map(String::as_str);
        let said = said.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        // Some of its threads have no other way to say it.
        if said.contains("StorageFull") || said.contains("No space left on device") {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        Err(MetaStoreError::Damaged { reason: format!("sled panicked: {said}") })
    })
}

fn hash(key: &[u8], value: &[u8]) -> u64 {
    let mut bytes = Vec::with_capacity(key.len() + value.len());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
    xxh3_64(&bytes)
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), value)
}

fn sealed(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(4 + value.len());
    out.put_u32_le(checksum(key, value));
    out.put_slice(value);
    out
}

fn unsealed(key: &[u8], sealed: &[u8]) -> Result<Bytes, MetaStoreError> {
    match sealed.split_first_chunk::<4>() {
        Some((crc, value)) if u32::from_le_bytes(*crc) == checksum(key, value) => {
            Ok(Bytes::copy_from_slice(value))
        }
        _ => Err(damaged("a record has a checksum mismatch")),
    }
}

fn split_header(body: &Bytes) -> Result<(u64, u64, Bytes), MetaStoreError> {
    let number = |at: usize| {
        let field = body.get(at..).and_then(|rest| rest.first_chunk::<8>());
        field.map(|bytes| u64::from_le_bytes(*bytes)).ok_or_else(|| damaged("the header is too short"))
    };
    Ok((number(0)?, number(8)?, body.slice(16..)))
}

fn damaged(reason: &str) -> MetaStoreError {
    MetaStoreError::Damaged { reason: reason.to_owned() }
}

fn sled_error(error: sled::Error) -> MetaStoreError {
    match error {
        sled::Error::Io(error) => MetaStoreError::Io(error),
        other => MetaStoreError::Damaged { reason: other.to_string() },
    }
}
