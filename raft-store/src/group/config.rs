//! What a process says about a group before it opens it: who the members are, how fast they
//! suspect one another, when state is snapshotted, and the world the group runs in.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupId, NodeId};
use ledgermq_peers::Connect;
use tokio::runtime::Handle;

use crate::io::Disk;
use crate::raft::control::ControlLinks;
use crate::store::{StoreConfig, WriterSpawn};

const RPC_TIMEOUT_MS_MIN: u64 = 5_000;
const SILENT_LEASES_MAX: u64 = 8;

/// A replica of the group and the address of its peer port (`host:port`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub peer_addr: String,
}

/// How fast a group notices that its leader is gone.
///
/// A process that dies closes its sockets, and its followers campaign within `suspicion_delay_ms` of that. A
/// leader that stops without closing anything (a frozen process, a lost host) is replaced when its lease
/// expires, `election_timeout_ms_max` after its last message. None of these times has to cover a sync or a
/// round trip (ADR 0037).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timings {
    pub heartbeat_interval_ms: u64,
    /// A random time in `min..max` separates the attempts of a candidate, and is added to the lease while the
    /// leader's messages have been late.
    pub election_timeout_ms_min: u64,
    pub election_timeout_ms_max: u64,
    /// A follower that has lost its leader waits so long before it campaigns, for the
    /// other followers to notice as well ...
    pub suspicion_delay_ms: u64,
    /// ... and this much longer for every follower whose turn is before its own.
    pub suspicion_step_ms: u64,
    /// A leader whose disk has not answered for so long gives its place away; longer if its syncs are
    /// always slow.
    pub disk_patience_ms: u64,
}

impl Timings {
    /// After so long a call to a peer is abandoned. Failure detection does not wait for it.
    pub(crate) fn rpc_timeout(&self) -> Duration {
        Duration::from_millis(RPC_TIMEOUT_MS_MIN.max(2 * self.election_timeout_ms_max))
    }

    /// A leader counts as gone when it, or its majority, has been silent for so long. A short pause of the
    /// machine must not take a node out of a load balancer.
    pub(crate) fn leader_silence_max(&self) -> Duration {
        Duration::from_millis(SILENT_LEASES_MAX * self.election_timeout_ms_max)
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 100,
            election_timeout_ms_min: 250,
            election_timeout_ms_max: 400,
            suspicion_delay_ms: 5,
            suspicion_step_ms: 25,
            disk_patience_ms: 1_000,
        }
    }
}

/// When the state is snapshotted, how much log stays behind it, and how it is looked after.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    /// A snapshot is taken once this much log was applied since the last one.
    pub snapshot_every_bytes: u64,
    /// Snapshot files kept, at least two. Between the purge pointer and now there may be more of
    /// them; then those that lie closest together are dropped.
    pub snapshots_kept_max: usize,
    /// The purge pointer stays at least this many entries behind the last applied one, so that a
    /// queued apply never meets a purged entry (openraft#2116).
    pub purge_margin_entries: u64,
    /// Disk use follows the retained bytes: snapshots are also taken where segments begin, and the purge margin
    /// keeps at most half a segment.
    pub frees_promptly: bool,
    /// How often the schedule looks.
    pub check_interval_ms: u64,
    /// The whole log is read and verified once in so long; 0: never.
    pub scrub_interval_s: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            snapshot_every_bytes: 1 << 30,
            snapshots_kept_max: 8,
            purge_margin_entries: 10_000,
            frees_promptly: false,
            check_interval_ms: 1_000,
            scrub_interval_s: 0,
        }
    }
}

#[derive(Debug, Clone)]
pub struct GroupConfig {
    /// The name of the cluster; a directory of another cluster is refused.
    pub cluster: String,
    pub group: GroupId,
    /// The name clients see; for logs only here.
    pub name: String,
    /// This replica. Must be one of `members` when the group starts for the first time.
    pub node: NodeId,
    /// The members at the first start. Afterwards the log says who they are, and this list only
    /// says at which address each one is.
    pub members: Vec<Member>,
    pub timings: Timings,
    pub retention: Retention,
    pub store: StoreConfig,
}

/// What a replica needs in order to tell its group from other groups of the same name (ADR 0077).
#[derive(Debug, Clone)]
pub struct StartOptions {
    /// Blank members create a group by themselves. Otherwise the log directory of the one with the lowest id needs
    /// the file [`BOOTSTRAP_PERMIT`](crate::BOOTSTRAP_PERMIT).
    pub auto_bootstrap: bool,
    /// While it has a reason, even `auto_bootstrap` needs that file.
    pub veto: Option<Veto>,
    /// Becomes the time of creation of a new group.
    pub started_at: UnixMillis,
    /// The members that the operator has configured, including those that a roster has removed.
    pub configured: Vec<Member>,
}

/// Returns why blank members must not create the group now. An empty reason means that it is not known yet.
#[derive(Clone)]
pub struct Veto(pub Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl std::fmt::Debug for Veto {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Veto").field(&(self.0)()).finish()
    }
}

impl Default for StartOptions {
    fn default() -> Self {
        Self { auto_bootstrap: true, veto: None, started_at: UnixMillis::default(), configured: Vec::new() }
    }
}

/// The world a group runs in: real in production, simulated in the simulation.
#[derive(Clone)]
pub struct Environment {
    /// Holds the directory `GroupConfig::store` names.
    pub disk: Arc<dyn Disk>,
    pub writer: WriterSpawn,
    /// Dials peer ports.
    pub connect: Arc<dyn Connect>,
    /// Shared by the groups of a process that use the same `connect`.
    pub controls: ControlLinks,
    /// Where those who propose run, if that is not where the group does.
    pub proposers: Option<Handle>,
    /// Seeds the election jitter; give every replica another one.
    pub seed: u64,
}
