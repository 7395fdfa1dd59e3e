//! Leadership of a group given to a node that an operator names.
//!
//! Leadership is no state of the log, and whoever leads afterwards has every acknowledged message. For what is passed
//! on, see [`super::at_leader`].
//!
//! | Found | Answer |
//! |---|---|
//! | the node leads already | done, `moved` is false |
//! | the node stays silent | DEADLINE_EXCEEDED; the leader stays |
//! | the node lacks too much or has a wrong clock; another one won | FAILED_PRECONDITION |

use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::{Error, Result};
use ledgermq_common::NodeId;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{NodeStatusRequest, TransferLeadershipRequest, TransferLeadershipResponse};
use ledgermq_raft_store::group::HandOverError;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::at_leader::{AtLeader, confirm_leadership};
use crate::execution::HostedGroup;
use crate::node::Node;
use crate::node::balancer::respect_transfer;

impl AtLeader for TransferLeadershipRequest {
    type Response = TransferLeadershipResponse;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, Some(self.node))
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(
        &self,
        node: &Arc<Node>,
        group: &HostedGroup,
        within: Duration,
    ) -> Result<TransferLeadershipResponse> {
        let from = group.group().node().get();
        if from == self.node {
            confirm_leadership(group).await?;
            respect_transfer(node, group, self.node);
            return Ok(TransferLeadershipResponse { from, moved: false });
        }
        if node.agreement().outvoted().contains(&NodeId(self.node)) {
            return Err(Error::failed_precondition(format!(
                "node {} cannot lead, because a majority agrees against its clock; set that clock with NTP",
                self.node
            )));
        }
        // The error must arrive before the router's own, which blames the broker group.
        let within = within.mul_f64(0.9);
        group.transfer_to(NodeId(self.node), within).await.map_err(|error| {
            let text = error.to_string();
            match error {
                HandOverError::NotLeader { .. } | HandOverError::Stopped => Error::aborted(text),
                HandOverError::DeadlinePassed | HandOverError::NobodyHeard { .. } => {
                    Error::deadline_exceeded(text)
                }
                HandOverError::NobodyElse
                | HandOverError::NotAFollower { .. }
                | HandOverError::TooFarBehind { .. }
                | HandOverError::AnotherLeads { .. } => Error::failed_precondition(text),
            }
        })?;
        respect_transfer(node, group, self.node);
        Ok(TransferLeadershipResponse { from, moved: true })
    }

    async fn there(
        mut leader: AdminClient<Channel>,
        request: Request<Self>,
    ) -> Result<TransferLeadershipResponse, Status> {
        let heir = request.get_ref().node;
        let refused = match leader.transfer_leadership(request).await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(refused) => refused,
        };
        // A leader of the first release refuses to be its own heir.
        if refused.code() == Code::FailedPrecondition
            && leader.node_status(NodeStatusRequest::default()).await?.into_inner().node == heir
        {
            return Ok(TransferLeadershipResponse { from: heir, moved: false });
        }
        Err(refused)
    }
}
