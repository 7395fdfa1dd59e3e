//! Who leads, when the leader may serve requests, and the read barrier.

use std::sync::atomic::Ordering;

use ledgermq_common::Term;
use ledgermq_edge::request::{CallContext, Leadership, NotExecuted};
use ledgermq_raft_store::group::BarrierError;
use tokio::sync::watch;

use super::Kernel;

impl Kernel {
    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft_leadership.borrow().is_leader_ready
    }

    /// To a new receiver the state of now is news, so a change just before this call is never missed. A loop keeps
    /// one receiver: with a new one in each round it would never wait.
    pub(crate) fn raft_leadership(&self) -> watch::Receiver<ledgermq_raft_store::Leadership> {
        self.raft_leadership.clone()
    }

    /// Returns once this replica may answer as the leader: it leads, and has applied everything
    /// earlier leaders acknowledged. A new leader gets there within one round trip, so waiting is
    /// better than sending the caller away and back.
    pub(crate) async fn leader_ready(&self, context: &CallContext) -> Result<(), NotExecuted> {
        if !self.leads() {
            self.becomes_ready(context).await?;
        }
        if !self.knows_time() {
            Box::pin(self.wait_for_time(context.deadline)).await?;
        }
        Ok(())
    }

    /// Returns once a new, restored or recovered group may serve requests.
    pub(crate) async fn serving(&self, context: &CallContext) -> Result<(), NotExecuted> {
        if self.holds_requests() {
            let reason = format!(
                "it was restored or recovered on node {}, and is waiting until its members have the log; start them",
                self.group().node()
            );
            return Err(NotExecuted::Withheld { reason });
        }
        if self.has_begun() {
            return Ok(());
        }
        let mut begins = self.begins.subscribe();
        tokio::select! {
            begun = begins.wait_for(|begins| !begins) => begun.map(|_| ()).map_err(|_| NotExecuted::Stopping),
            () = tokio::time::sleep_until(context.deadline) => Err(NotExecuted::DeadlinePassed),
        }
    }

    /// While it does, requests wait at the edges as in an election.
    pub(crate) fn hold_requests(&self, holds: bool) {
        self.holds_requests.store(holds, Ordering::Relaxed);
    }

    pub(crate) fn holds_requests(&self) -> bool {
        self.holds_requests.load(Ordering::Relaxed)
    }

    /// Nothing is to be settled before requests are served.
    pub(crate) fn has_begun(&self) -> bool {
        !*self.begins.borrow() || self.state.last_command().is_some()
    }

    pub(crate) fn begin(&self) {
        self.begins.send_replace(false);
    }

    async fn becomes_ready(&self, context: &CallContext) -> Result<(), NotExecuted> {
        let mut leadership = self.raft_leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            if now.leader != Some(self.node) {
                return Err(NotExecuted::NotLeader { leader: now.leader, term: now.term });
            }
            if now.is_leader_ready {
                return Ok(());
            }
            tokio::select! {
                changed = leadership.changed() => changed.map_err(|_| NotExecuted::Stopping)?,
                () = tokio::time::sleep_until(context.deadline) => return Err(NotExecuted::DeadlinePassed),
            }
        }
    }

    /// Leadership did not go while a request waited.
    pub(crate) fn leader_still(&self) -> Result<(), NotExecuted> {
        let now = *self.raft_leadership.borrow();
        if now.leader == Some(self.node) {
            Ok(())
        } else {
            Err(NotExecuted::NotLeader { leader: now.leader, term: now.term })
        }
    }

    pub(crate) fn topics_changed(&self) {
        self.topic_changes.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Changes value when a topic was created or deleted here. All such changes pass the leader,
    /// so its own are all there are while it leads.
    pub(crate) fn topic_changes(&self) -> watch::Receiver<u64> {
        self.topic_changes.subscribe()
    }

    pub(crate) fn term(&self) -> Term {
        self.raft_leadership.borrow().term
    }
}

pub(crate) fn for_edge(leadership: ledgermq_raft_store::Leadership) -> Leadership {
    Leadership { term: leadership.term, leader: leadership.leader }
}

impl Kernel {
    /// Completes when the replica leads or has stopped. A task drops its feature before it waits for this.
    pub(crate) fn until_leading(&self) -> impl Future<Output = ()> + use<> {
        let mut leadership = self.raft_leadership();
        async move { drop(leadership.wait_for(|now| now.is_leader_ready).await) }
    }
}

pub(crate) async fn barrier(kernel: &Kernel) -> Result<(), NotExecuted> {
    kernel.group.read_barrier().await.map_err(|error| match error {
        BarrierError::NotLeader { leader } => NotExecuted::NotLeader { leader, term: kernel.term() },
        BarrierError::Stopped => NotExecuted::Stopping,
    })
}
