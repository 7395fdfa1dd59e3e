//! An operator adds a node to a group or removes one: the plan, the change, and how far it is.
//!
//! What is safe for the group is judged by [`roster`]. Here the leader asks the nodes themselves:
//!
//! | The node to be added | Answer |
//! |---|---|
//! | does not answer, is another node, or of another cluster or an older release | FAILED_PRECONDITION |
//! | has not opened its replica of the group | likewise |
//! | has a log already: it may be another history under the same name | likewise |
//! | has segments of another size, in which entries would lie elsewhere | likewise |
//! | names no nameserver where the leader does: routes would expire once it leads | likewise |
//! | would leave this leader able to bootstrap the group again | likewise |
//! | has the id of a node that is known at another address | likewise |
//! | would not get every retained message from this leader | likewise |
//!
//! A leader that is to be removed hands over first, and its heir is asked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::{Error, Result};
use ledgermq_common::NodeId;
use ledgermq_common::names::excerpt;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::change_members_request::Change as Asked;
use ledgermq_proto::admin::members_plan::Stage;
use ledgermq_proto::admin::{ChangeMembersRequest, MembersPlan, NodeAddresses, NodeStatusResponse};
use ledgermq_state::RosterNode;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::at_leader::{AtLeader, confirm_leadership, not_done};
use super::{incomplete, rosters, status};
use crate::execution::HostedGroup;
use crate::execution::roster::{self, Change, Members};
use crate::node::{MapKeeper, Node};

const OPEN_WITHIN: Duration = Duration::from_secs(5);
const OPEN_POLL: Duration = Duration::from_millis(50);

impl AtLeader for ChangeMembersRequest {
    type Response = MembersPlan;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, None)
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(&self, node: &Arc<Node>, group: &HostedGroup, within: Duration) -> Result<MembersPlan> {
        let asked = self
            .change
            .as_ref()
            .ok_or_else(|| Error::invalid_argument("change is missing; specify add_at or remove"))?;
        let refused = |why: String| {
            Error::failed_precondition(format!("cannot change the members of {}: {why}", self.group))
        };
        confirm_leadership(group).await?;
        let members = members_of(node, group).await;
        let mut plan = standing(group, &members, self.node, matches!(asked, Asked::AddAt(_)));
        if matches!(asked, Asked::AddAt(_))
            && plan.stage() != Stage::Done
            && let Err(reason) = group.group().check_complete()
        {
            let why = incomplete::rejection(node, &reason);
            if plan.stage() == Stage::Possible {
                return Err(refused(why));
            }
            // Otherwise another voter is about to take over.
            if plan.voters.len() == 1 {
                return Err(Error::failed_precondition(format!("node {} stays a learner: {why}", self.node)));
            }
        }
        if plan.stage() != Stage::Possible {
            return Ok(plan);
        }
        let change = match asked {
            Asked::Remove(_) => Change::Remove(self.node),
            Asked::AddAt(peer) => match newcomer(node, group, self.node, peer).await.map_err(refused)? {
                Some(newcomer) => Change::Add(newcomer),
                None => return Ok(MembersPlan { stage: Stage::NotCarried.into(), ..plan }),
            },
        };
        if node.map().group(group.id()).is_some_and(|group| group.standby) {
            return Err(refused(
                "it is a standby group; run `ledgermq admin cluster add-group` first".to_owned(),
            ));
        }
        roster::check_level(group).map_err(not_done)?;
        let after = members.after(change).map_err(refused)?;
        plan.voters_after = after.nodes.iter().map(|node| node.id).collect();
        let is_growing = matches!(asked, Asked::AddAt(_));
        if is_growing {
            let record = if self.only_plan { MapKeeper::check_copy } else { MapKeeper::save_copy };
            rosters::prevent_second_bootstrap(node, group.id(), &plan.voters_after, record)
                .await
                .map_err(refused)?;
        }
        if self.only_plan {
            return Ok(plan);
        }
        if !plan.voters_after.contains(&node.id().get()) {
            return Err(hand_over(group, &members, within).await);
        }
        roster::set(group, after).await.map_err(not_done)?;
        rosters::take_from_state(node, group);
        if is_growing {
            // The copy now names the new member. The next addition depends on that.
            let recorded =
                rosters::prevent_second_bootstrap(node, group.id(), &plan.voters_after, MapKeeper::save_copy)
                    .await;
            recorded
                .map_err(|why| Error::internal(format!("node {} is being added, but {why}", self.node)))?;
        }
        rosters::exchange(node).await;
        Ok(MembersPlan { stage: Stage::UnderWay.into(), ..plan })
    }

    async fn there(mut leader: AdminClient<Channel>, request: Request<Self>) -> Result<MembersPlan, Status> {
        leader.change_members(request).await.map(tonic::Response::into_inner)
    }
}

async fn members_of(node: &Arc<Node>, group: &HostedGroup) -> Members {
    let version = group.state().roster().map_or(0, |roster| roster.version);
    rosters::take_from_state(node, group);
    // By the map, so that an address which the configuration has changed gets into the next roster.
    let roster = roster::of_nodes(version, node.map().nodes_of(group.id()));
    let replicas = status::members(node, group.id()).await;
    let silent = replicas.iter().filter(|replica| !replica.reachable).map(|replica| replica.node).collect();
    let voters: BTreeSet<u64> = group.group().status().voters.iter().map(|voter| voter.get()).collect();
    Members { roster, voters, silent }
}

/// How far the group is with having the node, or being without it.
fn standing(group: &HostedGroup, members: &Members, node: u64, is_wanted: bool) -> MembersPlan {
    let status = group.group().status();
    let is_settled = !status.is_changing_voters && status.applied >= status.members_at;
    let is_reached = if is_wanted {
        status.voters.contains(&NodeId(node))
    } else {
        !status.members.contains(&NodeId(node))
    };
    // Without a roster in the log no leader takes anybody out.
    let is_begun =
        members.listed().contains(&node) == is_wanted && (is_reached || members.roster.version > 0);
    let stage = match (is_begun, is_reached && is_settled) {
        (false, _) => Stage::Possible,
        (true, false) => Stage::UnderWay,
        (true, true) => Stage::Done,
    };
    let progress = status.peers.iter().find(|peer| peer.node.get() == node);
    MembersPlan {
        stage: stage.into(),
        voters: status.voters.iter().map(|voter| voter.get()).collect(),
        voters_after: members.listed().into_iter().collect(),
        silent: members.silent.iter().copied().collect(),
        log_bytes: status.physical_end.get().saturating_sub(status.physical_start.get()),
        lag_entries: progress.map_or(status.last.map_or(0, |last| last.get()), |peer| peer.lag_entries),
    }
}

/// A node responds before its groups are open, so one that has just started is given a moment.
async fn status_once_open(node: &Node, group: &HostedGroup, peer: &str) -> Option<NodeStatusResponse> {
    let deadline = Instant::now() + OPEN_WITHIN;
    loop {
        let said = status::ask(node, peer).await?;
        let is_closed = said.groups.iter().any(|of| of.id == group.id().get() && of.replica.is_none());
        if !is_closed || Instant::now() >= deadline {
            return Some(said);
        }
        sleep(OPEN_POLL).await;
    }
}

/// The node as it describes itself; `None` if it carries no replica of the group.
async fn newcomer(
    node: &Node,
    group: &HostedGroup,
    id: u64,
    peer: &str,
) -> Result<Option<RosterNode>, String> {
    let at = excerpt(peer);
    let said = status_once_open(node, group, peer).await.ok_or_else(|| {
        format!("no node responds at {at}; start node {id} first, with the cluster's [peer_tls]")
    })?;
    let Some(NodeAddresses { peer: own_peer, client, remoting, .. }) = said.addresses else {
        return Err(format!("the node at {at} runs an older release; start it with this one"));
    };
    if (said.node, said.cluster.as_str()) != (id, node.cluster()) {
        let (found, cluster) = (said.node, excerpt(&said.cluster));
        return Err(format!(
            "the node at {at} is node {found} of cluster {cluster}, not node {id} of {}",
            node.cluster()
        ));
    }
    if own_peer != peer {
        return Err(format!("the configuration of node {id} gives its peer address as {own_peer}, not {at}"));
    }
    let map = node.map();
    if let Some(known) =
        node.config().nodes.iter().chain(&map.nodes).find(|known| known.id == id && known.peer != peer)
    {
        return Err(format!(
            "node {id} is known at {}; give the new node an id that was never used",
            known.peer
        ));
    }
    let carried =
        said.groups.into_iter().find(|of| of.id == group.id().get() && of.name == group.name().as_str());
    let Some(carried) = carried else { return Ok(None) };
    let replica = carried.replica.ok_or_else(|| {
        format!("node {id} has not opened its replica; its /readyz gives the reason. Retry when it is open")
    })?;
    let (level, segment_bytes) = (group.state().feature_level().get(), group.group().segment_bytes());
    if replica.knows_feature_level < level {
        return Err(format!("node {id} does not support feature level {level}; start it with this release"));
    }
    if replica.segment_bytes != segment_bytes {
        return Err(format!(
            "node {id} has storage.segment_size_bytes = {}, but the group uses {segment_bytes}; set that value, and start \
             it on an empty data directory",
            replica.segment_bytes
        ));
    }
    if replica.term > 0 && !group.group().status().members.contains(&NodeId(id)) {
        return Err(format!(
            "node {id} already has a log; start it without groups/{} in its data directory, and with the \
             current members and itself in groups.members",
            group.id()
        ));
    }
    if said.nameservers.is_empty() && !node.config().nameservers.is_empty() {
        return Err(format!(
            "node {id} has no nameservers configured; set them to {:?}",
            node.config().nameservers
        ));
    }
    Ok(Some(RosterNode { id, peer: own_peer, client, remoting }))
}

/// To the voter that answers and lacks the least. ABORTED has the request asked of whoever leads then.
async fn hand_over(group: &HostedGroup, members: &Members, within: Duration) -> Error {
    let may_lead = |node: u64| members.voters.contains(&node) && !members.silent.contains(&node);
    let heirs = group.group().status().peers.into_iter().filter(|peer| may_lead(peer.node.get()));
    let Some(heir) = heirs.min_by_key(|peer| peer.lag_entries) else {
        return Error::aborted("leadership was lost");
    };
    match group.transfer_to(heir.node, within).await {
        Ok(()) => Error::aborted("leadership was transferred"),
        Err(error) => Error::aborted(error.to_string()),
    }
}
