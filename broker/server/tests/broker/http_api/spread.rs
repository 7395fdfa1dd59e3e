//! What producers and consumers see while a topic gets more queues and broker groups.

use std::sync::Arc;

use ledgermq_broker::config::GroupEntry;
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, GroupName, QueueId, QueueOffset, TopicName};
use ledgermq_edge::request::{CallContext, QueueOf};
use ledgermq_remoting::codes::{request, response};

use super::*;
use crate::remoting::{self, Nothing, Wire};
use crate::support::PATIENCE;
use crate::topic_config::Fields;

/// One node with the groups `g` and `h`.
pub(super) fn two_groups() -> (Cluster, Http) {
    let cluster = start_with(1, |config| {
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
    });
    let http = Http::of(&cluster.nodes[0]);
    (cluster, http)
}

pub(super) fn create_in(http: &Http, group: &str, topic: &str, message_type: &str) {
    let create = json!({ "groups": [group], "queues": 1, "message_type": message_type });
    http.request("PUT", &format!("/v1/topics/{topic}"), create.to_string()).ok();
}

/// The number of messages that `h` has stored, after that of all other broker groups.
pub(super) fn stored(http: &Http, topic: &str) -> [u64; 2] {
    let queues = items(&http.get(&format!("/v1/topics/{topic}")).ok()["queues"]);
    let end =
        |queue: &Value| queue["max_offset"].to_string().trim_matches('"').parse::<u64>().expect("an offset");
    [false, true].map(|is_h| queues.iter().filter(|queue| (queue["group"] == "h") == is_h).map(end).sum())
}

/// Messages for the topic `t`, each with its id as its key.
pub(super) fn numbered(ids: std::ops::Range<u32>) -> Arc<Vec<Message>> {
    let message = |id: u32| {
        let mut message =
            Message::new(TopicName::parse("t").expect("a name"), id.to_string(), id.to_string().into());
        message.properties.keys = vec![id.to_string()];
        message
    };
    Arc::new(ids.map(message).collect())
}

/// As the gRPC front sends, which does not ask every broker group.
pub(super) fn send(node: &Node, mut messages: Arc<Vec<Message>>) {
    let context = CallContext::internal(PATIENCE);
    node.at_edge(async |edge| {
        edge.producer().send(&context, &edge.producer().admit_send()?, &mut messages).await
    })
    .expect("a send");
}

/// An attempt that was routed earlier. Returns whether it was acknowledged.
pub(super) fn send_late(node: &Node, group: &str, messages: &Arc<Vec<Message>>) -> bool {
    let (context, group) = (CallContext::internal(PATIENCE), GroupName::parse(group).expect("a name"));
    let sent = node.at_edge(async |edge| {
        edge.producer()
            .send_to(&context, &[&edge.producer().admit_send()?], &group, &messages[0].topic, messages, 0)
            .await
    });
    sent.expect("a response").is_some()
}

#[test]
fn an_attempt_that_its_retry_overtakes_across_a_spread_is_not_stored() {
    let (mut cluster, http) = two_groups();
    create_in(&http, "g", "t", "NORMAL");
    http.post("/v1/topics/t/spread", "").ok();
    eventually("sends to the new group", || {
        http.send("t", "", "probe");
        (stored(&http, "t")[1] > 0).then_some(())
    });
    // Single messages, and batch records.
    let sends =
        Vec::from_iter((0..8).flat_map(|id| [numbered(id..id + 1), numbered(100 + 16 * id..116 + 16 * id)]));
    sends.iter().for_each(|messages| send(&cluster.nodes[0], Arc::clone(messages)));
    let before = stored(&http, "t");
    cluster.nodes[0].shut_down();
    cluster.nodes[0].start();
    cluster.wait_ready();
    let rejected = sends.iter().filter(|messages| !send_late(&cluster.nodes[0], "g", messages)).count();
    assert_eq!(stored(&http, "t"), before, "duplicates");
    assert!(rejected > 0);
}

#[test]
fn a_batch_that_is_retried_message_by_message_is_stored_once() {
    let (cluster, http) = two_groups();
    let node = &cluster.nodes[0];
    http.create_topic("t", "NORMAL");
    send(node, numbered(0..12));
    (0..24).for_each(|id| send(node, numbered(id % 12..id % 12 + 1)));
    assert_eq!(stored(&http, "t").iter().sum::<u64>(), 12);

    // A rejected batch leaves handovers behind, which its messages take back.
    let mut rejected = numbered(12..24);
    Arc::make_mut(&mut rejected)[0].queue = Some(QueueId(1_000));
    let context = CallContext::internal(PATIENCE);
    node.at_edge(async |edge| {
        edge.producer().send(&context, &edge.producer().admit_send()?, &mut rejected).await
    })
    .expect_err("no such queue");
    (12..24).for_each(|id| send(node, numbered(id..id + 1)));
    assert_eq!(stored(&http, "t").iter().sum::<u64>(), 24);
}

#[test]
fn a_retry_does_not_replace_the_newer_value_of_a_key_that_has_moved() {
    let (cluster, http) = two_groups();
    create_in(&http, "g", "t", "NORMAL");
    http.request(
        "PATCH",
        "/v1/topics/t/config",
        json!({ "settings": { "cleanup.policy": "compact" } }).to_string(),
    )
    .ok();
    send(&cluster.nodes[0], numbered(0..12));
    http.post("/v1/topics/t/spread", "").ok();
    (0..12).for_each(|key| drop(http.send("t", &format!("key={key}"), "newer")));
    send(&cluster.nodes[0], numbered(0..12));
    (0..12).for_each(|key| assert_eq!(http.get(&format!("/v1/topics/t/keys/{key}")).ok()["body"], "newer"));
    assert!(stored(&http, "t")[1] > 0);
}

#[test]
fn only_the_consumer_groups_that_a_topic_has_get_offsets_in_its_new_queues() {
    let (cluster, http) = two_groups();
    let (node, context) = (&cluster.nodes[0], CallContext::internal(2 * PATIENCE));
    let queue = |(group, queue): (&str, u32)| QueueOf {
        topic: TopicName::parse("t").expect("a name"),
        group: GroupName::parse(group).expect("a name"),
        queue: QueueId(queue),
    };
    let name = |name: &str| ConsumerGroupName::parse(name).expect("a name");
    let commit = |group: &str| {
        node.at_edge(async |edge| {
            edge.consumer()
                .set_offset(&context, &queue(("g", 0)), &name(group), QueueOffset(1), |_| true)
                .await
        })
        .expect("a commit")
    };
    create_in(&http, "g", "t", "NORMAL");
    http.send("t", "", "consumed");
    commit("earlier");
    http.request("PATCH", "/v1/topics/t?queues=2", "").ok();
    http.post("/v1/topics/t/spread", "").ok();
    commit("later");
    for (group, expected) in [("earlier", Some(QueueOffset(0))), ("later", None)] {
        for new in [("g", 1), ("h", 0), ("h", 1)] {
            let found =
                node.at_edge(async |edge| edge.consumer().committed(&context, queue(new), name(group)).await);
            assert_eq!(found.expect("a response").offset, expected, "{group} in {new:?}");
        }
    }
}

#[test]
fn a_lease_from_before_two_changes_holds_back_only_its_message_group() {
    const GROUP: &str = "/v1/topics/t/groups/workers";
    let (_cluster, http) = two_groups();
    create_in(&http, "g", "t", "FIFO");
    http.request("PUT", "/v1/groups/workers", json!({ "fifo": true }).to_string()).ok();
    let keys = |keys: std::ops::Range<u32>| Vec::from_iter(keys.map(|key| key.to_string()));
    let send_to =
        |range| keys(range).iter().for_each(|key| drop(http.send("t", &format!("message_group={key}"), key)));
    send_to(10..16);
    let leased = http.receive(GROUP, "", 6);
    http.request("PATCH", "/v1/topics/t?queues=2", "").ok();
    http.post("/v1/topics/t/spread", "").ok();
    send_to(10..26);
    assert_eq!(sorted_bodies(&http.receive(GROUP, "", 10)), keys(16..26));
    http.assert_drained(GROUP);
    http.ack(GROUP, &leased[1..]).ok();
    assert_eq!(sorted_bodies(&http.receive(GROUP, "", 5)), keys(11..16));
    http.assert_drained(GROUP);
}

#[test]
fn an_empty_broker_group_responds_to_a_long_poll_at_once_while_another_has_a_backlog() {
    let (cluster, http) = two_groups();
    http.create_topic("t", "NORMAL");
    assert!(send_late(&cluster.nodes[0], "h", &numbered(0..24)));
    (0..24).for_each(|_| drop(http.receive("/v1/topics/t/groups/readers", "", 1)));
    // A poll that waits is withdrawn, and not counted.
    let metrics = cluster.nodes[0].http("/metrics").1;
    let counts = metrics
        .lines()
        .filter(|line| line.starts_with("rocketmq_rpc_latency_count") && line.contains("receive_message"));
    assert!(counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>() > 24);
}

#[test]
fn a_paused_group_and_a_forbidden_topic_stay_so_after_a_spread() {
    let (cluster, _) = remoting::start(1, |config| {
        config.listen.web = format!("127.0.0.1:{}", free_ports(1)[0]);
        let home = config.groups[0].clone();
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), standby: true, ..home });
    });
    let (http, mut tool) =
        (Http::of(&cluster.nodes[0]), Wire::connect(&cluster.nodes[0].config.listen.remoting));
    create_in(&http, "g", "t", "NORMAL");
    for (name, is_enabled) in [("paused", false), ("barred", true)] {
        let body = json!({ "groupName": name, "consumeEnable": is_enabled }).to_string();
        let set = tool.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &Nothing, body.into());
        assert_eq!(set.code, response::SUCCESS, "{:?}", set.remark);
    }
    let forbid = Fields("group=barred topic=t readable=false");
    assert_eq!(tool.call(request::UPDATE_AND_GET_GROUP_FORBIDDEN, &forbid).code, response::SUCCESS);

    eventually("the new broker group", || {
        (http.request("PUT", "/v1/cluster/groups/h", "").status == 200).then_some(())
    });
    http.post("/v1/topics/t/spread", "").ok();
    eventually("sends to the new group", || {
        http.send("t", "", "order");
        (stored(&http, "t")[1] > 0).then_some(())
    });
    // A receive may ask only one broker group, so each consumer group tries several times.
    for name in ["paused", "barred"].repeat(4) {
        let received = http.post(&format!("/v1/topics/t/groups/{name}/receive?wait_ms=200"), "");
        assert!(received.json["messages"].as_array().is_none_or(Vec::is_empty), "{name}: {received:?}");
    }
    let sent: u64 = stored(&http, "t").iter().sum();
    http.receive("/v1/topics/t/groups/other", "", sent as usize);
}
