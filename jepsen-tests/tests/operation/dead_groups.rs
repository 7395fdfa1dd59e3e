//! A broker group whose disks are all lost.

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Member::Broker;
use ledgermq_jepsen_tests::bed::Bed;

use crate::backups::empty;
use crate::disasters::{send, stored};
use crate::{eventually, refused, says};

async fn two_groups() -> Result<Bed> {
    Bed::stable(|plan| {
        (plan.brokers, plan.groups, plan.nameservers) = (2, 2, 0);
        plan.members = [(1, vec![1]), (2, vec![2])].into();
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listed_group_does_not_start_empty_and_is_dropped_only_with_its_loss_accepted() -> Result<()> {
    let mut bed = two_groups().await?;
    bed.admin(&["topic", "create", "orders", "--queues", "2"])?;
    let remove = |bed: &Bed, more: &[&str]| {
        let command = [&["cluster", "remove-group", "group-2", "--dead", "--yes"], more].concat();
        bed.admin_at(&bed.cluster.access_point(Broker(1))?, &command)
    };
    refused(remove(&bed, &["--lose-data"]), "has a leader")?;

    empty(&mut bed, &[2])?;
    bed.cluster.restart(Broker(2))?;
    says(&bed, Broker(2), "the directory of the cluster lists the group").await?;
    bed.cluster.kill(Broker(2))?;
    refused(remove(&bed, &[]), "--lose-data")?;
    let dropped = remove(&bed, &["--lose-data"])?;
    ensure!(dropped["dropped"] == true && dropped["topics"][0] == "orders", "{dropped}");

    eventually(async || bed.admin(&["topic", "create", "other"])).await?;
    let sent = send(&mut bed, "after").await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_home_group_of_one_member_does_not_start_empty() -> Result<()> {
    let mut bed = two_groups().await?;
    send(&mut bed, "before").await?;
    empty(&mut bed, &[1])?;
    bed.cluster.restart(Broker(1))?;
    says(&bed, Broker(1), "If the group had data, mount its volumes or restore it").await?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_configuration_lacks_a_group_does_not_call_it_dead() -> Result<()> {
    let mut bed = two_groups().await?;
    send(&mut bed, "before").await?;
    let path = bed.cluster.config_path(Broker(1));
    let mut config: toml::Table = std::fs::read_to_string(&path)?.parse()?;
    config["groups"].as_array_mut().context("the groups")?.truncate(1);
    std::fs::write(&path, config.to_string())?;
    bed.cluster.kill(Broker(1))?;
    bed.cluster.restart(Broker(1))?;
    let command = ["cluster", "remove-group", "group-2", "--dead", "--yes", "--lose-data"];
    let asked = bed.cluster.access_point(Broker(1))?;
    eventually(async || refused(bed.admin_at(&asked, &command), "its configuration lacks the group")).await?;
    bed.passed().await
}
