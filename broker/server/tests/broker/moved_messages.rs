//! Clients and tools get the same answers before and after their messages have moved to kept files.

use std::collections::BTreeMap;

use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::{Code, MessageType, TransactionResolution};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{PullRequest, SendBackRequest, SendRequest, ViewRequest};
use ledgermq_remoting::record::Record;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::incomplete_copies::admin;
use crate::kept_files::{self, append, delete_first_segment, export};
use crate::lite::lite;
use crate::remoting::{Wire, start};
use crate::remoting_messages::{bodies, from_queue, records_of, stored, to_queue};
use crate::remoting_queries::{by_key, query};
use crate::support::client::{Receive, handle, id};
use crate::support::{Client, Cluster, Node, eventually};
use crate::transactions::{end, half};
use crate::{kafka, support};

const TOPICS: [&str; 6] = ["orders", "table", "payments", "%RETRY%readers", "%DLQ%readers", "%DLQ%workers"];

struct Bed {
    cluster: Cluster,
    runtime: Runtime,
}

impl Bed {
    fn start(nodes: usize) -> Self {
        let (cluster, _) = start(nodes, kept_files::settings);
        let bed = Self { cluster, runtime: Runtime::new().expect("a runtime") };
        let types = [("orders", 2, MessageType::Normal), ("payments", 1, MessageType::Transaction)];
        for (name, queues, message_type) in types.into_iter().chain([("rooms", 1, MessageType::Lite)]) {
            let (name, message_type) = (name.to_owned(), message_type.into());
            let request = CreateTopicRequest { name, queues, message_type, ..Default::default() };
            bed.runtime
                .block_on(async { admin(bed.node()).await.create_topic(request).await })
                .expect("created");
        }
        kafka::admin(bed.node(), "PUT", "/v1/groups/readers", &json!({}));
        let mut wire = bed.wire();
        for number in 0..6 {
            let id = format!("order-{number}");
            let header = to_queue(number % 2, &[("UNIQ_KEY", &id), ("KEYS", "a"), ("TAGS", "new")]);
            let header = SendRequest { topic: "orders".to_owned(), ..header };
            stored(&wire.call_with(request::SEND_MESSAGE, &header, id.into()));
        }
        kafka::client::Client::of(bed.node()).create("table");
        append(bed.node(), &["a=1", "b=1", "a=2"]);
        bed.runtime.block_on(async {
            let client = Client::connect(&bed.node().client_addr()).await;
            client.send(lite("room-1", "hello")).await;
            let sent =
                client.try_send(vec![half("payments", "payment")]).await.expect("sent").entries.remove(0);
            let commit = TransactionResolution::Commit;
            assert_eq!(end(&client, "payments", &sent.transaction_id, commit).await.0, Code::Ok);
            for topic in ["table", "payments"] {
                let (_, failed) =
                    client.receive(topic, "workers", Receive { batch: 2, ..Receive::default() }).await;
                for failed in &failed {
                    assert_eq!(client.forward(topic, "workers", handle(failed), id(failed)).await, Code::Ok);
                }
            }
        });
        let orders = bed.pull("orders", 0);
        assert_eq!(bed.send_back(&orders[0], 1).code, response::SUCCESS);
        assert_eq!(bed.send_back(&orders[1], -1).code, response::SUCCESS);
        eventually("the retry", || bed.pull("%RETRY%readers", 0).pop());
        bed
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[self.cluster.leader()]
    }

    fn wire(&self) -> Wire {
        Wire::connect(&self.node().config.listen.remoting)
    }

    fn pull(&self, topic: &str, offset: i64) -> Vec<Record> {
        let pull = PullRequest { topic: topic.to_owned(), suspend_ms: 0, ..from_queue(0, offset) };
        records_of(&self.wire().call(request::PULL_MESSAGE, &pull))
    }

    fn send_back(&self, failed: &Record, delay_level: i32) -> Frame {
        let (physical_offset, consumer_group) = (failed.physical_offset, "readers".to_owned());
        let back = SendBackRequest { physical_offset, consumer_group, delay_level, ..Default::default() };
        self.wire().call(request::CONSUMER_SEND_MSG_BACK, &back)
    }

    /// All pages, of one message each.
    fn find(&self, topic: &str, by: &str) -> Vec<Value> {
        let (mut found, mut from) = (Vec::new(), String::new());
        loop {
            let path =
                format!("/v1/topics/{}/messages?{by}&max=1&with_body=true{from}", topic.replace('%', "%25"));
            let page = kafka::admin(self.node(), "GET", &path, &Value::Null);
            found.extend(page["messages"].as_array().into_iter().flatten().cloned());
            let Some(next) = page["next"]["offset"].as_str() else { return found };
            from = format!("&from.group=g&from.offset={next}");
        }
    }

    /// What each way of reading returns.
    fn views(&self) -> BTreeMap<String, String> {
        let mut views = BTreeMap::new();
        let mut note = |name: String, view: &dyn std::fmt::Debug| _ = views.insert(name, format!("{view:?}"));
        for topic in TOPICS {
            let pulled = self.pull(topic, 0);
            assert!(!pulled.is_empty(), "{topic}");
            for Record { physical_offset, queue_offset, .. } in &pulled {
                let view = ViewRequest { topic: None, physical_offset: *physical_offset };
                let viewed = records_of(&self.wire().call(request::VIEW_MESSAGE_BY_ID, &view));
                assert_eq!(viewed.len(), 1, "offset {queue_offset} of {topic}");
                note(format!("{topic}: offset message id {queue_offset}"), &viewed);
                let by_record =
                    self.find(topic, &format!("record.group=g&record.physical_offset={physical_offset}"));
                note(format!("{topic}: physical offset {queue_offset}"), &by_record);
            }
            note(format!("{topic}: pull"), &pulled);
            note(format!("{topic}: query"), &query(&mut self.wire(), &by_key(topic, "a")));
            note(format!("{topic}: key"), &self.find(topic, "key=a"));
            let newest = format!("/v1/topics/{}/newest", topic.replace('%', "%25"));
            note(format!("{topic}: newest"), &kafka::admin(self.node(), "GET", &newest, &Value::Null));
        }
        for (topic, id) in [("orders", "order-3"), ("payments", "payment"), ("rooms", "hello")] {
            let found = self.find(topic, &format!("message_id={id}"));
            assert_eq!(found.len(), 1, "{id}");
            note(format!("{topic}: id"), &found);
        }
        note("Kafka".to_owned(), &["orders", "table"].map(|topic| kept_files::read(self.node(), topic)));
        views
    }

    #[track_caller]
    fn assert_views(&self, expected: &BTreeMap<String, String>) {
        for (name, view) in self.views() {
            assert_eq!(Some(&view), expected.get(&name), "{name}");
        }
    }
}

#[test]
fn no_reader_can_tell_that_its_messages_have_moved_on_any_replica() {
    let bed = Bed::start(3);
    let (leader, follower) = (bed.cluster.leader(), bed.cluster.follower());
    bed.runtime.block_on(support::transfer(&bed.cluster, follower));
    let before_on_follower = bed.views();
    bed.runtime.block_on(support::transfer(&bed.cluster, leader));
    let (before, orders) = (bed.views(), bed.pull("orders", 0));

    delete_first_segment(&bed.cluster, &bed.runtime);
    bed.assert_views(&before);
    bed.runtime.block_on(support::transfer(&bed.cluster, follower));
    bed.assert_views(&before_on_follower);

    // The first of these failures was reported before the move.
    let retry = bed.pull("%RETRY%readers", 0).remove(0);
    for failed in [&orders[1], &orders[2], &retry] {
        assert_eq!(bed.send_back(failed, -1).code, response::SUCCESS);
    }
    assert_eq!(bodies(&bed.pull("%DLQ%readers", 0)), ["order-2", "order-4", "order-0"]);
}

#[test]
fn an_export_has_moved_lite_messages_and_those_that_only_a_dead_letter_still_has() {
    let mut bed = Bed::start(1);
    bed.runtime.block_on(support::purge(&bed.cluster, 0, "table"));
    delete_first_segment(&bed.cluster, &bed.runtime);
    let node = &mut bed.cluster.nodes[0];
    node.shut_down();
    for (topic, count) in [("rooms", 1), ("table", 2), ("payments", 1), ("orders", 6)] {
        let (bodies, problems) = export(node, topic);
        assert_eq!((bodies.len(), problems), (count, Vec::new()), "{topic}: {bodies:?}");
    }
}
