//! Unmodified Kafka clients and tools observe what they observe with Apache Kafka, also while the leader is killed.
//! `clients/kafka/README.md` describes the programs, the recordings and the documented differences.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Member;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::installation;
use ledgermq_jepsen_tests::kill::kill_and_restart_leader;
use ledgermq_jepsen_tests::users::{administrator, application, environment, make_application};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

const RULES: [(&str, &str); 3] = [
    ("Topic:kafka-*", "Pub,Sub,Create,Update,Delete,Get,List"),
    ("Group:kafka-*", "Sub,Update,Delete,Get,List"),
    ("TransactionalId:kafka-*", "Pub"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_clients_observe_what_they_observe_with_apache_kafka() -> Result<()> {
    if installation::lacks("clients/kafka", &["python3", "javac", "mvn", "go", "kcat"]) {
        ensure!(std::env::var_os("CI").is_none(), "CI must have the tools for the Kafka clients");
        return Ok(());
    }
    let mut bed = Bed::make(|plan| {
        plan.groups = 2;
        plan.kafka = true;
        plan.administrator = Some(administrator());
    })
    .await?;
    make_application(&bed, &RULES)?;
    let mut suite = Command::new("python3")
        .arg(installation::folder("clients/kafka").join("kafka_suite.py"))
        .args(["compare", "--pause", "--bootstrap", &bed.cluster.kafka_bootstrap()?, "--logs"])
        .arg(bed.cluster.dir().join("clients"))
        .envs(environment(&application()))
        .env("KAFKA_ADMINISTRATOR", format!("{}:{}", administrator().access_key, administrator().secret_key))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("starting python3")?;
    let mut input = suite.stdin.take().context("the input is piped")?;
    let mut lines = BufReader::new(suite.stdout.take().context("the output is piped")?).lines();
    let (mut report, mut killed) = (Vec::new(), None);
    while let Some(line) = lines.next_line().await? {
        if line.starts_with("half") {
            killed = Some(kill_and_restart_leader(&mut bed).await?);
            input.write_all(b"\n").await?;
        } else {
            report.push(line);
        }
    }
    ensure!(suite.wait().await?.success(), "{}", report.join("\n"));
    ensure!(killed.is_some(), "the suite ended before a leader was killed");
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_that_were_forgotten_while_idle_continue_without_an_error() -> Result<()> {
    const IDLE_MS: i64 = 25 * 60 * 60 * 1_000;
    if installation::lacks("clients/kafka", &["python3", "javac", "mvn", "go", "kcat", "node", "npm"]) {
        ensure!(std::env::var_os("CI").is_none(), "CI must have the tools for the Kafka clients");
        return Ok(());
    }
    let mut bed = Bed::stable(|plan| (plan.kafka, plan.skewed_clocks) = (true, true)).await?;
    let mut check = Command::new("python3")
        .arg(installation::folder("clients/kafka").join("idle/idle_producers.py"))
        .arg(bed.cluster.kafka_bootstrap()?)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("starting python3")?;
    let mut input = check.stdin.take().context("the input is piped")?;
    let mut lines = BufReader::new(check.stdout.take().context("the output is piped")?).lines();
    let mut report = Vec::new();
    while let Some(line) = lines.next_line().await? {
        if line == "half" {
            // A cluster follows a step of its clocks at once only when all its brokers start.
            let brokers = Vec::from_iter(bed.cluster.brokers());
            for broker in &brokers {
                bed.cluster.kill(*broker)?;
                bed.cluster.clock(*broker)?.step_to(IDLE_MS)?;
            }
            brokers.iter().try_for_each(|broker| bed.cluster.restart(*broker))?;
            bed.cluster.wait_ready(std::time::Duration::from_secs(60)).await?;
            input.write_all(b"\n").await?;
        } else {
            report.push(line);
        }
    }
    ensure!(check.wait().await?.success(), "{}", report.join("\n"));
    bed.passed().await
}

/// After a redirect, KafkaJS would not send the moved part to a broker that has already responded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkajs_loses_nothing_when_a_leader_moves_to_the_other_broker_of_its_sends() -> Result<()> {
    send_across_a_leader_move(Member::Broker(2), Duration::ZERO).await
}

/// After a redirect, KafkaJS would repeat the part that still waits for its response under new sequence numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkajs_duplicates_nothing_when_a_leader_moves_to_a_third_broker() -> Result<()> {
    // Longer than the backoff of KafkaJS.
    send_across_a_leader_move(Member::Broker(3), Duration::from_millis(600)).await
}

/// Each send goes to brokers 1 and 2, and the first of them hands its broker group over.
async fn send_across_a_leader_move(to: Member, delay_of_broker_2: Duration) -> Result<()> {
    let Some(program) = installation::node("clients/frameworks/node", "spanning_sends.js")? else {
        return Ok(());
    };
    let mut bed = Bed::stable(|plan| (plan.kafka, plan.groups) = (true, plan.groups.max(2))).await?;
    for group in bed.cluster.status().await?.groups {
        bed.cluster.transfer(&group.name, Member::Broker(if group.id == 1 { 1 } else { 2 })).await?;
    }
    let mut sender = Command::new("node")
        .arg(program)
        .args([bed.cluster.kafka_bootstrap()?, delay_of_broker_2.as_millis().to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("starting node")?;
    let mut input = sender.stdin.take().context("the input is piped")?;
    let mut lines = BufReader::new(sender.stdout.take().context("the output is piped")?).lines();
    let mut report = Vec::new();
    while let Some(line) = lines.next_line().await? {
        if line == "half" {
            bed.cluster.transfer("group-1", to).await?;
            input.write_all(b"\n").await?;
        } else {
            report.push(line);
        }
    }
    ensure!(sender.wait().await?.success(), "{}", report.join("\n"));
    bed.passed().await
}
