//! Server-sent events, with and without a consumer group.

use ledgermq_broker::config::GroupEntry;
use serde_json::json;

use super::{Http, broker_groups, sorted_bodies, start, start_with};

#[test]
fn a_stream_keeps_to_its_window_wherever_it_is_acknowledged_and_ends_with_its_node() {
    const GROUP: &str = "/v1/topics/orders/groups/billing";
    let mut cluster = start(3);
    let streaming = cluster.follower();
    let (own, other) = (Http::of(&cluster.nodes[streaming]), Http::of(&cluster.nodes[(streaming + 1) % 3]));
    for number in 0..7 {
        own.send("orders", "", number.to_string());
    }
    let mut stream = own.events("POST", &format!("{GROUP}/stream?window=2&invisible_ms=600000"));
    let mut all = stream.messages(2);
    // The stream has left the others in the queues.
    all.extend(other.receive(GROUP, "", 5));

    for (round, node) in [&own, &other].into_iter().enumerate() {
        let open = if round == 0 { all[..2].to_vec() } else { all[7..].to_vec() };
        for number in 0..2 {
            other.send("orders", "", format!("{round}-{number}"));
        }
        node.ack(GROUP, &open).ok();
        all.extend(stream.messages(2));
    }
    assert_eq!(sorted_bodies(&all), ["0", "0-0", "0-1", "1", "1-0", "1-1", "2", "3", "4", "5", "6"]);
    cluster.nodes[streaming].shut_down();
    stream.assert_ends_with(503);
    other.ack(GROUP, &all).ok();
}

#[test]
fn a_tail_follows_a_topic_in_two_broker_groups_from_before_it_exists_until_it_is_deleted() {
    let cluster = start_with(1, |config| {
        let second = GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() };
        config.groups.push(second);
    });
    let http = Http::of(&cluster.nodes[0]);
    let mut early = http.events("GET", "/v1/topics/orders/events");
    let bodies: Vec<String> = (10..22).map(|number| format!("{number}\n\nevent: forged\n")).collect();
    for (number, body) in bodies.iter().enumerate() {
        http.with("Idempotency-Key", &number.to_string()).send(
            "orders",
            &format!("property.n={number}"),
            body,
        );
    }
    let seen = early.messages(bodies.len());
    assert_eq!(sorted_bodies(&seen), bodies);
    assert!(
        broker_groups(&cluster)
            .iter()
            .all(|group| seen.iter().any(|message| message["broker_group"] == *group))
    );
    assert_eq!(
        sorted_bodies(&http.events("GET", "/v1/topics/orders/events?from=1h&sql=n%3E9").messages(2)),
        bodies[10..]
    );

    let mut late = http.events("GET", "/v1/topics/orders/events?tags=new");
    http.request("PATCH", "/v1/topics/orders?queues=6", "").ok();
    for number in 0..12 {
        http.send("orders", "", "untagged");
        http.send("orders", "tag=new", format!("new {number}"));
    }
    assert!(late.messages(12).iter().all(|message| message["tag"] == "new"));
    assert_eq!(early.messages(24).len(), 24);
    assert_eq!(
        http.get("/v1/groups").ok()["consumer_groups"],
        json!([]),
        "looking creates no consumer group"
    );

    http.with("Last-Event-ID", "g/0:999").get("/v1/topics/orders/events").problem(
        400,
        "ILLEGAL_OFFSET",
        "999",
    );
    http.request("DELETE", "/v1/topics/orders", "").ok();
    late.assert_ends_with(404);

    http.request("PUT", "/v1/topics/wide?queues=33", "").ok();
    http.get("/v1/topics/wide/events").problem(
        400,
        "BAD_REQUEST",
        &format!("has {} queues; one stream reads at most 64", 33 * broker_groups(&cluster).len()),
    );
    http.events("GET", "/v1/topics/wide/events?broker_group=h");
}

#[test]
fn a_tail_that_resumes_behind_the_retention_is_told_of_the_gap() {
    let cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let http = Http::of(&cluster.nodes[0]);
    http.request("PUT", "/v1/topics/orders?queues=1", "").ok();
    http.send("orders", "", "expires");
    let after = http.events("GET", "/v1/topics/orders/events?from=beginning").message().id;
    let (host, groups) = (http.broker_group_of("orders"), broker_groups(&cluster));
    let index = groups.iter().position(|group| *group == host).expect("a broker group");
    let positions = Vec::from_iter(after.split(';'));
    assert_eq!(positions.len(), groups.len(), "{after}");
    assert!(
        positions[index].starts_with(&format!("{host}~")) && positions[index].ends_with("/0:1"),
        "{after}"
    );
    http.request("PUT", "/v1/topics/orders/retention?retention_ms=1000", "").ok();
    let first_offset = || http.get("/v1/topics/orders").ok()["queues"][index]["min_offset"].clone();
    crate::support::eventually("the message to expire", || (first_offset() == "1").then_some(()));
    let gap = http
        .with("Last-Event-ID", &Vec::from_iter(groups.iter().map(|group| format!("{group}/0:0"))).join(";"))
        .events("GET", "/v1/topics/orders/events")
        .next()
        .expect("an event");
    assert_eq!((gap.name.as_str(), gap.id.as_str()), ("gap", after.as_str()));
    assert_eq!(gap.data, json!({ "broker_group": host, "queue": 0, "from_offset": 0, "to_offset": 1 }));
}

#[test]
fn a_tail_is_paced_by_the_quota_of_its_topic() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.post("/v1/topics/orders/batch", json!({ "messages": vec![json!({ "body": "x" }); 60] }).to_string())
        .ok();
    http.request("PUT", "/v1/quotas/consume/topic/orders", r#"{"messages_per_second": 40}"#).ok();
    crate::support::eventually("a paced read", || {
        let messages = http.events("GET", "/v1/topics/orders/events?from=beginning").messages(60);
        assert!(
            (0..).zip(messages).all(|(offset, message)| message["offset"] == offset),
            "loss or duplicates"
        );
        let (_, metrics) = cluster.nodes[0].http("/metrics");
        metrics
            .lines()
            .any(|line| line.starts_with("ledgermq_quota_paced_total") && !line.ends_with(" 0"))
            .then_some(())
    });
}

#[test]
fn an_event_id_of_a_deleted_topic_skips_nothing_in_its_successor() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let create = || {
        http.request("PUT", "/v1/topics/orders?queues=1", "").ok();
        // A batch stays in one broker group, so its messages have an order.
        let batch = json!({ "messages": [{ "body": "first" }, { "body": "second" }] });
        http.post("/v1/topics/orders/batch", batch.to_string()).ok();
    };
    create();
    let id = http.events("GET", "/v1/topics/orders/events?from=beginning").message().id;
    let resumed = http.with("Last-Event-ID", &id);
    assert_eq!(resumed.events("GET", "/v1/topics/orders/events").message().data["body"], "second");
    http.request("DELETE", "/v1/topics/orders", "").ok();
    create();
    assert!(id.contains('~'), "{id} would be accepted, and its stream would not end");
    resumed.get("/v1/topics/orders/events").problem(400, "ILLEGAL_OFFSET", "was created again");
}
