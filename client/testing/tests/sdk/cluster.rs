//! The test cluster itself: its faults are real, and it leaves nothing behind.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ledgermq_client::proto::admin::ShowTopicRequest;
use ledgermq_client::{Client, ClientOptions, ConsumerOptions, Message, SendError};
use ledgermq_testing::{Cluster, Error, NodeId, TopicType};

const PATIENCE: Duration = Duration::from_secs(60);

async fn send(client: &Client, body: &'static str) {
    client.producer().send(Message::new("orders", body)).await.expect("a send");
}

/// Consumes until every expected body has arrived.
async fn receives(client: &Client, expected: &[&'static str]) {
    let options = ConsumerOptions::new("billing").subscribe("orders", "*");
    let consumer = client.simple_consumer(options.invisible_duration(Duration::from_secs(10)));
    let mut missing: BTreeSet<&[u8]> = expected.iter().map(|body| body.as_bytes()).collect();
    let consuming = async {
        while !missing.is_empty() {
            for message in consumer.receive(32).await.unwrap_or_default() {
                missing.remove(&message.body[..]);
            }
        }
    };
    let outcome = tokio::time::timeout(PATIENCE, consuming).await;
    assert!(outcome.is_ok(), "not received: {missing:?}");
}

/// Also returns the data directory of node 1.
async fn start_with_topic() -> (Cluster, PathBuf) {
    let directory = Arc::new(OnceLock::new());
    let seen = Arc::clone(&directory);
    let builder = Cluster::builder().configure(move |config| {
        seen.get_or_init(|| config.storage.data_dir.clone());
    });
    let began = Instant::now();
    let cluster = builder.start().await.expect("a cluster");
    println!("the cluster started in {} ms", began.elapsed().as_millis());
    cluster.create_topic("orders", TopicType::Normal).await.expect("a topic");
    (cluster, directory.get().expect("a configured node").clone())
}

#[tokio::test]
async fn messages_survive_kills_and_a_dropped_cluster_leaves_nothing() {
    let (cluster, directory) = start_with_topic().await;
    send(cluster.client(), "before").await;

    let killed = cluster.kill_leader().await.unwrap();
    let refused = TcpStream::connect(cluster.access_point(killed)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    assert_ne!(cluster.leader().await.unwrap(), killed);
    send(cluster.client(), "after").await;

    cluster.kill_leader().await.unwrap();
    let error = cluster.leader().await.unwrap_err();
    assert!(matches!(error, Error::NoMajority { .. }), "{error}");
    assert!(error.to_string().contains(&format!("node {killed} is killed")), "{error}");

    // The third node is restarted too, so the messages can only come from the disks.
    for node in cluster.nodes() {
        cluster.restart(node).await.unwrap();
    }
    receives(cluster.client(), &["before", "after"]).await;

    let address = cluster.access_point(killed);
    assert!(directory.exists() && TcpStream::connect(&address).is_ok());
    drop(cluster);
    assert!(!directory.exists());
}

#[tokio::test]
async fn an_isolated_leader_stores_nothing_until_the_partition_heals() {
    let (cluster, _) = start_with_topic().await;
    let isolated = cluster.partition().await.unwrap();
    let address = cluster.access_point(isolated);
    let impatient = ClientOptions { total_deadline: Duration::from_secs(1), ..ClientOptions::default() };
    let minority = Client::connect(&address, impatient).await.unwrap();
    let error = minority.producer().send(Message::new("orders", "minority")).await.unwrap_err();
    assert!(matches!(error, SendError::NoAnswer(_)), "{error}");

    assert_ne!(cluster.leader().await.unwrap(), isolated);
    send(cluster.client(), "majority").await;

    // After this kill, a majority needs the node that was isolated.
    cluster.heal();
    cluster.kill(cluster.nodes().into_iter().find(|node| *node != isolated).unwrap()).await;
    let healed = Client::connect(&address, ClientOptions::default()).await.unwrap();
    send(&healed, "healed").await;
    receives(&healed, &["majority", "healed"]).await;
}

#[tokio::test]
async fn a_disk_fault_closes_the_replica_and_does_not_end_the_test_process() {
    let (cluster, directory) = start_with_topic().await;
    // Node 1 fails when it needs a new file: for a checkpoint, a vote or the next segment.
    std::fs::rename(&directory, directory.with_extension("gone")).unwrap();
    let producer = cluster.client().producer();
    let body = vec![7; 2 << 20];
    let failing = async {
        while !format!("{cluster:?}").contains("node 1 failed: ") {
            // A send that meets the fault may fail.
            drop(producer.send(Message::new("orders", body.clone())).await);
        }
    };
    tokio::time::timeout(PATIENCE, failing).await.expect("a fault of node 1");
    assert_ne!(cluster.leader().await.unwrap(), NodeId(1));
    send(cluster.client(), "after the fault").await;
}

#[tokio::test]
async fn an_invalid_configuration_is_reported_with_its_key() {
    let error =
        Cluster::builder().configure(|config| config.raft.heartbeat_ms = 1).start().await.unwrap_err();
    assert!(error.to_string().contains("raft.heartbeat_ms = 1: must be between"), "{error}");
}

#[tokio::test]
async fn a_key_that_is_set_by_name_overrides_the_struct() {
    let builder = Cluster::builder().set("topics.default_queues", "3").configure(|config| {
        (config.topics.default_queues, config.cluster.name) = (5, "shop".to_owned());
    });
    let cluster = builder.start().await.unwrap();
    cluster.create_topic("orders", TopicType::Normal).await.unwrap();
    let admin = cluster.client().admin();
    let topic = admin.show_topic(ShowTopicRequest { name: "orders".to_owned() }).await.unwrap();
    assert_eq!(topic.queues.len(), 3);
    assert_eq!(admin.cluster_status(Default::default()).await.unwrap().cluster, "shop");
}

#[tokio::test]
async fn an_unknown_key_or_a_wrong_value_that_is_set_by_name_fails_the_start() {
    for (key, value, reason) in [
        ("raft.heartbeat", "100", "did you mean `raft.heartbeat_ms`?"),
        ("raft.heartbeat_ms", "soon", "expected a whole number"),
        ("raft.heartbeat_ms", "1", "raft.heartbeat_ms = 1: must be between"),
    ] {
        let error = Cluster::builder().set(key, value).start().await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
