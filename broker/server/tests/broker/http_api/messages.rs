//! Every kind of message, sent and received.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use ledgermq_proto::rocketmq::{Code, Encoding};
use serde_json::{Value, json};

use super::{Http, items, sorted_bodies, start, start_with, text, texts};
use crate::support::client::{Receive, message, system};
use crate::support::{Client, PATIENCE, eventually};

const BILLING: &str = "/v1/topics/orders/groups/billing";
const MARKUP: &str = "<script>alert(\"é\")</script>\n\ndata: x";

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("memory");
    encoder.finish().expect("memory")
}

#[test]
fn messages_cross_between_http_and_grpc_through_every_node() {
    let cluster = start(3);
    let nodes: Vec<Http> = cluster.nodes.iter().map(Http::of).collect();
    let query = "tag=%3Cb%3E&key=k1&key=k+2&property.a.b=%C3%A9&property[c]=";
    let sent = nodes.iter().enumerate().map(|(retry, node)| {
        let node = node.with("Idempotency-Key", "\"order-1\"").with("traceparent", &format!("trace-{retry}"));
        node.send("orders", query, MARKUP)["offset"].clone()
    });
    assert_eq!(sent.collect::<Vec<_>>(), [0, 0, 0]);
    let host = nodes[0].broker_group_of("orders");

    let huge = gzip(&vec![b'x'; 4 * 1024 * 1024 + 1]);
    cluster.nodes[0].at_edge(async |_| {
        let grpc = Client::connect(&cluster.nodes[1].client_addr()).await;
        let (code, read) =
            grpc.receive("orders", "grpc", Receive { poll: PATIENCE, ..Receive::default() }).await;
        assert_eq!((code, read.len(), &read[0].body[..]), (Code::Ok, 1, MARKUP.as_bytes()));
        let of = system(&read[0]);
        assert_eq!((of.message_id.as_str(), of.tag(), of.trace_context()), ("order-1", "<b>", "trace-0"));
        assert_eq!(
            (&of.keys[..], read[0].user_properties["a.b"].as_str()),
            (&["k1".into(), "k 2".into()][..], "é")
        );
        for (id, body) in [("small", gzip(b"inflated")), ("huge", huge.clone())] {
            let mut compressed = message("orders", id, "");
            compressed.body = body.into();
            compressed.system_properties.as_mut().expect("system properties").body_encoding =
                Encoding::Gzip as i32;
            grpc.send(compressed).await;
        }
    });
    nodes[2].with("Idempotency-Key", "binary").send("orders", "", [0xff, 0, 1]);

    let received = nodes[1].receive(BILLING, "", 4);
    let with_id = |id: &str| received.iter().find(|message| message["message_id"] == id).expect(id);
    let first = with_id("order-1");
    assert_eq!(
        (text(&first["body"]), text(&first["tag"]), text(&first["broker_group"])),
        (MARKUP, "<b>", host.as_str())
    );
    assert_eq!((&first["properties"], &first["attempt"]), (&json!({ "a.b": "é", "c": "" }), &json!(1)));
    assert_eq!(
        (text(&with_id("small")["body"]), &with_id("small")["keys"]),
        ("inflated", &json!(["k1", "k 2"]))
    );
    assert_eq!((text(&with_id("huge")["body_encoding"]), &with_id("huge")["body"]), ("gzip", &Value::Null));
    assert_eq!(with_id("binary")["body_base64"], "/wAB");
    for node in &nodes {
        assert_eq!(items(&node.ack(BILLING, &received).ok()["results"]), vec![json!({ "status": 200 }); 4]);
    }
    nodes[0].assert_drained(BILLING);

    // A long poll at one node gets what another one takes later.
    std::thread::scope(|scope| {
        let poll = scope.spawn(|| nodes[0].receive(BILLING, "", 1));
        eventually("a long poll", || cluster.nodes.iter().any(|node| node.long_polls() > 0).then_some(()));
        nodes[1].send("orders", "", "late");
        assert_eq!(poll.join().expect("a message")[0]["body"], "late");
    });
    let metrics = cluster.nodes[2].http("/metrics").1;
    assert!(metrics.contains("operation=\"send\",status=\"200\"} 2\n"), "{metrics}");
}

#[test]
fn deliveries_are_extended_retried_and_given_up_and_each_handle_has_its_result() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let settle = |verb: &str, handle: &Value| {
        http.post(&format!("{BILLING}/{verb}"), json!({ "handles": [handle] }).to_string())
    };
    http.send("orders", "", "poison");
    let first = http.receive(BILLING, "attempt_id=a", 1).remove(0);
    assert_eq!(http.receive(BILLING, "attempt_id=a", 1)[0]["handle"], first["handle"], "a retried receive");

    let extended =
        settle("extend?invisible_ms=700000", &first["handle"]).ok()["results"][0]["handle"].clone();
    assert_ne!(text(&extended), first["handle"]);
    http.assert_drained(BILLING);
    settle("nack?delay_ms=0", &extended).ok();
    let second = http.receive(BILLING, "", 1).remove(0);
    assert_eq!(second["attempt"], 2);
    settle("dead-letter", &extended).problem(400, "INVALID_RECEIPT_HANDLE", "1 of 1 handles failed");
    settle("dead-letter", &second["handle"]).ok();
    // A retry after a lost response.
    settle("dead-letter", &second["handle"]).ok();
    let letter = http.receive("/v1/topics/%25DLQ%25billing/groups/audit", "", 1).remove(0);
    assert_eq!((text(&letter["body"]), text(&letter["dead_letter"]["topic"])), ("poison", "orders"));

    http.send("orders", "", "good");
    let good = http.receive(BILLING, "", 1).remove(0);
    let mixed = http.ack(BILLING, &[json!({ "handle": "cut" }), good]).problem(
        400,
        "INVALID_RECEIPT_HANDLE",
        "1 of 2",
    );
    assert_eq!(
        (&mixed.json["results"][0]["status"], &mixed.json["results"][1]["status"]),
        (&json!(400), &json!(200))
    );
}

#[test]
fn two_scripts_with_different_filters_do_not_skip_each_others_messages() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("orders", "NORMAL");
    let (red, large) = ("tags=red,pink", "sql=amount+%3E+100");
    for filter in [red, large] {
        assert_eq!(http.post(&format!("{BILLING}/receive?{filter}"), "").ok()["messages"], json!([]));
    }
    http.send("orders", "tag=pink", "pink");
    http.send("orders", "property.amount=101", "large");
    assert_eq!(http.receive(BILLING, large, 1)[0]["body"], "large");
    assert_eq!(http.receive(BILLING, red, 1)[0]["body"], "pink");
}

#[test]
fn a_batch_is_stored_once_and_completely_or_not_at_all() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]).with("Idempotency-Key", "b");
    http.create_topic("orders", "NORMAL");
    http.create_topic("ledger", "FIFO");
    let batch =
        |second: Value| json!({ "messages": [{ "topic": "orders", "body": "sold" }, second] }).to_string();
    http.post("/v1/batch", batch(json!({ "topic": "ledger", "body": "no message group" }))).problem(
        400,
        "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE",
        "message_group",
    );
    http.assert_drained(BILLING);

    let good = batch(json!({ "topic": "ledger", "body_base64": "Ym9va2Vk", "message_group": "account-7" }));
    let stored = http.post("/v1/batch", &good).ok();
    assert_eq!(texts(&items(&stored["messages"]), "message_id"), ["b-0", "b-1"]);
    assert_eq!(http.post("/v1/batch", &good).ok(), stored);
    assert_eq!(http.receive(BILLING, "", 1)[0]["body"], "sold");
    http.assert_drained(BILLING);
    let booked = http.receive("/v1/topics/ledger/groups/books", "", 1).remove(0);
    assert_eq!((text(&booked["body"]), text(&booked["message_group"])), ("booked", "account-7"));
}

#[test]
fn delayed_priority_and_lite_messages_are_delivered_unless_recalled() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("later", "DELAY");
    let delayed =
        json!({ "messages": [{ "body": "soon", "delay": "200ms" }, { "body": "never", "delay": "1h" }] });
    let never = &http.post("/v1/topics/later/batch", delayed.to_string()).ok()["messages"][1];
    let recalled =
        http.post(&format!("/v1/topics/later/recall?recall_handle={}", text(&never["recall_handle"])), "");
    assert_eq!(recalled.ok()["message_id"], never["message_id"]);
    let soon = http.receive("/v1/topics/later/groups/c", "", 1).remove(0);
    assert!(soon["body"] == "soon" && soon["deliver_at_ms"].is_u64(), "{soon}");

    http.create_topic("urgent", "PRIORITY");
    http.send("urgent", "priority=3", "high");
    assert_eq!(http.receive("/v1/topics/urgent/groups/c", "", 1)[0]["priority"], 3);

    http.create_topic("chats", "LITE");
    http.request("PUT", "/v1/groups/readers?lite_bind_topic=chats", "").ok();
    http.send("chats", "lite_topic=ann", "for Ann");
    http.send("chats", "lite_topic=bob", "for Bob");
    let readers = "/v1/topics/chats/groups/readers";
    http.post(&format!("{readers}/receive"), "").problem(
        400,
        "ILLEGAL_LITE_TOPIC",
        "lite_topics is required",
    );
    let for_bob = http.receive(readers, "lite_topics=bob", 1);
    assert_eq!(for_bob[0]["body"], "for Bob");
    http.ack(readers, &for_bob).ok();
}

#[test]
fn a_transaction_is_decided_by_its_producer_or_by_a_check_at_another_node() {
    let cluster = start_with(3, |config| {
        (config.transactions.timeout_ms, config.transactions.check_interval_ms) = (100, 1_000)
    });
    let (sender, checker) = (Http::of(&cluster.nodes[0]), Http::of(&cluster.nodes[1]));
    sender.create_topic("orders", "TRANSACTION");
    let half = |body: &str| text(&sender.send("orders", "half", body)["transaction_id"]).to_owned();
    let end = |id: &str, decision: &str| checker.post(&format!("/v1/transactions/{id}/{decision}"), "");
    let (committed, rolled_back, undecided) = (half("committed"), half("rolled back"), half("checked"));
    for _ in 0..2 {
        end(&committed, "commit").ok();
        end(&rolled_back, "rollback?topic=orders").ok();
    }
    end(&committed, "rollback").problem(409, "PRECONDITION_FAILED", "");
    assert_eq!(checker.receive(BILLING, "", 1)[0]["body"], "committed");
    checker.assert_drained(BILLING);

    let checks = eventually("a check", || {
        Some(items(&checker.post("/v1/topics/orders/checks?wait_ms=5000", "").ok()["checks"]))
            .filter(|of| !of.is_empty())
    });
    assert_eq!(texts(&checks, "transaction_id"), [undecided.as_str()]);
    assert_eq!((&checks[0]["check_number"], text(&checks[0]["message"]["body"])), (&json!(1), "checked"));
    end(&undecided, "commit?from_check").ok();
    assert_eq!(sender.receive(BILLING, "", 1)[0]["transaction_id"], undecided);
}

#[test]
fn a_cloud_event_is_the_same_message_in_all_three_modes() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let data = r#"{"amount":1.10,"account":12345678901234567890123}"#;
    let event = |id: &str, more: &str| {
        format!(r#"{{"specversion":"1.0","id":"{id}","source":"/é","type":"paid"{more}}}"#)
    };
    let with_data = event("1", &format!(r#","data":{data}"#));
    let binary = [("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-source", "/%C3%A9"), ("ce-type", "paid")];
    let binary = binary
        .iter()
        .fold(http.with("Content-Type", "application/json"), |of, (name, value)| of.with(name, value));
    let stored = binary.send("orders", "", data);
    let structured = http.with("Content-Type", "application/cloudevents+json; charset=utf-8");
    assert_eq!(structured.send("orders", "", &with_data), stored);
    let batched = http.with("Content-Type", "application/cloudevents-batch+json");
    assert_eq!(batched.post("/v1/topics/orders/batch", format!("[{with_data}]")).ok()["messages"][0], stored);
    structured.send("orders", "", event("2", ""));
    structured.send("orders", "", event("3", r#","datacontenttype":"text/plain","data":"text""#));

    let received = http.receive(BILLING, "sql=ce_type='paid'+AND+ce_source='/%C3%A9'", 3);
    assert_eq!(sorted_bodies(&received), ["", "text", data]);
    http.assert_drained(BILLING);
    structured.post("/v1/topics/orders/messages", event("", "")).problem(400, "BAD_REQUEST", "attribute id");
    binary.with("ce-specversion", "0.3").post("/v1/topics/orders/messages", "x").problem(
        400,
        "BAD_REQUEST",
        "only 1.0",
    );
}
