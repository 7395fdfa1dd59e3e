//! The order of local and evicted messages, and what works without the bucket.

use ledgermq_broker::config::GroupEntry;
use ledgermq_proto::admin::{PreviewPurgeRequest, PurgePreview, PurgeTopicRequest};
use ledgermq_remoting::codes::request;

use super::*;
use crate::remoting::Wire;
use crate::remoting_messages::{stored, to_queue};

fn create(bed: &Bed, topic: &str, message_type: &str, queues: u32) {
    let path = format!("/v1/topics/{topic}?message_type={message_type}&queues={queues}");
    admin(&bed.cluster.nodes[0], "PUT", &path, &Value::Null);
}

/// New messages stay local from now on.
fn widen_window(bed: &mut Bed) {
    bed.set_window("1h");
}

fn await_evicted(bed: &Bed, topic: &str, count: u64) {
    eventually("the eviction", || {
        let of_group =
            |state: &ledgermq_state::BrokerState| Some(state.evicted_amount(state.topic(topic)?.id));
        let amounts = bed.cluster.nodes[0].all_hosted().into_iter().filter_map(|of| of_group(of.state()));
        (amounts.map(|amount| amount.messages).sum::<u64>() == count).then_some(())
    });
}

/// The ids on all pages of a query, and the error that ended it.
fn query(bed: &Bed, topic: &str, by: By) -> (Vec<String>, Option<String>) {
    let mut request =
        QueryMessagesRequest { topic: topic.to_owned(), by: Some(by), max: 2, ..Default::default() };
    bed.runtime.block_on(async {
        let (mut admin, mut ids) = (crate::support::admin(&bed.cluster, 0).await, Vec::new());
        loop {
            let page = match admin.query_messages(request.clone()).await {
                Ok(page) => page.into_inner(),
                Err(status) => return (ids, Some(status.message().to_owned())),
            };
            ids.extend(page.messages.into_iter().map(|message| message.message_id));
            let Some(next) = page.next else { return (ids, None) };
            request.from = Some(next);
        }
    })
}

fn send_with(bed: &Bed, topic: &str, id: &str, adjust: impl FnOnce(&mut SystemProperties)) {
    let mut sent = message(topic, id, id);
    let properties = sent.system_properties.as_mut().expect("properties");
    properties.keys = vec!["account".to_owned()];
    adjust(properties);
    bed.runtime
        .block_on(async { Client::connect(&bed.cluster.nodes[0].client_addr()).await.send(sent).await });
}

#[test]
fn a_query_finds_the_local_messages_of_all_broker_groups_before_it_needs_the_bucket() {
    let mut bed = Bed::start(1, |config| {
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
    });
    create(&bed, TOPIC, "NORMAL", 1);
    let send = |bed: &Bed, age: &str| {
        let mut ids = Vec::from_iter((0..20).map(|number| format!("{age}-{number}")));
        ids.iter().for_each(|id| send_with(bed, TOPIC, id, |_| {}));
        ids.sort();
        ids
    };
    let old = send(&bed, "old");
    await_evicted(&bed, TOPIC, 20);
    widen_window(&mut bed);
    let new = send(&bed, "new");
    for hosted in bed.cluster.nodes[0].all_hosted() {
        let (state, topic) = (hosted.state(), hosted.state().topic(TOPIC).expect("a topic").id);
        let (evicted_end, ranges) = (state.evicted_end(topic, QueueId(0)), state.queue_ranges(topic));
        assert!((1..ranges.expect("a queue")[0].end).contains(&evicted_end), "a broker group lacks one kind");
    }

    bed.set_mounted(false);
    let (mut found, error) = query(&bed, TOPIC, By::Key("account".to_owned()));
    found.sort();
    assert_eq!(found, new);
    assert!(error.expect("an incomplete search fails").contains("cannot be read from the bucket"));
    for id in &new {
        let why = format!("/v1/topics/{TOPIC}/messages/{id}/why?consumer_group=none");
        let parts = admin(&bed.cluster.nodes[0], "GET", &why, &Value::Null)["parts"].to_string();
        assert!(parts.contains(r#""found":true"#), "{parts}");
    }

    bed.set_mounted(true);
    let mut found = eventually("the bucket", || {
        let (found, error) = query(&bed, TOPIC, By::Key("account".to_owned()));
        error.is_none().then_some(found)
    });
    found.chunks_mut(20).for_each(<[_]>::sort);
    assert_eq!(found, [new, old].concat());
}

#[test]
fn an_evicted_delayed_message_is_found_once() {
    let bed = Bed::start(1, |_| {});
    create(&bed, TOPIC, "DELAY", 1);
    let now_ms = SystemClock.now().get();
    let ids = ["a", "b", "c", "d", "e"];
    // They fire in the reverse order of the log.
    for (id, at_ms) in ids.into_iter().zip((0..5).rev().map(|step| now_ms + 1_000 + step * 100)) {
        let at = std::time::UNIX_EPOCH + Duration::from_millis(at_ms);
        send_with(&bed, TOPIC, id, |of| {
            (of.message_type, of.delivery_timestamp) = (MessageType::Delay as i32, Some(at.into()))
        });
    }
    await_evicted(&bed, TOPIC, 5);
    for id in ids {
        assert_eq!(query(&bed, TOPIC, By::MessageId(id.to_owned())), (vec![id.to_owned()], None));
    }
}

#[test]
fn a_retry_of_an_evicted_delayed_message_is_stored_once_although_older_ones_are_deleted() {
    let mut bed = Bed::start(1, |_| {});
    create(&bed, TOPIC, "DELAY", 1);
    let at = std::time::UNIX_EPOCH + Duration::from_millis(SystemClock.now().get() + 1_000);
    let send = |bed: &Bed, id: &str| {
        send_with(bed, TOPIC, id, |of| {
            (of.message_type, of.delivery_timestamp) = (MessageType::Delay as i32, Some(at.into()))
        });
    };
    send(&bed, "deleted");
    send(&bed, "retained");
    await_evicted(&bed, TOPIC, 2);
    assert_eq!(bed.receive(TOPIC, "billing", 2).len(), 2);
    bed.runtime.block_on(async {
        let mut admin = crate::support::admin(&bed.cluster, 0).await;
        let request = PreviewPurgeRequest { topic: TOPIC.to_owned(), ..Default::default() };
        let PurgePreview { mut ends, created_ms, .. } =
            admin.preview_purge(request).await.expect("a preview").into_inner();
        ends[0].offset = 1;
        admin
            .purge_topic(PurgeTopicRequest { topic: TOPIC.to_owned(), ends, created_ms })
            .await
            .expect("purged");
    });

    bed.restart(|_| {});
    send(&bed, "retained");
    assert_eq!(bed.pull(TOPIC, 1), (Code::Ok, vec!["retained".to_owned()]));
}

#[test]
fn a_retry_of_a_rocketmq_4_producer_is_stored_once_while_the_bucket_is_down() {
    let remoting = format!("127.0.0.1:{}", crate::support::free_ports_and_below(1, 2)[0]);
    let mut bed = Bed::start(1, |config| {
        (config.listen.remoting, config.nodes[0].remoting) = (remoting.clone(), remoting.clone())
    });
    bed.send("orders", 0..10);
    await_eviction(bed.leader(), "orders", 10);
    widen_window(&mut bed);
    bed.set_mounted(false);

    let (mut first, mut header) = (Wire::connect(&remoting), to_queue(0, &[("UNIQ_KEY", "payment")]));
    first.send(request::SEND_MESSAGE, &header, "once");
    // The client does not read the response, so closing resets the connection.
    first.await_response();
    drop(first);
    header.born_ms += 500;
    let retried = Wire::connect(&remoting).call_with(request::SEND_MESSAGE, &header, "once".into());
    assert_eq!(stored(&retried).queue_offset, 10);
}

#[test]
fn an_evicted_message_keeps_its_priority_unless_the_bucket_fails() {
    let mut bed = Bed::start(1, |_| {});
    create(&bed, TOPIC, "PRIORITY", 2);
    send_with(&bed, TOPIC, "urgent", |of| of.priority = Some(1));
    await_evicted(&bed, TOPIC, 1);
    widen_window(&mut bed);
    send_with(&bed, TOPIC, "routine", |of| of.priority = Some(0));
    let received =
        |bed: &Bed, group, count| Vec::from_iter(bed.receive(TOPIC, group, count).iter().map(text));
    assert_eq!(received(&bed, "early", 2), ["urgent", "routine"]);

    bed.set_mounted(false);
    bed.restart(|_| {});
    assert_eq!(received(&bed, "late", 1), ["routine"]);
}

#[test]
fn a_consumer_group_can_skip_the_messages_of_a_lost_object() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let first = bed.receive(TOPIC, "billing", 32);
    for message in &first {
        assert_eq!(bed.runtime.block_on(bed.client().ack(TOPIC, "billing", message)), Code::Ok);
    }
    widen_window(&mut bed);
    let local = bed.send(TOPIC, 300..301);
    files(&bed.bucket(), "objects").iter().for_each(|object| std::fs::remove_file(object).expect("deleted"));

    let mut request = json!({ "topic": TOPIC, "group": "g", "through": sent.len() - 1 });
    let preview = admin(bed.leader(), "POST", "/v1/groups/billing/skip/preview", &request);
    request["created_ms"] = preview["created_ms"].clone();
    let skipped = admin(bed.leader(), "POST", "/v1/groups/billing/skip", &request);
    assert_eq!(skipped["skipped"], (sent.len() - first.len()).to_string());
    assert_eq!(Vec::from_iter(bed.receive(TOPIC, "billing", 1).iter().map(text)), local);
}
