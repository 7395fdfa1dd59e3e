//! What is taken to the leader of a broker group.
//!
//! [`hold`](crate::hold) alone finds a leader, waits for one and repeats. An errand says what one attempt is. Every
//! [`GroupRequest`] is one; so is what an operator asks about the replicas of a group, which travels as a call of
//! the admin service.

use std::time::Duration;

use ledgermq_common::GroupName;

use crate::context::CallContext;
use crate::forward::Lane;
use crate::forward::link::{LinkError, Links};
use crate::forward::wire;
use crate::group_call::{GroupRequest, GroupResponse, LocalGroups, NotExecuted};
use crate::topology::{GroupView, MemberView};

/// An answer this late makes the leader a suspect. A long poll is always late, so it waits longer.
const SUSPECT_AFTER: Duration = Duration::from_millis(200);
const SUSPECT_LONG_POLL_AFTER: Duration = Duration::from_millis(1_000);

pub trait Errand: Sync {
    type Answer: Send;

    fn group(&self) -> &GroupName;

    /// The group, where the topology leaves it out because it stands by.
    fn standby(&self) -> Option<&GroupView> {
        None
    }

    /// Without an answer for so long, the other members are asked who leads.
    fn suspect_after(&self) -> Duration {
        SUSPECT_AFTER
    }

    /// How long the answer of a leader is still awaited once it has a successor.
    fn grace(&self) -> Duration {
        Duration::ZERO
    }

    /// This node is thought to lead.
    fn here(&self) -> impl Future<Output = Result<Self::Answer, NotExecuted>> + Send;

    /// That node is.
    fn there(&self, leader: &MemberView) -> impl Future<Output = Result<Self::Answer, Failed>> + Send;
}

/// How an attempt ended without an answer.
pub enum Failed {
    NotExecuted(NotExecuted),
    Link(LinkError),
    /// Leadership moved while the answer was awaited.
    Abandoned,
}

/// A request for the executor of the leader.
pub(crate) struct Execution<'a> {
    pub group: &'a GroupName,
    pub context: &'a CallContext,
    pub request: &'a GroupRequest,
    pub local: &'a dyn LocalGroups,
    pub links: &'a Links,
}

impl Errand for Execution<'_> {
    type Answer = GroupResponse;

    fn group(&self) -> &GroupName {
        self.group
    }

    fn suspect_after(&self) -> Duration {
        if self.request.is_long_poll() { SUSPECT_LONG_POLL_AFTER } else { SUSPECT_AFTER }
    }

    fn here(&self) -> impl Future<Output = Result<GroupResponse, NotExecuted>> + Send {
        self.local.execute(self.group, self.context, self.request)
    }

    async fn there(&self, leader: &MemberView) -> Result<GroupResponse, Failed> {
        let lane = match self.request {
            GroupRequest::Send(_) | GroupRequest::StoreBatch(_) => Lane::Produce,
            _ => Lane::Consume,
        };
        let written = || wire::write_request(self.group, self.context, self.request);
        let (reply, arrival) =
            self.links.call(&leader.peer_address, lane, written).await.map_err(Failed::Link)?;
        wire::read_reply(reply, arrival).map_err(Failed::NotExecuted)
    }
}
