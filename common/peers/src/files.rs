//! PEM files: reading them with a bound, and seeing that they have changed.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ledgermq_common::input;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Larger files are not read.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// How often files are looked at for a change, unless somebody says otherwise.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is larger than {FILE_BYTES_MAX} bytes", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} contains no valid PEM block: {source}", path.display())]
    Pem { path: PathBuf, source: pem::Error },
}

pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let failed = |source| FileError::Read { path: path.to_path_buf(), source };
    let mut content = Vec::new();
    fs::File::open(path)
        .map_err(failed)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut content)
        .map_err(failed)?;
    if content.len() as u64 > FILE_BYTES_MAX {
        return Err(FileError::TooLarge { path: path.to_path_buf() });
    }
    Ok(content)
}

/// The content without a byte-order mark, and in UTF-8 if the mark says UTF-16. With the mark in place, a PEM
/// parser would skip the first block.
pub fn read_unmarked(path: &Path) -> Result<Vec<u8>, FileError> {
    input::unmarked(&read(path)?).map_err(|source| FileError::Read { path: path.to_path_buf(), source })
}

/// All certificates of a file, at least one.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    CertificateDer::pem_slice_iter(&read_unmarked(path)?)
        .collect::<Result<Vec<_>, _>>()
        .and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) })
        .map_err(|source| FileError::Pem { path: path.to_path_buf(), source })
}

pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    PrivateKeyDer::from_pem_slice(&read_unmarked(path)?)
        .map_err(|source| FileError::Pem { path: path.to_path_buf(), source })
}

/// What files look like; compared with an earlier look to see a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Look(Vec<Option<(SystemTime, u64)>>);

impl Look {
    pub fn at(files: &[PathBuf]) -> Self {
        let look = |path: &PathBuf| {
            let metadata = fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        };
        Self(files.iter().map(look).collect())
    }
}

/// Calls `changed` whenever one of the files looks different from before, for ever. `seen` is how they looked
/// when they were read. `changed` returns whether it could use the files; until then it is called at every interval.
pub async fn watch(
    files: Vec<PathBuf>,
    seen: Look,
    interval: Duration,
    changed: impl Fn() -> bool + Send + Sync + 'static,
) {
    let (files, changed, mut seen) = (Arc::new(files), Arc::new(changed), Some(seen));
    loop {
        tokio::time::sleep(interval).await;
        let (files, before, changed) = (Arc::clone(&files), seen.clone(), Arc::clone(&changed));
        // File reads may hang on a network mount, so they stay off the runtime's threads.
        let looked = tokio::task::spawn_blocking(move || {
            Some(Look::at(&files)).filter(|now| before.as_ref() == Some(now) || changed())
        });
        if let Ok(now) = looked.await {
            seen = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn files_that_could_not_be_used_are_read_again_although_they_look_the_same() {
        let calls = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&calls);
        let succeeds_third = move || counted.fetch_add(1, Ordering::SeqCst) == 2;
        let watching = watch(vec!["Cargo.toml".into()], Look::at(&[]), CHECK_INTERVAL, succeeds_third);
        assert!(tokio::time::timeout(10 * CHECK_INTERVAL, watching).await.is_err());
        assert_eq!(calls.load(Ordering::SeqCst), 3);
    }
}
