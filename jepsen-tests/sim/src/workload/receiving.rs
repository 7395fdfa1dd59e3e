//! Consumers: what they ask of the leader that ships, and what they are told. Half of their polls wait.
//!
//! A client sees of a delivery its place, its number and its receipt handle, and the message itself. The judge
//! knows the rest from the log: whether a refused handle was an old one, and what a letter ended.

use ledgermq_common::ReceiptHandle;
use ledgermq_edge::request::{
    Ack, AckEntry, ChangeInvisible, Delivered, Filter, GiveUp, GivenUp, ReceiveRequest, Refused,
};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::set_consumer_group_request::Backoff;
use ledgermq_proto::admin::{CustomisedBackoff, GroupOperation, SetConsumerGroupRequest};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::sending::{group_named, topic_named};
use super::*;
use crate::names::Reader;

/// How long a poll waits that does.
const POLL_MS_MAX: u64 = 300;
/// How often a consumer that changes the end of a delivery says no time: it failed.
const NACK_SHARE: f64 = 0.2;

/// How long what failed waits.
const BACKOFF_STEPS_MS: [u64; 3] = [50, 200, 600];

/// A consumer group in a topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct Of {
    pub consumer_group: &'static str,
    pub topic: &'static str,
}

impl Of {
    pub fn new(reader: Reader, book: Book) -> Self {
        Self { consumer_group: reader.group(), topic: book.topic() }
    }
}

/// A message as its consumer got it.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub place: Place,
    /// From 1.
    pub attempt: u32,
    pub handle: ReceiptHandle,
    /// What the judge calls the message.
    pub name: String,
    pub body_hash: u64,
}

impl Delivery {
    fn read(delivered: &Delivered) -> Option<Self> {
        let handle = delivered.lease?.handle;
        let message = &delivered.message;
        let place = (message.queue?, delivered.offset?);
        (place == (handle.queue, handle.offset)).then(|| Self {
            place,
            attempt: delivered.attempt,
            handle,
            name: twins::name_of(message.id.as_bytes(), &message.body),
            body_hash: xxh3_64(&message.body),
        })
    }

    pub fn epoch(&self) -> DeliveryEpoch {
        DeliveryEpoch(self.handle.delivery_epoch)
    }
}

/// What a consumer remembers of its deliveries.
#[derive(Default)]
pub(super) struct Held {
    /// Kept for long before the oldest is acknowledged.
    long: Vec<(Book, Delivery)>,
    /// The last one of each message.
    last: BTreeMap<(Book, Place), Delivery>,
}

impl Client {
    pub(super) async fn make_reader(&mut self, reader: Reader, plan: &Plan) {
        self.make_consumer_group(reader.group(), reader.attempts_max(plan), false).await;
    }

    /// As an operator does before the consumers come.
    pub(super) async fn make_consumer_group(&mut self, name: &str, attempts_max: u32, fifo: bool) {
        let backoff = Backoff::Customised(CustomisedBackoff { steps_ms: BACKOFF_STEPS_MS.to_vec() });
        let set = SetConsumerGroupRequest {
            name: name.to_owned(),
            fifo: Some(fifo),
            max_attempts: attempts_max,
            backoff: Some(backoff),
            ..SetConsumerGroupRequest::default()
        };
        let operation = GroupOperation { operation: Some(Operation::SetConsumerGroup(set)) };
        self.insist(&GroupRequest::Operation(operation)).await;
    }

    /// As a consumer of the group that bills. Once the faults are over it acknowledges all it gets, so that the
    /// group drains.
    pub(super) async fn receive(&mut self, book: Book, is_healed: bool, held: &mut Held) {
        let (of, asked_at_ms) = (Of::new(Reader::Billing, book), self.oracle.now_ms());
        let (messages_max, invisible_ms) =
            (self.random.random_range(1..=16), self.random.random_range(200..2_000));
        let Some(deliveries) = self.take(of, messages_max, invisible_ms, None).await else { return };
        self.oracle.received(&self.who, Reader::Billing, book, &deliveries, asked_at_ms);
        for delivery in deliveries {
            let before = held.last.insert((book, delivery.place), delivery.clone());
            if let Some(before) = before.filter(|_| self.random.random_bool(STALE_ACK_SHARE)) {
                // The handle of a delivery that ended: it may not end this one.
                self.ack(book, &before).await;
            }
            match self.random.random_range(0..10) {
                0 if !is_healed => {}
                1 if !is_healed => {
                    let invisible_ms = self.random.random_range(2..1_500);
                    if let Some(refused) = self.change(of, &delivery, invisible_ms).await {
                        self.handle_refused(book, &delivery, &refused);
                    }
                }
                2 if !is_healed => self.give_up(book, &delivery).await,
                3 if !is_healed => {
                    held.long.push((book, delivery));
                    if held.long.len() > OLD_DELIVERIES_MAX {
                        let (book, old) = held.long.remove(0);
                        self.ack(book, &old).await;
                    }
                }
                _ => self.ack(book, &delivery).await,
            }
        }
    }

    /// A receive; `None` if nothing is known of its answer.
    pub(super) async fn take(
        &mut self,
        of: Of,
        messages_max: u32,
        invisible_ms: u64,
        attempt_id: Option<&str>,
    ) -> Option<Vec<Delivery>> {
        let waits_ms =
            if self.random.random_bool(0.5) { self.random.random_range(0..POLL_MS_MAX) } else { 0 };
        let request = GroupRequest::Receive(ReceiveRequest {
            consumer_group: group_named(of.consumer_group),
            topic: topic_named(of.topic),
            batch_size: messages_max,
            invisible_ms,
            auto_renew: false,
            filter: Filter::All,
            attempt_id: attempt_id.map(str::to_owned),
            poll_until: Instant::now() + Duration::from_millis(waits_ms),
            options: Default::default(),
        });
        let answer = self.ask_leader(&request).await.ok()?;
        if let GroupResponse::Receive(received) = &answer
            && let Some(deliveries) = received.messages.iter().map(Delivery::read).collect()
        {
            return Some(deliveries);
        }
        self.is_surprised("a receive", &answer);
        None
    }

    async fn ack(&mut self, book: Book, delivery: &Delivery) {
        let of = Of::new(Reader::Billing, book);
        match self.ack_all(of, std::slice::from_ref(delivery)).await.as_deref() {
            Some([Ok(())]) => self.oracle.ack_answered(&self.who, book, delivery.place),
            Some([Err(refused)]) => self.handle_refused(book, delivery, refused),
            _ => {}
        }
    }

    /// Acknowledges in one request; one answer for each.
    pub(super) async fn ack_all(
        &mut self,
        of: Of,
        deliveries: &[Delivery],
    ) -> Option<Vec<Result<(), Refused>>> {
        let entries = deliveries.iter().map(|delivery| AckEntry {
            handle: delivery.handle,
            message_id: delivery.name.clone(),
            lite_topic: None,
        });
        let (topic, consumer_group) = (topic_named(of.topic), group_named(of.consumer_group));
        let request = GroupRequest::Ack(Ack { topic, consumer_group, entries: entries.collect() });
        match self.ask_leader(&request).await.ok()? {
            GroupResponse::Acked(acked) if acked.len() == deliveries.len() => Some(acked),
            answer => {
                self.is_surprised("an ack", &answer);
                None
            }
        }
    }

    /// Gives the lease another end, or says that it failed. Answers with the refusal of an old handle.
    pub(super) async fn change(&mut self, of: Of, delivery: &Delivery, invisible_ms: u64) -> Option<Refused> {
        let invisible_ms = (!self.random.random_bool(NACK_SHARE)).then_some(invisible_ms);
        let request = GroupRequest::ChangeInvisible(ChangeInvisible {
            topic: topic_named(of.topic),
            consumer_group: group_named(of.consumer_group),
            handle: delivery.handle,
            invisible_ms,
            suspend: false,
            lite_topic: None,
        });
        match self.ask_leader(&request).await.ok()? {
            GroupResponse::Renewed(handle) if handle.renewal > delivery.handle.renewal => None,
            GroupResponse::Refused(refused) if refused.code == Code::InvalidReceiptHandle => Some(refused),
            answer => {
                self.is_surprised("a change", &answer);
                None
            }
        }
    }

    /// Forwards a message to the dead letters.
    async fn give_up(&mut self, book: Book, delivery: &Delivery) {
        let request = GroupRequest::DeadLetter(GiveUp {
            topic: topic_named(book.topic()),
            consumer_group: group_named(Reader::Billing.group()),
            what: GivenUp::Delivery(delivery.handle),
            attempts: 0,
            lite_topic: None,
            rejects_stale_handle: false,
        });
        match self.ask_leader(&request).await {
            // Another delivery may decide by now.
            Ok(GroupResponse::Done) => {
                self.oracle.given_up(&self.who, book, delivery.place, delivery.epoch());
            }
            // It expired meanwhile.
            Ok(GroupResponse::Refused(refused)) if refused.code == Code::InternalServerError => {
                self.oracle.given_up(&self.who, book, delivery.place, delivery.epoch());
            }
            Ok(answer) => self.is_surprised("a letter", &answer),
            Err(_) => {}
        }
    }

    /// Right of a handle that is an old one.
    fn handle_refused(&self, book: Book, delivery: &Delivery, refused: &Refused) {
        if refused.code != Code::InvalidReceiptHandle {
            self.oracle.violate(format_args!("{}: {:?}: {refused}", self.who, delivery.place));
        }
        self.oracle.handle_refused(&self.who, Reader::Billing, book, delivery.place, delivery.epoch());
    }
}
