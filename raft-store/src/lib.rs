//! The replicated CommitLog: a Raft group whose log is the CommitLog.
//!
//! What a broker sees is [`Group`] (propose, read, watch, hand over) and the [`StateMachine`] it
//! brings. No openraft type leaves this crate, and nothing outside `io` opens a file.
//!
//! | Modules | Job |
//! |---|---|
//! | `io` | the disk boundary |
//! | `frame`, `segment`, `superblock`, `commit_log` | the format; `commit_log::recovery` tells a torn tail from corruption |
//! | `writer` | the one thread of a group that orders votes, appends, truncations and purges |
//! | `raft_thread` | runs Raft apart from requests (ADR 0022), and writes single entries itself (ADR 0068) |
//! | `raft`, `group` | the adapter for openraft; the public handle |
//! | `offline` | reads and patches a closed log |
//!
//! Invariants:
//! - Frames are written only at the end of the newest segment, except by a repair that restores identical frames
//!   (ADR 0039).
//! - The committed bytes of all replicas are identical at the same physical offset, except for the local fields of the
//!   frame header. An entry starts where the previous one ends, or at the next segment if it does not fit. A follower
//!   computes that offset and checks it against the leader's.
//! - The Raft membership names the random replica id of a directory. A node with a lost or damaged log is removed,
//!   catches up as a learner, and votes again (ADR 0025).
//! - Replicas compare their histories by hash chain, because a restored disk breaks Raft's assumptions. A log with
//!   committed entries that the group lacks is set aside, never truncated (ADR 0042).
//! - Raft's threads read only from memory. A table beside each segment finds an older entry with one read (ADR 0027).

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
pub use raft::control::ControlLinks;
pub use raft::history::markers::{
    BOOTSTRAP_PERMIT, CONTESTED as CONTESTED_MARKER, DIVERGED as DIVERGED_MARKER,
};
pub use raft::server::PeerServer;
pub use raft_thread::RaftThread;
pub use rot::FILE_NAME as REPAIR_MARKER;
