//! Compares LedgerMQ with the results that the same Java programs got from Apache RocketMQ 4.9.7 and 5.5.0.
//! `clients/differential/README.md` describes the cases, the recordings and the accepted differences.

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Remoting;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::installation;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_observe_what_they_observe_with_rocketmq() -> Result<()> {
    compare(true, |_| Vec::new()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_clients_and_mqadmin_observe_what_they_observe_with_rocketmq() -> Result<()> {
    compare(false, |bed| {
        let endpoint = bed.cluster.broker_access_points().split(';').next().unwrap_or_default().to_owned();
        vec!["--release=5.5.0-grpc".to_owned(), format!("--endpoint={endpoint}")]
    })
    .await
}

async fn compare(auto_create_topics: bool, arguments: impl FnOnce(&Bed) -> Vec<String>) -> Result<()> {
    if installation::lacks("clients/differential", &["python3", "javac", "mvn"]) {
        return Ok(());
    }
    let bed = Bed::stable(|plan| {
        plan.remoting = Remoting::Free;
        plan.auto_create_topics = auto_create_topics;
    })
    .await?;
    let output = Command::new("python3")
        .arg(installation::folder("clients/differential").join("suite.py"))
        .args(["compare", "--name-server", &bed.cluster.nameserver_access_points()])
        .args(arguments(&bed))
        .kill_on_drop(true)
        .output()
        .await
        .context("starting python3")?;
    let report = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&report));
    bed.passed().await
}
