//! Executes the plan of an operation, and completes it.
//!
//! | A step | Consequence |
//! |---|---|
//! | gets no response | The operation stays open. Whoever resumes it repeats the plan from its start. |
//! | is superseded by a later step | Another node is further, so the step is skipped. |
//! | is rejected for good | The operation is given up. The parts that exist are the topic; none is rolled back. |
//!
//! The entry that completes an operation lists the parts as their leaders report them.

use std::collections::BTreeMap;
use std::mem::discriminant;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use ledgermq_common::{GroupId, GroupName, TopicName};
use ledgermq_proto::admin::catalog_operation::Change;
use ledgermq_proto::admin::directory_operation::{Complete, Kind};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{
    CatalogEntry, DescribeGrowth, GroupOperationResult, GroupQueues, GroupState, GrowTopic, OpenOperation,
    OperationFence, OperationSubject, StampedPart,
};
use ledgermq_proto::forward::forward_request::Request;
use ledgermq_proto::forward::operation_plan::{Resize, Step};
use ledgermq_proto::forward::{ForwardRequest, OperationPlan};
use prost::Message as _;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::{Described, Listing, POLL, directory_request, request_of};
use crate::metadata::Metadata;
use crate::metadata::catalog::numbering::{self, Report, Verdict};
use crate::metadata::topics::order_for;
use crate::request::{
    CallContext, Code, Condition, GroupRequest, GroupResponse, Refused, TopicDescription, answer_by,
    topic_not_found, wire,
};

/// The step after a plan that succeeded, which writes the final stamps.
const STAMP_STEP: u32 = u32::MAX - 2;
/// Excludes the rest of a plan that is given up. Its final stamps are the step after this one.
const GIVE_UP_STEP: u32 = u32::MAX - 1;

/// By the id of the broker group.
pub(super) type Parts = BTreeMap<u32, StampedPart>;

pub(super) fn plan_of(operation: &OpenOperation) -> Result<OperationPlan, Refused> {
    OperationPlan::decode(operation.plan.clone()).map_err(|error| {
        Refused::new(
            Code::InternalServerError,
            format!("the plan of operation {} is malformed: {error}", operation.id),
        )
    })
}

/// Whether two consecutive steps are the same kind of request to different broker groups. The names must rise, so that
/// no group is twice in a series of them.
fn may_overlap(one: &Step, next: &Step) -> bool {
    let kind = |of: &ForwardRequest| {
        let operation =
            if let Some(Request::Operation(of)) = &of.request { of.operation.as_ref() } else { None };
        (of.request.as_ref().map(discriminant), operation.map(discriminant))
    };
    one.request
        .as_ref()
        .zip(next.request.as_ref())
        .is_some_and(|(one, next)| one.group < next.group && kind(one) == kind(next))
}

fn is_temporary(refused: &Refused) -> bool {
    matches!(
        refused.code,
        Code::HaNotAvailable | Code::ProxyTimeout | Code::TooManyRequests | Code::InternalServerError
    ) && !refused.is_disk_full()
}

impl Metadata {
    /// Finishes the open operation on a subject, if it has one.
    pub async fn resume(&self, context: &CallContext, subject: &OperationSubject) -> Result<(), Refused> {
        self.settled_listing(context, subject).await.map(drop)
    }

    /// The directory at a moment when the subject has no open operation.
    pub(super) async fn settled_listing(
        &self,
        context: &CallContext,
        subject: &OperationSubject,
    ) -> Result<Listing, Refused> {
        loop {
            let listing = self.listing(context, vec![subject.clone()]).await?;
            let Some(open) = listing.page.operations.first().cloned() else { return Ok(listing) };
            if let Some(refused) = self.finish(context, listing, open).await? {
                tracing::warn!(?subject, %refused, "an interrupted change could not be finished; check its subject");
            }
        }
    }

    pub(super) async fn execute_unrecorded(
        &self,
        context: &CallContext,
        subject: &OperationSubject,
        plan: &OperationPlan,
    ) -> Result<(), Refused> {
        for step in &plan.steps {
            self.execute_step(context, subject, step).await?;
        }
        self.forget_parts(&subject.topic);
        Ok(())
    }

    /// Returns once the operation is complete, with the reason if it was given up.
    pub(super) fn finish<'a>(
        &'a self,
        context: &'a CallContext,
        mut listing: Listing,
        open: OpenOperation,
    ) -> BoxFuture<'a, Result<Option<Refused>, Refused>> {
        Box::pin(async move {
            let (context, plan, id) = (&context.by_this_node(), plan_of(&open)?, open.id);
            let subject = open.subject.clone().unwrap_or_default();
            let mut fence = OperationFence {
                operation: id,
                step: STAMP_STEP,
                oldest_open: listing.page.oldest_open,
                subject: open.subject,
                groups: plan.groups.clone(),
                settings: plan.settings.clone(),
            };
            let (failure, newest_seen) = self.execute_steps(context, &subject, &fence, &plan).await?;
            if failure.is_some() {
                fence.step = GIVE_UP_STEP;
                self.stamp(context, &listing, &plan.affected, fence.clone()).await?;
                fence.step += 1;
            }
            while listing.page.operations.iter().any(|open| open.id == id) {
                let change = match TopicName::parse(&subject.topic) {
                    Ok(name) => Some(self.observe(context, &listing, &name, &plan, &fence).await?),
                    Err(_) => None,
                };
                let error = failure.as_ref().map(|refused| refused.message.clone()).unwrap_or_default();
                let complete = Complete { subject: Some(subject.clone()), id, change, error, newest_seen };
                listing = self.directory_call(context, Kind::Complete(complete)).await?;
            }
            self.forget_parts(&subject.topic);
            let error = Some(listing.page.error).filter(|error| !error.is_empty());
            Ok(error.map(|error| match failure {
                Some(own) if own.message.starts_with(&error) => own,
                _ => Refused::new(Code::PreconditionFailed, error),
            }))
        })
    }

    /// Returns why the operation must be given up, and the newest operation that a broker group has seen.
    async fn execute_steps(
        &self,
        context: &CallContext,
        subject: &OperationSubject,
        fence: &OperationFence,
        plan: &OperationPlan,
    ) -> Result<(Option<Refused>, u64), Refused> {
        let mut numbers = 1..;
        for wave in plan.steps.chunk_by(|one, next| !subject.topic.is_empty() && may_overlap(one, next)) {
            let mut calls = Vec::new();
            for (step, number) in wave.iter().zip(&mut numbers) {
                let fenced =
                    context.on_condition(Condition::Step(OperationFence { step: number, ..fence.clone() }));
                calls.push(async move { self.execute_step(&fenced, subject, step).await });
            }
            // The consumer groups must start in a part that exists, also if that has to wait for disk space.
            let is_required = wave.iter().any(|step| step.start_subscribers.is_some());
            for result in join_all(calls).await {
                match result {
                    // The reason is recorded only if the operation is still open.
                    Ok(Some(Answered::Directory(page)))
                        if page.superseded_by > fence.operation || page.superseded_at >= GIVE_UP_STEP =>
                    {
                        let why = "a broker group no longer accepts the steps of this change; retry";
                        return Ok((Some(Refused::new(Code::HaNotAvailable, why)), page.superseded_by));
                    }
                    Ok(_) => {}
                    Err(refused) if is_temporary(&refused) || (is_required && refused.is_disk_full()) => {
                        return Err(refused);
                    }
                    Err(refused) => return Ok((Some(refused), 0)),
                }
            }
        }
        Ok((None, 0))
    }

    async fn execute_step(
        &self,
        context: &CallContext,
        subject: &OperationSubject,
        step: &Step,
    ) -> Result<Option<Answered>, Refused> {
        if let Some(start) = &step.start_subscribers {
            let [former, joined] = [&start.former, &start.joined]
                .map(|names| Vec::from_iter(names.iter().filter_map(|name| GroupName::parse(name).ok())));
            for group in joined {
                Box::pin(self.start_subscribers(context, &wire::topic(&subject.topic)?, &former, &group))
                    .await?;
            }
            return Ok(None);
        }
        if let Some(resize) = &step.resize {
            return Box::pin(self.resize(context, &wire::topic(&subject.topic)?, resize)).await;
        }
        let (group, _, request) = wire::read_request(step.request.clone().unwrap_or_default())?;
        if self.router.topology().is_removed(&group) {
            return Err(Refused::new(
                Code::PreconditionFailed,
                format!("broker group {group} has been removed"),
            ));
        }
        self.call_step(context, &group, &request).await
    }

    async fn call_step(
        &self,
        context: &CallContext,
        group: &GroupName,
        request: &GroupRequest,
    ) -> Result<Option<Answered>, Refused> {
        match self.router.call(group, context, request).await {
            Ok(GroupResponse::Refused(Refused { code: Code::NotImplemented, .. })) => {
                let why = format!("broker group {group} is led by an older release; upgrade all brokers");
                Err(Refused::new(Code::NotImplemented, why))
            }
            Ok(GroupResponse::Refused(refused)) => Err(refused),
            Ok(GroupResponse::Operation(GroupOperationResult { result })) => Ok(result),
            Ok(_) => Ok(None),
            Err(failed) => Err(failed.into()),
        }
    }

    /// The leader of the [`growth_home`] drives the generation; this begins it and waits for it.
    async fn resize(
        &self,
        fenced: &CallContext,
        name: &TopicName,
        resize: &Resize,
    ) -> Result<Option<Answered>, Refused> {
        let (context, queues) = (&CallContext { condition: None, ..fenced.clone() }, resize.queues);
        let groups = Vec::from_iter(resize.groups.iter().filter_map(|group| GroupName::parse(group).ok()));
        let described = self.describe_in(context, &groups, name).await?;
        let home = growth_home(&described).filter(|_| described.len() == groups.len());
        let home = home.ok_or_else(|| topic_not_found(name.as_str()))?;
        let (mut present, mut joining) = (Vec::new(), Vec::new());
        for (group, topic) in &described {
            let list = if has_only_joined(group, topic) { &mut joining } else { &mut present };
            list.push(queues_in((group, topic)));
        }
        let begin = GrowTopic { topic: name.to_string(), queues, present, joining };
        let begin =
            if resize.may_shrink { Operation::ResizeTopic(begin) } else { Operation::GrowTopic(begin) };
        let mut state = self.call_step(fenced, &home, &request_of(begin)).await?;
        while matches!(&state, Some(Answered::Growth(growth)) if growth.next.is_some()) {
            if Instant::now() + 2 * POLL >= answer_by(context) {
                let why = format!(
                    "topic {name} is growing to {queues} queues in each group; `ledgermq admin topic show` reports the progress"
                );
                return Err(Refused::new(Code::ProxyTimeout, why));
            }
            sleep(POLL).await;
            let describe = Operation::DescribeGrowth(DescribeGrowth { topic: name.to_string() });
            state = self.call_step(context, &home, &request_of(describe)).await?;
        }
        Ok(state)
    }

    async fn stamp(
        &self,
        context: &CallContext,
        listing: &Listing,
        ids: &[u32],
        fence: OperationFence,
    ) -> Result<(), Refused> {
        let (context, request) =
            (context.on_condition(Condition::Step(fence)), directory_request(Kind::Stamp(true)));
        let groups = ids.iter().filter_map(|id| listing.cluster.group_by_id(GroupId(*id)));
        let calls = Vec::from_iter(
            groups.map(|group| self.router.call_if_supported(&group.name, &context, &request)),
        );
        try_join_all(calls).await.map(drop)
    }

    /// Reads the parts, gives all of them the same stamp, and returns the change that lists them.
    async fn observe(
        &self,
        context: &CallContext,
        listing: &Listing,
        name: &TopicName,
        plan: &OperationPlan,
        fence: &OperationFence,
    ) -> Result<Change, Refused> {
        let mut parts = self.parts(context, listing, &plan.affected, std::slice::from_ref(name)).await?;
        let parts = parts.remove(name.as_str()).unwrap_or_default();
        let groups = Vec::from_iter(parts.keys().copied());
        let stale = parts.iter().filter(|(_, part)| part.epoch != fence.operation || part.groups != groups);
        let stale = Vec::from_iter(stale.map(|(id, _)| *id));
        self.stamp(context, listing, &stale, OperationFence { groups, ..fence.clone() }).await?;

        let present = listing.entry(name.as_str());
        let mut entry = entry_of(listing, name, &parts).filter(|_| !(plan.deletes && parts.is_empty()));
        if let Some(new) = entry.as_mut().filter(|entry| entry.number == 0) {
            new.salt = numbering::salt_from(xxh3_64(&fence.operation.to_le_bytes()));
        }
        Ok(Change { name: name.to_string(), version: present.map_or(0, |entry| entry.version), entry })
    }
}

/// The entry that lists these parts. A topic that was lost keeps its entry, and with it its offsets.
pub(super) fn entry_of(listing: &Listing, name: &TopicName, parts: &Parts) -> Option<CatalogEntry> {
    let has_left =
        |id: &u32| listing.groups.groups.iter().any(|of| of.id == *id && of.state() >= GroupState::Drained);
    // Partition numbers have no gaps, so a topic that leaves a broker group is numbered again. The removal has checked
    // that it has no offsets, which it has not for a topic whose part was gone before.
    let present = listing.entry(name.as_str()).filter(|entry| {
        parts.is_empty() || !entry.parts.iter().any(|part| part.queues > 0 && has_left(&part.group))
    });
    let ordered = order_for(name.as_str(), listing.cluster.groups.keys());
    let found =
        ordered.iter().filter_map(|group| parts.get_key_value(&listing.cluster.groups.get(group)?.id.get()));
    let lost =
        present.into_iter().flat_map(|entry| &entry.parts).filter(|part| !parts.contains_key(&part.group));
    let reports = found
        .filter_map(|(id, of)| Some((*id, Report::Has(of.part.as_ref()?))))
        .chain(lost.map(|part| (part.group, Report::Lacks)));
    match numbering::reconcile(name.as_str(), present, &Vec::from_iter(reports)) {
        Verdict::Store(entry) => Some(entry),
        Verdict::Keep | Verdict::Undecided => present.cloned(),
        Verdict::Remove => present.cloned().map(|mut entry| {
            entry.parts.iter_mut().for_each(|part| part.queues = 0);
            entry
        }),
    }
}

/// The broker group that drives the growth of a FIFO topic.
pub fn growth_home(described: &Described) -> Option<GroupName> {
    let placements = described.values().filter_map(|topic| topic.placement.as_ref());
    let newest = placements.max_by_key(|placement| placement.generation);
    newest.map(|placement| placement.layout.home()).or_else(|| described.keys().next()).cloned()
}

/// Whether the broker group has the topic, and no generation routes sends to it.
pub fn has_only_joined(group: &GroupName, topic: &TopicDescription) -> bool {
    topic.placement.as_ref().is_some_and(|placement| placement.layout.queues_of(group) == 0)
}

pub fn queues_in((group, topic): (&GroupName, &TopicDescription)) -> GroupQueues {
    GroupQueues { group: group.to_string(), queues: topic.queues }
}
