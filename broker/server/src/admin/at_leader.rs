//! Commands about the replicas of a group, which only its leader can execute.
//!
//! The edge routes them to the leader like any request ([`Errand`]). Between nodes they are calls of the admin API
//! and not `GroupOperation`s: released leaders accept only that form, and a backup is a stream.
//!
//! | Condition | Result |
//! |---|---|
//! | the group does not exist, or the named node is not a member | invalid argument |
//! | an election | the command waits for a leader until its deadline |
//! | the receiving node no longer leads (aborted) | the new leader gets the command |
//! | the receiving node is stalled and has a successor | the same, after [`GRACE`] |
//! | the connection to the leader breaks | the command is sent again, to the leader at that time |
//! | anything else | the leader's response |

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::{Error, ErrorKind, Result};
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, Term};
use ledgermq_edge::request::topology::{GroupView, MemberView};
use ledgermq_edge::request::{CallContext, NotExecuted, answer_by};
use ledgermq_edge::routing::attempt::{Errand, Failed};
use ledgermq_edge::routing::forward::link::LinkError;
use ledgermq_grpc::admin::error_of;
use ledgermq_proto::admin::admin_client::AdminClient;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::LocalNode;
use crate::config::GroupEntry;
use crate::execution::{Ended, HostedGroup};
use crate::node::peers::admin_of;
use crate::node::{ClusterMap, Node};

/// A leader that transfers its leadership has a successor before it responds, and only its response confirms that.
const GRACE: Duration = Duration::from_secs(1);

/// A request that the leader of a group executes.
pub trait AtLeader: Clone + Send + Sync {
    type Response: Send;

    /// The name of the group, and the member that the request concerns, if any.
    fn about(&self) -> (&str, Option<u64>);

    /// Set between nodes: the receiving node must be the leader, and does not relay the request.
    fn only_by_this_node(&mut self) -> &mut bool;

    fn here(
        &self,
        node: &Arc<Node>,
        group: &HostedGroup,
        within: Duration,
    ) -> impl Future<Output = Result<Self::Response>> + Send;

    /// Sends the request to the leader on another node.
    fn there(
        leader: AdminClient<Channel>,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Self::Response, Status>> + Send;
}

/// Executes the request on the leader of its group, on whichever node that is.
pub async fn execute<A: AtLeader>(
    LocalNode { node, edge, .. }: &LocalNode,
    context: &CallContext,
    mut request: A,
) -> Result<A::Response> {
    let (name, member) = request.about();
    let map = node.map();
    let group = map.view_of(group(&map, name, member)?);
    let was_relayed = std::mem::replace(request.only_by_this_node(), true);
    // An error must reach the operator before the deadline. A relaying node has already subtracted the margin.
    let deadline = if was_relayed { context.deadline } else { answer_by(context) };
    let command = Command { node, group, request, deadline };
    if was_relayed {
        return command.by_this_node().await;
    }
    edge.router().reach(&command, deadline).await?
}

/// Returns once this replica is known to lead, and has applied all that was acknowledged.
pub async fn confirm_leadership(group: &HostedGroup) -> Result<()> {
    group.group().read_barrier().await.map_err(|error| Error::aborted(error.to_string()))
}

/// The error of an idempotent command that was not executed.
pub fn not_done(ended: impl Into<Ended>) -> Error {
    match ended.into() {
        Ended::NotExecuted(
            NotExecuted::NotLeader { .. } | NotExecuted::OutcomeUnknown { .. } | NotExecuted::Stopping,
        ) => Error::aborted("leadership was lost"),
        Ended::NotExecuted(other) => Error::deadline_exceeded(other.to_string()),
        Ended::Refused(refused) => refused.into(),
    }
}

/// The group of that name, with `member` in it.
fn group<'n>(map: &'n ClusterMap, name: &str, member: Option<u64>) -> Result<&'n GroupEntry> {
    let entry =
        map.groups.iter().find(|entry| entry.name == name).ok_or_else(|| {
            Error::invalid_argument(format!("group: there is no group \"{}\"", excerpt(name)))
        })?;
    if let Some(member) = member.filter(|member| !entry.members.contains(member)) {
        return Err(Error::invalid_argument(format!(
            "node: {member} is not a member of {}, whose members are {:?}",
            entry.name, entry.members
        )));
    }
    Ok(entry)
}

struct Command<'a, A> {
    node: &'a Arc<Node>,
    group: GroupView,
    request: A,
    deadline: Instant,
}

impl<A: AtLeader> Command<'_, A> {
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    async fn by_this_node(&self) -> Result<A::Response> {
        let Self { node, group, request, .. } = self;
        let hosted = node.hosted_groups().find(|hosted| hosted.id() == group.id);
        let not_hosted = || Error::aborted(format!("node {} does not host {}", node.id(), group.name));
        let hosted = hosted.ok_or_else(not_hosted)?;
        request.here(node, &hosted, self.remaining()).await
    }
}

impl<A: AtLeader> Errand for Command<'_, A> {
    type Answer = Result<A::Response>;

    fn group(&self) -> &GroupName {
        &self.group.name
    }

    fn standby(&self) -> Option<&GroupView> {
        Some(&self.group)
    }

    fn grace(&self) -> Duration {
        GRACE
    }

    async fn here(&self) -> Result<Self::Answer, NotExecuted> {
        unless_aborted(self.by_this_node().await)
    }

    async fn there(&self, leader: &MemberView) -> Result<Self::Answer, Failed> {
        let address = leader.peer_address.clone();
        let Some(leader) = admin_of(self.node, leader.node.get(), &address).await else {
            return Err(Failed::Link(LinkError::Connect {
                address,
                reason: "the node is unreachable".to_owned(),
            }));
        };
        let mut request = Request::new(self.request.clone());
        request.set_timeout(self.remaining());
        match A::there(leader, request).await {
            // A status with a source was made on this node, from a transport error.
            Err(status) if status.code() == Code::Unavailable || status.source().is_some() => {
                Err(Failed::Link(LinkError::Lost { address }))
            }
            response => unless_aborted(response.map_err(error_of)).map_err(Failed::NotExecuted),
        }
    }
}

/// ABORTED names neither a term nor a leader; the edge asks the members for them.
fn unless_aborted<T>(response: Result<T>) -> Result<Result<T>, NotExecuted> {
    match response {
        Err(error) if error.kind == ErrorKind::Aborted => {
            Err(NotExecuted::NotLeader { leader: None, term: Term::default() })
        }
        response => Ok(response),
    }
}
