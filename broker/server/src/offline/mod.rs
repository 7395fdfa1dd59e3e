//! Commands for the data of a stopped node: `ledgermq export` and `ledgermq recover`.
//!
//! | Module | What |
//! |---|---|
//! | here | [`Source`]: the log directories, opened read-only |
//! | [`messages`] | the messages of a log |
//! | [`backup`] | a backup of a log, for `ledgermq restore` |
//! | [`recover`] | a new group from one replica; the only module that writes to the data directory |
//! | `probe` | asks the other nodes what is left of a group |
//! | `replay` | the state of a group, rebuilt in a temporary directory |
//!
//! Every call blocks on the disk: these are for a process that does nothing else.

pub mod backup;
mod batches;
mod kept;
pub mod messages;
pub(crate) mod probe;
pub mod recover;
mod replay;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledgermq_backup::BackupError;
use ledgermq_common::GroupId;
use ledgermq_raft_store::io::ReadOnlyDisk;
use ledgermq_raft_store::offline::StoppedLog;
use ledgermq_raft_store::store::{Identity, OpenError};
use rustix::fs::{FlockOperation, flock};

use crate::config::{BrokerConfig, GroupEntry};
use crate::node::StartError;

#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Log(#[from] OpenError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Rejected(String),
}

/// Logs that no broker can open until this is dropped.
#[derive(Debug)]
pub struct Source {
    pub logs: Vec<SourceLog>,
    /// On the data directory, for the logs of a node.
    lock: Option<File>,
}

#[derive(Debug)]
pub struct SourceLog {
    /// The name of the broker group; a log directory stores only its id.
    pub name: Option<String>,
    log: StoppedLog,
}

impl Source {
    /// One log directory, which may have been set aside or copied.
    pub fn of_directory(directory: &Path, name: Option<String>) -> Result<Self, OfflineError> {
        Ok(Self { logs: vec![SourceLog { name, log: open_log(directory)? }], lock: None })
    }

    /// The named groups of a stopped node, or all of its groups if `names` is empty.
    pub fn of_node(config: &BrokerConfig, names: &[String]) -> Result<Self, OfflineError> {
        Self::locked(config, names, FlockOperation::NonBlockingLockShared)
    }

    fn locked(config: &BrokerConfig, names: &[String], how: FlockOperation) -> Result<Self, OfflineError> {
        check_hosted(config, names)?;
        let lock = lock_data_dir(&config.storage.data_dir, how)?;
        let mut logs = Vec::new();
        for group in config.hosted_groups().filter(|group| names.is_empty() || names.contains(&group.name)) {
            let directory = log_directory(config, GroupId(group.id));
            let (log, expected) = (open_log(&directory)?, identity(config, group));
            if let Some(found) = log.replica().map(|it| it.identity).filter(|found| *found != expected) {
                let (expected, found) = (Box::new(expected), Box::new(found));
                return Err(OpenError::Foreign { directory, expected, found }.into());
            }
            logs.push(SourceLog { name: Some(group.name.clone()), log });
        }
        Ok(Self { logs, lock: Some(lock) })
    }

    /// An error if `target`, which need not exist, is inside a log directory.
    pub fn check_target(&self, target: &Path) -> Result<(), OfflineError> {
        let absolute = std::path::absolute(target)?;
        let Some(existing) = absolute.ancestors().find_map(|path| path.canonicalize().ok()) else {
            return Ok(());
        };
        for source in &self.logs {
            if existing.starts_with(source.directory().canonicalize()?) {
                return Err(OfflineError::Rejected(format!(
                    "{} is inside the log directory {}; choose a path outside it",
                    target.display(),
                    source.directory().display()
                )));
            }
        }
        Ok(())
    }
}

impl SourceLog {
    pub fn id(&self) -> GroupId {
        self.log.group()
    }

    pub fn directory(&self) -> &Path {
        self.log.directory()
    }

    /// The name, or the id if the name is unknown.
    pub fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| format!("group {}", self.id()))
    }
}

/// Fails unless the configuration is valid, and the node hosts a group and all of the named ones.
pub(crate) fn check_hosted(config: &BrokerConfig, names: &[String]) -> Result<(), OfflineError> {
    config.validate().map_err(StartError::from)?;
    let hosted: Vec<&str> = config.hosted_groups().map(|group| group.name.as_str()).collect();
    if let Some(unknown) = names.iter().find(|name| !hosted.contains(&name.as_str())) {
        return Err(OfflineError::Rejected(format!(
            "--group {unknown}: node {} hosts no such broker group; it hosts [{}]",
            config.node.id,
            hosted.join(", ")
        )));
    }
    if hosted.is_empty() {
        return Err(OfflineError::Rejected(format!("node {} hosts no broker group", config.node.id)));
    }
    Ok(())
}

fn identity(config: &BrokerConfig, group: &GroupEntry) -> Identity {
    Identity { cluster: config.cluster.name.clone(), group: GroupId(group.id), node: config.node_id() }
}

/// As in `process::data_dir`, which cannot be used without claiming the directory.
pub(crate) fn log_directory(config: &BrokerConfig, group: GroupId) -> PathBuf {
    config.storage.data_dir.join("groups").join(group.to_string()).join("log")
}

fn open_log(directory: &Path) -> Result<StoppedLog, OfflineError> {
    StoppedLog::open(Arc::new(ReadOnlyDisk), directory).map_err(|error| match error {
        OpenError::Locked { .. } => OfflineError::Rejected(format!("{error}; stop the broker first")),
        OpenError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            OfflineError::Rejected(format!(
                "{} is not a log directory ({source}); a log is in <storage.data_dir>/groups/<id>/log",
                directory.display()
            ))
        }
        other => other.into(),
    })
}

/// Takes the lock of a broker without creating or writing its file.
fn lock_data_dir(root: &Path, how: FlockOperation) -> Result<File, StartError> {
    let rejected = |reason: String| StartError::DataDir { path: root.to_owned(), reason };
    let file = File::open(root.join("lock")).map_err(|error| {
        rejected(format!("holds no readable data of a broker (its file `lock`: {error})"))
    })?;
    match flock(&file, how) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            Err(rejected("is in use by another process; stop the broker first".to_owned()))
        }
        Err(error) => Err(rejected(format!("cannot be locked: {error}"))),
    }
}
