//! Sending. Many sends may be in flight at once; each is one request on the shared connection. Those of
//! one message group go one after the other, in the order in which they began.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::{Clock, SystemClock};
use ledgermq_common::limits::{COMMAND_BYTES_MAX, SEND_BATCH_MESSAGES_MAX};
use ledgermq_proto::framing::{decode, framed_with};
use ledgermq_proto::messaging::StoreBatchRequest;
use ledgermq_proto::rocketmq as wire;
use ledgermq_proto::{fields, send_fields};
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use crate::batch::{Batch, BatchReceipt, BatchedReceipt, store};
use crate::error::{BatchError, NoAnswerInTime, SendError};
use crate::message::{Message, SendReceipt, timestamp};
use crate::message_id::MessageIdSource;
use crate::retry::{Budget, CallFailure, Verdict, call, judge, may_pass};
use crate::send_codec::{PlainEncoder, read_offsets};
use crate::send_order::{SendOrder, Turn};
use crate::session::{Session, messaging};
use crate::trace::{self, TraceContext};
use crate::transport::Rpc;

/// For fewer messages, setting up a [`PlainEncoder`] costs more than it saves.
const PLAIN_MESSAGES_MIN: usize = 4;
/// The usual size of an encoded message without its body.
const MESSAGE_OVERHEAD_BYTES: usize = 160;

/// Sends messages, with one request for each call. Cloning is cheap, and clones are one client to the
/// cluster.
///
/// Any number of sends may be in flight. Sends with the same message group are stored in the order in which
/// they were first polled.
#[derive(Clone)]
pub struct Producer {
    session: Arc<Session>,
    ids: MessageIdSource,
    born_host: Arc<str>,
    order: SendOrder,
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("client_id", &self.client_id()).finish_non_exhaustive()
    }
}

impl Producer {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self {
            session,
            ids: MessageIdSource::default(),
            born_host: crate::session::hostname().into(),
            order: SendOrder::default(),
        }
    }

    /// Returns the id by which the cluster knows this producer.
    pub fn client_id(&self) -> &str {
        &self.session.client_id
    }

    /// Sends a message and waits until a majority of its broker group has synced it to disk.
    ///
    /// The request is retried with backoff until the client's total deadline, and the broker deduplicates the
    /// retries. To retry after an error yourself, give the message an [`id`](Message::id).
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, the message may still be stored, even after later messages of its message
    /// group.
    pub async fn send(&self, message: Message) -> Result<SendReceipt, SendError> {
        let receipts = self.send_many(vec![message]).await?;
        let what = "no receipt for a message".to_owned();
        receipts
            .into_iter()
            .next()
            .ok_or_else(|| crate::error::MalformedAnswer { operation: "send", what }.into())
    }

    /// Sends up to 1,024 messages of one topic in one request, which is stored completely or not at all. The
    /// receipts are in the order of the messages.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, either all messages or none may still be stored.
    pub async fn send_many(&self, messages: Vec<Message>) -> Result<Vec<SendReceipt>, SendError> {
        let stored = self.store(messages, wire::MessageType::Normal).await?;
        Ok(stored.map(|(receipt, _)| receipt).collect())
    }

    /// Sends messages of several topics of one broker group in one request, which is stored completely or not
    /// at all.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, either all messages or none may still be stored.
    pub async fn send_batch(&self, batch: Batch) -> Result<BatchReceipt, SendError> {
        batch.check()?;
        let (span, messages) = self.begin(batch.messages, wire::MessageType::Normal);
        let (count, bytes) = (messages.len(), body_bytes(&messages));
        let request = StoreBatchRequest { messages, broker_group: batch.broker_group };
        let outcome = self.store_batch(request).instrument(span.clone()).await;
        self.record(&span, count, bytes, outcome)
    }

    async fn store_batch(&self, request: StoreBatchRequest) -> Result<BatchReceipt, SendError> {
        let count = request.messages.len();
        let budget = self.session.send_budget("send batch");
        let _turn = self.turn(&request.messages, &budget).await?;
        let (stored, attempts) = call(&self.session.connections, budget, |live, time| {
            store(live, self.session.request(request.clone(), time), count)
        })
        .await?;
        Ok(BatchReceipt {
            broker_group: stored.broker_group,
            messages: stored.places.into_iter().map(BatchedReceipt::from).collect(),
            attempts,
        })
    }

    /// The receipt of a half message, and its transaction id.
    pub(crate) async fn send_half(&self, message: Message) -> Result<(SendReceipt, String), SendError> {
        let malformed =
            |what: &str| crate::error::MalformedAnswer { operation: "send", what: what.to_owned() };
        let mut stored = self.store(vec![message], wire::MessageType::Transaction).await?;
        let (receipt, entry) = stored.next().ok_or_else(|| malformed("no receipt for a message"))?;
        match entry.map(|entry| entry.transaction_id).filter(|id| !id.is_empty()) {
            Some(transaction_id) => Ok((receipt, transaction_id)),
            None => Err(malformed("a half message without a transaction id").into()),
        }
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    async fn store(
        &self,
        messages: Vec<Message>,
        message_type: wire::MessageType,
    ) -> Result<impl Iterator<Item = (SendReceipt, Option<wire::SendResultEntry>)>, SendError> {
        check_batch(&messages)?;
        let (count, bytes) = (messages.len(), messages.iter().map(|message| message.body.len()).sum());
        let span = trace::send_span(&messages[0].topic, count);
        let (mut ids, mut ordered) = (Vec::with_capacity(count), Vec::new());
        // Each message is converted, encoded and dropped before the next, while it is in the processor's cache.
        let body = framed_with(bytes + count * MESSAGE_OVERHEAD_BYTES, |out| {
            if let Some(mut encoder) = span.in_scope(|| self.plain_encoder(&messages, message_type)) {
                for mut message in messages {
                    let id = message.id.take().unwrap_or_else(|| self.ids.next_id());
                    encoder.put(out, &message, &id);
                    ids.push(id);
                }
                return;
            }
            for mut message in messages.into_iter().map(span.in_scope(|| self.encoder(message_type))) {
                fields::put_message(out, send_fields::MESSAGES, &message);
                let system = message.system_properties.get_or_insert_default();
                ids.push(std::mem::take(&mut system.message_id));
                if system.message_group.is_some() {
                    ordered.push(message);
                }
            }
        });
        let stored = async {
            let budget = self.session.send_budget("send");
            let _turn = self.turn(&ordered, &budget).await?;
            drop(ordered);
            let (entries, attempts) = self.submit(body, count, budget).await?;
            Ok(receipts(ids, entries, attempts))
        };
        let outcome = stored.instrument(span.clone()).await;
        self.record(&span, count, bytes, outcome)
    }

    /// Sends an encoded `SendMessageRequest` of `count` messages until it succeeds or the budget ends.
    pub(crate) fn submit(
        &self,
        body: Bytes,
        count: usize,
        budget: Budget,
    ) -> impl Future<Output = Result<(Vec<wire::SendResultEntry>, u32), CallFailure>> {
        call(&self.session.connections, budget, move |live, time| {
            let sent = live.call(Rpc::Send, self.session.headers(time), body.clone());
            async move {
                let response = sent?.encoded_answer().await?;
                // A single message may be a half message, whose sender needs the transaction id.
                if count > 1
                    && let Some(entries) = read_offsets(&response, count)
                {
                    return Ok(Verdict::Done(entries));
                }
                Ok(judge_send(decode(response)?, count))
            }
        })
    }

    /// Opens the span of a send and converts its messages.
    fn begin(&self, messages: Vec<Message>, message_type: wire::MessageType) -> (Span, Vec<wire::Message>) {
        let span = trace::send_span(messages.first().map_or("", |first| &first.topic), messages.len());
        let messages = span.in_scope(|| messages.into_iter().map(self.encoder(message_type)).collect());
        (span, messages)
    }

    fn record<T>(
        &self,
        span: &Span,
        count: usize,
        bytes: usize,
        outcome: Result<T, SendError>,
    ) -> Result<T, SendError> {
        let counters = self.session.connections.counters();
        match &outcome {
            Ok(_) => counters.sent(count, bytes),
            Err(error) => {
                counters.failed(count);
                trace::record_failure(span, error.kind());
            }
        }
        outcome
    }

    /// The wait for those before it is part of the time a send has.
    async fn turn(&self, messages: &[wire::Message], budget: &Budget) -> Result<Turn<'_>, SendError> {
        let began = Instant::now();
        let turn = tokio::time::timeout_at(budget.deadline, self.order.turn(messages)).await;
        turn.map_err(|_| {
            let last = "earlier sends of the same message group were still in flight".to_owned();
            let (operation, elapsed) = (budget.operation, began.elapsed());
            NoAnswerInTime { operation, attempts: 0, throttled: 0, elapsed, last }.into()
        })
    }

    /// Returns a function that gives each message the id for all its attempts, and the current trace context.
    pub(crate) fn encoder(&self, message_type: wire::MessageType) -> impl Fn(Message) -> wire::Message {
        let born = timestamp(SystemClock.now().get());
        let context = TraceContext::current();
        move |mut message| {
            let has_own_id = message.id.is_some();
            let id = message.id.take().unwrap_or_else(|| self.ids.next_id());
            let namespace = &self.session.options.namespace;
            let mut message = message.into_wire(id, namespace, born, &self.born_host, message_type);
            if let Some(context) = &context {
                context.inject(&mut message, has_own_id);
            }
            message
        }
    }

    fn plain_encoder(&self, messages: &[Message], message_type: wire::MessageType) -> Option<PlainEncoder> {
        let is_suitable = messages.len() >= PLAIN_MESSAGES_MIN
            && messages.iter().all(PlainEncoder::supports)
            && TraceContext::current().is_none();
        let template = || Message::new(&messages[0].topic, Bytes::new()).id("");
        is_suitable.then(|| PlainEncoder::new(self.encoder(message_type)(template())))
    }

    /// Cancels a delayed message that is not yet due, by its [`SendReceipt::recall_handle`], and returns its
    /// id.
    ///
    /// # Cancellation safety
    ///
    /// If the future is dropped, the message may still be recalled. The call is idempotent.
    pub async fn recall(&self, topic: &str, recall_handle: &str) -> Result<String, SendError> {
        let request = wire::RecallMessageRequest {
            topic: Some(self.session.resource(topic)),
            recall_handle: recall_handle.to_owned(),
        };
        let (message_id, _) = call(
            &self.session.connections,
            self.session.send_budget("recall").once_at_a_time(),
            |live, time| {
                let request = self.session.request(request.clone(), time);
                async move {
                    let answer = messaging(live).recall_message(request).await?.into_inner();
                    Ok(judge(answer.status, answer.message_id))
                }
            },
        )
        .await?;
        Ok(message_id)
    }

    /// Unregisters the producer from the cluster. Dropping it is also safe; the registration then expires.
    pub async fn close(self) {
        self.session.leave().await;
    }
}

pub(crate) fn body_bytes(messages: &[wire::Message]) -> usize {
    messages.iter().map(|message| message.body.len()).sum()
}

pub(crate) fn message_ids(request: wire::SendMessageRequest) -> Vec<String> {
    let id = |message: wire::Message| message.system_properties.map(|system| system.message_id);
    // `collect` would keep the much larger allocation of the messages.
    let mut ids = Vec::with_capacity(request.messages.len());
    ids.extend(request.messages.into_iter().map(|message| id(message).unwrap_or_default()));
    ids
}

/// Pairs each message with its entry of the response. Other servers send one entry for a whole batch.
pub(crate) fn receipts(
    ids: Vec<String>,
    entries: Vec<wire::SendResultEntry>,
    attempts: u32,
) -> impl Iterator<Item = (SendReceipt, Option<wire::SendResultEntry>)> {
    let entries = entries.into_iter().map(Some).chain(std::iter::repeat(None));
    ids.into_iter().zip(entries).map(move |(message_id, entry)| {
        let queue_offset = entry.as_ref().map_or(-1, |entry| entry.offset);
        let recall_handle = entry.as_ref().map(|entry| entry.recall_handle.clone()).unwrap_or_default();
        (SendReceipt { message_id, queue_offset, attempts, recall_handle }, entry)
    })
}

fn check_batch(messages: &[Message]) -> Result<(), BatchError> {
    let refuse = |reason| Err(BatchError { messages: messages.len(), reason });
    let Some(first) = messages.first() else { return refuse("a batch must contain at least one message") };
    if messages.len() > SEND_BATCH_MESSAGES_MAX {
        return refuse("the number of messages exceeds the limit of one request");
    }
    if messages.iter().any(|message| message.topic != first.topic) {
        return refuse("all messages must have the same topic");
    }
    if messages.iter().map(|message| message.body.len()).sum::<usize>() > COMMAND_BYTES_MAX {
        return refuse("the size exceeds the limit of one request");
    }
    Ok(())
}

/// One entry per message, or one for a whole batch as other servers answer it.
fn judge_send(answer: wire::SendMessageResponse, messages: usize) -> Verdict<Vec<wire::SendResultEntry>> {
    let entries = answer.entries;
    match judge(answer.status, ()) {
        Verdict::Done(()) if entries.len() == messages || entries.len() == 1 => {}
        Verdict::Done(()) => {
            return Verdict::Malformed { what: format!("{} entries for {messages} messages", entries.len()) };
        }
        // The entries disagree: the whole is repeated if any of them may pass, which is safe under
        // the same ids.
        Verdict::Refused { code, .. } if code == wire::Code::MultipleResults as i32 => {}
        Verdict::Refused { code, message } => return Verdict::Refused { code, message },
        Verdict::TryAgain { code, message } => return Verdict::TryAgain { code, message },
        Verdict::Malformed { what } => return Verdict::Malformed { what },
    }
    let failed = entries.iter().filter_map(|entry| entry.status.as_ref());
    match failed
        .filter(|status| status.code != wire::Code::Ok as i32)
        .max_by_key(|status| may_pass(status.code))
    {
        None => Verdict::Done(entries),
        Some(status) => judge(Some(status.clone()), entries),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(code: wire::Code) -> Option<wire::Status> {
        Some(wire::Status { code: code as i32, message: String::new() })
    }

    fn entry(code: wire::Code) -> wire::SendResultEntry {
        wire::SendResultEntry { status: status(code), ..Default::default() }
    }

    fn verdict(top: wire::Code, entries: &[wire::Code]) -> &'static str {
        let entries: Vec<_> = entries.iter().copied().map(entry).collect();
        // Even an answer without entries is the answer to a message.
        let messages = entries.len().max(1);
        match judge_send(wire::SendMessageResponse { status: status(top), entries }, messages) {
            Verdict::Done(_) => "done",
            Verdict::TryAgain { .. } => "again",
            Verdict::Refused { .. } => "refused",
            Verdict::Malformed { .. } => "malformed",
        }
    }

    #[test]
    fn only_an_answer_that_says_stored_for_all_ends_a_send() {
        use wire::Code::{HaNotAvailable, IllegalTopic, MessageBodyEmpty, MultipleResults, Ok, ProxyTimeout};
        assert_eq!(verdict(Ok, &[Ok, Ok]), "done");
        assert_eq!(verdict(Ok, &[Ok, HaNotAvailable]), "again");
        assert_eq!(verdict(MultipleResults, &[MessageBodyEmpty, HaNotAvailable]), "again");
        assert_eq!(verdict(MultipleResults, &[Ok, MessageBodyEmpty]), "refused");
        assert_eq!(verdict(ProxyTimeout, &[]), "again");
        assert_eq!(verdict(IllegalTopic, &[IllegalTopic]), "refused");
        assert_eq!(verdict(Ok, &[]), "malformed");
    }

    #[test]
    fn a_batch_that_cannot_be_one_request_is_refused_before_it_is_sent() {
        assert!(check_batch(&[]).is_err());
        assert!(check_batch(&[Message::new("a", "1"), Message::new("b", "2")]).is_err());
        assert!(check_batch(&vec![Message::new("a", "1"); SEND_BATCH_MESSAGES_MAX + 1]).is_err());
        assert!(check_batch(&[Message::new("a", "1"), Message::new("a", "2")]).is_ok());
    }
}
