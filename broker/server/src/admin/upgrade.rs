//! Who raises the feature level of a group, and when (see `ledgermq_common::features` for what a level is).
//!
//! Each node says in its status which level its program knows, so a leader asks the members before it
//! proposes one. A program may be replaced between its word and the command: whoever goes back while an
//! upgrade is being ordered has a node that refuses to start until the newer program is back.
//!
//! | Group | Raised by |
//! |---|---|
//! | new: it has an identity or began with empty directories, and no command is applied | its first leader, before any request is served, to the newest level that all members know, and no higher than the cluster's other groups: a new group must not close their way back |
//! | every other | an operator, once the way back to the older program may close: `admin cluster upgrade` |
//!
//! | Found | What comes of it |
//! |---|---|
//! | a member of a new group does not answer | it is asked again for [`BEGINS_WITHIN`], while requests wait; then the group begins at the level of the others |
//! | an operator's upgrade: a member does not answer, or knows less than another one | FAILED_PRECONDITION with the names of these nodes, nothing proposed |
//! | a node of commit bee1e8e asks | it is told level 1 at most (`ledgermq_grpc::admin`): that release starts a new group at level 0 unless all members name the same level |
//! | every member knows what the group has already | done |
//! | the leader runs a release that has no levels | FAILED_PRECONDITION, nothing proposed |
//! | all nodes of a new group are started again before the first command | it is still new |

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_admin::{Error, Result};
use ledgermq_common::{FeatureLevel, features};
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{Replica, UpgradeGroupRequest, UpgradeGroupResponse};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::at_leader::{AtLeader, not_done};
use super::status;
use crate::execution::HostedGroup;
use crate::node::Node;

/// The first requests of a new group wait no longer for a member that is silent.
const BEGINS_WITHIN: Duration = Duration::from_secs(2);
const ASK_AGAIN: Duration = Duration::from_millis(50);

impl AtLeader for UpgradeGroupRequest {
    type Response = UpgradeGroupResponse;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, None)
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(&self, node: &Arc<Node>, group: &HostedGroup, _: Duration) -> Result<UpgradeGroupResponse> {
        if !group.leads() {
            return Err(Error::aborted(format!("node {} does not lead {}", node.id(), group.name())));
        }
        let from = group.state().feature_level();
        let known = known_to_all(&status::members(node, group.id()).await)
            .map_err(|reason| Error::failed_precondition(stays(group, from, &reason)))?;
        let level = if known > from { raise(group, known).await? } else { from };
        Ok(UpgradeGroupResponse { from: from.get(), level: level.get() })
    }

    async fn there(
        mut leader: AdminClient<Channel>,
        request: Request<Self>,
    ) -> Result<UpgradeGroupResponse, Status> {
        leader.upgrade_group(request).await.map(tonic::Response::into_inner).map_err(|status| {
            match status.code() {
                Code::Unimplemented => Status::failed_precondition(
                    "the leader runs a release without feature levels; upgrade it first",
                ),
                _ => status,
            }
        })
    }
}

/// Has a new group begin at the newest feature level that all its members know. Ends once the group has
/// begun, here or elsewhere.
pub async fn begin_at_newest_level(hosted: Weak<HostedGroup>, node: Weak<Node>) {
    let Some(mut leadership) = hosted.upgrade().map(|hosted| hosted.raft_leadership()) else { return };
    let mut leads_since = None;
    loop {
        {
            let (Some(hosted), Some(node)) = (hosted.upgrade(), node.upgrade()) else { return };
            let is_leader = leadership.borrow_and_update().is_leader_ready;
            if hosted.has_begun() {
                hosted.begin();
                return;
            }
            if is_leader {
                // The other groups of a new cluster wait for this.
                super::rosters::take_directory(&node);
                let since = *leads_since.get_or_insert_with(Instant::now);
                match initial_level(&node, &hosted, since.elapsed() >= BEGINS_WITHIN).await {
                    Ok(FeatureLevel::FIRST) => return hosted.begin(),
                    Ok(level) if raise(&hosted, level).await.is_ok() => return hosted.begin(),
                    // The next round or the next leader does it.
                    Ok(_) | Err(_) => {}
                }
            } else {
                leads_since = None;
            }
        }
        let pause = if leads_since.is_some() { ASK_AGAIN } else { Duration::from_secs(1) };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = leadership.changed() => if changed.is_err() { return },
        }
    }
}

/// The level at which a new group begins, or the reason to ask again.
async fn initial_level(
    node: &Arc<Node>,
    hosted: &HostedGroup,
    is_overdue: bool,
) -> Result<FeatureLevel, String> {
    let mut members = status::members(node, hosted.id()).await;
    if let Some(silent) = members.iter().find(|member| !member.reachable).filter(|_| !is_overdue) {
        return Err(format!("node {} does not respond", silent.node));
    }
    members.retain(|member| member.reachable);
    if members.len() * 2 <= hosted.group().status().voters.len() {
        return Err("no majority responds".to_owned());
    }
    let known = members.iter().map(|member| member.knows_feature_level).min().unwrap_or_default();
    let map = node.map();
    let is_standby = map.group(hosted.id()).is_some_and(|group| group.standby);
    let others = map.groups.iter().filter(|group| group.id != hosted.id().get() && !group.standby);
    let mut levels: BTreeMap<u32, u32> = others.map(|group| (group.id, 0)).collect();
    if !levels.is_empty() {
        let answers = status::answers_of(node, map.nodes.iter()).await;
        for group in answers.into_values().flatten().flat_map(|answer| answer.groups) {
            if let (Some(level), Some(replica)) = (levels.get_mut(&group.id), group.replica) {
                *level = replica.feature_level.max(*level);
            }
        }
    }
    // Level 0 also stands for a group that is silent or has not begun. Groups of a new cluster begin together and
    // cannot wait for each other; a standby group joins a cluster that runs.
    if is_standby && !is_overdue && levels.values().any(|level| *level == 0) {
        return Err("the feature level of another group is not known yet".to_owned());
    }
    let limits = levels.into_values().filter(|level| is_standby || *level > 0);
    Ok(FeatureLevel::new(limits.map(|level| level.max(features::ROSTERS.get())).fold(known, u32::min)))
}

fn stays(group: &HostedGroup, level: FeatureLevel, reason: &str) -> String {
    format!("{} stays at feature level {level}: {reason}", group.name())
}

/// The newest level that any member knows, if the others know it too; otherwise what is in the way.
fn known_to_all(members: &[Replica]) -> Result<FeatureLevel, String> {
    let newest = members.iter().map(|member| member.knows_feature_level).max().unwrap_or_default();
    let in_the_way = members.iter().filter_map(|member| {
        let node = member.node;
        match (member.reachable, member.knows_feature_level) {
            (false, _) => Some(format!("node {node} does not respond")),
            (true, known) if known < newest => {
                Some(format!("node {node} runs a release that supports only level {known}"))
            }
            (true, _) => None,
        }
    });
    match in_the_way.collect::<Vec<_>>() {
        none if none.is_empty() => Ok(FeatureLevel::new(newest)),
        some => Err(format!("every member must support level {newest}, but {}", some.join(", "))),
    }
}

/// The level the group has then.
async fn raise(group: &HostedGroup, level: FeatureLevel) -> Result<FeatureLevel> {
    let raised = group.raise_feature_level(level).await.map_err(not_done)?;
    tracing::info!(group = %group.name(), level = raised.get(), "raised the feature level");
    Ok(raised)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, knows: Option<u32>) -> Replica {
        Replica {
            node,
            reachable: knows.is_some(),
            knows_feature_level: knows.unwrap_or_default(),
            ..Replica::default()
        }
    }

    #[test]
    fn a_level_counts_once_every_member_says_that_it_knows_it() {
        let all = |members: &[(u64, Option<u32>)]| {
            known_to_all(&members.iter().map(|&(node, knows)| member(node, knows)).collect::<Vec<_>>())
        };
        assert_eq!(all(&[(1, Some(1)), (2, Some(1))]), Ok(FeatureLevel::new(1)));
        assert_eq!(all(&[(1, Some(0)), (2, Some(0))]), Ok(FeatureLevel::FIRST));
        let refused = all(&[(1, Some(2)), (2, Some(0)), (3, None)]).expect_err("two are in the way");
        assert!(refused.contains("node 2 runs a release that supports only level 0"), "{refused}");
        assert!(refused.contains("node 3 does not respond"), "{refused}");
        assert!(!refused.contains("node 1"), "{refused}");
    }
}
