//! A cluster of its own for a measurement, on the disk that is measured in the same sitting.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use ledgermq_bench::cost::{CostSample, written_to_disk_of};
use ledgermq_bench::disk::{self, Disk};
use ledgermq_bench::produce::Protocol;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::cluster::{Cluster, ClusterPlan, Member, Remoting, http_get};
use crate::output;

const READY_WITHIN: Duration = Duration::from_secs(60);
const STOP_WITHIN: Duration = Duration::from_secs(12);
/// As in production. Several groups share it, because each replica prepares its segments at full size.
const SEGMENT_SIZE_BYTES: u64 = 1024 * 1024 * 1024;
/// The first segments are filled with zeros in the background; measuring begins when the disk has
/// been given less than this for a second, or after this time.
const QUIET_BYTES_PER_S: u64 = 4 * 1024 * 1024;
const QUIET_WITHIN: Duration = Duration::from_secs(60);
const IS_LEADER: &str = "ledgermq_raft_is_leader{";
const LOG_BYTES: &str = "ledgermq_commitlog_written_bytes_total{";

#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// Parent directory for the cluster's files. Choose one on the disk to measure.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Worker threads per broker; 0 means one per core, as a broker does by default [default: 0 in `compare`, otherwise 1].
    #[arg(long)]
    pub worker_threads: Option<usize>,
    /// Number of broker groups on the three brokers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=32))]
    pub groups: u32,
    /// Override a broker setting, as in `--set raft.heartbeat_ms=50`. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

impl ClusterArgs {
    pub fn new_dir(&self) -> anyhow::Result<TempDir> {
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        TempDir::with_prefix_in("ledgermq-bench-", &parent).with_context(|| {
            format!("cannot create a directory in {}; choose another with --dir", parent.display())
        })
    }
}

/// What a measurement knows of its cluster.
pub struct OwnCluster {
    /// The leader first: the figures are of the broker, not of a hop that depends on luck.
    pub endpoint: String,
    /// For the protocol of RocketMQ 4.
    name_servers: String,
    /// Empty without Kafka ports. The leader is first.
    kafka: Vec<String>,
    pub disk: Disk,
    leader_http: String,
    leader_pid: u32,
    pub pids: Vec<u32>,
    pub dir: PathBuf,
}

/// Measures on a new cluster, whose files are kept where that fails.
pub async fn on_own_cluster<T, F: Future<Output = anyhow::Result<T>>>(
    arguments: &ClusterArgs,
    measure: impl FnOnce(OwnCluster) -> F,
) -> anyhow::Result<T> {
    let binary = std::env::current_exe().context("cannot determine the path of the ledgermq executable")?;
    on_cluster_of(&binary, false, arguments, measure).await
}

/// The same with the brokers of any binary, and optionally with their Kafka ports.
pub async fn on_cluster_of<T, F: Future<Output = anyhow::Result<T>>>(
    binary: &Path,
    with_kafka: bool,
    arguments: &ClusterArgs,
    measure: impl FnOnce(OwnCluster) -> F,
) -> anyhow::Result<T> {
    let dir = arguments.new_dir()?;
    let disk = disk::measure(dir.path())?;
    let mut plan = ClusterPlan::new(binary.to_owned(), dir.path());
    plan.worker_threads = arguments.worker_threads.unwrap_or(1);
    plan.groups = arguments.groups;
    plan.segment_size_bytes = SEGMENT_SIZE_BYTES / u64::from(arguments.groups.next_power_of_two());
    plan.broker_settings = arguments.settings.clone();
    plan.log = "warn".to_owned();
    plan.remoting = Remoting::Free;
    plan.kafka = with_kafka;
    let mut cluster = Cluster::start(plan)?;
    let measured = async {
        let own = wait_for(&mut cluster, arguments.groups, dir.path(), disk).await?;
        measure(own).await
    };
    let outcome = tokio::select! {
        outcome = measured => outcome,
        _ = crate::commands::asked_to_stop() => Err(anyhow::anyhow!("interrupted")),
    };
    let _ = cluster.stop(STOP_WITHIN).await;
    if outcome.is_err() {
        output::note(format_args!("cluster files and logs: {}", dir.keep().display()));
    }
    outcome
}

async fn wait_for(cluster: &mut Cluster, groups: u32, dir: &Path, disk: Disk) -> anyhow::Result<OwnCluster> {
    cluster.wait_ready(READY_WITHIN).await?;
    // The nodes that routes of RocketMQ 4 name. This also leaves the balancer nothing to do during the measurement.
    for (group, broker) in (1..=groups).zip(Vec::from_iter(cluster.brokers()).into_iter().cycle()) {
        cluster.transfer(&format!("group-{group}"), broker).await?;
    }
    let leader = cluster.wait_leader(1, READY_WITHIN).await?;
    let endpoint = format!("{};{}", cluster.access_point(leader)?, cluster.broker_access_points());
    let name_servers = cluster.remoting_nameservers();
    let leader_http = cluster.http_address(leader)?;
    let leader_pid = cluster.pid(leader)?;
    let members: Vec<Member> = cluster.members().collect();
    let followers = members.iter().copied().filter(|member| *member != leader);
    let kafka =
        [leader].into_iter().chain(followers).filter_map(|of| cluster.kafka_address(of).ok()).collect();
    let pids = members.into_iter().map(|member| cluster.pid(member)).collect::<anyhow::Result<Vec<_>>>()?;
    wait_for_quiet(dir).await;
    Ok(OwnCluster { endpoint, name_servers, kafka, disk, leader_http, leader_pid, pids, dir: dir.to_owned() })
}

pub async fn wait_for_quiet(dir: &Path) {
    let until = tokio::time::Instant::now() + QUIET_WITHIN;
    let Some(mut before) = written_to_disk_of(dir) else { return };
    while tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(now) = written_to_disk_of(dir) else { return };
        if now.saturating_sub(before) < QUIET_BYTES_PER_S {
            return;
        }
        before = now;
    }
}

impl OwnCluster {
    /// Where clients connect, the best first. The other protocols name all their nodes in one endpoint.
    pub fn endpoints_for(&self, protocol: Protocol) -> Vec<String> {
        match protocol {
            Protocol::Kafka => self.kafka.clone(),
            Protocol::Remoting => vec![self.name_servers.clone()],
            Protocol::MinimalGrpc => self.endpoint.split(';').map(str::to_owned).collect(),
            _ => vec![self.endpoint.clone()],
        }
    }

    /// What kills the broker that led at the start, which must still lead.
    pub async fn leader_killer(&self) -> anyhow::Result<impl FnOnce() -> anyhow::Result<()>> {
        let metrics = http_get(&self.leader_http, "/metrics").await?.body;
        let leads = metrics.lines().any(|line| line.starts_with(IS_LEADER) && line.ends_with(" 1"));
        anyhow::ensure!(
            leads,
            "a leader election occurred during the measurement; stop other programs and run it again"
        );
        // It is a child that nobody has waited for, so the id is still its own.
        let pid = Pid::from_raw(self.leader_pid.try_into()?).context("the leader has no process id")?;
        Ok(move || Ok(kill_process(pid, Signal::KILL)?))
    }

    /// What all its processes used so far.
    pub fn cost(&self) -> anyhow::Result<CostSample> {
        CostSample::take(&self.pids, Some(&self.dir))
    }

    /// Bytes the leader wrote to its CommitLog so far.
    pub async fn log_bytes(&self) -> anyhow::Result<u64> {
        log_bytes(&self.leader_http).await
    }
}

/// Bytes the broker with this HTTP port wrote to its CommitLogs so far.
pub async fn log_bytes(http: &str) -> anyhow::Result<u64> {
    let metrics = http_get(http, "/metrics").await?.body;
    let samples = metrics.lines().filter(|line| line.starts_with(LOG_BYTES));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
    values
        .reduce(|sum, value| sum + value)
        .with_context(|| format!("the broker does not export the metric {LOG_BYTES}…}}"))
}
