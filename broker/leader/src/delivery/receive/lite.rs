//! Receiving from the lite topics a client reads: the same steps with a plan of its own. Every lite topic is in order.
//!
//! A message that the filter rejects is skipped, unless it is for another member of the group that may read its lite
//! topic. Then the lite topic waits for that member, whose acknowledgement wakes all its readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_common::names::DEAD_LETTER_TOPIC_PREFIX;
use ledgermq_edge::request::{Code, ReceiveRequest, Refused};
use ledgermq_state as state;
use ledgermq_state::{
    ClientHash, ConsumerGroupView, LitePlan, LiteReceive, LiteVerdict, StoredMessage, TopicView, Typed,
};

use super::{Look, RECEIVE_BYTES_MAX, Records};
use crate::consumers::lite_parents;
use crate::consumers::subscriptions::Others;
use crate::consumers::wanted::Wanted;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::read_record;
use crate::topics::topic_config::lite_parent_has_no_queues;

/// The messages that one plan takes for a filter, and at most skips with one entry of the log.
const FILTERED_MESSAGES_MAX: u32 = 128;

impl super::Poll<'_> {
    /// As `look`, for lite topics.
    pub(super) async fn look_lite(&self, others: &Others) -> Result<Look, Ended> {
        let request = LiteReceive {
            consumer_group: self.consumer_group.id,
            topic: self.topic.id,
            client: self.client,
            reads_parent: self.reads_parent,
            messages_max: self.batch,
            bytes_max: RECEIVE_BYTES_MAX,
            now: self.delivery.kernel.now(),
        };
        let mut records = Records::default();
        let plan = if self.wanted.is_everything() {
            self.delivery.kernel.state.plan_lite_receive(&request)
        } else {
            self.plan_filtered(request, others, &mut records).await
        };
        let Some(plan) = plan else { return Ok(Look::Nothing) };
        let planned: Vec<_> =
            plan.messages().map(|(queue, offset, entry)| ((queue, offset), entry)).collect();
        let command = Typed::LeaseInOrder(plan.command(
            self.request.invisible_ms,
            self.request.auto_renew,
            self.request.attempt_id.as_deref().unwrap_or_default(),
        ));
        let granted = self.propose_lease(command, planned.len(), || {}).await?;
        self.deliver(granted, &planned, records)
    }

    async fn plan_filtered(
        &self,
        request: LiteReceive,
        others: &Others,
        records: &mut Records,
    ) -> Option<LitePlan> {
        let kernel = &self.delivery.kernel;
        let request = LiteReceive { messages_max: self.batch.max(FILTERED_MESSAGES_MAX), ..request };
        let mut waiting = BTreeSet::new();
        loop {
            let mut plan = kernel.state.plan_lite_receive_except(&request, &waiting)?;
            kernel.load(plan.messages().map(|(_, _, entry)| (entry.physical, entry.record_bytes))).await;
            let (mut found, mut of_subscribers) = (0, BTreeMap::new());
            let mut is_for_a_subscriber = |queue, stored: &StoredMessage| {
                let filters =
                    of_subscribers.entry(queue).or_insert_with(|| self.filters_of_other_subscribers(queue));
                filters.iter().any(|wanted| wanted.wants(stored))
            };
            plan.filter(|queue, offset, entry| {
                if found == self.batch {
                    return LiteVerdict::Leave;
                }
                match read_record(kernel, entry).ok().flatten() {
                    Some(stored) if self.wanted.wants(&stored) => records.0.push(((queue, offset), stored)),
                    Some(stored)
                        if others.want(&stored)
                            && (self.reads_parent || is_for_a_subscriber(queue, &stored)) =>
                    {
                        waiting.insert(queue);
                        return LiteVerdict::Leave;
                    }
                    Some(_) => return LiteVerdict::Skip,
                    // One that cannot be read now is leased all the same, and tried again by its expiry.
                    None => {}
                }
                found += 1;
                LiteVerdict::Deliver
            });
            if !plan.is_empty() {
                return Some(plan);
            }
            tokio::task::yield_now().await;
        }
    }

    fn filters_of_other_subscribers(&self, queue: QueueId) -> Vec<Arc<Wanted>> {
        let mut clients =
            self.delivery.kernel.state.lite_subscribers(self.consumer_group.id, self.topic.id, queue);
        clients.retain(|client| *client != self.client);
        self.membership.others_among(&clients)
    }
}

/// Whether a receive from a parent takes the messages of all its lite topics. The first such receive records that.
///
/// | Consumer group | Client | Reads |
/// |---|---|---|
/// | wildcard | any | all |
/// | unbound | an ordinary consumer | all |
/// | bound | an ordinary consumer without a subscription | nothing: it is rejected |
/// | any other | any | the lite topics that it subscribes to |
pub(super) async fn reads_parent(
    kernel: &Arc<Kernel>,
    group: &ConsumerGroupView,
    topic: &TopicView,
    client: ClientHash,
    request: &ReceiveRequest,
) -> Result<bool, Ended> {
    let (state, is_ordinary) = (&kernel.state, request.options.is_ordinary);
    // The receipt of a POP names a queue of the topic.
    if is_ordinary && request.options.with_details {
        return Err(lite_parent_has_no_queues(topic).into());
    }
    let is_unbound = state.group_attributes(group.id).bind_topic.is_empty();
    let reads = state.group_options(group.id).is_wildcard || (is_unbound && is_ordinary);
    if !reads && is_ordinary && state.lite_subscriptions(group.id, client, 0).1 == 0 {
        let why = format!(
            "consumer group {} subscribes to lite topics of {} by name; use a lite consumer, another consumer group, \
             or lite.sub.wildcard=true",
            group.name, topic.name
        );
        return Err(Refused::new(Code::IllegalConsumerGroup, why).into());
    }
    if reads {
        lite_parents::begin(kernel, group.id, topic).await?;
    }
    Ok(reads)
}

/// What a consumer group bound to lite topics may receive from, and who may receive from lite topics.
pub(super) fn check_binding(topic: &TopicView, bind_topic: &str) -> Result<(), Refused> {
    let is_lite = topic.settings.message_type == state::MessageType::Lite;
    let is_letters = topic.name.starts_with(DEAD_LETTER_TOPIC_PREFIX);
    if bind_topic.is_empty() || bind_topic == topic.name || is_letters && !is_lite {
        return Ok(());
    }
    Err(Refused::new(
        Code::BadRequest,
        format!("the consumer group is bound to the lite topics of {bind_topic}, not to {}", topic.name),
    ))
}
