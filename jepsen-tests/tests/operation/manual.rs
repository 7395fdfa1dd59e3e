//! The manual's procedures for the first start, restores, recoveries and new addresses. Their commands are read from
//! the pages; only paths and addresses are replaced.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::free_ports;
use ledgermq_jepsen_tests::bed::{Bed, binary};

use crate::disasters::{lose, offline, send, stored};
use crate::{WITHIN, nodes, refused, says};

const BROKERS: [ledgermq_cluster::Member; 3] = [Broker(1), Broker(2), Broker(3)];

/// The `ledgermq` commands in the code blocks of one section, without that word.
fn commands<const N: usize>(page: &str, heading: &str) -> Result<[String; N]> {
    let page = std::fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR")))?;
    let (_, rest) = page.split_once(&format!("# {heading}\n")).context("no such heading")?;
    let lines = rest.lines().take_while(|line| !line.starts_with("##"));
    let found = lines.filter_map(|line| {
        let command = line.trim().trim_start_matches("sudo -u ledgermq ").strip_prefix("ledgermq ")?;
        command.split('#').next().map(str::to_owned)
    });
    found
        .collect::<Vec<_>>()
        .try_into()
        .map_err(|found| anyhow::anyhow!("{heading} has the commands {found:?}"))
}

/// Runs a command on the machine of `node`.
fn enter(bed: &Bed, node: u64, command: &str) -> Result<()> {
    let arguments = command.split_whitespace().map(|word| match word.strip_prefix("/backups/") {
        Some(name) => bed.cluster.dir().join(name),
        None if word.ends_with("broker.toml") => bed.cluster.config_path(Broker(node)),
        None => word.into(),
    });
    let endpoint = bed.cluster.access_point(Broker(node))?;
    let output = Command::new(binary()?).args(arguments).env("LEDGERMQ_ENDPOINT", endpoint).output()?;
    ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn start_all(bed: &mut Bed) -> Result<()> {
    BROKERS.into_iter().try_for_each(|broker| bed.cluster.restart(broker))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_disks_become_a_cluster_only_by_init() -> Result<()> {
    let [init, status] = commands("operate/deployment.md", "A cluster of three")?;
    let mut bed = Bed::make(|plan| (plan.groups, plan.nameservers) = (2, 0)).await?;
    for is_running in [true, false] {
        for node in 1..=3 {
            lose(&mut bed, node)?;
            bed.cluster.set(Broker(node), "cluster", "auto_bootstrap", false)?;
        }
        if is_running {
            start_all(&mut bed)?;
            for group in ["group-1", "group-2"] {
                says(&bed, Broker(3), &format!("{group}: the data directories of all members are empty"))
                    .await?;
            }
        }
        refused(enter(&bed, 2, &init), "run this command on node 1")?;
        enter(&bed, 1, &init)?;
        if !is_running {
            start_all(&mut bed)?;
        }
        bed.cluster.wait_ready(WITHIN).await?;
        enter(&bed, 1, &status)?;
        assert_eq!(send(&mut bed, "new").await?, stored(&bed).await?);
        refused(enter(&bed, 1, &init), "already exists")?;
    }
    bed.cluster.kill_all(&BROKERS)?;
    refused(enter(&bed, 1, &init), "already exists")?;
    start_all(&mut bed)?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_machine_is_replaced_after_a_recovery() -> Result<()> {
    let [plan, recover, status, backup, replace] =
        commands("operate/disaster-recovery.md", "Recover from one survivor")?;
    let mut bed = Bed::make(|_| {}).await?;
    let sent = send(&mut bed, "before").await?;
    bed.cluster.kill(Broker(1))?;
    lose(&mut bed, 2)?;
    bed.cluster.scrap(Broker(3))?;
    enter(&bed, 1, &plan)?;
    enter(&bed, 1, &format!("{recover} --yes"))?;
    bed.cluster.restart(Broker(1))?;
    crate::eventually(async || {
        refused(
            enter(&bed, 1, "send --topic orders --body held --timeout 3s"),
            "restored or recovered on node 1",
        )
    })
    .await?;
    bed.cluster.restart(Broker(2))?;
    bed.cluster.wait_ready(WITHIN).await?;
    enter(&bed, 1, &status)?;
    enter(&bed, 1, &backup)?;
    let peer = nodes::start(&mut bed, 4).await?;
    enter(&bed, 1, &replace.replace("10.0.0.4:8082", &peer))?;
    nodes::consists_of(&mut bed, &[1, 2, 4]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_serves_alone_and_grows_again_when_two_machines_are_gone() -> Result<()> {
    let [recover, add_4, add_5] = commands("operate/disaster-recovery.md", "Two machines are gone for good")?;
    let mut bed = Bed::make(|_| {}).await?;
    let mut sent = send(&mut bed, "before").await?;
    bed.cluster.kill(Broker(1))?;
    [2, 3].into_iter().try_for_each(|node| bed.cluster.scrap(Broker(node)))?;
    refused(offline(&bed, 1, &["recover", "--yes", "--members", "2"]), "must include this node")?;
    refused(offline(&bed, 1, &["recover", "--yes", "--members", "1,9"]), "node 9 is unknown")?;
    enter(&bed, 1, &format!("{recover} --yes"))?;
    bed.cluster.restart(Broker(1))?;
    bed.cluster.wait_ready(WITHIN).await?;
    bed.restart(Broker(1)).await?;
    sent.extend(send(&mut bed, "alone").await?);
    for (node, add) in [(4, add_4), (5, add_5)] {
        let peer = nodes::start(&mut bed, node).await?;
        enter(&bed, 1, &add.replace(&format!("10.0.0.{node}:8082"), &peer))?;
    }
    nodes::consists_of(&mut bed, &[1, 4, 5]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_trial_nor_a_restore_takes_the_members_of_the_old_cluster() -> Result<()> {
    let [backup] = commands("operate/backup.md", "Back up")?;
    let [restore, _] = commands("operate/backup.md", "Restore")?;
    let [try_restore, status] = commands("operate/backup.md", "Try a restore")?;
    let (mut live, mut trial) = (Bed::make(|_| {}).await?, Bed::make(|plan| plan.nameservers = 0).await?);
    let saved = send(&mut live, "saved").await?;
    enter(&live, 1, &backup)?;
    let peer = nodes::start(&mut live, 4).await?;
    live.admin(&["cluster", "replace-node", "1", "4", "--peer", &peer])?;

    std::os::unix::fs::symlink(live.cluster.dir().join("2026-w52"), trial.cluster.dir().join("2026-w52"))?;
    let copy = |bed: &Bed, node| bed.cluster.config_path(Broker(node)).with_extension("toml.rosters");
    for node in 1..=3 {
        lose(&mut trial, node)?;
        crate::eventually(async || Ok(std::fs::copy(copy(&live, 2), copy(&trial, node))?)).await?;
    }
    enter(&trial, 1, &try_restore)?;
    start_all(&mut trial)?;
    trial.cluster.wait_ready(WITHIN).await?;
    enter(&trial, 1, &status)?;
    let tried = send(&mut trial, "trial").await?;
    assert_eq!((stored(&trial).await?, stored(&live).await?), (&saved | &tried, saved.clone()));
    trial.passed().await?;

    // The rosters of nodes 2 and 3 do not have the node that is restored.
    send(&mut live, "unwanted").await?;
    live.cluster.scrap(Broker(4))?;
    live.cluster.kill_all(&BROKERS[1..])?;
    lose(&mut live, 1)?;
    enter(&live, 1, &restore)?;
    start_all(&mut live)?;
    nodes::consists_of(&mut live, &[1, 2, 3]).await?;
    live.cluster.wait_ready(WITHIN).await?;
    assert_eq!(stored(&live).await?, saved);
    live.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_roster_moves_to_other_addresses() -> Result<()> {
    let [check, status] = commands("operate/nodes.md", "Change addresses")?;
    let mut bed = Bed::make(|plan| plan.brokers = 2).await?;
    let peer = nodes::start(&mut bed, 3).await?;
    bed.admin(&["cluster", "add-node", "3", "--peer", &peer])?;
    let mut sent = send(&mut bed, "before").await?;
    let moves: Vec<_> = bed.cluster.status().await?.nodes.into_iter().zip(free_ports(3)?).collect();
    bed.cluster.kill_all(&BROKERS)?;
    bed.cluster.update_configs()?;
    for node in 1..=3 {
        let path = bed.cluster.config_path(Broker(node));
        let moved = moves.iter().fold(std::fs::read_to_string(&path)?, |text, (old, port)| {
            text.replace(&old.peer_address, &format!("127.0.0.1:{port}"))
        });
        std::fs::write(path, moved)?;
        enter(&bed, node, &check)?;
    }
    start_all(&mut bed)?;
    bed.cluster.wait_ready(WITHIN).await?;
    enter(&bed, 1, &status)?;
    sent.extend(send(&mut bed, "after").await?);
    lose(&mut bed, 3)?;
    bed.cluster.restart(Broker(3))?;
    nodes::consists_of(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}
