//! Checks `directory-df06a8f.tar.zst`: feature level 4, with kept files whose segments are deleted.
//!
//! Nothing in it expires. Its far timers are due a year after they were written, and must then be delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Instant;

use anyhow::Result;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_kafka::*;
use ledgermq_mqtt::{Connect, Qos};
use serde_json::{Value, json};

use crate::archives::{Start, credentials, open};
use crate::http::Http;
use crate::kafka::{Client, Fetched, scram};
use crate::messages::{assert_kept, id, sha256, take};
use crate::mqtt::{Mqtt, persistent, transient};
use crate::streams::committed;
use crate::support::{Brokers, NODES, PATIENCE, eventually, list, sorted, text, utf8};

struct Archive {
    brokers: Brokers,
    manifest: Value,
    http: Http,
}

pub fn check(start: Start) -> Result<()> {
    let (brokers, manifest) = open("directory-df06a8f", start, |config| config)?;
    let http = Http::of(&brokers, &credentials(&manifest, "root"))?;
    let archive = Archive { brokers, manifest, http };
    // The archive has the whole log, so a restored node begins with the first segment.
    if !matches!(start, Start::Backup) {
        archive.check_files()?;
    }
    archive.check_administration()?;
    archive.check_messages();
    archive.check_progress();
    archive.check_kafka()?;
    archive.check_table()?;
    archive.check_mqtt()?;
    archive.check_changes();
    // Release df06a8f itself fails this: it skips the batch behind each transaction marker in a kept file.
    let ledger = rows(&read(&mut archive.kafka("root")?, "shop.ledger"));
    assert_eq!(ledger, archive.manifest["ledger"], "a Kafka consumer misses kept transactions");
    archive.brokers.passed()
}

impl Archive {
    /// Node 1 has the oldest messages only in kept files.
    fn check_files(&self) -> Result<()> {
        let log = self.brokers.bed.cluster.data_dir(NODES[0]).join("groups/1/log");
        let mut kept = fs::read_dir(log.join("kept"))?.flatten();
        assert!(kept.any(|file| file.path().extension() == Some("kept".as_ref())), "there is no kept file");
        assert!(!log.join(format!("{:020}.log", 0)).exists(), "the first segment still exists");
        Ok(())
    }

    fn check_administration(&self) -> Result<()> {
        let Self { brokers, manifest, http } = self;
        for (view, then) in manifest["views"].as_object().expect("views") {
            assert_kept(then, &http.get(view), view);
        }
        let status = brokers.admin("cluster status");
        let groups = sorted(list(&status["groups"]).iter().map(|group| text(&group["name"])));
        assert_eq!(groups, ["group-1", "group-2"]);
        assert_eq!(http.get("cluster/groups/group-3/removal")["stage"], "removed");

        brokers.run("admin audit export --to audit.jsonl");
        brokers.run("admin audit verify audit.jsonl");
        let exported = fs::read_to_string(brokers.bed.cluster.dir().join("audit.jsonl"))?;
        let count = serde_json::from_value(manifest["audit"]["events"].clone())?;
        let events = Vec::from_iter(exported.lines().take(count)).join("\n");
        assert_eq!(sha256(&events), manifest["audit"]["sha256"], "audit events are lost or changed");

        let calls: [(_, _, _, &[u16]); 5] = [
            ("shop", "POST", "topics/right/messages", &[200]),
            ("shop", "POST", "topics/left/messages", &[403]),
            ("alice", "GET", "topics/plain", &[200]),
            ("alice", "POST", "topics/right/messages", &[403]),
            ("gone", "POST", "topics/right/messages", &[401, 403]),
        ];
        for (user, method, path, expected) in calls {
            let body = if method == "POST" { "x" } else { "" };
            let (status, body) = Http::of(brokers, &credentials(manifest, user))?.call(method, path, body);
            assert!(expected.contains(&status), "{user}: {method} {path}: {status} {body}");
        }
        Ok(())
    }

    fn sent(&self, topic: &str) -> &[Value] {
        list(&self.manifest["topics"][topic])
    }

    /// Receives and acknowledges `count` messages, and any that follow them.
    fn drain(&self, topic: &str, group: &str, count: usize) -> Vec<Value> {
        let (path, began, mut found) = (format!("topics/{topic}/groups/{group}"), Instant::now(), Vec::new());
        loop {
            let response = self.http.post(&format!("{path}/receive"), r#"{"max": 32, "wait_ms": 200}"#);
            let messages = list(&response["messages"]);
            if !messages.is_empty() {
                let handles = Vec::from_iter(messages.iter().map(|message| &message["handle"]));
                self.http.post(&format!("{path}/ack"), &json!({ "handles": handles }).to_string());
                found.extend_from_slice(messages);
            } else if found.len() >= count || began.elapsed() > PATIENCE {
                return found;
            }
        }
    }

    /// Receives exactly the expected messages.
    fn receive<'a>(
        &self,
        topic: &str,
        group: &str,
        expected: impl IntoIterator<Item = &'a Value>,
    ) -> Vec<Value> {
        let expected = ids(expected);
        let found = self.drain(topic, group, expected.len());
        assert_eq!(ids(&found), expected, "{topic} has lost or duplicate messages for {group}");
        found
    }

    fn check_messages(&self) {
        let is_far_due = Some(SystemClock.now().get()) > self.manifest["far_due_ms"].as_u64();
        for topic in self.manifest["topics"].as_object().expect("topics").keys() {
            let is_due = |sent: &&Value| sent["hidden"] != true || (sent["far"] == true && is_far_due);
            let due = self.sent(topic).iter().filter(is_due);
            let get = |sent| self.brokers.admin(&format!("message get {topic} --id {}", id(sent)))[0].take();
            let found = match topic.as_str() {
                // A new subscriber of a lite topic gets only later messages.
                "tiny" => due.clone().map(get).collect(),
                "ordered" => self.receive(topic, "in-order", due.clone()),
                _ => self.receive(topic, &format!("check-{topic}"), due.clone()),
            };
            let position = |sent| found.iter().position(|found| id(found) == id(sent)).expect("no loss");
            for sent in due.clone() {
                for field in ["body", "tag", "keys", "properties"] {
                    if let Some(then) = sent.get(field) {
                        assert_kept(then, &found[position(sent)][field], &format!("{}.{field}", id(sent)));
                    }
                }
                if let Some(group) = sent.get("order") {
                    let of_group = due.clone().filter(|other| other["order"] == *group);
                    assert!(of_group.map(position).is_sorted(), "message group {group} is out of order");
                }
            }
        }
        let (timers, later) = (self.http.get("timers?topic=later").to_string(), self.sent("later").iter());
        let pending = later.clone().filter(|sent| sent["far"] == true && !is_far_due);
        assert_eq!(ids(later.filter(|sent| timers.contains(id(sent)))), ids(pending), "the pending timers");
        let by_key = self.brokers.admin("message query plain --key k0-0");
        assert_eq!(ids(list(&by_key)), ids(&self.sent("plain")[..1]), "the query by key");
    }

    fn check_progress(&self) {
        let Self { brokers, manifest, .. } = self;
        let rest = |done: &'static str| {
            self.sent("plain").iter().filter(move |sent| !list(&manifest[done]).contains(&sent["message_id"]))
        };
        self.receive("plain", "half-read", rest("acked"));
        let pullers = "pullers --broadcast one --from oldest";
        let mut pulled = take(brokers, "plain", pullers, rest("pulled").count(), "60s");
        pulled.extend(take(brokers, "plain", pullers, 1, "200ms"));
        assert_eq!(ids(&pulled), ids(rest("pulled")), "committed offsets are lost");

        let work = self.receive("work", "leased", self.sent("work"));
        let again = work.iter().filter(|message| message["attempt"] != 1);
        assert_eq!(ids(again), ids(list(&manifest["leased"])), "leases are lost");
        brokers.run("admin dlq redrive dying --yes");
        self.receive("work", "dying", list(&manifest["dying"]));

        let mut undecided = Vec::new();
        for (state, action) in [("open", "commit"), ("conflict", "publish")] {
            for half in self.sent("halves").iter().filter(|half| half.get(state).is_some()) {
                brokers.run(&format!("admin transaction {action} {} --yes", text(&half[state])));
                undecided.push(half);
            }
        }
        self.receive("halves", "check-halves", undecided);
    }

    fn kafka(&self, user: &str) -> Result<Client> {
        let password = credentials(&self.manifest, user).secret_key;
        Ok(scram(&self.brokers.node(NODES[0])?, "SCRAM-SHA-256", (user, &password)).expect(user))
    }

    fn check_kafka(&self) -> Result<()> {
        let Self { brokers, manifest, .. } = self;
        let events = read(&mut self.kafka("reports")?, "shop.events");
        assert_eq!(rows(&events), manifest["events"], "records are lost or changed");
        let headers = events.iter().map(|(_, record)| Vec::from_iter(record.headers.iter().map(|of| &of.1)));
        assert_eq!(BTreeSet::from_iter(headers), BTreeSet::from([vec![&Some(vec![0, 0xff])]]));

        let mut client = self.kafka("root")?;
        join_classic(&mut client, "billing");
        join_by_heartbeat(&mut client, "modern");
        for group in ["billing", "modern"] {
            assert_eq!(
                json!(offsets(&mut client, group)),
                manifest["offsets"][group],
                "the offsets of {group}"
            );
        }

        let bodies =
            |messages: Vec<Value>| Vec::from_iter(messages.iter().map(|of| text(&of["body"]).to_owned()));
        let ledger = sorted(list(&manifest["ledger"]).iter().map(|row| text(&row[4])));
        let received = bodies(self.drain("shop.ledger", "check-ledger", ledger.len()));
        assert_eq!(sorted(received), ledger, "a receive misses kept transactions");

        // This fails if the open transaction has timed out, an hour after it was written.
        brokers.command("admin transaction rollback kafka:open-teller --yes").output()?;
        assert_eq!(bodies(self.drain("pending", "check-pending", 2)), ["before", "after"]);
        Ok(())
    }

    fn check_table(&self) -> Result<()> {
        let mut client = self.kafka("root")?;
        let prices = read(&mut client, "prices");
        let entry =
            |(_, of): &(i32, Fetched)| (utf8(of.key.as_deref()).expect("a key"), utf8(of.value.as_deref()));
        let table = BTreeMap::from_iter(prices.iter().map(entry));
        assert_eq!(json!(table), self.manifest["table"], "keys are lost or changed");
        assert_eq!(prices.len(), table.len(), "compacted records have returned");
        for (key, value) in table {
            let path = format!("topics/prices/keys?key={key}");
            match value {
                Some(value) => assert_eq!(self.http.get(&path)["body"], value, "{key}"),
                None => assert_eq!(self.http.call("GET", &path, "").0, 404, "the deletion of {key} is lost"),
            }
        }
        let bulk = read(&mut client, "bulk");
        let starts =
            Vec::from_iter(bulk.iter().map(|(_, of)| utf8(of.value.as_deref().map(|all| &all[..8]))));
        assert_eq!(json!(starts), json!([self.manifest["bulk"]]), "the large value");
        Ok(())
    }

    fn check_mqtt(&self) -> Result<()> {
        let (node, root) = (self.brokers.node(NODES[0])?, credentials(&self.manifest, "root"));
        let sessions = [
            ("missed", persistent("away")),
            ("shared", persistent("worker")),
            ("retained", transient("watcher")),
        ];
        for (kind, session) in sessions {
            let (user, password) = (Some(root.access_key.clone()), Some(root.secret_key.clone().into()));
            let mut client = Mqtt::connect(&node, &Connect { user, password, ..session });
            if kind == "retained" {
                client.subscribe("state/#", Qos::AtMostOnce);
            }
            let deliveries = list(&self.manifest[kind]).iter().map(|_| client.delivery());
            let found = sorted(deliveries.map(|of| format!("{} {}", of.topic, of.payload.escape_ascii())));
            assert_eq!(json!(found), self.manifest[kind], "{kind} messages are lost");
        }
        Ok(())
    }

    /// The directory still changes its topics.
    fn check_changes(&self) {
        for change in ["update ordered --queues 5", "delete left --yes", "create left"] {
            self.brokers.run(&format!("admin topic {change}"));
        }
        assert_eq!(self.http.get("topics/left")["topic"]["groups"], json!(["group-1", "group-2"]));
        let sent = self.http.post("topics/ordered/messages?message_group=g0", "new");
        self.receive("ordered", "in-order", [&sent]);
    }
}

fn ids<'a>(messages: impl IntoIterator<Item = &'a Value>) -> Vec<&'a str> {
    sorted(messages.into_iter().map(id))
}

/// The committed records of all partitions.
fn read(client: &mut Client, topic: &str) -> Vec<(i32, Fetched)> {
    let partitions = client.metadata(topic, false).topics.remove(0).partitions;
    let mut records = Vec::new();
    for partition in sorted(partitions.iter().map(|partition| partition.partition_index)) {
        records.extend(committed(client, topic, partition).into_iter().map(|record| (partition, record)));
    }
    records
}

/// As the manifest lists records.
fn rows(records: &[(i32, Fetched)]) -> Value {
    let row = |(partition, of): &(i32, Fetched)| {
        json!([partition, of.offset, of.timestamp, utf8(of.key.as_deref()), utf8(of.value.as_deref())])
    };
    records.iter().map(row).collect()
}

fn join_classic(client: &mut Client, group: &str) {
    let request = JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: 60_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            metadata: b"\0\0\0\0\0\x01\0\x0bshop.events\xff\xff\xff\xff"[..].into(),
        }],
        ..Default::default()
    };
    assert_eq!(client.call(3, &request).error_code, ErrorCode::NONE, "{group}");
}

/// Returns when the member has all partitions.
fn join_by_heartbeat(client: &mut Client, group: &str) {
    let mut request = ConsumerGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: "check".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["shop.events".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    eventually("an assignment", || {
        let response = client.call(1, &request);
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
        request.member_epoch = response.member_epoch;
        (response.assignment.0?.topic_partitions.first()?.partitions.len() == 4).then_some(())
    });
}

/// By partition.
fn offsets(client: &mut Client, group: &str) -> BTreeMap<i32, i64> {
    let request = OffsetFetchRequest { group_id: group.to_owned(), topics: None, ..Default::default() };
    let topics = client.call(7, &request).topics.into_iter().filter(|topic| topic.name == "shop.events");
    topics.flat_map(|topic| topic.partitions).map(|of| (of.partition_index, of.committed_offset)).collect()
}
