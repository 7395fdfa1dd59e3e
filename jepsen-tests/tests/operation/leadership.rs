//! An operator moves leadership, through whichever node.

use std::time::Duration;

use anyhow::{Result, ensure};
use ledgermq_cluster::Member::Broker;
use ledgermq_jepsen_tests::bed::Bed;

const LEADER_WITHIN: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_says_truly_whether_it_moved_and_passes_a_leader_that_stands_still() -> Result<()> {
    let mut bed = Bed::make(|_| {}).await?;
    bed.cluster.wait_leader(1, LEADER_WITHIN).await?;
    bed.cluster.transfer("group-1", Broker(1)).await?;
    // Node 1 is the leader, a bystander and the heir in turn, and may hear of the heir before it has its answer.
    for heir in [2, 3, 1, 3, 2, 1, 2] {
        ensure!(bed.cluster.transfer_through(Broker(1), "group-1", Broker(heir)).await?, "to {heir}");
        ensure!(!bed.cluster.transfer_through(Broker(1), "group-1", Broker(heir)).await?, "to {heir} again");
    }

    bed.cluster.pause(Broker(2))?;
    bed.cluster.transfer_through(Broker(1), "group-1", Broker(3)).await?;
    bed.cluster.resume(Broker(2))?;
    ensure!(bed.cluster.wait_leader(1, LEADER_WITHIN).await? == Broker(3));
    bed.passed().await
}
