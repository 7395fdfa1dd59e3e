//! [`SimpleConsumer`]: the application receives batches and manages their leases itself.

pub(crate) mod calls;
mod fan_in;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ledgermq_common::limits::ACK_ENTRIES_MAX;
use ledgermq_proto::rocketmq as wire;

use self::calls::{Calls, Receive, receipt_of};
use self::fan_in::FanIn;
use crate::error::{AckError, ReceiveError};
use crate::message::ReceivedMessage;
use crate::retry::{call, judge};
use crate::session::{Session, messaging};

/// A poll is given this much longer than it may wait, for the way there and back.
pub(crate) const POLL_MARGIN: Duration = Duration::from_secs(3);

/// Which messages of a topic a consumer wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// `*`, or tags joined by `||`.
    Tags(String),
    /// An SQL92 expression over the properties, for example `region = 'eu' AND amount > 10`.
    Sql(String),
}

impl Filter {
    pub(crate) fn to_wire(&self) -> wire::FilterExpression {
        let (kind, expression) = match self {
            Self::Tags(expression) => (wire::FilterType::Tag, expression),
            Self::Sql(expression) => (wire::FilterType::Sql, expression),
        };
        wire::FilterExpression { r#type: kind as i32, expression: expression.clone() }
    }
}

/// The settings of a [`SimpleConsumer`].
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// The consumer group. Its members share the messages of a topic.
    pub group: String,
    /// The topics to receive from, each with its filter.
    pub subscriptions: Vec<(String, Filter)>,
    /// How long a receive waits for a first message.
    pub await_duration: Duration,
    /// How long a received message stays hidden from the rest of the group.
    pub invisible_duration: Duration,
}

impl ConsumerOptions {
    /// Returns the default settings for a member of `group`, without subscriptions.
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            subscriptions: Vec::new(),
            await_duration: Duration::from_secs(20),
            invisible_duration: Duration::from_secs(30),
        }
    }

    /// Adds a subscription with a tag filter: `*`, or tags joined by `||`.
    pub fn subscribe(mut self, topic: impl Into<String>, expression: impl Into<String>) -> Self {
        self.subscriptions.push((topic.into(), Filter::Tags(expression.into())));
        self
    }

    /// Adds a subscription with an SQL92 filter over the message properties.
    pub fn subscribe_sql(mut self, topic: impl Into<String>, expression: impl Into<String>) -> Self {
        self.subscriptions.push((topic.into(), Filter::Sql(expression.into())));
        self
    }

    /// Sets the duration of a long poll. The default is 20 s, which is also the broker's limit.
    pub fn await_duration(mut self, wait: Duration) -> Self {
        self.await_duration = wait;
        self
    }

    /// Sets the duration of a lease, from 10 s to 12 h. The default is 30 s.
    pub fn invisible_duration(mut self, lease: Duration) -> Self {
        self.invisible_duration = lease;
        self
    }
}

/// A consumer that receives batches on request and does not renew leases.
///
/// Most applications should use [`Client::consumer`](crate::Client::consumer), which prefetches messages, renews their
/// leases and coalesces acknowledgements.
///
/// It is cheap to clone. Clones are the same client to the cluster and may receive at the same time.
#[derive(Clone)]
pub struct SimpleConsumer {
    pub(crate) calls: Arc<Calls>,
    /// Only with several subscriptions.
    fan_in: Option<Arc<FanIn>>,
    next: Arc<AtomicUsize>,
}

impl SimpleConsumer {
    pub(crate) fn new(session: Arc<Session>, options: ConsumerOptions) -> Self {
        let calls = Arc::new(Calls::new(session, options));
        let fan_in =
            (calls.options.subscriptions.len() > 1).then(|| Arc::new(FanIn::new(Arc::clone(&calls))));
        Self { calls, fan_in, next: Arc::default() }
    }

    /// Returns the id by which the cluster knows this consumer.
    pub fn client_id(&self) -> &str {
        &self.calls.session.client_id
    }

    /// Returns up to `count` messages (at most 32) of one topic, or none if nothing arrived in time.
    ///
    /// The call waits on all subscriptions at once, and topics that have messages take turns. If a second topic
    /// responds too, the next call gets its messages; without a call within 500 ms they return to the consumer group,
    /// which does not count as a delivery attempt.
    ///
    /// Fails with [`ReceiveError::NoAnswer`] if no message came and a broker group that may have the topic still has
    /// no working leader 3 s after the wait ended. Shorter elections are retried.
    ///
    /// # Cancellation safety
    ///
    /// No message is lost. With one subscription, the messages of a response that was already on its way are
    /// redelivered when their leases expire.
    pub async fn receive(&self, count: u32) -> Result<Vec<ReceivedMessage>, ReceiveError> {
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(fan_in) = &self.fan_in {
            return fan_in.receive(turn, count).await;
        }
        if self.calls.options.subscriptions.is_empty() {
            return Err(ReceiveError::NoSubscription);
        }
        let wait = self.calls.options.await_duration;
        self.calls.receive(Receive { subscription: 0, turn, count, wait, attempt_id: None }).await?.usable()
    }

    /// Acknowledges the message, so that the consumer group does not get it again.
    ///
    /// # Cancellation safety
    ///
    /// A cancelled acknowledgement may have taken effect, and can be repeated.
    pub async fn ack(&self, message: &ReceivedMessage) -> Result<(), AckError> {
        self.ack_many(std::slice::from_ref(message)).await.pop().unwrap_or(Ok(()))
    }

    /// Acknowledges the messages with as few requests as possible, and returns the results in their order.
    ///
    /// # Cancellation safety
    ///
    /// Any of the acknowledgements may have taken effect, and all can be repeated.
    pub async fn ack_many(&self, messages: &[ReceivedMessage]) -> Vec<Result<(), AckError>> {
        let mut results: Vec<Result<(), AckError>> = messages.iter().map(|_| Ok(())).collect();
        let mut requests: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for (index, message) in messages.iter().enumerate() {
            requests.entry((&message.topic, &message.broker)).or_default().push(index);
        }
        for ((topic, _), indexes) in requests {
            for indexes in indexes.chunks(ACK_ENTRIES_MAX) {
                let entries =
                    indexes.iter().filter_map(|index| messages.get(*index)).map(receipt_of).collect();
                let outcomes = self.calls.ack(topic, entries).await;
                for (index, outcome) in indexes.iter().zip(outcomes) {
                    if let Some(result) = results.get_mut(*index) {
                        *result = outcome;
                    }
                }
            }
        }
        results
    }

    /// Makes the message return to the consumer group after `invisible`, counted from now, and replaces its receipt
    /// handle.
    ///
    /// # Cancellation safety
    ///
    /// A cancelled change may have taken effect. LedgerMQ still accepts the old receipt handle; RocketMQ does not.
    pub async fn change_invisible_duration(
        &self,
        message: &mut ReceivedMessage,
        invisible: Duration,
    ) -> Result<(), AckError> {
        let mut receipt = receipt_of(message);
        self.calls.change_lease(&message.topic, &mut receipt, invisible).await?;
        message.receipt_handle = receipt.receipt_handle;
        Ok(())
    }

    /// Returns a message that was not processed to the consumer group at once, without counting a delivery attempt.
    ///
    /// # Cancellation safety
    ///
    /// A cancelled call may have taken effect, and can be repeated.
    pub async fn release(&self, message: &ReceivedMessage) -> Result<(), AckError> {
        self.calls.release(&message.topic, &receipt_of(message)).await
    }

    /// Adds these lite topics of `parent` to the subscription, so that [`Self::receive`] returns their messages, from
    /// where the consumer group left them or from the oldest. The cluster keeps the subscription while this consumer lives.
    ///
    /// # Cancellation safety
    ///
    /// A cancelled call may have taken effect, and can be repeated.
    pub async fn subscribe_lite(&self, parent: &str, lite_topics: &[&str]) -> Result<(), ReceiveError> {
        self.sync_lite(wire::LiteSubscriptionAction::PartialAdd, parent, lite_topics).await
    }

    /// Removes these lite topics of `parent` from the subscription.
    ///
    /// # Cancellation safety
    ///
    /// A cancelled call may have taken effect, and can be repeated.
    pub async fn unsubscribe_lite(&self, parent: &str, lite_topics: &[&str]) -> Result<(), ReceiveError> {
        self.sync_lite(wire::LiteSubscriptionAction::PartialRemove, parent, lite_topics).await
    }

    async fn sync_lite(
        &self,
        action: wire::LiteSubscriptionAction,
        parent: &str,
        lite_topics: &[&str],
    ) -> Result<(), ReceiveError> {
        let session = &self.calls.session;
        let request = wire::SyncLiteSubscriptionRequest {
            action: action.into(),
            topic: Some(session.resource(parent)),
            group: session.group(),
            lite_topic_set: lite_topics.iter().map(|&name| name.to_owned()).collect(),
            ..Default::default()
        };
        let budget = session.budget("sync lite subscription");
        let ((), _) = call(&session.connections, budget, |live, time| {
            let request = session.request(request.clone(), time);
            async move {
                let answer = messaging(live).sync_lite_subscription(request).await?.into_inner();
                Ok(judge(answer.status, ()))
            }
        })
        .await?;
        Ok(())
    }

    /// Tells the cluster that this consumer and its clones end. Their unacknowledged messages are redelivered after
    /// 1 s.
    ///
    /// # Cancellation safety
    ///
    /// If the call is cancelled, the messages are redelivered when their leases expire at the latest.
    pub async fn close(self) {
        if let Some(fan_in) = &self.fan_in {
            fan_in.release_unclaimed().await;
        }
        self.calls.session.leave().await;
    }
}
