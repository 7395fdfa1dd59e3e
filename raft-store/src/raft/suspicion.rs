//! Notices at once that the leader's process is gone.
//!
//! A follower keeps a call open on a control connection *to* the leader. When the process dies its
//! socket closes, on every follower within the same moment. A follower then
//!
//! 1. dials again, once: a reset connection of a living leader is not its death;
//! 2. if nobody responds as the leader, ends the leader's lease, so that `election` campaigns and grants
//!    votes without waiting for it to expire.
//!
//! Being wrong costs nothing but messages: the other replicas reject the pre-vote, no term changes, and the
//! next heartbeat restores the lease. A leader that stops without closing its sockets is not noticed here;
//! its lease expires.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{NodeId, Term};
use ledgermq_proto::raft as proto;
use tokio::sync::watch;
use tokio::time::timeout;

use super::contact::Contact;
use super::links::Links;
use super::wire::Address;
use crate::group::Leadership;

/// The leader cannot be watched (a version that does not offer it, a group that is still opening);
/// try again after this.
const RETRY: Duration = Duration::from_millis(250);

pub(crate) struct Suspicion {
    pub(crate) contact: Arc<Contact>,
    pub(crate) links: Arc<Links>,
    pub(crate) own: Address,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// For the response to a watch call.
    pub(crate) rpc_timeout: Duration,
}

enum Watched {
    /// The call ended, or nobody took it as the leader.
    Lost,
    /// The call could not be made at all, although nothing says that the leader is gone.
    Unanswered,
}

impl Suspicion {
    /// Runs until the group is dropped.
    pub(crate) async fn run(mut self) {
        let mut logged_in = None;
        loop {
            let Some((leader, term)) = self.leader_to_watch().await else { return };
            let mut leadership = self.leadership.clone();
            tokio::select! {
                biased;
                _ = leadership.wait_for(|now| now.leader != Some(leader) || now.term != term) => {}
                () = self.check(leader, term, &mut logged_in) => {}
            }
            if self.leadership.has_changed().is_err() {
                return;
            }
        }
    }

    async fn check(&self, leader: NodeId, term: Term, logged_in: &mut Option<Term>) {
        // Twice: the connection may have broken without the process.
        if matches!(self.watch(leader).await, Watched::Lost) {
            self.watch(leader).await;
            if logged_in.replace(term) != Some(term) {
                tracing::info!(group = %self.own.group, %leader, %term, "the leader's process is gone; campaigning");
            }
            self.contact.suspect(leader.get(), term.get());
        }
        tokio::time::sleep(RETRY).await;
    }

    /// The leader this replica follows, once there is one. `None` when the group ends.
    async fn leader_to_watch(&mut self) -> Option<(NodeId, Term)> {
        let own = self.own.node;
        let found = self.leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != own)).await;
        let now = found.ok()?;
        Some((now.leader?, now.term))
    }

    /// Watches `leader` for as long as it responds.
    async fn watch(&self, leader: NodeId) -> Watched {
        let Some(links) = self.links.to_configured(leader.get()) else { return Watched::Unanswered };
        let request = proto::WatchRequest { to: Some(Address { node: leader, ..self.own }.into()) };
        let mut events = match timeout(self.rpc_timeout, links.control.client().watch(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            // Refused or reset: nobody is there.
            Ok(Err(_)) => return Watched::Lost,
            Err(_) => return Watched::Unanswered,
        };
        match timeout(self.rpc_timeout, events.message()).await {
            Ok(Ok(Some(event))) if event.leads => {}
            // It came back, and does not lead any more.
            Ok(_) => return Watched::Lost,
            Err(_) => return Watched::Unanswered,
        }
        let _ = events.message().await;
        Watched::Lost
    }
}
