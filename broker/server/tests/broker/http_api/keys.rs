//! Compacted topics as tables.

use std::sync::Arc;

use ledgermq_broker::config::GroupEntry;
use ledgermq_common::message::Message;
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::request::CallContext;

use super::*;
use crate::support::PATIENCE;

const GROUP: &str = "/v1/topics/prices/groups/readers";

#[test]
fn a_compacted_topic_keeps_the_latest_message_of_each_key_across_a_restart() {
    let mut cluster = start_with(1, |config| {
        config.topics.retention_check_ms = 100;
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
    });
    let http = Http::of(&cluster.nodes[0]);
    let configure = |settings: Value| {
        http.request("PATCH", "/v1/topics/prices/config", json!({ "settings": settings }).to_string()).ok();
    };
    let latest = |key: &str| http.get(&format!("/v1/topics/prices/keys/{key}"));
    http.create_topic("prices", "NORMAL");
    configure(json!({ "cleanup.policy": "compact", "delete.retention.ms": "0" }));
    assert_eq!(http.post("/v1/topics/prices/messages", "no key").status, 400);

    // A node that has not learned of the policy yet leaves the queue to the leader.
    let (group, topic) =
        (GroupName::parse("g").expect("a name"), TopicName::parse("prices").expect("a name"));
    let mut unplaced = Message::new(topic.clone(), "unplaced".to_owned(), "price".into());
    unplaced.properties.keys = vec!["item-8".to_owned()];
    let stored = cluster.nodes[0].at_edge(async |edge| {
        let (context, messages) = (CallContext::internal(PATIENCE), Arc::new(vec![unplaced]));
        edge.producer()
            .send_to(&context, &[&edge.producer().admit_send()?], &group, &topic, &messages, 0)
            .await
    });
    assert!(matches!(stored, Ok(None)), "{stored:?}");

    for round in 0..3 {
        for key in 0..8 {
            http.send("prices", &format!("key=item-{key}"), format!("price-{key}-{round}"));
        }
    }
    http.request("DELETE", "/v1/topics/prices/keys/item-7", "").ok();
    let delete_once =
        || http.with("Idempotency-Key", "1").request("DELETE", "/v1/topics/prices/keys?key=..", "").ok();
    let first = delete_once();
    http.send("prices", "key=..", "dots");
    assert_eq!(delete_once(), first, "a duplicate tombstone");
    assert_eq!(http.get("/v1/topics/prices/keys?key=..").ok()["body"], "dots");
    http.request("DELETE", "/v1/topics/prices/keys?key=..", "").ok();
    assert_eq!(http.get("/v1/topics/prices/keys?key=..").status, 404);
    assert_eq!(http.request("DELETE", "/v1/topics/prices/keys", "").status, 400);
    let check_latest = || {
        assert_eq!(latest("item-3").ok()["body"], "price-3-2");
        assert_eq!([latest("item-7").status, latest("item-8").status], [404, 404]);
    };
    check_latest();

    configure(json!({ "max.compaction.lag.ms": "1" }));
    // A page has the messages of one broker group.
    let stored_in = |group: &str| {
        let path = format!("/v1/topics/prices/messages?stored_within.to_ms=9000000000000&from.group={group}");
        items(&http.get(&path).ok()["messages"]).len()
    };
    eventually("compaction", || {
        (broker_groups(&cluster).into_iter().map(stored_in).sum::<usize>() == 7).then_some(())
    });
    check_latest();
    cluster.nodes[0].shut_down();
    cluster.nodes[0].start();
    cluster.wait_ready();
    check_latest();
    let mut bodies = texts(&http.receive(GROUP, "", 7), "body");
    bodies.sort();
    assert_eq!(bodies, Vec::from_iter((0..7).map(|key| format!("price-{key}-2"))));
}
