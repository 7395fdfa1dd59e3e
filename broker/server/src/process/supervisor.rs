//! The life of one replica in a broker process: open, serve, close for a repair, open again.
//!
//! Every hosted group has its own supervisor task, and nothing else in the process waits for it. While a
//! group is closed the node treats it as one that it does not host, and forwards its requests to the leader.
//!
//! | Event | Action |
//! |---|---|
//! | the replica does not open | the error is logged and shown by `/readyz`; retried every [`OPEN_RETRY`] |
//! | a fault, and the log is marked for repair | the group is closed and opened again, which repairs it ([`repair`](crate::node::repair)) |
//! | a file of the derived state is damaged | likewise; opening rebuilds the state, or else repairs the replica |
//! | the replica is incomplete, and the group can replace it | likewise; the intact log is opened again if no leader confirms the replacement |
//! | the old replica is still in use after [`CLOSE_WITHIN`] | the process exits: a late write could reach the new directory |
//! | any other fault (write, sync, apply) | the process exits: after a failed sync the page cache cannot be trusted |
//!
//! An embedded broker does not own its process, so it leaves the replica closed instead of exiting ([`OnFault`]).

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use ledgermq_common::GroupName;
use ledgermq_edge::Edge;
use ledgermq_raft_store::PeerServer;
use ledgermq_raft_store::io::{Disk, RealDisk};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{announce, restore};
use crate::admin;
use crate::config::GroupEntry;
use crate::execution::background::{Host, ProcessWork};
use crate::execution::{Executor, FirstAdministrator, HostedGroup};
use crate::node::closed_groups::Closed;
use crate::node::groups::{self, Shared};
use crate::node::{Node, repair};

/// `EX_SOFTWARE`: told apart from a refused configuration (1) and from a signal.
pub const FAULT_EXIT_STATUS: i32 = 70;

const OPEN_RETRY: Duration = Duration::from_secs(5);
const CLOSE_WITHIN: Duration = Duration::from_secs(30);
const RELEASE_POLL: Duration = Duration::from_millis(10);

/// The response to a fault that no repair can undo.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFault {
    ExitProcess,
    CloseReplica,
}

pub struct Supervisor {
    pub entry: GroupEntry,
    pub name: GroupName,
    pub shared: Arc<Shared>,
    pub node: Arc<Node>,
    pub executor: Arc<Executor>,
    pub edge: Edge,
    pub peers: PeerServer,
    pub leaving: watch::Receiver<bool>,
    pub on_fault: OnFault,
    /// Set for the group that stores the users.
    pub first_administrator: Option<FirstAdministrator>,
}

impl Supervisor {
    /// Runs until it is aborted, or the node stops while the group is closed.
    pub async fn run(mut self) {
        let mut is_incomplete = false;
        loop {
            let (hosted, disk) = tokio::select! {
                biased;
                () = turned_true(self.leaving.clone()) => return,
                opened = self.open(is_incomplete) => opened,
            };
            let tasks = self.serve(&hosted);
            let fault;
            (fault, is_incomplete) = tokio::select! {
                biased;
                damage = hosted.state().damaged() => (damage.to_owned(), false),
                fault = hosted.group().fault() => (fault.to_string(), false),
                reason = admin::needs_replacement(&self.node, &hosted) => (reason, true),
            };
            if hosted.state().damage().is_some() {
                self.shared.metrics.derived_state_damaged();
            } else if !is_incomplete && !repair::is_marked(&self.shared.data_dir, hosted.id()) {
                self.fail(&fault);
                return self.close(hosted, disk, tasks).await;
            }
            tracing::error!(group = %self.name, %fault, "closing this replica to repair it");
            self.shared.closed.set(&self.name, Closed::Waiting(format!("closing for a repair: {fault}")));
            if timeout(CLOSE_WITHIN, self.close(hosted, disk, tasks)).await.is_err() {
                return self.fail(&fault);
            }
        }
    }

    /// Returns the group, and the disk handle that its log and snapshots share.
    async fn open(&self, mut is_incomplete: bool) -> (Arc<HostedGroup>, Arc<dyn Disk>) {
        loop {
            let disk: Arc<dyn Disk> = Arc::new(RealDisk);
            let error = match groups::open(
                &self.entry,
                &self.name,
                &self.shared,
                &disk,
                std::mem::take(&mut is_incomplete),
            )
            .await
            {
                Ok(hosted) => return (hosted, disk),
                Err(error) => error,
            };
            if self.shared.closed.set(&self.name, Closed::Failed(error.clone())) {
                tracing::error!(group = %self.name, %error, "failed to open this replica");
            }
            sleep(OPEN_RETRY).await;
        }
    }

    /// Makes the group reachable and starts its background tasks.
    fn serve(&mut self, hosted: &Arc<HostedGroup>) -> JoinSet<()> {
        let Shared { data_dir, maps, peer_tls, closed, .. } = &*self.shared;
        let (config, weak) = (maps.config(), || Arc::downgrade(hosted));
        // Before the first request can reach the group.
        let restore_hold = restore::hold_until_replicated(data_dir, hosted, maps);
        maps.note_replica(hosted.id(), hosted.group().identity());
        // Before the first pass of retention.
        hosted.hold_log_from(self.shared.archive.is_some().then(Default::default));
        self.peers.add(hosted.group());
        self.executor.add(Arc::clone(hosted));
        closed.opened(&self.name);
        let initial_level = admin::begin_at_newest_level(weak(), Arc::downgrade(&self.node));
        let archiver = admin::keep_archive(Arc::clone(&self.node), Arc::clone(hosted), self.edge.clone());
        let route_registration = announce::announce(
            weak(),
            Arc::clone(maps),
            config.topics.clone(),
            config.nameservers.clone(),
            peer_tls.clone(),
            Arc::clone(self.edge.guard()),
            self.leaving.clone(),
        );
        let host = Host {
            edge: self.edge.clone(),
            cut_interval: Duration::from_millis(config.cluster.cut_interval_ms.into()),
            first_administrator: self.first_administrator.take(),
            process: ProcessWork {
                restore_hold: restore_hold.map(|work| work.boxed()),
                initial_level: Some(initial_level.boxed()),
                archiver: Some(archiver.boxed()),
                route_registration: Some(route_registration.boxed()),
            },
        };
        host.start(hosted, |_| true)
    }

    /// Returns when nothing in this process can write to the directories of the replica any more.
    async fn close(&self, hosted: Arc<HostedGroup>, disk: Arc<dyn Disk>, mut tasks: JoinSet<()>) {
        self.executor.remove(&self.name);
        self.node.set_incomplete(&self.name, None);
        self.peers.remove(hosted.id());
        tasks.shutdown().await;
        hosted.group().shutdown().await;
        let state = Arc::downgrade(hosted.state());
        // The state is derived, so the outcome of its last checkpoint does not matter.
        drop(tokio::task::spawn_blocking(move || hosted.state().close()).await);
        while state.strong_count() > 0 || Arc::strong_count(&disk) > 1 {
            sleep(RELEASE_POLL).await;
        }
    }

    /// Returns only in an embedded broker.
    fn fail(&self, fault: &str) {
        if self.on_fault == OnFault::CloseReplica {
            tracing::error!(group = %self.name, %fault, "closing this replica until the broker is restarted");
            self.shared.closed.set(&self.name, Closed::Failed(fault.to_owned()));
            return;
        }
        tracing::error!(group = %self.name, %fault, "exiting the process");
        // The log may go nowhere; whoever started the process still sees why it ended.
        eprintln!("ledgermq: group {}: {fault}", self.name);
        std::process::exit(FAULT_EXIT_STATUS);
    }
}

/// Resolves when the step is reached, or its sender is gone.
pub(super) async fn turned_true(mut step: watch::Receiver<bool>) {
    let _ = step.wait_for(|reached| *reached).await;
}
