//! A broker group whose disks are all lost.

use anyhow::{Result, ensure};
use ledgermq_cluster::Member::Broker;
use ledgermq_jepsen_tests::bed::Bed;

use crate::backups::empty;
use crate::disasters::{send, stored};
use crate::{eventually, refused, says};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listed_group_does_not_start_empty_and_is_dropped_only_with_its_loss_accepted() -> Result<()> {
    let mut bed = Bed::stable(|plan| {
        (plan.brokers, plan.groups, plan.nameservers) = (2, 2, 0);
        plan.members = [(1, vec![1]), (2, vec![2])].into();
    })
    .await?;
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
