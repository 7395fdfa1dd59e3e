//! Heals a replica that cannot produce a complete copy of its group: it has no usable base snapshot, its
//! log lacks retained messages, or a kept file is damaged.
//!
//! | The replica | Action |
//! |---|---|
//! | leads | transfers leadership to the next voter, with exponential backoff in case no replica is complete |
//! | follows, and is still catching up | none: its state does not know yet what is retained |
//! | is a learner, and so is never promoted | is replaced, if the leader is complete |
//! | follows | is replaced, if the leader is complete, two other voters are up, and the disk has room for a second log |
//!
//! Such a replica still serves and votes, so it is never stopped unless the group can replace it.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{NodeId, features};
use ledgermq_proto::admin::{ReadBackupRequest, RejoinReplicaRequest, Replica};
use tokio::time::{Instant, sleep, timeout};

use super::status;
use crate::execution::HostedGroup;
use crate::node::Node;
use crate::node::peers::admin_of;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const STEP_WITHIN: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// Resolves with the reason once the leader has removed this replica so that it can be replaced.
pub async fn needs_replacement(node: &Arc<Node>, hosted: &HostedGroup) -> String {
    let (mut transfers, mut replacements, mut warnings) = <(Backoff, Backoff, Backoff)>::default();
    loop {
        sleep(CHECK_EVERY).await;
        if hosted.group().check_complete().is_ok() {
            node.set_incomplete(hosted.name(), None);
            (transfers, replacements, warnings) = Default::default();
            continue;
        }
        let replicas = status::members(node, hosted.id()).await;
        if !is_caught_up(hosted, &replicas).await {
            continue;
        }
        let Err(reason) = hosted.group().check_complete() else { continue };
        if node.set_incomplete(hosted.name(), Some(reason.to_string())) {
            tracing::error!(group = %hosted.name(), %reason, "this replica cannot be the source of a new replica or of a new backup");
        }
        if hosted.leads() {
            if transfers.is_due() {
                transfer_leadership(node, hosted, &replicas).await;
            }
        } else if !can_be_spared(node, hosted, &replicas) {
            if !has_room_for_second_log(hosted) && warnings.is_due() {
                tracing::warn!(
                    group = %hosted.name(),
                    needed_bytes = second_log_bytes(hosted),
                    room_bytes = hosted.group().status().room_bytes,
                    "the disk has no room for a second log, so this replica cannot repair itself; free space, or \
                     check that the other members are healthy and restart this node with an empty data directory"
                );
            }
        } else if replacements.is_due() {
            match timeout(STEP_WITHIN * 2, leave(node, hosted)).await {
                Ok(Ok(())) => return reason.to_string(),
                Ok(Err(error)) => {
                    tracing::warn!(group = %hosted.name(), error, "failed to start the replacement of this replica")
                }
                Err(_) => {
                    tracing::warn!(group = %hosted.name(), "failed to start the replacement of this replica: the leader timed out")
                }
            }
        }
    }
}

/// Why the leader rejects a request that needs a complete copy, and what the operator can do.
pub(super) fn rejection(node: &Node, reason: &dyn std::fmt::Display) -> String {
    format!(
        "node {} cannot send a complete copy: {reason}. Retry when another replica leads, or when retention has \
         released the log up to a usable snapshot (`ledgermq admin retention` shows what holds it)",
        node.id()
    )
}

fn leader<'r>(hosted: &HostedGroup, replicas: &'r [Replica]) -> Option<&'r Replica> {
    let leader = hosted.group().status().leader?.get();
    replicas.iter().find(|replica| replica.node == leader && replica.reachable && replica.leader == leader)
}

/// Whether this replica has applied all that its leader had when `replicas` were collected.
async fn is_caught_up(hosted: &HostedGroup, replicas: &[Replica]) -> bool {
    if hosted.leads() {
        return true;
    }
    let Some(leader) = leader(hosted, replicas) else { return false };
    sleep(CHECK_EVERY).await;
    hosted.group().status().applied.is_some_and(|applied| applied.get() >= leader.last_index)
}

/// In the cyclic order of node ids, so that leadership reaches a complete replica if there is one.
async fn transfer_leadership(node: &Node, hosted: &HostedGroup, replicas: &[Replica]) {
    let own = node.id().get();
    let mut voters: Vec<u64> =
        replicas.iter().filter(|replica| replica.is_voter && replica.node != own).map(|r| r.node).collect();
    voters.sort_by_key(|voter| (*voter < own, *voter));
    for voter in voters {
        match hosted.transfer_to(NodeId(voter), STEP_WITHIN).await {
            Ok(()) => return,
            Err(error) => {
                tracing::warn!(group = %hosted.name(), voter, %error, "failed to transfer leadership")
            }
        }
    }
}

fn second_log_bytes(hosted: &HostedGroup) -> u64 {
    let status = hosted.group().status();
    // Kept files arrive inside a snapshot, and are then written out.
    status.physical_end.get().saturating_sub(status.physical_start.get())
        + 2 * hosted.state().kept_files().disk_bytes()
}

fn has_room_for_second_log(hosted: &HostedGroup) -> bool {
    hosted.group().status().room_bytes > second_log_bytes(hosted)
}

fn can_be_spared(node: &Node, hosted: &HostedGroup, replicas: &[Replica]) -> bool {
    let own = node.id().get();
    // An older release does not check a copy, so its response to the probe would prove nothing.
    let leader = leader(hosted, replicas).filter(|l| l.knows_feature_level >= features::CHECKED_COPIES.get());
    let Some(leader) = leader.filter(|leader| leader.node != own) else { return false };
    let votes = |replica: &Replica| replica.is_voter && leader.voters.contains(&replica.node);
    let others: Vec<_> = replicas.iter().filter(|replica| replica.node != own).collect();
    !leader.voters.contains(&own)
        || (has_room_for_second_log(hosted) && others.len() >= 2 && others.into_iter().all(votes))
}

/// Has the leader remove this replica, provided that the leader can send a complete copy.
async fn leave(node: &Arc<Node>, hosted: &HostedGroup) -> Result<(), String> {
    let (map, group) = (node.map(), hosted.name().to_string());
    // Staggered, so that of two incomplete followers the second one sees that the first has left.
    let rank = map.nodes_of(hosted.id()).take_while(|member| member.id != node.id().get()).count();
    sleep(Duration::from_millis(500) * u32::try_from(rank).unwrap_or(0)).await;
    let entry = hosted.group().status().leader.and_then(|leader| map.node(leader.get()));
    let entry = entry.ok_or("no leader is known")?;
    let mut leader = admin_of(node, entry.id, &entry.peer).await.ok_or("the leader is unreachable")?;
    let text = |status: tonic::Status| status.message().to_owned();
    // The leader opens the stream of a full backup only if the copy is complete.
    let probe = ReadBackupRequest { group: group.clone(), after: None, only_by_this_node: true };
    match leader.read_backup(probe).await {
        Err(status) if !status.message().contains(super::backup::LACKS_EVICTED) => return Err(text(status)),
        opened => drop(opened),
    }
    if !can_be_spared(node, hosted, &status::members(node, hosted.id()).await) {
        return Err("another replica is down or is being replaced".to_owned());
    }
    let request = RejoinReplicaRequest { group, node: node.id().get(), only_by_this_node: true };
    leader.rejoin_replica(request).await.map(drop).map_err(text)
}

#[derive(Default)]
struct Backoff {
    next: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    /// Counts an attempt if it returns true.
    fn is_due(&mut self) -> bool {
        if self.next.is_some_and(|next| Instant::now() < next) {
            return false;
        }
        self.pause = (self.pause * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.next = Some(Instant::now() + self.pause);
        true
    }
}
