//! A broker group that stands by becomes a part of the cluster.
//!
//! Every request that looks for a topic asks every group, so a group must have a leader before anybody knows of
//! it. Its first roster is what makes it known ([`rosters`]).
//!
//! | Found | Answer |
//! |---|---|
//! | a node does not answer, or runs an older release | FAILED_PRECONDITION: it would place sends without the group |
//! | another group has its id or its name | likewise |
//! | a member names no nameserver where other nodes do | likewise: nameservers would wait for the group |
//! | the request ends half-way | it may be repeated |

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::names::excerpt;
use ledgermq_edge::context::CallContext;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{AddGroupRequest, AddGroupResponse};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::at_leader::{AtLeader, carry_out, confirm_leadership, not_done};
use super::{Cluster, consumer_groups, rosters, status};
use crate::execution::{HostedGroup, roster};
use crate::process::Node;

pub async fn add(
    node: &Arc<Node>,
    cluster: &Cluster,
    context: &CallContext,
    asked: AddGroupRequest,
) -> Result<AddGroupResponse, Status> {
    if node.map().groups.iter().all(|group| group.name != asked.group) {
        return Err(Status::invalid_argument(format!(
            "group: node {} knows no group \"{}\"; ask a node that has it in its configuration (--endpoint)",
            node.id(),
            excerpt(&asked.group)
        )));
    }
    let answer = carry_out(node, cluster, asked.clone(), context).await?;
    if !asked.only_by_this_node {
        consumer_groups::copy_settings(cluster, context, &cluster.group(&asked.group)?).await?;
    }
    Ok(answer)
}

impl AtLeader for AddGroupRequest {
    type Answer = AddGroupResponse;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, None)
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(
        &self,
        node: &Arc<Node>,
        group: &HostedGroup,
        _: Duration,
    ) -> Result<AddGroupResponse, Status> {
        confirm_leadership(group).await?;
        if !group.has_begun() {
            return Err(Status::aborted("the group is settling its feature level"));
        }
        rosters::take_from_state(node, group);
        let first = roster::of_nodes(1, node.map().nodes_of(group.id()));
        let members: Vec<u64> = first.nodes.iter().map(|member| member.id).collect();
        let added = node.map().group(group.id()).is_some_and(|group| group.standby);
        if added {
            let refused = |why| Status::failed_precondition(format!("{} is not added: {why}", self.group));
            check_nodes(node, group, &members).await.map_err(refused)?;
            roster::set(group, first).await.map_err(not_done)?;
            rosters::take_from_state(node, group);
        }
        rosters::exchange(node).await;
        Ok(AddGroupResponse { added, members })
    }

    async fn there(
        mut leader: AdminClient<Channel>,
        request: Request<Self>,
    ) -> Result<AddGroupResponse, Status> {
        leader.add_group(request).await.map(tonic::Response::into_inner)
    }
}

async fn check_nodes(node: &Arc<Node>, group: &HostedGroup, members: &[u64]) -> Result<(), String> {
    let map = node.map();
    let answers = status::answers_of(node, map.nodes.iter()).await;
    let has_nameservers = answers.values().flatten().any(|said| !said.nameservers.is_empty());
    for (id, said) in answers {
        let said = said.ok_or_else(|| format!("node {id} does not answer; start or remove it"))?;
        if said.cluster != node.cluster() {
            return Err(format!("node {id} runs an older release, or is not of cluster {}", node.cluster()));
        }
        let is_member = members.contains(&id);
        if is_member && has_nameservers && said.nameservers.is_empty() {
            return Err(format!("node {id} names no nameservers; give it those of the other nodes"));
        }
        for other in said.groups {
            let (has_id, has_name) = (other.id == group.id().get(), other.name == group.name().as_str());
            if (has_id || has_name) && !(has_id && has_name && is_member) {
                return Err(format!(
                    "node {id} has a group {} with id {}; choose another id and name",
                    other.name, other.id
                ));
            }
        }
    }
    Ok(())
}
