//! A directory or a bucket, as a map from keys to objects. An object appears whole or not at all.
//!
//! All requests run on threads of their own, so TLS and signatures take no time from a broker's workers, and code that
//! blocks can wait for them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path as Key;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt as _};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

use crate::bucket::{self, BucketAccess};
use crate::{BackupError, Result};

/// For objects that are read without a listed size.
const WHOLE_BYTES_MAX: u64 = 256 << 20;
/// How long a restore repeats a read while the bucket throttles it.
const PATIENCE: Duration = Duration::from_secs(10 * 60);
const PAUSE_MAX: Duration = Duration::from_secs(10);

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread().worker_threads(2).thread_name("archive").enable_all().build();
    runtime.expect("threads can be started")
});

/// A task for which a thread can wait. Dropping it cancels the task.
pub(crate) struct Pending<T>(mpsc::Receiver<T>, #[expect(dead_code)] AbortOnDropHandle<()>);

impl<T: Send + 'static> Pending<T> {
    pub(crate) fn start(work: impl Future<Output = T> + Send + 'static) -> Self {
        let (sender, result) = mpsc::channel();
        Self(result, AbortOnDropHandle::new(RUNTIME.spawn(async move { drop(sender.send(work.await)) })))
    }

    pub(crate) fn wait(self) -> T {
        self.0.recv().expect("the task does not panic")
    }
}

#[derive(Debug, Clone)]
pub struct Store {
    location: Arc<Path>,
    /// `None` for a directory.
    bucket: Option<Arc<dyn ObjectStore>>,
    /// The bytes that were read, and those that are expected.
    progress: Arc<[AtomicU64; 2]>,
    /// The reads that wait for a throttling bucket. `None` if they fail instead.
    waiting: Option<Arc<AtomicU64>>,
    /// The series that the operator has chosen, each as `GROUP/NAME`.
    pub(crate) chosen_series: Arc<[String]>,
}

impl Store {
    /// `location` is `s3://BUCKET/PREFIX` or a directory. Sends no request.
    pub fn open(location: &Path, access: &BucketAccess) -> Result<Self> {
        let bucket = location.to_str().and_then(|url| url.strip_prefix("s3://"));
        let bucket = bucket.map(|bucket| bucket::client(bucket, access)).transpose();
        Ok(Self { bucket: bucket.map_err(BackupError::at(location))?, ..Self::directory(location) })
    }

    pub fn directory(path: &Path) -> Self {
        Self {
            location: path.into(),
            bucket: None,
            progress: Arc::default(),
            waiting: None,
            chosen_series: Arc::default(),
        }
    }

    /// For a restore: reads outlast minutes of throttling, and `series` decide between histories.
    #[must_use]
    pub fn for_restore(self, series: &[String]) -> Self {
        Self { waiting: Some(Arc::default()), chosen_series: series.into(), ..self }
    }

    /// The series that were chosen, without the history that a name may add after `@`.
    pub(crate) fn chosen_folders(&self) -> impl Iterator<Item = &str> {
        self.chosen_series.iter().filter_map(|name| name.split('@').next())
    }

    /// Whether a read has waited for a throttling bucket since the last call.
    pub fn was_throttled(&self) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.swap(0, Ordering::Relaxed) > 0)
    }

    pub fn location(&self) -> &Path {
        &self.location
    }

    pub fn is_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    /// The bytes that were read since [`Self::expect`], and those that it announced.
    pub fn progress(&self) -> (u64, u64) {
        self.progress.each_ref().map(|bytes| bytes.load(Ordering::Relaxed)).into()
    }

    pub fn expect(&self, bytes: u64) {
        self.progress[0].store(0, Ordering::Relaxed);
        self.progress[1].store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_read(&self, bytes: u64) {
        self.progress[0].fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn path(&self, key: &str) -> PathBuf {
        if key.is_empty() { self.location.to_path_buf() } else { self.location.join(key) }
    }

    pub(crate) fn error(&self, key: &str, reason: impl ToString) -> BackupError {
        BackupError::new(&self.path(key), reason)
    }

    /// `None` if there is no such object.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        self.read("read", key, |objects, key| async move {
            match objects.get(&key).await {
                Ok(found) if found.meta.size > WHOLE_BYTES_MAX => Err(failure("it is too large")),
                Ok(found) => Ok(Some(found.bytes().await?)),
                Err(error) if is_absent(&error) => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await
    }

    /// Fails unless the whole object has `size` bytes.
    pub(crate) fn get_range(
        &self,
        key: &str,
        range: Range<u64>,
        size: u64,
    ) -> BoxFuture<'static, Result<Bytes>> {
        let Range { start, end } = range;
        self.read("read", key, move |objects, key| async move {
            let options = GetOptions::new().with_range(((start, end) != (0, size)).then_some(start..end));
            match objects.get_opts(&key, options).await {
                Ok(found) if found.meta.size == size => found.bytes().await,
                Ok(found) => Err(failure(format!(
                    "it is damaged, with {} bytes instead of {size}; use another copy of the file",
                    found.meta.size
                ))),
                Err(error) if is_absent(&error) => Err(failure("it is missing")),
                Err(error) => Err(error),
            }
        })
    }

    /// Starts at once, and is durable when it ends. `held` is dropped with the content.
    pub(crate) fn put(
        &self,
        key: &str,
        content: Vec<Bytes>,
        held: impl Send + 'static,
    ) -> BoxFuture<'static, Result<()>> {
        let file = self.bucket.is_none().then(|| self.path(key));
        self.request("write to", key, move |objects, key| async move {
            let _held = held;
            let Some(file) = file else {
                return objects.put(&key, content.into_iter().collect()).await.map(drop);
            };
            let written = tokio::task::spawn_blocking(move || write_durably(&file, &content)).await;
            written.map_err(failure)?.map_err(failure)
        })
    }

    /// What `parse` makes of the key after `folder/` and the size of each object there, in no order.
    pub(crate) async fn list<T: Send + 'static>(
        &self,
        folder: &str,
        parse: fn(&str, u64) -> Option<T>,
    ) -> Result<Vec<T>> {
        self.list_from(folder, None, parse).await
    }

    /// The same for the objects whose names begin with this number or a greater one, in 20 digits.
    pub(crate) async fn list_from<T: Send + 'static>(
        &self,
        folder: &str,
        first: Option<u64>,
        parse: fn(&str, u64) -> Option<T>,
    ) -> Result<Vec<T>> {
        self.read("list", folder, move |objects, folder| async move {
            let mut listing = match first {
                Some(first) => {
                    objects.list_with_offset(Some(&folder), &Key::from(format!("{folder}/{first:020}")))
                }
                None => objects.list(Some(&folder)),
            };
            let mut found = Vec::new();
            while let Some(object) = listing.try_next().await? {
                let name = object.location.as_ref().get(folder.as_ref().len() + 1..);
                found.extend(name.and_then(|name| parse(name, object.size)));
            }
            Ok(found)
        })
        .await
    }

    /// The names of the folders directly in `folder`.
    pub(crate) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        self.read("list", folder, |objects, folder| async move {
            let found = objects.list_with_delimiter(Some(&folder)).await?.common_prefixes;
            Ok(found.iter().filter_map(|folder| Some(folder.filename()?.to_owned())).collect())
        })
        .await
    }

    pub(crate) async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()> {
        self.request("delete in", folder, |objects, folder| async move {
            let keys = names.into_iter().map(move |name| Ok(Key::parse(format!("{folder}/{name}"))?));
            let mut results = objects.delete_stream(stream::iter(keys).boxed());
            while let Some(result) = results.next().await {
                result.map(drop).or_else(|error| if is_absent(&error) { Ok(()) } else { Err(error) })?;
            }
            Ok(())
        })
        .await
    }

    /// A request that may be repeated.
    fn read<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        request: impl Fn(Arc<dyn ObjectStore>, Key) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let waiting = self.waiting.clone();
        self.request(verb, key, move |objects, key| async move {
            let (began, mut pause) = (tokio::time::Instant::now(), Duration::from_millis(500));
            loop {
                let attempt = request(Arc::clone(&objects), key.clone());
                match (attempt.await, &waiting) {
                    (Err(error), Some(waiting))
                        if bucket::is_throttled(&error) && began.elapsed() < PATIENCE =>
                    {
                        waiting.fetch_add(1, Ordering::Relaxed);
                    }
                    (result, _) => return result,
                }
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
        })
    }

    /// Starts at once. Dropping the future cancels the request.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        request: impl FnOnce(Arc<dyn ObjectStore>, Key) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        // Only an object that cannot be read is worth its long name.
        let path = self.path(if verb == "read" { key } else { "" });
        let (store, key) = (self.clone(), Key::from(key));
        let task = AbortOnDropHandle::new(RUNTIME.spawn(async move {
            let objects = match store.bucket {
                Some(bucket) => bucket,
                // A network file system may hang.
                None => tokio::task::spawn_blocking(move || files_in(&store.location))
                    .await
                    .map_err(failure)??,
            };
            request(objects, key).await
        }));
        Box::pin(async move {
            let result = task.await.map_err(failure).and_then(|result| result);
            result.map_err(|error| {
                BackupError::new(&path, format!("cannot {verb} it: {}", bucket::describe(&error)))
            })
        })
    }
}

/// A directory that does not exist yet is empty, if its parent exists. Otherwise a file system may not be mounted.
fn files_in(directory: &Path) -> object_store::Result<Arc<dyn ObjectStore>> {
    if directory.try_exists().map_err(failure)? {
        return Ok(Arc::new(LocalFileSystem::new_with_prefix(directory)?.with_automatic_cleanup(true)));
    }
    match directory.parent().filter(|parent| !parent.as_os_str().is_empty() && !parent.exists()) {
        Some(parent) => Err(failure(format!("{} does not exist; create or mount it", parent.display()))),
        None => Ok(Arc::new(InMemory::new())),
    }
}

/// `LocalFileSystem` does not sync. The file is its owner's alone, because it holds messages.
fn write_durably(path: &Path, content: &[Bytes]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let new_folders = folder.ancestors().take_while(|folder| !folder.exists()).count();
    fs::create_dir_all(folder)?;
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    content.iter().try_for_each(|part| file.as_file_mut().write_all(part))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    folder.ancestors().take(new_folders + 1).try_for_each(|folder| File::open(folder.join("."))?.sync_all())
}

/// A missing bucket has the same status as a missing object.
fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. }) && !error.to_string().contains("NoSuchBucket")
}

fn failure(reason: impl ToString) -> object_store::Error {
    object_store::Error::Generic { store: "archive", source: reason.to_string().into() }
}
