//! Ending transactions, and check-back by long poll.
//!
//! An HTTP producer has no connection over which a check could be pushed. A poll registers it as a producer of the
//! topic while it waits. A check counts only if a poll accepts it, and a poll accepts none after it has responded.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::TransactionId;
use ledgermq_common::limits::LONG_POLLING_MS_MAX;
use ledgermq_edge::policy::response_budget::bytes_of;
use ledgermq_edge::policy::users::{Guard, Intent};
use ledgermq_edge::request::transactions::{
    CHECKS_PER_ANSWER_MAX, Decision, DecisionSource, EndTransaction, TransactionCheck,
};
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::{Arrival, CallContext, CallFailed, Code, GroupRequest, GroupResponse};
use ledgermq_edge::sessions::{Event, Sink};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Problem;
use crate::delivery::{Message, Presenter};
use crate::message::topic_name;
use crate::operation::{Call, Charged, Json};
use crate::parameters::within;
use crate::schema::{Empty, request, response};

/// The node must first tell the leaders about a new poll, and they look for due checks four times a second.
const WAIT_MS_MIN: u64 = 1_000;
/// After the first check, the poll waits this long for the others that the leader handed out with it.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// A single check may be larger.
const CHECKS_BYTES_MAX: usize = 8 * 1024 * 1024;

request! {
    pub(crate) struct EndParameters {
        /// The topic of the half message. Giving it saves a lookup.
        pub topic: Option<String>,
        /// Whether this is the response to a check. The message's trace records it.
        pub from_check: bool,
    }
}

request! {
    pub(crate) struct CheckParameters {
        /// How long to wait for a check: 1000 to 20000. The default is 20000.
        pub wait_ms: Option<u64>,
    }
}

response! {
    pub(crate) struct Checks {
        pub checks: Vec<Check>,
    }
}

response! {
    /// A request for the outcome of a transaction. If the outcome is not known yet, ignore it.
    pub(crate) struct Check {
        pub transaction_id: String,
        /// From 1. After `transactions.checks_max` checks, the transaction is parked.
        pub check_number: u32,
        pub message: Message,
    }
}

/// The identity under which a client sends half messages and polls for checks. It differs from that of the client's
/// connections, which would otherwise be offered checks that they cannot deliver.
pub(crate) fn as_checker(mut context: CallContext) -> CallContext {
    context.client_id.push_str("@checks");
    context
}

pub(crate) async fn commit(call: Call, parameters: EndParameters) -> Result<Json<Empty>, Problem> {
    end(&call, parameters, Decision::Commit).await
}

pub(crate) async fn rollback(call: Call, parameters: EndParameters) -> Result<Json<Empty>, Problem> {
    end(&call, parameters, Decision::Rollback).await
}

async fn end(call: &Call, parameters: EndParameters, decision: Decision) -> Result<Json<Empty>, Problem> {
    let id = TransactionId::parse(call.path("id")).map_err(Invalid::TransactionId)?;
    let topic = match parameters.topic {
        Some(topic) => topic,
        None => topic_of(call, id).await?,
    };
    call.authorize(Intent::Produce(&topic))?;
    let source = if parameters.from_check { DecisionSource::Check } else { DecisionSource::Producer };
    let end = EndTransaction { id, topic: Some(topic_name(&topic)?), decision, source };
    call.web.edge().producer().end_transaction(&call.context, end).await?;
    Ok(Json(Empty {}))
}

/// The node asks in its own name, since a producer may be denied reading its topic. Only the topic's name is used, and
/// the end is authorized for it.
async fn topic_of(call: &Call, id: TransactionId) -> Result<String, Problem> {
    let (edge, context) = (call.web.edge(), call.context.by_this_node());
    let group = edge.producer().group_of_transaction(&context, &id).await?;
    match edge.router().call(&group, &context, &GroupRequest::ShowTransaction(id)).await? {
        GroupResponse::Transaction(shown) => Ok(shown.transaction.unwrap_or_default().topic),
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(CallFailed::WrongAnswer { group }.into()),
    }
}

struct Poll {
    guard: Arc<Guard>,
    context: CallContext,
    /// `None` once the poll has ended.
    checks: Mutex<Option<Vec<TransactionCheck>>>,
    arrived: Notify,
}

struct PollSink(Arc<Poll>);

impl Sink for PollSink {
    fn push(&self, event: Event<'_>) -> bool {
        let (Event::TransactionCheck(check), poll) = (event, &self.0) else { return false };
        if !poll.guard.may_check_with(&poll.context, check.topic.as_str()) {
            return false;
        }
        let mut checks = poll.checks.lock();
        let Some(checks) = checks.as_mut() else { return false };
        let bytes: usize = checks.iter().map(|check| bytes_of(std::slice::from_ref(&check.message))).sum();
        let has_room = checks.len() < CHECKS_PER_ANSWER_MAX && bytes < CHECKS_BYTES_MAX;
        if has_room {
            checks.push(check.clone());
            poll.arrived.notify_one();
        }
        has_room
    }
}

pub(crate) async fn checks(call: Call, parameters: CheckParameters) -> Result<Charged<Checks>, Problem> {
    call.authorize(Intent::Produce(call.path("topic")))?;
    let (edge, topic) = (call.web.edge(), topic_name(call.path("topic"))?);
    let wait_ms = parameters.wait_ms.unwrap_or(LONG_POLLING_MS_MAX);
    let wait_ms = within(Code::IllegalPollingTime, "wait_ms", wait_ms, WAIT_MS_MIN..=LONG_POLLING_MS_MAX)?;
    let hosted = edge.metadata().locate(&call.context, &topic).await?;
    if !hosted.iter().any(|hosted| hosted.description.takes_halves()) {
        let detail =
            format!("topic \"{topic}\" takes no half messages; its message_type must be TRANSACTION");
        return Err(Problem::of(Code::MessagePropertyConflictWithType, detail));
    }
    let poll = Arc::new(Poll {
        guard: Arc::clone(edge.guard()),
        context: as_checker(call.context.clone()),
        checks: Mutex::new(Some(Vec::new())),
        arrived: Notify::new(),
    });
    let channel = edge.clients().open_channel(&poll.context, PollSink(Arc::clone(&poll)));
    channel.record_half_message(&topic);
    let until =
        edge.guard().poll_end(&call.context, tokio::time::Instant::now() + Duration::from_millis(wait_ms));
    tokio::select! {
        () = poll.arrived.notified() => tokio::time::sleep(GATHER_TIME).await,
        () = tokio::time::sleep_until(until) => {}
        () = edge.router().stopping().cancelled() => {}
    }
    let checks = poll.checks.lock().take().unwrap_or_default();
    drop(channel);
    let mut presenter = Presenter::default();
    let check = |check: TransactionCheck| Check {
        transaction_id: check.id.encode(),
        check_number: check.number,
        message: presenter.present(check.message, None),
    };
    let checks = checks.into_iter().map(check).collect();
    Charged::new(&call, Checks { checks }, Arrival::default()).await
}
