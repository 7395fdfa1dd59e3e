//! AckMessage, ChangeInvisibleDuration and ForwardMessageToDeadLetterQueue.
//!
//! Push consumers call them without their application. They repeat what is refused every second and keep the
//! message for as long, unless its handle is called invalid: so what no repeat can mend is told in these
//! words ([`Front::is_settled`]). And the wait after a failure is that of the consumer group, whatever the
//! SDK made of it. Some SDKs need more, see [`crate::sdk_rules`].
//!
//! An SDK that misreads the waits of a consumer group is allowed one attempt where order is kept, and gives
//! a message up at its first failure. Until the group's attempts are used up that means the next one, after
//! the group's wait. The C++ SDK gives a message up by its id, without a handle.

use ledgermq_edge::request::validate::{ack_entries, message_id, receipt_handle};
use ledgermq_edge::request::wire::protobuf::{common_status, ok};
use ledgermq_edge::request::{AckEntry, CallContext, ChangeInvisible, Code, GiveUp, GivenUp, Refused};
use ledgermq_proto::rocketmq::{
    AckMessageRequest, AckMessageResponse, AckMessageResultEntry, ChangeInvisibleDurationRequest,
    ChangeInvisibleDurationResponse, ForwardMessageToDeadLetterQueueRequest,
    ForwardMessageToDeadLetterQueueResponse, Status,
};

use crate::sdk_rules::SdkRules as _;
use crate::status::refused_status;
use crate::{Front, validate};

impl Front {
    pub(crate) async fn ack_message(
        &self,
        context: CallContext,
        request: AckMessageRequest,
    ) -> Result<AckMessageResponse, Refused> {
        let topic = validate::topic(context.names, request.topic.as_ref())?;
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        ack_entries(request.entries.len())?;
        let mut results = Vec::with_capacity(request.entries.len());
        // What can be asked, and which result it is.
        let (mut entries, mut indexes) = (Vec::new(), Vec::new());
        for entry in request.entries {
            let mut result = AckMessageResultEntry {
                receipt_handle: entry.receipt_handle,
                ..AckMessageResultEntry::default()
            };
            match receipt_handle(&result.receipt_handle) {
                Ok(handle) => {
                    let (message_id, lite_topic) = (entry.message_id, entry.lite_topic);
                    entries.push(AckEntry { handle, message_id, lite_topic });
                    indexes.push(results.len());
                }
                Err(invalid) => {
                    result.message_id = entry.message_id;
                    result.status = Some(self.ack_status(&context, Err(invalid.into())));
                }
            }
            results.push(result);
        }
        let acked = self.edge.consumer().ack(&context, &topic, &consumer_group, entries).await;
        for (index, (entry, acked)) in indexes.into_iter().zip(acked) {
            let result: &mut AckMessageResultEntry = &mut results[index];
            result.message_id = entry.message_id;
            result.status = Some(self.ack_status(&context, acked));
        }
        let status = common_status(results.iter().map(|entry| entry.status.as_ref()));
        Ok(AckMessageResponse { status: Some(status), entries: results })
    }

    fn ack_status(&self, context: &CallContext, acked: Result<(), Refused>) -> Status {
        match acked {
            Ok(()) => ok(),
            Err(mut refused) => {
                if self.is_settled(context, refused.code) {
                    refused.code = Code::InvalidReceiptHandle;
                }
                refused_status(refused, context.language)
            }
        }
    }

    pub(crate) async fn change_invisible_duration(
        &self,
        context: CallContext,
        mut request: ChangeInvisibleDurationRequest,
    ) -> Result<ChangeInvisibleDurationResponse, Refused> {
        let is_nack = !request.suspend() && self.consumer_settings(&context).is_push;
        if is_nack && !context.language.lets_applications_choose_waits() {
            request.invisible_duration = None;
        }
        let receipt_handle = match self.change_invisible(&context, &mut request).await {
            Ok(renewed) => renewed,
            Err(refused) if !self.is_settled(&context, refused.code) => return Err(refused),
            Err(_) if context.language.repeats_refused_waits_for_ever() => request.receipt_handle,
            Err(refused) => return Err(Refused { code: Code::InvalidReceiptHandle, ..refused }),
        };
        Ok(ChangeInvisibleDurationResponse { status: Some(ok()), receipt_handle })
    }

    /// Answers the new handle. Without a duration the message comes again after the wait of its consumer group.
    async fn change_invisible(
        &self,
        context: &CallContext,
        request: &mut ChangeInvisibleDurationRequest,
    ) -> Result<String, Refused> {
        let change = ChangeInvisible {
            topic: validate::topic(context.names, request.topic.as_ref())?,
            consumer_group: validate::consumer_group(context.names, request.group.as_ref())?,
            invisible_ms: match &request.invisible_duration {
                Some(duration) => Some(validate::change_invisible_ms(Some(duration))?),
                None => None,
            },
            handle: receipt_handle(&request.receipt_handle)?,
            suspend: request.suspend(),
            lite_topic: request.lite_topic.take(),
        };
        Ok(self.edge.consumer().change_invisible(context, change).await?.encode())
    }

    pub(crate) async fn forward_to_dead_letter_queue(
        &self,
        context: CallContext,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> Result<ForwardMessageToDeadLetterQueueResponse, Refused> {
        let given_up = match self.may_try_again(&context, &request).await? {
            true => self.try_again(&context, request).await,
            false => self.give_up(&context, request).await,
        };
        match given_up {
            // SDKs repeat any answer but OK for ever.
            Err(refused) if !self.is_settled(&context, refused.code) => Err(refused),
            _ => Ok(ForwardMessageToDeadLetterQueueResponse { status: Some(ok()) }),
        }
    }

    async fn may_try_again(
        &self,
        context: &CallContext,
        request: &ForwardMessageToDeadLetterQueueRequest,
    ) -> Result<bool, Refused> {
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let is_first_failure = context.language.misreads_waits()
            && request.max_delivery_attempts == 1
            && !request.receipt_handle.is_empty();
        let attempts = u32::try_from(request.delivery_attempt).unwrap_or(0);
        Ok(is_first_failure
            && attempts < self.edge.consumer().consumer_group(context, &consumer_group).await.max_attempts)
    }

    async fn try_again(
        &self,
        context: &CallContext,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> Result<(), Refused> {
        let mut nack = ChangeInvisibleDurationRequest {
            group: request.group,
            topic: request.topic,
            receipt_handle: request.receipt_handle,
            lite_topic: request.lite_topic,
            ..ChangeInvisibleDurationRequest::default()
        };
        self.change_invisible(context, &mut nack).await.map(|_| ())
    }

    async fn give_up(
        &self,
        context: &CallContext,
        request: ForwardMessageToDeadLetterQueueRequest,
    ) -> Result<(), Refused> {
        let topic = validate::topic(context.names, request.topic.as_ref())?;
        let consumer_group = validate::consumer_group(context.names, request.group.as_ref())?;
        let what = if request.receipt_handle.is_empty() {
            message_id(0, &request.message_id)?;
            GivenUp::Message(request.message_id)
        } else {
            GivenUp::Delivery(receipt_handle(&request.receipt_handle)?)
        };
        let attempts = u32::try_from(request.delivery_attempt).unwrap_or(0);
        let give_up = GiveUp {
            topic,
            consumer_group,
            what,
            attempts,
            lite_topic: request.lite_topic,
            rejects_stale_handle: false,
        };
        self.edge.consumer().give_up(context, give_up).await
    }

    /// A push consumer is refused what it would repeat for ever, and nothing is left to be done about.
    fn is_settled(&self, context: &CallContext, refused: Code) -> bool {
        let is_final = matches!(
            refused,
            Code::InvalidReceiptHandle
                | Code::TopicNotFound
                | Code::ConsumerGroupNotFound
                | Code::MessageNotFound
                | Code::IllegalLiteTopic
        );
        is_final && self.consumer_settings(context).is_push
    }
}
