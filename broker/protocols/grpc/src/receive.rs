//! ReceiveMessage.
//!
//! | Outcome | Items of the stream, in order |
//! |---|---|
//! | messages | status OK, one item per message, delivery_timestamp |
//! | nothing in time, or no leader in time | status MESSAGE_NOT_FOUND (see [`crate::sdk_rules`]), delivery_timestamp |
//! | no leader in time, and the client sent [`ledgermq_proto::REPORT_OUTAGES_HEADER`] | as refused |
//! | refused | status with the code, delivery_timestamp |
//!
//! The stream ends `RECEIVE_MARGIN_MS` before the client's deadline: SDKs use a batch only once the
//! stream has ended, so a late end loses it until its lease runs out.

use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use ledgermq_common::body;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::LONG_POLLING_MS_MAX;
use ledgermq_common::message::BodyEncoding;
use ledgermq_edge::consume::receive::Reader;
use ledgermq_edge::policy::response_budget::Charge;
use ledgermq_edge::request::validate::attempt_id;
use ledgermq_edge::request::wire::digests::add_body_digests;
use ledgermq_edge::request::wire::protobuf::{no_new_message, ok, timestamp, write_shown};
use ledgermq_edge::request::{
    Arrival, CallContext, ClientLanguage, Delivered, ReceiveOptions, ReceiveRequest, Received, Refused,
};
use ledgermq_proto::BROKER_GROUP_TRAILER;
use ledgermq_proto::rocketmq::receive_message_response::Content;
use ledgermq_proto::rocketmq::{ReceiveMessageRequest, ReceiveMessageResponse, Status};
use tokio::time::Instant;

use crate::sdk_rules::SdkRules as _;
use crate::status::refused_status;
use crate::{Front, validate};

/// The last part of a client's deadline belongs to the way back.
pub(crate) const RECEIVE_MARGIN_MS: u64 = 400;
/// How much later than the end of its wait the deadline of a receive is, unless the application chose
/// another request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// SDKs that repeat a refused receive at once (Go after 20 ms, Rust after 1 ms) are slowed down here.
const REFUSAL_PACE: Duration = Duration::from_secs(1);
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

impl Front {
    /// The items of the answer, its trailers, and who wants to know that they were taken. Dropping the future
    /// withdraws the poll. Who may not receive is told like others that are refused.
    pub(crate) async fn receive_message(
        &self,
        context: &CallContext,
        request: Result<Box<ReceiveMessageRequest>, Refused>,
        reader: Reader<'_>,
    ) -> (Vec<ReceiveMessageResponse>, HeaderMap, Arrival, Charge) {
        let began = Instant::now();
        let received = match request {
            Ok(request) => self.receive(context, &request, began, reader).await,
            Err(refused) => Err(refused),
        };
        match received {
            Ok((Received { messages, delivery_timestamp, arrival, .. }, trailers, charge)) => {
                let hides_emptiness = || {
                    context.language.loses_count_of_empty_polls() && self.consumer_settings(context).is_push
                };
                let status = if messages.is_empty() && !hides_emptiness() { no_new_message() } else { ok() };
                (items(status, messages, delivery_timestamp, context.language), trailers, arrival, charge)
            }
            Err(refused) => {
                if context.language.repeats_refused_receives_at_once() {
                    let latest = context.deadline.checked_sub(margin()).unwrap_or(began);
                    self.edge.consumer().wait_out(latest.min(began + REFUSAL_PACE)).await;
                }
                let status = refused_status(refused, context.language);
                (
                    items(status, Vec::new(), self.edge.router().now(), context.language),
                    HeaderMap::new(),
                    Arrival::default(),
                    Charge::default(),
                )
            }
        }
    }

    async fn receive(
        &self,
        context: &CallContext,
        request: &ReceiveMessageRequest,
        began: Instant,
        reader: Reader<'_>,
    ) -> Result<(Received, HeaderMap, Charge), Refused> {
        let (receive, broker) = (self.read_receive(context, request, began)?, broker_of(request));
        self.check_reader(context, broker, &receive).await?;
        let (received, charge) = self.edge.consumer().receive(context, broker, receive, reader).await?;
        let trailers = self.receive_trailers(&received, broker);
        Ok((received, trailers, charge))
    }

    /// Rejects a client that would wait in vain for the messages of a parent of lite topics.
    async fn check_reader(
        &self,
        context: &CallContext,
        broker: &str,
        receive: &ReceiveRequest,
    ) -> Result<(), Refused> {
        let consumer = self.edge.consumer();
        if receive.options.is_ordinary {
            return consumer.check_ordinary_reader(context, broker, receive).await;
        }
        let may_subscribe = context.language.subscribes_to_lite_topics_as_simple_consumer()
            || self.consumer_settings(context).is_lite;
        if !may_subscribe && consumer.check_unidentified_reader(context, broker, receive).await? {
            self.note_lite_consumer(context);
        }
        Ok(())
    }

    /// Validates a receive.
    pub(crate) fn read_receive(
        &self,
        context: &CallContext,
        request: &ReceiveMessageRequest,
        began: Instant,
    ) -> Result<ReceiveRequest, Refused> {
        let queue = request.message_queue.as_ref();
        let topic = validate::topic(context.names, queue.and_then(|queue| queue.topic.as_ref()))?;
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let poll_until = self.poll_until(context, request, began)?;
        Ok(ReceiveRequest {
            consumer_group,
            batch_size: validate::batch_size(request.batch_size)?,
            invisible_ms: validate::receive_invisible_ms(
                request.invisible_duration.as_ref(),
                request.auto_renew,
            )?,
            auto_renew: request.auto_renew,
            filter: validate::filter(request.filter_expression.as_ref())?,
            attempt_id: attempt_id(request.attempt_id.as_deref())?,
            topic,
            poll_until,
            options: ReceiveOptions {
                is_ordinary: self.consumer_settings(context).is_ordinary,
                ..Default::default()
            },
        })
    }

    pub(crate) fn receive_trailers(&self, received: &Received, requested: &str) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        if let Some(group) = self.other_broker_group(received, requested) {
            trailers.insert(BROKER_GROUP_TRAILER, group);
        }
        trailers
    }

    /// The name of the broker group that responded, unless it is `requested`.
    fn other_broker_group(&self, received: &Received, requested: &str) -> Option<HeaderValue> {
        let id = received.messages.first()?.lease.as_ref()?.handle.group;
        let cluster = self.edge.topology().cluster()?;
        let name = Some(cluster.group_by_id(id)?.name.as_str()).filter(|name| *name != requested)?;
        HeaderValue::from_str(name).ok()
    }

    /// The poll's end: what the request asks for, else what the client's settings said, else what its
    /// deadline leaves.
    fn poll_until(
        &self,
        context: &CallContext,
        request: &ReceiveMessageRequest,
        began: Instant,
    ) -> Result<Instant, Refused> {
        let longest = Duration::from_millis(LONG_POLLING_MS_MAX);
        let asked = match &request.long_polling_timeout {
            Some(duration) => Some(Duration::from_millis(validate::polling_ms(duration)?)),
            None => self.consumer_settings(context).await_duration,
        };
        let until = began + asked.unwrap_or(longest).min(longest);
        if !context.deadline_given {
            return Ok(until);
        }
        // An earlier one was chosen by the application, not made by the SDK.
        let is_deadline_later = asked.is_none()
            && context.language.says_polling_time_by_deadline()
            && context.remaining() + margin() >= REQUEST_TIMEOUT;
        let after_poll = if is_deadline_later { REQUEST_TIMEOUT } else { margin() };
        Ok(until.min(context.deadline.checked_sub(after_poll).unwrap_or(began)).max(began))
    }
}

/// The broker group that a receive names, or an empty name.
pub(crate) fn broker_of(request: &ReceiveMessageRequest) -> &str {
    let broker = request.message_queue.as_ref().and_then(|queue| queue.broker.as_ref());
    broker.map_or("", |broker| &broker.name)
}

pub(crate) fn items(
    status: Status,
    mut messages: Vec<Delivered>,
    delivery_timestamp: UnixMillis,
    language: ClientLanguage,
) -> Vec<ReceiveMessageResponse> {
    let item = |content| ReceiveMessageResponse { content: Some(content) };
    let mut items = Vec::with_capacity(messages.len() + 2);
    items.push(item(Content::Status(status)));
    if language.reads_only_zlib() {
        messages.iter_mut().for_each(decompress_gzip);
    }
    add_body_digests(&mut messages);
    items.extend(messages.into_iter().map(|delivered| item(Content::Message(write_shown(delivered)))));
    items.push(item(Content::DeliveryTimestamp(timestamp(delivery_timestamp))));
    items
}

/// Leaves zlib as it is, and also a body that is damaged or too large.
fn decompress_gzip(delivered: &mut Delivered) {
    let message = &mut delivered.message;
    if message.body_encoding == BodyEncoding::Gzip
        && message.body.starts_with(&GZIP_MAGIC)
        && let Some(content) = body::content(&message.body, BodyEncoding::Gzip)
    {
        (message.body, message.body_encoding, delivered.body_md5) = (content, BodyEncoding::Identity, None);
    }
}

fn margin() -> Duration {
    Duration::from_millis(RECEIVE_MARGIN_MS)
}
