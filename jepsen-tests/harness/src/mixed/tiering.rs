//! Where a run evicts its messages to, and what it reports about that.

use std::fmt;
use std::path::Path;

use anyhow::Context as _;
use hyper::Uri;

use super::bucket_proxy::BucketProxy;
use super::episode::Settings;
use super::features::{BUCKET_FAULTS, Feature, Features, dice};

/// The keys that `[tiering]` shares with `[archive]`.
const ACCESS_KEYS: [&str; 4] = ["endpoint", "region", "credentials", "ca"];

impl Settings {
    /// The `tiering.url` of the run in `dir` after that many restores.
    pub fn tiering_url(&self, dir: &Path, restores: u32) -> String {
        match &self.bucket {
            Some(bucket) => {
                format!("{bucket}/{}-tiering-{restores}", dir.file_name().unwrap_or_default().display())
            }
            None => {
                let directory = dir.join(format!("tiering-{restores}"));
                // Without it nothing is evicted, which fails the run.
                drop(std::fs::create_dir_all(&directory));
                directory.display().to_string()
            }
        }
    }

    /// The options by which `restore` reaches the evicted messages, without the proxy.
    pub fn tiering_options(&self) -> Vec<String> {
        let option = |key: &str| Some(format!("--set=tiering.{key}={}", self.bucket_setting(key)?));
        ACCESS_KEYS.into_iter().filter_map(option).collect()
    }

    /// Its last value in `--bucket-set`.
    fn bucket_setting(&self, key: &str) -> Option<&str> {
        let prefix = format!("archive.{key}=");
        self.bucket_settings.iter().rev().find_map(|setting| setting.strip_prefix(prefix.as_str()))
    }

    /// The HOST:PORT of the bucket, if a proxy can stand in front of it.
    pub fn plain_bucket_server(&self) -> Option<String> {
        let endpoint: Uri = self.bucket_setting("endpoint")?.parse().ok()?;
        let server = format!("{}:{}", endpoint.host()?, endpoint.port_u16().unwrap_or(80));
        (endpoint.scheme_str() == Some("http")).then_some(server)
    }
}

/// Returns `None` if the run has no fault of the bucket.
pub async fn start_proxy(
    seed: u64,
    features: &Features,
    settings: &Settings,
) -> anyhow::Result<Option<BucketProxy>> {
    if !BUCKET_FAULTS.iter().any(|fault| features.contains(fault)) {
        return Ok(None);
    }
    let server = settings.plain_bucket_server().context("the bucket has no http endpoint")?;
    BucketProxy::start(server, dice(seed, "delays of the bucket")).await.map(Some)
}

/// The archive does not use the proxy, because a restore from it may lose only the last seconds.
pub fn broker_settings(
    seed: u64,
    features: &Features,
    settings: &Settings,
    dir: &Path,
    proxy: Option<&BucketProxy>,
) -> Vec<String> {
    if !features.contains(&Feature::Tiering) {
        return Vec::new();
    }
    let mut all = vec![
        format!("tiering.local_window={}s", 1 + dice(seed, "local window").below(2)),
        format!("tiering.url={}", settings.tiering_url(dir, 0)),
        "tiering.check_interval_ms=500".to_owned(),
        "tiering.partial_backups=true".to_owned(),
    ];
    // A history that goes back in time needs the objects that have expired since.
    if ![Feature::Restore, Feature::Recover, Feature::Backups].iter().any(|it| features.contains(it)) {
        all.push("tiering.delete_after_s=1".to_owned());
    }
    for key in ACCESS_KEYS {
        let own = proxy.filter(|_| key == "endpoint").map(BucketProxy::endpoint);
        let value = own.as_deref().or(settings.bucket_setting(key));
        all.extend(value.map(|value| format!("tiering.{key}={value}")));
    }
    all
}

#[derive(Default)]
pub struct Evictions {
    /// The messages of `events` that were only in the bucket when the last readers began.
    pub messages: u64,
    /// For readers, by the processes that run at the end.
    pub downloaded_bytes: u64,
    /// The requests that have met a fault of the bucket.
    pub struck_requests: u64,
}

impl fmt::Display for Evictions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} messages of `events` evicted, {} KiB downloaded, {} requests failed or delayed",
            self.messages,
            self.downloaded_bytes >> 10,
            self.struck_requests
        )
    }
}
