//! What a broker group is asked about messages, and what it answers; no protocol's own types.
//!
//! A front makes these of what its clients say. What a request says of itself (names, sizes, handles) is
//! checked before it is one of these.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::headers::NULL_BODY_PROPERTY;
use ledgermq_common::message::Message;
use ledgermq_common::recall_handle::RecallHandle;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{
    ConsumerGroupName, GroupName, PhysicalOffset, QueueId, QueueOffset, ReceiptHandle, TopicName,
};
use ledgermq_filter::Expression;
use tokio::time::Instant;

use crate::request::Arrival;

/// Messages of one topic and one type, at least one; all are stored or none. A message that names a queue is
/// stored there or nowhere. In a topic with order or with lite topics each has to, and the edge chooses it
/// (`Producer::send`).
#[derive(Debug, Clone, PartialEq)]
pub struct SendRequest {
    pub topic: TopicName,
    /// Shared with whoever sends: what is asked again is not copied.
    pub messages: Arc<Vec<Message>>,
    pub purpose: Purpose,
    /// The messages are single sends that a front has joined, and that it retries one by one if this is rejected.
    pub is_joined: bool,
}

/// Messages of several topics for one log entry. At least one message; every one is of a topic in `topics`,
/// which are distinct, and of a kind a batch takes; the ids of a topic differ. A message of a topic with
/// order carries its queue.
#[derive(Debug, Clone, PartialEq)]
pub struct StoreBatch {
    pub topics: Vec<BatchTopic>,
    pub messages: Arc<Vec<Message>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchTopic {
    pub name: TopicName,
    pub purpose: Purpose,
}

/// What the leader is to do with the messages of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// `generation` is that of the queues by which they were placed; 0 for a topic without order.
    Store { generation: u32 },
    /// The leader answers a repeat, and stores nothing else.
    Ask(Question),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Question {
    RepeatsOnly,
    /// From then on the broker group stores no attempt of the send.
    HandOver,
    /// Ends a handover.
    TakeBack,
}

impl Purpose {
    /// For messages that no generation has placed.
    pub const STORE: Self = Self::Store { generation: 0 };

    pub const fn is_question(self) -> bool {
        matches!(self, Self::Ask(_))
    }

    /// `None` for a question.
    pub const fn generation(self) -> Option<u32> {
        match self {
            Self::Store { generation } => Some(generation),
            Self::Ask(_) => None,
        }
    }
}

/// What became of a message that was sent. Where another node passed the send on and its producer has chosen no
/// queue, neither the queue nor a repeat is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    pub place: StoredAs,
    /// It was stored before; this is where.
    pub is_repeat: bool,
    /// Where it lies in the log. Told of a message in a queue that its producer has chosen.
    pub physical: Option<PhysicalOffset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoredAs {
    Queue {
        queue: Option<QueueId>,
        offset: QueueOffset,
    },
    /// It waits for the end of its transaction.
    Half(TransactionId),
    /// It waits for its time, and may be recalled until then.
    Delayed(RecallHandle),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceiveRequest {
    pub consumer_group: ConsumerGroupName,
    pub topic: TopicName,
    /// Up to `RECEIVE_BATCH_MESSAGES_MAX`. 0: only what this attempt was granted before.
    pub batch_size: u32,
    /// Within its bounds; with `auto_renew` the length of the first lease.
    pub invisible_ms: u64,
    pub auto_renew: bool,
    pub filter: Filter,
    pub attempt_id: Option<String>,
    /// When to stop waiting for a message. The answer must leave the executor by then.
    pub poll_until: Instant,
    pub options: ReceiveOptions,
}

/// Leaders below feature level 3 may ignore these.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReceiveOptions {
    /// `None`: all queues.
    pub queue: Option<QueueId>,
    /// In a consumer group that is not FIFO, one receive at a time holds messages of a queue.
    pub in_queue_order: bool,
    /// The response has [`Received::remaining`] and [`Delivered::physical`].
    pub with_details: bool,
    /// Each message goes to another call, so a leader that must keep an order returns none. It needs feature level 4.
    pub is_joined: bool,
    /// The client has said that it is no lite consumer, so it reads a parent of lite topics as a whole.
    pub is_ordinary: bool,
}

/// Messages of one queue from an offset on, without leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PullRequest {
    pub consumer_group: ConsumerGroupName,
    pub topic: TopicName,
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// 1..=`RECEIVE_BATCH_MESSAGES_MAX`.
    pub batch_size: u32,
    /// The client's limit on the bytes of the response. The first message is returned whatever its size.
    pub bytes_max: Option<u32>,
    pub filter: Filter,
    /// When to stop waiting for a message.
    pub poll_until: Instant,
    /// The pull ends with [`Pulled::was_reset`] when the consumer group has a later reset in this queue.
    pub known_reset: Option<ledgermq_common::ResetMark>,
    pub is_broadcast: bool,
    /// The pull ends within 5 s after its filter has skipped a message, so that the consumer can commit past it.
    pub reports_skips: bool,
}

/// Which messages a consumer wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    All,
    /// A message whose tag equals one of these. With none, nothing matches.
    Tags(Vec<String>),
    /// A message whose properties make the expression true.
    Sql(Arc<Expression>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Received {
    /// None when nothing came in time.
    pub messages: Vec<Delivered>,
    pub delivery_timestamp: UnixMillis,
    pub arrival: Arrival,
    /// Messages that have not been leased yet; 0 without messages or without [`ReceiveOptions::with_details`].
    pub remaining: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Pulled {
    /// None when nothing came in time.
    pub messages: Vec<Delivered>,
    pub next_offset: QueueOffset,
    /// What the queue has: its first offset, and the one that its next message gets.
    pub queue: Range<QueueOffset>,
    pub was_reset: bool,
}

/// A message on its way to a client.
#[derive(Debug, Clone, PartialEq)]
pub struct Delivered {
    /// Its queue is the one it lies in; of a lite topic, the queue of the parent by which it was placed.
    pub message: Message,
    /// `None`: it is in no queue, as a half.
    pub offset: Option<QueueOffset>,
    /// Its position in the log. A receive has it only with [`ReceiveOptions::with_details`].
    pub physical: Option<PhysicalOffset>,
    pub stored_at: UnixMillis,
    pub store_host: String,
    /// From 1.
    pub attempt: u32,
    pub lease: Option<DeliveryLease>,
    /// What its producer committed, if it was sent in a transaction.
    pub transaction: Option<TransactionId>,
    /// Where it came from, if it was read from a dead-letter queue.
    pub dead_letter: Option<Box<DeadLetterOrigin>>,
    /// MD5 of the body in upper-case hex, if this node or one before it has computed it.
    pub body_md5: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryLease {
    pub handle: ReceiptHandle,
    pub invisible_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterOrigin {
    pub topic: String,
    pub reason: String,
    pub attempts: u32,
}

/// Deliveries that were consumed. Every handle names the broker group that is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub topic: TopicName,
    pub consumer_group: ConsumerGroupName,
    pub entries: Vec<AckEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AckEntry {
    pub handle: ReceiptHandle,
    /// What the consumer takes for the id of the message; it only goes back with the answer.
    pub message_id: String,
    pub lite_topic: Option<String>,
}

/// Another end for the lease of a delivery, within its bounds. The handle names the broker group that is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeInvisible {
    pub topic: TopicName,
    pub consumer_group: ConsumerGroupName,
    pub handle: ReceiptHandle,
    /// From now on. `None`: the consumer failed, and the message comes again after the wait of its group; the
    /// same for so short a time that it means no wait.
    pub invisible_ms: Option<u64>,
    /// The next delivery does not count as another attempt.
    pub suspend: bool,
    pub lite_topic: Option<String>,
}

/// A consumer gives a message up: it becomes a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GiveUp {
    pub topic: TopicName,
    pub consumer_group: ConsumerGroupName,
    pub what: GivenUp,
    /// How often the consumer has tried by itself.
    pub attempts: u32,
    pub lite_topic: Option<String>,
    /// Whether the handle of a message that was consumed or redelivered since is an error. Some SDKs would retry an
    /// error for ever.
    pub rejects_stale_handle: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GivenUp {
    /// The handle names the broker group that is asked.
    Delivery(ReceiptHandle),
    /// The message with this id that is under delivery to the consumer group, in whichever broker group.
    Message(String),
}

/// Takes a delayed message out before its time. The handle names the broker group that is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recall {
    pub topic: TopicName,
    pub handle: RecallHandle,
}

pub(crate) fn own_attempt_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// A repeated receive waits this long for the messages that its first attempt released.
const RELEASE_TIME: Duration = Duration::from_millis(250);

impl PullRequest {
    /// The request for an attempt of [`ResponseBudget::fit`].
    #[must_use]
    pub fn attempt(&self, is_retry: bool) -> Self {
        Self { poll_until: if is_retry { Instant::now() } else { self.poll_until }, ..self.clone() }
    }
}

impl ReceiveRequest {
    /// The request for an attempt of [`ResponseBudget::fit`]. A retry has an id of its own, or it would be given the
    /// leases that are being released.
    #[must_use]
    pub fn attempt(&self, is_retry: bool) -> Self {
        let mut request = self.clone();
        if is_retry {
            request.attempt_id = Some(own_attempt_id());
            request.poll_until = self.poll_until.min(Instant::now() + RELEASE_TIME).max(Instant::now());
        }
        request
    }
}

pub(crate) fn is_tombstone(message: &Message) -> bool {
    let properties = &message.properties;
    properties.is_body_null || properties.user.get(NULL_BODY_PROPERTY).is_some_and(|value| value == "true")
}

/// A queue of a broker group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct QueueOf {
    pub topic: TopicName,
    pub group: GroupName,
    pub queue: QueueId,
}
