//! Arguments that name a file or directory where a user might expect a URL to work.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Rejects a URL, which would otherwise name a local directory such as `s3:`.
pub fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if is_url(&path) {
            return Err(
                "expected a local path, not a URL; mount the storage, or copy the files with its own tool",
            );
        }
        Ok(path)
    })
}

pub fn is_url(path: &Path) -> bool {
    path.to_string_lossy().split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/'))
}
