//! Receiving from the lite topics a client reads: the same steps with a plan of its own. There is no
//! filter, and every lite topic is in order.

use std::sync::Arc;

use ledgermq_common::names::DEAD_LETTER_TOPIC_PREFIX;
use ledgermq_edge::request::{Code, Filter, ReceiveRequest, Refused};
use ledgermq_state as state;
use ledgermq_state::{ClientHash, ConsumerGroupView, LiteReceive, TopicView, Typed};

use super::{Look, RECEIVE_BYTES_MAX, Records};
use crate::consumers::lite_parents;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::topics::topic_config::lite_parent_has_no_queues;

impl super::Poll<'_> {
    /// As `look`, for lite topics.
    pub(super) async fn look_lite(&self) -> Result<Look, Ended> {
        let request = LiteReceive {
            consumer_group: self.consumer_group.id,
            topic: self.topic.id,
            client: self.client,
            reads_parent: self.reads_parent,
            messages_max: self.batch,
            bytes_max: RECEIVE_BYTES_MAX,
            now: self.delivery.kernel.now(),
        };
        let Some(plan) = self.delivery.kernel.state.plan_lite_receive(&request) else {
            return Ok(Look::Nothing);
        };
        let planned: Vec<_> =
            plan.messages().map(|(queue, offset, entry)| ((queue, offset), entry)).collect();
        let command = Typed::LeaseInOrder(plan.command(
            self.request.invisible_ms,
            self.request.auto_renew,
            self.request.attempt_id.as_deref().unwrap_or_default(),
        ));
        let granted = self.propose_lease(command, planned.len(), || {}).await?;
        self.deliver(granted, &planned, Records::default())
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
    if reads && request.filter != Filter::All {
        let why = format!(
            "topic {} has the type LITE, so its messages cannot be filtered; subscribe with *",
            topic.name
        );
        return Err(Refused::new(Code::IllegalFilterExpression, why).into());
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
