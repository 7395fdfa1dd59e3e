//! The lists of a backup: `{"format": 1, "content": …, "crc32c": …}`, replaced as a whole.
//!
//! The checksum is that of the content without white space, its fields in the order of their declaration.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::BackupError;

pub(crate) const FORMAT: u32 = 1;
/// Older releases must reject a backup with a cut, which they would ignore.
pub(crate) const FORMAT_WITH_CUT: u32 = 2;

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

/// `None` if there is no such file.
pub(crate) fn read<T: Serialize + DeserializeOwned>(path: &Path) -> Result<Option<T>, BackupError> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(BackupError::at(path))?,
    };
    let damaged = |error: serde_json::Error| BackupError::new(path, format!("is damaged: {error}"));
    let Format { format } = serde_json::from_slice(&text).map_err(damaged)?;
    if !(FORMAT..=FORMAT_WITH_CUT).contains(&format) {
        let reason = format!(
            "has format {format}, but this release supports up to {FORMAT_WITH_CUT}; use the release that wrote it"
        );
        return Err(BackupError::new(path, reason));
    }
    let sealed: Sealed<T> = serde_json::from_slice(&text).map_err(damaged)?;
    if checksum(&sealed.content).map_err(damaged)? != sealed.crc32c {
        return Err(BackupError::new(path, "is damaged: checksum mismatch"));
    }
    Ok(Some(sealed.content))
}

/// Durable on return, and not before the names that its directory has now.
pub(crate) fn write<T: Serialize>(path: &Path, format: u32, content: &T) -> Result<(), BackupError> {
    let write = || {
        let directory = File::open(path.with_file_name("."))?;
        let sealed = Sealed { format, content, crc32c: checksum(content)? };
        let partial = path.with_extension("partial");
        let mut file = File::create(&partial)?;
        file.write_all(&serde_json::to_vec_pretty(&sealed)?)?;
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
