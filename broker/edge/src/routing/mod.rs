//! Takes a request to the leader of its broker group, on this node or another.
//!
//! [`Router::call`] authorizes the request. `retries` finds the leader in [`leaders`] and holds the request during an
//! election, [`attempt`] executes it once, and [`forward`] is the connection to another node. A retry after an unknown
//! outcome is safe, because sends are deduplicated and other requests are idempotent or expire.
//!
//! `probes` asks other nodes who leads. [`liveness`], [`outages`] and [`drain`] track which nodes can serve clients.

pub mod attempt;
pub mod drain;
pub mod forward;
pub(crate) mod leader_watch;
pub mod leaders;
pub mod liveness;
pub mod outages;
mod probes;
mod retries;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures_util::future::BoxFuture;
use ledgermq_common::clock::{Clock, UnixMillis};
use ledgermq_common::{FeatureLevel, GroupName};
use ledgermq_peers::Connect;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::attempt::{Errand, Execution};
use self::drain::Drain;
use self::forward::link::Links;
use self::leaders::LeaderTable;
use self::retries::GroupCaller;
use crate::policy::admission::Admitted;
use crate::policy::users::{Guard, deny_rules, inspections};
use crate::request::topology::{ClusterView, Topology, home_of};
use crate::request::{
    CallContext, CallFailed, Code, GroupRequest, GroupResponse, LocalGroups, Refused, answer_by,
};

/// Cheap to clone.
#[derive(Clone)]
pub struct Router {
    shared: Arc<Shared>,
}

struct Shared {
    topology: Arc<dyn Topology>,
    clock: Arc<dyn Clock>,
    caller: GroupCaller,
    drain: Arc<Drain>,
    stopping: CancellationToken,
    polls_end: CancellationToken,
    guard: Arc<Guard>,
}

impl Router {
    pub(crate) fn new(
        local: Arc<dyn LocalGroups>,
        topology: Arc<dyn Topology>,
        connect: Arc<dyn Connect>,
        clock: Arc<dyn Clock>,
        guard: Arc<Guard>,
    ) -> Self {
        let stopping = CancellationToken::new();
        let links = Arc::new(Links::within(topology.clone(), connect));
        let caller = GroupCaller::new(local, topology.clone(), links, stopping.clone());
        Self {
            shared: Arc::new(Shared {
                topology,
                clock,
                caller,
                drain: Arc::default(),
                stopping,
                polls_end: CancellationToken::new(),
                guard,
            }),
        }
    }

    /// Calls a group's leader wherever it is, holding through an election until the context's
    /// deadline less a margin. The request is authorized here, so no front can bypass the check.
    ///
    /// The future is boxed so that it is compiled here, and not again in each crate that awaits it.
    #[inline(never)]
    pub fn call<'a>(
        &'a self,
        group: &'a GroupName,
        context: &'a CallContext,
        request: &'a GroupRequest,
    ) -> BoxFuture<'a, Result<GroupResponse, CallFailed>> {
        Box::pin(self.call_admitted(group, context, request, &[]))
    }

    /// Like [`Self::call`], for a send. Its slots in `admitted` are released if a quota delays it.
    /// It is not boxed, which saves each send an allocation.
    pub(crate) async fn call_admitted(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
        admitted: &[&Admitted],
    ) -> Result<GroupResponse, CallFailed> {
        let guard = self.guard();
        let authorized = deny_rules::check_request(guard, context, request);
        if let Err(refused) = authorized.and_then(|()| guard.authorize_request(context, request)) {
            return Ok(GroupResponse::Refused(refused));
        }
        inspections::note(guard, context, request);
        let execution = Execution { admitted, ..self.shared.caller.execution(group, context, request) };
        let mut response =
            self.shared.caller.reach(&execution, answer_by(context), &AtomicBool::new(false)).await?;
        let filtered = deny_rules::filter_response(guard, context, request, &mut response);
        Ok(filtered.map_or_else(GroupResponse::Refused, |()| response))
    }

    /// Like [`Self::call`], with a rejection as an error. Returns `None` if the leader runs an older release that
    /// does not know the request.
    pub(crate) async fn call_if_supported(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<Option<GroupResponse>, Refused> {
        match self.call(group, context, request).await? {
            GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => Ok(None),
            GroupResponse::Refused(refused) => Err(refused),
            response => Ok(Some(response)),
        }
    }

    /// Like [`Self::call_if_supported`], but an older leader causes an error that clients retry.
    pub(crate) async fn call_or_require_upgrade(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, Refused> {
        self.call_if_supported(group, context, request).await?.ok_or_else(|| {
            let why = "is led by an older release, which does not support this request; upgrade all brokers";
            Refused::new(Code::HaNotAvailable, format!("broker group {group} {why}"))
        })
    }

    /// Reaches the leader with a request that is not for its executor.
    pub async fn reach<E: Errand>(&self, errand: &E, until: Instant) -> Result<E::Answer, CallFailed> {
        self.shared.caller.reach(errand, until, &AtomicBool::new(false)).await
    }

    /// Every group of the cluster, waiting for them to be known.
    pub async fn cluster(&self, context: &CallContext) -> Result<Arc<ClusterView>, CallFailed> {
        self.shared.caller.cluster(answer_by(context)).await
    }

    /// Whether every member of the broker group knows what came with `level`: what an older one does not know
    /// it passes over, and does something else.
    pub async fn all_know(
        &self,
        context: &CallContext,
        group: &GroupName,
        level: FeatureLevel,
    ) -> Result<bool, CallFailed> {
        let cluster = self.cluster(context).await?;
        let view = cluster.groups.get(group);
        let view = view.ok_or_else(|| CallFailed::UnknownGroup { group: group.to_string() })?;
        Ok(self.shared.caller.all_know(view, level).await)
    }

    pub fn guard(&self) -> &Arc<Guard> {
        &self.shared.guard
    }

    pub fn drain(&self) -> &Arc<Drain> {
        &self.shared.drain
    }

    /// The broker group that stores the catalog and the partition groups.
    pub async fn home_group(&self, context: &CallContext) -> Result<GroupName, Refused> {
        let cluster = self.cluster(context).await?;
        Ok(home_of(&cluster).ok_or(CallFailed::TopologyUnknown)?.name.clone())
    }

    /// For requests that need their own time limit. Only the leader authorizes them.
    pub(crate) fn caller(&self) -> &GroupCaller {
        &self.shared.caller
    }

    /// Cancelled by [`Self::end_polls`].
    pub(crate) fn polls_end(&self) -> &CancellationToken {
        &self.shared.polls_end
    }

    pub fn leaders(&self) -> &Arc<LeaderTable> {
        self.shared.caller.leaders()
    }

    pub fn topology(&self) -> &Arc<dyn Topology> {
        &self.shared.topology
    }

    /// Long polls end without messages, and new ones at once. To be called before leadership is
    /// handed over: the next leader would give messages to a poll whose answer this node takes along,
    /// and renew their leases for as long as the client lives.
    pub fn end_polls(&self) {
        self.shared.polls_end.cancel();
    }

    /// The node is leaving: long polls end as well, and the streams of clients. Other requests go on.
    pub fn stop(&self) {
        self.end_polls();
        self.shared.stopping.cancel();
    }

    /// Cancelled by [`Self::stop`].
    pub fn stopping(&self) -> &CancellationToken {
        &self.shared.stopping
    }

    pub fn now(&self) -> UnixMillis {
        self.shared.clock.now()
    }
}
