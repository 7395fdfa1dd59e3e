//! The replicated CommitLog: a Raft group whose log is the CommitLog.
//!
//! What a broker sees is [`Group`] (propose, read, watch, hand over) and the [`StateMachine`] it
//! brings. No openraft type leaves this crate, and nothing outside `io` opens a file.

mod commit_log;
pub mod defects;
pub mod epoch;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
pub mod group;
pub mod io;
pub mod machine;
pub mod offline;
mod offload;
mod position;
mod raft;
mod raft_thread;
pub mod replicas;
mod room;
mod rot;
mod segment;
mod snapshot;
pub mod store;
mod superblock;
mod tail_cache;
mod writer;

pub use group::{
    Environment, Group, GroupConfig, GroupStatus, Leadership, Member, ProposeError, Retention, StartOptions,
    Timings,
};
pub use machine::{AnyAnswer, AppliedEntry, ApplyError, EntryId, RecoveredLog, SnapshotReader, StateMachine};
pub use raft::history::markers::{
    BOOTSTRAP_PERMIT, CONTESTED as CONTESTED_MARKER, DIVERGED as DIVERGED_MARKER,
};
pub use raft::server::PeerServer;
pub use raft_thread::RaftThread;
pub use rot::FILE_NAME as REPAIR_MARKER;
