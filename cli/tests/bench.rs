//! The benchmarks that compare brokers, on LedgerMQ alone. No test looks at a rate or a time.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use ledgermq::cluster::{Cluster, ClusterPlan};
use ledgermq_bench::produce::Protocol;
use ledgermq_bench::whole_path::{self, PathLoad, PathSpec};
use ledgermq_client::{Client, ClientOptions, NewTopic, TopicType};

const BINARY: &str = env!("CARGO_BIN_EXE_ledgermq");

fn bench(line: &str, dir: &Path) -> Output {
    Command::new(BINARY).arg("bench").args(line.split(' ')).current_dir(dir).output().unwrap()
}

#[test]
fn a_run_that_cannot_give_its_result_is_refused_before_it_starts() {
    let dir = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("compare --with none --only backlog --chart chart.svg", "needs the latency workloads"),
        ("compare --with none --only latency --chart missing/chart.svg", "does not exist"),
        ("compare --with none --only 7000/s", "whole path: latency at 5000/s"),
        ("kinds --baseline missing", "cannot find --baseline missing"),
        ("kinds --baseline .", "cannot run --baseline"),
        ("produce --rate 0", "--rate"),
        ("compare --chart .", "is a directory"),
        ("compare --duration 0s", "--duration is 0"),
    ] {
        let output = bench(line, dir.path());
        let complaint = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && complaint.contains(expected), "{line}: {complaint}");
    }
}

/// A load succeeds only if it receives exactly its own messages, so each also checks the acknowledgements of the last.
#[tokio::test]
async fn every_load_of_the_whole_path_runs_over_every_protocol() {
    let (dir, within) = (tempfile::tempdir().unwrap(), Duration::from_secs(120));
    let mut plan = ClusterPlan::new(BINARY, dir.path());
    plan.tolerate_pauses();
    plan.kafka = true;
    let mut cluster = Cluster::start(plan).unwrap();
    cluster.wait_ready(within).await.unwrap();
    let leader = cluster.wait_leader(1, within).await.unwrap();
    let (grpc, kafka) = (cluster.access_point(leader).unwrap(), cluster.kafka_address(leader).unwrap());
    let admin = Client::connect(&grpc, ClientOptions::default()).await.unwrap().admin();
    let plain = [PathLoad::Backlog { messages: 1500 }, PathLoad::KeepUp, PathLoad::Fixed { per_second: 200 }];
    for (topic, topic_type, protocol, endpoint, loads) in [
        ("sdk", TopicType::Normal, Protocol::Grpc, &grpc, &plain[..]),
        ("half-messages", TopicType::Transaction, Protocol::Grpc, &grpc, &[PathLoad::Transactions]),
        ("minimal", TopicType::Normal, Protocol::MinimalGrpc, &grpc, &plain),
        (
            "kafka",
            TopicType::Normal,
            Protocol::Kafka,
            &kafka,
            &[&[PathLoad::Transactions], &plain[..]].concat(),
        ),
    ] {
        admin.topics().create(NewTopic::new(topic).topic_type(topic_type)).await.unwrap();
        for &load in loads {
            let (warm_up, duration) = (Duration::ZERO, Duration::from_millis(100));
            let spec = PathSpec {
                load,
                protocol,
                endpoint,
                topic,
                has_cumulative_acks: false,
                pids: &[],
                warm_up,
                duration,
            };
            let report = whole_path::run(&spec).await.unwrap_or_else(|error| panic!("{spec:?}: {error:#}"));
            if let PathLoad::Backlog { messages } = load {
                assert_eq!(report.messages, messages, "{spec:?}");
            }
        }
    }
}
