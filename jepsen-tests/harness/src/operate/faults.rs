//! The faults, and the purge that makes a replica depend on its snapshot.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use ledgermq_client::{Message, Producer};
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::http_get;
use ledgermq_faultfs::{Command, Effect, Operation, Rule};
use tokio::task::JoinSet;

use super::episode::{self, Episode, PURGE_MARGIN_ENTRIES, SEGMENT_MIB, SNAPSHOT_INTERVAL_MIB};
use super::files;
use super::ledger::Ledger;
use super::plan::SnapshotDamage;
use super::site::group_name;

const FILLER_TOPIC: &str = "filler";
const MIB: usize = 1 << 20;
/// Connections that send the small filler messages.
const FILLER_CONNECTIONS: usize = 10;
/// Within the fixed part of a snapshot's header.
const SNAPSHOT_HEADER_BYTE: u64 = 50;
/// From the end of a snapshot: in the body, before its end mark.
const SNAPSHOT_BODY_BYTE: u64 = 40;

pub struct DiskCopy {
    dir: PathBuf,
    /// An upper bound of its last entry in group 1.
    index: u64,
    is_only_voter: bool,
}

impl Episode<'_> {
    pub async fn kill(&mut self, nodes: &[u64]) -> anyhow::Result<String> {
        let killed = nodes.iter().map(|node| self.site.kill(*node)).collect::<anyhow::Result<Vec<_>>>()?;
        if 2 * nodes.len() < self.site.nodes().len() {
            self.wait_acks(10).await?;
        }
        nodes.iter().try_for_each(|node| self.site.start(Broker(*node)))?;
        Ok(format!("SIGKILL ended the processes {killed:?}"))
    }

    pub async fn lose_disk(&mut self, node: u64) -> anyhow::Result<String> {
        let before = self.replica_id(node).await?;
        self.site.kill(node)?;
        files::empty(&self.site.cluster.data_dir(Broker(node)))?;
        self.site.start(Broker(node))?;
        self.site.wait_healthy().await?;
        let after = self.replica_id(node).await?;
        ensure!(after != before, "node {node} is still replica {before}, so its disk was not lost");
        Ok(format!("replica {before} was replaced by {after}"))
    }

    async fn replica_id(&mut self, node: u64) -> anyhow::Result<String> {
        let status = self.site.wait_healthy().await?;
        let first = status.groups.into_iter().find(|group| group.id == 1).unwrap_or_default();
        let own = first.replicas.into_iter().find(|replica| replica.node == node);
        Ok(own.with_context(|| format!("group-1 has no replica on node {node}"))?.replica)
    }

    /// Takes a crash-consistent copy of a frozen node's disk, as a VM snapshot does.
    pub async fn copy_disk(&mut self, node: u64) -> anyhow::Result<String> {
        let (member, copy) = (Broker(node), self.dir.join(self.new_name("copy")));
        self.site.cluster.pause(member)?;
        let data_dir = self.site.cluster.data_dir(member);
        // A system call that was in progress may still rename or delete a file.
        self.site
            .until("a copy of the disk", async |site| {
                ensure!(site.cluster.stands_still(member)?, "{member} is not frozen");
                std::fs::create_dir_all(&copy)?;
                files::empty(&copy)?;
                files::copy(&data_dir, &copy)
            })
            .await?;
        self.site.cluster.resume(member)?;
        let index = self.site.flushed_index(node, 1).await?;
        self.copies.insert(node, DiskCopy { dir: copy, index, is_only_voter: self.site.nodes() == [node] });
        Ok(format!("the copy ends at or before entry {index} of group-1"))
    }

    /// `order` has the node, and the others that are stopped with it, in the order of their start.
    pub async fn roll_back_disk(&mut self, node: u64, order: &[u64]) -> anyhow::Result<String> {
        let DiskCopy { dir: copy, index: copied, is_only_voter } =
            self.copies.remove(&node).context("the disk was not copied")?;
        let flushed = self.site.until("entries that the copy lacks", async |site| {
            let flushed = site.flushed_index(node, 1).await?;
            ensure!(flushed > copied, "node {node} is still at entry {flushed}");
            Ok(flushed)
        });
        let flushed = flushed.await?;
        self.site.kill(node)?;
        // An acknowledged entry may be on this node and only one other. The remaining nodes must all have it
        // before this one forgets it.
        self.site.wait_healthy().await?;
        let data_dir = self.site.cluster.data_dir(Broker(node));
        files::empty(&data_dir)?;
        files::copy(&copy, &data_dir)?;
        self.site.expect_repair(node);
        order
            .iter()
            .filter(|other| **other != node)
            .try_for_each(|other| self.site.kill(*other).map(drop))?;
        self.start_in_order(order).await?;
        let then = if is_only_voter { ", when it was the only voter" } else { "" };
        Ok(format!("group-1 went back from entry {flushed} to {copied} or less{then}"))
    }

    /// Damages the snapshot that the replica's log starts from, then takes a backup from that replica.
    pub async fn damage_snapshot(
        &mut self,
        node: u64,
        group: u32,
        damage: SnapshotDamage,
    ) -> anyhow::Result<String> {
        self.site.stop(Broker(node)).await?;
        let snapshots = files::snapshots(&self.site.cluster.log_dir(Broker(node), group))?;
        let (index, oldest) = snapshots.first().context("the replica has no snapshot")?;
        match damage {
            SnapshotDamage::Header => files::flip_bit(oldest, SNAPSHOT_HEADER_BYTE)?,
            SnapshotDamage::Body => {
                files::flip_bit(oldest, oldest.metadata()?.len().saturating_sub(SNAPSHOT_BODY_BYTE))?;
            }
            SnapshotDamage::Deleted => std::fs::remove_file(oldest)?,
            SnapshotDamage::AllDeleted => {
                snapshots.iter().try_for_each(|(_, path)| std::fs::remove_file(path))?
            }
        }
        self.site.expect_repair(node);
        self.site.start(Broker(node))?;
        self.site.wait_healthy().await?;
        self.site.until("a leadership transfer", async |site| site.lead_all(node).await).await?;
        let backup = self.back_up_and_check(true, None).await?;
        // An incomplete replica is ready, but the group cannot lose another one until it is replaced.
        self.wait_acks(30).await?;
        let http = self.site.cluster.http_address(Broker(node))?;
        self.site
            .until("the repair", async |_| {
                let metrics = http_get(&http, "/metrics").await?.body;
                let is_set =
                    |line: &str| line.starts_with("ledgermq_replica_incomplete{") && line.ends_with(" 1");
                ensure!(!metrics.lines().any(is_set), "node {node} still has an incomplete replica");
                Ok(())
            })
            .await?;
        Ok(format!("at entry {index}, the oldest of {}; {backup}", snapshots.len()))
    }

    /// Stops all nodes, and corrupts an acknowledged message of each group on a different node.
    pub async fn damage_logs(&mut self, victims: &[u64]) -> anyhow::Result<String> {
        let mut bodies = Vec::new();
        for group in 1..=self.site.groups {
            bodies.push(self.wait_for_message_in(group).await?);
        }
        self.site.wait_healthy().await?;
        let brokers: Vec<_> = self.site.cluster.brokers().collect();
        for broker in &brokers {
            self.site.stop(*broker).await?;
        }
        let mut flipped = Vec::new();
        for ((group, node), body) in (1..).zip(victims).zip(bodies) {
            let (segment, at) = self.locate(*node, group, &body)?;
            files::flip_bit(&segment, at)?;
            self.site.expect_repair(*node);
            flipped.push(format!("byte {at} of a segment of {}", group_name(group)));
        }
        brokers.into_iter().try_for_each(|broker| self.site.start(broker))?;
        Ok(format!("flipped a bit in {}", flipped.join(" and ")))
    }

    fn locate(&self, node: u64, group: u32, body: &str) -> anyhow::Result<(PathBuf, u64)> {
        for segment in files::segments(&self.site.cluster.log_dir(Broker(node), group))? {
            if let Some(at) = files::find(&segment, body)? {
                return Ok((segment, at));
            }
        }
        bail!("no segment of {} on node {node} contains {body}", group_name(group))
    }

    /// Returns the body of the group's newest message.
    pub async fn wait_for_message_in(&mut self, group: u32) -> anyhow::Result<String> {
        let (name, ledger) = (group_name(group), self.load.ledger());
        self.site
            .until("a message in each group", async |site| {
                let found = episode::read(site, &ledger, None).await?;
                let bodies =
                    found.into_iter().filter(|stored| stored.group == name).map(|stored| stored.body);
                bodies.max().with_context(|| format!("{name} has no message of {}", ledger.topic))
            })
            .await
    }

    /// Delays every sync on every node. With three nodes or more, a leader must be elected meanwhile.
    pub async fn slow_disks(&mut self, sync_ms: u64) -> anyhow::Result<String> {
        let leader = self.site.wait_healthy().await?.groups.first().map_or(0, |group| group.leader);
        let (nodes, mut before) = (self.site.nodes(), Vec::new());
        for node in &nodes {
            let disk = self.site.cluster.disk(Broker(*node))?;
            before.push(disk.counters()?.delayed);
            disk.ask(&Command::AddRule {
                rule: Rule::new([Operation::Sync], Effect::Delay { ms: sync_ms }),
            })?;
        }
        self.wait_acks(4).await?;
        let kills_leader = nodes.len() >= 3;
        if kills_leader {
            self.site.kill(leader)?;
            self.site.wait_healthy().await?;
            self.wait_acks(4).await?;
        }
        let mut delayed = Vec::new();
        for (node, before) in nodes.iter().zip(before) {
            let disk = self.site.cluster.disk(Broker(*node))?;
            disk.ask(&Command::ClearRules)?;
            delayed.push(disk.counters()?.delayed - before);
        }
        ensure!(!delayed.contains(&0), "a node had no delayed sync: {delayed:?}");
        if !kills_leader {
            return Ok(format!("{delayed:?} syncs were delayed"));
        }
        self.site.start(Broker(leader))?;
        Ok(format!("{delayed:?} syncs were delayed, and leader {leader} was killed and replaced"))
    }

    /// Makes every replica of the group delete its first segment. Afterwards the log starts at a snapshot, and
    /// acknowledged messages lie between that snapshot and a newer one.
    ///
    /// A retained message pins the log, so the load moves to a new topic. The old one is checked on every node
    /// and deleted.
    pub async fn purge(&mut self, group: u32) -> anyhow::Result<String> {
        let nodes = self.site.nodes();
        let log_dirs: Vec<_> =
            nodes.iter().map(|node| self.site.cluster.log_dir(Broker(*node), group)).collect();
        let oldest =
            |dir: &PathBuf| files::segments(dir)?.into_iter().next().context("the log has no segment");
        let first_segments = log_dirs.iter().map(oldest).collect::<anyhow::Result<Vec<_>>>()?;
        self.site.admin(&["topic", "create", FILLER_TOPIC, "--group", &group_name(group)]).await?;
        self.site.admin(&["topic", "set", FILLER_TOPIC, "--retention", "1s"]).await?;
        let mut fillers = Vec::new();
        for _ in 0..FILLER_CONNECTIONS {
            fillers.push(self.site.connect(&self.site.cluster.broker_access_points()).await?.producer());
        }
        let filler = &fillers[..1];
        self.fill(filler, SEGMENT_MIB, MIB).await?;
        self.force_snapshot(filler, group, &log_dirs).await?;
        // The log is released in coarse steps, which must not end before the snapshot.
        self.fill(filler, 1, MIB).await?;

        let topic = self.new_name("ledger");
        self.site.admin(&["topic", "create", &topic]).await?;
        let old = self.site.supervised(self.load.replace_ledger(Ledger::new(topic))).await?;
        for node in nodes {
            self.check(&old, Some(node)).await?;
        }
        self.finish_consuming(&old).await?;
        self.connect_load().await?;
        self.site.admin(&["topic", "delete", &old.topic]).await?;
        self.backup = None;
        // Concurrent sends share entries, so the entries are counted.
        let margin = u64::from(PURGE_MARGIN_ENTRIES);
        let target = self.committed_index(group).await? + margin;
        while self.committed_index(group).await? < target {
            self.fill(&fillers, margin / 2, 1).await?;
        }
        self.site
            .until("the purge", async |_| match first_segments.iter().find(|segment| segment.exists()) {
                Some(segment) => bail!("{} still exists", segment.display()),
                None => Ok(()),
            })
            .await?;
        self.wait_for_message_in(group).await?;
        self.force_snapshot(filler, group, &log_dirs).await?;
        Ok("every replica deleted its first segment".to_owned())
    }

    /// Writes until every replica has a snapshot that includes all entries committed so far.
    async fn force_snapshot(
        &mut self,
        filler: &[Producer],
        group: u32,
        log_dirs: &[PathBuf],
    ) -> anyhow::Result<()> {
        let committed = self.committed_index(group).await?;
        self.fill(filler, u64::from(SNAPSHOT_INTERVAL_MIB) + 1, MIB).await?;
        self.site
            .until("a snapshot", async |_| {
                log_dirs.iter().try_for_each(|dir| {
                    let newest = files::snapshots(dir)?.pop().map_or(0, |(index, _)| index);
                    ensure!(newest >= committed, "{} has none after entry {committed}", dir.display());
                    Ok(())
                })
            })
            .await
    }

    async fn committed_index(&mut self, group: u32) -> anyhow::Result<u64> {
        let status = self.site.wait_healthy().await?;
        let replicas = status.groups.iter().filter(|it| it.id == group).flat_map(|it| &it.replicas);
        Ok(replicas.map(|replica| replica.committed_index).max().unwrap_or(0))
    }

    /// Sends `count` messages of `bytes`. Every producer has one in flight.
    async fn fill(&mut self, fillers: &[Producer], count: u64, bytes: usize) -> anyhow::Result<()> {
        for _ in 0..count.div_ceil(fillers.len() as u64) {
            self.site
                .until("the filler messages", async |site| {
                    let mut sends = JoinSet::new();
                    for filler in fillers {
                        let (filler, message) =
                            (filler.clone(), Message::new(FILLER_TOPIC, vec![b'.'; bytes]));
                        sends.spawn(async move { filler.send(message).await });
                    }
                    site.supervised(sends.join_all())
                        .await?
                        .into_iter()
                        .try_for_each(|sent| Ok(sent.map(drop)?))
                })
                .await?;
        }
        Ok(())
    }
}
