//! The requests of a consumer that uses leases, with their retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::limits::RECEIVE_BATCH_MESSAGES_MAX;
use ledgermq_proto::framing::framed;
use ledgermq_proto::rocketmq as wire;
use ledgermq_proto::rocketmq::receive_message_response::Content;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ConsumerOptions, POLL_MARGIN};
use crate::error::{AckError, MalformedAnswer, ReceiveError, Refused};
use crate::message::{ReceivedMessage, Unusable, duration};
use crate::retry::{Budget, CallFailure, Line, Verdict, call, judge, may_pass};
use crate::session::{Session, messaging};
use crate::transport::{Call, Rpc};

const ROUTE_REFRESH: Duration = Duration::from_secs(30);
/// The shortest delay that the broker takes literally. For a shorter one it applies the retry policy.
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(2);

/// Identifies a delivery to the broker.
pub(crate) type Receipt = wire::AckMessageEntry;

pub(crate) fn receipt_of(message: &ReceivedMessage) -> Receipt {
    Receipt {
        message_id: message.message_id.clone(),
        receipt_handle: message.receipt_handle.clone(),
        lite_topic: message.lite_topic.clone(),
    }
}

pub(crate) struct Calls {
    pub session: Arc<Session>,
    pub options: ConsumerOptions,
    routes: Mutex<BTreeMap<String, Route>>,
}

#[derive(Clone)]
struct Route {
    brokers: Vec<wire::Broker>,
    read: Instant,
}

/// One long poll of one subscription.
pub(crate) struct Receive {
    /// An index into `ConsumerOptions::subscriptions`.
    pub subscription: usize,
    /// Selects the broker group that is asked first.
    pub turn: usize,
    pub count: u32,
    pub wait: Duration,
    /// A later receive with the same id gets the same deliveries. Only the first attempt has it: a node that failed an
    /// attempt releases the deliveries of its id, possibly after a retry has given them to the application.
    pub attempt_id: Option<String>,
}

impl Calls {
    pub fn new(session: Arc<Session>, options: ConsumerOptions) -> Self {
        Self { session, options, routes: Mutex::default() }
    }

    pub fn topic(&self, subscription: usize) -> &str {
        &self.options.subscriptions[subscription].0
    }

    pub async fn receive(&self, mut receive: Receive) -> Result<Batch, ReceiveError> {
        let (topic, filter) = &self.options.subscriptions[receive.subscription];
        let brokers = self.brokers_of(topic).await?;
        let broker = &brokers[receive.turn % brokers.len()];
        let until = Instant::now() + receive.wait;
        let budget = Budget {
            operation: "receive",
            deadline: until + POLL_MARGIN,
            attempt: receive.wait + POLL_MARGIN,
            hedged: false,
            line: Line::None,
        };
        let (batch, _) = call(&self.session.connections, budget, |live, time| {
            let wait = until.saturating_duration_since(Instant::now());
            let request = wire::ReceiveMessageRequest {
                group: self.session.group(),
                message_queue: Some(wire::MessageQueue {
                    topic: Some(self.session.resource(topic)),
                    id: -1,
                    permission: wire::Permission::Read as i32,
                    broker: Some(broker.clone()),
                    accept_message_types: Vec::new(),
                }),
                filter_expression: Some(filter.to_wire()),
                batch_size: i32::try_from(receive.count.min(RECEIVE_BATCH_MESSAGES_MAX)).unwrap_or(1),
                invisible_duration: Some(duration(self.options.invisible_duration)),
                auto_renew: false,
                long_polling_timeout: Some(duration(wait)),
                attempt_id: receive.attempt_id.take(),
            };
            let sent = live.call(Rpc::Receive, self.session.headers(time), framed(&request));
            async move { read_batch(sent?, &broker.name).await }
        })
        .await?;
        let body_bytes = batch.messages.iter().map(|message| message.body.len()).sum();
        self.session.connections.counters().received(batch.messages.len(), body_bytes);
        Ok(batch)
    }

    /// Returns one result for each receipt, in their order.
    pub async fn ack(&self, topic: &str, entries: Vec<Receipt>) -> Vec<Result<(), AckError>> {
        let count = entries.len();
        let request = wire::AckMessageRequest {
            group: self.session.group(),
            topic: Some(self.session.resource(topic)),
            entries,
        };
        let body = framed(&request);
        let outcome = call(&self.session.connections, self.session.budget("ack"), |live, time| {
            let sent = live.call(Rpc::Ack, self.session.headers(time), body.clone());
            async move { Ok(judge_ack(sent?.answer().await?, count)) }
        })
        .await;
        match outcome {
            Ok((results, _)) => {
                let acknowledged = results.iter().filter(|result| result.is_ok()).count();
                self.session.connections.counters().acknowledged(acknowledged);
                results.into_iter().map(|result| result.map_err(AckError::from)).collect()
            }
            Err(failure) => vec![Err(AckError::from(failure)); count],
        }
    }

    /// Makes the lease end after `invisible`, and replaces the receipt handle.
    pub async fn change_lease(
        &self,
        topic: &str,
        receipt: &mut Receipt,
        invisible: Duration,
    ) -> Result<(), AckError> {
        self.change_invisible(topic, receipt, invisible, None).await
    }

    /// Like [`Self::change_lease`], but the end of the lease counts no delivery attempt.
    pub async fn suspend(
        &self,
        topic: &str,
        receipt: &mut Receipt,
        invisible: Duration,
    ) -> Result<(), AckError> {
        self.change_invisible(topic, receipt, invisible, Some(true)).await
    }

    /// Returns the message to its consumer group without counting a delivery attempt.
    pub async fn release(&self, topic: &str, receipt: &Receipt) -> Result<(), AckError> {
        match self.suspend(topic, &mut receipt.clone(), DELAY_MIN).await {
            // The consumer group has the message back already, possibly by an earlier attempt of this request.
            Err(AckError::Refused(refused)) if refused.code == wire::Code::InvalidReceiptHandle as i32 => {
                Ok(())
            }
            released => released,
        }
    }

    pub async fn dead_letter(&self, topic: &str, receipt: &mut Receipt) -> Result<(), AckError> {
        // The broker also responds with OK to a stale receipt handle, because RocketMQ's SDKs would retry an error
        // for ever. A renewal fails for such a handle, and otherwise keeps it valid for the next request.
        self.change_lease(topic, receipt, self.options.invisible_duration).await?;
        let request = wire::ForwardMessageToDeadLetterQueueRequest {
            group: self.session.group(),
            topic: Some(self.session.resource(topic)),
            receipt_handle: receipt.receipt_handle.clone(),
            message_id: receipt.message_id.clone(),
            lite_topic: receipt.lite_topic.clone(),
            ..Default::default()
        };
        let ((), _) = call(&self.session.connections, self.session.budget("dead letter"), |live, time| {
            let request = self.session.request(request.clone(), time);
            async move {
                let answer =
                    messaging(live).forward_message_to_dead_letter_queue(request).await?.into_inner();
                Ok(judge(answer.status, ()))
            }
        })
        .await?;
        Ok(())
    }

    async fn change_invisible(
        &self,
        topic: &str,
        receipt: &mut Receipt,
        invisible: Duration,
        suspend: Option<bool>,
    ) -> Result<(), AckError> {
        let request = wire::ChangeInvisibleDurationRequest {
            group: self.session.group(),
            topic: Some(self.session.resource(topic)),
            receipt_handle: receipt.receipt_handle.clone(),
            invisible_duration: Some(duration(invisible)),
            message_id: receipt.message_id.clone(),
            lite_topic: receipt.lite_topic.clone(),
            suspend,
        };
        let budget = self.session.budget("change invisible duration").once_at_a_time();
        let (handle, _) = call(&self.session.connections, budget, |live, time| {
            let request = self.session.request(request.clone(), time);
            async move {
                let answer = messaging(live).change_invisible_duration(request).await?.into_inner();
                Ok(judge(answer.status, answer.receipt_handle))
            }
        })
        .await?;
        if !handle.is_empty() {
            receipt.receipt_handle = handle;
        }
        Ok(())
    }

    async fn brokers_of(&self, topic: &str) -> Result<Vec<wire::Broker>, ReceiveError> {
        let known = self.routes.lock().get(topic).cloned();
        if let Some(route) = &known
            && route.read.elapsed() < ROUTE_REFRESH
        {
            return Ok(route.brokers.clone());
        }
        let request = wire::QueryRouteRequest { topic: Some(self.session.resource(topic)), endpoints: None };
        let answer = call(&self.session.connections, self.session.budget("query route"), |live, time| {
            let request = self.session.request(request.clone(), time);
            async move {
                let answer = messaging(live).query_route(request).await?.into_inner();
                Ok(judge(answer.status, answer.message_queues))
            }
        });
        // Boxed, or every receive would carry the room for it.
        let queues = match (Box::pin(answer).await, known) {
            (Ok((queues, _)), _) => queues,
            // An old route still leads to every message; only a new group would be missed.
            (Err(CallFailure::NoAnswer(_)), Some(route)) => return Ok(route.brokers),
            (Err(failure), _) => return Err(failure.into()),
        };
        let mut brokers: BTreeMap<String, wire::Broker> = BTreeMap::new();
        for broker in queues.into_iter().filter_map(|queue| queue.broker) {
            brokers.insert(broker.name.clone(), broker);
        }
        let brokers: Vec<_> = brokers.into_values().collect();
        if brokers.is_empty() {
            let what = "a route without a queue".to_owned();
            return Err(MalformedAnswer { operation: "query route", what }.into());
        }
        let route = Route { brokers: brokers.clone(), read: Instant::now() };
        self.routes.lock().insert(topic.to_owned(), route);
        Ok(brokers)
    }
}

/// The response to a receive.
#[derive(Default)]
pub(crate) struct Batch {
    pub messages: Vec<ReceivedMessage>,
    /// The message group of each message.
    pub message_groups: Vec<Option<String>>,
    /// The first message that was withheld, with the number of messages before it.
    pub unusable: Option<(usize, ReceiveError)>,
}

impl Batch {
    /// Fails only if the response had nothing but unusable messages.
    pub fn usable(self) -> Result<Vec<ReceivedMessage>, ReceiveError> {
        match self.unusable {
            Some((_, error)) if self.messages.is_empty() => Err(error),
            Some((_, error)) => {
                tracing::error!(%error, "message not delivered to the application");
                Ok(self.messages)
            }
            None => Ok(self.messages),
        }
    }

    fn push(&mut self, mut message: wire::Message, broker: &str) {
        let message_group = message.system_properties.as_mut().and_then(|system| system.message_group.take());
        let error = match ReceivedMessage::from_wire(message, broker) {
            Ok(message) => {
                self.messages.push(message);
                self.message_groups.push(message_group.filter(|group| !group.is_empty()));
                return;
            }
            Err(Unusable::Corrupt(error)) => error.into(),
            Err(Unusable::Malformed(error)) => error.into(),
        };
        self.unusable.get_or_insert((self.messages.len(), error));
    }
}

/// Reads the answer to its end. A stream that breaks after messages still gave those messages.
async fn read_batch(sent: Call, broker: &str) -> Result<Verdict<Batch>, tonic::Status> {
    let mut batch = Batch::default();
    let mut status = None;
    let read = sent.each(|item: wire::ReceiveMessageResponse| match item.content {
        Some(Content::Status(received)) => status = Some(received),
        Some(Content::Message(message)) => batch.push(message, broker),
        Some(Content::DeliveryTimestamp(_)) | None => {}
    });
    let trailers = match read.await {
        Err(_) if !batch.messages.is_empty() => return Ok(Verdict::Done(batch)),
        read => read?,
    };
    if let Some(Ok(storing)) = trailers.get(ledgermq_proto::BROKER_GROUP_TRAILER).map(|name| name.to_str()) {
        batch.messages.iter_mut().for_each(|message| storing.clone_into(&mut message.broker));
    }
    match status {
        Some(status) if status.code == wire::Code::MessageNotFound as i32 => Ok(Verdict::Done(batch)),
        status => Ok(judge(status, batch)),
    }
}

type AckResults = Vec<Result<(), Refused>>;

fn judge_ack(answer: wire::AckMessageResponse, count: usize) -> Verdict<AckResults> {
    if answer.entries.len() != count {
        // Without one entry for each message only the status for all says anything.
        return judge(answer.status, std::iter::repeat_with(|| Ok(())).take(count).collect());
    }
    let mut results = AckResults::with_capacity(count);
    for entry in answer.entries {
        match entry.status.or_else(|| answer.status.clone()) {
            Some(status) if status.code == wire::Code::Ok as i32 => results.push(Ok(())),
            // Acknowledging twice is harmless, so the whole request is repeated.
            Some(status) if may_pass(status.code) => {
                return Verdict::TryAgain { code: status.code, message: status.message };
            }
            Some(status) => {
                results.push(Err(Refused { operation: "ack", code: status.code, message: status.message }))
            }
            None => return Verdict::Malformed { what: "an entry without a status".to_owned() },
        }
    }
    Verdict::Done(results)
}
