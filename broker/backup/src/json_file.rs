//! The lists of a backup: `{"format": 1, "content": …, "crc32c": …}`, replaced as a whole.
//!
//! The checksum is that of the content without white space, its fields in the order of their declaration.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{BackupError, Store};

pub(crate) const FORMAT: u32 = 1;
/// Older releases must reject a backup with a cut, which they would ignore.
pub(crate) const FORMAT_WITH_CUT: u32 = 2;
/// The broker groups are stored as [series](crate::series).
pub(crate) const FORMAT_WITH_SERIES: u32 = 3;
/// A base of a series names shared parts.
pub(crate) const FORMAT_WITH_SHARED_PARTS: u32 = 4;

#[derive(Serialize, Deserialize)]
struct Sealed<T> {
    format: u32,
    content: T,
    crc32c: u32,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

/// Returns the format too. `None` if there is no such file.
pub(crate) async fn read<T: Serialize + DeserializeOwned>(
    store: &Store,
    key: &str,
) -> Result<Option<(u32, T)>, BackupError> {
    let Some(text) = store.get(key).await? else { return Ok(None) };
    let damaged = |error: serde_json::Error| store.error(key, format!("is damaged: {error}"));
    let Format { format } = serde_json::from_slice(&text).map_err(damaged)?;
    if !(FORMAT..=FORMAT_WITH_SHARED_PARTS).contains(&format) {
        let reason = format!(
            "has format {format}, but this release supports up to {FORMAT_WITH_SHARED_PARTS}; use the release that wrote it"
        );
        return Err(store.error(key, reason));
    }
    let sealed: Sealed<T> = serde_json::from_slice(&text).map_err(damaged)?;
    if checksum(&sealed.content).map_err(damaged)? != sealed.crc32c {
        return Err(store.error(key, "is damaged: checksum mismatch"));
    }
    Ok(Some((format, sealed.content)))
}

pub(crate) async fn put<T: Serialize>(store: &Store, key: &str, content: &T) -> Result<(), BackupError> {
    put_in_format(store, key, FORMAT_WITH_SERIES, content).await
}

pub(crate) async fn put_in_format<T: Serialize>(
    store: &Store,
    key: &str,
    format: u32,
    content: &T,
) -> Result<(), BackupError> {
    let text = encode(format, content).map_err(|error| store.error(key, error))?;
    store.put(key, vec![text.into()], ()).await
}

fn encode<T: Serialize>(format: u32, content: &T) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec_pretty(&Sealed { format, content, crc32c: checksum(content)? })
}

/// Durable on return, and not before the names that its directory has now.
pub(crate) fn write<T: Serialize>(path: &Path, format: u32, content: &T) -> Result<(), BackupError> {
    let write = || {
        let directory = File::open(path.with_file_name("."))?;
        let partial = path.with_extension("partial");
        let mut file = File::create(&partial)?;
        file.write_all(&encode(format, content)?)?;
        file.sync_all()?;
        directory.sync_all()?;
        fs::rename(partial, path)?;
        directory.sync_all()
    };
    write().map_err(BackupError::at(path))
}

fn checksum(content: &impl Serialize) -> serde_json::Result<u32> {
    Ok(crc32c::crc32c(&serde_json::to_vec(content)?))
}
