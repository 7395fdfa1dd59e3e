//! Copies, deletes and corrupts the files of a broker that is stopped or frozen.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

const BLOCK_BYTES: usize = 64 << 10;

/// Deletes the content of a directory, which may be a mount point. Returns the number of entries.
pub fn empty(dir: &Path) -> anyhow::Result<usize> {
    let entries = list(dir)?;
    for path in &entries {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
            .with_context(|| format!("cannot delete {}", path.display()))?;
    }
    Ok(entries.len())
}

/// Copies the content of a directory. Blocks of zeros become holes, since segments are mostly unused.
pub fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for path in list(from)? {
        let target = to.join(path.strip_prefix(from)?);
        if path.is_dir() { copy(&path, &target) } else { copy_file(&path, &target) }
            .with_context(|| format!("cannot copy {}", path.display()))?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path) -> anyhow::Result<()> {
    let (mut source, target) = (File::open(from)?, File::create(to)?);
    let (mut buffer, zeros, mut at) = (vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES], 0);
    loop {
        let bytes = source.read(&mut buffer)?;
        if bytes == 0 {
            target.set_len(at)?;
            return Ok(target.set_permissions(source.metadata()?.permissions())?);
        }
        if buffer[..bytes] != zeros[..bytes] {
            target.write_all_at(&buffer[..bytes], at)?;
        }
        at += bytes as u64;
    }
}

/// The segments in a replica's log directory, oldest first.
pub fn segments(log_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    Ok(numbered(log_dir, "", ".log")?.into_iter().map(|(_, path)| path).collect())
}

/// The snapshots in a replica's log directory with the index of their last entry, oldest first.
pub fn snapshots(log_dir: &Path) -> anyhow::Result<Vec<(u64, PathBuf)>> {
    numbered(&log_dir.join("snapshots"), "snapshot-", "")
}

fn numbered(dir: &Path, prefix: &str, suffix: &str) -> anyhow::Result<Vec<(u64, PathBuf)>> {
    let number =
        |path: &Path| path.file_name()?.to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok();
    Ok(list(dir)?.into_iter().filter_map(|path| Some((number(&path)?, path))).collect())
}

pub fn list(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

pub fn flip_bit(path: &Path, at: u64) -> anyhow::Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, at).with_context(|| format!("{} has no byte {at}", path.display()))?;
    Ok(file.write_all_at(&[byte[0] ^ 1], at)?)
}

/// The position of the first occurrence of `text` in the file.
pub fn find(path: &Path, text: &str) -> anyhow::Result<Option<u64>> {
    Ok(position(&fs::read(path)?, text).map(|at| at as u64))
}

pub fn position(bytes: &[u8], text: &str) -> Option<usize> {
    // A search in Rust takes seconds per segment in a debug build.
    // SAFETY: both pointers are valid for the lengths that are passed with them.
    let found = unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), text.as_ptr().cast(), text.len()) };
    (!found.is_null()).then(|| found.addr() - bytes.as_ptr().addr())
}
