//! The admin service over HTTP.

use serde_json::json;

use super::{Http, broker_groups, items, start, text, texts};
use crate::support::eventually;

#[test]
fn topics_groups_and_the_cluster_are_administered_through_a_follower() {
    let cluster = start(3);
    let follower = cluster.follower();
    let http = Http::of(&cluster.nodes[follower]);
    let created = http.request("PUT", "/v1/topics/a%7Cb", r#"{"queues": 2}"#).ok();
    assert_eq!((text(&created["topic"]["name"]), &created["created"]), ("a|b", &json!(true)));
    assert!(created["topic"]["created_ms"].is_string(), "64-bit integers are strings: {created}");
    http.request("PUT", "/v1/topics/a%7Cb?queues=3", "").problem(409, "ALREADY_EXISTS", "");
    http.get("/v1/topics/missing").problem(404, "NOT_FOUND", "missing");
    http.request("PUT", "/v1/topics/orders?queues=1", "").ok();
    let page = http.get("/v1/topics?max=1").ok();
    assert_eq!(texts(&items(&page["topics"]), "name"), ["a|b"]);
    let next = text(&page["next"]).replace('|', "%7C");
    assert_eq!(
        texts(&items(&http.get(&format!("/v1/topics?after={next}")).ok()["topics"]), "name"),
        ["orders"]
    );

    let group = "/v1/topics/orders/groups/billing";
    http.with("Idempotency-Key", "id-1").send("orders", "key=k", "hello");
    let host = http.broker_group_of("orders");
    let handle = http.receive(group, "", 1)[0]["handle"].clone();
    http.post(&format!("{group}/dead-letter"), json!({ "handles": [handle] }).to_string()).ok();
    assert_eq!(items(&http.get("/v1/groups/billing/dead-letters").ok()["letters"]).len(), 1);
    http.post(
        "/v1/groups/billing/dead-letters/redrive",
        json!({ "group": host, "offsets": [0] }).to_string(),
    )
    .ok();
    let redriven = http.receive(group, "", 1);
    http.ack(group, &redriven).ok();
    for query in [
        "key=k",
        &format!("place.group={host}&place.offset=0"),
        &format!("place=%7B%22group%22:%22{host}%22%7D"),
    ] {
        let found = http.get(&format!("/v1/topics/orders/messages?{query}&with_body")).ok();
        assert_eq!(found["messages"][0]["body"], "aGVsbG8=", "{query}");
    }
    let reset = r#"{"topic": "orders", "beginning": true}"#;
    assert_eq!(
        http.post("/v1/groups/billing/reset/preview", reset).ok()["queues"],
        broker_groups(&cluster).len()
    );
    http.assert_drained(group);
    http.post("/v1/groups/billing/reset", reset).ok();
    assert_eq!(http.receive(group, "", 1)[0]["body"], "hello");

    // Every GET of the OpenAPI document is routed, and accepts the parameters of its path.
    let document = http.get("/v1/openapi.json").ok();
    let paths = document["paths"].as_object().expect("paths").iter();
    for (path, _) in paths.filter(|(path, item)| item.get("get").is_some() && !path.ends_with("/events")) {
        let values = [
            ("{topic}", "orders"),
            ("{group}", "billing"),
            ("{broker_group}", "g"),
            ("{node}", "1"),
            ("{message_id}", "id-1"),
        ];
        let response = http.get(
            &values
                .iter()
                .fold(path.clone(), |path, (name, value)| path.replace(name, value))
                .replace(['{', '}'], ""),
        );
        let is_routed = !response.json["detail"]
            .as_str()
            .is_some_and(|detail| detail.contains("has no path") || detail.contains("unknown field"));
        assert!(is_routed && [200, 400, 404, 409].contains(&response.status), "{path}: {response:?}");
    }

    let transfer = format!("/v1/cluster/groups/g/transfer?node={}", follower + 1);
    http.post(&transfer, r#"{"only_by_this_node": true}"#).problem(400, "BAD_REQUEST", "unknown field");
    eventually("the transfer", || (http.post(&transfer, "").status == 200).then_some(()));
    assert_eq!(items(&http.get("/v1/cluster").ok()["groups"][0]["replicas"]).len(), 3);
}

#[test]
fn a_producer_over_its_quota_is_told_the_rule_and_the_wait() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("orders", "NORMAL");
    let rule = "/v1/quotas/produce/topic/orders";
    http.request("PUT", rule, r#"{"bytes_per_second": 10, "mode": "reject"}"#).ok();
    let send = || http.post("/v1/topics/orders/messages", "x".repeat(1_000));
    let rejected = eventually("a rejection", || Some(send()).filter(|response| response.status != 200));
    let rejected = rejected.problem(429, "TOO_MANY_REQUESTS", "quota");
    assert_eq!(rejected.json["quota"], "produce:topic:orders");
    assert!(
        rejected
            .header("retry-after")
            .is_some_and(|seconds| seconds.parse::<u32>().is_ok_and(|seconds| seconds > 1))
    );
    http.request("DELETE", rule, "").ok();
    eventually("the quota to end", || (send().status == 200).then_some(()));
}

#[test]
fn a_client_is_listed_while_it_is_connected() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let stream = http.with("Client-Id", "<b>till</b>").events("GET", "/v1/topics/orders/events");
    let listed = || items(&http.get("/v1/clients?search=till&protocol=http").ok()["clients"]);
    assert_eq!(texts(&listed(), "client_id"), ["<b>till</b>"]);
    drop(stream);
    eventually("the session to close", || listed().is_empty().then_some(()));
    let has_no_stream = |line: &str| line.starts_with("ledgermq_http_streams{") && line.ends_with(" 0");
    eventually("the stream to end", || {
        cluster.nodes[0].http("/metrics").1.lines().any(has_no_stream).then_some(())
    });
}
