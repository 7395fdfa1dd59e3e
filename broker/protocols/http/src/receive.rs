//! Receives: long polls that lease messages to a consumer group.

use std::collections::BTreeSet;
use std::time::Duration;

use ledgermq_common::limits::{
    INVISIBLE_DURATION_MS_MAX, INVISIBLE_DURATION_RECEIVE_MS_MIN, LONG_POLLING_MS_MAX,
    RECEIVE_BATCH_MESSAGES_MAX,
};
use ledgermq_common::{ConsumerGroupName, TopicName, rocketmq_names};
use ledgermq_edge::consume::receive::{OnOutage, Reader};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::validate::{self, Invalid};
use ledgermq_edge::request::{
    CallContext, Code, Delivered, Filter, LiteAction, LiteStart, ReceiveRequest, Received, SyncLite,
    answer_by,
};
use tokio::time::Instant;

use crate::Problem;
use crate::delivery::{Message, Presenter};
use crate::message::readable_topic_name;
use crate::operation::{Call, Charged};
use crate::parameters::within;
use crate::schema::{request, response};

const INVISIBLE_MS_DEFAULT: u64 = 30_000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Another attempt needs at least this much of the request's time.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(500);

request! {
    pub(crate) struct ReceiveParameters {
        /// The maximum number of messages: 1 to 32. The default is 1.
        pub max: Option<u32>,
        /// How long to wait for a message: 0 to 20000. The default is 0.
        pub wait_ms: Option<u64>,
        /// The duration of the leases: 10000 to 43200000. The default is 30000.
        pub invisible_ms: Option<u64>,
        /// Only messages with one of these tags. The consumer group skips messages that none of its members wants.
        pub tags: Vec<String>,
        /// Only messages that match this SQL92 expression, such as `amount > 100`.
        pub sql: Option<String>,
        /// Required for a LITE topic: the lite topics to read.
        pub lite_topics: Vec<String>,
        /// A random id. A retry with the same id returns the messages that the lost response had.
        pub attempt_id: Option<String>,
    }
}

response! {
    pub(crate) struct Messages {
        pub messages: Vec<Message>,
    }
}

/// What one consumer reads.
pub(crate) struct Subscription {
    pub topic: TopicName,
    pub group: ConsumerGroupName,
    pub invisible_ms: u64,
    filter: Filter,
    lite_topics: Vec<String>,
    /// A client that changes its filter gives up the old one (ADR 0021). Two scripts on one host would then skip each
    /// other's messages, so the filter is a part of the client id.
    id_suffix: String,
}

pub(crate) fn topic_and_group(call: &Call) -> Result<(TopicName, ConsumerGroupName), Invalid> {
    let topic = readable_topic_name(call.path("topic"))?;
    Ok((topic, rocketmq_names::consumer_group(call.path("group")).map_err(Invalid::ConsumerGroup)?))
}

/// A filter that matches nothing would make the group skip its topic unread. So `a,b` and `a || b` mean both tags, as
/// they do in the other protocols.
pub(crate) fn filter(tags: &[String], sql: Option<&str>) -> Result<Filter, Problem> {
    let illegal = |detail: &str| Err(Problem::of(Code::IllegalFilterExpression, detail));
    match sql.filter(|sql| !sql.is_empty()) {
        Some(_) if !tags.is_empty() => return illegal("tags and sql are both given; give one"),
        Some(sql) => return Ok(validate::sql_filter(sql)?),
        None => validate::filter_length(&tags.concat())?,
    }
    let listed = tags.iter().flat_map(|tag| tag.split('|'));
    let named: BTreeSet<&str> = listed
        .flat_map(|tag| tag.split(',').chain([tag]))
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .collect();
    if tags.iter().all(String::is_empty) || named.contains("*") {
        Ok(Filter::All)
    } else if named.is_empty() {
        illegal("tags names no tag")
    } else {
        Ok(validate::tag_filter(named)?)
    }
}

impl Subscription {
    pub fn new(
        call: &Call,
        (tags, sql): (&[String], Option<&str>),
        mut lite_topics: Vec<String>,
        invisible_ms: Option<u64>,
    ) -> Result<Self, Problem> {
        call.authorize(Intent::Consume { topic: call.path("topic"), group: call.path("group") })?;
        let (topic, group) = topic_and_group(call)?;
        let allowed = INVISIBLE_DURATION_RECEIVE_MS_MIN..=INVISIBLE_DURATION_MS_MAX;
        let invisible_ms = invisible_ms.unwrap_or(INVISIBLE_MS_DEFAULT);
        let invisible_ms = within(Code::IllegalInvisibleTime, "invisible_ms", invisible_ms, allowed)?;
        let filter = filter(tags, sql)?;
        lite_topics.sort_unstable();
        let wanted = match &filter {
            Filter::All => String::new(),
            Filter::Tags(tags) => format!("tags {}", tags.join("|")),
            Filter::Sql(expression) => format!("sql {}", expression.text()),
        } + &lite_topics.join("|");
        let hash = ring::digest::digest(&ring::digest::SHA256, wanted.as_bytes());
        let hash = hash.as_ref().iter().take(8).fold(0u64, |hash, byte| hash << 8 | u64::from(*byte));
        let id_suffix = if wanted.is_empty() { String::new() } else { format!("@{hash:016x}") };
        Ok(Self { topic, group, invisible_ms, filter, lite_topics, id_suffix })
    }

    /// Polls until `wait` is over, and retries through an election until the deadline of the call's context has passed
    /// as well. Dropping the future or the result releases the leases.
    pub async fn poll(
        &self,
        call: &Call,
        max: u32,
        wait: Duration,
        attempt_id: Option<String>,
    ) -> Result<Received, Problem> {
        let (edge, poll_until) = (call.web.edge(), Instant::now() + wait);
        let client_id = format!("{}{}", call.context.client_id, self.id_suffix);
        let context =
            CallContext { client_id, deadline: call.context.deadline + wait, ..call.context.clone() };
        self.subscribe_to_lite_topics(call, &context).await?;
        loop {
            let request = ReceiveRequest {
                consumer_group: self.group.clone(),
                topic: self.topic.clone(),
                batch_size: max,
                invisible_ms: self.invisible_ms,
                auto_renew: false,
                filter: self.filter.clone(),
                attempt_id: attempt_id.clone(),
                poll_until: poll_until.max(Instant::now()),
                options: Default::default(),
            };
            let reader = Reader { budget: &call.client.connection.budget, on_outage: OnOutage::Error };
            let problem = match edge.consumer().receive(&context, "", request, reader).await {
                // The JSON is charged instead, which may be much larger.
                Ok((received, _charge)) => return Ok(received),
                Err(refused) => Problem::from(refused),
            };
            let has_time = Instant::now() + ATTEMPT_TIME_MIN < answer_by(&context);
            let has_time = has_time && !edge.guard().has_revoked(&context);
            if !problem.is_outage() || !has_time || edge.router().stopping().is_cancelled() {
                return Err(problem);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Every receive subscribes again, because HTTP clients have no session that a subscription could belong to.
    async fn subscribe_to_lite_topics(&self, call: &Call, context: &CallContext) -> Result<(), Problem> {
        let edge = call.web.edge();
        if self.lite_topics.is_empty() {
            let hosted = edge.metadata().locate(context, &self.topic).await.unwrap_or_default();
            let Some(part) = hosted.first().filter(|_| crate::tail::is_lite(&hosted)) else { return Ok(()) };
            let options = edge
                .consumer()
                .group_options(&part.group, &context.by_this_node(), self.group.as_str())
                .await?;
            if options.values().any(|options| options.is_wildcard) {
                return Ok(());
            }
            let detail =
                format!("lite_topics is required, because topic \"{}\" has the type LITE", self.topic);
            return Err(Problem::of(Code::IllegalLiteTopic, detail));
        }
        let sync = SyncLite {
            consumer_group: self.group.clone(),
            topic: self.topic.clone(),
            action: LiteAction::Add,
            lite_topics: self.lite_topics.clone(),
            version: 0,
            start: LiteStart::Resume,
            moves: false,
        };
        Ok(edge.consumer().sync_lite(context, sync).await?)
    }
}

pub(crate) fn present(call: &Call, deliveries: Vec<Delivered>) -> Vec<Message> {
    let (cluster, mut presenter) = (call.web.edge().topology().cluster(), Presenter::default());
    let present = |delivered: Delivered| {
        let group = cluster
            .as_ref()
            .zip(delivered.lease)
            .and_then(|(cluster, lease)| cluster.group_by_id(lease.handle.group));
        presenter.present(delivered, group.map(|group| &group.name))
    };
    deliveries.into_iter().map(present).collect()
}

pub(crate) async fn receive(call: Call, parameters: ReceiveParameters) -> Result<Charged<Messages>, Problem> {
    let ReceiveParameters { max, wait_ms, invisible_ms, tags, sql, lite_topics, attempt_id } = parameters;
    let subscription = Subscription::new(&call, (&tags, sql.as_deref()), lite_topics, invisible_ms)?;
    let max = within(Code::BadRequest, "max", max.unwrap_or(1), 1..=RECEIVE_BATCH_MESSAGES_MAX)?;
    let wait_ms = within(Code::IllegalPollingTime, "wait_ms", wait_ms.unwrap_or(0), 0..=LONG_POLLING_MS_MAX)?;
    let attempt_id = validate::attempt_id(attempt_id.as_deref())?;
    let received = subscription.poll(&call, max, Duration::from_millis(wait_ms), attempt_id).await?;
    Charged::new(&call, Messages { messages: present(&call, received.messages) }, received.arrival).await
}
