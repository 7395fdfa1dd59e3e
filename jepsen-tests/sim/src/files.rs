//! The files of a node's state: those it reads, and those its snapshots name.
//!
//! The state reads them through mappings, so they are real files, in a directory of their own, and the
//! simulated disk has no part of them. What happens to them:
//!
//! | Fault | Files of the state | Files that snapshots name |
//! |---|---|---|
//! | the process ends | stay | stay |
//! | the power goes | stay, or are all lost: the state is made again | stay: they are synced before a snapshot names them |
//! | the disk is lost | lost | lost |
//! | files rot | lost | one of the newest snapshot is missing, or has a wrong byte |
//!
//! Each time the state is told which snapshots are kept, every one of them has to be complete. Those that were
//! spoiled have to be gone once the state is made again.

use std::fs;
use std::io::{self, Cursor, Read as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledgermq_common::LogIndex;
use ledgermq_raft_store::{SnapshotReader, StateMachine};
use parking_lot::Mutex;
use tempfile::TempDir;

pub struct StateFiles {
    place: TempDir,
    lost: AtomicU64,
    /// Until the state is made again.
    pub are_spoiled: AtomicBool,
    /// The snapshots that failed to restore because of a spoiled file. The replica keeps them.
    pub set_aside: Mutex<Vec<LogIndex>>,
}

impl StateFiles {
    pub fn new() -> Self {
        let place = TempDir::with_prefix("ledgermq-sim-").expect("a directory for temporary files");
        Self {
            place,
            lost: AtomicU64::new(0),
            are_spoiled: AtomicBool::new(false),
            set_aside: Mutex::default(),
        }
    }

    pub fn of_state(&self) -> PathBuf {
        self.place.path().join("state")
    }

    pub fn of_snapshots(&self) -> PathBuf {
        self.place.path().join("snapshots")
    }

    pub fn lose_all(&self) {
        self.lose(&self.of_state());
        self.lose(&self.of_snapshots());
        self.set_aside.lock().clear();
        self.are_spoiled.store(false, Ordering::SeqCst);
    }

    pub fn lose_state(&self) {
        self.lose(&self.of_state());
    }

    /// Spoils a file that the newest snapshot names, where there is one, and loses what the state had.
    pub fn rot(&self, is_missing: bool) {
        self.lose_state();
        let newest = sorted(&self.of_snapshots().join("files")).pop();
        let Some(file) = newest.and_then(|newest| sorted(&newest).pop()) else { return };
        self.are_spoiled.store(true, Ordering::SeqCst);
        if is_missing {
            fs::remove_file(file).expect("a file of ours");
            return;
        }
        let mut bytes = fs::read(&file).expect("a file of ours");
        let middle = bytes.len() / 2;
        bytes.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 1);
        // In place: it is the same file under all its names.
        fs::write(file, bytes).expect("a file of ours");
    }

    /// Whoever still writes there does so in a place where nobody looks.
    fn lose(&self, directory: &Path) {
        let aside = format!("lost-{}", self.lost.fetch_add(1, Ordering::SeqCst));
        if directory.exists() {
            fs::rename(directory, self.place.path().join(aside)).expect("a directory of ours");
        }
    }
}

fn sorted(directory: &Path) -> Vec<PathBuf> {
    let items = fs::read_dir(directory).into_iter().flatten();
    let mut paths: Vec<PathBuf> = items.map(|item| item.expect("a file of ours").path()).collect();
    paths.sort();
    paths
}

/// A kept snapshot, to be read more than once.
pub struct Kept {
    pub index: LogIndex,
    body: Vec<u8>,
    /// What the simulated disk says behind the body.
    fails: Option<io::ErrorKind>,
}

impl Kept {
    pub fn read((index, mut snapshot): (LogIndex, SnapshotReader)) -> Self {
        let mut body = Vec::new();
        let fails = snapshot.read_to_end(&mut body).err().map(|error| error.kind());
        Self { index, body, fails }
    }

    pub fn again(&self) -> (LogIndex, SnapshotReader) {
        (self.index, Box::new(Cursor::new(self.body.clone()).chain(End(self.fails))))
    }

    /// Makes of it what another replica is sent, which takes every file it names.
    pub fn check(&self, machine: &dyn StateMachine) -> io::Result<()> {
        if self.fails.is_some() {
            return Ok(());
        }
        let made = machine.snapshot_for_peer(self.again().1, self.body.len() as u64)?;
        if let Some((mut whole, _)) = made {
            io::copy(&mut whole, &mut io::sink())?;
        }
        Ok(())
    }
}

struct End(Option<io::ErrorKind>);

impl io::Read for End {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.map_or(Ok(0), |kind| Err(kind.into()))
    }
}
