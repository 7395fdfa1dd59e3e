//! The admin service of the whole cluster, for every protocol (ADR 0050).
//!
//! ```text
//! front (authenticates) ─► AdminService: authorize ─► execute, between two audit events
//!                                                        ├► Edge ─► the leaders of the broker groups
//!                                                        └► Node ─► replicas, membership, connected clients
//! ```
//!
//! A front has two ways in, and both authorize first:
//!
//! * Each call of `ledgermq.admin.v1.Admin` is a method of [`AdminService`] with the same name and messages.
//! * A command that a protocol defines itself, with its own permissions and several steps, runs inside
//!   [`AdminService::query`] or [`AdminService::change`]. Only `change` hands out the steps that modify topics
//!   and consumer groups, and it records the command in the audit log.
//!
//! Every step carries the principal, so leaders authorize it again and the edge applies Deny rules to its result.
//!
//! Features build on [`Cluster`], and `calls` builds on the features. `common/types/tests/layers.rs` has their order.

mod audit;
pub mod calls;
mod cluster;
pub mod codes;
mod consumer_groups;
mod cuts;
mod error;
pub mod group_config;
mod group_settings;
mod kafka;
mod lookup;
mod message_search;
mod messages;
mod monitoring;
mod mqtt;
mod names;
pub mod node;
mod nodes;
mod on_call;
mod paging;
mod permissions;
mod quotas;
mod roles;
mod topics;
mod transactions;
mod users;

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use ledgermq_common::audit::AuditEvent;
use ledgermq_edge::Edge;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::CallContext;

pub use self::audit::Failed;
use self::audit::{Journal, Recorder};
pub use self::cluster::{Change, Cluster};
pub use self::cuts::{CUT_PAUSE_MAX, Cutter};
pub use self::error::{Error, ErrorKind, Result};
pub use self::kafka::producer_transactions::PRODUCER_TRANSACTION_PREFIX;
pub use self::message_search::CURSOR_BY_GROUP;
pub use self::monitoring::timeline::describe_event;
pub use self::monitoring::{HISTORY_STEP_MS, matches_search};
pub use self::names::check_names;
use self::node::Node;
pub use self::on_call::decode::needs_schema;
pub use self::on_call::json_text;
pub use self::on_call::pattern::{Compared, Pattern};
pub use self::on_call::previews::{BODY_START_BYTES, ListedMessage, Preview, RowOwner};
pub use self::on_call::search_step::MATCH_BODY_BYTES;
pub use self::permissions::AdminRequest;
pub use self::topics::topic_config::TopicUpdate;
pub use self::users::replacing_denies;

/// Cheap to clone.
#[derive(Clone)]
pub struct AdminService {
    edge: Edge,
    node: Option<Arc<dyn Node>>,
    journal: Option<Arc<Journal>>,
}

impl AdminService {
    pub fn new(edge: Edge, node: Arc<dyn Node>) -> Self {
        Self { edge, node: Some(node), journal: None }
    }

    /// For a name server, which hosts no replica. Calls that need a [`Node`] fail as unsupported.
    pub fn without_node(edge: Edge) -> Self {
        Self { edge, node: None, journal: None }
    }

    /// Keeps audit events in this directory while the audit log is unavailable.
    #[must_use]
    pub fn with_audit_journal(self, directory: PathBuf) -> Self {
        Self { journal: Some(Journal::new(directory)), ..self }
    }

    /// The task that moves the events of the journal to the audit log.
    pub fn forward_audit_journal(&self) -> BoxFuture<'static, ()> {
        let (edge, journal) = (self.edge.clone(), self.journal.clone());
        Box::pin(async move {
            if let Some(journal) = journal {
                journal.keep_forwarding(&edge).await;
            }
        })
    }

    pub fn edge(&self) -> &Edge {
        &self.edge
    }

    /// Authorizes a request, and clears the fields that only nodes may set unless a node sent it. Every call
    /// does this itself; a name server does it before it relays a request to a broker.
    pub fn authorize(&self, context: &CallContext, request: &mut impl AdminRequest) -> Result<()> {
        if !context.internal {
            request.clear_node_fields();
        }
        Ok(self.edge.guard().authorize_call(
            context,
            request.name().trim_end_matches("Request"),
            request.intent(),
        )?)
    }

    /// Whether this node would allow the caller to do this. It counts no rejection, so a user interface may call it
    /// to hide an action. [`AdminRequest::intent`] is the intent of a call.
    pub fn may(&self, context: &CallContext, intent: Intent<'_>) -> bool {
        self.edge.guard().would_allow(context, intent)
    }

    /// Authorizes a protocol's own command that changes no topic or consumer group.
    ///
    /// In permissive mode nothing is checked here: the front has already counted the violation.
    pub fn query(&self, context: &CallContext, intents: &[Intent<'_>]) -> Result<Cluster> {
        let guard = self.edge.guard();
        if !guard.lets_everybody_in() {
            guard.authorize(context, intents.iter().copied())?;
        }
        Ok(self.cluster(context))
    }

    /// Authorizes a protocol's own command as [`query`](Self::query) does, and runs its steps. The audit log gets
    /// `event` before them, and again with their outcome and the settings of its resource that changed.
    pub async fn change<T, E: Failed, F: Future<Output = Result<T, E>>>(
        &self,
        context: &CallContext,
        intents: &[Intent<'_>],
        event: AuditEvent,
        steps: impl FnOnce(Change) -> F,
    ) -> Result<T, E> {
        let cluster = self.query(context, intents)?;
        self.recorder(&cluster, false).record(event, Box::pin(steps(Change(cluster.clone())))).await
    }

    /// Completes the addition of a broker group. For the nodes themselves: it authorizes nothing.
    pub async fn finish_joining(
        &self,
        context: &CallContext,
        group: &ledgermq_common::GroupName,
    ) -> Result<()> {
        Box::pin(group_settings::finish_joining(&self.cluster(context), group)).await
    }

    fn recorder<'a>(&'a self, cluster: &'a Cluster, is_repair: bool) -> Recorder<'a> {
        Recorder { cluster, journal: self.journal.as_ref(), is_repair }
    }

    fn cluster(&self, context: &CallContext) -> Cluster {
        Cluster { edge: self.edge.clone(), node: self.node.clone(), context: context.clone() }
    }
}
