//! Messages that have outlived their segments: reads, dead letters, repair, backups, recovery and exports.

use std::path::PathBuf;

use ledgermq_backup::Store;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::offline::recover::Recovery;
use ledgermq_broker::offline::{self, Source};
use ledgermq_broker::process::restore;
use ledgermq_common::{ConsumerGroupName, GroupName, LogIndex, QueueId, QueueOffset};
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::consumption::SendBack;
use ledgermq_proto::admin::{CreateTopicRequest, DeleteTopicRequest};
use ledgermq_proto::rocketmq::{Code, Message, MessageType};
use ledgermq_records::{BatchBuilder, Codec};
use ledgermq_state::command::{ExpiryCause, Relocated};
use ledgermq_state::{Answer, Command, ExpireMessages, RelocateQueue, Seal, SealQueues, TopicId};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::delayed::delayed_by;
use crate::incomplete_copies::{admin, back_up, log_of, metric};
use crate::kafka;
use crate::repairs::flip_bit;
use crate::support::client::{Pull, Receive, handle, id, message, system};
use crate::support::{Client, Cluster, Node, PATIENCE, eventually};

pub(crate) const TABLE: [&str; 3] = ["single", "b=1", "a=2"];

pub(crate) fn settings(config: &mut BrokerConfig) {
    kafka::open_ports(config);
    config.topics.default_queues = 1;
    config.topics.retention_check_ms = 100;
    config.storage.scrub_interval_s = 1;
}

pub(crate) fn configure(node: &Node, topic: &str, settings: Value) {
    kafka::admin(node, "PATCH", &format!("/v1/topics/{topic}/config"), &json!({ "settings": settings }));
}

/// Each value begins with its key, up to the `=`.
pub(crate) fn append<V: AsRef<str>>(node: &Node, values: &[V]) {
    let mut builder = BatchBuilder::with_capacity(0);
    for (value, delta) in values.iter().map(AsRef::as_ref).zip(0..) {
        builder.push(
            delta,
            1,
            value.split('=').next().map(str::as_bytes),
            Some(value.as_bytes()),
            std::iter::empty(),
        );
    }
    kafka::client::Client::of(node).append("table", 0, &builder.finish(Codec::None).0);
}

pub(crate) fn read(node: &Node, topic: &str) -> Vec<String> {
    let records = kafka::client::Client::of(node).read(topic, 0, 0);
    kafka::client::values(&records).into_iter().map(str::to_owned).collect()
}

/// Leaves the topic `table` with [`TABLE`] in a kept file.
pub(crate) fn compact_a_table(node: &Node, runtime: &Runtime) {
    runtime.block_on(async {
        Client::connect(&node.client_addr()).await.send(message("table", "first", "single")).await
    });
    append(node, &["a=1", "b=1", "a=2"]);
    configure(node, "table", json!({ "cleanup.policy": "compact", "max.compaction.lag.ms": "1" }));
    eventually("compaction", || (read(node, "table") == TABLE).then_some(()));
}

/// Fills a segment and a half with a topic, and deletes that topic.
pub(crate) fn fill_with_garbage(cluster: &Cluster, runtime: &Runtime) {
    fill_with_bulk(cluster, runtime);
    delete_bulk(&cluster.nodes[cluster.leader()], runtime);
}

fn fill_with_bulk(cluster: &Cluster, runtime: &Runtime) {
    runtime.block_on(async {
        let node = &cluster.nodes[cluster.leader()];
        let (client, large) = (Client::connect(&node.client_addr()).await, "x".repeat(1 << 20));
        for number in 0..52 {
            client.send(message("bulk", &number.to_string(), &large)).await;
            // The log is cut at this snapshot, however slow the machine is.
            for node in cluster.nodes.iter().filter(|_| number == 34) {
                eventually("a snapshot", || node.hosted().group().status().snapshot);
            }
        }
    });
}

fn delete_bulk(node: &Node, runtime: &Runtime) {
    runtime.block_on(async {
        admin(node)
            .await
            .delete_topic(DeleteTopicRequest { name: "bulk".to_owned() })
            .await
            .expect("deleted");
    });
}

pub(crate) fn delete_first_segment(cluster: &Cluster, runtime: &Runtime) {
    fill_with_garbage(cluster, runtime);
    cluster.nodes.iter().for_each(await_deletion);
}

pub(crate) fn await_deletion(node: &Node) {
    let start = || node.hosted().group().status().physical_start.get();
    eventually("the first segment to be deleted", || (start() >= 32 << 20).then_some(()));
}

fn kept_files(node: &Node) -> Vec<PathBuf> {
    let files = node.hosted().state().kept_files();
    files.files().map(|file| log_of(node).join(format!("kept/{:016x}.kept", file.id))).collect()
}

/// The bodies, and the problems.
pub(crate) fn export(node: &Node, topic: &str) -> (Vec<String>, Vec<String>) {
    let source = eventually("the log to be closed", || Source::of_node(&node.config, &[]).ok());
    let (filter, mut bodies) =
        (offline::messages::Filter { topics: vec![topic.to_owned()], ..Default::default() }, Vec::new());
    let summary = offline::messages::export(&source.logs[0], &filter, |exported| {
        bodies.push(String::from_utf8_lossy(&exported.message.body).into_owned());
        Ok(())
    });
    (bodies, summary.expect("an export").problems)
}

#[test]
fn a_replica_with_a_damaged_kept_file_gets_a_sound_one_from_its_group() {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(3, settings));
    compact_a_table(&cluster.nodes[0], &runtime);
    delete_first_segment(&cluster, &runtime);
    let node = &cluster.nodes[cluster.leader()];
    flip_bit(&kept_files(node)[0], 30);

    eventually("the log to be set aside", || log_of(node).with_extension("damaged").is_dir().then_some(()));
    node.wait_ready();
    let leader = cluster.nodes[cluster.leader()].hosted();
    runtime
        .block_on(leader.group().hand_over_to(node.config.node_id(), PATIENCE))
        .expect("the repaired replica leads");
    assert_eq!(read(node, "table"), TABLE, "messages are lost");
    assert_eq!(kafka::admin(node, "GET", "/v1/topics/table/keys/b", &Value::Null)["body"], "b=1");
    append(node, &["b=2"]);
    eventually("compaction", || (read(node, "table") == ["single", "a=2", "b=2"]).then_some(()));
}

#[test]
fn a_follower_whose_kept_files_are_deleted_is_repaired_without_a_read_or_a_scrub() {
    let cluster = Cluster::start_with(3, |config| {
        settings(config);
        config.storage.scrub_interval_s = 0;
    });
    compact_a_table(&cluster.nodes[0], &Runtime::new().expect("a runtime"));
    let node = &cluster.nodes[cluster.follower()];
    eventually("the follower to compact", || {
        (node.hosted().state().pending_seals() == 0 && !kept_files(node).is_empty()).then_some(())
    });
    std::fs::rename(log_of(node).join("kept"), log_of(node).with_extension("moved")).expect("moved");

    eventually("the log to be set aside", || log_of(node).with_extension("damaged").is_dir().then_some(()));
    node.wait_ready();
    eventually("the kept files", || kept_files(node).first().filter(|path| path.exists()).map(drop));
}

#[test]
fn backups_exports_and_recovery_have_the_kept_messages_or_report_their_damage() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    compact_a_table(&cluster.nodes[0], &runtime);
    delete_first_segment(&cluster, &runtime);
    let (node, backups) = (&mut cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    let [online, stopped, damaged] = ["online", "stopped", "damaged"].map(|name| backups.path().join(name));
    runtime.block_on(back_up(node, &["g"], &online, |_| {})).expect("a backup");
    append(node, &["b=2"]);
    let expected = ["single", "a=2", "b=2"];
    eventually("compaction", || (read(node, "table") == expected).then_some(()));
    runtime.block_on(back_up(node, &["g"], &online, |_| {})).expect("an incremental backup");
    let file = kept_files(node).remove(0);
    node.shut_down();

    assert_eq!(export(node, "table"), (expected.map(str::to_owned).to_vec(), Vec::new()));
    let back_up_stopped =
        |to| offline::backup::write(&Source::of_node(&node.config, &[]).expect("a log"), to);
    assert_eq!(back_up_stopped(&stopped).expect("a backup").problems, [""; 0]);
    assert!(runtime.block_on(Recovery::plan(&node.config, &[])).is_ok());
    flip_bit(&file, 30);
    let errors = [
        export(node, "table").1.concat(),
        back_up_stopped(&damaged).expect_err("a damaged backup").to_string(),
        runtime.block_on(Recovery::plan(&node.config, &[])).err().expect("a damaged survivor").to_string(),
    ];
    assert!(errors.iter().all(|error| error.contains(".kept is damaged: page 0")), "{errors:?}");

    for backup in [&online, &stopped] {
        std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
        runtime
            .block_on(restore::restore(
                &node.config,
                &Store::directory(backup),
                restore::Target::default(),
                false,
            ))
            .expect("restored");
        node.start();
        node.wait_ready();
        eventually("the restored table", || (read(node, "table") == expected).then_some(()));
        node.shut_down();
    }
}

#[test]
fn offline_commands_find_the_kept_files_of_a_restored_log_and_report_missing_ones() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let (node, backups) = (&mut cluster.nodes[0], tempfile::tempdir().expect("a directory"));
    let (topic, bodies) = send_reminders(node, &runtime);
    // The seal follows the base snapshot, which therefore does not know of it.
    fill_with_garbage(&cluster, &runtime);
    let node = &mut cluster.nodes[0];
    let seals = vec![((topic, QueueId(0)), Seal { end: 5, ..Seal::default() })];
    propose(node, &runtime, Command::SealQueues(SealQueues { seals }));
    await_deletion(node);
    let [online, stopped] = ["online", "stopped"].map(|name| backups.path().join(name));
    runtime.block_on(back_up(node, &["g"], &online, |_| {})).expect("a backup");
    node.shut_down();

    std::fs::remove_dir_all(log_of(node).join("kept")).expect("an incomplete copy");
    let exported = export(node, "later").1.concat();
    let written = offline::backup::write(&Source::of_node(&node.config, &[]).expect("a log"), &stopped);
    let recovery = runtime.block_on(Recovery::plan(&node.config, &[])).err().expect("messages are lost");
    let problems = [exported, written.expect("the rest").problems.concat(), recovery.to_string()];
    assert!(problems.iter().all(|problem| problem.contains("lack offsets 0..5")), "{problems:?}");

    std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
    runtime
        .block_on(restore::restore(
            &node.config,
            &Store::directory(&online),
            restore::Target::default(),
            false,
        ))
        .expect("restored");
    assert_eq!(export(node, "later"), (bodies, Vec::new()));
    assert!(runtime.block_on(Recovery::plan(&node.config, &[])).is_ok());
}

#[test]
fn dead_letters_of_kept_messages_outlast_their_topic() {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let node = &cluster.nodes[0];
    compact_a_table(node, &runtime);
    let client = runtime.block_on(Client::connect(&node.client_addr()));
    let (_, messages) =
        runtime.block_on(client.receive("table", "workers", Receive { batch: 2, ..Receive::default() }));
    for given_up in &messages {
        assert_eq!(
            runtime.block_on(client.forward("table", "workers", handle(given_up), id(given_up))),
            Code::Ok
        );
    }
    let state = node.hosted().state().clone();
    let last =
        state.locate(state.topic("table").expect("a topic").id, QueueId(0), QueueOffset(3)).expect("stored");
    let consumer_group = ConsumerGroupName::parse("workers").expect("a name");
    let failed = SendBack { consumer_group, physical: last.address(), delay_level: -1, retries_max: None };
    let group = GroupName::parse("g").expect("a name");
    node.at_edge(async |edge| {
        edge.consumer().send_back(&group, &CallContext::internal(PATIENCE), failed).await
    })
    .expect("sent back");

    let delete = DeleteTopicRequest { name: "table".to_owned() };
    runtime.block_on(async { admin(node).await.delete_topic(delete).await }).expect("deleted");
    eventually("only the manifest to be left", || {
        (log_of(node).join("kept").read_dir().ok()?.count() == 1).then_some(())
    });
    let (_, letters, _) = runtime.block_on(client.pull("%DLQ%workers", "auditors", Pull::default()));
    assert_eq!(Vec::from_iter(letters.iter().map(|letter| String::from_utf8_lossy(&letter.body))), TABLE);
    assert_eq!(id(&letters[1]), id(&messages[1]));
}

/// Sends delayed messages, which have no queue offset when they are stored, all with one id. Returns their bodies.
fn send_reminders(node: &Node, runtime: &Runtime) -> (TopicId, Vec<String>) {
    let bodies = Vec::from_iter((0..5).map(|number| format!("reminder {number}")));
    runtime.block_on(async {
        let message_type = MessageType::Delay as i32;
        let create =
            CreateTopicRequest { name: "later".to_owned(), queues: 1, message_type, ..Default::default() };
        admin(node).await.create_topic(create).await.expect("created");
        let messages = bodies
            .iter()
            .map(|body| Message { body: body.clone().into(), ..delayed_by("later", "same", 3_000) });
        Client::connect(&node.client_addr()).await.try_send(messages.collect()).await.expect("sent");
    });
    let topic = node.hosted().state().topic("later").expect("a topic").id;
    eventually("the timers", || node.hosted().state().locate(topic, QueueId(0), QueueOffset(4)));
    (topic, bodies)
}

pub(crate) fn propose(node: &Node, runtime: &Runtime, command: Command) -> Answer {
    let hosted = node.hosted();
    runtime.block_on(hosted.propose(command.encode(hosted.state().now()))).expect("committed")
}

/// As a leader does at feature level 3.
fn relocate_reminders(node: &Node, runtime: &Runtime, topic: TopicId) {
    let commands = node
        .hosted()
        .group()
        .scan(LogIndex(0))
        .map(|entry| Command::decode(&entry.expect("an entry").payload));
    let sent = commands.flat_map(|command| match command {
        Ok((_, Command::AppendDelayed(delayed))) => delayed.messages,
        _ => Vec::new(),
    });
    let items = (0..).zip(sent).map(|(offset, (stored_at, message))| Relocated::Single {
        offset,
        stored_at,
        message,
    });
    let command = RelocateQueue {
        topic,
        queue: QueueId(0),
        lane: 0,
        cursor: 0,
        pass_end: Some(0),
        to: 5,
        is_filtered: false,
        has_tombstones: false,
        items: items.collect(),
    };
    assert_eq!(propose(node, runtime, Command::RelocateQueue(command)), Answer::Relocated(true));
}

#[test]
fn an_export_has_a_message_once_whether_or_not_its_earlier_copies_still_exist() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let node = &mut cluster.nodes[0];
    let (topic, bodies) = send_reminders(node, &runtime);
    relocate_reminders(node, &runtime, topic);
    let seals = vec![((topic, QueueId(0)), Seal { end: 5, ..Seal::default() })];
    propose(node, &runtime, Command::SealQueues(SealQueues { seals }));
    eventually("a kept file", || kept_files(node).pop());
    node.shut_down();
    assert_eq!(export(node, "later"), (bodies.clone(), Vec::new()));

    cluster = cluster.started();
    delete_first_segment(&cluster, &runtime);
    cluster.nodes[0].shut_down();
    assert_eq!(export(&cluster.nodes[0], "later"), (bodies, Vec::new()));
}

/// The state no longer knows whether they were aborted.
#[test]
fn an_export_omits_the_expired_messages_of_a_kept_file() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let node = &cluster.nodes[0];
    let (topic, bodies) = send_reminders(node, &runtime);
    let seals = vec![((topic, QueueId(0)), Seal { end: 5, ..Seal::default() })];
    propose(node, &runtime, Command::SealQueues(SealQueues { seals }));
    eventually("a kept file", || kept_files(node).pop());
    let state = node.hosted().state().clone();
    let first = ExpireMessages {
        topic,
        stored_before: state.now(),
        cause: ExpiryCause::Size,
        retention: state.topic_retention(topic, 0),
        queues: vec![(QueueId(0), 1)],
    };
    propose(node, &runtime, Command::ExpireMessages(first));
    delete_first_segment(&cluster, &runtime);
    cluster.nodes[0].shut_down();
    assert_eq!(export(&cluster.nodes[0], "later"), (bodies[1..].to_vec(), Vec::new()));
}

#[test]
fn an_export_has_all_relocated_messages_that_share_an_id() {
    let (runtime, mut cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let (topic, bodies) = send_reminders(&cluster.nodes[0], &runtime);
    fill_with_bulk(&cluster, &runtime);
    let node = &mut cluster.nodes[0];
    relocate_reminders(node, &runtime, topic);
    delete_bulk(node, &runtime);
    await_deletion(node);
    node.shut_down();
    assert_eq!(export(node, "later"), (bodies, Vec::new()));
}

#[test]
fn compaction_adds_no_messages_to_the_log_that_other_topics_share() {
    let (runtime, cluster) = (Runtime::new().expect("a runtime"), Cluster::start_with(1, settings));
    let node = &cluster.nodes[0];
    compact_a_table(node, &runtime);
    append(node, &Vec::from_iter((0..500).map(|key| format!("{key}={}", "x".repeat(1_000)))));
    let log_end = || node.hosted().group().status().physical_end.get();
    let before = log_end();
    for round in 0..5 {
        append(node, &[format!("{round}=new")]);
        eventually("compaction", || (read(node, "table").len() == 503).then_some(()));
    }
    assert!(log_end() - before < 20_000, "the log has grown by {} bytes", log_end() - before);
    assert!((500_000..700_000).contains(&metric(node, "ledgermq_kept_bytes")));
}

#[test]
fn a_message_whose_file_is_readable_again_after_its_lease_keeps_its_store_time() {
    let cluster = Cluster::start_with(1, |config| {
        settings(config);
        config.storage.scrub_interval_s = 0;
    });
    let (runtime, node) = (Runtime::new().expect("a runtime"), &cluster.nodes[0]);
    compact_a_table(node, &runtime);
    let hosted = node.hosted();
    let (state, client) = (hosted.state(), runtime.block_on(Client::connect(&node.client_addr())));
    eventually("the kept file", || {
        (state.pending_seals() == 0 && !kept_files(node).is_empty()).then_some(())
    });
    let (file, store) = (kept_files(node).remove(0), state.kept_store().expect("kept files"));
    let stored_at = |group: &str, batch| {
        let (_, received) =
            runtime.block_on(client.receive("table", group, Receive { batch, ..Receive::default() }));
        Vec::from_iter(received.iter().map(|message| system(message).store_timestamp))
    };
    let expected = stored_at("control", 3);
    assert_ne!(expected[0], expected[2], "the last message is later");

    let mut groups = (0..).map(|number| format!("reader-{number}"));
    // The repair must fall between the plan and the end of the commit. If it is too late, the receive fails.
    let delivered = eventually("a receive that spans the repair", || {
        let (group, failed_before) = (groups.next()?, store.failed_reads());
        flip_bit(&file, 30);
        std::thread::scope(|scope| {
            let receive = scope.spawn(|| stored_at(&group, 1));
            while store.failed_reads() == failed_before && !receive.is_finished() {
                std::thread::yield_now();
            }
            flip_bit(&file, 30);
            receive.join().expect("a response").pop().filter(|_| store.failed_reads() > failed_before)
        })
    });
    assert_eq!(delivered, expected[0]);
}
