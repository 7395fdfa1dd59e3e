//! What users of the official SDKs for Node, Go, Java and Python met, each with the unmodified SDK against
//! a cluster of real processes that asks for users. In the end its leader is killed, and all brokers are restarted
//! in turn.
//! The cases are in the programs: `node/`, `go/`, `java/` and `python/sdk.py` of `clients/grpc`. Python
//! through a kill is in `leader_faults`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::kill::kill_and_restart_leader;
use ledgermq_jepsen_tests::sdk_cases::{self, Fault, Made, Middle, SdkProgram};
use ledgermq_jepsen_tests::users::{administrator, make_application};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

const LEADER_WITHIN: Duration = Duration::from_secs(30);

/// Their topics, by type, in the first of two broker groups.
const TOPICS: [(&str, &str); 25] = [
    ("sdk-normal", "normal"),
    ("sdk-empty", "normal"),
    ("sdk-retry", "normal"),
    ("sdk-go-nack", "normal"),
    ("sdk-node-killed", "normal"),
    ("sdk-go-killed", "normal"),
    ("sdk-java-killed", "normal"),
    ("sdk-limits-0", "normal"),
    ("sdk-limits-1", "normal"),
    ("sdk-java-closing", "normal"),
    ("sdk-python-ids", "normal"),
    ("sdk-python-tags", "normal"),
    ("sdk-python-push-tags", "normal"),
    ("sdk-python-work", "normal"),
    ("sdk-fifo", "fifo"),
    ("sdk-node-fifo", "fifo"),
    ("sdk-go-fifo", "fifo"),
    ("sdk-python-held", "fifo"),
    ("sdk-python-deleted", "fifo"),
    ("sdk-delay", "delay"),
    ("sdk-transaction", "transaction"),
    // Any producer of a topic may be asked about a half, and one without a checker does not answer.
    ("sdk-node-transaction", "transaction"),
    ("sdk-java-transaction", "transaction"),
    ("sdk-priority", "priority"),
    ("sdk-lite", "lite"),
];
/// One that is in both.
const TOPIC_OF_BOTH: &str = "sdk-python-idle";
/// Consumer groups with waits that no SDK chooses by itself, and whether they keep order.
const GROUPS: [(&str, &str); 5] = [
    ("sdk-retry", "false"),
    ("sdk-node-fifo", "true"),
    ("sdk-go-fifo", "true"),
    ("sdk-java-fifo", "true"),
    ("sdk-python-held", "true"),
];
/// What their user may do. One case deletes a topic and creates it anew.
const RULES: [(&str, &str); 3] =
    [("Topic:sdk-*", "Pub,Sub"), ("Group:sdk-*", "Sub"), ("Topic:sdk-python-deleted", "Create,Delete")];
const SETTINGS: [&str; 2] = [
    // Open transactions are asked about within the test.
    "transactions.timeout_ms=1500",
    "transactions.check_interval_ms=2000",
];

/// Installed and built beside each other: most of it is waiting for registries.
fn programs() -> Result<Vec<SdkProgram>> {
    let make: [fn() -> Made; 5] = [
        || sdk_cases::node("Node", "clients/grpc/node", "sdk.js"),
        || sdk_cases::go("Go", "clients/grpc/go", &["main.go", "push.go"]),
        || sdk_cases::java("Java 5.0.4", "5.0.4", &["Receive", "Case"]),
        || sdk_cases::java("Java 5.2.0", "5.2.0", &["Push", "Kinds", "Case"]),
        sdk_cases::python,
    ];
    let made = std::thread::scope(|scope| {
        let threads = make.map(|make| scope.spawn(make));
        threads.map(|thread| thread.join().unwrap_or_else(|_| anyhow::bail!("an installation panicked")))
    });
    Ok(made.into_iter().collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_of_every_sdk_get_what_rocketmq_gives_them() -> Result<()> {
    let programs = programs()?;
    let mut bed = Bed::stable(|plan| {
        plan.broker_settings = SETTINGS.map(str::to_owned).to_vec();
        plan.groups = 2;
        plan.administrator = Some(administrator());
    })
    .await?;
    make_application(&bed, &RULES)?;
    for (topic, kind) in TOPICS {
        bed.admin(&["topic", "create", topic, "--type", kind, "--group", "group-1"])?;
    }
    bed.admin(&["topic", "create", TOPIC_OF_BOTH])?;
    for (group, in_order) in GROUPS {
        let settings = ["--fifo", in_order, "--max-attempts", "3", "--backoff-ms", "2000"];
        bed.admin(&[&["group", "set", group], &settings[..]].concat())?;
    }
    // SDKs that take one access point are given a broker, and for the end one that lives on.
    let leader = bed.cluster.wait_leader(1, LEADER_WITHIN).await?;
    let follower = bed.cluster.brokers().find(|broker| *broker != leader).context("a follower")?;
    let endpoints = [
        bed.cluster.broker_access_points(),
        bed.cluster.access_point(follower)?,
        bed.cluster.nameserver_access_points(),
    ];
    let (ahead, mut reached) = mpsc::channel(1);
    let fault = watch::Sender::new(Fault::Near);
    let middle = Middle { ahead, fault: fault.subscribe() };
    let mut runs = JoinSet::new();
    for program in programs {
        let (endpoints, middle) = (endpoints.clone(), middle.clone());
        let log = bed.cluster.dir().join(format!("{}.stderr", program.name));
        runs.spawn(async move { program.run(&endpoints, &log, middle).await });
    }
    drop(middle);
    // Nobody sends anything: it ends when the last program has reached its middle.
    reached.recv().await;
    println!("{:?}", kill_and_restart_leader(&mut bed).await?);
    let brokers: Vec<_> = bed.cluster.brokers().collect();
    for broker in brokers {
        bed.restart(broker).await?;
    }
    fault.send_replace(Fault::Over);
    let mut faults = Vec::new();
    while let Some(run) = runs.join_next().await {
        faults.extend(run?.unwrap_or_else(|error| vec![format!("{error:#}")]));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    bed.passed().await
}
