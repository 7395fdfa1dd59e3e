//! The options that say how to reach the bucket of an `s3://` URL.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use ledgermq_backup::{BucketAccess, Store};
use ledgermq_broker::config::ArchiveSection;
use ledgermq_broker::process::archive::bucket_access;

#[derive(Debug, Args)]
#[command(next_help_heading = "Bucket options")]
pub struct BucketArgs {
    /// Source of the credentials: `file:PATH`, `env` for AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, `web-identity` or
    /// `pod-identity`.
    #[arg(long, env = "LEDGERMQ_S3_CREDENTIALS", hide_env_values = true, value_name = "SOURCE")]
    s3_credentials: Option<String>,
    /// URL of an S3-compatible server. Default: Amazon S3.
    #[arg(long, env = "LEDGERMQ_S3_ENDPOINT", value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the bucket. Default: us-east-1.
    #[arg(long, env = "LEDGERMQ_S3_REGION", value_name = "REGION")]
    s3_region: Option<String>,
    /// PEM file of certificate authorities for the endpoint, in addition to those of the system.
    #[arg(long, env = "LEDGERMQ_S3_CA", value_name = "FILE")]
    s3_ca: Option<String>,
}

impl BucketArgs {
    /// `defaults` gives the options that are absent.
    pub fn open(&self, location: &Path, defaults: &ArchiveSection) -> anyhow::Result<Store> {
        Ok(Store::open(location, &self.access(defaults))?)
    }

    pub fn access(&self, defaults: &ArchiveSection) -> BucketAccess {
        let defaults = bucket_access(defaults);
        BucketAccess {
            endpoint: self.s3_endpoint.clone().unwrap_or(defaults.endpoint),
            region: self.s3_region.clone().unwrap_or(defaults.region),
            credentials: self.s3_credentials.clone().unwrap_or(defaults.credentials),
            ca: self.s3_ca.clone().unwrap_or(defaults.ca),
        }
    }
}

/// A directory or an `s3://` URL.
pub fn location_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if super::local_path::is_url(&path) && !is_bucket(&path) {
            return Err("expected a directory or s3://BUCKET/PREFIX, not a URL of another kind");
        }
        Ok(path)
    })
}

pub fn is_bucket(location: &Path) -> bool {
    location.to_string_lossy().starts_with("s3://")
}
