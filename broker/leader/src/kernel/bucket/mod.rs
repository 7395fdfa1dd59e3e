//! Access to the objects that hold evicted messages (ADR 0105).
//!
//! | Module | Subject |
//! |---|---|
//! | this one | what the process provides, and the settings that a majority agrees on |
//! | [`cache`] | the downloaded blocks, which all broker groups of a process share |
//! | [`misses`] | how a request learns that it needs a download, and waits for it |

pub(crate) mod cache;
pub(crate) mod misses;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ledgermq_common::local_window::LocalWindow;
use ledgermq_state::Location;

use self::cache::BlockCache;
use super::Kernel;
use crate::agreement::Limit;

/// A request to a bucket. Its error is a text for the operator.
pub type BucketCall<T> = BoxFuture<'static, Result<T, String>>;

/// The buckets that the log names. A name is relative to the folder of its location.
pub trait Buckets: Send + Sync + std::fmt::Debug + 'static {
    /// Fails unless the whole object has `size` bytes.
    fn get(&self, location: &Location, name: &str, range: Range<u64>, size: u64) -> BucketCall<Bytes>;

    /// The object is durable when this succeeds.
    fn put(&self, location: &Location, name: &str, content: Bytes) -> BucketCall<()>;

    /// The name within `subfolder` and the size of each object there.
    fn list(&self, location: &Location, subfolder: &str) -> BucketCall<Vec<(String, u64)>>;

    /// An object that does not exist is no error.
    fn delete(&self, location: &Location, subfolder: &str, names: Vec<String>) -> BucketCall<()>;
}

/// The subfolder of the objects.
pub(crate) const OBJECTS: &str = "objects";

/// This node's own settings of `[tiering]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TieringSettings {
    pub url: String,
    pub local_window: String,
    /// 0: nothing is ever deleted.
    pub delete_after_ms: u64,
    /// `None` without an archive. 0: it keeps everything.
    pub archive_retention_ms: Option<u64>,
    pub check_interval: Duration,
}

#[derive(Debug)]
pub struct Tiering {
    pub settings: TieringSettings,
    pub cache: Arc<BlockCache>,
}

/// What a majority of the group's voters has configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Agreed {
    Unknown,
    Off,
    Window(LocalWindow),
}

impl Kernel {
    fn agreed_setting(&self, key: &str, own: impl FnOnce(&TieringSettings) -> &String) -> Option<String> {
        let own = own(&self.tiering.as_ref()?.settings);
        let Some(agreement) = &self.agreement else { return Some(own.clone()) };
        serde_json::from_str(&agreement.majority_setting(self.id, key)?).ok()
    }

    pub(crate) fn local_window(&self) -> Agreed {
        match self.agreed_setting("tiering.local_window", |own| &own.local_window) {
            Some(text) if text.is_empty() => Agreed::Off,
            text => text.and_then(|text| text.parse().ok()).map_or(Agreed::Unknown, Agreed::Window),
        }
    }

    pub(crate) fn tiering_url(&self) -> Option<String> {
        self.agreed_setting("tiering.url", |own| &own.url).filter(|url| !url.is_empty())
    }

    /// How long an unused object stays; `None` for ever. Every restore point of the archive finds its objects.
    pub(crate) fn unused_object_ms(&self) -> Option<u64> {
        let own = &self.tiering.as_ref()?.settings;
        let has_archive =
            self.agreed_setting("archive.url", |own| &own.url).is_some_and(|url| !url.is_empty());
        let of_archive = match (own.archive_retention_ms, &self.agreement) {
            (None, Some(_)) if has_archive => Some(0),
            (of_archive, _) => of_archive,
        };
        let periods = [
            Some(self.limit(Limit::TieringDeleteAfterS, 1_000, own.delete_after_ms)),
            of_archive.map(|own| self.limit(Limit::ArchiveRetentionS, 1_000, own)),
        ];
        periods.into_iter().flatten().try_fold(0, |longest, ms| (ms > 0).then_some(ms.max(longest)))
    }
}
