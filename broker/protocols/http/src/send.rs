//! Sends, batches and recalls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use ledgermq_common::limits::{BATCH_TOPICS_MAX, COMMAND_BYTES_MAX, SEND_BATCH_MESSAGES_MAX};
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::{CallContext, Code, Refused, Stored, StoredAs};

use crate::message::{Sender, check_text, properties_bytes, topic_name};
use crate::operation::{Call, Json};
use crate::parameters::{bounded_list, from_json, header_text, media_type, within, without_bom};
use crate::schema::{NoParameters, request, response};
use crate::{NewMessage, Problem, Web, cloud_events, transactions};

/// Leaves room in a message id for the index within a batch.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 250;
const FIRST_CHECK_AFTER_S_MAX: u64 = 3_600;
/// What a message takes in a log entry besides its body, id and properties.
const MESSAGE_OVERHEAD_BYTES: usize = 512;
const PROPERTY_OVERHEAD_BYTES: usize = 16;

request! {
    pub(crate) struct SendParameters {
        pub tag: Option<String>,
        /// A key by which the message can be found; may be repeated.
        pub key: Vec<String>,
        /// For a FIFO topic: messages of one message group are delivered in order.
        pub message_group: Option<String>,
        /// For a DELAY topic: a duration such as `30s`, `15m` or `2h`.
        pub delay: Option<String>,
        /// For a DELAY topic: an RFC 3339 time, or Unix seconds or milliseconds.
        pub deliver_at: Option<String>,
        /// For a PRIORITY topic.
        pub priority: Option<u32>,
        /// For a LITE topic.
        pub lite_topic: Option<String>,
        /// For a TRANSACTION topic: the message is invisible until its transaction is committed.
        pub half: bool,
        /// With `half`: seconds until the first check, at most 3600. The default is `transactions.timeout_ms`.
        pub first_check_after_s: Option<u64>,
        /// Properties, as `property.NAME=VALUE` or `property[NAME]=VALUE`.
        pub property: BTreeMap<String, String>,
    }
}

request! {
    pub(crate) struct Batch requires ["messages"] {
        /// At most 1024, with 16 MiB together.
        #[serde(deserialize_with = "bounded_list::<_, _, SEND_BATCH_MESSAGES_MAX>")]
        pub messages: Vec<NewMessage>,
    }
}

request! {
    pub(crate) struct RecallRequest requires ["recall_handle"] {
        /// From the response to the send.
        pub recall_handle: String,
    }
}

response! {
    /// Where a message was stored.
    pub struct SendResult {
        pub message_id: String,
        pub topic: String,
        /// Not every node reports it.
        pub queue: Option<u32>,
        /// The position in the queue. A delayed message or a half message has none yet.
        pub offset: Option<u64>,
        /// Of a half message.
        pub transaction_id: Option<String>,
        /// Of a delayed message.
        pub recall_handle: Option<String>,
    }
}

response! {
    pub(crate) struct BatchResult {
        /// In the order of the request.
        pub messages: Vec<SendResult>,
    }
}

response! {
    pub(crate) struct RecallResult {
        pub message_id: String,
    }
}

impl Web {
    /// Authorizes, validates and sends one message.
    pub fn send<'a>(
        &'a self,
        context: &'a CallContext,
        topic: &'a str,
        mut message: NewMessage,
    ) -> BoxFuture<'a, Result<SendResult, Problem>> {
        Box::pin(async move {
            self.edge().guard().authorize(context, [Intent::Produce(topic)])?;
            let (body, sender) = (message.take_body()?, self.sender(context, &HeaderMap::new())?);
            self.send_one(context, message.build(topic_name(topic)?, random_id(), body, &sender)?, false)
                .await
        })
    }

    /// Cancels a delayed message, and returns its id.
    pub async fn recall(
        &self,
        context: &CallContext,
        topic: &str,
        recall_handle: &str,
    ) -> Result<String, Problem> {
        self.edge().guard().authorize(context, [Intent::Produce(topic)])?;
        Ok(self.edge().producer().recall(context, topic_name(topic)?, recall_handle).await?)
    }

    /// The trace context is not a property, because a retry with another one must still count as a duplicate.
    pub(crate) fn sender(&self, context: &CallContext, headers: &HeaderMap) -> Result<Sender, Problem> {
        Ok(Sender {
            now: self.edge().router().now(),
            host: context.peer.map(|peer| peer.to_string()).unwrap_or_default(),
            trace_context: header_text(headers, "traceparent")?
                .filter(|text| !text.is_empty())
                .map(str::to_owned),
        })
    }

    /// `may_be_retry`: the client has chosen the id, so it may have sent the message in a batch before.
    pub(crate) async fn send_one(
        &self,
        context: &CallContext,
        message: Message,
        may_be_retry: bool,
    ) -> Result<SendResult, Problem> {
        let id = message.id.clone();
        let mut results = self
            .store(context, vec![message], false, may_be_retry)
            .await
            .map_err(|refused| failed(refused, id))?;
        results.pop().ok_or_else(|| Problem::of(Code::InternalServerError, "the leader returned no result"))
    }

    async fn store(
        &self,
        context: &CallContext,
        messages: Vec<Message>,
        as_batch: bool,
        may_be_retry: bool,
    ) -> Result<Vec<SendResult>, Refused> {
        let mut messages = Arc::new(messages);
        if may_be_retry
            && let Some(stored) =
                self.edge().producer().stored_elsewhere(context, &messages, as_batch).await?
        {
            return Ok(results(&messages, stored));
        }
        let admitted = self.edge().producer().admit_send()?;
        let (messages, stored) = if as_batch {
            let batch = self
                .edge()
                .producer()
                .store_batch(context, &admitted, Arc::unwrap_or_clone(messages), "")
                .await?;
            (batch.messages, batch.stored)
        } else {
            let stored = self.edge().producer().send(context, &admitted, &mut messages).await?;
            (messages, stored)
        };
        Ok(results(&messages, stored))
    }

    /// Events are independent, so a batch of which a part is stored already is split until each part is new or stored.
    async fn store_events(
        &self,
        context: &CallContext,
        events: &[Message],
    ) -> Result<Vec<SendResult>, Refused> {
        let (mut results, mut parts) = (Vec::new(), vec![events]);
        while let Some(part) = parts.pop() {
            match self.store(context, part.to_vec(), true, true).await {
                Err(refused) if refused.code == Code::PreconditionFailed && part.len() > 1 => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
                stored => results.extend(stored?),
            }
        }
        Ok(results)
    }
}

pub(crate) async fn send(call: Call, parameters: SendParameters) -> Result<Json<SendResult>, Problem> {
    call.authorize(Intent::Produce(call.path("topic")))?;
    let sender = call.web.sender(&call.context, &call.headers)?;
    let message = read_message(call.path("topic"), parameters, &call.headers, &call.body, &sender)?;
    let context = if message.message_type == MessageType::Transaction {
        transactions::as_checker(call.context)
    } else {
        call.context
    };
    let may_be_retry =
        call.headers.contains_key("Idempotency-Key") || message.properties.user.contains_key("ce_id");
    call.web.send_one(&context, message, may_be_retry).await.map(Json)
}

pub(crate) fn read_message(
    topic: &str,
    parameters: SendParameters,
    headers: &HeaderMap,
    body: &Bytes,
    sender: &Sender,
) -> Result<Message, Problem> {
    let topic = topic_name(topic)?;
    let mut new = NewMessage {
        message_id: idempotency_key(headers)?,
        tag: parameters.tag,
        keys: parameters.key,
        message_group: parameters.message_group,
        delay: parameters.delay,
        deliver_at: parameters.deliver_at,
        priority: parameters.priority,
        lite_topic: parameters.lite_topic,
        properties: parameters.property,
        ..NewMessage::default()
    };
    let (id, body) = match cloud_events::single(headers, body)? {
        Some(event) => {
            if let Some(name) = event.properties.keys().find(|name| new.properties.contains_key(*name)) {
                return Err(Problem::bad_request(format!(
                    "property.{} is also an attribute of the event",
                    excerpt(name)
                )));
            }
            new.properties.extend(event.properties);
            (event.message_id, event.data)
        }
        None if body.is_empty() => {
            let detail = "the request body is empty; it is the body of the message, as in `curl -d hello`";
            return Err(Problem::of(Code::MessageBodyEmpty, detail));
        }
        None => (random_id(), body.clone()),
    };
    let mut message = new.build(topic, id, body, sender)?;
    if parameters.half {
        if message.message_type != MessageType::Normal {
            let detail = "a half message has no delay, deliver_at, message_group, priority or lite_topic";
            return Err(Problem::of(Code::MessagePropertyConflictWithType, detail));
        }
        let after_s = parameters.first_check_after_s.unwrap_or(0);
        message.first_check_after_s =
            within(Code::BadRequest, "first_check_after_s", after_s, 0..=FIRST_CHECK_AFTER_S_MAX)?;
        message.message_type = MessageType::Transaction;
    } else if parameters.first_check_after_s.is_some() {
        return Err(Problem::bad_request("first_check_after_s needs half=true"));
    }
    Ok(message)
}

/// For both the batch of one topic and the batch without a topic in its path.
pub(crate) async fn batch(call: Call, _: NoParameters) -> Result<Json<BatchResult>, Problem> {
    let topic = Some(call.path("topic")).filter(|topic| !topic.is_empty());
    topic.map_or(Ok(()), |topic| call.authorize(Intent::Produce(topic)))?;
    let key = idempotency_key(&call.headers)?.unwrap_or_else(random_id);
    let sender = call.web.sender(&call.context, &call.headers)?;
    let messages = read_batch(topic, &key, &call.headers, &call.body, &sender)?;
    if topic.is_none() {
        let topics: BTreeSet<&str> = messages.iter().map(|message| message.topic.as_str()).collect();
        call.web.edge().guard().authorize(&call.context, topics.into_iter().map(Intent::Produce))?;
    }
    // A batch is visible as a whole, so it has no delayed messages and no lite topics. A send to one topic may.
    let fits = |message: &Message| !matches!(message.message_type, MessageType::Delay | MessageType::Lite);
    let unfit = messages.iter().position(|message| !fits(message));
    if let (None, Some(index)) = (topic, unfit) {
        let detail =
            format!("messages[{index}]: delay, deliver_at and lite_topic need /v1/topics/{{topic}}/batch");
        return Err(Problem::of(Code::MessagePropertyConflictWithType, detail));
    }
    let stored = if media_type(&call.headers) == cloud_events::BATCHED {
        call.web.store_events(&call.context, &messages).await
    } else {
        let may_be_retry = call.headers.contains_key("Idempotency-Key")
            || messages.iter().any(|message| !message.id.starts_with(&key));
        call.web.store(&call.context, messages, unfit.is_none(), may_be_retry).await
    };
    Ok(Json(BatchResult { messages: stored.map_err(|refused| failed(refused, key))? }))
}

pub(crate) fn read_batch(
    topic: Option<&str>,
    key: &str,
    headers: &HeaderMap,
    body: &[u8],
    sender: &Sender,
) -> Result<Vec<Message>, Problem> {
    let entries: Vec<(NewMessage, Option<Bytes>)> = if media_type(headers) == cloud_events::BATCHED {
        let entry = |event: cloud_events::CloudEvent| {
            let (message_id, properties) = (Some(event.message_id), event.properties);
            (NewMessage { message_id, properties, ..NewMessage::default() }, Some(event.data))
        };
        cloud_events::batched(body)?.into_iter().map(entry).collect()
    } else if without_bom(body).trim_ascii_start().starts_with(b"{") {
        from_json::<Batch>(body)?.messages.into_iter().map(|message| (message, None)).collect()
    } else {
        return Err(Problem::bad_request(
            "the request body must be a JSON object such as {\"messages\":[{\"body\":\"a\"}]}",
        ));
    };
    let build = |index: usize, mut new: NewMessage, data: Option<Bytes>| {
        let topic = match (topic, new.topic.as_deref()) {
            (Some(of_path), Some(own)) if of_path != own => {
                return Err(Problem::bad_request(
                    "topic differs from the path; use /v1/batch for several topics",
                ));
            }
            (of_path, own) => {
                topic_name(of_path.or(own).ok_or_else(|| Problem::bad_request("topic is required"))?)?
            }
        };
        let body = data.map_or_else(|| new.take_body(), Ok)?;
        new.build(topic, format!("{key}-{index}"), body, sender)
    };
    let messages = entries.into_iter().enumerate().map(|(index, (new, data))| {
        let at = |problem: Problem| Problem {
            detail: format!("messages[{index}]: {}", problem.detail),
            ..problem
        };
        build(index, new, data).map_err(at)
    });
    let messages = messages.collect::<Result<Vec<_>, _>>()?;
    check_batch(&messages)?;
    Ok(messages)
}

fn check_batch(messages: &[Message]) -> Result<(), Problem> {
    if messages.is_empty() {
        return Err(Problem::bad_request("messages is empty or missing; a batch needs at least one"));
    }
    let (mut ids, mut topics, mut bytes) = (BTreeMap::new(), BTreeSet::new(), 0);
    for (index, Message { topic, id, body, properties, .. }) in messages.iter().enumerate() {
        if let Some(first) = ids.insert((topic, id), index) {
            return Err(Invalid::MessageIdTwice { index, first, id: excerpt(id) }.into());
        }
        topics.insert(topic);
        bytes += body.len() + id.len() + properties_bytes(properties) + MESSAGE_OVERHEAD_BYTES;
        bytes += PROPERTY_OVERHEAD_BYTES * (properties.user.len() + properties.keys.len());
        bytes += properties.trace_context.as_ref().map_or(0, String::len);
    }
    if topics.len() > BATCH_TOPICS_MAX {
        return Err(Invalid::TooManyBatchTopics { count: topics.len() }.into());
    }
    if bytes > COMMAND_BYTES_MAX {
        let detail = format!("messages take {bytes} bytes together; the limit is {COMMAND_BYTES_MAX}");
        return Err(Problem::of(Code::PayloadTooLarge, detail));
    }
    Ok(())
}

pub(crate) async fn recall(call: Call, request: RecallRequest) -> Result<Json<RecallResult>, Problem> {
    let message_id = call.web.recall(&call.context, call.path("topic"), &request.recall_handle).await?;
    Ok(Json(RecallResult { message_id }))
}

/// The header's specification puts the key in quotes, and most clients do not.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(key) = header_text(headers, "Idempotency-Key")? else { return Ok(None) };
    let key = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')).unwrap_or(key);
    check_text(Code::IllegalMessageId, "Idempotency-Key", key, IDEMPOTENCY_KEY_BYTES_MAX)?;
    Ok(Some(key.to_owned()))
}

pub(crate) fn random_id() -> String {
    format!("{:032X}", rand::random::<u128>())
}

/// Tells the client the key with which a retry is stored once.
fn failed(refused: Refused, key: String) -> Problem {
    let is_type_conflict = refused.code == Code::MessagePropertyConflictWithType;
    let mut problem = Problem::from(refused);
    problem.message_id = (problem.is_retryable() || problem.status.is_server_error()).then(|| key.into());
    if is_type_conflict {
        problem.detail += ". The parameters message_group, delay, deliver_at, half, priority and lite_topic decide the \
                           type of a message, and message_type in PUT /v1/topics/{topic} that of a new topic";
    }
    problem
}

fn results(messages: &[Message], stored: Vec<Stored>) -> Vec<SendResult> {
    messages.iter().zip(stored).map(|(message, stored)| result(message, stored)).collect()
}

fn result(message: &Message, stored: Stored) -> SendResult {
    let mut result = SendResult {
        message_id: message.id.clone(),
        topic: message.topic.to_string(),
        ..SendResult::default()
    };
    match stored.place {
        StoredAs::Queue { queue, offset } => {
            (result.queue, result.offset) = (queue.map(|queue| queue.get()), Some(offset.get()));
        }
        StoredAs::Half(id) => result.transaction_id = Some(id.encode()),
        StoredAs::Delayed(handle) => result.recall_handle = Some(handle.encode()),
    }
    result
}
