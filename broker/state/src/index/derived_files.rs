//! The files of the derived state: what kinds there are, and what they are called.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ledgermq_common::Newer;

/// Also how a snapshot names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileKind {
    Index = 1,
    Keys = 2,
    Timers = 3,
    Ids = 4,
}

/// A file that is written once. Numbers are not used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DerivedFile {
    pub(crate) kind: FileKind,
    pub(crate) number: u64,
}

impl FileKind {
    const ALL: [Self; 4] = [Self::Index, Self::Keys, Self::Timers, Self::Ids];

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == code)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Index => "index run",
            Self::Keys => "key run",
            Self::Timers => "timer run",
            Self::Ids => "ids file",
        }
    }

    pub(crate) fn damaged(self, part: &'static str) -> UnusableFile {
        UnusableFile::Damaged { kind: self, part }
    }

    /// Checks a header that begins with the magic and ends with the checksum of what is before it, as that
    /// of every later version does.
    pub(crate) fn check_header(self, header: &[u8], magic: &[u8; 8]) -> Result<(), UnusableFile> {
        let (fields, crc) = header.split_last_chunk::<4>().ok_or(self.damaged("header"))?;
        if crc32c::crc32c(fields).to_le_bytes() != *crc {
            return Err(self.damaged("header"));
        }
        let version = match self {
            Self::Index => "index run version",
            Self::Keys => "key run version",
            Self::Timers => "timer run version",
            Self::Ids => "ids file version",
        };
        match Newer::in_magic(version, fields, magic) {
            Some(newer) => Err(newer.into()),
            None if fields.starts_with(magic) => Ok(()),
            None => Err(self.damaged("magic")),
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Index => "run-",
            Self::Keys => "keys-",
            Self::Timers => "timers-",
            Self::Ids => "ids-",
        }
    }
}

/// Why a file of the derived state, or what a snapshot has of one, is of no use here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnusableFile {
    #[error("{} is damaged: {part}", kind.name())]
    Damaged { kind: FileKind, part: &'static str },
    #[error(transparent)]
    Newer(#[from] Newer),
}

impl From<UnusableFile> for io::Error {
    fn from(unusable: UnusableFile) -> Self {
        match unusable {
            UnusableFile::Newer(newer) => newer.into(),
            damaged @ UnusableFile::Damaged { .. } => Self::new(io::ErrorKind::InvalidData, damaged),
        }
    }
}

/// A new file. What has this name already goes, and keeps its bytes: a snapshot may have them by another.
pub(super) fn create(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::create_new(path),
    }
}

/// The bytes of a file that is complete, where they lie.
pub(crate) fn map(file: &File) -> io::Result<Bytes> {
    // Nothing cannot be mapped.
    if file.metadata()?.len() == 0 {
        return Ok(Bytes::new());
    }
    // SAFETY: the directories are locked by this process, and a file is never written again under any of
    // its names once it is complete, so the mapped bytes do not change.
    let map = unsafe { memmap2::Mmap::map(file)? };
    Ok(Bytes::from_owner(map))
}

impl DerivedFile {
    pub(crate) fn of_name(name: &str) -> Option<Self> {
        FileKind::ALL.into_iter().find_map(|kind| {
            let number = name.strip_prefix(kind.prefix())?.parse().ok()?;
            Some(Self { kind, number })
        })
    }

    pub(crate) fn name(self) -> String {
        format!("{}{:020}", self.kind.prefix(), self.number)
    }

    pub(crate) fn path_in(self, directory: &Path) -> PathBuf {
        directory.join(self.name())
    }
}
