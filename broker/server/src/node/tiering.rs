//! The buckets of a broker process that hold evicted messages. The log names them, and the configuration says how they
//! are reached.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_backup::{BackupError, BucketAccess, Store};
use ledgermq_leader::{BlockCache, BucketCall, Buckets, Tiering, TieringSettings};
use ledgermq_state::Location;
use parking_lot::Mutex;

use super::archive::bucket_access;
use crate::config::{BrokerConfig, TieringSection};

#[derive(Debug)]
pub struct Stores {
    access: BucketAccess,
    /// The section from which `access` is.
    section: &'static str,
    own_url: String,
    by_url: Mutex<BTreeMap<String, Store>>,
}

/// Reads the credentials, and sends no request.
pub(crate) fn open(config: &BrokerConfig) -> Result<Arc<Tiering>, String> {
    let (section, stores) = (&config.tiering, Stores::new(config));
    if !section.url.is_empty() {
        stores.store(&section.url)?;
    }
    let archive = Some(&config.archive).filter(|archive| !archive.url.is_empty());
    let settings = TieringSettings {
        url: section.url.clone(),
        local_window: section.local_window.clone(),
        delete_after_ms: section.delete_after_s * 1_000,
        archive_retention_ms: archive.map(|archive| archive.retention_s * 1_000),
        check_interval: Duration::from_millis(section.check_interval_ms),
    };
    Ok(Arc::new(Tiering { settings, cache: BlockCache::new(Arc::new(stores), section.cache_bytes) }))
}

impl Stores {
    pub fn new(config: &BrokerConfig) -> Self {
        let TieringSection { endpoint, region, credentials, ca, url, .. } = config.tiering.clone();
        let (access, section) = match credentials.is_empty() && !config.archive.credentials.is_empty() {
            true => (bucket_access(&config.archive), "archive"),
            false => (BucketAccess { endpoint, region, credentials, ca }, "tiering"),
        };
        Self { access, section, own_url: url, by_url: Mutex::default() }
    }

    pub(crate) fn store(&self, url: &str) -> Result<Store, String> {
        if let Some(store) = self.by_url.lock().get(url) {
            return Ok(store.clone());
        }
        let store =
            Store::open(Path::new(url), &self.access).map_err(|error| explain(self.section, &error))?;
        Ok(self.by_url.lock().entry(url.to_owned()).or_insert(store).clone())
    }

    fn call<T, F>(
        &self,
        location: &Location,
        name: &str,
        call: impl FnOnce(Store, String) -> F,
    ) -> BucketCall<T>
    where
        F: Future<Output = Result<T, BackupError>> + Send + 'static,
    {
        let call = self.store(&location.url).map(|store| call(store, format!("{}/{name}", location.folder)));
        let section = self.section;
        Box::pin(async move { call?.await.map_err(|error| explain(section, &error)) })
    }
}

/// A broker that created it could do so below an empty mount point, on its own disk.
fn require_directory(path: &str) -> Result<(), String> {
    let missing =
        || format!("the directory {path} does not exist; mount the shared file system, and create it there");
    Path::new(path).is_dir().then_some(()).ok_or_else(missing)
}

/// The client names the settings of the archive.
fn explain(section: &str, error: &BackupError) -> String {
    let rename = |text: String, key: &str| {
        text.replace(&format!("archive.{key} (--s3-{key})"), &format!("{section}.{key}"))
    };
    ["endpoint", "region", "credentials", "ca"].into_iter().fold(error.to_string(), rename)
}

impl Buckets for Stores {
    /// An object that cannot be read is also sought below this node's `tiering.url`, which may be a replica of the bucket.
    fn get(&self, location: &Location, name: &str, range: Range<u64>, size: u64) -> BucketCall<Bytes> {
        let get = |location: &Location| {
            let range = range.clone();
            self.call(location, name, |store, key| async move { store.read_object(&key, range, size).await })
        };
        let replica = Location { url: self.own_url.clone(), folder: location.folder.clone() };
        let (first, second) =
            (get(location), (!replica.url.is_empty() && replica != *location).then(|| get(&replica)));
        Box::pin(async move {
            match (first.await, second) {
                (Err(error), Some(second)) => second.await.map_err(|_| error),
                (read, _) => read,
            }
        })
    }

    fn put(&self, location: &Location, name: &str, content: Bytes) -> BucketCall<()> {
        let put =
            self.call(location, name, |store, key| async move { store.write_object(&key, content).await });
        let directory = Some(location.url.clone()).filter(|url| url.starts_with('/'));
        Box::pin(async move {
            if let Some(directory) = directory {
                tokio::task::spawn_blocking(move || require_directory(&directory))
                    .await
                    .map_err(|error| error.to_string())??;
            }
            put.await
        })
    }

    fn list(&self, location: &Location, subfolder: &str) -> BucketCall<Vec<(String, u64)>> {
        self.call(location, subfolder, |store, folder| async move { store.list_objects(&folder).await })
    }

    fn delete(&self, location: &Location, subfolder: &str, names: Vec<String>) -> BucketCall<()> {
        self.call(
            location,
            subfolder,
            |store, folder| async move { store.delete_objects(&folder, names).await },
        )
    }
}
