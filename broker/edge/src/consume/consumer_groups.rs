//! What a consumer group is like, and what its members are going to read.

use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, TopicName};
use tokio::time::{Instant, timeout};

use super::Consumer;
use crate::policy::users::Intent;
use crate::request::topology::home_of;
use crate::request::{CallContext, ConsumerGroupDescription, Filter, GroupRequest, GroupResponse, Subscribe};

/// How long a client that begins waits for the leaders: for their word on its consumer group, and until they
/// know what it will read.
const DESCRIBE_WITHIN: Duration = Duration::from_millis(700);
/// How long what a client will read may take to the leaders, elections included.
const TOLD_WITHIN: Duration = Duration::from_secs(10);

impl Consumer {
    /// What the first group's leader says, else what this node knows, else the defaults: a client must
    /// be able to start during an election. This node may have applied less than the leader, and a
    /// client that is told too early that its group keeps no order hands out messages to its threads
    /// out of order until it asks again, minutes later.
    pub async fn consumer_group(
        &self,
        context: &CallContext,
        consumer_group: &ConsumerGroupName,
    ) -> ConsumerGroupDescription {
        if let Some(told) = self.consumer_group_at_leader(context, consumer_group).await {
            return told;
        }
        self.router.topology().consumer_group(consumer_group).unwrap_or_default()
    }

    async fn consumer_group_at_leader(
        &self,
        context: &CallContext,
        consumer_group: &ConsumerGroupName,
    ) -> Option<ConsumerGroupDescription> {
        // A broker group that was added a moment ago may not have the settings yet.
        let group = home_of(&*self.router.topology().cluster()?)?.name.clone();
        let until = Instant::now() + DESCRIBE_WITHIN;
        // A stream's own deadline may be an hour away or long gone; this question has its own.
        let context = CallContext { deadline: until, deadline_given: true, ..context.clone() };
        let request = GroupRequest::DescribeConsumerGroup(consumer_group.clone());
        match self.router.caller().call(&group, &context, &request, until).await {
            Ok(GroupResponse::ConsumerGroup(description)) => Some(description),
            _ => None,
        }
    }

    /// All that the client is going to receive from. The leaders hear of it at once: members of its consumer
    /// group with other filters must leave it what it wants, although its first receive is still to come.
    ///
    /// Returns when all leaders know, or after a moment; the rest goes on in the background.
    pub async fn subscribe(
        &self,
        context: &CallContext,
        consumer_group: &ConsumerGroupName,
        subscriptions: Vec<(TopicName, Filter)>,
    ) {
        let topics = subscriptions.iter().map(|(topic, _)| Intent::Subscribe(topic.as_str()));
        let intents = topics.chain([Intent::Participate(consumer_group.as_str())]);
        // Otherwise it is anonymous, and only a leader that does not enforce access accepts it.
        let guard = self.router.guard();
        let internal = guard.vouches_for(context, intents) && !guard.refuses_as_stale();
        let subscribe = Subscribe { consumer_group: consumer_group.clone(), subscriptions };
        let context = CallContext {
            client_id: context.client_id.clone(),
            internal,
            ..CallContext::internal(TOLD_WITHIN)
        };
        let consumer = self.clone();
        let told = tokio::spawn(async move {
            consumer.clients.notify_leaders(&context, &GroupRequest::Subscribe(subscribe)).await;
        });
        let _ = timeout(DESCRIBE_WITHIN, told).await;
    }
}
