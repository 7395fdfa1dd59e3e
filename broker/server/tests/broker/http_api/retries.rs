//! Retries that differ from their first attempt, or follow a change.

use ledgermq_broker::config::GroupEntry;
use ledgermq_common::TopicName;
use ledgermq_common::message::Message;
use ledgermq_edge::request::CallContext;

use super::*;

#[test]
fn a_retry_meets_its_first_attempt_in_another_broker_group() {
    let cluster = start_with(1, |config| {
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
    });
    let http = Http::of(&cluster.nodes[0]);
    let ids = Vec::from_iter((10..22).map(|number: u32| number.to_string()));
    let assert_stored_once = |topic: &str| {
        let group = format!("/v1/topics/{topic}/groups/{topic}");
        assert_eq!(sorted_bodies(&http.receive(&group, "", ids.len())), ids, "loss or duplicates in {topic}");
        http.assert_drained(&group);
    };

    let messages = Value::from_iter(ids.iter().map(|id| json!({ "message_id": id, "body": id })));
    http.post("/v1/topics/split/batch", json!({ "messages": messages }).to_string()).ok();
    for id in &ids {
        http.with("Idempotency-Key", id).send("split", "", id);
    }
    assert_stored_once("split");

    for numbers in [12..17, 15..20, 10..22] {
        let event = |id: u32| json!({ "specversion": "1.0", "source": "/shop", "type": "paid", "id": id, "data": id });
        let events = Value::from_iter(numbers.clone().map(event)).to_string();
        let stored = http
            .with("Content-Type", "application/cloudevents-batch+json")
            .post("/v1/topics/events/batch", events);
        assert_eq!(items(&stored.ok()["messages"]).len(), numbers.len());
    }
    assert_stored_once("events");

    // Directly at the edge, because other fronts do not ask every broker group.
    http.create_topic("reopened", "NORMAL");
    let topic = TopicName::parse("reopened").expect("a name");
    for perm in ["4", "6"] {
        let change = json!({ "groups": ["h"], "settings": { "perm": perm } });
        http.request("PATCH", "/v1/topics/reopened/config", change.to_string()).ok();
        for id in &ids {
            let message = Message::new(topic.clone(), id.clone(), id.clone().into());
            let sent = cluster.nodes[0].at_edge(async |edge| {
                let context = CallContext::internal(crate::support::PATIENCE);
                edge.producer()
                    .send(&context, &edge.producer().admit_send()?, &mut vec![message].into())
                    .await
            });
            sent.expect("a send");
        }
    }
    assert_stored_once("reopened");
}

#[test]
fn the_duplicate_of_a_message_that_was_recalled_or_rolled_back_is_rejected() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]).with("Idempotency-Key", "7");
    http.create_topic("reminders", "DELAY");
    let handle = http.send("reminders", "delay=1h", "call")["recall_handle"].take();
    assert_eq!(http.send("reminders", "delay=2h", "call")["recall_handle"], handle);
    http.post("/v1/topics/reminders/recall", json!({ "recall_handle": handle }).to_string()).ok();
    http.post("/v1/topics/reminders/messages?delay=2s", "call").problem(
        409,
        "PRECONDITION_FAILED",
        "recalled",
    );
    let messages = ["6", "7"].map(|id| json!({ "message_id": id, "body": "call", "delay": "1h" }));
    assert_eq!(
        http.post("/v1/topics/reminders/batch", json!({ "messages": messages }).to_string()).status,
        409
    );
    assert_eq!(cluster.nodes[0].hosted().state().timers_pending(), 0);

    http.create_topic("payments", "TRANSACTION");
    let half = http.send("payments", "half=true", "pay");
    http.post(&format!("/v1/transactions/{}/rollback", text(&half["transaction_id"])), "").ok();
    http.post("/v1/topics/payments/messages?half=true", "pay").problem(
        409,
        "PRECONDITION_FAILED",
        "rolled back",
    );
}
