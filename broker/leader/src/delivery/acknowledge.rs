//! AckMessage and ChangeInvisibleDuration on the leader.
//!
//! | What became of the delivery | Ack | ChangeInvisible |
//! |---|---|---|
//! | it holds, or its lease ended and nobody else got the message | OK | OK, new handle |
//! | acknowledged before | OK: a repeat of a lost answer | INVALID_RECEIPT_HANDLE |
//! | delivered to somebody else since | INVALID_RECEIPT_HANDLE | INVALID_RECEIPT_HANDLE |
//! | handle of another topic or consumer group than the request | INVALID_RECEIPT_HANDLE | same |
//! | handle of another lite topic than the request | ILLEGAL_LITE_TOPIC | same |
//! | topic or consumer group gone | TOPIC_NOT_FOUND, CONSUMER_GROUP_NOT_FOUND | same |

use std::sync::Arc;

use ledgermq_common::{ConsumerGroupName, QueueId, QueueOffset, ReceiptHandle, TopicName, features};
use ledgermq_edge::request::consumption::FindDelivery;
use ledgermq_edge::request::{Ack, ChangeInvisible, Code, GroupResponse, Refused, topic_not_found};
use ledgermq_state as state;
use ledgermq_state::{
    AckEntry, AckMessages, ChangeOutcome, ConsumerGroupId, ConsumerGroupView, DeliveryEpoch, DeliveryOutcome,
    TopicId, TopicView, Typed,
};

use super::Delivery;
use super::lite::check_lite_topic;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::levels::check_coordinator_level;
use crate::kernel::{Kernel, leadership, shared_entries};

/// A wait this short is no wish for a wait but a nack; the Node SDK sends 1 ms.
const NACK_MS_MAX: u64 = 1;

pub(crate) async fn ack(kernel: &Arc<Kernel>, ack: &Ack) -> Result<GroupResponse, Ended> {
    let subject = Subject::find(kernel, &ack.topic, &ack.consumer_group)?;
    // Entries that can be judged without the log keep their place in the answer.
    let judged = ack.entries.iter().map(|entry| {
        subject.check(&entry.handle)?;
        check_lite_topic(kernel, &subject.topic, &entry.handle, entry.lite_topic.as_deref())?;
        Ok(ack_entry(&entry.handle))
    });
    let judged: Vec<Result<AckEntry, Refused>> = judged.collect();
    let entries: Vec<AckEntry> = judged.iter().filter_map(|entry| entry.as_ref().ok().copied()).collect();
    let mut outcomes = if entries.is_empty() {
        Vec::new()
    } else {
        let command =
            AckMessages { consumer_group: subject.consumer_group.id, topic: subject.topic.id, entries };
        match shared_entries::propose(kernel, &Typed::AckMessages(command)).await? {
            Ok(outcomes) => outcomes,
            Err(refusal) => return Err(refused(refusal, &subject.topic.name).into()),
        }
    }
    .into_iter();
    let acked = judged.into_iter().map(|judged| {
        judged?;
        match outcomes.next().expect("apply answers once for each entry") {
            DeliveryOutcome::Done | DeliveryOutcome::AlreadyConsumed => Ok(()),
            other => Err(not_changed(other, &subject)),
        }
    });
    Ok(GroupResponse::Acked(acked.collect()))
}

pub(crate) async fn change_invisible(
    delivery: &Arc<Delivery>,
    change: &ChangeInvisible,
) -> Result<GroupResponse, Ended> {
    let subject = Subject::find(&delivery.kernel, &change.topic, &change.consumer_group)?;
    let handle = change.handle;
    subject.check(&handle)?;
    check_lite_topic(&delivery.kernel, &subject.topic, &handle, change.lite_topic.as_deref())?;
    let invisible_ms = change.invisible_ms.filter(|ms| *ms > NACK_MS_MAX).unwrap_or_else(|| {
        let attempt = delivery.delivery_attempt(
            subject.consumer_group.id,
            subject.topic.id,
            handle.queue,
            handle.offset,
        );
        subject.consumer_group.settings.backoff.delay_ms(attempt.unwrap_or(1))
    });
    let command = state::ChangeInvisible {
        consumer_group: subject.consumer_group.id,
        topic: subject.topic.id,
        queue: handle.queue,
        offset: handle.offset,
        epoch: DeliveryEpoch(handle.delivery_epoch),
        invisible_ms,
    };
    let command = if change.suspend {
        Typed::SuspendDelivery(command)
    } else if delivery.kernel.state.feature_level() >= features::DETACHED_LEASES {
        Typed::DetachLease(command)
    } else {
        Typed::ChangeInvisible(command)
    };
    let _no_renewals = delivery.consumers.liveness().lease_changes().read().await;
    let outcome = match shared_entries::propose(&delivery.kernel, &command).await? {
        Ok(outcome) => outcome,
        Err(refusal) => return Err(refused(refusal, &subject.topic.name).into()),
    };
    match outcome {
        ChangeOutcome::Changed { renewal, .. } => {
            Ok(GroupResponse::Renewed(ReceiptHandle { renewal, ..handle }))
        }
        ChangeOutcome::Not(outcome) => Err(not_changed(outcome, &subject).into()),
    }
}

/// For a client that has only the mark of its receipt handle.
///
/// If that delivery holds no lease, the handle has an epoch that no delivery has. The command that uses it then
/// decides whether the message was acknowledged, delivered again or never delivered.
pub(crate) async fn find_delivery(kernel: &Kernel, find: &FindDelivery) -> Result<GroupResponse, Ended> {
    check_coordinator_level(kernel)?;
    let subject = Subject::find(kernel, &find.topic, &find.consumer_group)?;
    let (queue, offset) = (find.queue, find.offset);
    let handle = |delivery_epoch, renewal| ReceiptHandle {
        group: kernel.id,
        topic_id: subject.topic.id.get(),
        queue,
        offset,
        consumer_group_id: u64::from(subject.consumer_group.id.get()),
        delivery_epoch,
        renewal,
    };
    let marked = || {
        let lease = kernel.state.lease_of(subject.consumer_group.id, subject.topic.id, queue, offset)?;
        Some(handle(lease.epoch.get(), lease.renewal)).filter(|handle| handle.mark() == find.mark)
    };
    if let Some(handle) = marked() {
        return Ok(GroupResponse::Delivery(handle));
    }
    // A new leader may not have applied the lease yet.
    leadership::barrier(kernel).await?;
    Ok(GroupResponse::Delivery(marked().unwrap_or_else(|| handle(0, 0))))
}

/// What a request is about, as the state knows it.
pub(super) struct Subject {
    pub(super) topic: TopicView,
    pub(super) consumer_group: ConsumerGroupView,
    group: ledgermq_common::GroupId,
}

impl Subject {
    pub(super) fn find(
        kernel: &Kernel,
        topic: &TopicName,
        consumer_group: &ConsumerGroupName,
    ) -> Result<Self, Refused> {
        let (topic, name) = (topic.as_str(), consumer_group.as_str());
        let topic = kernel.state.topic(topic).ok_or_else(|| topic_not_found(topic))?;
        let consumer_group = kernel.state.consumer_group(name).ok_or_else(|| {
            let why = format!("consumer group \"{name}\" does not exist");
            Refused::new(Code::ConsumerGroupNotFound, why)
        })?;
        Ok(Self { topic, consumer_group, group: kernel.id })
    }

    /// Whether the handle is one of this subject.
    pub(super) fn check(&self, handle: &ReceiptHandle) -> Result<(), Refused> {
        let refused = |of: String| Err(Refused::new(Code::InvalidReceiptHandle, of));
        if handle.group != self.group {
            return refused(format!("receipt handle is of broker group {}", handle.group));
        }
        if handle.topic_id != self.topic.id.get() {
            return refused(format!("receipt handle is not of topic {}", self.topic.name));
        }
        if handle.consumer_group_id != u64::from(self.consumer_group.id.get()) {
            return refused(format!("receipt handle is not of consumer group {}", self.consumer_group.name));
        }
        Ok(())
    }
}

fn ack_entry(handle: &ReceiptHandle) -> AckEntry {
    AckEntry { queue: handle.queue, offset: handle.offset, epoch: DeliveryEpoch(handle.delivery_epoch) }
}

pub(super) fn not_changed(outcome: DeliveryOutcome, subject: &Subject) -> Refused {
    let invalid = |why: &str| Refused::new(Code::InvalidReceiptHandle, why);
    match outcome {
        DeliveryOutcome::Done | DeliveryOutcome::AlreadyConsumed => {
            invalid("the message was acknowledged before")
        }
        DeliveryOutcome::Stale => invalid("receipt handle is expired: the message was delivered again since"),
        DeliveryOutcome::NeverDelivered => invalid("the message was never delivered to this consumer group"),
        DeliveryOutcome::TopicUnknown => topic_not_found(&subject.topic.name),
        DeliveryOutcome::ConsumerGroupUnknown => Refused::new(
            Code::ConsumerGroupNotFound,
            format!("consumer group \"{}\" does not exist", subject.consumer_group.name),
        ),
    }
}

impl Delivery {
    /// The delivery attempt that is in flight, from 1.
    pub(super) fn delivery_attempt(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Option<u32> {
        self.kernel.state.lease_of(consumer_group, topic, queue, offset).map(|lease| lease.attempt)
    }
}
