//! The kinds of files in a data directory, and how one of them is damaged.

use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// The broker reports the damage, unless it deletes or overwrites the byte first.
    Reported,
    /// Parts of the file are never read, so the damage may go unreported.
    PartlyUnread,
    /// The broker may refuse to start, and starts when the file is intact again.
    RefusedStart,
    /// Not damaged: the file has no contents that a broker uses, or exists only during or after a fault.
    Exempt,
}

use Expected::{Exempt, PartlyUnread, RefusedStart, Reported};

const SUPERBLOCK: &str = "groups/N/log/superblock";
const SUPERBLOCK_SLOT_BYTES: usize = 4096;

/// Paths in the data directory. `N` stands for a number, and a final `*` for any rest.
pub const KINDS: &[(&str, Expected)] = &[
    ("identity", RefusedStart),
    ("tls/cert.pem", RefusedStart),
    ("tls/key.pem", RefusedStart),
    ("rosters", Reported),
    ("groups/N/log/N.log", Reported),
    ("groups/N/log/N.points", Reported),
    (SUPERBLOCK, Reported),
    ("groups/N/log/kept/manifest", Reported),
    ("groups/N/log/kept/*", Reported),
    ("groups/N/log/group-identity", Reported),
    ("groups/N/log/snapshots/membership", Reported),
    ("groups/N/log/snapshots/snapshot-N", Reported),
    ("groups/N/log/snapshots/files/N-N/run-N", Reported),
    ("groups/N/log/snapshots/files/N-N/keys-N", Reported),
    ("groups/N/log/snapshots/files/N-N/ids-N", Reported),
    ("groups/N/derived/run-N", Reported),
    ("groups/N/derived/keys-N", Reported),
    ("groups/N/derived/ids-N", Reported),
    ("groups/N/derived/timers-N", Reported),
    ("groups/N/derived/sled/records-N", Reported),
    // sled's own files also hold obsolete versions.
    ("groups/N/derived/sled/*", PartlyUnread),
    ("lock", Exempt),
    ("spare", Exempt),
    ("groups/N/log/lock", Exempt),
    ("groups/N/log/patched-N-N", Exempt),
    ("groups/N/log/scrub", Exempt),
    ("groups/N/log/segment.tmp", Exempt),
    ("groups/N/log/snapshots/damaged-N", Exempt),
    ("groups/N/log/snapshots/unfinished-N.new", Exempt),
    ("groups/N/log.damaged*", Exempt),
    ("groups/N/derived/sled.bad-*", Exempt),
];

/// Returns each file with its row of [`KINDS`], or with its own pattern if it has no row.
fn classify(data_dir: &Path) -> Vec<(PathBuf, String)> {
    let (mut files, mut pending) = (Vec::new(), vec![data_dir.to_owned()]);
    while let Some(path) = pending.pop() {
        if let Ok(items) = fs::read_dir(&path) {
            pending.extend(items.flatten().map(|item| item.path()));
            continue;
        }
        let name = path.strip_prefix(data_dir).expect("inside").to_string_lossy();
        let mut pattern = Vec::from_iter(name.chars().map(|c| if c.is_ascii_digit() { 'N' } else { c }));
        pattern.dedup_by(|a, b| (*a, *b) == ('N', 'N'));
        let pattern = String::from_iter(pattern);
        let matches =
            |kind: &str| kind.strip_suffix('*').map_or(kind == pattern, |start| pattern.starts_with(start));
        let kind = KINDS.iter().find(|(kind, _)| matches(kind));
        files.push((path, kind.map_or(pattern, |(kind, _)| (*kind).to_owned())));
    }
    files.sort();
    files
}

/// The broker must be stopped, because a running one has temporary files.
pub fn assert_all_known(data_dir: &Path) {
    let mut unknown = classify(data_dir);
    unknown.retain(|(_, kind)| KINDS.iter().all(|(known, _)| known != kind));
    assert!(unknown.is_empty(), "add a row to KINDS for each of {unknown:?}");
}

/// The bytes that the broker overwrites together. A new slot of the superblock can have the damaged value in the same
/// place, as part of another counter or checksum. Other files are only appended to, or replaced.
fn overwritten_bytes(kind: &str) -> usize {
    if kind == SUPERBLOCK { SUPERBLOCK_SLOT_BYTES } else { 1 }
}

pub struct FlippedBit {
    file: File,
    at: u64,
    intact: u8,
    damaged: u8,
    /// The damaged byte with those that are overwritten together with it.
    block: Vec<u8>,
}

impl fmt::Debug for FlippedBit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {} of {:?} from {:#04x} to {:#04x}", self.at, self.file, self.intact, self.damaged)
    }
}

impl FlippedBit {
    /// Chooses a file, and then one of its bytes that is not zero, which excludes unused space.
    pub fn new(data_dir: &Path, kind: &str, random: u32) -> Result<Self> {
        const ZEROS: [u8; 512] = [0; 512];
        let (mut files, mut candidates) = (classify(data_dir), Vec::new());
        files.sort_by_key(|(path, _)| {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            crc32c::crc32c(name).wrapping_mul(random | 1)
        });
        for (path, _) in files.iter().filter(|(_, found)| found == kind) {
            let bytes = fs::read(path).unwrap_or_default();
            for (number, sector) in
                bytes.chunks(ZEROS.len()).enumerate().filter(|(_, sector)| *sector != ZEROS)
            {
                let used = sector.iter().zip((number * ZEROS.len()) as u64..).filter(|(byte, _)| **byte != 0);
                candidates.extend(used.map(|(byte, at)| (path, at, *byte)));
            }
            if !candidates.is_empty() {
                break;
            }
        }
        ensure!(!candidates.is_empty(), "the workload must write a file of the kind {kind}");
        let (path, at, intact) = candidates[(random / 8) as usize % candidates.len()];
        let (file, damaged) =
            (File::options().read(true).write(true).open(path)?, intact ^ (1 << (random % 8)));
        let mut block = vec![0; overwritten_bytes(kind)];
        let within = at % block.len() as u64;
        file.read_exact_at(&mut block, at - within)?;
        block[within as usize] = damaged;
        file.write_all_at(&[damaged], at)?;
        file.sync_data()?;
        Ok(Self { file, at, intact, damaged, block })
    }

    pub fn is_on_disk(&self) -> bool {
        let mut found = vec![0; self.block.len()];
        self.file.metadata().is_ok_and(|file| file.nlink() > 0)
            && self.file.read_exact_at(&mut found, self.at - self.at % self.block.len() as u64).is_ok()
            && found == self.block
    }

    pub fn undo(&self) -> Result<()> {
        Ok(self.file.write_all_at(&[self.intact], self.at)?)
    }
}

#[test]
fn a_rewritten_slot_is_not_damaged_even_if_it_has_the_same_byte() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let log = directory.path().join("groups/1/log");
    fs::create_dir_all(&log)?;
    fs::write(log.join("superblock"), [1; 2 * SUPERBLOCK_SLOT_BYTES])?;
    let bit = FlippedBit::new(directory.path(), SUPERBLOCK, 8 * 16 + 1)?;
    bit.file.write_all_at(&[2; SUPERBLOCK_SLOT_BYTES], SUPERBLOCK_SLOT_BYTES as u64)?;
    assert!(bit.is_on_disk(), "only the other slot was rewritten");
    bit.file.write_all_at(&[bit.damaged; SUPERBLOCK_SLOT_BYTES], 0)?;
    assert!(!bit.is_on_disk());
    Ok(())
}
