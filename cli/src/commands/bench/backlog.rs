//! `ledgermq bench backlog`: what a large backlog does to the latency of producers.
//!
//! | Step | Lines |
//! |---|---|
//! | `--size` is stored, three fifths of it in a topic that will expire | `fill.*` |
//! | sends at a steady rate, while a consumer reads that topic from its start and nothing of it is in the page cache | `cold_read.*` |
//! | the same, while it reads the same messages again: the share of the CPU, without the disk | `warm_read.*` |
//! | the same, from the expiry of that topic until its disk space is free on all brokers | `retention.*` |
//!
//! The quiet latency of a step is that of the consumer's pauses, or of the time just before and after the deletion.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use ledgermq_bench::backlog::{self, BacklogSpec};
use ledgermq_bench::fill::{self, FillSpec};
use ledgermq_bench::reads::FileReads;
use ledgermq_bench::steady::{Disturbance, Steady, SteadySpec};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_cluster::{Cluster, ClusterPlan, Member};
use ledgermq_proto::admin::SetTopicRetentionRequest;
use tokio::time::{Instant, sleep};

use super::own_cluster::wait_for_quiet;
use super::recovery::{forget, line, new_directory, size};
use crate::commands::time_args::seconds;

const GROUP: u32 = 1;
const EXPIRING_TOPIC: &str = "bench-expiring";
const KEPT_TOPIC: &str = "bench-kept";
const BACKLOG_MESSAGE_BYTES: usize = 16 * 1024;
const SEND_BYTES: usize = 1024;
const MIB: u64 = 1024 * 1024;
const SIZE_MIN: u64 = 300_000_000;
/// A small backlog gets smaller segments than production, so that retention has several to delete.
const SEGMENTS_MIN: u64 = 8;
const SEGMENT_BYTES_MAX: u64 = 1024 * MIB;
const START_WITHIN: Duration = Duration::from_secs(120);
const STOP_WITHIN: Duration = Duration::from_secs(20);
const FILL_WITHIN: Duration = Duration::from_secs(3600);
const DELETED_WITHIN: Duration = Duration::from_secs(3600);
/// Listing the open files of the brokers takes CPU time from the measured sends.
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct BacklogArgs {
    /// The `ledgermq` binary to measure. Default: this binary.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Total size of the backlog, from 300MB up, such as 22GB. Each broker stores a copy.
    #[arg(long, default_value = "2GB", value_name = "BYTES", value_parser = size)]
    size: u64,
    /// Number of brokers, which share the disk.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=5))]
    brokers: u64,
    /// Parent directory for the cluster's files, which are removed at the end.
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Longest reading time of each read, and the quiet time around the deletion.
    #[arg(long, default_value = "15s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Sends of 1 KiB per second, whose latency is measured.
    #[arg(long, default_value_t = 500, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    send_rate: u32,
    /// Bytes per second that the consumer reads at most.
    #[arg(long, default_value = "50MB", value_name = "BYTES", value_parser = size)]
    read_rate: u64,
    /// Worker threads per broker; 0 means one per core.
    #[arg(long, default_value_t = 1)]
    worker_threads: usize,
    /// Override a broker setting, as in `--set storage.direct_io=false`. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

pub async fn run(arguments: BacklogArgs) -> anyhow::Result<ExitCode> {
    ensure!(arguments.size >= SIZE_MIN, "--size is {} bytes; it must be at least 300MB", arguments.size);
    let binary = match &arguments.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => std::env::current_exe().context("cannot determine the path of the ledgermq executable")?,
    };
    ensure!(binary.is_file(), "--binary {}: no such file", binary.display());
    let segment_bytes = (arguments.size / SEGMENTS_MIN / MIB * MIB).min(SEGMENT_BYTES_MAX);
    let needed_bytes = arguments.size.saturating_add(3 * segment_bytes).saturating_mul(arguments.brokers);
    let dir = new_directory("--dir", &arguments.dir, needed_bytes)?;
    let mut plan = ClusterPlan::new(binary, dir.path());
    plan.brokers = arguments.brokers;
    plan.worker_threads = arguments.worker_threads;
    plan.segment_size_bytes = segment_bytes;
    plan.log = "warn,openraft=error".to_owned();
    // Retention deletes only up to a snapshot, and keeps a margin of entries.
    plan.broker_settings = vec![
        format!("storage.snapshot_interval_bytes={segment_bytes}"),
        "storage.purge_margin_entries=1000".to_owned(),
        "topics.retention_check_ms=500".to_owned(),
    ];
    plan.broker_settings.extend(arguments.settings.iter().cloned());
    let mut cluster = Cluster::start(plan)?;
    let outcome = tokio::select! {
        outcome = measure(&mut cluster, &arguments) => outcome,
        _ = crate::commands::asked_to_stop() => Err(anyhow::anyhow!("interrupted")),
    };
    let ended = cluster.stop(STOP_WITHIN).await;
    outcome.and(ended)?;
    Ok(ExitCode::SUCCESS)
}

async fn measure(cluster: &mut Cluster, arguments: &BacklogArgs) -> anyhow::Result<()> {
    cluster.wait_ready(START_WITHIN).await?;
    let leader = cluster.wait_leader(GROUP, START_WITHIN).await?;
    let (_, term) = cluster.group_and_term(GROUP).await?;
    let endpoint = format!("{};{}", cluster.access_point(leader)?, cluster.broker_access_points());
    let brokers: Vec<Member> = cluster.brokers().collect();
    let duration = Duration::from_secs(arguments.duration);

    let began = Instant::now();
    for (topic, fifths) in [(EXPIRING_TOPIC, 3), (KEPT_TOPIC, 2)] {
        let spec = FillSpec {
            endpoint: endpoint.clone(),
            topic: topic.to_owned(),
            message_size_bytes: BACKLOG_MESSAGE_BYTES,
            total_bytes: arguments.size / 5 * fifths,
            within: FILL_WITHIN,
        };
        fill::run(&spec).await.context("filling the log")?;
    }
    line("fill.bytes", arguments.size as f64, "B");
    line("fill.time", began.elapsed().as_secs_f64(), "s");
    wait_for_quiet(cluster.dir()).await;
    forget(cluster, &brokers).await?;

    let sends = SteadySpec {
        endpoint: endpoint.clone(),
        topic: KEPT_TOPIC.to_owned(),
        message_size_bytes: SEND_BYTES,
        per_second: arguments.send_rate,
    };
    let mut bytes_max = u64::MAX;
    for name in ["cold_read", "warm_read"] {
        let spec = BacklogSpec {
            endpoint: endpoint.clone(),
            topic: EXPIRING_TOPIC.to_owned(),
            bytes_per_second: arguments.read_rate,
            bytes_max,
            duration,
        };
        let (reads, steady) = (FileReads::of(cluster.pid(leader)?)?, Steady::start(&sends).await?);
        let read = backlog::read(spec).await?;
        let disturbance = steady.stop_and_compare(&read.periods).await?;
        let rate = read.bytes as f64 / read.reading_time().as_secs_f64();
        line(&format!("{name}.rate"), rate.round(), "B/s");
        let reads = FileReads::of(cluster.pid(leader)?)?.since(reads);
        line(&format!("{name}.read_from_disk"), reads.disk_bytes as f64, "B");
        show(name, &disturbance);
        bytes_max = read.bytes;
    }

    let steady = Steady::start(&sends).await?;
    sleep(duration / 2).await;
    let began = Instant::now();
    let deleted_bytes = expire(cluster, &endpoint, &brokers).await?;
    let deletion = began..Instant::now();
    sleep(duration / 2).await;
    line("retention.deleted", deleted_bytes as f64, "B");
    line("retention.time", (deletion.end - began).as_secs_f64(), "s");
    show("retention", &steady.stop_and_compare(&[deletion]).await?);
    line("elections", cluster.group_and_term(GROUP).await?.1.saturating_sub(term) as f64, "");
    Ok(())
}

pub(super) fn show(name: &str, Disturbance { during, quiet, failed }: &Disturbance) {
    line(&format!("{name}.sends_failed"), *failed as f64, "");
    for (kind, latency) in [("quiet", quiet), ("send", during)] {
        line(&format!("{name}.{kind}_p50"), latency.p50_us / 1000.0, "ms");
        line(&format!("{name}.{kind}_p99"), latency.p99_us / 1000.0, "ms");
        line(&format!("{name}.{kind}_max"), latency.max_us / 1000.0, "ms");
    }
    line(&format!("{name}.p99_to_quiet"), during.p99_us / quiet.p99_us.max(1.0), "x");
}

/// Lets the first topic expire, and returns the bytes that each broker has deleted at least.
async fn expire(cluster: &Cluster, endpoint: &str, brokers: &[Member]) -> anyhow::Result<u64> {
    let client = Client::connect(endpoint, ClientOptions::default()).await?;
    let request = SetTopicRetentionRequest { topic: EXPIRING_TOPIC.to_owned(), retention_ms: Some(1000) };
    client.admin().set_topic_retention(request).await.context("cannot shorten the retention")?;
    let deadline = Instant::now() + DELETED_WITHIN;
    loop {
        sleep(POLL).await;
        let (mut deleted_bytes, mut is_freeing) = (u64::MAX, false);
        for &broker in brokers {
            deleted_bytes = deleted_bytes.min(first_segment(cluster, broker)?);
            is_freeing |= has_deleted_segment_open(cluster.pid(broker)?)?;
        }
        if deleted_bytes > 0 && !is_freeing {
            return Ok(deleted_bytes);
        }
        ensure!(Instant::now() < deadline, "retention did not finish within {} s", DELETED_WITHIN.as_secs());
    }
}

/// A segment is named by the offset of its first byte.
fn first_segment(cluster: &Cluster, broker: Member) -> anyhow::Result<u64> {
    let files = std::fs::read_dir(cluster.log_dir(broker, GROUP))?.flatten();
    let bases = files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
    bases.min().with_context(|| format!("{broker} has no segment"))
}

fn has_deleted_segment_open(pid: u32) -> anyhow::Result<bool> {
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let mut targets = descriptors.filter_map(|descriptor| std::fs::read_link(descriptor.path()).ok());
    Ok(targets.any(|target| target.to_string_lossy().ends_with(".log (deleted)")))
}
