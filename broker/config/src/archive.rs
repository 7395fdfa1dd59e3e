//! The section `[archive]`.

use serde::{Deserialize, Serialize};

use crate::{BrokerConfig, InvalidValue, RETENTION_S_MAX, refused, within};

pub(crate) const SOURCE: &str = include_str!("archive.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ArchiveSection {
    /// Where the leaders continuously upload the log: `s3://BUCKET/PREFIX`, or the absolute path of a directory that
    /// all nodes share. Must be identical on all nodes. Empty disables the archive.
    pub url: String,
    /// URL of an S3-compatible server, such as `https://minio.example.com:9000`. Empty means Amazon S3.
    pub endpoint: String,
    /// Region of the bucket.
    pub region: String,
    /// Source of the bucket's credentials: `file:PATH`; `env` for `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
    /// `AWS_SESSION_TOKEN`; or `web-identity` or `pod-identity` for the role of a Kubernetes service account. Required
    /// with a bucket.
    pub credentials: String,
    /// PEM file of certificate authorities for the endpoint, in addition to those of the system.
    pub ca: String,
    /// Interval between uploads. An idle broker group uploads no entries.
    pub interval_ms: u64,
    /// How far back the archive can be restored. 0 keeps everything.
    pub retention_s: u64,
    /// Interval at which each leader lists its objects, uploads missing ones again, and deletes expired ones.
    pub check_interval_s: u64,
    /// Rate limit on the uploads of each broker group. It must exceed the growth of the log. 0 means unlimited.
    pub bytes_per_s: u64,
}

impl Default for ArchiveSection {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            region: "us-east-1".to_owned(),
            credentials: String::new(),
            ca: String::new(),
            interval_ms: 5_000,
            retention_s: 7 * 24 * 60 * 60,
            check_interval_s: 600,
            bytes_per_s: 0,
        }
    }
}

impl BrokerConfig {
    pub(crate) fn validate_archive(&self) -> Result<(), InvalidValue> {
        let archive = &self.archive;
        within("archive.interval_ms", archive.interval_ms, 100, 60 * 60 * 1000)?;
        within("archive.retention_s", archive.retention_s, 0, RETENTION_S_MAX)?;
        within("archive.check_interval_s", archive.check_interval_s, 1, 24 * 60 * 60)?;
        if archive.url.is_empty() {
            return Ok(());
        }
        let is_bucket = archive.url.starts_with("s3://");
        if !is_bucket && !archive.url.starts_with('/') {
            return refused("archive.url", &archive.url, "must be s3://BUCKET/PREFIX or an absolute path");
        }
        if is_bucket && archive.credentials.is_empty() {
            return refused(
                "archive.credentials",
                "",
                "a bucket needs `env` or `file:PATH`, or else `web-identity` or `pod-identity`",
            );
        }
        let data_dir = std::path::absolute(&self.storage.data_dir);
        if data_dir.is_ok_and(|data_dir| std::path::Path::new(&archive.url).starts_with(data_dir)) {
            return refused("archive.url", &archive.url, "must be outside storage.data_dir");
        }
        if self.groups.len() > 1 && self.cluster.cut_interval_ms == 0 {
            return refused("cluster.cut_interval_ms", 0, "an archive of several broker groups needs cuts");
        }
        Ok(())
    }
}
