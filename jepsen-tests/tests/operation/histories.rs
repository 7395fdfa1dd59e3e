//! A group keeps one history when a node loses its disk after the group has grown, or returns after a restore.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::http_get;
use ledgermq_jepsen_tests::bed::Bed;

use crate::disasters::{lose, offline, send, stored};
use crate::{WITHIN, eventually, nodes, refused, says};

fn rosters_copy(bed: &Bed) -> PathBuf {
    format!("{}.rosters", bed.cluster.config_path(Broker(1)).display()).into()
}

async fn has_diverged_logs(bed: &Bed, node: u64, count: usize) -> Result<()> {
    eventually(async || {
        let metrics = http_get(&bed.cluster.http_address(Broker(node))?, "/metrics").await?.body;
        let sample = metrics.lines().find(|line| line.starts_with("ledgermq_diverged_logs{"));
        ensure!(sample.is_some_and(|line| line.ends_with(&format!(" {count}"))), "{sample:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_node_of_a_grown_cluster_does_not_bootstrap_again() -> Result<()> {
    let mut bed = Bed::make(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await?;
    let mut sent = send(&mut bed, "alone").await?;
    let peer = nodes::start(&mut bed, 2).await?;
    let add = ["cluster", "add-node", "2", "--peer", &peer];
    // Root may write anywhere, but cannot rename a file onto a directory.
    std::fs::create_dir(rosters_copy(&bed))?;
    refused(bed.admin(&add), "would start a second group")?;
    nodes::consists_of(&mut bed, &[1]).await?;
    std::fs::remove_dir(rosters_copy(&bed))?;
    bed.admin(&add)?;
    let peer = nodes::start(&mut bed, 3).await?;
    bed.admin(&["cluster", "add-node", "3", "--peer", &peer])?;
    says(&bed, Broker(1), "this node's configuration lists [1]").await?;

    // Nobody can tell the node that its group exists.
    lose(&mut bed, 1)?;
    bed.cluster.kill_all(&[Broker(2), Broker(3)])?;
    bed.cluster.restart(Broker(1))?;
    eventually(async || {
        let log = std::fs::read_to_string(bed.cluster.log_path(Broker(1)))?;
        ensure!(log.contains("this directory is new; waiting for node 2"), "node 1 does not wait");
        Ok(())
    })
    .await?;
    says(&bed, Broker(1), "\"ready\":false").await?;
    bed.cluster.restart(Broker(2))?;
    bed.cluster.restart(Broker(3))?;
    nodes::consists_of(&mut bed, &[1, 2, 3]).await?;
    sent.extend(send(&mut bed, "rejoined").await?);
    has_diverged_logs(&bed, 1, 0).await?;

    // A replacement machine has the configuration file alone.
    lose(&mut bed, 1)?;
    std::fs::remove_file(rosters_copy(&bed))?;
    bed.cluster.restart(Broker(1))?;
    has_diverged_logs(&bed, 1, 1).await?;
    nodes::consists_of(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_was_not_emptied_before_a_restore_is_set_aside() -> Result<()> {
    let mut bed = Bed::make(|plan| plan.nameservers = 0).await?;
    let backup = bed.cluster.dir().join("backup").display().to_string();
    let mut sent = send(&mut bed, "saved").await?;
    bed.admin(&["backup", "--to", &backup])?;
    send(&mut bed, "after the backup").await?;
    lose(&mut bed, 1)?;
    bed.cluster.kill_all(&[Broker(2), Broker(3)])?;
    offline(&bed, 1, &["restore", "--from", &backup])?;
    bed.cluster.restart(Broker(1))?;
    says(&bed, Broker(1), "waits until").await?;

    // These two are a majority of the old group.
    bed.cluster.restart(Broker(2))?;
    bed.cluster.restart(Broker(3))?;
    for node in [2, 3] {
        has_diverged_logs(&bed, node, 1).await?;
    }
    bed.cluster.wait_ready(WITHIN).await?;
    sent.extend(send(&mut bed, "restored").await?);
    assert_eq!(stored(&bed).await?, sent);
    says(&bed, Broker(2), "log.diverged may hold acknowledged messages").await?;
    std::fs::remove_dir_all(bed.cluster.log_dir(Broker(2), 1).with_extension("diverged"))?;
    has_diverged_logs(&bed, 2, 0).await?;
    bed.passed().await
}
