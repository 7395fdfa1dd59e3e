//! `topics.retention_bytes` deletes expired bytes before retained messages, whatever pins the oldest segment.

use ledgermq_backup::Store;
use ledgermq_broker::process::restore::{Target, restore};
use ledgermq_common::FeatureLevel;
use ledgermq_proto::admin::{
    CreateTopicRequest, DeadLetter, ListDeadLettersRequest, RedriveDeadLettersRequest, WhyRequest,
};
use ledgermq_proto::rocketmq::{Code, Message, MessageType};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::disk_use::{SEGMENT_BYTES, segments};
use crate::incomplete_copies::{admin, back_up, log_of};
use crate::kafka;
use crate::kept_files::{self, append, await_deletion, configure, read};
use crate::lite::lite;
use crate::support::client::{Pull, Receive, handle, id, message, resource};
use crate::support::{Client, Cluster, Node, eventually};

struct Bed {
    client: Client,
    cluster: Cluster,
    runtime: Runtime,
    segments_max: usize,
    leader: usize,
}

impl Bed {
    /// The topic `ledger` has one message, and keeps it for a year.
    fn start(segments_max: usize) -> Self {
        Self::on(Self::configured(1, segments_max).started(), segments_max)
    }

    fn at_level_4(segments_max: usize) -> Self {
        let mut cluster = Self::configured(2, segments_max);
        // The group has no leader before both run, so it begins at the first level.
        for node in &mut cluster.nodes {
            node.start();
            node.hosted().begin();
        }
        cluster.wait_ready();
        let hosted = cluster.nodes[cluster.leader()].hosted();
        let raise = hosted.raise_feature_level(FeatureLevel::new(4));
        Runtime::new().expect("a runtime").block_on(raise).expect("raised");
        assert_eq!(hosted.state().feature_level(), FeatureLevel::new(4));
        Self::on(cluster, segments_max)
    }

    fn configured(nodes: usize, segments_max: usize) -> Cluster {
        Cluster::configured(nodes, |config| {
            kept_files::settings(config);
            config.topics.retention_bytes = segments_max as u64 * SEGMENT_BYTES;
        })
    }

    fn on(cluster: Cluster, segments_max: usize) -> Self {
        let (runtime, leader) = (Runtime::new().expect("a runtime"), cluster.leader());
        let client = runtime.block_on(Client::connect(&cluster.nodes[leader].client_addr()));
        let bed = Self { client, cluster, runtime, segments_max, leader };
        bed.send("ledger", "before");
        configure(bed.node(), "ledger", json!({ "retention.ms": "31536000000" }));
        bed
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[self.leader]
    }

    fn send(&self, topic: &str, text: &str) {
        self.runtime.block_on(self.client.send(message(topic, text, text)));
    }

    /// Sends MiB by MiB up to this place in the log. The messages of `clicks` expire at once.
    fn fill(&self, topic: &str, up_to_mib: u64) {
        let (hosted, body) = (self.node().hosted(), "x".repeat(1 << 20));
        let status = || hosted.group().status();
        self.send(topic, "first");
        if topic == "clicks" {
            configure(self.node(), topic, json!({ "retention.ms": "1000" }));
        }
        while status().physical_end.get() < up_to_mib << 20 {
            let before = status();
            self.runtime.block_on(self.client.send(message(topic, &before.physical_end.to_string(), &body)));
            let [from, to] = [before.physical_end, status().physical_end].map(|at| at.get());
            if to / SEGMENT_BYTES > from / SEGMENT_BYTES {
                eventually("a snapshot in the new segment", || {
                    (status().snapshot > before.snapshot).then_some(())
                });
            }
            // However fast the machine is, little of the log holds clicks that have yet to expire.
            if topic == "clicks" && to >> 24 > from >> 24 {
                let id = hosted.state().topic(topic).expect("a topic").id;
                eventually("the clicks to expire", || {
                    (hosted.state().retained_messages(id) == 0).then_some(())
                });
            }
        }
    }

    fn receive(&self, topic: &str, batch: i32) -> Vec<Message> {
        self.runtime
            .block_on(self.client.receive(topic, "workers", Receive { batch, ..Receive::default() }))
            .1
    }

    fn give_up(&self, topic: &str, count: i32) {
        for failed in self.receive(topic, count) {
            let forward = self.client.forward(topic, "workers", handle(&failed), id(&failed));
            assert_eq!(self.runtime.block_on(forward), Code::Ok);
        }
    }

    fn letters(&self) -> Vec<DeadLetter> {
        let request = ListDeadLettersRequest { consumer_group: "workers".to_owned(), ..Default::default() };
        let list = async { admin(self.node()).await.list_dead_letters(request).await };
        self.runtime.block_on(list).expect("a list").into_inner().letters
    }

    fn letter_bodies(&self) -> Vec<String> {
        let pull = Pull { offset: self.letters()[0].offset as i64, ..Pull::default() };
        let (_, letters, _) = self.runtime.block_on(self.client.pull("%DLQ%workers", "auditors", pull));
        Vec::from_iter(letters.iter().map(|letter| String::from_utf8_lossy(&letter.body).into_owned()))
    }

    fn redrive(&self) -> u32 {
        let offsets = self.letters().iter().map(|letter| letter.offset).collect();
        let request = RedriveDeadLettersRequest {
            consumer_group: "workers".to_owned(),
            group: "g".to_owned(),
            offsets,
        };
        let redrive = async { admin(self.node()).await.redrive_dead_letters(request).await };
        self.runtime.block_on(redrive).expect("a redrive").into_inner().redriven
    }

    fn await_limit(&self) {
        await_deletion(self.node());
        eventually("the log to fit the limit", || (segments(self.node()) <= self.segments_max).then_some(()));
    }
}

#[test]
fn a_ledger_and_the_dead_letters_outlast_expired_traffic_and_the_limit_holds() {
    let bed = Bed::start(4);
    assert_eq!(outlast_expired_traffic(&bed), [0, 1, 2, 3]);
}

#[test]
fn at_feature_level_4_they_do_so_at_new_offsets() {
    let offsets = outlast_expired_traffic(&Bed::at_level_4(4));
    assert!(offsets.len() == 3 && offsets[0] >= 4, "{offsets:?}");
}

/// Returns the offsets of the dead letters.
fn outlast_expired_traffic(bed: &Bed) -> Vec<u64> {
    bed.fill("clicks", 52);
    await_deletion(bed.node());
    bed.send("jobs", "redriven");
    bed.give_up("jobs", 1);
    assert_eq!(bed.redrive(), 1);
    let again = bed.receive("jobs", 1).remove(0);
    assert_eq!(bed.runtime.block_on(bed.client.ack("jobs", "workers", &again)), Code::Ok);
    bed.send("jobs", "poison");
    bed.give_up("jobs", 1);
    kafka::client::Client::of(bed.node()).create("table");
    append(bed.node(), &["a=1", "b=2"]);
    bed.give_up("table", 2);
    bed.send("ledger", "after");
    let open = |letters: Vec<DeadLetter>| {
        let open = letters.into_iter().filter(|letter| !letter.redriven);
        Vec::from_iter(open.map(|letter| DeadLetter { offset: 0, ..letter }))
    };
    let before = open(bed.letters());
    assert_eq!(before.len(), 3);

    bed.fill("clicks", 136);
    let log_start = || bed.node().hosted().group().status().physical_start.get();
    eventually("the segment of the dead letters to be deleted", || {
        (log_start() >= 2 * SEGMENT_BYTES).then_some(())
    });
    bed.await_limit();
    assert_eq!(read(bed.node(), "ledger"), ["before", "after"]);
    assert_eq!(open(bed.letters()), before);
    assert_eq!(bed.letter_bodies(), ["redriven", "poison", "a=1", "b=2"][4 - bed.letters().len()..]);
    assert_eq!(bed.redrive(), 3);
    assert_eq!(Vec::from_iter(bed.receive("jobs", 8).iter().map(id)), ["poison"]);
    bed.letters().iter().map(|letter| letter.offset).collect()
}

#[test]
fn a_dead_letter_before_a_log_that_is_mostly_retained_displaces_nothing() {
    let bed = Bed::start(6);
    bed.send("jobs", "poison");
    bed.give_up("jobs", 1);
    bed.fill("clicks", 70);
    bed.fill("orders", 164);
    bed.await_limit();
    assert_eq!(read(bed.node(), "ledger"), ["before"]);
    assert_eq!(bed.letters().len(), 1);
    let state = bed.node().hosted().state().clone();
    assert_eq!(state.stable_ranges(state.topic("orders").unwrap().id).unwrap()[0].start, 0);
}

#[test]
fn why_finds_a_dead_letter_after_the_segment_of_its_original_is_gone() {
    let bed = Bed::start(6);
    bed.send("jobs", "poison");
    bed.give_up("jobs", 1);
    configure(bed.node(), "jobs", json!({ "retention.ms": "1000" }));
    bed.fill("clicks", 52);
    await_deletion(bed.node());
    let why = |id: &str| {
        let [topic, message_id, consumer_group] = ["jobs", id, "workers"].map(str::to_owned);
        let request = WhyRequest { topic, message_id, consumer_group };
        let explained =
            bed.runtime.block_on(async { admin(bed.node()).await.explain_message(request).await });
        explained.expect("a response").into_inner().explanation.expect("an explanation").code
    };
    assert_eq!([why("poison"), why("other")], ["dead_lettered", "not_stored"]);
    assert_eq!(bed.redrive(), 1);
    assert_eq!(bed.receive("jobs", 1).len(), 1);
    assert_eq!(why("poison"), "in_flight");
}

#[test]
fn a_restored_log_loses_its_expired_segments_before_the_retained_ones() {
    let mut bed = Bed::start(12);
    bed.fill("reports", 40);
    bed.fill("orders", 130);
    let (backup, node) = (tempfile::tempdir().expect("a directory"), &mut bed.cluster.nodes[0]);
    bed.runtime.block_on(back_up(node, &["g"], backup.path(), |_| {})).expect("a backup");
    node.shut_down();
    std::fs::remove_dir_all(&node.config.storage.data_dir).expect("a lost disk");
    let store = Store::directory(backup.path());
    bed.runtime.block_on(restore(&node.config, &store, Target::default(), false)).expect("restored");
    node.start();
    node.wait_ready();
    let orders = read(node, "orders").len();

    configure(node, "reports", json!({ "retention.ms": "1000" }));
    await_deletion(node);
    assert_eq!(read(node, "ledger"), ["before"]);
    assert_eq!(read(node, "orders").len(), orders);
}

#[test]
fn the_superseded_values_in_the_head_of_a_table_displace_nothing() {
    let bed = Bed::start(4);
    bed.send("table", "before");
    configure(bed.node(), "table", json!({ "cleanup.policy": "compact" }));
    bed.fill("table", 200);
    bed.await_limit();
    assert_eq!(read(bed.node(), "ledger"), ["before"]);
}

#[test]
fn superseded_values_displace_nothing_while_their_compaction_is_behind() {
    let bed = Bed::start(5);
    bed.send("table", "before");
    configure(bed.node(), "table", json!({ "cleanup.policy": "compact" }));
    // No kept file can be written.
    let obstacle = log_of(bed.node()).join("kept/next.tmp");
    std::fs::create_dir_all(&obstacle).unwrap();
    bed.fill("table", 164);
    assert_eq!(read(bed.node(), "ledger"), ["before"]);
    std::fs::remove_dir(obstacle).unwrap();
    bed.await_limit();
    assert_eq!(read(bed.node(), "ledger"), ["before"]);
}

#[test]
fn a_message_that_cannot_move_takes_no_other_one_with_it() {
    let bed = Bed::at_level_4(4);
    bed.send("jobs", "done");
    assert_eq!(bed.receive("jobs", 1).len(), 1);
    for (name, message_type) in [("replies", MessageType::Lite), ("%DLQ%workers", MessageType::Normal)] {
        let request = CreateTopicRequest {
            name: name.to_owned(),
            queues: 1,
            message_type: message_type.into(),
            ..Default::default()
        };
        bed.runtime.block_on(async { admin(bed.node()).await.create_topic(request).await }).unwrap();
    }
    bed.runtime
        .block_on(bed.client.send(Message { topic: Some(resource("replies")), ..lite("session", "reply") }));
    bed.send("%DLQ%workers", "sent directly");
    bed.send("ledger", "after");
    bed.fill("clicks", 104);
    bed.await_limit();
    assert_eq!(read(bed.node(), "ledger"), ["before", "after"]);
    assert_eq!(bed.letter_bodies(), ["sent directly"]);
}

#[test]
fn a_dead_letter_moves_only_once_while_something_else_pins_the_log() {
    let bed = Bed::at_level_4(4);
    let mut client = kafka::client::Client::of(bed.node());
    client.create("transfers");
    kafka::open_transaction(&mut client);
    bed.send("jobs", "poison");
    bed.give_up("jobs", 1);
    bed.fill("clicks", 168);
    assert_eq!(Vec::from_iter(bed.letters().iter().map(|letter| letter.offset)), [1]);
    assert_eq!(read(bed.node(), "ledger"), ["before"]);
}
