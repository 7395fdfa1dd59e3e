//! The cluster as one authorized request sees it.

use std::ops::Deref;
use std::sync::Arc;

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::names::excerpt;
use ledgermq_common::{ConsumerGroupName, FeatureLevel, GroupName, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::metadata::directory::Draft;
use ledgermq_edge::policy::users::{Intent, read_only_audit_topic};
use ledgermq_edge::request::topology::{ClusterView, home_of};
use ledgermq_edge::request::{CallContext, Code, GroupRequest, GroupResponse, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Outcome;

use crate::node::Node;
use crate::{Error, ErrorKind, Result};

/// Proof that a request was authorized. All its steps run with the principal and the deadline of that request.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) edge: Edge,
    pub(crate) node: Option<Arc<dyn Node>>,
    pub(crate) context: CallContext,
}

/// A [`Cluster`] inside an audited command: it also has the steps that modify topics and consumer groups.
pub struct Change(pub(crate) Cluster);

impl Deref for Change {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl Cluster {
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    pub(crate) fn edge(&self) -> &Edge {
        &self.edge
    }

    pub(crate) fn node(&self) -> Result<&dyn Node> {
        let node = self.node.as_deref();
        node.ok_or_else(|| Error::unsupported("a name server cannot execute this call; send it to a broker"))
    }

    /// Whether the principal must show that its request leaves this resource as it is, because it may only create it.
    pub fn only_creates(&self, reconfigure: Intent<'_>) -> bool {
        let guard = self.edge.guard();
        guard.is_on() && !self.context.internal && !guard.vouches_for(&self.context, [reconfigure])
    }

    /// For a permission that depends on what the request has found.
    pub fn authorize(&self, intent: Intent<'_>) -> Result<()> {
        Ok(self.edge.guard().authorize(&self.context, [intent])?)
    }

    /// For steps that the principal needs no permission of its own for.
    pub(crate) fn as_node(&self) -> Self {
        self.with_context(self.context.by_this_node())
    }

    pub(crate) fn with_context(&self, context: CallContext) -> Self {
        Self { edge: self.edge.clone(), node: self.node.clone(), context }
    }

    pub(crate) fn view(&self) -> Result<Arc<ClusterView>> {
        let view = self.edge().topology().cluster();
        view.ok_or_else(|| Error::deadline_exceeded("this node does not know the broker groups yet; retry"))
    }

    /// All broker groups, sorted by name.
    pub(crate) fn groups(&self) -> Result<Vec<GroupName>> {
        Ok(self.view()?.groups.keys().cloned().collect())
    }

    pub(crate) fn group(&self, name: &str) -> Result<GroupName> {
        let found = self.groups()?.into_iter().find(|group| group.as_str() == name);
        found
            .ok_or_else(|| Error::invalid_argument(format!("group: there is no group \"{}\"", excerpt(name))))
    }

    /// The broker group that stores the users and the audit log.
    pub(crate) fn home(&self) -> Result<GroupName> {
        let view = self.view()?;
        let home = home_of(&view).map(|home| home.name.clone());
        home.ok_or_else(|| Error::internal("the cluster has no broker group"))
    }

    /// The first broker group that may have a member which does not support `level`.
    pub(crate) async fn group_below(&self, level: FeatureLevel) -> Result<Option<GroupName>> {
        for group in self.groups()? {
            if self.edge().router().all_know(&self.context, &group, level).await? {
                continue;
            }
            // A new broker group holds requests until it has chosen its level.
            self.as_node().call(&group, GroupRequest::ListTopics { after: String::new(), max: 1 }).await?;
            if !self.edge().router().all_know(&self.context, &group, level).await? {
                return Ok(Some(group));
            }
        }
        Ok(None)
    }

    /// Begins to plan an operation on a topic.
    pub(crate) async fn draft<'a>(&'a self, topic: &'a TopicName) -> Result<Draft<'a>> {
        let draft = self.edge.metadata().draft_topic(&self.context, topic).await?;
        // A writable topic of this name is one that a client created under an older release.
        if topic.as_str() == AUDIT_TOPIC && !draft.described.values().any(|part| part.config.may_write()) {
            return Err(read_only_audit_topic().into());
        }
        Ok(draft)
    }

    /// Begins to plan an operation on a consumer group.
    pub(crate) async fn draft_consumer_group(&self, name: &str) -> Result<Draft<'_>> {
        let name =
            ConsumerGroupName::parse(name).map_err(|error| Error::invalid_argument(error.to_string()))?;
        Ok(self.edge.metadata().draft_consumer_group(&self.context, &name).await?)
    }

    pub(crate) async fn call(&self, group: &GroupName, request: GroupRequest) -> Result<GroupResponse> {
        Ok(self.edge().router().call(group, &self.context, &request).await?)
    }

    /// Executes an operation on the leader of a broker group. `T` is the type of its result, or `()` to drop it.
    pub(crate) async fn operate<T: FromOutcome>(&self, group: &GroupName, operation: Operation) -> Result<T> {
        let request = GroupRequest::Operation(wire::GroupOperation { operation: Some(operation) });
        match self.call(group, request).await? {
            GroupResponse::Operation(wire::GroupOperationResult { result: Some(outcome) }) => {
                T::from_outcome(outcome).ok_or_else(Error::wrong_response)
            }
            GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => Err(Error::unsupported(
                format!("broker group {group} is led by an older release; upgrade all brokers"),
            )),
            other => Err(Error::of_response(other)),
        }
    }

    /// Executes an operation on a topic in each of `groups` that hosts the topic. Fails if none does.
    pub(crate) async fn operate_on_hosts<T: FromOutcome>(
        &self,
        groups: &[GroupName],
        operation: Operation,
    ) -> Result<Vec<T>> {
        let (mut results, mut not_found) = (Vec::new(), None);
        for group in groups {
            match self.operate(group, operation.clone()).await {
                Ok(result) => results.push(result),
                Err(error) if error.kind == ErrorKind::NotFound => not_found = Some(error),
                Err(error) => return Err(error),
            }
        }
        not_found.filter(|_| results.is_empty()).map_or(Ok(results), Err)
    }
}

pub(crate) trait FromOutcome: Sized {
    fn from_outcome(outcome: Outcome) -> Option<Self>;
}

impl FromOutcome for () {
    fn from_outcome(_: Outcome) -> Option<Self> {
        Some(())
    }
}

macro_rules! outcomes {
    ($($variant:ident($result:ty),)*) => {$(
        impl FromOutcome for $result {
            fn from_outcome(outcome: Outcome) -> Option<Self> {
                if let Outcome::$variant(result) = outcome { Some(result) } else { None }
            }
        }
    )*};
}

outcomes! {
    Audit(wire::ListAuditResponse),
    AuditEvents(wire::AuditEventPage),
    ConsumerGroup(wire::ConsumerGroup),
    ConsumerGroupDeleted(wire::DeleteConsumerGroupResponse),
    ConsumerGroups(wire::ListConsumerGroupsResponse),
    Cut(wire::CutStepResult),
    DeadLetters(wire::ListDeadLettersResponse),
    DeedNoted(bool),
    Removal(wire::RemovalStepResult),
    Explanation(wire::Explanation),
    Growth(wire::GrowthState),
    HiddenMessages(u64),
    Inspected(wire::Inspected),
    LiteTopics(wire::ShowLiteTopicsResponse),
    MessageCount(wire::MessageCount),
    Messages(wire::QueryMessagesResponse),
    OffsetsReset(wire::ResetOffsetsResponse),
    Quotas(wire::ListQuotasResponse),
    Progress(wire::ProgressPage),
    Redriven(wire::RedriveDeadLettersResponse),
    ResetPreview(wire::ResetPreview),
    Retention(wire::RetentionPart),
    Tiering(wire::TieringPart),
    ScannedBodies(wire::ScannedBodies),
    SearchedStep(wire::SearchedStep),
    Skipped(wire::SkippedInQueue),
    Tail(wire::TailPart),
    Trace(wire::TraceMessageResponse),
    TransactionConflicts(wire::ListTransactionConflictsResponse),
    TransactionResolved(wire::ResolveTransactionResponse),
    UserChanged(wire::ChangeUserResponse),
    Why(wire::WhyPart),
}
