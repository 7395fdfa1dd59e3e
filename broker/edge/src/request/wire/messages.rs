//! The wire form of requests about messages ([`ledgermq_proto::peer`]).
//!
//! Nodes of older releases pass answers on to their clients as they come, so these repeat what the question
//! said (message ids, receipt handles), which nodes of this release keep themselves.

use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::recall_handle::RecallHandle;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::batch_stored::Place as StoredPlace;
use ledgermq_proto::peer::offset_option::{OffsetType, Policy};
use ledgermq_proto::peer::{
    self as rmq, AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry,
    ChangeInvisibleDurationRequest, ForwardMessageToDeadLetterQueueRequest, RecallMessageRequest,
    SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
};

use super::released::{read_purpose, read_refused, write_purpose, write_refused};
use super::{consumer_group, topic};
use crate::request::wire::protobuf::{self, duration, ok, read_duration_ms, read_sent, resource, write_sent};
use crate::request::{
    Ack, AckEntry, BatchTopic, ChangeInvisible, Delivered, GiveUp, GivenUp, LiteAction, LiteStart, Recall,
    Refused, SendRequest, StoreBatch, Stored, StoredAs, topic_not_found, validate,
};

pub(super) fn write_send(send: &SendRequest) -> SendMessageRequest {
    SendMessageRequest { messages: send.messages.iter().map(write_sent).collect() }
}

/// Whether the producer has chosen the queues, where otherwise the leader would.
pub(super) fn are_queues_chosen(messages: &[Message]) -> bool {
    messages.iter().any(|message| message.queue.is_some() && !is_placed_by_edge(message))
}

fn is_placed_by_edge(message: &Message) -> bool {
    matches!(message.message_type, MessageType::Fifo | MessageType::Lite)
}

pub(super) fn read_send(
    request: SendMessageRequest,
    generation: u32,
    are_queues_chosen: bool,
    peer: Option<SocketAddr>,
) -> Result<SendRequest, Refused> {
    let topic = topic(request.messages.first().map_or("", name_of))?;
    let read = |message| read_placed(message, topic.clone(), are_queues_chosen, peer);
    let messages = request.messages.into_iter().map(read);
    Ok(SendRequest {
        messages: Arc::new(messages.collect()),
        topic,
        purpose: read_purpose(generation),
        is_joined: false,
    })
}

fn name_of(message: &rmq::Message) -> &str {
    message.topic.as_ref().map_or("", |topic| &topic.name)
}

/// Which queue it names counts where somebody has chosen it; else it is a guess of the client.
fn read_placed(
    message: rmq::Message,
    topic: TopicName,
    is_queue_chosen: bool,
    peer: Option<SocketAddr>,
) -> Message {
    let queue = message.system_properties.as_ref().and_then(|system| u32::try_from(system.queue_id).ok());
    // The front that took the send has applied its protocol's rule to the tag.
    let tag = message.system_properties.as_ref().and_then(|system| system.tag.clone());
    let mut message = read_sent(message, topic, peer);
    if is_queue_chosen {
        message.properties.tag = tag.filter(|tag| !tag.is_empty());
    }
    if is_queue_chosen || is_placed_by_edge(&message) {
        message.queue = queue.map(QueueId);
    }
    message
}

pub(super) fn write_stored(stored: Vec<Stored>, messages: &[Message]) -> SendMessageResponse {
    let entries = stored.into_iter().zip(messages);
    let entries =
        entries.map(|(stored, message)| protobuf::send_result(stored, message.id.clone())).collect();
    SendMessageResponse { status: Some(ok()), entries }
}

/// `places` has what the response has no room for, or nothing.
pub(super) fn read_stored(response: SendMessageResponse, places: Vec<StoredPlace>) -> Vec<Stored> {
    let mut places = places.into_iter();
    let read = |entry: SendResultEntry| {
        let place = places.next().map(read_place);
        let is_repeat = place.is_some_and(|place| place.is_repeat);
        let physical = place.and_then(|place| place.physical);
        let place = if let Ok(transaction) = TransactionId::parse(&entry.transaction_id) {
            StoredAs::Half(transaction)
        } else if let Ok(handle) = RecallHandle::parse(&entry.recall_handle) {
            StoredAs::Delayed(handle)
        } else if let Some(stored) = place {
            stored.place
        } else {
            StoredAs::Queue { queue: None, offset: QueueOffset(u64::try_from(entry.offset).unwrap_or(0)) }
        };
        Stored { place, is_repeat, physical }
    };
    response.entries.into_iter().map(read).collect()
}

/// Of what is in no queue yet there is only whether it is a repeat.
pub(super) fn write_places(stored: &[Stored]) -> Vec<StoredPlace> {
    let place = |stored: &Stored| {
        let (queue, offset) = match stored.place {
            StoredAs::Queue { queue, offset } => (queue.unwrap_or_default(), offset),
            StoredAs::Half(_) | StoredAs::Delayed(_) => Default::default(),
        };
        StoredPlace {
            queue: queue.get(),
            queue_offset: offset.get(),
            is_repeat: stored.is_repeat,
            physical_offset: stored.physical.map(PhysicalOffset::get),
        }
    };
    stored.iter().map(place).collect()
}

pub(super) fn read_place(place: StoredPlace) -> Stored {
    let (queue, offset) = (Some(QueueId(place.queue)), QueueOffset(place.queue_offset));
    let physical = place.physical_offset.map(PhysicalOffset);
    Stored { place: StoredAs::Queue { queue, offset }, is_repeat: place.is_repeat, physical }
}

pub(super) fn write_batch(batch: &StoreBatch) -> pb::StoreBatch {
    let topics = batch.topics.iter().map(|topic| pb::store_batch::Topic {
        name: topic.name.as_str().to_owned(),
        generation: write_purpose(topic.purpose),
    });
    let has_chosen = are_queues_chosen(&batch.messages);
    let messages = batch.messages.iter().map(|message| {
        let mut written = write_sent(message);
        if let Some(system) =
            written.system_properties.as_mut().filter(|_| has_chosen && message.queue.is_none())
        {
            system.queue_id = -1;
        }
        written
    });
    pb::StoreBatch { topics: topics.collect(), messages: messages.collect() }
}

pub(super) fn read_batch(
    batch: pb::StoreBatch,
    are_queues_chosen: bool,
    peer: Option<SocketAddr>,
) -> Result<StoreBatch, Refused> {
    let topics = batch.topics.into_iter();
    let topics: Vec<BatchTopic> = topics
        .map(|of| Ok(BatchTopic { name: topic(&of.name)?, purpose: read_purpose(of.generation) }))
        .collect::<Result<_, Refused>>()?;
    let read = |message: rmq::Message| {
        let of = topics.iter().find(|topic| topic.name.as_str() == name_of(&message));
        let topic = of.ok_or_else(|| topic_not_found(name_of(&message)))?.name.clone();
        Ok(read_placed(message, topic, are_queues_chosen, peer))
    };
    let messages = batch.messages.into_iter().map(read).collect::<Result<Vec<_>, Refused>>()?;
    Ok(StoreBatch { topics, messages: Arc::new(messages) })
}

pub(super) fn write_ack(ack: &Ack) -> AckMessageRequest {
    let entries = ack.entries.iter().map(|entry| AckMessageEntry {
        message_id: entry.message_id.clone(),
        receipt_handle: entry.handle.encode(),
        lite_topic: entry.lite_topic.clone(),
    });
    AckMessageRequest {
        group: Some(resource(ack.consumer_group.as_str())),
        topic: Some(resource(ack.topic.as_str())),
        entries: entries.collect(),
    }
}

pub(super) fn read_ack(request: AckMessageRequest) -> Result<Ack, Refused> {
    let entries = request.entries.into_iter().map(|entry| {
        let handle = validate::receipt_handle(&entry.receipt_handle)?;
        Ok(AckEntry { handle, message_id: entry.message_id, lite_topic: entry.lite_topic })
    });
    Ok(Ack {
        topic: named(request.topic.as_ref(), topic)?,
        consumer_group: named(request.group.as_ref(), consumer_group)?,
        entries: entries.collect::<Result<_, Refused>>()?,
    })
}

pub(super) fn write_acked(acked: Vec<Result<(), Refused>>, entries: Vec<AckEntry>) -> AckMessageResponse {
    let results = entries.into_iter().zip(acked).map(|(entry, acked)| AckMessageResultEntry {
        message_id: entry.message_id,
        receipt_handle: entry.handle.encode(),
        status: Some(acked.map_or_else(|refused| write_refused(&refused), |()| ok())),
    });
    let entries: Vec<_> = results.collect();
    let status = protobuf::common_status(entries.iter().map(|entry| entry.status.as_ref()));
    AckMessageResponse { status: Some(status), entries }
}

pub(super) fn read_acked(response: AckMessageResponse) -> Vec<Result<(), Refused>> {
    let read = |entry: AckMessageResultEntry| match entry.status {
        Some(status) if status.code() == rmq::Code::Ok => Ok(()),
        status => Err(read_refused(status.unwrap_or_default())),
    };
    response.entries.into_iter().map(read).collect()
}

pub(super) fn write_change(change: &ChangeInvisible) -> ChangeInvisibleDurationRequest {
    ChangeInvisibleDurationRequest {
        group: Some(resource(change.consumer_group.as_str())),
        topic: Some(resource(change.topic.as_str())),
        receipt_handle: change.handle.encode(),
        invisible_duration: change.invisible_ms.map(duration),
        lite_topic: change.lite_topic.clone(),
        suspend: change.suspend.then_some(true),
        ..ChangeInvisibleDurationRequest::default()
    }
}

pub(super) fn read_change(request: ChangeInvisibleDurationRequest) -> Result<ChangeInvisible, Refused> {
    Ok(ChangeInvisible {
        topic: named(request.topic.as_ref(), topic)?,
        consumer_group: named(request.group.as_ref(), consumer_group)?,
        handle: validate::receipt_handle(&request.receipt_handle)?,
        invisible_ms: request.invisible_duration.as_ref().map(read_duration_ms),
        suspend: request.suspend(),
        lite_topic: request.lite_topic,
    })
}

pub(super) fn write_give_up(give_up: &GiveUp) -> ForwardMessageToDeadLetterQueueRequest {
    let (receipt_handle, message_id) = match &give_up.what {
        GivenUp::Delivery(handle) => (handle.encode(), String::new()),
        GivenUp::Message(id) => (String::new(), id.clone()),
    };
    ForwardMessageToDeadLetterQueueRequest {
        group: Some(resource(give_up.consumer_group.as_str())),
        topic: Some(resource(give_up.topic.as_str())),
        receipt_handle,
        message_id,
        delivery_attempt: i32::try_from(give_up.attempts).unwrap_or(i32::MAX),
        lite_topic: give_up.lite_topic.clone(),
        ..ForwardMessageToDeadLetterQueueRequest::default()
    }
}

pub(super) fn read_give_up(
    request: ForwardMessageToDeadLetterQueueRequest,
    rejects_stale_handle: bool,
) -> Result<GiveUp, Refused> {
    let what = match request.receipt_handle.as_str() {
        "" => GivenUp::Message(request.message_id),
        handle => GivenUp::Delivery(validate::receipt_handle(handle)?),
    };
    Ok(GiveUp {
        topic: named(request.topic.as_ref(), topic)?,
        consumer_group: named(request.group.as_ref(), consumer_group)?,
        what,
        attempts: u32::try_from(request.delivery_attempt).unwrap_or(0),
        lite_topic: request.lite_topic,
        rejects_stale_handle,
    })
}

pub(super) fn write_recall(recall: &Recall) -> RecallMessageRequest {
    RecallMessageRequest {
        topic: Some(resource(recall.topic.as_str())),
        recall_handle: recall.handle.encode(),
    }
}

pub(super) fn read_recall(request: &RecallMessageRequest) -> Result<Recall, Refused> {
    let handle = RecallHandle::parse(&request.recall_handle);
    Ok(Recall {
        topic: named(request.topic.as_ref(), topic)?,
        handle: handle.map_err(validate::Invalid::RecallHandle)?,
    })
}

/// What is delivered, and whether there is anything.
pub(super) fn write_delivered(mut delivered: Vec<Delivered>) -> (Status, Vec<rmq::Message>) {
    super::digests::add_body_digests(&mut delivered);
    let status = if delivered.is_empty() { protobuf::no_new_message() } else { ok() };
    (status, delivered.into_iter().map(protobuf::write_delivered).collect())
}

/// `None` if something in it is not known here.
pub(super) fn read_delivered(messages: Vec<rmq::Message>) -> Option<Vec<Delivered>> {
    let mut topic = None;
    messages.into_iter().map(|message| protobuf::read_delivered(message, &mut topic)).collect()
}

pub(super) fn write_lite_action(action: LiteAction) -> rmq::LiteSubscriptionAction {
    match action {
        LiteAction::Add => rmq::LiteSubscriptionAction::PartialAdd,
        LiteAction::Remove => rmq::LiteSubscriptionAction::PartialRemove,
        LiteAction::Replace => rmq::LiteSubscriptionAction::CompleteAdd,
        LiteAction::RemoveAll => rmq::LiteSubscriptionAction::CompleteRemove,
    }
}

pub(super) fn write_lite_start(start: LiteStart) -> Option<rmq::OffsetOption> {
    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let offset_type = match start {
        // An older leader would skip messages for `Policy::Last` and for no option.
        LiteStart::Resume | LiteStart::Min => OffsetType::Policy(Policy::Min.into()),
        LiteStart::Max => OffsetType::Policy(Policy::Max.into()),
        LiteStart::Offset(offset) => OffsetType::Offset(number(offset)),
        LiteStart::Tail(messages) => OffsetType::TailN(number(messages)),
        LiteStart::At(UnixMillis(at_ms)) => OffsetType::Timestamp(number(at_ms)),
    };
    Some(rmq::OffsetOption { offset_type: Some(offset_type) })
}

/// Of a message that is not there the name is empty, which is refused.
fn named<T>(
    of: Option<&rmq::Resource>,
    parse: impl FnOnce(&str) -> Result<T, Refused>,
) -> Result<T, Refused> {
    parse(of.map_or("", |of| &of.name))
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{GroupId, ReceiptHandle};

    use super::*;
    use crate::request::Code;

    fn handle() -> ReceiptHandle {
        ReceiptHandle {
            group: GroupId(1),
            topic_id: 1,
            queue: QueueId(2),
            offset: QueueOffset(7),
            consumer_group_id: 3,
            delivery_epoch: 4,
            renewal: 0,
        }
    }

    /// 2d514bf gives its clients the entries as they come.
    #[test]
    fn an_answer_has_what_an_older_node_passes_on_to_its_client() {
        let topic = TopicName::parse("t").expect("a name");
        let message = Message::new(topic, "id".to_owned(), "body".into());
        let place = StoredAs::Queue { queue: Some(QueueId(1)), offset: QueueOffset(5) };
        let sent = write_stored(vec![Stored { place, is_repeat: false, physical: None }], &[message]);
        assert_eq!((sent.entries[0].message_id.as_str(), sent.entries[0].offset), ("id", 5));
        assert_eq!(sent.entries[0].status, Some(ok()));

        let request = AckMessageRequest {
            group: Some(resource("g")),
            topic: Some(resource("t")),
            entries: vec![AckMessageEntry {
                message_id: "id".to_owned(),
                receipt_handle: handle().encode(),
                lite_topic: None,
            }],
        };
        let ack = read_ack(request.clone()).expect("an acknowledgement");
        assert_eq!(write_ack(&ack), request);
        let refused = Refused::new(Code::InvalidReceiptHandle, "expired");
        let acked = write_acked(vec![Err(refused.clone())], ack.entries);
        assert_eq!(acked.entries[0].message_id, "id");
        assert_eq!(acked.entries[0].receipt_handle, handle().encode());
        assert_eq!(acked.status.as_ref().map(Status::code), Some(rmq::Code::InvalidReceiptHandle));
        assert_eq!(read_acked(acked), [Err(refused)]);
    }

    /// What the client wrote there is its own guess, and an older edge passes it on.
    #[test]
    fn a_queue_counts_only_where_the_edge_has_chosen_it() {
        let message = |message_group: &str| rmq::Message {
            topic: Some(resource("t")),
            system_properties: Some(rmq::SystemProperties {
                message_group: Some(message_group.to_owned()),
                queue_id: 3,
                ..rmq::SystemProperties::default()
            }),
            ..rmq::Message::default()
        };
        for (message_group, queue) in [("", None), ("g", Some(QueueId(3)))] {
            let request = SendMessageRequest { messages: vec![message(message_group)] };
            let send = read_send(request.clone(), 0, false, None).expect("a send");
            assert_eq!(send.messages[0].queue, queue, "{message_group:?}");
            let send = read_send(request, 0, true, None).expect("a send");
            assert_eq!(send.messages[0].queue, Some(QueueId(3)), "its producer has chosen it");
        }
    }
}
