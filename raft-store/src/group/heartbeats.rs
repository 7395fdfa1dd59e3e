//! The leader's heartbeats: one per interval to each follower, however slow disks and network are.
//!
//! openraft's heartbeats carry the commit index and confirm reads, so they are triggered first. But it has only
//! one in flight per follower, whose response waits for that follower's sync, and it sends none while it writes
//! a vote or the purge pointer. A follower that it cannot serve gets a *keepalive* instead: an append of
//! nothing after nothing, which every release accepts and which only renews the lease.
//!
//! | Keepalives stop when | So that |
//! |---|---|
//! | openraft has been blocked for longer than the disk patience | a leader that cannot even hand over is replaced |
//! | a leadership transfer has not succeeded in time | the followers elect a leader themselves |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::stalled_disk::DiskPatience;
use crate::raft::network::Network;
use crate::raft::predecessor::node_of;
use crate::raft::server::Raft;
use crate::raft::vocabulary::{Node, Vote};
use crate::store::LogStore;

/// A follower that hears its leader samples the silence only once in so many intervals. The sample is compared with
/// eight leases, which are more than sixteen intervals.
const FOLLOWER_SAMPLE_INTERVALS: u32 = 10;

pub(super) struct Heartbeats {
    pub(super) raft: Raft,
    pub(super) network: Network,
    pub(super) store: LogStore,
    pub(super) interval: Duration,
    pub(super) patience: Arc<DiskPatience>,
}

impl Heartbeats {
    /// Runs until Raft stops.
    pub(super) async fn run(self) {
        let (due, blocked_since) = (Notify::new(), Mutex::new(None));
        tokio::select! {
            biased;
            () = self.tick(&due, &blocked_since) => {}
            () = self.trigger(&due, &blocked_since) => {}
        }
    }

    async fn trigger(&self, due: &Notify, blocked_since: &Mutex<Option<Instant>>) {
        loop {
            due.notified().await;
            *blocked_since.lock() = Some(Instant::now());
            if self.raft.trigger().heartbeat().await.is_err()
                || self.raft.with_raft_state(|_| ()).await.is_err()
            {
                return;
            }
            *blocked_since.lock() = None;
        }
    }

    async fn tick(&self, due: &Notify, blocked_since: &Mutex<Option<Instant>>) {
        let mut metrics = self.raft.server_metrics();
        let (controls, served) = (&self.network.links.controls, &self.network.served);
        let mut tick = std::pin::pin!(sleep(Duration::ZERO));
        let mut keepalives = FuturesUnordered::new();
        let mut leading = None;
        loop {
            tokio::select! {
                biased;
                changed = metrics.changed() => {
                    if changed.is_err() {
                        self.network.contact.step_down();
                        return;
                    }
                    let was_leading = std::mem::replace(&mut leading, self.leading()).is_some();
                    if leading.is_some() && !was_leading {
                        *served.last_tick.lock() = None;
                        tick.as_mut().reset(Instant::now());
                    }
                }
                () = &mut tick => {
                    tick.as_mut().reset(controls.next_tick(self.interval));
                    leading = self.leading();
                    self.network.contact.sample();
                    let Some((vote, followers)) = &leading else {
                        if self.network.contact.sampled_silence().is_some_and(|silence| silence < 2 * self.interval) {
                            tick.as_mut().reset(controls.next_tick(FOLLOWER_SAMPLE_INTERVALS * self.interval));
                        }
                        continue;
                    };
                    let unserved: Vec<_> = followers.iter().filter(|(id, _)| !served.contains(**id)).collect();
                    *served.last_tick.lock() = Some(Instant::now());
                    due.notify_one();
                    let blocked_for = blocked_since.lock().map(|since| since.elapsed());
                    let is_stuck = blocked_for.is_some_and(|blocked| blocked > self.patience.of(&self.store));
                    if is_stuck || self.network.contact.has_given_up() {
                        continue;
                    }
                    keepalives.extend(unserved.into_iter().map(|(id, node)| self.network.keepalive(*id, node, *vote)));
                }
                Some(()) = keepalives.next() => {}
            }
        }
    }

    /// This leader's vote and its followers; `None` unless it leads. Keeps the contact up to date.
    fn leading(&self) -> Option<(Vote, BTreeMap<u64, Node>)> {
        let own = *self.raft.node_id();
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let vote = metrics.vote;
        if metrics.state != ServerState::Leader || !vote.committed || vote.leader_id.voted_for != own {
            self.network.contact.step_down();
            return None;
        }
        let membership = metrics.membership_config.membership();
        self.network.contact.lead(vote.leader_id.term, membership.get_joint_config().clone());
        let followers = membership.nodes().filter(|(id, _)| node_of(**id).get() != own);
        Some((vote, followers.map(|(id, node)| (*id, node.clone())).collect()))
    }
}
