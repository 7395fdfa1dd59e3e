//! Requests with receipt handles: ack, nack, extend and dead letter.
//!
//! Each handle has its own result. The status is 200 only if all succeeded, so that a script which checks the status
//! alone misses no failure.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use ledgermq_common::limits::{ACK_ENTRIES_MAX, INVISIBLE_DURATION_MS_MAX};
use ledgermq_common::{ConsumerGroupName, ReceiptHandle, TopicName};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::validate::receipt_handle;
use ledgermq_edge::request::{AckEntry, ChangeInvisible, Code, GiveUp, GivenUp};

use crate::Problem;
use crate::operation::{Call, Json};
use crate::parameters::within;
use crate::receive::topic_and_group;
use crate::schema::{request, response};

/// Handles of one request that are in flight at once, where each needs its own log entry.
const CONCURRENCY: usize = 32;
/// The leader takes a shorter duration for a nack with the delay of the retry policy.
const INVISIBLE_MS_MIN: u64 = 2;

request! {
    pub(crate) struct Handles requires ["handles"] {
        /// The `handle` of each delivery; at most 1024.
        pub handles: Vec<String>,
    }
}

request! {
    pub(crate) struct NackRequest requires ["handles"] {
        /// The `handle` of each delivery; at most 1024.
        pub handles: Vec<String>,
        /// The time until the next delivery: 0 to 43200000. By default the group's retry policy decides.
        pub delay_ms: Option<u64>,
    }
}

request! {
    pub(crate) struct ExtendRequest requires ["handles", "invisible_ms"] {
        /// The `handle` of each delivery; at most 1024.
        pub handles: Vec<String>,
        /// The time from now until the leases end: 2 to 43200000.
        pub invisible_ms: u64,
    }
}

response! {
    pub(crate) struct HandleResults {
        /// In the order of the request.
        pub results: Vec<HandleResult>,
    }
}

response! {
    /// The result for one receipt handle.
    pub(crate) struct HandleResult {
        /// 200, or the HTTP status of the error.
        pub status: u16,
        /// After extend: the new receipt handle.
        pub handle: Option<String>,
        pub code: Option<String>,
        pub detail: Option<String>,
    }
}

/// The new handle, if the client gets one.
type Outcome = Result<Option<ReceiptHandle>, Problem>;

struct Receipts<'c> {
    call: &'c Call,
    topic: TopicName,
    group: ConsumerGroupName,
    handles: Vec<Result<ReceiptHandle, Problem>>,
}

impl<'c> Receipts<'c> {
    fn new(call: &'c Call, intent: Intent<'_>, handles: &[String]) -> Result<Self, Problem> {
        call.authorize(intent)?;
        let (topic, group) = topic_and_group(call)?;
        if handles.len() > ACK_ENTRIES_MAX {
            let detail = format!("handles has {} entries; the limit is {ACK_ENTRIES_MAX}", handles.len());
            return Err(Problem::of(Code::PayloadTooLarge, detail));
        }
        let handles = handles.iter().map(|handle| Ok(receipt_handle(handle)?)).collect();
        Ok(Self { call, topic, group, handles })
    }

    async fn each<F: Future<Output = Outcome>>(&self, settle: impl Fn(ReceiptHandle) -> F) -> Vec<Outcome> {
        let settled: Vec<_> =
            self.handles.iter().cloned().map(|handle| handle.map(&settle)).map(flatten).collect();
        stream::iter(settled).buffered(CONCURRENCY).collect().await
    }

    async fn change(
        &self,
        handle: ReceiptHandle,
        invisible_ms: Option<u64>,
    ) -> Result<ReceiptHandle, Problem> {
        let (topic, consumer_group) = (self.topic.clone(), self.group.clone());
        let change =
            ChangeInvisible { topic, consumer_group, handle, invisible_ms, suspend: false, lite_topic: None };
        Ok(self.call.web.edge().consumer().change_invisible(&self.call.context, change).await?)
    }

    /// Tells the streams of this node which deliveries have ended, or for how long they were extended.
    fn finish(
        &self,
        outcomes: Vec<Outcome>,
        extension: Option<Duration>,
    ) -> Result<Json<HandleResults>, Problem> {
        let done = self.handles.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        let done: Vec<ReceiptHandle> = done.filter_map(|(handle, _)| handle.as_ref().ok().copied()).collect();
        self.call.web.0.windows.update(&self.topic, &self.group, &done, extension);

        let failures = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let (failed, worst) =
            (failures.clone().count(), failures.max_by_key(|problem| problem.status).cloned());
        let results: Vec<HandleResult> = outcomes.into_iter().map(result).collect();
        match worst {
            None => Ok(Json(HandleResults { results })),
            Some(worst) => {
                let detail = format!("{failed} of {} handles failed: {}", results.len(), worst.detail);
                Err(Problem { detail, results: Some(results), ..worst })
            }
        }
    }
}

async fn flatten(outcome: Result<impl Future<Output = Outcome>, Problem>) -> Outcome {
    outcome?.await
}

fn result(outcome: Outcome) -> HandleResult {
    match outcome {
        Ok(handle) => HandleResult {
            status: StatusCode::OK.as_u16(),
            handle: handle.map(|handle| handle.encode()),
            ..HandleResult::default()
        },
        Err(Problem { status, code, detail, .. }) => HandleResult {
            status: status.as_u16(),
            handle: None,
            code: Some(code.to_owned()),
            detail: Some(detail),
        },
    }
}

fn consume(call: &Call) -> Intent<'_> {
    Intent::Consume { topic: call.path("topic"), group: call.path("group") }
}

pub(crate) async fn ack(call: Call, request: Handles) -> Result<Json<HandleResults>, Problem> {
    let receipts = Receipts::new(&call, consume(&call), &request.handles)?;
    let entry =
        |handle: &ReceiptHandle| AckEntry { handle: *handle, message_id: String::new(), lite_topic: None };
    let entries = receipts.handles.iter().flatten().map(entry).collect();
    let mut acked = call
        .web
        .edge()
        .consumer()
        .ack(&call.context, &receipts.topic, &receipts.group, entries)
        .await
        .into_iter();
    let outcomes = receipts.handles.iter().map(|handle| {
        handle.clone()?;
        acked.next().expect("the edge returns a result for each entry").1?;
        Ok(None)
    });
    receipts.finish(outcomes.collect(), None)
}

pub(crate) async fn nack(call: Call, request: NackRequest) -> Result<Json<HandleResults>, Problem> {
    let receipts = &Receipts::new(&call, Intent::Participate(call.path("group")), &request.handles)?;
    let checked = |ms| within(Code::IllegalInvisibleTime, "delay_ms", ms, 0..=INVISIBLE_DURATION_MS_MAX);
    let delay_ms = request.delay_ms.map(checked).transpose()?.map(|ms| ms.max(INVISIBLE_MS_MIN));
    let outcomes =
        receipts.each(|handle| async move { receipts.change(handle, delay_ms).await.map(|_| None) }).await;
    receipts.finish(outcomes, None)
}

pub(crate) async fn extend(call: Call, request: ExtendRequest) -> Result<Json<HandleResults>, Problem> {
    let receipts = &Receipts::new(&call, Intent::Participate(call.path("group")), &request.handles)?;
    let allowed = INVISIBLE_MS_MIN..=INVISIBLE_DURATION_MS_MAX;
    let ms = within(Code::IllegalInvisibleTime, "invisible_ms", request.invisible_ms, allowed)?;
    let outcomes =
        receipts.each(|handle| async move { receipts.change(handle, Some(ms)).await.map(Some) }).await;
    receipts.finish(outcomes, Some(Duration::from_millis(ms)))
}

pub(crate) async fn dead_letter(call: Call, request: Handles) -> Result<Json<HandleResults>, Problem> {
    let receipts = &Receipts::new(&call, consume(&call), &request.handles)?;
    let give_up = |handle| async move {
        let (topic, consumer_group) = (receipts.topic.clone(), receipts.group.clone());
        let give_up = GiveUp {
            topic,
            consumer_group,
            what: GivenUp::Delivery(handle),
            attempts: 0,
            lite_topic: None,
            rejects_stale_handle: true,
        };
        receipts.call.web.edge().consumer().give_up(&receipts.call.context, give_up).await?;
        Ok(None)
    };
    let outcomes = receipts.each(give_up).await;
    receipts.finish(outcomes, None)
}
