//! Why a broker did not start.

use std::path::PathBuf;

use ledgermq_peers::PeerTlsError;

use crate::config::InvalidValue;

/// One line each, naming what to change.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "groups.name = {configured:?}, but the cluster knows broker group {id} as {listed:?}; a group cannot be renamed"
    )]
    GroupRenamed { id: u32, configured: String, listed: String },
    #[error("configuration: {0}")]
    Config(#[from] InvalidValue),
    #[error("data directory {}: {reason}", path.display())]
    DataDir { path: PathBuf, reason: String },
    #[error("{key} = {address}: {reason}")]
    Port { key: &'static str, address: String, reason: String },
    #[error(
        "{} cannot be read ({reason}); it names the other members of this node's groups. List them in [[nodes]] \
         and groups.members, and delete the file",
        path.display()
    )]
    RostersCopy { path: PathBuf, reason: String },
    #[error("tls: {0}")]
    Tls(String),
    #[error("archive.url = {0}")]
    Archive(#[from] ledgermq_backup::BackupError),
    #[error("tiering.url = {0}")]
    Tiering(String),
    #[error(transparent)]
    PeerTls(#[from] PeerTlsError),
    #[error(transparent)]
    Admission(#[from] ledgermq_listener::AdmissionError),
    #[error("failed to start the Raft threads: {0}")]
    RaftThreads(std::io::Error),
    #[error("group {name}: {reason}")]
    Group { name: String, reason: String },
}
