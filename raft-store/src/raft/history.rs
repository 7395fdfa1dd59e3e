//! Guards a replica against disks that went back in time, its own or those of its peers (ADR 0042).
//!
//! Raft assumes that a disk never forgets. A VM or file-system snapshot breaks that assumption, so every
//! request of a peer passes these checks before openraft sees it:
//!
//! | Found | Result |
//! |---|---|
//! | the replica has started and has not asked its peers yet | the request waits |
//! | a candidate, this replica included, lacks an entry that is known to be committed | it gets no vote |
//! | the leader names an entry that this replica acknowledged and no longer has | the log was rolled back: the replica catches up, and votes as if it still had the entry |
//! | the leader lacks a committed entry of this log, or has other contents under the same id | a conflict: the leader is rejected and nothing is truncated; `group::lineage` decides which log stays |
//!
//! None of them changes the outcome of a request while all disks keep what they synced.

pub(crate) mod compare;
pub(crate) mod identity;
pub(crate) mod markers;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::NodeId;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use self::compare::{Claim, Prefix};
use self::identity::OwnIdentity;
use self::markers::{BOOTSTRAP_PERMIT, CONTESTED, DIVERGED, Markers};
use super::state_machine::ApplyProgress;
use super::vocabulary::{Consensus, Vote, entry_id};
use crate::defects::{self, Defect};
use crate::machine::EntryId;
use crate::offload::Offload;
use crate::store::LogStore;

/// A conflict expires this long after the leader's last request, so that a leader which was merely stale
/// can be elected again.
const CONFLICT_EXPIRY: Duration = Duration::from_secs(5);

/// A leader whose log contradicts the local one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conflict {
    pub(crate) leader: NodeId,
    term: u64,
    /// The part of the local log that the leader lacks.
    pub(crate) prefix: Prefix,
    seen_at: Instant,
}

#[derive(Default)]
struct Known {
    /// The greatest entry that a peer reported as committed, until the local log has caught up with a leader.
    committed_elsewhere: Option<EntryId>,
    /// An entry that this replica acknowledged and no longer has.
    lost: Option<EntryId>,
    conflict: Option<Conflict>,
    /// Why the peers do not admit this replica.
    rejection: Option<String>,
    /// Names the members that belong to another group.
    foreign_members: Option<String>,
    /// No peer contradicts a log whose only voter is this replica.
    may_lead_alone: bool,
    is_stopped: bool,
    rollbacks: u64,
}

pub(crate) struct History {
    pub(crate) identity: OwnIdentity,
    store: LogStore,
    progress: Arc<ApplyProgress>,
    markers: Markers,
    offload: Offload,
    /// False until the first round of questions to the peers has ended, and again once the log has diverged.
    takes_part: watch::Sender<bool>,
    known: Mutex<Known>,
}

impl History {
    pub(crate) async fn open(
        store: LogStore,
        progress: Arc<ApplyProgress>,
        markers: Markers,
        offload: Offload,
    ) -> io::Result<Self> {
        let files = markers.clone();
        let lost = offload.run(move || files.rolled_back()).await?;
        let takes_part = watch::Sender::new(store.is_blank());
        let known = Mutex::new(Known { lost, ..Known::default() });
        let identity = OwnIdentity::open(store.clone(), markers.clone(), offload).await?;
        Ok(Self { identity, store, progress, markers, offload, takes_part, known })
    }

    pub(crate) fn set_takes_part(&self, takes_part: bool) {
        let known = self.known.lock();
        let takes_part = takes_part && !known.is_stopped;
        self.takes_part.send_if_modified(|now| std::mem::replace(now, takes_part) != takes_part);
    }

    pub(crate) fn takes_part(&self) -> bool {
        *self.takes_part.borrow()
    }

    pub(crate) async fn wait_until_taking_part(&self) {
        if !self.takes_part() {
            // The sender is a field of `self`, so the channel cannot close.
            drop(self.takes_part.subscribe().wait_for(|takes_part| *takes_part).await);
        }
    }

    pub(crate) fn set_may_lead_alone(&self, may_lead_alone: bool) {
        self.known.lock().may_lead_alone = may_lead_alone;
    }

    /// A sole voter asks nobody for a vote, so its own candidacy is checked here.
    pub(crate) fn may_lead_alone(&self) -> bool {
        // The check would hide the injected bug from the simulation's oracle.
        if defects::is_active(Defect::PredecessorForgotten) {
            return true;
        }
        let is_confirmed = self.known.lock().may_lead_alone;
        is_confirmed
            && self.takes_part()
            && self.conflict().is_none()
            && self.check_vote(self.store.identity().node, self.store.last_id()).is_ok()
    }

    pub(crate) async fn has_bootstrap_permit(&self) -> bool {
        let markers = self.markers.clone();
        let found = self.offload.run(move || markers.has_bootstrap_permit()).await;
        found
            .inspect_err(|error| tracing::warn!(%error, "failed to look for the bootstrap permit"))
            .unwrap_or(false)
    }

    pub(crate) async fn remove_bootstrap_permit(&self) {
        let markers = self.markers.clone();
        if self.has_bootstrap_permit().await
            && let Err(error) = self.offload.run(move || markers.remove(BOOTSTRAP_PERMIT)).await
        {
            tracing::warn!(%error, "failed to remove the bootstrap permit");
        }
    }

    /// Checks a vote or pre-vote for `candidate`, whose log ends with `last`.
    pub(crate) fn check_vote(&self, candidate: NodeId, last: Option<EntryId>) -> Result<(), Status> {
        if self.conflict().is_some_and(|conflict| conflict.leader == candidate) {
            return Err(Status::failed_precondition(format!(
                "the log of node {candidate} has a different history"
            )));
        }
        let known = self.known.lock();
        match known.committed_elsewhere.max(known.lost) {
            Some(needed) if last < Some(needed) && !defects::is_active(Defect::LaggingNodeElected) => {
                let index = needed.index;
                Err(Status::failed_precondition(format!("node {candidate} lacks entry {index}")))
            }
            _ => Ok(()),
        }
    }

    /// Checks a heartbeat, or the first request of an append stream. `acknowledged` is an entry that this
    /// replica has acknowledged to the sender.
    pub(crate) async fn check_leader(
        &self,
        vote: &Vote,
        acknowledged: Option<EntryId>,
    ) -> Result<(), Status> {
        self.wait_until_taking_part().await;
        // Read before the vote: a later leader may truncate what an earlier one was told.
        let held = self.store.last_id().max(self.newest_snapshot());
        if self.is_stale(vote) {
            return Ok(());
        }
        let lost = {
            let mut known = self.known.lock();
            if let Some(conflict) = &mut known.conflict
                && (conflict.term, conflict.leader.get()) == (vote.leader_id.term, vote.leader_id.voted_for)
            {
                conflict.seen_at = Instant::now();
                return Err(rejection_of(conflict));
            }
            let Some(lost) = acknowledged.filter(|id| held.max(known.lost) < Some(*id)) else {
                return Ok(());
            };
            known.rollbacks += u64::from(known.lost.replace(lost).is_none());
            lost
        };
        tracing::warn!(
            group = %self.store.identity().group,
            acknowledged = %lost.index,
            last = held.map(|id| id.index.get()),
            "the log was rolled back: this replica acknowledged entries that it no longer has, as after a VM or \
             file-system snapshot is restored. It is catching up from the leader"
        );
        let markers = self.markers.clone();
        if let Err(error) = self.offload.run(move || markers.mark_rolled_back(lost)).await {
            tracing::warn!(%error, "failed to persist the rollback marker");
        }
        Ok(())
    }

    /// Checks that `request` replaces nothing which must be kept. Reads the log only where the request overlaps
    /// it or carries a chain.
    pub(crate) async fn check_append(
        &self,
        request: &AppendEntriesRequest<Consensus>,
        previous_chain: Option<u64>,
    ) -> Result<(), Status> {
        let (previous, last) = (request.prev_log_id.as_ref().map(entry_id), self.store.last_id());
        let overlaps = previous != last && previous.map(|id| id.index) <= last.map(|id| id.index);
        // The check would hide the injected bug from the simulation's oracle.
        if (!overlaps && previous_chain.is_none()) || defects::is_active(Defect::LaggingNodeElected) {
            return Ok(());
        }
        self.check_claim(&request.vote, Claim { previous, previous_chain, entries: request.entries.clone() })
            .await
    }

    /// Checks that a snapshot of the leader's log up to `prefix` replaces nothing which must be kept.
    pub(crate) async fn check_snapshot(&self, vote: &Vote, prefix: Prefix) -> Result<(), Status> {
        let claim =
            Claim { previous: Some(prefix.id), previous_chain: Some(prefix.chain), entries: Vec::new() };
        self.check_claim(vote, claim).await
    }

    async fn check_claim(&self, vote: &Vote, claim: Claim) -> Result<(), Status> {
        let applied = self.progress.applied();
        let found = self.store.beside(move |store| compare::find_conflict(store, applied, &claim)).await;
        let found = found.map_err(|error| Status::unavailable(format!("failed to read the log: {error}")))?;
        // openraft rejects a stale leader, and tells it the current term.
        let Some(prefix) = found.filter(|_| !self.is_stale(vote)) else { return Ok(()) };
        let (leader, term) = (NodeId(vote.leader_id.voted_for), vote.leader_id.term);
        tracing::warn!(
            group = %self.store.identity().group, %leader, term, entry = %prefix.id.index,
            "rejecting a leader whose log lacks entries of this replica that must not be truncated"
        );
        let conflict = Conflict { leader, term, prefix, seen_at: Instant::now() };
        let mut known = self.known.lock();
        known.conflict = Some(conflict);
        // It may be an entry of the other history, which no candidate of this one has.
        known.committed_elsewhere = None;
        Err(rejection_of(&conflict))
    }

    /// Records what a peer knows to be committed.
    pub(crate) fn peer_committed(&self, peer: NodeId, committed: Option<EntryId>) {
        if self.conflict().is_none_or(|conflict| conflict.leader != peer) {
            let mut known = self.known.lock();
            known.committed_elsewhere = known.committed_elsewhere.max(committed);
        }
    }

    /// Records an accepted heartbeat, which confirmed the local log up to `matched`.
    pub(crate) fn followed(&self, vote: &Vote, committed: Option<EntryId>, matched: Option<EntryId>) {
        let has_quorum = committed.is_some_and(|id| id.term.get() == vote.leader_id.term);
        let mut known = self.known.lock();
        known.committed_elsewhere = known.committed_elsewhere.max(committed);
        if has_quorum && matched >= committed {
            (known.committed_elsewhere, known.conflict) = (None, None);
        }
    }

    /// Ends a rollback once the log has the lost entries again.
    pub(crate) async fn note_progress(&self) {
        let durable = self.store.flushed_upto();
        if self.known.lock().lost.take_if(|lost| Some(*lost) <= durable).is_none() {
            return;
        }
        tracing::info!(group = %self.store.identity().group, "the rolled-back log has caught up");
        let markers = self.markers.clone();
        if let Err(error) = self.offload.run(move || markers.clear_rolled_back()).await {
            tracing::warn!(%error, "failed to remove the rollback marker");
        }
    }

    pub(crate) fn conflict(&self) -> Option<Conflict> {
        self.known.lock().conflict.filter(|conflict| conflict.seen_at.elapsed() < CONFLICT_EXPIRY)
    }

    /// Returns the prefix of the local log that every leader of the group must have.
    pub(crate) async fn required_prefix(&self) -> io::Result<Option<Prefix>> {
        if let Some(conflict) = self.conflict() {
            return Ok(Some(conflict.prefix));
        }
        let applied = self.progress.applied();
        self.store.beside(move |store| compare::committed(store, applied)).await
    }

    /// Stops the replica for good: its owner rejoins as another replica.
    pub(crate) async fn stop_diverged(&self, reason: String) {
        self.stop(DIVERGED, reason).await;
    }

    /// Stops the replica until the operator has decided which history is right.
    pub(crate) async fn stop_contested(&self, reason: String) {
        self.stop(CONTESTED, reason).await;
    }

    async fn stop(&self, marker: &'static str, reason: String) {
        if std::mem::replace(&mut self.known.lock().is_stopped, true) {
            return;
        }
        self.set_takes_part(false);
        let (markers, store) = (self.markers.clone(), self.store.clone());
        // One job, so that it completes even if the peer's call that led here is cancelled.
        let stopped = self.offload.run(move || {
            let written = markers.write(marker, &reason);
            store.poison("history check", reason);
            written
        });
        if let Err(error) = stopped.await {
            // The next start finds the conflict again.
            tracing::error!(%error, marker, "failed to persist a marker");
        }
    }

    pub(crate) fn set_foreign_members(&self, report: Option<String>) {
        self.known.lock().foreign_members = report;
    }

    pub(crate) fn foreign_members(&self) -> Option<String> {
        self.known.lock().foreign_members.clone()
    }

    pub(crate) fn set_rejection(&self, rejection: Option<String>) {
        self.known.lock().rejection = rejection;
    }

    /// Returns why this replica cannot be relied on at present.
    pub(crate) fn problem(&self) -> Option<String> {
        if let Some(Conflict { leader, prefix, .. }) = self.conflict() {
            return Some(format!("leader {leader} lacks entry {} of this replica's log", prefix.id.index));
        }
        let known = self.known.lock();
        let lost = known
            .lost
            .map(|lost| format!("the log was rolled back and is catching up to entry {}", lost.index));
        lost.or_else(|| known.rejection.clone())
    }

    /// Rollbacks detected since the group was opened.
    pub(crate) fn rollbacks(&self) -> u64 {
        self.known.lock().rollbacks
    }

    /// A snapshot is acknowledged before the log is reset to it.
    fn newest_snapshot(&self) -> Option<EntryId> {
        *self.progress.snapshot.borrow()
    }

    fn is_stale(&self, vote: &Vote) -> bool {
        self.store.read_vote().is_some_and(|own| vote.leader_id.term < own.term)
    }
}

fn rejection_of(conflict: &Conflict) -> Status {
    let index = conflict.prefix.id.index;
    Status::failed_precondition(format!(
        "the history of this replica differs from the leader's up to entry {index}"
    ))
}
