//! The section `[tiering]`.

use std::path::Path;

use ledgermq_common::local_window::LocalWindow;
use serde::{Deserialize, Serialize};

use crate::{BrokerConfig, InvalidValue, RETENTION_S_MAX, refused, within};

pub(crate) const SOURCE: &str = include_str!("tiering.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TieringSection {
    /// How much of each broker group's messages the local disks hold: a time such as `7d`, or a size such as `200GiB`.
    /// Older messages are only in the bucket. Must be identical on all nodes. Empty disables tiering, and downloads the
    /// evicted messages again.
    pub local_window: String,
    /// Where evicted messages are stored: `s3://BUCKET/PREFIX`, or the absolute path of an existing directory that all
    /// nodes share. It holds their only copy, and must be apart from `archive.url`. The log records it at the first eviction.
    pub url: String,
    /// As `archive.endpoint`. This key and the next three apply only if `credentials` is set.
    pub endpoint: String,
    /// As `archive.region`.
    pub region: String,
    /// As `archive.credentials`. Empty means that the bucket is reached with the settings of `[archive]`.
    pub credentials: String,
    /// As `archive.ca`.
    pub ca: String,
    /// Memory for downloaded messages, which all broker groups of the node share.
    pub cache_bytes: u64,
    /// How long an object stays in the bucket after its last message has expired or was deleted, so that backups can
    /// still be restored. With an archive, it stays at least for `archive.retention_s`. 0 keeps everything.
    pub delete_after_s: u64,
    /// Whether a backup may leave evicted messages in the bucket, on which its restore then depends. Otherwise it fails.
    pub partial_backups: bool,
    /// Interval at which each leader checks the bucket, and deletes expired objects.
    pub check_interval_ms: u64,
}

impl Default for TieringSection {
    fn default() -> Self {
        Self {
            local_window: String::new(),
            url: String::new(),
            endpoint: String::new(),
            region: "us-east-1".to_owned(),
            credentials: String::new(),
            ca: String::new(),
            cache_bytes: 256 << 20,
            delete_after_s: 7 * 24 * 60 * 60,
            partial_backups: false,
            check_interval_ms: 60_000,
        }
    }
}

impl BrokerConfig {
    pub(crate) fn validate_tiering(&self) -> Result<(), InvalidValue> {
        let (tiering, url) = (&self.tiering, &self.tiering.url);
        within("tiering.cache_bytes", tiering.cache_bytes, 8 << 20, 1 << 40)?;
        within("tiering.delete_after_s", tiering.delete_after_s, 0, RETENTION_S_MAX)?;
        within("tiering.check_interval_ms", tiering.check_interval_ms, 100, 60 * 60 * 1000)?;
        if !tiering.local_window.is_empty() {
            if let Err(why) = tiering.local_window.parse::<LocalWindow>() {
                return refused("tiering.local_window", &tiering.local_window, why);
            }
            if url.is_empty() {
                return refused(
                    "tiering.url",
                    "",
                    "tiering.local_window needs s3://BUCKET/PREFIX or an absolute path",
                );
            }
            if self.topics.retention_bytes > 0 {
                let why = "it would delete messages that tiering keeps; set it to 0, and give tiering.local_window a size";
                return refused("topics.retention_bytes", self.topics.retention_bytes, why);
            }
        }
        if !tiering.endpoint.is_empty() && tiering.credentials.is_empty() {
            return refused(
                "tiering.credentials",
                "",
                "tiering.endpoint applies only with credentials of its own",
            );
        }
        if url.is_empty() {
            return Ok(());
        }
        let is_bucket = url.starts_with("s3://");
        if !is_bucket && !url.starts_with('/') {
            return refused("tiering.url", url, "must be s3://BUCKET/PREFIX or an absolute path");
        }
        if is_bucket && tiering.credentials.is_empty() && self.archive.credentials.is_empty() {
            let why = "a bucket needs `env` or `file:PATH`, or else `web-identity` or `pod-identity`";
            return refused("tiering.credentials", "", why);
        }
        let (path, archive) = (Path::new(url), Path::new(&self.archive.url));
        if std::path::absolute(&self.storage.data_dir).is_ok_and(|data_dir| path.starts_with(data_dir)) {
            return refused("tiering.url", url, "must be outside storage.data_dir");
        }
        if !self.archive.url.is_empty() && (path.starts_with(archive) || archive.starts_with(path)) {
            return refused(
                "tiering.url",
                url,
                "must be apart from archive.url, whose prefix is deleted after a restore",
            );
        }
        Ok(())
    }
}
