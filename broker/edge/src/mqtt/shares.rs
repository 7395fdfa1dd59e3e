//! Shared subscriptions. A share is a consumer group, and each connection is a member that takes leases.
//!
//! The leader renews a member's leases while it calls. They are released when its connection ends, and the messages go
//! to the other members. The subject filter is an SQL filter over the levels of the subject.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, select_all, try_join_all};
use ledgermq_common::devices::{Bindings, SHARES_PER_SESSION_MAX, Stream, Subscription, subject_of};
use ledgermq_common::limits::{ACK_ENTRIES_MAX, RECEIVE_BATCH_MESSAGES_MAX};
use ledgermq_common::subjects::{self, share_group, split_share};
use ledgermq_common::{ConsumerGroupName, GroupName, ReceiptHandle, TopicName};
use ledgermq_proto::forward::device_request::Share;
use tokio::time::{Instant, sleep};

use super::{CALL_TIMEOUT, Link, Mqtt, Reply, Request, StreamMessage, device_message};
use crate::consume::receive::{OnOutage, Reader};
use crate::policy::users::Intent;
use crate::request::validate::{AUTO_RENEW_LEASE_MS, sql_filter};
use crate::request::wire::{consumer_group, topic};
use crate::request::{
    AckEntry, CallContext, ChangeInvisible, Code, Delivered, Filter, ReceiveOptions, ReceiveRequest,
    Received, Refused,
};

/// The shortest invisible time that does not mean "after the back-off of the consumer group".
const RELEASE_MS: u64 = 2;
const POLL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct SharedMessage {
    pub message: StreamMessage,
    pub receipt: Receipt,
}

#[derive(Debug, Clone)]
pub struct Receipt {
    topic: TopicName,
    consumer_group: ConsumerGroupName,
    handle: ReceiptHandle,
}

/// The client id under which a connection holds leases. It has the epoch, so that releasing the leases of an old
/// connection does not disturb a new one.
pub fn lease_holder(client_id: &str, epoch: u64) -> String {
    format!("{client_id}#{epoch}")
}

impl Link {
    /// A long poll for up to `max` messages of a shared subscription. Dropping the future withdraws it.
    pub async fn receive_shared(
        &self,
        subscription: &Subscription,
        max: u32,
    ) -> Result<Vec<SharedMessage>, Refused> {
        let mut changes = self.devices.bindings();
        let bindings = changes.borrow_and_update().clone();
        let name = self.open_share(subscription).await?;
        let (guard, context, (_, filter)) =
            (self.devices.router().guard(), self.member_context(), split_share(&subscription.filter));
        // With an expired token every poll ends at once. The connection is closed within a second.
        if guard.has_revoked(&context) {
            return Err(Refused::new(Code::Unauthorized, "the credential is no longer valid"));
        }
        guard.authorize_share(&context, bindings.topics_of(filter), &name, filter)?;
        let consumer_group = consumer_group(&name)?;
        let mut topics: BTreeMap<&str, BTreeSet<GroupName>> = BTreeMap::new();
        for stream in bindings.streams_of_share(subscription) {
            topics.entry(&stream.topic).or_default().extend(GroupName::parse(&stream.group));
        }
        // The backlog in an earlier topic waits for a member that may read that topic.
        topics.retain(|topic, _| {
            guard.authorize(&context, [Intent::ConsumeShare { topic, group: &name }]).is_ok()
        });
        let mut polls = Vec::new();
        for (name, groups) in topics {
            let request = ReceiveRequest {
                consumer_group: consumer_group.clone(),
                topic: topic(name)?,
                batch_size: max.clamp(1, RECEIVE_BATCH_MESSAGES_MAX),
                invisible_ms: AUTO_RENEW_LEASE_MS,
                auto_renew: true,
                filter: selector(name, filter)?,
                attempt_id: None,
                poll_until: Instant::now() + POLL,
                options: ReceiveOptions::default(),
            };
            polls.push(Box::pin(self.poll(&context, Vec::from_iter(groups), request)));
        }
        let received = tokio::select! {
            () = sleep(POLL), if polls.is_empty() => return Ok(Vec::new()),
            _ = changes.changed() => return Ok(Vec::new()),
            received = async { select_all(polls).await.0 }, if !polls.is_empty() => received?,
        };
        // Until the arrival is confirmed, a failure gives the messages back.
        let mut bindings = self.devices.known_bindings();
        if !received.messages.iter().all(|delivered| self.is_owed(&bindings, subscription, delivered)) {
            bindings = self.devices.current_bindings().await?;
        }
        if !guard.lets_everybody_in() {
            guard.authorize_share(&context, bindings.topics_of(filter), &name, filter)?;
        }
        received.arrival.confirm();
        let (mut messages, mut skipped) = (Vec::new(), Vec::new());
        for delivered in received.messages {
            let Some(lease) = delivered.lease else { continue };
            let (topic, consumer_group) = (delivered.message.topic.clone(), consumer_group.clone());
            let receipt = Receipt { topic, consumer_group, handle: lease.handle };
            match self.shared_message(&bindings, subscription, &receipt, &delivered) {
                Some(message) => messages.push(SharedMessage { message, receipt }),
                None => skipped.push(receipt),
            }
        }
        if !skipped.is_empty() {
            // In a task, because the caller may drop this future and with it the messages.
            let (mqtt, context) = (self.devices.mqtt().clone(), self.member_context());
            tokio::spawn(async move { acknowledge(&mqtt, &context, skipped).await });
        }
        Ok(messages)
    }

    pub async fn ack_shared(&self, receipts: Vec<Receipt>) -> Result<(), Refused> {
        acknowledge(self.devices.mqtt(), &self.member_context(), receipts).await
    }

    /// Gives messages that the client was not sent to the other members. That counts as no attempt.
    pub async fn release_shared(&self, receipts: Vec<Receipt>) -> Result<(), Refused> {
        let context = self.member_context();
        let releases = receipts.into_iter().map(|Receipt { topic, consumer_group, handle }| {
            let change = ChangeInvisible {
                topic,
                consumer_group,
                handle,
                invisible_ms: Some(RELEASE_MS),
                suspend: true,
                lite_topic: None,
            };
            self.devices.mqtt().consumer.change_invisible(&context, change)
        });
        join_all(releases).await.into_iter().try_for_each(|released| released.map(drop))
    }

    async fn poll(
        &self,
        context: &CallContext,
        mut groups: Vec<GroupName>,
        request: ReceiveRequest,
    ) -> Result<Received, Refused> {
        // The first group is asked first, and would otherwise starve the others.
        let first = rand::random_range(0..groups.len().max(1));
        groups.rotate_left(first);
        let (mqtt, budget) = (self.devices.mqtt(), self.devices.mqtt().consumer.response_budget());
        let reader = Reader { budget: &budget, on_outage: OnOutage::Empty };
        Ok(mqtt.consumer.receive_of(context, &groups, request, reader).await?.0)
    }

    /// `None` for a message that is not for this share although the SQL filter let it through.
    fn shared_message(
        &self,
        bindings: &Bindings,
        subscription: &Subscription,
        receipt: &Receipt,
        delivered: &Delivered,
    ) -> Option<StreamMessage> {
        let (stored, topic, stored_at) = (&delivered.message, receipt.topic.as_str(), delivered.stored_at);
        let message = device_message(topic, &stored.properties, stored.body_encoding, &stored.body);
        let message = message.filter(|message| bindings.admitted(topic, &message.subject, stored_at));
        self.devices.count_undeliverable(message.is_none().into());
        let message = message
            .filter(|message| subjects::matches(split_share(&subscription.filter).1, &message.subject))?;
        let age_ms = self.devices.router().now().saturating_ms_since(stored_at);
        self.is_owed(bindings, subscription, delivered)
            .then(|| StreamMessage::new(receipt.handle.offset.get(), stored_at, age_ms, message))
    }

    /// Whether the message's topic stored its subject at the time. A consumer group also gets the messages from before
    /// a bind and from after an unbind.
    fn is_owed(&self, bindings: &Bindings, subscription: &Subscription, delivered: &Delivered) -> bool {
        let (Some(lease), topic) = (delivered.lease, delivered.message.topic.as_str()) else { return false };
        let cluster = self.devices.router().topology().cluster();
        let group = cluster.as_ref().and_then(|cluster| cluster.group_by_id(lease.handle.group));
        let (queue, offset) = ((lease.handle.topic_id, lease.handle.queue.get()), lease.handle.offset.get());
        let is_its = |of: &Stream| {
            (of.topic_id, of.queue) == queue && group.is_some_and(|group| group.name.as_str() == of.group)
        };
        let is_in_open = bindings
            .topics
            .get(topic)
            .is_some_and(|binding| !binding.streams.iter().any(|of| is_its(of) && offset < of.first));
        let mut closed =
            bindings.closed.iter().filter(|of| is_its(&of.stream) && of.is_read_by_share(subscription));
        (is_in_open || closed.any(|of| (of.stream.first..of.end).contains(&offset)))
            && subject_of(topic, &delivered.message.properties)
                .is_some_and(|subject| bindings.admitted(topic, &subject, delivered.stored_at))
    }

    /// Starts the consumer group of a share where that has not happened yet, and returns its name.
    ///
    /// The home is the last. Once it has the share, any further broker group has joined later, and all its messages are owed.
    pub(super) async fn open_share(&self, subscription: &Subscription) -> Result<String, Refused> {
        let name = share_group(&subscription.filter);
        let share = (
            subscription.share,
            name.ok_or_else(|| Refused::new(Code::BadRequest, "the filter is not shared"))?,
        );
        let (mqtt, bindings) = (self.devices.mqtt(), self.devices.known_bindings());
        if self.shares.lock().get(&share) == Some(&bindings.version) {
            return Ok(share.1);
        }
        let context = CallContext::internal(CALL_TIMEOUT);
        let topics = bindings.topics_of(split_share(&subscription.filter).1).map(str::to_owned).collect();
        let mut open = Share { consumer_group: share.1.clone(), number: share.0, topics, is_probe: false };
        let elsewhere =
            bindings.streams_of_share(subscription).into_iter().filter(|stream| !stream.is_in_home);
        let groups: BTreeSet<GroupName> =
            elsewhere.filter_map(|stream| GroupName::parse(&stream.group).ok()).collect();
        if !groups.is_empty() {
            let probe = Request::OpenShare(Share { is_probe: true, ..open.clone() });
            if self.devices.call_home(&context, probe).await? == Reply::Done(false) {
                open.topics.clear();
            }
            try_join_all(
                groups
                    .iter()
                    .map(|group| mqtt.call_devices(group, &context, Request::OpenShare(open.clone()))),
            )
            .await?;
        }
        self.devices.call_home(&context, Request::OpenShare(open)).await?;
        let mut shares = self.shares.lock();
        shares.retain(|(_, name), _| *name != share.1);
        if shares.len() >= 2 * SHARES_PER_SESSION_MAX {
            // Most are unsubscribed. One that is not is added again by its next poll.
            shares.pop_first();
        }
        shares.insert(share.clone(), bindings.version);
        Ok(share.1)
    }

    pub(super) async fn leave_shares(&self) {
        let shares = std::mem::take(&mut *self.shares.lock());
        for (_, name) in shares.into_keys() {
            let context = self.member_context().by_this_node();
            self.devices.clients().terminate_client(&context, consumer_group(&name).ok()).await;
        }
    }

    fn member_context(&self) -> CallContext {
        CallContext { client_id: lease_holder(&self.context().client_id, self.epoch), ..self.call_context() }
    }
}

async fn acknowledge(mqtt: &Mqtt, context: &CallContext, receipts: Vec<Receipt>) -> Result<(), Refused> {
    let mut outcome = Ok(());
    let alike = receipts.chunk_by(|a, b| a.topic == b.topic && a.consumer_group == b.consumer_group);
    for receipts in alike.flat_map(|alike| alike.chunks(ACK_ENTRIES_MAX)) {
        let entry = |receipt: &Receipt| AckEntry {
            handle: receipt.handle,
            message_id: String::new(),
            lite_topic: None,
        };
        let Receipt { topic, consumer_group, .. } = &receipts[0];
        let acked =
            mqtt.consumer.ack(context, topic, consumer_group, receipts.iter().map(entry).collect()).await;
        // The last member may have left the share meanwhile.
        let mut failures = acked.into_iter().filter_map(|(_, acked)| acked.err());
        outcome = failures.find(|refused| refused.code != Code::ConsumerGroupNotFound).map_or(outcome, Err);
    }
    outcome
}

/// A filter that lets through at least the messages of the topic whose subjects match.
fn selector(topic: &str, filter: &str) -> Result<Filter, Refused> {
    let mut terms = Vec::new();
    for (number, level) in (1..).zip(filter.split('/')) {
        let equal = format!("__LEVEL_{number} = '{}'", level.replace('\'', "''"));
        match (number, level) {
            (_, "#") | (1, "+") => {}
            (_, "+") => terms.push(format!("__LEVEL_{number} IS NOT NULL")),
            (1, _) if level == topic => terms.push(format!("(__LEVEL_1 IS NULL OR {equal})")),
            _ => terms.push(equal),
        }
    }
    if !filter.ends_with('#') {
        terms.push(format!("__LEVEL_{} IS NULL", filter.split('/').count() + 1));
    }
    Ok(if terms.is_empty() { Filter::All } else { sql_filter(&terms.join(" AND "))? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sql_filter_of_a_share_selects_the_subjects_that_its_filter_matches() {
        let subjects = ["t", "t/", "t/a", "t/a/b", "t/it's", "t//b", "/a", "u/a"];
        for filter in ["#", "+", "t", "t/#", "t/+", "t/+/#", "+/a", "t/it's", "t//b", "/a", "t/"] {
            for subject in subjects {
                let names: Vec<String> = (1..=4).map(|number| format!("__LEVEL_{number}")).collect();
                let levels: Vec<(&str, &str)> =
                    names.iter().map(String::as_str).zip(subject.split('/')).collect();
                let is_selected = match selector("t", filter).expect(filter) {
                    Filter::Sql(expression) => expression.matches(&levels.as_slice()),
                    _ => true,
                };
                assert_eq!(is_selected, subjects::matches(filter, subject), "{filter} and {subject}");
            }
        }
    }
}
