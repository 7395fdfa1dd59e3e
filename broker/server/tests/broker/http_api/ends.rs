//! Skips, redrives, queries, explanations and findings agree about how a message has ended.

use super::resends::{purge, retained};
use super::*;

const GROUP: &str = "/v1/topics/payments/groups/ledger";

/// The topic `payments` has one queue.
fn payments(cluster: &Cluster, message_type: &str) -> Http {
    let (http, group) = (Http::of(&cluster.nodes[0]), broker_groups(cluster)[0]);
    let settings = json!({ "queues": 1, "groups": [group] }).to_string();
    http.request("PUT", &format!("/v1/topics/payments?message_type={message_type}"), settings).ok();
    http
}

fn pay(http: &Http, id: &str) -> Value {
    http.with("Idempotency-Key", id).send("payments", "", id)
}

fn skip_first(cluster: &Cluster, http: &Http) -> Value {
    let mut request = json!({ "topic": "payments", "group": broker_groups(cluster)[0] });
    let preview = http.post("/v1/groups/ledger/skip/preview", request.to_string()).ok();
    (request["through"], request["created_ms"]) = (preview["through"].clone(), preview["created_ms"].clone());
    http.post("/v1/groups/ledger/skip", request.to_string()).ok()
}

fn explanation(http: &Http, topic: &str, id: &str) -> String {
    let explained =
        http.get(&format!("/v1/topics/{topic}/messages/{id}/explanation?consumer_group=ledger")).ok();
    text(&explained["explanation"]["code"]).to_owned()
}

fn give_up(http: &Http, messages: &[Value]) {
    http.post(&format!("{GROUP}/dead-letter"), json!({ "handles": texts(messages, "handle") }).to_string())
        .ok();
}

fn redrive(cluster: &Cluster, http: &Http, offsets: &[u64]) -> Response {
    let request = json!({ "group": broker_groups(cluster)[0], "offsets": offsets });
    http.post("/v1/groups/ledger/dead-letters/redrive", request.to_string())
}

fn losses(http: &Http) -> Vec<Value> {
    let findings = items(&http.get("/v1/health").ok()["findings"]).into_iter();
    let expired = findings.filter(|finding| finding["code"] == "messages_expired");
    Vec::from_iter(expired.map(|of| json!([of["consumer_group"], of["topic"], of["count"]])))
}

fn restart(cluster: &mut Cluster) {
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.wait_ready();
}

#[test]
fn a_skip_redelivers_nothing_and_retries_of_ended_messages_stay_duplicates_after_a_purge() {
    let mut cluster = start(1);
    let http = payments(&cluster, "NORMAL");
    let ids = ["bad", "paid", "held"];
    let sent = ids.map(|id| pay(&http, id));
    let received = http.receive(GROUP, "", 3);
    http.ack(GROUP, &received[1..2]).ok();
    assert_eq!(skip_first(&cluster, &http)["skipped"], "1");
    http.assert_drained(GROUP);
    assert_eq!(ids.map(|id| explanation(&http, "payments", id)), ["skipped", "acknowledged", "in_flight"]);

    purge(&http, "payments");
    restart(&mut cluster);
    assert_eq!(ids.map(|id| explanation(&http, "payments", id)), ["skipped", "acknowledged", "purged"]);
    assert_eq!([pay(&http, "bad"), pay(&http, "paid")], sent[..2]);
    pay(&http, "held");
    assert_eq!(sorted_bodies(&http.receive(GROUP, "", 1)), ["held"]);
    assert_eq!((retained(&http, "payments"), losses(&http)), (1, vec![]));
}

#[test]
fn a_purged_message_is_stored_again_for_a_group_without_a_position_or_whose_dead_letter_is_purged() {
    for is_dead_letter in [false, true] {
        let cluster = start(1);
        let http = payments(&cluster, "NORMAL");
        let waiting = if is_dead_letter { GROUP } else { "/v1/topics/payments/groups/late" };
        http.assert_drained(waiting);
        pay(&http, "paid");
        let received = http.receive(GROUP, "", 1);
        if is_dead_letter {
            give_up(&http, &received);
            purge(&http, "%25DLQ%25ledger");
        } else {
            http.ack(GROUP, &received).ok();
        }
        purge(&http, "payments");
        assert_eq!(pay(&http, "paid"), pay(&http, "paid"));
        assert_eq!(sorted_bodies(&http.receive(waiting, "", 1)), ["paid"]);
        assert_eq!(retained(&http, "payments"), 1);
    }
}

#[test]
fn a_batch_is_stored_again_unless_all_of_it_was_consumed_before_the_purge() {
    let cluster = start(1);
    let http = payments(&cluster, "NORMAL");
    let messages = Vec::from_iter((0..20).map(|id| json!({ "message_id": id.to_string(), "body": "paid" })));
    let send = || http.post("/v1/topics/payments/batch", json!({ "messages": messages }).to_string()).ok();
    for (consumed, stored_again) in [(1, 20), (20, 0)] {
        send();
        http.ack(GROUP, &http.receive(GROUP, "", consumed)).ok();
        purge(&http, "payments");
        send();
        assert_eq!(retained(&http, "payments"), stored_again);
    }
}

#[test]
fn dead_letters_are_redriven_after_a_purge_and_fail_with_the_reason_once_their_topic_is_deleted() {
    for (message_type, query, is_fifo) in [("NORMAL", "", false), ("FIFO", "message_group=account", true)] {
        let mut cluster = start(1);
        let http = payments(&cluster, message_type);
        http.request("PUT", "/v1/groups/ledger", json!({ "fifo": is_fifo }).to_string()).ok();
        for body in ["first", "second"] {
            http.send("payments", &format!("key=order&{query}"), body);
        }
        let originals = http.receive(GROUP, "", 2);
        give_up(&http, &originals);
        purge(&http, "payments");
        assert_eq!(redrive(&cluster, &http, &[0, 1]).ok()["redriven"], 2);
        restart(&mut cluster);
        let mut emptying = http.post("/v1/topics/%25DLQ%25ledger/purge/preview", "{}").ok();
        emptying = json!({ "ends": emptying["ends"], "created_ms": emptying["created_ms"] });
        let rejected = http.post("/v1/topics/%25DLQ%25ledger/purge", emptying.to_string());
        rejected.problem(409, "PRECONDITION_FAILED", "2 dead letters of topic %DLQ%ledger are redriven");
        let again = http.receive(GROUP, "", 2);
        let content = |message: &Value| {
            let mut fields = message.as_object().expect("an object").clone();
            fields.retain(|name, _| name != "handle" && !name.starts_with("stored"));
            fields
        };
        assert_eq!(Vec::from_iter(again.iter().map(content)), Vec::from_iter(originals.iter().map(content)));
        http.assert_drained("/v1/topics/payments/groups/other");
        http.ack(GROUP, &again[..1]).ok();
        give_up(&http, &again[1..]);
        assert_eq!(redrive(&cluster, &http, &[0, 1, 2]).ok()["redriven"], 1);
        let third = http.receive(GROUP, "", 1);
        assert_eq!(sorted_bodies(&third), ["second"]);

        give_up(&http, &third);
        http.request("DELETE", "/v1/topics/payments", "").ok();
        redrive(&cluster, &http, &[2, 3]).problem(
            409,
            "PRECONDITION_FAILED",
            "1 dead letters cannot be redriven",
        );
    }
}

#[test]
fn no_query_returns_a_purged_message_of_any_type() {
    let mut cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let found = |topic: &str, by: &str| {
        let page = http.get(&format!("/v1/topics/{topic}/messages?{by}&with_body")).ok();
        page["messages"].as_array().map_or(0, Vec::len)
    };
    let topics = [("NORMAL", ""), ("DELAY", "delay=200ms"), ("TRANSACTION", "half=true")];
    for (topic, query) in topics {
        let settings = json!({ "queues": 1, "groups": [broker_groups(&cluster)[0]] }).to_string();
        http.request("PUT", &format!("/v1/topics/{topic}?message_type={topic}"), settings).ok();
        let sent = http.with("Idempotency-Key", "card").send(topic, &format!("key=order&{query}"), "4111");
        if let Some(transaction) = sent["transaction_id"].as_str() {
            http.post(&format!("/v1/transactions/{transaction}/commit"), "").ok();
        }
        eventually("the message", || (retained(&http, topic) == 1).then_some(()));
        assert_eq!([found(topic, "key=order"), found(topic, "message_id=card")], [1, 1], "{topic}");
        purge(&http, topic);
    }
    http.send("DELAY", "key=pending&delay=1h", "stays");
    http.send("TRANSACTION", "key=pending&half=true", "stays");
    for _ in 0..2 {
        for (topic, query) in topics {
            assert_eq!([found(topic, "key=order"), found(topic, "message_id=card")], [0, 0], "{topic}");
            assert_eq!(found(topic, "key=pending"), usize::from(!query.is_empty()), "{topic}");
            assert_eq!(explanation(&http, topic, "card"), "purged", "{topic}");
        }
        cluster.nodes[0].shut_down();
        cluster.nodes[0].start();
        cluster.wait_ready();
    }
}

#[test]
fn a_query_pages_through_many_purged_messages_of_its_key() {
    let cluster = start(1);
    let http = payments(&cluster, "NORMAL");
    let messages = vec![json!({ "keys": ["order"], "body": "purged" }); 30];
    for _ in 0..50 {
        http.post("/v1/topics/payments/batch", json!({ "messages": messages }).to_string()).ok();
    }
    purge(&http, "payments");
    http.send("payments", "key=order", "retained");
    let first = http.get("/v1/topics/payments/messages?key=order&max=1").ok();
    let (group, offset) = (text(&first["next"]["group"]), text(&first["next"]["offset"]));
    let from = format!("from.group={group}&from.offset={offset}");
    let second = http.get(&format!("/v1/topics/payments/messages?key=order&max=1&{from}")).ok();
    assert_eq!([first, second].map(|page| page["messages"].as_array().map_or(0, Vec::len)), [0, 1]);
}

#[test]
fn messages_that_expire_unread_are_a_finding_and_a_metric_also_after_a_restart() {
    let mut cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let http = payments(&cluster, "NORMAL");
    pay(&http, "first");
    http.ack(GROUP, &http.receive(GROUP, "", 1)).ok();
    (0..10).for_each(|id| drop(pay(&http, &id.to_string())));
    http.request("PUT", "/v1/topics/payments/retention", json!({ "retention_ms": 1_000 }).to_string()).ok();
    eventually("the messages to expire", || (retained(&http, "payments") == 0).then_some(()));
    restart(&mut cluster);
    assert_eq!(losses(&http), [json!(["ledger", "payments", "10"])]);
    let metrics = cluster.nodes[0].http("/metrics").1;
    let is_it = |line: &str| line.starts_with("ledgermq_lost_unread_messages{") && line.ends_with(" 10");
    assert!(metrics.lines().any(is_it), "{metrics}");
    http.request("DELETE", "/v1/groups/ledger", "").ok();
    assert_eq!(losses(&http), [Value::Null; 0]);
}
