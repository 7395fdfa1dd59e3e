//! `ledgermq bench compaction`: the disk space, writes and memory of one broker with a table under steady updates.
//!
//! The table is one queue, which is the most work for a pass. It is filled before the topic becomes compacted, so the
//! memory at that point is the broker's without compaction.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use ledgermq_bench::cost::named_number;
use ledgermq_bench::table::{self, KEY_BYTES, Table};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_cluster::{Cluster, ClusterPlan};
use ledgermq_common::topic_config::{CLEANUP_POLICY, SEGMENT_BYTES};
use ledgermq_proto::admin::{ConfigureTopicRequest, CreateTopicRequest};
use tokio::time::{Instant, sleep};

use super::recovery::{line, new_directory};

const TOPIC: &str = "bench-table";
const MIB: u64 = 1024 * 1024;
/// Of a segment, and of the head of the queue.
const UNIT_BYTES: u64 = 32 * MIB;
const WITHIN: Duration = Duration::from_secs(60);
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
const KEYS_CHECKED: u64 = 200;

#[derive(Debug, Args)]
pub struct CompactionArgs {
    /// Keys of the table, each of 16 bytes.
    #[arg(long, default_value_t = 1_000_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
    /// Size of each value.
    #[arg(long, default_value_t = 256, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1..=65_536))]
    value_size: u64,
    /// Updates per key, on average.
    #[arg(long, default_value_t = 3, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    updates: u64,
    /// Updates per second.
    #[arg(long, default_value_t = 50_000, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    send_rate: u64,
    /// Parent directory for the broker's files, which are removed at the end.
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// The `ledgermq` binary to measure. Default: this binary.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

impl CompactionArgs {
    fn live_bytes(&self) -> u64 {
        self.keys * (KEY_BYTES + self.value_size)
    }
}

pub async fn run(arguments: CompactionArgs) -> anyhow::Result<ExitCode> {
    let binary = arguments.binary.as_ref().map_or_else(std::env::current_exe, std::path::absolute)?;
    let dir = new_directory("--dir", &arguments.dir, 4 * (arguments.live_bytes() + UNIT_BYTES))?;
    let mut plan = ClusterPlan::new(binary, dir.path());
    (plan.brokers, plan.kafka, plan.segment_size_bytes) = (1, true, UNIT_BYTES);
    plan.broker_settings = vec!["topics.retention_check_ms=500".to_owned()];
    let mut cluster = Cluster::start(plan)?;
    let outcome = tokio::select! {
        outcome = measure(&mut cluster, &arguments) => outcome,
        _ = crate::commands::asked_to_stop() => Err(anyhow::anyhow!("interrupted")),
    };
    outcome.and(cluster.stop(WITHIN).await)?;
    Ok(ExitCode::SUCCESS)
}

async fn measure(cluster: &mut Cluster, arguments: &CompactionArgs) -> anyhow::Result<()> {
    let CompactionArgs { keys, value_size, updates, send_rate, .. } = *arguments;
    cluster.wait_ready(WITHIN).await?;
    let broker = cluster.wait_leader(1, WITHIN).await?;
    let (pid, data_dir) = (cluster.pid(broker)?, cluster.data_dir(broker));
    let of_process =
        |file: &str, name: &str| named_number(&std::fs::read_to_string(format!("/proc/{pid}/{file}"))?, name);
    let client = Client::connect(&cluster.access_point(broker)?, ClientOptions::default()).await?;
    client
        .admin()
        .create_topic(CreateTopicRequest { name: TOPIC.to_owned(), queues: 1, ..Default::default() })
        .await?;
    let table = Table::connect(&cluster.kafka_address(broker)?, TOPIC, keys, value_size as usize).await?;
    table.write(keys, u64::MAX).await.context("filling the table")?;

    let (began, written, memory_kib) =
        (Instant::now(), of_process("io", "wchar:")?, of_process("status", "RssAnon:")?);
    let settings = [CLEANUP_POLICY.to("compact"), SEGMENT_BYTES.to(UNIT_BYTES)].into();
    client
        .admin()
        .configure_topic(ConfigureTopicRequest { name: TOPIC.to_owned(), groups: Vec::new(), settings })
        .await?;
    let (mut disk_max, mut memory_max_kib) = (0, memory_kib);
    let mut updating = std::pin::pin!(table.write(keys * updates, send_rate));
    loop {
        disk_max = files_below(&data_dir).values().sum::<u64>().max(disk_max);
        memory_max_kib = of_process("status", "RssAnon:")?.max(memory_max_kib);
        tokio::select! {
            updated = &mut updating => break updated.context("updating the table")?,
            () = sleep(SAMPLE_EVERY) => {}
        }
    }
    let (elapsed, written) = (began.elapsed(), of_process("io", "wchar:")? - written);
    for key in (0..KEYS_CHECKED).map(|number| table::key(keys * number / KEYS_CHECKED)) {
        ensure!(client.key_reader().latest(TOPIC, &key).await?.is_some(), "key {key} is lost");
    }

    let live = arguments.live_bytes();
    line("updates", ((keys * updates) as f64 / elapsed.as_secs_f64()).round(), "/s");
    line("live", (live / MIB) as f64, "MiB");
    line("disk.max", (disk_max / MIB) as f64, "MiB");
    // Three times the live data, the head, and two segments.
    line("disk.target", (3 * (live + UNIT_BYTES) / MIB) as f64, "MiB");
    line("written_per_byte_sent", written as f64 / (live * updates) as f64, "x");
    line("memory.without_compaction", (memory_kib / 1024) as f64, "MiB");
    line("memory.max", (memory_max_kib / 1024) as f64, "MiB");
    Ok(())
}

/// The allocated bytes by inode, so that hard links count once. Files may vanish meanwhile.
fn files_below(directory: &Path) -> BTreeMap<u64, u64> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => files.extend(files_below(&entry.path())),
            metadata => files.extend(metadata.map(|of| (of.ino(), of.blocks() * 512))),
        }
    }
    files
}
