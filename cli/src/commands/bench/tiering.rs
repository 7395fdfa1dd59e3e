//! `ledgermq bench tiering`: how fast evicted messages are read, and what that does to the latency of producers.
//!
//! | Step | Lines |
//! |---|---|
//! | `--size` is stored in single messages of 1 KiB, a hundredth of it in a small topic, and evicted | `fill.*` |
//! | the objects are downloaded without a broker | `download.*` |
//! | one consumer reads the small topic | `small_topic.*` |
//! | one consumer reads the large topic as fast as it can | `old_read.*` |
//! | sends at a steady rate, while a consumer reads it again at `--read-rate` | `sends.*` |

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use ledgermq_backup::Store;
use ledgermq_bench::backlog::{self, BacklogSpec};
use ledgermq_bench::fill::{self, FillSpec};
use ledgermq_bench::steady::{Steady, SteadySpec};
use ledgermq_broker::config::ArchiveSection;
use ledgermq_client::{Client, ClientOptions, Position, PullOptions};
use ledgermq_cluster::{Cluster, ClusterPlan, http_get};
use ledgermq_common::limits::RECEIVE_BATCH_MESSAGES_MAX;
use ledgermq_proto::admin::ShowTieringRequest;
use tokio::time::{Instant, sleep};

use super::backlog::show;
use super::recovery::{line, new_directory, size};
use crate::commands::bucket_args::{self, BucketArgs};
use crate::commands::time_args::seconds;

const GROUP: u32 = 1;
const LARGE_TOPIC: &str = "bench-large";
const SMALL_TOPIC: &str = "bench-small";
const RECENT_TOPIC: &str = "bench-recent";
const MESSAGE_BYTES: usize = 1024;
/// The two topics take turns within so many bytes.
const ROUND_BYTES: u64 = 10_240_000;
const SEGMENT_BYTES: u64 = 64 << 20;
/// Far less than the backlog, so that the second read downloads it again.
const CACHE_BYTES: u64 = 64 << 20;
const SIZE_MIN: u64 = 200_000_000;
const DOWNLOADS_AT_ONCE: usize = 4;
const DOWNLOADED: &str = "ledgermq_tiering_downloaded_bytes_total{";
const START_WITHIN: Duration = Duration::from_secs(120);
const STOP_WITHIN: Duration = Duration::from_secs(20);
const STEP_WITHIN: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
pub struct TieringArgs {
    /// Total size of the messages, from 200MB up.
    #[arg(long, default_value = "1GB", value_name = "BYTES", value_parser = size)]
    size: u64,
    /// Directory or s3://BUCKET/PREFIX for the objects, which stay there. Default: a directory beside the cluster's files.
    #[arg(long, value_name = "DIR|URL", value_parser = bucket_args::location_parser())]
    to: Option<PathBuf>,
    /// Parent directory for the cluster's files, which are removed at the end.
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Longest reading time beside the sends.
    #[arg(long, default_value = "15s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Sends of 1 KiB per second, whose latency is measured.
    #[arg(long, default_value_t = 500, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    send_rate: u32,
    /// Bytes per second that the consumer reads at most beside the sends.
    #[arg(long, default_value = "50MB", value_name = "BYTES", value_parser = size)]
    read_rate: u64,
    /// Override a broker setting, as in `--set tiering.local_window=1m`. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
    #[command(flatten)]
    bucket: BucketArgs,
}

pub async fn run(arguments: TieringArgs) -> anyhow::Result<ExitCode> {
    ensure!(arguments.size >= SIZE_MIN, "--size is {} bytes; it must be at least 200MB", arguments.size);
    let binary = std::env::current_exe().context("cannot determine the path of the ledgermq executable")?;
    let dir = new_directory("--dir", &arguments.dir, arguments.size.saturating_mul(4))?;
    let to = arguments.to.clone().unwrap_or_else(|| dir.path().join("objects"));
    let to = if bucket_args::is_bucket(&to) { to } else { std::path::absolute(to)? };
    if !bucket_args::is_bucket(&to) {
        std::fs::create_dir_all(&to).with_context(|| format!("--to: cannot create {}", to.display()))?;
    }
    let access = arguments.bucket.access(&ArchiveSection::default());
    let mut plan = ClusterPlan::new(binary, dir.path());
    plan.worker_threads = 1;
    plan.segment_size_bytes = SEGMENT_BYTES;
    plan.log = "warn,openraft=error".to_owned();
    plan.broker_settings = vec![
        format!("storage.snapshot_interval_bytes={SEGMENT_BYTES}"),
        "topics.retention_check_ms=500".to_owned(),
        "tiering.local_window=20s".to_owned(),
        format!("tiering.cache_bytes={CACHE_BYTES}"),
        format!("tiering.url={}", to.display()),
        format!("tiering.endpoint={}", access.endpoint),
        format!("tiering.region={}", access.region),
        format!("tiering.credentials={}", access.credentials),
        format!("tiering.ca={}", access.ca),
    ];
    plan.broker_settings.retain(|setting| !setting.ends_with('='));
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

async fn measure(cluster: &mut Cluster, arguments: &TieringArgs) -> anyhow::Result<()> {
    cluster.wait_ready(START_WITHIN).await?;
    let leader = cluster.wait_leader(GROUP, START_WITHIN).await?;
    let (_, term) = cluster.group_and_term(GROUP).await?;
    let endpoint = format!("{};{}", cluster.access_point(leader)?, cluster.broker_access_points());
    let http = cluster.http_address(leader)?;

    let (began, rounds) = (Instant::now(), arguments.size / ROUND_BYTES);
    for _ in 0..rounds {
        for (topic, percent) in [(LARGE_TOPIC, 99), (SMALL_TOPIC, 1)] {
            let spec = FillSpec {
                endpoint: endpoint.clone(),
                topic: topic.to_owned(),
                message_size_bytes: MESSAGE_BYTES,
                total_bytes: ROUND_BYTES / 100 * percent,
                within: STEP_WITHIN,
            };
            fill::run(&spec).await.context("filling the log")?;
        }
    }
    line("fill.bytes", (rounds * ROUND_BYTES) as f64, "B");
    line("fill.time", began.elapsed().as_secs_f64(), "s");
    let location = wait_for_eviction(&endpoint).await?;

    let download_rate =
        download(&arguments.bucket.open(Path::new(&location), &ArchiveSection::default())?).await?;
    for (name, topic) in [("small_topic", SMALL_TOPIC), ("old_read", LARGE_TOPIC)] {
        let (before, began) = (downloaded_bytes(&http).await?, Instant::now());
        let bytes = read_all(&endpoint, topic).await? as f64;
        let rate = bytes / began.elapsed().as_secs_f64();
        line(&format!("{name}.rate"), rate.round(), "B/s");
        line(&format!("{name}.rate_to_download"), rate / download_rate, "x");
        line(&format!("{name}.downloaded_per_byte"), (downloaded_bytes(&http).await? - before) / bytes, "B");
    }

    let sends = SteadySpec {
        endpoint: endpoint.clone(),
        topic: RECENT_TOPIC.to_owned(),
        message_size_bytes: MESSAGE_BYTES,
        per_second: arguments.send_rate,
    };
    let reads = BacklogSpec {
        endpoint,
        topic: LARGE_TOPIC.to_owned(),
        bytes_per_second: arguments.read_rate,
        bytes_max: u64::MAX,
        duration: Duration::from_secs(arguments.duration),
    };
    let steady = Steady::start(&sends).await?;
    let read = backlog::read(reads).await?;
    line("sends.read_rate", (read.bytes as f64 / read.reading_time().as_secs_f64()).round(), "B/s");
    show("sends", &steady.stop_and_compare(&read.periods).await?);
    line("elections", cluster.group_and_term(GROUP).await?.1.saturating_sub(term) as f64, "");
    Ok(())
}

/// Returns the location of the objects.
async fn wait_for_eviction(endpoint: &str) -> anyhow::Result<String> {
    let client = Client::connect(endpoint, ClientOptions::default()).await?;
    let (deadline, mut location) = (Instant::now() + STEP_WITHIN, String::new());
    for topic in [LARGE_TOPIC, SMALL_TOPIC] {
        loop {
            let shown = client.admin().show_tiering(ShowTieringRequest { topic: topic.to_owned() }).await?;
            if let Some(part) = shown.parts.into_iter().find(|part| part.topic_local_messages == 0) {
                location = part.location;
                break;
            }
            ensure!(Instant::now() < deadline, "{topic} was not evicted within {} s", STEP_WITHIN.as_secs());
            sleep(Duration::from_secs(1)).await;
        }
    }
    Ok(location)
}

/// Reads all queues at once, without a limit on the rate. Returns the bytes of the bodies.
async fn read_all(endpoint: &str, topic: &str) -> anyhow::Result<u64> {
    let client = Client::connect(endpoint, ClientOptions::default()).await?;
    let consumer = client.pull_consumer(PullOptions::new("bench-backlog-readers"));
    let queues = consumer.queues(topic).await?;
    let reads = queues.iter().map(async |queue| {
        let (mut offset, end, mut bytes) = (0, consumer.offset(queue, Position::End).await?, 0);
        while offset < end {
            let pulled =
                consumer.pull(queue, offset, RECEIVE_BATCH_MESSAGES_MAX).await.context("a pull failed")?;
            bytes += pulled.messages.iter().map(|message| message.body.len() as u64).sum::<u64>();
            offset = pulled.next_offset;
        }
        anyhow::Ok(bytes)
    });
    let bytes = try_join_all(reads).await?.into_iter().sum();
    consumer.close().await;
    Ok(bytes)
}

/// Returns the bytes per second.
async fn download(store: &Store) -> anyhow::Result<f64> {
    let (objects, began) = (store.list_objects("objects").await?, Instant::now());
    let reads = objects
        .iter()
        .map(async |(name, bytes)| store.read_object(&format!("objects/{name}"), 0..*bytes, *bytes).await);
    let bytes = stream::iter(reads)
        .buffer_unordered(DOWNLOADS_AT_ONCE)
        .try_fold(0, async |sum, read| Ok(sum + read.len()));
    let bytes = bytes.await? as f64;
    let rate = bytes / began.elapsed().as_secs_f64();
    line("download.objects", objects.len() as f64, "");
    line("download.bytes", bytes, "B");
    line("download.rate", rate.round(), "B/s");
    Ok(rate)
}

async fn downloaded_bytes(http: &str) -> anyhow::Result<f64> {
    let metrics = http_get(http, "/metrics").await?.body;
    let value =
        metrics.lines().find(|line| line.starts_with(DOWNLOADED)).and_then(|line| line.rsplit(' ').next());
    Ok(value.with_context(|| format!("the broker does not export the metric {DOWNLOADED}…}}"))?.parse()?)
}
