//! The disk boundary: no code outside this module opens a file of the log.
//!
//! [`Disk`] and [`DiskFile`] are worded by durability, because that is what their two
//! implementations differ in: [`RealDisk`] is the operating system, [`SimulatedDisk`] forgets on a
//! crash what nobody synced.
//!
//! | Call | Survives a crash |
//! |---|---|
//! | `write_vectored_at`, `zero_fill`, `resize` | after `sync_data` of the same file |
//! | `create`, `link`, `rename`, `remove` | after `sync_directory` of the directory |
//! | `create_directory`, `reserve` | on return |

use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

mod direct;
mod read_only;
mod real;
pub mod simulated;
pub(crate) mod timer;

pub use read_only::ReadOnlyDisk;
pub use real::RealDisk;
pub use simulated::SimulatedDisk;

/// The unit in which segments are written.
pub const BLOCK_BYTES: u64 = 4096;

/// What a disk has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The disk is full, which is a state and passes; every other error is a failure.
pub fn lacks_room(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Holds a directory for one process until it is dropped.
pub trait DirectoryLock: Debug + Send + Sync {}

pub trait Disk: Debug + Send + Sync {
    /// Makes the directory and its parents where they are missing.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// A new, empty file; one of the same name is emptied.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// An existing file, for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// An existing file, only for writing whole blocks of [`BLOCK_BYTES`]. They bypass the page cache where the disk
    /// allows it, and still need a sync. No other handle may write to the file at the same time.
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }
    /// Replaces `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a hard link.
    fn link(&self, _existing: &Path, _new: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The names of the files in a directory, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Fails with [`io::ErrorKind::WouldBlock`] if another process holds it.
    fn lock(&self, directory: &Path) -> io::Result<Box<dyn DirectoryLock>>;
    /// Of the disk the directory is on. One that does not say has room for everything.
    fn space(&self, _directory: &Path) -> io::Result<Space> {
        Ok(Space { free_bytes: u64::MAX, total_bytes: u64::MAX })
    }
    /// The size of the files below a directory; hard links count once. Zero if the disk does not say.
    fn used_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(0)
    }
}

pub trait DiskFile: Debug + Send + Sync {
    /// Writes all of `parts`, one behind the other, from `at` on.
    fn write_vectored_at(&self, parts: &[IoSlice<'_>], at: u64) -> io::Result<()>;
    /// Fills as much of `into` as the file has bytes from `at` on and says how many.
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<usize>;
    /// Contents and length are durable on return. A failure is final.
    fn sync_data(&self) -> io::Result<()>;
    fn byte_len(&self) -> io::Result<u64>;
    /// Sets disk space aside for a file of `len` bytes without changing its length.
    fn reserve(&self, len: u64) -> io::Result<()>;
    /// Writes zeros, beyond the end of the file as well.
    fn zero_fill(&self, at: u64, len: u64) -> io::Result<()>;
    /// The bytes `at .. at + len`, without a copy where the platform can. The range must exist.
    /// The bytes change with the file, so only a verified copy of them may be interpreted or handed out.
    fn map(&self, at: u64, len: usize) -> io::Result<Bytes>;

    /// A hint that the range will be mapped soon. Blocks until its pages are in memory.
    fn load(&self, _at: u64, _len: usize) {}

    /// Sets the length; a longer file reads as zeros. Nobody may hold mapped bytes beyond `len`. The log uses it only
    /// to spread its work, so a disk may ignore it.
    fn resize(&self, _len: u64) -> io::Result<()> {
        Ok(())
    }

    /// Whether somebody holds bytes that this handle mapped, or the file has more than `names` hard links. True if
    /// the disk cannot tell.
    fn is_shared(&self, _names: u64) -> bool {
        true
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_vectored_at(&[IoSlice::new(bytes)], at)
    }
}

/// Adds the path to an error, and keeps its kind.
pub(crate) fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}
