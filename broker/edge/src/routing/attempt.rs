//! What is taken to the leader of a broker group.
//!
//! `retries` alone finds a leader, waits for one and repeats. An errand says what one attempt is. Every
//! [`GroupRequest`] is one; so is what an operator asks about the replicas of a group, which travels as a call of
//! the admin service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_proto::forward::device_request::Kind as Device;
use ledgermq_proto::forward::{DeviceRequest, ForwardRequest};
use ledgermq_proto::raft::GroupIdentity;

use crate::policy::admission::Admitted;
use crate::policy::quotas::execute_paced;
use crate::request::records::RecordRequest;
use crate::request::topology::{GroupView, MemberView, Topology};
use crate::request::{CallContext, GroupRequest, GroupResponse, LocalGroups, NotExecuted, wire};
use crate::routing::forward::Lane;
use crate::routing::forward::link::{LinkError, Links};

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
    pub topology: &'a dyn Topology,
    /// The admission slots of a send.
    pub admitted: &'a [&'a Admitted],
    /// How long a quota delays it.
    pub paced_ms: AtomicU64,
}

impl Execution<'_> {
    fn paced(&self, wait: Duration) {
        self.paced_ms.store(wire::millis(wait), Ordering::Relaxed);
        self.admitted.iter().for_each(|admitted| admitted.release());
    }
}

impl Errand for Execution<'_> {
    type Answer = GroupResponse;

    fn group(&self) -> &GroupName {
        self.group
    }

    fn suspect_after(&self) -> Duration {
        let paced = Duration::from_millis(self.paced_ms.load(Ordering::Relaxed));
        if self.request.is_long_poll() { SUSPECT_LONG_POLL_AFTER } else { SUSPECT_AFTER + paced }
    }

    fn here(&self) -> impl Future<Output = Result<GroupResponse, NotExecuted>> + Send {
        execute_paced(self.local, self.group, self.context, self.request, |wait| self.paced(wait))
    }

    async fn there(&self, leader: &MemberView) -> Result<GroupResponse, Failed> {
        let lane = match self.request {
            GroupRequest::Device(DeviceRequest { kind: Some(Device::Publish(_)) }) => Lane::Produce,
            GroupRequest::Send(_) | GroupRequest::StoreBatch(_) => Lane::Produce,
            GroupRequest::Records(RecordRequest::Append(_)) => Lane::Produce,
            _ => Lane::Consume,
        };
        let written = || ForwardRequest {
            identity: self.topology.identity(self.group).map(GroupIdentity::brief),
            ..wire::write_request(self.group, self.context, self.request)
        };
        let call = self.links.call(leader, lane, written, |wait| self.paced(wait));
        let (reply, arrival) = call.await.map_err(Failed::Link)?;
        let response = wire::read_reply(reply, arrival);
        if matches!(response, Err(NotExecuted::NotHosted | NotExecuted::Withheld { .. })) {
            self.links.distrust(leader, lane);
        }
        response.map_err(Failed::NotExecuted)
    }
}
