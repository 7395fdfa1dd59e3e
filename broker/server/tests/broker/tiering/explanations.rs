//! `why` and `trace` for evicted messages, and beside evicted dead letters.

use ledgermq_proto::admin::{TraceMessageRequest, TraceMessageResponse, TraceRow};
use ledgermq_records::{BatchBuilder, Codec};
use ledgermq_state::SearchKey;

use super::*;

const LETTERS: &str = "%DLQ%billing";

fn verdict(bed: &Bed, id: &str) -> String {
    let why = format!("/v1/topics/{TOPIC}/messages/{id}/why?consumer_group=billing");
    admin(bed.leader(), "GET", &why, &Value::Null)["parts"][0]["verdict"].to_string()
}

fn whole_trace(bed: &Bed, id: &str) -> TraceMessageResponse {
    let request = TraceMessageRequest { message_id: id.to_owned(), topic: TOPIC.to_owned(), from: None };
    let call = async { crate::support::admin(&bed.cluster, 0).await.trace_message(request).await };
    bed.runtime.block_on(call).expect("a trace").into_inner()
}

fn trace(bed: &Bed, id: &str) -> (Vec<TraceRow>, Option<u64>) {
    let trace = whole_trace(bed, id);
    (trace.rows, trace.history_from)
}

/// Sends and evicts messages until the index has forgotten where the log has this id.
fn evict_from_index(bed: &Bed, id: &str) {
    let (state, mut sent) = (bed.leader().hosted().state().clone(), 0);
    let topic = state.topic(TOPIC).expect("a topic").id;
    eventually("the index to forget the address in the log", || {
        sent += bed.send(TOPIC, sent..sent + 300).len();
        for (queue, range) in (0..).map(QueueId).zip(state.queue_ranges(topic).expect("queues")) {
            eventually("the eviction", || (state.evicted_end(topic, queue) >= range.end).then_some(()));
        }
        state.search(topic, SearchKey::MessageId(id), PhysicalOffset(0), 1).is_empty().then_some(())
    });
}

#[test]
fn the_trace_of_an_evicted_id_has_each_of_its_messages() {
    let mut bed = Bed::start(1, |config| {
        "1h".clone_into(&mut config.tiering.local_window);
        config.topics.default_queues = 2;
    });
    bed.runtime.block_on(bed.client().send(message(TOPIC, "single", "paid")));
    let mut producer = KafkaClient::of(bed.leader());
    for (partition, id) in [(1, "batched"), (0, "single"), (0, "batched")] {
        let mut builder = BatchBuilder::with_capacity(0);
        builder.push(0, 1, None, Some(b"other"), std::iter::empty());
        builder.push(1, 1, None, Some(b"refunded"), [("rmq.id", Some(id.as_bytes()))].into_iter());
        producer.append(TOPIC, partition, &builder.finish(Codec::None).0);
    }
    let ids = ["single", "batched"];
    let local = ids.map(|id| whole_trace(&bed, id));
    assert!(local.iter().all(|trace| trace.rows.len() == 2 && trace.history_from.is_none()), "{local:?}");

    bed.set_window("1s");
    evict_from_index(&bed, "batched");
    for (id, local) in ids.into_iter().zip(local) {
        assert_eq!(trace(&bed, id), (local.rows, None), "{id}");
    }
}

#[test]
fn the_trace_of_an_evicted_message_tells_its_send_from_a_retry() {
    let bed = Bed::start(1, |_| {});
    let twice = vec![message(TOPIC, "retried", "paid"); 2];
    bed.runtime.block_on(bed.client().try_send(twice)).expect("sent");
    evict_from_index(&bed, "retried");

    let (rows, history_from) = trace(&bed, "retried");
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.what.as_str())), ["stored", "sent again"]);
    assert_eq!(history_from, None);
}

#[test]
fn the_trace_of_a_message_in_a_batch_is_complete_until_its_segment_is_deleted() {
    let mut bed = Bed::start(1, |config| "1h".clone_into(&mut config.tiering.local_window));
    bed.send(TOPIC, 0..1);
    let mut producer = KafkaClient::of(bed.leader());
    for _ in 0..3 {
        producer.append(TOPIC, 0, &batch(&["a", "b"], Codec::None));
    }
    bed.send(TOPIC, 7..10);
    let ids = Vec::from_iter(bed.receive(TOPIC, "billing", 10).iter().map(|message| id(message).to_owned()));
    let stored = |bed: &Bed| {
        Vec::from_iter(ids.iter().map(|id| {
            let TraceMessageResponse { mut rows, history_from, facts, .. } = whole_trace(bed, id);
            rows.retain(|row| row.consumer_group.is_empty());
            (rows, history_from, facts)
        }))
    };
    let local = stored(&bed);
    assert!(local.iter().all(|(rows, from, _)| rows.len() == 1 && from.is_none()), "{local:?}");

    bed.set_window("1s");
    await_eviction(bed.leader(), TOPIC, ids.len());
    assert_eq!(stored(&bed), local);

    let (client, large) = (bed.client(), "x".repeat(1 << 20));
    for number in 0..52 {
        bed.runtime.block_on(client.send(message("bulk", &number.to_string(), &large)));
        if number == 34 {
            eventually("a snapshot", || bed.leader().hosted().group().status().snapshot);
        }
    }
    await_deletion(bed.leader());
    let released = stored(&bed);
    assert!(released.iter().all(|(rows, from, _)| rows.is_empty() && from.is_some()), "{released:?}");
}

#[test]
fn why_needs_no_dead_letters_that_are_older_than_the_message() {
    let mut bed = Bed::start(1, |_| {});
    bed.send_and_give_up(0..10);
    await_eviction(bed.leader(), LETTERS, 10);
    bed.set_window("1h");
    bed.set_mounted(false);
    bed.send_and_give_up(10..20);

    let verdict = verdict(&bed, "id-15");
    assert!(verdict.contains("the group gave it up"), "{verdict}");
}

#[test]
fn why_finds_an_old_dead_letter_or_says_that_it_has_not_searched_all() {
    let mut bed = Bed::start(1, |config| "1h".clone_into(&mut config.tiering.local_window));
    bed.send_and_give_up(0..9_000);
    bed.set_window("1s");
    await_eviction(bed.leader(), LETTERS, 9_000);
    bed.restart(|_| {});

    for (id, expected) in [
        ("id-1", "the group gave it up"),
        ("id-4500", "one of 808 dead letters that were not searched"),
        ("id-8999", "the group gave it up"),
    ] {
        let verdict = verdict(&bed, id);
        assert!(verdict.contains(expected), "{id}: {verdict}");
    }
    let downloads = metric(bed.leader(), "ledgermq_tiering_downloads_total");
    assert!(downloads < 150, "{downloads} downloads");
}
