//! Messages that only a bucket has. A directory is the bucket here; `operations/deployment/tiering.py` uses MinIO.

mod explanations;
mod local_first;
mod read_ahead;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ledgermq_backup::Store;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::offline::recover::Recovery;
use ledgermq_broker::process::restore;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::{ConsumerGroupName, GroupName, PhysicalOffset, QueueId};
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::consumption::SendBack;
use ledgermq_kafka::ErrorCode;
use ledgermq_proto::admin::QueryMessagesRequest;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::rocketmq::{Code, Message, MessageType, QueryOffsetPolicy, SystemProperties};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::incomplete_copies::{back_up, metric};
use crate::kafka::client::{Client as KafkaClient, batch, fetch_request};
use crate::kafka::{self, admin};
use crate::kept_files::{await_deletion, export, read};
use crate::repairs::flip_bit;
use crate::support::client::{Pull, Receive, handle, id, message, system};
use crate::support::{Client, Cluster, Node, PATIENCE, eventually, purge};

const TOPIC: &str = "ledger";

struct Bed {
    cluster: Cluster,
    runtime: Runtime,
    directory: TempDir,
}

fn settings(config: &mut BrokerConfig, bucket: &Path) {
    kafka::open_ports(config);
    config.topics.default_queues = 1;
    config.topics.retention_check_ms = 100;
    config.tiering.url = bucket.display().to_string();
    "1s".clone_into(&mut config.tiering.local_window);
    (config.tiering.check_interval_ms, config.tiering.delete_after_s) = (100, 1);
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

fn body(number: usize) -> String {
    format!("{number:05} {}", "x".repeat(1_000))
}

fn evicted_end(node: &Node, topic: &str) -> Option<u64> {
    let state = node.hosted().state().clone();
    Some(state.evicted_end(state.topic(topic)?.id, QueueId(0)))
}

fn await_eviction(node: &Node, topic: &str, end: usize) {
    eventually("the eviction", || (evicted_end(node, topic)? >= end as u64).then_some(()));
}

/// The files of all folders below a prefix that are in `subfolder`, in the order of their names.
fn files(prefix: &Path, subfolder: &str) -> Vec<PathBuf> {
    let entries = |path: PathBuf| path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let folders = entries(prefix.to_owned()).flat_map(entries);
    let mut found = Vec::from_iter(folders.flat_map(|folder| entries(folder.join(subfolder))));
    found.retain(|path| !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")));
    found.sort();
    found
}

fn await_finding(node: &Node, code: &str, words: &str) {
    eventually(code, || {
        let health = admin(node, "GET", "/v1/health", &Value::Null);
        let is_it =
            |finding: &Value| finding["code"] == code && finding["message"].to_string().contains(words);
        health["findings"].as_array()?.iter().any(is_it).then_some(())
    });
}

impl Bed {
    fn start(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(directory.path().join("mount/bucket")).expect("a directory");
        let cluster = Cluster::start_with(nodes, |config| {
            settings(config, &directory.path().join("mount/bucket"));
            adjust(config);
        });
        Self { cluster, runtime: Runtime::new().expect("a runtime"), directory }
    }

    fn bucket(&self) -> PathBuf {
        self.directory.path().join("mount/bucket")
    }

    /// Makes the bucket unreachable, or reachable again.
    fn set_mounted(&self, is_mounted: bool) {
        let [mount, away] = ["mount", "away"].map(|name| self.directory.path().join(name));
        if is_mounted {
            std::fs::remove_file(&mount).and_then(|()| std::fs::rename(away, mount)).expect("mounted");
        } else {
            // A file in its place keeps an upload from creating the directory again.
            eventually("the bucket to be away", || {
                drop(if away.exists() {
                    std::fs::remove_dir_all(&mount)
                } else {
                    std::fs::rename(&mount, &away)
                });
                std::fs::write(&mount, "").ok()
            });
        }
    }

    fn leader(&self) -> &Node {
        &self.cluster.nodes[self.cluster.leader()]
    }

    fn client(&self) -> Client {
        self.runtime.block_on(Client::connect(&self.leader().client_addr()))
    }

    /// Sends single messages whose key and id have their number, and returns the bodies.
    fn send(&self, topic: &str, numbers: std::ops::Range<usize>) -> Vec<String> {
        let numbered = |number: &usize| {
            let mut sent = message(topic, &format!("id-{number}"), &body(*number));
            sent.system_properties.as_mut().expect("properties").keys = vec![format!("key-{number}")];
            sent
        };
        let client = self.client();
        for part in Vec::from_iter(numbers.clone()).chunks(100) {
            let sent =
                self.runtime.block_on(client.try_send(part.iter().map(numbered).collect())).expect("sent");
            assert_eq!(sent.entries.len(), part.len(), "{sent:?}");
        }
        numbers.map(body).collect()
    }

    /// Sends and evicts 300 messages.
    fn with_history(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> (Self, Vec<String>) {
        let (bed, mut sent) = (Self::start(nodes, adjust), Vec::new());
        for part in [0..150, 150..300] {
            sent.extend(bed.send(TOPIC, part));
            await_eviction(bed.leader(), TOPIC, sent.len());
        }
        (bed, sent)
    }

    /// Also empties the cache.
    fn restart(&mut self, change: impl Fn(&mut BrokerConfig)) {
        for node in &mut self.cluster.nodes {
            node.shut_down();
            change(&mut node.config);
        }
        self.cluster.nodes.iter_mut().for_each(Node::start);
        self.cluster.wait_ready();
    }

    fn receive(&self, topic: &str, group: &str, count: usize) -> Vec<Message> {
        let (client, mut received) = (self.client(), Vec::new());
        while received.len() < count {
            let receive = Receive { invisible: Duration::from_secs(600), ..Receive::default() };
            let (code, messages) = self.runtime.block_on(client.receive(topic, group, receive));
            assert_eq!(code, Code::Ok, "after {} messages", received.len());
            received.extend(messages);
        }
        received
    }

    fn set_window(&mut self, window: &str) {
        self.restart(|config| window.clone_into(&mut config.tiering.local_window));
    }

    /// Makes new messages dead letters of the consumer group `billing`, and returns them.
    fn send_and_give_up(&self, numbers: std::ops::Range<usize>) -> Vec<Message> {
        let count = self.send(TOPIC, numbers).len();
        let (received, client) = (self.receive(TOPIC, "billing", count), self.client());
        for part in received.chunks(100) {
            let forwards =
                part.iter().map(|failed| client.forward(TOPIC, "billing", handle(failed), id(failed)));
            let codes = self.runtime.block_on(futures_util::future::join_all(forwards));
            assert!(codes.iter().all(|code| *code == Code::Ok), "{codes:?}");
        }
        received
    }

    fn pull(&self, topic: &str, offset: i64) -> (Code, Vec<String>) {
        let pull = Pull { offset, ..Pull::default() };
        let (code, messages, _) = self.runtime.block_on(self.client().pull(topic, "pullers", pull));
        (code, messages.iter().map(text).collect())
    }

    /// Pulls as often as it takes, because a pull ends before an object that is not in the cache.
    fn pull_to(&self, topic: &str, offsets: std::ops::Range<i64>) -> Vec<String> {
        let (mut bodies, mut next) = (Vec::new(), offsets.start);
        while next < offsets.end {
            let (code, pulled) = self.pull(topic, next);
            assert!(code == Code::Ok && !pulled.is_empty(), "{code:?} at offset {next}");
            next += pulled.len() as i64;
            bodies.extend(pulled);
        }
        bodies
    }

    /// Restores the first node from a backup.
    fn restore(&mut self, backup: &Path, change: impl Fn(&mut BrokerConfig)) {
        let node = &mut self.cluster.nodes[0];
        node.shut_down();
        std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
        change(&mut node.config);
        let from = Store::directory(backup);
        self.runtime
            .block_on(restore::restore(&node.config, &from, restore::Target::default(), false))
            .expect("restored");
        node.start();
        node.wait_ready();
    }
}

#[test]
fn evicted_messages_leave_the_disks_and_are_read_after_a_failover_and_by_a_new_replica() {
    let (mut bed, mut sent) = Bed::with_history(3, |_| {});
    KafkaClient::of(bed.leader()).append(TOPIC, 0, &batch(&["a", "b"], ledgermq_records::Codec::None));
    sent.extend(["a", "b"].map(str::to_owned));
    let (client, large) = (bed.client(), "x".repeat(1 << 20));
    for number in 0..52 {
        bed.runtime.block_on(client.send(message("bulk", &number.to_string(), &large)));
        for node in bed.cluster.nodes.iter().filter(|_| number == 34) {
            eventually("a snapshot", || node.hosted().group().status().snapshot);
        }
    }
    bed.cluster.nodes.iter().for_each(await_deletion);
    await_eviction(bed.leader(), TOPIC, sent.len());

    let former = bed.cluster.leader();
    bed.cluster.nodes[former].kill();
    let received = bed.receive(TOPIC, "billing", sent.len());
    assert_eq!(Vec::from_iter(received.iter().map(text)), sent);
    assert!(received.iter().all(|message| system(message).delivery_attempt == Some(1)));
    assert_eq!(bed.pull("bulk", 3).1[0], large);

    let node = &mut bed.cluster.nodes[former];
    std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
    node.start();
    node.wait_ready();
    let (leader, node) = (bed.leader().hosted(), &bed.cluster.nodes[former]);
    eventually("the new replica to lead", || {
        bed.runtime.block_on(leader.group().hand_over_to(node.config.node_id(), PATIENCE)).ok()
    });
    assert!(node.hosted().group().status().physical_start.get() >= 32 << 20, "it has copied the evicted log");
    assert_eq!(read(node, TOPIC), sent);
}

#[test]
fn evicted_messages_are_found_by_time_id_key_and_content() {
    let bed = Bed::start(1, |_| {});
    let mut sent = bed.send(TOPIC, 0..150);
    let first_ms = SystemClock.now().get();
    let between_ms = eventually("the next millisecond", || {
        Some(SystemClock.now().get()).filter(|now| *now > first_ms + 1)
    });
    sent.extend(bed.send(TOPIC, 150..300));
    await_eviction(bed.leader(), TOPIC, 300);
    let mut bed = bed;
    // Each question finds the cache empty.
    let mut ask = |method: &str, path: &str, request: Value| {
        bed.restart(|_| {});
        admin(bed.leader(), method, &format!("/v1/{path}"), &request)
    };
    for query in ["key=key-77", "message_id=id-77"] {
        let found = ask("GET", &format!("topics/{TOPIC}/messages?{query}"), Value::Null);
        assert_eq!(found["messages"].as_array().map(Vec::len), Some(1), "{found}");
        assert_eq!(found["messages"][0]["message_id"], "id-77");
    }
    assert_eq!(ask("GET", &format!("topics/{TOPIC}/keys/key-201"), Value::Null)["body"], body(201));
    let counted = ask("GET", &format!("topics/{TOPIC}/count?from_ms={between_ms}"), Value::Null);
    assert_eq!(counted["messages"].to_string().trim_matches('"'), "150");
    let why =
        ask("GET", &format!("topics/{TOPIC}/messages/id-5/explanation?consumer_group=none"), Value::Null);
    assert!(why.to_string().contains("group_unknown"), "{why}");
    let shown = ask("GET", &format!("topics/{TOPIC}/tiering"), Value::Null);
    assert_eq!(shown["parts"][0]["topic_evicted_messages"].to_string().trim_matches('"'), "300", "{shown}");

    bed.restart(|_| {});
    let (mut search, mut matches) = (json!({ "text": "00123 " }), Vec::new());
    while search["after"] != "" {
        let page = admin(bed.leader(), "POST", &format!("/v1/topics/{TOPIC}/search"), &search);
        assert_eq!(page["unread_reason"].as_str().unwrap_or_default(), "");
        matches.extend(page["messages"].as_array().into_iter().flatten().map(|of| of["message_id"].clone()));
        search["after"] = page["next"].as_str().unwrap_or_default().into();
    }
    assert_eq!(matches, ["id-123"]);

    let at = prost_types::Timestamp {
        seconds: (between_ms / 1_000) as i64,
        nanos: (between_ms % 1_000) as i32 * 1_000_000,
    };
    let found =
        bed.runtime.block_on(bed.client().query_offset(TOPIC, QueryOffsetPolicy::Timestamp, Some(at)));
    assert_eq!(found, (Code::Ok, 150));
    bed.restart(|_| {});
    assert_eq!(KafkaClient::of(bed.leader()).offset(TOPIC, 0, 1).offset, 0);
    assert_eq!(bed.pull_to(TOPIC, 290..300), sent[290..]);
}

#[test]
fn evicted_messages_become_dead_letters_and_evicted_dead_letters_are_redriven() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let given_up = bed.receive(TOPIC, "billing", 32).remove(3);
    let found = admin(bed.leader(), "GET", &format!("/v1/topics/{TOPIC}/messages?key=key-200"), &Value::Null);
    let origin =
        found["messages"][0]["physical_offset"].to_string().trim_matches('"').parse().expect("an offset");
    bed.restart(|_| {});
    let forwarded =
        bed.runtime.block_on(bed.client().forward(TOPIC, "billing", handle(&given_up), id(&given_up)));
    assert_eq!(forwarded, Code::Ok);
    let (group, consumer_group) =
        (GroupName::parse("g").expect("a name"), ConsumerGroupName::parse("billing").expect("a name"));
    let failed =
        SendBack { consumer_group, physical: PhysicalOffset(origin), delay_level: -1, retries_max: None };
    let send_back = async |edge: &ledgermq_edge::Edge| {
        edge.consumer().send_back(&group, &CallContext::internal(PATIENCE), failed).await
    };
    bed.leader().at_edge(send_back).expect("sent back");
    await_eviction(bed.leader(), "%DLQ%billing", 2);
    bed.runtime.block_on(purge(&bed.cluster, 0, TOPIC));

    bed.restart(|_| {});
    assert_eq!(bed.pull_to("%DLQ%billing", 0..2), [sent[3].clone(), sent[200].clone()]);
    bed.restart(|_| {});
    let letters = json!({ "group": "g", "offsets": [0] });
    admin(bed.leader(), "POST", "/v1/groups/billing/dead-letters/redrive", &letters);
    bed.restart(|_| {});
    assert_eq!(text(&bed.receive(TOPIC, "billing", 1)[0]), sent[3]);
}

#[test]
fn an_unreachable_bucket_is_a_retriable_error_and_affects_nothing_local() {
    let (mut bed, mut sent) = Bed::with_history(1, |_| {});
    bed.set_mounted(false);
    bed.restart(|_| {});
    let (client, local) = (bed.client(), bed.send("local", 0..5));
    sent.extend(bed.send(TOPIC, 300..305));
    assert_eq!(bed.pull("local", 0), (Code::Ok, local));
    assert_eq!(bed.pull(TOPIC, 300), (Code::Ok, sent[300..].to_vec()));
    assert_eq!(bed.pull(TOPIC, 0), (Code::InternalServerError, Vec::new()));
    assert_eq!(
        bed.runtime.block_on(client.receive(TOPIC, "billing", Receive::default())),
        (Code::InternalServerError, Vec::new())
    );
    let fetched = KafkaClient::of(bed.leader()).fetch(&fetch_request(TOPIC, &[(0, 7)], 20_000)).remove(0);
    assert_eq!(fetched.error_code, ErrorCode::KAFKA_STORAGE_ERROR);
    await_finding(bed.leader(), "evicted_unreadable", "mount/bucket");
    await_finding(bed.leader(), "tiering_failing", "mount/bucket");
    assert!(metric(bed.leader(), "ledgermq_tiering_failed_downloads_total") > 0);
    admin(bed.leader(), "GET", "/v1/groups/billing/lag", &Value::Null);
    assert_eq!(evicted_end(bed.leader(), TOPIC), Some(300));

    bed.set_mounted(true);
    await_eviction(bed.leader(), TOPIC, 305);
    eventually("a read", || (bed.pull(TOPIC, 0).0 == Code::Ok).then_some(()));
    bed.restart(|_| {});
    let received = bed.receive(TOPIC, "billing", sent.len());
    assert_eq!(Vec::from_iter(received.iter().map(text)), sent);
    assert!(received.iter().all(|message| system(message).delivery_attempt == Some(1)));
}

#[test]
fn nothing_is_evicted_to_an_empty_mount_point_or_to_another_directory_in_its_place() {
    let (bed, mut sent) = Bed::with_history(1, |_| {});
    let (bucket, away) = (bed.bucket(), bed.directory.path().join("away"));
    std::fs::rename(&bucket, &away).expect("unmounted");
    await_finding(bed.leader(), "tiering_failing", "mount the shared file system");
    std::fs::create_dir_all(&bucket).expect("a directory on the node's own disk");
    sent.extend(bed.send(TOPIC, 300..310));
    let sent_at = std::time::Instant::now();
    // Both the eviction and the periodic check report it, also once the messages are outside the window.
    eventually("the refusal", || {
        let failures = bed.leader().hosted().tiering_status().failures;
        let refusals = failures.iter().filter(|failure| failure.contains("README is missing")).count();
        (refusals == 2 && sent_at.elapsed() > Duration::from_secs(1)).then_some(())
    });
    assert_eq!((evicted_end(bed.leader(), TOPIC), files(&bucket, "objects")), (Some(300), Vec::new()));

    eventually("the mount", || {
        drop(std::fs::remove_dir_all(&bucket));
        std::fs::rename(&away, &bucket).ok()
    });
    await_eviction(bed.leader(), TOPIC, 310);
    assert_eq!(read(bed.leader(), TOPIC), sent);
}

#[test]
fn an_altered_or_missing_object_is_an_error_that_names_its_messages() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let object = files(&bed.bucket(), "objects").remove(0);
    let intact = std::fs::read(&object).expect("an object");
    let error_of = |bed: &Bed| {
        let request = QueryMessagesRequest {
            topic: TOPIC.to_owned(),
            by: Some(By::Place(ledgermq_proto::admin::Place { group: "g".to_owned(), ..Default::default() })),
            ..Default::default()
        };
        let query =
            async { crate::incomplete_copies::admin(bed.leader()).await.query_messages(request).await };
        bed.runtime.block_on(query).expect_err("a wrong message or none").message().to_owned()
    };
    flip_bit(&object, 200);
    bed.restart(|_| {});
    let error = error_of(&bed);
    assert!(
        error.contains("offsets 0 to ") && error.contains("of topic ledger") && error.contains("is damaged"),
        "{error}"
    );
    assert_eq!(bed.pull(TOPIC, 0), (Code::InternalServerError, Vec::new()));

    std::fs::remove_file(&object).expect("deleted");
    bed.restart(|_| {});
    let error = error_of(&bed);
    assert!(error.contains("offsets 0 to ") && error.contains("it is missing"), "{error}");
    await_finding(bed.leader(), "tiering_failing", "are missing or have a wrong size");
    assert_eq!(bed.pull(TOPIC, 299), (Code::Ok, sent[299..].to_vec()));
    bed.restart(|config| config.tiering.local_window.clear());
    eventually("both the upkeep and the return to report it", || {
        (bed.leader().hosted().tiering_status().failures.len() == 2).then_some(())
    });
    assert_eq!(bed.leader().hosted().tiering_status().returning_bytes, 0);

    std::fs::write(&object, intact).expect("put back");
    eventually("a read", || (bed.pull(TOPIC, 0).0 == Code::Ok).then_some(()));
}

#[test]
fn objects_are_deleted_after_their_messages_unless_another_history_claims_them() {
    let (bed, _) = Bed::with_history(1, |_| {});
    let kept = bed.send("other", 0..5);
    await_eviction(bed.leader(), "other", 5);
    let before = files(&bed.bucket(), "objects");
    let claim = eventually("the leader's claim", || files(&bed.bucket(), "claims").pop())
        .with_file_name("copy-elsewhere");
    std::fs::write(&claim, "").expect("a claim");
    bed.runtime.block_on(purge(&bed.cluster, 0, TOPIC));
    await_finding(bed.leader(), "tiering_failing", "delete claims/copy-elsewhere");
    assert_eq!(files(&bed.bucket(), "objects"), before);

    std::fs::remove_file(claim).expect("released");
    eventually("the deletion", || (files(&bed.bucket(), "objects").len() == 1).then_some(()));
    assert_eq!(bed.pull_to("other", 0..5), kept);
}

#[test]
fn no_object_is_deleted_between_the_claims_of_a_clone_that_checks_less_often() {
    let (bed, _) = Bed::with_history(1, |_| {});
    let claim = eventually("the leader's claim", || files(&bed.bucket(), "claims").pop());
    let written = std::time::Instant::now();
    std::fs::write(claim.with_file_name("leader-1-1-1500"), "").expect("a claim");
    bed.runtime.block_on(purge(&bed.cluster, 0, TOPIC));
    eventually("the deletion", || files(&bed.bucket(), "objects").is_empty().then_some(()));
    assert!(written.elapsed() >= 3 * Duration::from_millis(1_500));
}

#[test]
fn a_restore_fails_if_an_object_is_missing_and_accepts_a_replica_of_the_bucket() {
    let (mut bed, sent) = Bed::with_history(1, |config| config.tiering.partial_backups = true);
    let (backup, replica) = (bed.directory.path().join("backup"), bed.directory.path().join("replica"));
    bed.runtime.block_on(back_up(bed.leader(), &["g"], &backup, |_| {})).expect("a backup");
    bed.cluster.nodes[0].shut_down();
    let (object, aside) = (files(&bed.bucket(), "objects").remove(0), bed.directory.path().join("aside"));
    std::fs::rename(&object, &aside).expect("moved");

    let (mut config, from) = (bed.cluster.nodes[0].config.clone(), Store::directory(&backup));
    config.storage.data_dir = bed.directory.path().join("restored");
    let attempt = |allows| bed.runtime.block_on(restore::restore(&config, &from, Default::default(), allows));
    let name = object.file_name().expect("a name").display().to_string();
    let error = attempt(false).expect_err("an incomplete restore").to_string();
    assert!(error.contains(&format!("{name} is missing")) && error.contains("--allow-incomplete"), "{error}");
    let allowed = attempt(true).expect("continued").remove(0);
    assert!(allowed.lacking_objects.is_some_and(|why| why.contains(&name)));

    std::fs::rename(aside, object).and_then(|()| std::fs::rename(bed.bucket(), &replica)).expect("moved");
    bed.cluster.nodes[0].start();
    bed.restore(&backup, |config| config.tiering.url = replica.display().to_string());
    assert_eq!(read(bed.leader(), TOPIC), sent);
}

#[test]
fn a_trial_only_reads_its_source_and_a_restored_cluster_copies_the_objects() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let (backup, next) = (bed.directory.path().join("backup"), bed.directory.path().join("next"));
    let refused = bed
        .runtime
        .block_on(back_up(bed.leader(), &["g"], &backup, |_| {}))
        .expect_err("an incomplete backup");
    assert!(refused.message().contains("tiering.partial_backups"), "{refused}");
    bed.restart(|config| config.tiering.partial_backups = true);
    bed.runtime.block_on(back_up(bed.leader(), &["g"], &backup, |_| {})).expect("a backup");

    bed.restore(&backup, |_| {});
    let source = [files(&bed.bucket(), "objects"), files(&bed.bucket(), "claims")];
    assert_eq!(read(bed.leader(), TOPIC), sent);
    await_finding(bed.leader(), "tiering_depends_on_source", "mount/bucket");
    bed.runtime.block_on(purge(&bed.cluster, 0, TOPIC));
    await_finding(bed.leader(), "tiering_failing", "so it is only read");

    let nested = bed.bucket().join("restored");
    bed.restore(&backup, |config| config.tiering.url = nested.display().to_string());
    await_finding(bed.leader(), "tiering_failing", "set it to a separate prefix");

    std::fs::create_dir(&next).expect("a directory");
    bed.restore(&backup, |config| config.tiering.url = next.display().to_string());
    eventually("the copies", || {
        let status = bed.leader().hosted().tiering_status();
        (status.objects > 0 && status.sources.is_empty()).then_some(())
    });
    assert_eq!([files(&bed.bucket(), "objects"), files(&bed.bucket(), "claims")], source);
    std::fs::remove_dir_all(bed.bucket()).expect("deleted");
    bed.restart(|_| {});
    assert_eq!(read(bed.leader(), TOPIC), sent);
}

#[test]
fn a_recovered_group_copies_the_objects_to_a_folder_of_its_own() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let (node, former) =
        (&mut bed.cluster.nodes[0], files(&bed.directory.path().join("mount/bucket"), "objects"));
    node.shut_down();
    let recovery = eventually("the log to be closed", || {
        bed.runtime.block_on(Recovery::plan_with_members(&node.config, &[], &[1])).ok()
    });
    bed.runtime.block_on(recovery.run()).expect("recovered");
    drop(recovery);
    node.start();
    node.wait_ready();
    eventually("the copies", || {
        let status = node.hosted().tiering_status();
        (status.objects > 0 && status.sources.is_empty()).then_some(())
    });
    for object in former {
        std::fs::remove_file(object).expect("the former history keeps its objects");
    }
    assert_eq!(read(node, TOPIC), sent);
}

#[test]
fn the_log_names_the_location_and_one_node_without_the_settings_changes_nothing() {
    let (mut bed, mut sent) = Bed::with_history(3, |_| {});
    let at = bed.cluster.follower();
    let node = &mut bed.cluster.nodes[at];
    node.shut_down();
    node.config.tiering = Default::default();
    node.start();
    node.wait_ready();
    let (leader, node) = (bed.leader().hosted(), &bed.cluster.nodes[at]);
    eventually("that node to lead", || {
        bed.runtime.block_on(leader.group().hand_over_to(node.config.node_id(), PATIENCE)).ok()
    });
    drop(leader);
    sent.extend(bed.send(TOPIC, 300..310));
    await_eviction(node, TOPIC, 310);

    let elsewhere = bed.directory.path().join("elsewhere");
    bed.restart(|config| settings(config, &elsewhere));
    sent.extend(bed.send(TOPIC, 310..320));
    await_eviction(bed.leader(), TOPIC, 320);
    assert_eq!(read(bed.leader(), TOPIC), sent);
    assert!(!elsewhere.exists());
    await_finding(bed.leader(), "tiering_failing", "new objects still go to");
}

#[test]
fn switching_tiering_off_brings_the_messages_back_if_they_fit() {
    let (mut bed, sent) = Bed::with_history(1, |_| {});
    let (client, large) = (bed.client(), "x".repeat(1 << 20));
    for number in 0..52 {
        bed.runtime.block_on(client.send(message("bulk", &number.to_string(), &large)));
        if number == 34 {
            eventually("a snapshot", || bed.leader().hosted().group().status().snapshot);
        }
    }
    await_deletion(bed.leader());
    let node = &mut bed.cluster.nodes[0];
    node.shut_down();
    let problems = export(node, TOPIC).1;
    assert!(problems.concat().contains("300 messages of topic ledger were evicted"), "{problems:?}");
    node.start();

    let free_min_bytes = node.config.storage.disk_free_min_bytes;
    node.shut_down();
    node.config.tiering.local_window.clear();
    node.config.storage.disk_free_min_bytes = 1 << 40;
    node.start();
    eventually("the refusal", || {
        node.hosted().tiering_status().failures.concat().contains("MiB of free space").then_some(())
    });
    assert_eq!(node.hosted().tiering_status().returning_bytes, 0);

    bed.restart(|config| config.storage.disk_free_min_bytes = free_min_bytes);
    eventually("the return", || {
        let status = bed.leader().hosted().tiering_status();
        (status.evicted_bytes + status.returning_bytes == 0).then_some(())
    });
    await_finding(bed.leader(), "tiering_returning", "a new replica would download");
    let backup = bed.directory.path().join("backup");
    let refused = bed
        .runtime
        .block_on(back_up(bed.leader(), &["g"], &backup, |_| {}))
        .expect_err("it needs the bucket");
    assert!(refused.message().contains("before tiering was switched off"), "{refused}");
    std::fs::remove_dir_all(bed.bucket()).expect("deleted");
    bed.restart(|_| {});
    assert_eq!(read(bed.leader(), TOPIC), sent);
    assert_eq!(bed.pull("bulk", 0).1[0], large);
    bed.cluster.nodes[0].shut_down();
    assert_eq!(export(&bed.cluster.nodes[0], TOPIC), (sent, Vec::new()));
}
