//! The races and limits that a real cluster cannot be made to show on demand.

use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::builder::{Order, Settings};
use super::outbox::{Change, ChangeRequest, Id};
use super::state::{Operation, SETTLING_MAX, STALLED_AFTER_LEASES, State};
use super::window::Grant;
use crate::consumer::calls::Batch;
use crate::error::CorruptBody;
use crate::message::ReceivedMessage;
use crate::{Error, ErrorKind, Result};

const LEASE: Duration = Duration::from_secs(30);

struct Bed {
    state: State,
    now: Instant,
}

impl Bed {
    fn new(settings: Settings, subscriptions: usize) -> Self {
        let now = Instant::now();
        Self { state: State::new(settings, subscriptions, oneshot::channel().0, now), now }
    }

    /// A consumer that has received these messages. The letter of a name is its message group.
    fn with(settings: Settings, names: &[&str]) -> Self {
        let mut bed = Self::new(settings, 1);
        let grant = bed.grants()[0];
        bed.respond(grant, batch(names));
        bed
    }

    fn grants(&mut self) -> Vec<Grant> {
        std::iter::from_fn(|| self.state.next_receive(self.now)).collect()
    }

    fn respond(&mut self, grant: Grant, batch: Batch) {
        self.state.received(grant, Ok(batch), self.now);
    }

    /// Responds in full to the receives of these subscriptions until there are no more, and returns the number of
    /// messages. Other receives stay in flight.
    fn fill(&mut self, busy: &[usize]) -> usize {
        let mut messages = 0;
        loop {
            let mut grants = self.grants();
            grants.retain(|grant| busy.contains(&grant.subscription));
            if grants.is_empty() {
                return messages;
            }
            for grant in grants {
                messages += grant.count;
                self.respond(grant, batch(&vec!["a1"; grant.count]));
            }
        }
    }

    fn take_all(&mut self) -> Vec<(Id, String)> {
        std::iter::from_fn(|| match self.state.take(Waker::noop(), self.now) {
            Poll::Ready(Some(Ok((id, content)))) => Some((id, content.message.message_id)),
            _ => None,
        })
        .collect()
    }

    fn take_names(&mut self) -> Vec<String> {
        self.take_all().into_iter().map(|(_, name)| name).collect()
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.state.tick(self.now);
    }

    /// Confirms all queued changes, and returns them.
    fn confirm_changes(&mut self) -> Vec<(String, Change)> {
        let mut changes = Vec::new();
        while let Some(request) = self.state.next_change() {
            changes.push((request.receipt.message_id.clone(), request.change));
            self.end_change(request, Ok(()));
        }
        changes
    }

    fn end_change(&mut self, request: ChangeRequest, outcome: Result<()>) {
        self.state.changed(request, outcome, self.now, self.now);
    }

    fn end_ack(&mut self, outcome: Result<()>) {
        let request = self.state.next_ack().unwrap();
        let outcomes = request.tickets.into_iter().map(|ticket| (ticket, outcome.clone()));
        self.state.acked(request.queue, outcomes, self.now);
    }
}

fn batch(names: &[&str]) -> Batch {
    let message = |name: &&str| ReceivedMessage {
        message_id: name.to_string(),
        topic: "orders".to_owned(),
        body: Bytes::from_static(&[0; 100]),
        tag: None,
        keys: Vec::new(),
        properties: Default::default(),
        receipt_handle: "first".to_owned(),
        delivery_attempt: 1,
        priority: None,
        lite_topic: None,
        broker: "group-1".to_owned(),
        queue_id: 0,
        queue_offset: 0,
        born_timestamp_ms: 0,
        store_timestamp_ms: 0,
    };
    let message_groups = names.iter().map(|name| Some(name[..1].to_owned())).collect();
    Batch { messages: names.iter().map(message).collect(), message_groups, unusable: None }
}

fn unordered() -> Settings {
    Settings { order: Order::Unordered, ..Settings::default() }
}

fn released(names: &[&str]) -> Vec<(String, Change)> {
    names.iter().map(|name| (name.to_string(), Change::Release)).collect()
}

#[test]
fn prefetch_is_bounded_and_a_busy_subscription_leaves_room_for_the_others() {
    let mut bed = Bed::new(unordered(), 4);
    assert_eq!(bed.fill(&[0]), 256 - 3 * 32, "the polls of three idle subscriptions keep their shares");
    bed.take_all();
    assert_eq!(bed.fill(&[0]), 256 - 3 * 32);

    for (prefetch, subscriptions, limit) in [(1, 1, 1), (1, 3, 3), (10, 2, 10), (256, 3, 256)] {
        let mut bed = Bed::new(Settings { prefetch, ..unordered() }, subscriptions);
        let messages = bed.fill(&[0, 1, 2]);
        assert!(messages <= limit && 2 * messages > limit, "{messages} messages with prefetch {prefetch}");
    }

    let mut bed = Bed::new(Settings { prefetch_bytes: 1_000, ..unordered() }, 1);
    assert_eq!(bed.fill(&[0]), 32, "the first response exceeds the byte limit");
}

#[test]
fn acknowledgements_share_requests_and_unconfirmed_ones_stop_the_receives() {
    let mut bed = Bed::new(unordered(), 1);
    let (mut settled, mut requests) = (0, Vec::new());
    while bed.fill(&[0]) > 0 {
        for (id, _) in bed.take_all() {
            bed.state.settle(id, Operation::Ack, None);
            settled += 1;
            requests.extend(bed.state.next_ack().map(|request| request.receipts.len()));
        }
        assert!(settled < 2 * SETTLING_MAX);
    }
    assert!(settled >= SETTLING_MAX);
    assert_eq!(requests[..4], [1, 1, 256, 256]);
}

#[test]
fn an_ack_waits_for_the_renewal_in_flight_and_uses_its_handle() {
    let mut bed = Bed::with(Settings::default(), &["a1"]);
    let (id, _) = bed.take_all().remove(0);
    bed.pass(LEASE / 2);
    let mut renewal = bed.state.next_change().unwrap();
    bed.state.settle(id, Operation::Ack, None);
    bed.pass(LEASE / 4);
    assert!(bed.state.next_ack().is_none() && bed.state.next_change().is_none());
    renewal.receipt.receipt_handle = "second".to_owned();
    bed.end_change(renewal, Ok(()));
    assert_eq!(bed.state.next_ack().unwrap().receipts[0].receipt_handle, "second");
}

#[test]
fn a_successor_is_handed_out_only_after_a_confirmed_ack() {
    let mut bed = Bed::with(Settings::default(), &["a1", "a2", "b1", "a3", "a4"]);
    let (first, _) = bed.take_all().remove(0);
    bed.state.settle(first, Operation::Ack, None);
    assert!(bed.take_names().is_empty());
    bed.end_ack(Ok(()));
    let (second, name) = bed.take_all().remove(0);
    assert_eq!(name, "a2");

    bed.state.settle(second, Operation::Ack, None);
    bed.end_ack(Err(Error::new(ErrorKind::Unavailable, "no response")));
    assert!(bed.take_names().is_empty());
    assert_eq!(bed.confirm_changes(), released(&["a3", "a4"]));
}

#[test]
fn queue_order_also_covers_different_message_groups() {
    let mut bed = Bed::with(Settings { order: Order::Queue, ..Settings::default() }, &["a1", "b1"]);
    assert_eq!(bed.take_names(), ["a1"]);
}

#[test]
fn a_prefetched_message_whose_lease_was_lost_is_not_handed_out_nor_are_its_successors() {
    let mut bed = Bed::with(Settings::default(), &["a1", "a2", "b1"]);
    bed.pass(LEASE / 2);
    let renewal = bed.state.next_change().unwrap();
    bed.end_change(renewal, Err(Error::new(ErrorKind::LeaseExpired, "delivered again")));
    bed.confirm_changes();
    assert_eq!(bed.take_names(), ["b1"]);
    assert_eq!(bed.confirm_changes(), released(&["a1", "a2"]));
}

#[test]
fn a_corrupt_message_is_reported_and_not_overtaken() {
    let mut bed = Bed::new(Settings::default(), 1);
    let grant = bed.grants()[0];
    let corrupt = CorruptBody { message_id: "b1".to_owned(), digest: "MD5" };
    bed.respond(grant, Batch { unusable: Some((1, corrupt.into())), ..batch(&["a1", "b2"]) });
    let reported = bed.state.take(Waker::noop(), bed.now);
    assert!(matches!(reported, Poll::Ready(Some(Err(error))) if error.kind() == ErrorKind::Corrupt));
    assert_eq!(bed.take_names(), ["a1"]);
    assert_eq!(bed.confirm_changes(), released(&["b2"]));
}

#[test]
fn a_stuck_handler_loses_its_message_group_after_the_processing_time() {
    let mut bed =
        Bed::with(Settings { max_processing_time: LEASE / 4, ..Settings::default() }, &["a1", "a2"]);
    assert_eq!(bed.take_names(), ["a1"]);
    bed.pass(LEASE / 2);
    assert_eq!(bed.confirm_changes(), [("a2".to_owned(), Change::Extend(LEASE))]);
    bed.pass(LEASE / 2);
    assert_eq!(bed.confirm_changes().pop(), released(&["a2"]).pop());
}

#[test]
fn an_application_that_stops_reading_loses_its_buffer_until_it_reads_again() {
    let mut bed = Bed::with(Settings::default(), &["a1"]);
    for _ in 1..2 * STALLED_AFTER_LEASES {
        bed.pass(LEASE / 2);
        assert_eq!(bed.confirm_changes(), [("a1".to_owned(), Change::Extend(LEASE))]);
    }
    bed.pass(LEASE / 2);
    assert_eq!(bed.confirm_changes(), released(&["a1"]));
    assert!(bed.grants().is_empty());
    assert!(bed.take_names().is_empty());
    assert_eq!(bed.grants().len(), 1);
}

#[test]
fn close_releases_a_late_response_and_reports_a_failed_ack() {
    let mut bed = Bed::with(Settings::default(), &["a1"]);
    let (poll, (id, _)) = (bed.grants()[0], bed.take_all().remove(0));
    bed.state.settle(id, Operation::Ack, None);
    let (on_closed, mut closed) = oneshot::channel();
    bed.state.close(Some(on_closed));
    bed.respond(poll, batch(&["b1"]));
    assert_eq!(bed.confirm_changes(), released(&["b1"]));
    assert!(!bed.state.is_drained());
    bed.end_ack(Err(Error::new(ErrorKind::Unavailable, "no response")));
    assert!(bed.state.is_drained());
    bed.state.end();
    assert_eq!(closed.try_recv().unwrap().unwrap_err().kind(), ErrorKind::Unavailable);
}

#[test]
fn a_crash_counts_only_for_the_redelivery_that_the_application_has() {
    let mut bed = Bed::new(Settings::default(), 1);
    let (grant, mut again) = (bed.grants()[0], batch(&["a1", "b1", "a2"]));
    again.messages.iter_mut().for_each(|message| message.delivery_attempt = 2);
    bed.respond(grant, again);
    let suspended = |name: &str| (name.to_owned(), Change::Suspend(LEASE));
    assert!(bed.take_names().is_empty());
    assert_eq!(bed.confirm_changes(), ["a1", "b1", "a2"].map(suspended));
    assert!(bed.take_names().is_empty());
    assert_eq!(bed.confirm_changes(), [("a1".to_owned(), Change::Resume(LEASE))]);
    assert!(bed.state.take(Waker::noop(), bed.now).is_ready());

    bed.pass(LEASE / 2);
    assert_eq!(
        bed.confirm_changes(),
        [("a1".to_owned(), Change::Extend(LEASE)), suspended("b1"), suspended("a2")]
    );

    // A pause overtakes a resumption.
    assert!(bed.take_names().is_empty());
    bed.state.set_paused(true);
    assert_eq!(bed.confirm_changes()[1..], released(&["a2", "b1"]));
    assert!(bed.take_names().is_empty());
}
