//! Unmodified frameworks and further Kafka clients. `jepsen-tests/clients/frameworks/README.md` describes each check.

use std::process::Command;

use anyhow::{Result, ensure};
use ledgermq_cluster::Remoting;
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::installation::{folder, lacks};

const JAVA: &[&str] = &["python3", "javac", "mvn"];

async fn check(checks: &[&str], tools: &[&str]) -> Result<()> {
    if lacks("clients/frameworks", tools) {
        ensure!(std::env::var_os("CI").is_none(), "CI needs {tools:?}");
        return Ok(());
    }
    let bed = Bed::stable(|plan| (plan.kafka, plan.remoting) = (true, Remoting::Free)).await?;
    let status = Command::new("python3")
        .arg("-Bu")
        .arg(folder("clients/frameworks").join("frameworks.py"))
        .args(checks)
        .args(["--bootstrap", &bed.cluster.kafka_bootstrap()?])
        .args(["--name-server", &bed.cluster.remoting_nameservers()])
        .args(["--endpoint", &bed.cluster.broker_access_points()])
        .arg("--ledgermq")
        .arg(binary()?)
        .status()?;
    ensure!(status.success(), "{checks:?} ended with {status}; the error is printed above");
    bed.passed().await
}

#[tokio::test]
async fn kafka_streams_counts_exactly_once_and_restores_from_a_compacted_changelog() -> Result<()> {
    check(&["streams"], JAVA).await
}

#[tokio::test]
async fn kafka_connect_writes_each_record_once_over_a_restart() -> Result<()> {
    check(&["connect"], JAVA).await
}

#[tokio::test]
async fn flink_copies_committed_rocketmq_transactions_exactly_once() -> Result<()> {
    check(&["flink"], JAVA).await
}

#[tokio::test]
async fn spring_cloud_stream_works_with_the_kafka_and_rocketmq_binders() -> Result<()> {
    check(&["spring"], JAVA).await
}

#[tokio::test]
async fn the_spring_boot_starters_of_rocketmq_work_over_remoting_and_grpc() -> Result<()> {
    check(&["starter-remoting", "starter-grpc"], JAVA).await
}

#[tokio::test]
async fn the_log_appenders_of_rocketmq_store_every_event() -> Result<()> {
    check(&["appenders"], JAVA).await
}

#[tokio::test]
async fn kafka_python_aiokafka_kafkajs_and_sarama_produce_consume_and_administer() -> Result<()> {
    check(&["kafka-python", "aiokafka", "kafkajs", "sarama"], &["python3", "node", "npm", "go"]).await
}
