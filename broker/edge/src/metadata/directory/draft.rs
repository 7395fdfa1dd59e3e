//! Plans an operation. The caller validates its request against [`Draft::described`], adds steps, and runs the draft:
//!
//! ```text
//! loop {
//!     let mut draft = metadata.draft_topic(context, name).await?;
//!     draft.push(group, request);
//!     if draft.run().await? { break; }
//! }
//! ```
//!
//! A step must be idempotent.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ledgermq_common::devices::STREAMS_MAX;
use ledgermq_common::topic_config::{READ_QUEUES, Values, WRITE_QUEUES};
use ledgermq_common::topic_stamp::is_group_local;
use ledgermq_common::{ConsumerGroupName, GroupName, TopicName};
use ledgermq_proto::admin::directory_operation::{Begin, Kind};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{
    CatalogOperation, GroupOperation, GroupState, GrowTopic, OperationSubject, catalog_operation,
};
use ledgermq_proto::forward::operation_plan::{Resize, StartSubscribers, Step};
use ledgermq_proto::forward::{ForwardRequest, OperationPlan};
use prost::Message as _;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout_at;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Described, Listing, directory_request, request_of, topic_subject};
use crate::metadata::Metadata;
use crate::request::{CallContext, CallFailed, Code, GroupRequest, Refused, answer_by, wire};

/// Lets one request of this node at a time plan for a subject: many sends may find the same topic missing.
#[derive(Default)]
pub(in crate::metadata) struct Drafts {
    locks: parking_lot::Mutex<BTreeMap<String, Weak<Mutex<()>>>>,
    count: AtomicU64,
}

impl Drafts {
    fn lock_of(&self, subject: &OperationSubject) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock();
        if self.count.fetch_add(1, Ordering::Relaxed).is_multiple_of(256) {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let known = locks.entry(format!("{subject:?}")).or_default();
        let lock = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&lock);
        lock
    }
}

/// An operation that is being planned. Nothing has changed until it runs.
pub struct Draft<'a> {
    /// The topic before the operation.
    pub described: Described,
    metadata: &'a Metadata,
    context: &'a CallContext,
    subject: OperationSubject,
    listing: Listing,
    is_recorded: bool,
    plan: OperationPlan,
    /// The queues of the topic after the steps so far.
    queues: BTreeMap<GroupName, u32>,
    frees_space: bool,
    authorized: Result<(), Refused>,
    _lock: OwnedMutexGuard<()>,
}

impl Metadata {
    /// First finishes the topic's open operation, if it has one.
    pub fn draft_topic<'a>(
        &'a self,
        context: &'a CallContext,
        name: &'a TopicName,
    ) -> BoxFuture<'a, Result<Draft<'a>, Refused>> {
        Box::pin(self.draft_topic_with(context, name, None))
    }

    /// `unlisted` is a broker group that may have the topic without the directory knowing it.
    pub(super) async fn draft_topic_with<'a>(
        &'a self,
        context: &'a CallContext,
        name: &TopicName,
        unlisted: Option<&GroupName>,
    ) -> Result<Draft<'a>, Refused> {
        let mut draft = self.draft(context, topic_subject(name)).await?;
        let mut groups = draft.listing.groups_to_ask(name.as_str());
        groups.extend(
            unlisted.filter(|group| !groups.contains(group) && draft.all_groups().contains(group)).cloned(),
        );
        draft.described = self.describe_in(&context.by_this_node(), &groups, name).await?;
        draft.queues = draft.described.iter().map(|(group, topic)| (group.clone(), topic.queues)).collect();
        Ok(draft)
    }

    pub fn draft_consumer_group<'a>(
        &'a self,
        context: &'a CallContext,
        name: &ConsumerGroupName,
    ) -> BoxFuture<'a, Result<Draft<'a>, Refused>> {
        Box::pin(
            self.draft(context, OperationSubject { topic: String::new(), consumer_group: name.to_string() }),
        )
    }

    async fn draft<'a>(
        &'a self,
        context: &'a CallContext,
        subject: OperationSubject,
    ) -> Result<Draft<'a>, Refused> {
        let lock = timeout_at(answer_by(context), self.drafts.lock_of(&subject).lock_owned()).await;
        let _lock = lock.map_err(|_| CallFailed::DeadlinePassed)?;
        let mut listing = self.settled_listing(context, &subject).await?;
        // A directory that is in use without a list belongs to a cluster with one group.
        if listing.page.is_supported
            && listing.groups.groups.is_empty()
            && listing.cluster.groups.len() > 1
            && Box::pin(self.list_groups(context, false)).await?.is_some()
        {
            listing = self.settled_listing(context, &subject).await?;
        }
        let count = self.drafts.count.load(Ordering::Relaxed);
        let requester = format!("{:?} {} {}", context.peer, context.client_id, self.router.now().get());
        Ok(Draft {
            described: Described::new(),
            metadata: self,
            context,
            is_recorded: !is_group_local(&subject.topic) && self.is_recording(context, &listing).await?,
            subject,
            listing,
            plan: OperationPlan {
                nonce: xxh3_64_with_seed(requester.as_bytes(), count),
                ..Default::default()
            },
            queues: BTreeMap::new(),
            frees_space: false,
            authorized: Ok(()),
            _lock,
        })
    }
}

impl<'a> Draft<'a> {
    /// Whether the directory records the operation, so that it is finished even if this node fails.
    pub fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// The broker groups that take new topics.
    pub fn open_groups(&self) -> Vec<GroupName> {
        self.listing.open_groups()
    }

    /// Those that are draining, too.
    pub fn all_groups(&self) -> Vec<GroupName> {
        self.listing.groups_before(GroupState::Drained)
    }

    /// The queues of the topic in each broker group after the steps so far.
    pub fn queues(&self) -> &BTreeMap<GroupName, u32> {
        &self.queues
    }

    /// The parts that a recorded operation creates have these settings from their first log entry on.
    pub fn create_with(&mut self, settings: Values) {
        self.plan.settings = settings;
    }

    pub fn operate(&mut self, group: &GroupName, operation: Operation) {
        self.push(group, &request_of(operation));
    }

    pub fn push(&mut self, group: &GroupName, request: &GroupRequest) {
        // Another node may execute the step, in its own name.
        if self.authorized.is_ok() {
            self.authorized = self.metadata.router.guard().authorize_request(self.context, request);
        }
        self.note_effect(group, request);
        self.plan.steps.push(self.step(group, request));
    }

    fn step(&self, group: &GroupName, request: &GroupRequest) -> Step {
        let request = ForwardRequest { context: None, ..wire::write_request(group, self.context, request) };
        Step { request: Some(request), ..Step::default() }
    }

    /// Gives a FIFO topic a generation with this number of queues in each of its broker groups.
    pub fn resize(&mut self, queues: u32, may_shrink: bool) -> Result<(), Refused> {
        if let Some(group) =
            self.queues.keys().find(|group| self.listing.state_of(group) >= GroupState::Draining)
        {
            let topic = &self.subject.topic;
            let why = format!(
                "FIFO topic {topic} cannot change its queues while broker group {group} is being removed; retry afterwards"
            );
            return Err(Refused::new(Code::PreconditionFailed, why));
        }
        self.metadata.router.guard().authorize_request(
            self.context,
            &request_of(Operation::GrowTopic(GrowTopic {
                topic: self.subject.topic.clone(),
                ..Default::default()
            })),
        )?;
        self.queues.values_mut().for_each(|count| *count = queues.max(*count));
        let groups = self.queues.keys().map(ToString::to_string).collect();
        self.plan.steps.push(Step { resize: Some(Resize { groups, queues, may_shrink }), ..Step::default() });
        Ok(())
    }

    fn plan_subscribers(&mut self) {
        let (former, joined): (Vec<_>, Vec<_>) = self
            .queues
            .keys()
            .map(ToString::to_string)
            .partition(|group| self.described.contains_key(group.as_str()));
        if !former.is_empty() && !joined.is_empty() && !is_group_local(&self.subject.topic) {
            self.plan.steps.push(Step {
                start_subscribers: Some(StartSubscribers { former, joined }),
                ..Step::default()
            });
        }
    }

    fn note_effect(&mut self, group: &GroupName, request: &GroupRequest) {
        let default = || self.metadata.router.topology().default_queues();
        let queues = match request {
            GroupRequest::DeleteTopic(_) => {
                (self.plan.deletes, self.frees_space) = (true, true);
                self.queues.remove(group);
                None
            }
            GroupRequest::CreateTopic(of) => Some(if of.queues == 0 { default() } else { of.queues }),
            GroupRequest::DescribeTopic(of) => Some(of.queues.unwrap_or_else(default)),
            GroupRequest::Operation(GroupOperation { operation: Some(operation) }) => {
                self.frees_space |=
                    matches!(operation, Operation::SetTopicRetention(_) | Operation::ChangeTopicConfig(_));
                queues_after(operation)
            }
            _ => None,
        };
        if let Some(queues) = queues {
            let count = self.queues.entry(group.clone()).or_default();
            *count = queues.max(*count);
        }
    }

    /// The rules that hold for every operation on a topic.
    pub fn validate(&self) -> Result<(), Refused> {
        self.authorized.clone()?;
        let topic = &self.subject.topic;
        let mut added = self.queues.keys().filter(|group| !self.described.contains_key(*group));
        if let Some(group) = added.find(|group| self.listing.state_of(group) >= GroupState::Draining) {
            let why = format!(
                "broker group {group} is being removed, so topic {topic} cannot use it; choose another"
            );
            return Err(Refused::new(Code::PreconditionFailed, why));
        }
        let before: u32 = self.described.values().map(|topic| topic.queues).sum();
        let after: u32 = self.queues.values().sum();
        if let Some(max) = self.listing.page.queues_max.filter(|max| after > before.max(*max)) {
            let why = format!(
                "topic {topic} would have {after} queues and may have {max}, because all topics that are bound to MQTT \
                 may have {STREAMS_MAX} together; use fewer queues, or `ledgermq admin mqtt unbind` a topic"
            );
            return Err(Refused::new(Code::PreconditionFailed, why));
        }
        Ok(())
    }

    /// Returns `false`, with nothing changed, if another operation came first. The caller then drafts again.
    ///
    /// After an error that a retry can overcome, a recorded operation is finished by the leader of the home group.
    pub fn run(mut self) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            self.validate()?;
            self.plan_subscribers();
            if self.is_recorded && !self.plan.steps.is_empty() {
                let (metadata, context) = (self.metadata, self.context);
                let creates = self.described.is_empty() && !self.queues.is_empty();
                let is_early = creates
                    && self.listing.cluster.groups.len() > 1
                    && !metadata.stays_complete(&self.listing);
                let has_run = self.record().await?;
                if has_run && is_early {
                    metadata.wait_for_first_import(context).await;
                }
                return Ok(has_run);
            }
            self.metadata.execute_unrecorded(self.context, &self.subject, &self.plan).await.map(|()| true)
        })
    }

    /// Without steps, the operation only stamps the parts and lists them.
    pub(super) async fn record(mut self) -> Result<bool, Refused> {
        self.plan.groups = self.listing.ids(self.queues.keys());
        self.plan.affected = self.listing.ids(self.queues.keys().chain(self.described.keys()));
        if !self.queues.keys().eq(self.described.keys()) {
            // No part may claim a set of broker groups that has already changed.
            let staying = self.described.keys().filter(|group| self.queues.contains_key(*group));
            let stamps =
                Vec::from_iter(staying.map(|group| self.step(group, &directory_request(Kind::Stamp(true)))));
            self.plan.steps.splice(..0, stamps);
            // A broker group that is down must fail the request before it becomes one of the topic's.
            let added = Vec::from_iter(
                self.queues.keys().filter(|group| !self.described.contains_key(*group)).cloned(),
            );
            if self.listing.is_complete {
                self.metadata.describe_in(self.context, &added, &wire::topic(&self.subject.topic)?).await?;
            }
        }
        let plan = Bytes::from(self.plan.encode_to_vec());
        let begin = Begin {
            version: self.listing.entry(&self.subject.topic).map_or(0, |entry| entry.version),
            revision: self.listing.groups.revision,
            subject: Some(self.subject.clone()),
            plan: plan.clone(),
            frees_space: self.frees_space,
        };
        let listing = self.metadata.directory_call(self.context, Kind::Begin(begin)).await?;
        let Some(own) = listing.page.operations.iter().find(|open| open.plan == plan).cloned() else {
            return Ok(false);
        };
        self.metadata.finish(self.context, listing, own).await?.map_or(Ok(true), Err)
    }
}

/// The number of queues that a part has at least after this operation.
fn queues_after(operation: &Operation) -> Option<u32> {
    match operation {
        Operation::JoinTopic(of) => Some(of.queues),
        Operation::SetTopicQueues(of) => Some(of.queues),
        Operation::Catalog(CatalogOperation { kind: Some(catalog_operation::Kind::CreatePart(of)) }) => {
            Some(of.queues)
        }
        Operation::ChangeTopicConfig(of) => [READ_QUEUES, WRITE_QUEUES]
            .iter()
            .filter_map(|count| of.settings.get(count.key)?.parse().ok())
            .max(),
        _ => None,
    }
}
