//! Messages that are sent again with their ids after a purge or retention has deleted them.

use ledgermq_broker::config::GroupEntry;

use super::*;

fn two_groups() -> Cluster {
    start_with(1, |config| {
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
    })
}

pub(super) fn purge(http: &Http, topic: &str) {
    let preview = http.post(&format!("/v1/topics/{topic}/purge/preview"), "{}").ok();
    let request = json!({ "ends": preview["ends"], "created_ms": preview["created_ms"] });
    http.post(&format!("/v1/topics/{topic}/purge"), request.to_string()).ok();
}

pub(super) fn retained(http: &Http, topic: &str) -> usize {
    let queues = items(&http.get(&format!("/v1/topics/{topic}")).ok()["queues"]);
    let offset = |queue: &Value, field: &str| text(&queue[field]).parse::<usize>().expect("an offset");
    queues.iter().map(|queue| offset(queue, "max_offset") - offset(queue, "min_offset")).sum()
}

fn ids() -> Vec<String> {
    (10..16).map(|number: u32| number.to_string()).collect()
}

fn assert_delivered_once(http: &Http, topic: &str) {
    let group = format!("/v1/topics/{topic}/groups/{topic}");
    let messages = http.receive(&group, "", ids().len());
    assert_eq!(sorted_bodies(&messages), ids(), "{topic}");
    assert!(!json!(messages).to_string().contains("NONCE"), "{messages:?}");
    http.ack(&group, &messages).ok();
    http.assert_drained(&group);
}

#[test]
fn a_purged_message_of_any_type_is_stored_again_once() {
    let cluster = two_groups();
    let http = Http::of(&cluster.nodes[0]);
    for (topic, query) in [
        ("NORMAL", ""),
        ("FIFO", "message_group=account"),
        ("PRIORITY", "priority=1"),
        ("DELAY", "delay=200ms"),
        ("TRANSACTION", "half=true"),
    ] {
        http.create_topic(topic, topic);
        let load = || {
            for id in ids() {
                let sent = http.with("Idempotency-Key", &id).send(topic, query, &id);
                if let Some(transaction) = sent["transaction_id"].as_str() {
                    http.post(&format!("/v1/transactions/{transaction}/commit"), "").ok();
                }
            }
        };
        let settled = || {
            let is_pending = |hosted: &std::sync::Arc<ledgermq_broker::execution::HostedGroup>| {
                hosted.state().timers_pending() > 0
            };
            eventually("the timers", || {
                (!cluster.nodes[0].all_hosted().iter().any(is_pending)).then_some(())
            });
            retained(&http, topic)
        };
        for _ in 0..2 {
            load();
            load();
            assert_eq!(settled(), ids().len(), "{topic}");
            purge(&http, topic);
        }
        load();
        assert_delivered_once(&http, topic);
        load();
        assert_eq!(settled(), ids().len(), "the retry of a consumed message of {topic} is a duplicate");
    }
}

#[test]
fn a_purged_message_is_stored_again_for_a_consumer_group_that_has_not_reached_its_broker_group() {
    let cluster = two_groups();
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("orders", "NORMAL");
    let ids = Vec::from_iter((10..30).map(|number: u32| number.to_string()));
    let load = || ids.iter().for_each(|id| drop(http.with("Idempotency-Key", id).send("orders", "", id)));
    let [audit, billing] = ["audit", "billing"].map(|group| format!("/v1/topics/orders/groups/{group}"));
    load();
    http.receive(&billing, "", 1);
    http.ack(&audit, &http.receive(&audit, "", ids.len())).ok();
    purge(&http, "orders");
    load();
    assert_eq!(retained(&http, "orders"), ids.len());
}

#[test]
fn a_purged_batch_is_stored_again_once_and_one_that_is_partly_purged_is_rejected() {
    let cluster = two_groups();
    let http = Http::of(&cluster.nodes[0]);
    let of = |topic: &str| {
        Vec::from_iter(ids().iter().map(|id| json!({ "topic": topic, "message_id": id, "body": id })))
    };
    let messages = [of("orders"), of("stock")].concat();
    let batch = json!({ "messages": messages }).to_string();
    let topics = ["orders", "stock"];
    topics.iter().for_each(|topic| http.create_topic(topic, "NORMAL"));
    http.post("/v1/batch", &batch).ok();
    purge(&http, "orders");
    http.post("/v1/batch", &batch).problem(
        409,
        "PRECONDITION_FAILED",
        "6 of the 12 messages are stored already",
    );
    purge(&http, "stock");
    for _ in 0..2 {
        http.post("/v1/batch", &batch).ok();
    }
    // Some of these belong to the other broker group, which has handed them over.
    let singly =
        |topic| ids().iter().for_each(|id| drop(http.with("Idempotency-Key", id).send(topic, "", id)));
    singly("orders");
    purge(&http, "stock");
    singly("stock");
    singly("stock");
    topics.iter().for_each(|topic| assert_delivered_once(&http, topic));
}

#[test]
fn a_message_that_expired_unread_is_stored_again() {
    let cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let http = Http::of(&cluster.nodes[0]).with("Idempotency-Key", "7");
    for (topic, query, read) in [("NORMAL", "", ""), ("LITE", "lite_topic=room", "lite_topics=room")] {
        let keep = |ms: u64| {
            http.request(
                "PUT",
                &format!("/v1/topics/{topic}/retention"),
                json!({ "retention_ms": ms }).to_string(),
            )
            .ok()
        };
        let expired = || {
            cluster.nodes[0].all_hosted().iter().map(|of| of.state().retention_view().expired_messages).sum()
        };
        let (group, before): (_, u64) = (format!("/v1/topics/{topic}/groups/{topic}"), expired());
        http.create_topic(topic, topic);
        http.post(&format!("{group}/receive?{read}"), "").ok();
        http.send(topic, query, "call");
        keep(1_000);
        eventually("the message to expire", || (expired() > before).then_some(()));
        keep(3_600_000);
        assert_eq!(http.send(topic, query, "call")["offset"], http.send(topic, query, "call")["offset"]);
        assert_eq!(sorted_bodies(&http.receive(&group, read, 1)), ["call"]);
        assert_eq!(http.post(&format!("{group}/receive?{read}"), "").ok(), json!({ "messages": [] }));
    }
}

#[test]
fn the_retry_of_a_consumed_message_stays_a_duplicate_after_it_has_expired() {
    let cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let http = Http::of(&cluster.nodes[0]).with("Idempotency-Key", "7");
    let (first, group) = (http.send("orders", "", "sold"), "/v1/topics/orders/groups/billing");
    http.ack(group, &http.receive(group, "", 1)).ok();
    http.request("PUT", "/v1/topics/orders/retention", json!({ "retention_ms": 1_000 }).to_string()).ok();
    eventually("the message to expire", || (retained(&http, "orders") == 0).then_some(()));
    assert_eq!(http.send("orders", "", "sold"), first);
    http.assert_drained(group);
}

#[test]
fn a_message_that_was_purged_too_often_is_rejected_with_the_way_out() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]).with("Idempotency-Key", "7");
    for _ in 0..32 {
        http.send("orders", "", "sold");
        assert_eq!(retained(&http, "orders"), 1);
        purge(&http, "orders");
    }
    http.post("/v1/topics/orders/messages", "sold").problem(409, "PRECONDITION_FAILED", "give it another id");
    http.send("orders", "", "other content");
}
