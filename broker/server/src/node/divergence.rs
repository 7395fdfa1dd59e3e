//! Prepares the directories of a diverged replica, so that it rejoins with the entries that its group has too
//! (ADR 0090).
//!
//! With a divergent tail, the new log is built in `log/next`, and moved into place after the old one has been set
//! aside. A crash before that repeats the work; a crash between the two renames leaves an empty replica.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledgermq_common::GroupId;
use ledgermq_raft_store::group::SharedPrefix;
use ledgermq_raft_store::io::{Disk as _, ReadOnlyDisk, RealDisk};
use ledgermq_state::KeptStore;

use super::data_dir::{DIVERGED, DataDir};

const NEXT: &str = "next";
/// The subdirectories of a log that belong to the state. Their files are never modified, and the state deletes those
/// that it does not need.
const STATE_DIRECTORIES: [&str; 2] = ["kept", "snapshots/files"];

pub struct Rejoined {
    /// The old log, unless the group has all its entries.
    pub aside: Option<PathBuf>,
    /// The bytes of log that need no replication, or why there are none.
    pub kept_bytes: io::Result<u64>,
}

/// Blocks. `shared` is the result of the comparison with the leader.
pub fn rejoin(
    data_dir: &DataDir,
    group: GroupId,
    shared: io::Result<Option<SharedPrefix>>,
) -> io::Result<Rejoined> {
    let log = data_dir.group_log(group);
    let none = || io::Error::other("the leader has none of the entries after the base snapshot");
    let shared = shared.and_then(|shared| shared.ok_or_else(none));
    let staged = match shared.and_then(|shared| check_kept(&log, &shared).map(|()| shared)) {
        Ok(shared) if !shared.has_tail() => {
            shared.rejoin_in_place()?;
            return Ok(Rejoined { aside: None, kept_bytes: Ok(shared.bytes()) });
        }
        shared => shared.and_then(|shared| stage(&log, &shared).map(|()| shared.bytes())),
    };
    let aside = data_dir.set_aside(group, DIVERGED)?;
    let next = aside.join(NEXT);
    // `log` may be a symbolic link to an empty directory.
    let target = log.canonicalize().unwrap_or(log);
    let kept_bytes = staged.and_then(|bytes| fs::rename(&next, &target).map(|()| bytes));
    remove_tree(&next)?;
    for directory in [&aside, target.parent().unwrap_or(&target)] {
        File::open(directory)?.sync_all()?;
    }
    Ok(Rejoined { aside: Some(aside), kept_bytes })
}

/// Kept files can also be ahead of a log without a tail, if they came with a leader's snapshot.
fn check_kept(log: &Path, shared: &SharedPrefix) -> io::Result<()> {
    let kept = KeptStore::open(Arc::new(ReadOnlyDisk), log)?;
    if let Some(damage) = kept.damage() {
        return Err(damage.into());
    }
    // They may have dropped messages, and lack the messages that those superseded.
    if kept.current().last_entry() > shared.last() {
        return Err(io::Error::other("the kept files reflect entries that the group lacks"));
    }
    Ok(())
}

fn stage(log: &Path, shared: &SharedPrefix) -> io::Result<()> {
    let next = log.join(NEXT);
    remove_tree(&next)?;
    shared.link_into(&next)?;
    STATE_DIRECTORIES.iter().try_for_each(|name| link_tree(&log.join(name), &next.join(name)))
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.try_exists()? {
        return Ok(());
    }
    RealDisk.create_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() { link_tree(&from, &to)? } else { fs::hard_link(from, to)? }
    }
    RealDisk.sync_directory(to)
}

fn remove_tree(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
