//! One request for the receives of single messages that a front has joined (ADR 0069).
//!
//! It takes only messages that are ready, in one broker group. The front runs each call that gets none as a long poll
//! of its own, so waiting, elections and errors are those of [`super::receive`].
//!
//! The leader hears that the whole response has arrived, because a lost part must not end the leases of the others.
//! This node gives back a message that went to no client. One that was cut off, or is lost with this node, comes again
//! when its lease ends.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, ReceiptHandle, TopicName, features};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::Consumer;
use super::receive::{OnOutage, Reader};
use crate::policy::response_budget::{Charge, ResponseBudget};
use crate::request::{
    Arrival, CallContext, ChangeInvisible, Delivered, Fate, ReceiveOptions, ReceiveRequest, Received, Refused,
};

/// The shortest invisible time that a leader takes literally.
const AT_ONCE_MS: u64 = 2;
/// It includes an election.
const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// Where the messages of a joined receive came from.
struct Origin {
    consumer: Consumer,
    topic: TopicName,
    consumer_group: ConsumerGroupName,
    runtime: Handle,
}

impl Consumer {
    /// Returns up to `receive.batch_size` responses with one message each, and the charge for them all.
    pub async fn receive_joined(
        &self,
        context: &CallContext,
        broker: &str,
        receive: ReceiveRequest,
        budget: &ResponseBudget,
    ) -> Result<(Vec<Received>, Charge), Refused> {
        let group = self.receive_from(context, broker, &receive).await?;
        let leaders = self.router.leaders();
        // Without a leader there, the calls do better to ask all broker groups.
        if leaders.feature_level(&group) < features::JOINED_RECEIVES || leaders.get(&group).leader.is_none() {
            return Ok(Default::default());
        }
        let origin = Arc::new(Origin {
            consumer: self.clone(),
            topic: receive.topic.clone(),
            consumer_group: receive.consumer_group.clone(),
            runtime: Handle::current(),
        });
        let options = ReceiveOptions { is_joined: true, ..receive.options };
        let receive = ReceiveRequest { poll_until: Instant::now(), options, ..receive };
        let reader = Reader { budget, on_outage: OnOutage::Error };
        let (Received { messages, delivery_timestamp, arrival, .. }, charge) =
            self.receive_of(context, &[group], receive, reader).await?;
        arrival.confirm();
        let response = |message: Delivered| {
            let handle = message.lease.as_ref().map(|lease| lease.handle);
            let arrival = handle.map(|handle| Arc::clone(&origin).arrival(handle)).unwrap_or_default();
            Received { messages: vec![message], delivery_timestamp, arrival, remaining: 0 }
        };
        Ok((messages.into_iter().map(response).collect(), charge))
    }
}

impl Origin {
    fn arrival(self: Arc<Self>, handle: ReceiptHandle) -> Arrival {
        Arrival::new(move |fate| {
            if fate == Fate::NotBegun {
                self.runtime.spawn(Arc::clone(&self).give_back(handle));
            }
        })
    }

    async fn give_back(self: Arc<Self>, handle: ReceiptHandle) {
        let change = ChangeInvisible {
            topic: self.topic.clone(),
            consumer_group: self.consumer_group.clone(),
            handle,
            invisible_ms: Some(AT_ONCE_MS),
            suspend: true,
            lite_topic: None,
        };
        let context = CallContext::internal(GIVE_BACK_TIMEOUT);
        if let Err(refused) = self.consumer.change_invisible(&context, change).await {
            tracing::debug!(
                ?refused,
                "failed to release a lost delivery; it is redelivered when its lease expires"
            );
        }
    }
}
