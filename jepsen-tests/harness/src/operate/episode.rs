//! One episode: a cluster under load, its steps, and the checks.
//!
//! | When | Checked |
//! |---|---|
//! | after each step | the cluster is healthy, sends succeed, and each affected node has every acknowledged message |
//! | after each backup | a cluster restored from it has every message that was acknowledged before the command |
//! | at the end | every node has, and the consumer group has received, every acknowledged message; the replicas' states and logs are identical |

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ledgermq_checkers::Outcome;
use ledgermq_client::{Client, ClientOptions, Credentials};
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::{ClusterPlan, Prepared};
use ledgermq_common::output;
use tokio::time::{Instant, sleep};

use super::Counts;
use super::consumer::Consumer;
use super::faults::DiskCopy;
use super::ledger::{self, Ledger, Load, Stored};
use super::plan::{Plan, Step};
use super::site::{Shell, Site};
use crate::replicas::Found;
use crate::report::verdicts_as_text;

/// The smallest that a broker accepts.
pub const SEGMENT_MIB: u64 = 32;
pub const PURGE_MARGIN_ENTRIES: u32 = 1_000;
pub const SNAPSHOT_INTERVAL_MIB: u32 = 2;
const STOP_WITHIN: Duration = Duration::from_secs(20);

pub struct Settings {
    /// The running program, which serves faulty disks.
    pub this: PathBuf,
    pub binary: PathBuf,
    pub older: Vec<PathBuf>,
    pub pause: Duration,
    pub timeout: Duration,
}

pub struct Episode<'a> {
    pub settings: &'a Settings,
    pub dir: &'a Path,
    pub counts: &'a mut Counts,
    pub site: Site,
    pub load: Load,
    consumer: Consumer,
    pub older: Option<&'a PathBuf>,
    pub has_faulty_disks: bool,
    /// The user of the load, once access control is on.
    pub application: Option<Credentials>,
    /// The directory that the next incremental backup continues.
    pub backup: Option<PathBuf>,
    /// By node.
    pub copies: BTreeMap<u64, DiskCopy>,
    names_used: u32,
}

/// No step starts after `ends`.
pub async fn run(
    plan: &Plan,
    settings: &Settings,
    dir: &Path,
    ends: Option<Instant>,
    counts: &mut Counts,
) -> anyhow::Result<()> {
    let older = plan.start.older.and_then(|index| settings.older.get(index));
    let layout = Layout {
        name: "cluster-0",
        nameservers: 1,
        nodes: plan.start.nodes,
        groups: plan.start.groups,
        has_faulty_disks: plan.start.has_faulty_disks,
    };
    let cluster = layout.prepare(settings, older.unwrap_or(&settings.binary), dir)?.start()?;
    let shell =
        Shell { binary: settings.binary.clone(), log: dir.join("commands.log"), timeout: settings.timeout };
    let mut episode = Episode {
        settings,
        dir,
        counts,
        site: Site::new(cluster, shell, plan.start.groups),
        load: Load::new(Ledger::new("ledger-0".to_owned())),
        consumer: Consumer::default(),
        older,
        has_faulty_disks: plan.start.has_faulty_disks,
        application: None,
        backup: None,
        copies: BTreeMap::new(),
        names_used: 0,
    };
    let outcome = episode.run(&plan.steps, ends).await;
    episode.counts.acknowledged += episode.load.acknowledged();
    episode.collect_counts();
    outcome
}

/// The shape of a new cluster.
pub struct Layout<'a> {
    pub name: &'a str,
    pub nameservers: u64,
    pub nodes: u64,
    pub groups: u32,
    pub has_faulty_disks: bool,
}

impl Layout<'_> {
    /// Writes the configurations into the directory `name` below `dir`.
    pub fn prepare(&self, settings: &Settings, binary: &Path, dir: &Path) -> anyhow::Result<Prepared> {
        use ledgermq_cluster::Member::Nameserver;
        let mut plan = ClusterPlan::new(&settings.this, dir.join(self.name));
        (plan.nameservers, plan.brokers, plan.groups) = (self.nameservers, self.nodes, self.groups);
        let members = (1..=self.nameservers).map(Nameserver).chain((1..=self.nodes).map(Broker));
        plan.binaries = members.map(|member| (member, binary.to_owned())).collect();
        plan.auto_create_topics = false;
        plan.segment_size_bytes = SEGMENT_MIB << 20;
        plan.faulty_disks = self.has_faulty_disks;
        let prepared = Prepared::new(plan).with_context(|| match self.has_faulty_disks {
            true => "cannot prepare a cluster on faultfs; `--without slow-disks` needs none",
            false => "cannot prepare a cluster",
        })?;
        for broker in (1..=self.nodes).map(Broker) {
            prepared.set(broker, "cluster", "name", self.name)?;
            prepared.set(broker, "storage", "snapshot_interval_bytes", SNAPSHOT_INTERVAL_MIB << 20)?;
            prepared.set(broker, "storage", "purge_margin_entries", PURGE_MARGIN_ENTRIES)?;
            prepared.set(broker, "topics", "retention_check_ms", 1_000)?;
            prepared.set(broker, "topics", "default_queues", 2)?;
        }
        Ok(prepared)
    }
}

impl Episode<'_> {
    async fn run(&mut self, steps: &[Step], ends: Option<Instant>) -> anyhow::Result<()> {
        self.begin().await.context("the first start")?;
        for (number, step) in (1..).zip(steps) {
            self.site.supervised(sleep(self.settings.pause)).await?;
            if ends.is_some_and(|ends| Instant::now() >= ends) {
                break;
            }
            let began = Instant::now();
            let evidence = self.step(step).await.with_context(|| format!("step {number}, {step}"))?;
            *self.counts.steps.entry(step.kind()).or_default() += 1;
            output::line(format_args!(
                "  {number:2} {step}: {evidence} ({:.1} s)",
                began.elapsed().as_secs_f64()
            ))?;
        }
        self.finish().await.context("the final check")
    }

    async fn begin(&mut self) -> anyhow::Result<()> {
        self.site.wait_healthy().await?;
        self.site.admin(&["topic", "create", &self.load.ledger().topic]).await?;
        self.connect_load().await?;
        self.wait_acks(10).await
    }

    async fn step(&mut self, step: &Step) -> anyhow::Result<String> {
        let evidence = match step {
            Step::AddNode { new, kill } => self.add_node(*new, *kill).await,
            Step::RemoveNode { node, is_dead } => self.remove_node(*node, *is_dead).await,
            Step::ReplaceNode { old, new, is_dead, kill } => {
                self.replace_node(*old, *new, *is_dead, *kill).await
            }
            Step::UpdateConfigs => self.update_configs().await,
            Step::AddGroup => self.add_group().await,
            Step::Backup { is_full, kill } => self.back_up_and_check(*is_full, *kill).await,
            Step::Restore { nodes } => self.restore(*nodes).await,
            Step::Recover { survivor, stale } => self.recover(*survivor, *stale).await,
            Step::Upgrade => self.roll_to(&self.settings.binary).await,
            Step::Downgrade => self.roll_to(self.older.context("the episode has no older binary")?).await,
            Step::RaiseLevel => self.raise_level().await,
            Step::Secure => self.secure().await,
            Step::Purge { group } => self.purge(*group).await,
            Step::Kill { nodes } => self.kill(nodes).await,
            Step::LoseDisk { node } => self.lose_disk(*node).await,
            Step::CopyDisk { node } => self.copy_disk(*node).await,
            Step::RollBackDisk { node } => self.roll_back_disk(*node, &[*node]).await,
            Step::ColdRollBack { node, order } => self.roll_back_disk(*node, order).await,
            Step::RestoreTwice { order } => self.restore_twice(order).await,
            Step::TrialRestore => self.trial_restore().await,
            Step::RecoverTwice { survivor, rival } => self.recover_twice(*survivor, *rival).await,
            Step::DamageSnapshot { node, group, damage } => {
                self.damage_snapshot(*node, *group, *damage).await
            }
            Step::DamageLogs { nodes } => self.damage_logs(nodes).await,
            Step::SlowDisks { sync_ms } => self.slow_disks(*sync_ms).await,
        }?;
        self.site.wait_healthy().await?;
        self.wait_acks(5).await?;
        let (ledger, affected) = (self.load.ledger(), step.affected());
        if affected.is_empty() {
            self.check(&ledger, None).await?;
        }
        for node in affected {
            self.check(&ledger, Some(node)).await?;
            // The read may have found corruption and started a repair.
            self.site.wait_healthy().await?;
        }
        self.site.end_step();
        Ok(evidence)
    }

    async fn finish(&mut self) -> anyhow::Result<()> {
        self.site.supervised(self.load.set_producer(None)).await?;
        self.load.check_no_failure()?;
        let (ledger, nodes) = (self.load.ledger(), self.site.nodes());
        self.finish_consuming(&ledger).await?;
        for node in &nodes {
            self.check(&ledger, Some(*node)).await?;
        }
        self.site.wait_healthy().await?;
        if nodes.len() > 1 {
            let (mut found, cluster) = (Found::default(), &mut self.site.cluster);
            found.states(cluster).await;
            cluster.end(STOP_WITHIN).await?;
            found.logs(&cluster.brokers().map(|member| cluster.data_dir(member)).collect::<Vec<_>>());
            let verdict = found.verdict();
            ensure!(verdict.outcome == Outcome::Valid, "{}", verdicts_as_text(&[verdict]));
        }
        output::line(format_args!("  passed: {} messages acknowledged", self.load.acknowledged())).map(drop)
    }

    /// Checks the ledger against the log of `node`, or of the current leaders. Returns the messages found.
    pub async fn check(&mut self, ledger: &Ledger, node: Option<u64>) -> anyhow::Result<Vec<Stored>> {
        let found = read(&mut self.site, ledger, node).await?;
        let source = node.map_or_else(|| "the leaders".to_owned(), |node| format!("node {node}"));
        self.counts.compared += ledger.check(&found).with_context(|| format!("read from {source}"))?;
        Ok(found)
    }

    /// Gives the load the current access points and credentials.
    pub async fn connect_load(&mut self) -> anyhow::Result<()> {
        let options = ClientOptions {
            credentials: self.application.clone(),
            total_deadline: self.settings.timeout,
            ..ClientOptions::default()
        };
        self.consumer
            .subscribe(&self.site.connect(&self.site.access_points()?).await?, &self.load.ledger().topic);
        let client = Client::connect(&self.site.access_points()?, options).await?;
        self.site.supervised(self.load.set_producer(Some(client.producer()))).await
    }

    /// Stops the consumer once it has received every message of the ledger.
    pub async fn finish_consuming(&mut self, ledger: &Ledger) -> anyhow::Result<()> {
        let consumer = &self.consumer;
        self.counts.consumed +=
            self.site.until("the consumer group", async |_| consumer.check(ledger)).await?;
        self.consumer.stop().await;
        Ok(())
    }

    pub async fn wait_acks(&mut self, more: u64) -> anyhow::Result<()> {
        let (load, goal) = (&self.load, self.load.acknowledged() + more);
        let waited = self.site.until("acknowledgements", async |_| {
            let missing = goal.saturating_sub(load.acknowledged());
            ensure!(missing == 0 || load.check_no_failure().is_err(), "{missing} of {more} did not arrive");
            Ok(())
        });
        let waited = waited.await;
        load.check_no_failure().and(waited)
    }

    /// A name for a topic, cluster or directory that is unique in the episode.
    pub fn new_name(&mut self, prefix: &str) -> String {
        self.names_used += 1;
        format!("{prefix}-{}", self.names_used)
    }

    pub fn collect_counts(&mut self) {
        self.counts.restarts_after_exit += std::mem::take(&mut self.site.restarts_after_exit);
        self.counts.commands_retried += std::mem::take(&mut self.site.commands_retried);
        self.counts.kills_during_commands += std::mem::take(&mut self.site.kills_during_commands);
    }
}

/// Reads the ledger's topic. A node forwards reads to the leader, so `node` is made the leader first, and the
/// read is retried if it did not stay the leader.
pub async fn read(site: &mut Site, ledger: &Ledger, node: Option<u64>) -> anyhow::Result<Vec<Stored>> {
    site.until("a read of all messages", async |site| {
        let access_points = match node {
            Some(node) => {
                site.lead_all(node).await?;
                site.cluster.access_point(Broker(node))?
            }
            None => site.cluster.broker_access_points(),
        };
        let client = site.connect(&access_points).await?;
        let found = site.supervised(ledger::read(client, ledger.topic.clone())).await??;
        if let Some(node) = node {
            let groups = site.cluster.status().await?.groups;
            ensure!(groups.iter().all(|group| group.leader == node), "node {node} lost its leadership");
        }
        Ok(found)
    })
    .await
}
