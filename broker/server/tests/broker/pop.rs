//! Consumers of RocketMQ 4 that are handed messages, each for a while, and acknowledge them one by one.

use bytes::Bytes;
use ledgermq_remoting::bodies::{
    AckBatch, AcksOfQueue, Assignment, AssignmentMode, AssignmentRequest, Assignments, Body as _,
    MessageModel, RequestMode,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::headers::{
    AckRequest, ChangeInvisibleAnswer, ChangeInvisibleRequest, Header as _, NotificationAnswer,
    NotificationRequest, PopAnswer, PopRequest,
};
use ledgermq_remoting::record::{PopReceipt, Record};

use crate::members::{Consumer, GROUP};
use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::{TOPIC, bodies, connect, records_of, stored, to_queue};
use crate::support::Cluster;

fn send(wire: &mut Wire, ids: &[&str]) {
    for id in ids {
        let header = to_queue(1, &[("UNIQ_KEY", id), ("TAGS", "paid")]);
        stored(&wire.call_with(request::SEND_MESSAGE, &header, (*id).to_owned().into()));
    }
}

fn set_mode(wire: &mut Wire, mode: AssignmentMode) {
    let (topic, consumer_group) = (TOPIC.to_owned(), GROUP.to_owned());
    let set = RequestMode { topic, consumer_group, mode, pop_share_queue_num: 8 };
    let answer = wire.call_with(request::SET_MESSAGE_REQUEST_MODE, &Nothing, set.write());
    assert_eq!((answer.code, answer.remark), (response::SUCCESS, None));
}

/// What the server tells a consumer to do about a topic; an error is told by its remark.
fn assigned(consumer: &Consumer, id: &str, topic: &str) -> Result<Vec<Assignment>, String> {
    let asked = AssignmentRequest {
        topic: topic.to_owned(),
        consumer_group: GROUP.to_owned(),
        client_id: id.to_owned(),
        strategy_name: None,
        message_model: MessageModel::Clustering,
    };
    let answer = consumer.call(request::QUERY_ASSIGNMENT, &Nothing, asked.write());
    if answer.code != response::SUCCESS {
        return Err(answer.remark.unwrap_or_default());
    }
    Ok(Assignments::read(&answer.body).expect("assignments").message_queue_assignments)
}

fn wants(poll_ms: i64) -> PopRequest {
    PopRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: -1,
        messages_max: 32,
        invisible_ms: 60_000,
        poll_ms,
        born_ms: 1_000,
        expression_type: Some("TAG".to_owned()),
        expression: Some("paid || owed".to_owned()),
        ..PopRequest::default()
    }
}

fn pop(consumer: &Consumer, wanted: &PopRequest) -> Vec<Record> {
    let answer = consumer.call(request::POP_MESSAGE, wanted, Bytes::new());
    let told = PopAnswer::read(&answer.ext).expect("all that the client reads");
    if answer.code == response::POLLING_TIMEOUT {
        return Vec::new();
    }
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    assert!(
        told.start_offsets.is_some_and(|text| text.starts_with("0 1 ")),
        "or it makes receipts of its own"
    );
    records_of(&answer)
}

/// So many, in their order. What was given back is there again in a moment, and not all of it at once.
fn pop_all(consumer: &Consumer, count: usize) -> Vec<Record> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(pop(consumer, &wants(15_000)));
    }
    all.sort_unstable_by_key(|record| record.queue_offset);
    all
}

fn receipt(record: &Record) -> &str {
    record.properties.get("POP_CK").expect("a receipt")
}

/// Of the number after `extraInfo`, as the client reads it out of that.
fn ack(consumer: &Consumer, receipt: &str) -> i32 {
    let read: PopReceipt = receipt.parse().expect("a receipt");
    let acked = AckRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: read.queue_id,
        receipt: receipt.to_owned(),
        offset: read.queue_offset,
    };
    consumer.call(request::ACK_MESSAGE, &acked, Bytes::new()).code
}

/// The message comes again so much later. The receipt that the client makes of the answer.
fn change(consumer: &Consumer, receipt: &str, invisible_ms: i64) -> String {
    let read: PopReceipt = receipt.parse().expect("a receipt");
    let asked = ChangeInvisibleRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: read.queue_id,
        receipt: receipt.to_owned(),
        offset: read.queue_offset,
        invisible_ms,
    };
    let answer = consumer.call(request::CHANGE_MESSAGE_INVISIBLETIME, &asked, Bytes::new());
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    let ChangeInvisibleAnswer { pop_ms, invisible_ms, revive_queue_id } =
        ChangeInvisibleAnswer::read(&answer.ext).expect("all that the client reads");
    let first_offset = read.queue_offset;
    PopReceipt { first_offset, pop_ms, invisible_ms, revive_queue_id, ..read }.to_string()
}

/// A consumer that the server told to POP, on a node that does not lead.
fn popping(cluster: &Cluster, id: &'static str) -> Consumer {
    let consumer = Consumer::joined(cluster, cluster.follower(), id);
    let assigned = assigned(&consumer, id, TOPIC).expect("something to do");
    let [only] = &assigned[..] else { panic!("{assigned:?}") };
    let queue = &only.message_queue;
    assert_eq!((only.mode, queue.broker_name.as_str(), queue.queue_id), (AssignmentMode::Pop, "g", -1));
    consumer
}

#[test]
fn messages_are_handed_out_and_acknowledged_whoever_leads() {
    let (mut cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    send(&mut wire, &["one", "two", "three", "four"]);
    set_mode(&mut wire, AssignmentMode::Pop);
    let consumer = popping(&cluster, "popper");
    assert_eq!(assigned(&consumer, "popper", &format!("%RETRY%{GROUP}")), Ok(Vec::new()));

    let look = NotificationRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: -1,
        ..NotificationRequest::default()
    };
    let found = consumer.call(request::NOTIFICATION, &look, Bytes::new());
    assert!(NotificationAnswer::read(&found.ext).expect("its fields").has_message);
    let first = pop_all(&consumer, 4);
    assert_eq!(bodies(&first), ["one", "two", "three", "four"]);
    assert!(first.iter().all(|record| record.reconsume_times == 0), "that somebody looked is no attempt");
    let read: PopReceipt = receipt(&first[0]).parse().expect("a receipt");
    assert!((1_000..1_000_000).contains(&read.pop_ms), "by the clock of the client");
    assert_eq!(pop(&consumer, &wants(0)), []);

    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    assert_eq!(ack(&consumer, receipt(&first[0])), response::SUCCESS);
    assert_eq!(ack(&consumer, receipt(&first[0])), response::SUCCESS, "told twice");
    // The client makes this receipt itself.
    let longer = change(&consumer, receipt(&first[1]), 50_000);
    assert_eq!(longer.split(' ').count(), 8);
    assert_eq!(ack(&consumer, &longer), response::SUCCESS);
    change(&consumer, receipt(&first[2]), 20);
    let again = pop(&consumer, &wants(15_000));
    assert_eq!((bodies(&again), again[0].reconsume_times), (vec!["three"], 1));
    assert_ne!(ack(&consumer, receipt(&first[2])), response::SUCCESS, "of an earlier delivery");

    let of_queue = |record: &Record| {
        let read: PopReceipt = receipt(record).parse().expect("a receipt");
        AcksOfQueue {
            consumer_group: GROUP.to_owned(),
            topic: TOPIC.to_owned(),
            source: "0".to_owned(),
            first_offset: read.first_offset,
            queue_id: read.queue_id,
            revive_queue_id: read.revive_queue_id,
            consumed: "AQ==".to_owned(),
            ..AcksOfQueue::default()
        }
    };
    let many = AckBatch { broker_name: None, acks: vec![of_queue(&again[0]), of_queue(&first[3])] };
    let answer = consumer.call(request::BATCH_ACK_MESSAGE, &Nothing, many.write());
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    let lag = cluster.nodes[cluster.leader()].hosted().consumptions(9);
    assert_eq!((lag[0].ready, lag[0].inflight), (0, 0));
}

#[test]
fn the_last_attempt_is_reported_unless_the_client_would_discard_the_message() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let config = format!(r#"{{"groupName":"{GROUP}","retryMaxTimes":1}}"#);
    let set = wire.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &Nothing, config.into());
    assert_eq!(set.code, response::SUCCESS, "{:?}", set.remark);
    send(&mut wire, &["one"]);
    set_mode(&mut wire, AssignmentMode::Pop);
    let consumer = popping(&cluster, "popper");

    for (age_minutes, reported) in [(230, 1), (240, 0)] {
        let first = pop_all(&consumer, 1).remove(0);
        change(&consumer, receipt(&first), 20);
        let later = PopRequest { born_ms: first.born_ms + age_minutes * 60_000, ..wants(15_000) };
        let last = pop(&consumer, &later).remove(0);
        assert_eq!((first.reconsume_times, last.reconsume_times), (0, reported), "after {age_minutes} min");
        assert_eq!(ack(&consumer, receipt(&last)), response::SUCCESS);
        send(&mut wire, &[&format!("after-{age_minutes}")]);
    }
}

#[test]
fn a_pop_serves_its_queue_in_order_and_reports_positions_and_the_remaining_count() {
    let (cluster, _) = start(3, |_| {});
    send(&mut connect(&cluster), &["one", "two", "three"]);
    set_mode(&mut connect(&cluster), AssignmentMode::Pop);
    let consumer = popping(&cluster, "popper");
    assert_eq!(pop(&consumer, &PopRequest { queue_id: 0, ..wants(0) }), [], "the messages are in queue 1");

    let ordered = PopRequest { queue_id: 1, messages_max: 1, is_ordered: Some(true), ..wants(15_000) };
    let answer = consumer.call(request::POP_MESSAGE, &ordered, Bytes::new());
    assert_eq!(PopAnswer::read(&answer.ext).expect("a header").rest, 2);
    let first = records_of(&answer).remove(0);
    assert!(first.physical_offset > 0);
    assert_eq!(receipt(&first).split(' ').count(), 8);
    assert_eq!(pop(&consumer, &PopRequest { poll_ms: 0, ..ordered.clone() }), [], "the first is in flight");

    let beyond = AckRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: 1,
        receipt: receipt(&first).to_owned(),
        offset: 99,
    };
    assert_ne!(consumer.call(request::ACK_MESSAGE, &beyond, Bytes::new()).code, response::SUCCESS);
    assert_eq!(ack(&consumer, receipt(&first)), response::SUCCESS);
    assert_eq!(bodies(&pop(&consumer, &ordered)), ["two"]);
}

/// One kind of members has the messages, and the others hear why.
#[test]
fn a_consumer_group_that_is_set_to_pop_goes_on_with_who_does() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    send(&mut wire, &["one", "two"]);
    let popper = Consumer::joined(&cluster, 0, "popper");
    let queues = assigned(&popper, "popper", TOPIC).expect("queues");
    assert_eq!((queues.len(), queues[0].mode), (4, AssignmentMode::Pull));

    // It divides the queues by itself, as an orderly listener does.
    let sharing = Consumer::joined(&cluster, 1, "sharing");
    assert_eq!(sharing.asks_for_members().code, response::SUCCESS);
    set_mode(&mut wire, AssignmentMode::Pop);
    assert_eq!(assigned(&popper, "popper", TOPIC).expect("one broker").len(), 1);
    let answer = popper.call(request::POP_MESSAGE, &wants(0), Bytes::new());
    let remark = answer.remark.unwrap_or_default();
    assert_eq!(answer.code, response::NO_PERMISSION, "{remark}");
    assert!(remark.contains("is set to POP and is consumed by offsets"), "{remark}");

    // The consumer before is the same one: nobody waits until it is gone.
    sharing.leave();
    assert_eq!(bodies(&pop(&popper, &wants(0))), ["one", "two"]);
    let sharing = Consumer::joined(&cluster, 1, "sharing");
    let refused = sharing.asks_for_members();
    let remark = refused.remark.unwrap_or_default();
    assert_eq!(refused.code, response::NO_PERMISSION, "{remark}");
    assert!(remark.contains("is set to POP and is consumed by leases"), "{remark}");

    // What it holds is the next one's long before its time is over.
    popper.leave();
    assert_eq!(bodies(&pop_all(&popping(&cluster, "next"), 2)), ["one", "two"]);
}
