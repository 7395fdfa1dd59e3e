//! `ledgermq bench`: the load generator on the command line.

mod backlog;
mod compaction;
mod compare;
mod kinds;
mod local;
mod mqtt;
mod mqtt_fleet;
mod own_cluster;
mod peers;
mod recovery;
mod rounds;
mod snapshots;
mod stream;
mod tiering;
mod topics;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand, ValueEnum};
use ledgermq_bench::consume::{self, ConsumeSpec};
use ledgermq_bench::cost::CostSample;
use ledgermq_bench::delayed::{self, DelayedSpec};
use ledgermq_bench::disk::{self, Disk};
use ledgermq_bench::end_to_end::{self, EndToEndSpec};
use ledgermq_bench::produce::{self, ProduceSpec, Spread};
use ledgermq_client::Client;
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::MessageType;
use serde_json::{Value, json};

use super::connection::ConnectionArgs;
use super::time_args::seconds;
use crate::output;

#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure send throughput with a fixed number of requests in flight, or latency at a fixed rate.
    Produce(ProduceArgs),
    /// Measure receive and acknowledgement throughput.
    Consume(ConsumeArgs),
    /// Measure end-to-end latency, one message at a time.
    EndToEnd(EndToEndArgs),
    /// Measure delayed messages: delivery lateness with many pending timers, and firing throughput.
    Delayed(DelayedArgs),
    /// Measure the disk's fdatasync latency and sequential throughput.
    Disk {
        /// Directory on the disk to measure.
        #[arg(long, default_value = ".", value_name = "DIR")]
        disk_dir: PathBuf,
    },
    /// Start a local cluster and compare its performance with the targets.
    Local(local::LocalArgs),
    /// Run the same workloads against LedgerMQ, NATS, Kafka, RabbitMQ and RocketMQ on this machine.
    Compare(compare::CompareArgs),
    /// Start a local cluster and benchmark each message type.
    Kinds(kinds::KindsArgs),
    /// Start a local cluster, and compare the SDK's stream consumer with receive loops on a backlog.
    Stream(stream::StreamArgs),
    /// Start a local cluster with a large backlog, and measure send latency during cold reads and retention.
    Backlog(backlog::BacklogArgs),
    /// Start a local cluster with tiering, and measure reads of evicted messages beside a plain download.
    Tiering(tiering::TieringArgs),
    /// Start a local broker with a compacted table, and measure disk space, writes and memory under steady updates.
    Compaction(compaction::CompactionArgs),
    /// Measure the cost of snapshots on one broker, and the memory needed to start from a snapshot.
    Snapshots(snapshots::SnapshotsArgs),
    /// Start a local cluster with a large log, and measure startup and catch-up time.
    Recovery(recovery::RecoveryArgs),
    /// Start a local cluster with many topics, and measure their creation, memory, failover and restart.
    Topics(topics::TopicsArgs),
    /// Measure MQTT: QoS 1 throughput, and the cost of many subscribers.
    Mqtt(mqtt::MqttArgs),
}

/// Options shared by the benchmarks.
#[derive(Debug, Clone, Args)]
pub struct RunArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Topic to use. It is created if it does not exist.
    #[arg(long, default_value = "bench")]
    topic: String,
    /// Measurement duration.
    #[arg(long, default_value = "10s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Warm-up time, excluded from the results.
    #[arg(long, default_value = "2s", value_parser = seconds, value_name = "TIME")]
    warm_up: u64,
    /// Id of a local server process whose CPU and memory usage is measured. May be repeated.
    #[arg(long = "server-pid", value_name = "PID")]
    server_pids: Vec<u32>,
    /// The servers' data directory. Also benchmarks its disk and counts the writes to it during the run.
    #[arg(long, value_name = "DIR")]
    disk_dir: Option<PathBuf>,
    /// Number of load generator threads. More than one makes the generator less efficient.
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct ProduceArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Message body size.
    #[arg(long, default_value_t = 1024, value_name = "BYTES")]
    message_size: usize,
    /// Requests in flight per producer.
    #[arg(long, default_value_t = 64)]
    in_flight: usize,
    /// Send this many evenly spread requests per second, however many are in flight. Latency counts from the time
    /// when a request was due.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "in_flight")]
    rate: Option<u32>,
    /// Number of producers, each with its own connection.
    #[arg(long, default_value_t = 8)]
    producers: usize,
    /// Messages per request.
    #[arg(long, default_value_t = 1, value_parser = batch_size)]
    batch: usize,
    /// Wire protocol. RocketMQ 4 clients use `remoting`.
    #[arg(long, value_enum, default_value_t = Protocol::Grpc)]
    protocol: Protocol,
    /// Name server addresses for `--protocol remoting`, separated by `;`.
    #[arg(long, default_value = "127.0.0.1:9876", value_name = "NAME SERVERS")]
    name_servers: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Protocol {
    Grpc,
    Remoting,
}

#[derive(Debug, Args)]
pub struct ConsumeArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Consumer group.
    #[arg(long, default_value = "bench-readers")]
    group: String,
    /// Number of consumers, each with its own connection.
    #[arg(long, default_value_t = 4)]
    consumers: usize,
    /// Receive requests in flight per consumer.
    #[arg(long, default_value_t = 4)]
    in_flight: usize,
    /// Maximum number of messages per receive.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=32))]
    batch: u32,
}

#[derive(Debug, Args)]
pub struct EndToEndArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Consumer group.
    #[arg(long, default_value = "bench-end-to-end-readers")]
    group: String,
    /// Message body size.
    #[arg(long, default_value_t = 1024, value_name = "BYTES")]
    message_size: usize,
    /// Number of messages to send.
    #[arg(long, default_value_t = 2_000)]
    messages: u32,
}

#[derive(Debug, Args)]
pub struct DelayedArgs {
    #[command(flatten)]
    run: RunArgs,
    /// Number of pending timers that are due hours later.
    #[arg(long, default_value_t = 1_000_000)]
    waiting: u64,
    /// Number of delayed messages whose lateness is measured.
    #[arg(long, default_value_t = 1_000)]
    probes: u32,
    /// Number of probes per second.
    #[arg(long, default_value_t = 50)]
    probes_per_second: u32,
    /// Number of timers that are due at the same time.
    #[arg(long, default_value_t = 100_000)]
    storm: u64,
    /// Message body size.
    #[arg(long, default_value_t = 100, value_name = "BYTES")]
    message_size: usize,
}

pub fn run(command: BenchCommand) -> anyhow::Result<ExitCode> {
    match command {
        BenchCommand::Produce(arguments) => {
            on_threads(arguments.run.threads, async move { show(&arguments.run, produce(&arguments).await?) })
        }
        BenchCommand::Consume(arguments) => {
            on_threads(arguments.run.threads, async move { show(&arguments.run, consume(&arguments).await?) })
        }
        BenchCommand::EndToEnd(arguments) => {
            on_threads(
                arguments.run.threads,
                async move { show(&arguments.run, end_to_end(&arguments).await?) },
            )
        }
        BenchCommand::Delayed(arguments) => {
            on_threads(arguments.run.threads, async move { show(&arguments.run, delayed(&arguments).await?) })
        }
        BenchCommand::Disk { disk_dir } => {
            output::line(disk_as_json(&disk::measure(&disk_dir)?))?;
            Ok(ExitCode::SUCCESS)
        }
        BenchCommand::Local(arguments) => on_threads(1, local::run(arguments)),
        BenchCommand::Compare(arguments) => on_threads(1, compare::run(arguments)),
        BenchCommand::Kinds(arguments) => on_threads(1, kinds::run(arguments)),
        BenchCommand::Stream(arguments) => on_threads(1, stream::run(arguments)),
        BenchCommand::Backlog(arguments) => on_threads(1, backlog::run(arguments)),
        BenchCommand::Tiering(arguments) => on_threads(1, tiering::run(arguments)),
        BenchCommand::Compaction(arguments) => on_threads(1, compaction::run(arguments)),
        BenchCommand::Snapshots(arguments) => on_threads(1, snapshots::run(arguments)),
        BenchCommand::Recovery(arguments) => on_threads(1, recovery::run(arguments)),
        BenchCommand::Topics(arguments) => on_threads(1, topics::run(arguments)),
        BenchCommand::Mqtt(arguments) => on_threads(1, mqtt::run(arguments)),
    }
}

async fn produce(arguments: &ProduceArgs) -> anyhow::Result<Value> {
    let run = &arguments.run;
    create_topic(run).await?;
    let (protocol, endpoint) = match arguments.protocol {
        Protocol::Grpc => (produce::Protocol::Grpc, &run.connection.target()?.access_points.to_string()),
        Protocol::Remoting => (produce::Protocol::Remoting, &arguments.name_servers),
    };
    let spec = ProduceSpec {
        protocol,
        endpoint: endpoint.clone(),
        options: match arguments.protocol {
            Protocol::Grpc => run.connection.target()?.options()?,
            Protocol::Remoting => run.connection.options_for("--name-servers")?,
        },
        topic: run.topic.clone(),
        message_size_bytes: arguments.message_size,
        in_flight: arguments.in_flight,
        producers: arguments.producers,
        batch: arguments.batch,
        warm_up: Duration::from_secs(run.warm_up),
        duration: Duration::from_secs(run.duration),
    };
    let mut samples = Samples::new(run);
    let report = {
        let (start, end) = samples.both();
        produce::run_spread(&spec, Spread { per_second: arguments.rate, ..Spread::default() }, start, end)
            .await?
    };
    let cost = samples.cost(report.messages)?;
    Ok(json!({
        "kind": "produce",
        "message_size_bytes": arguments.message_size,
        "producers": arguments.producers,
        "in_flight": arguments.in_flight,
        "rate": arguments.rate,
        "batch": arguments.batch,
        "result": report,
        "server_cost": cost,
    }))
}

async fn consume(arguments: &ConsumeArgs) -> anyhow::Result<Value> {
    let run = &arguments.run;
    create_topic(run).await?;
    let spec = ConsumeSpec {
        endpoint: run.connection.target()?.access_points.to_string(),
        options: run.connection.target()?.options()?,
        topic: run.topic.clone(),
        group: arguments.group.clone(),
        consumers: arguments.consumers,
        in_flight: arguments.in_flight,
        batch: arguments.batch,
        warm_up: Duration::from_secs(run.warm_up),
        duration: Duration::from_secs(run.duration),
    };
    let mut samples = Samples::new(run);
    let report = {
        let (start, end) = samples.both();
        consume::run(&spec, start, end).await?
    };
    let cost = samples.cost(report.messages)?;
    Ok(json!({
        "kind": "consume",
        "consumers": arguments.consumers,
        "in_flight": arguments.in_flight,
        "batch": arguments.batch,
        "result": report,
        "server_cost": cost,
    }))
}

async fn end_to_end(arguments: &EndToEndArgs) -> anyhow::Result<Value> {
    let run = &arguments.run;
    create_topic(run).await?;
    let spec = EndToEndSpec {
        endpoint: run.connection.target()?.access_points.to_string(),
        options: run.connection.target()?.options()?,
        topic: run.topic.clone(),
        group: arguments.group.clone(),
        message_size_bytes: arguments.message_size,
        messages: arguments.messages,
    };
    let report = end_to_end::run(&spec).await?;
    Ok(json!({
        "kind": "end_to_end",
        "message_size_bytes": arguments.message_size,
        "result": report,
    }))
}

async fn delayed(arguments: &DelayedArgs) -> anyhow::Result<Value> {
    let run = &arguments.run;
    let spec = DelayedSpec {
        endpoint: run.connection.target()?.access_points.to_string(),
        options: run.connection.target()?.options()?,
        topic: run.topic.clone(),
        waiting: arguments.waiting,
        probes: arguments.probes,
        probes_per_second: arguments.probes_per_second,
        storm: arguments.storm,
        message_size_bytes: arguments.message_size,
    };
    let mut samples = Samples::new(run);
    let report = {
        let (start, end) = samples.both();
        start();
        let report = delayed::run(&spec).await?;
        end();
        report
    };
    let cost = samples.cost(report.waiting + report.probes + report.storm)?;
    Ok(json!({
        "kind": "delayed",
        "message_size_bytes": arguments.message_size,
        "result": report,
        "server_cost": cost,
    }))
}

/// Prints a result, with the disk beside it when it was asked for.
fn show(run: &RunArgs, mut result: Value) -> anyhow::Result<ExitCode> {
    if let (Some(dir), Some(object)) = (&run.disk_dir, result.as_object_mut()) {
        object.insert("disk".to_owned(), disk_as_json(&disk::measure(dir)?));
    }
    if run.json {
        output::line(result)?;
    } else {
        print_flat("", &result)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print_flat(name: &str, value: &Value) -> anyhow::Result<()> {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields {
                let below = if name.is_empty() { field.clone() } else { format!("{name}.{field}") };
                print_flat(&below, value)?;
            }
        }
        Value::Null => {}
        Value::Number(number) if number.is_f64() => {
            output::line(format_args!("{name:<44} {:>16.1}", number.as_f64().unwrap_or(0.0)))?;
        }
        other => {
            output::line(format_args!("{name:<44} {other:>16}"))?;
        }
    }
    Ok(())
}

fn disk_as_json(disk: &Disk) -> Value {
    json!({
        "fdatasync_p50_us": disk.fdatasync.p50_us,
        "fdatasync_p99_us": disk.fdatasync.p99_us,
        "sequential_bytes_per_second": disk.sequential_bytes_per_second,
    })
}

fn disk_in_words(disk: &Disk) -> String {
    format!(
        "disk: fdatasync of 4 KiB p50 {:.0} µs, p99 {:.0} µs; sequential {:.2} GB/s",
        disk.fdatasync.p50_us,
        disk.fdatasync.p99_us,
        disk.sequential_bytes_per_second / 1e9,
    )
}

async fn create_topic(run: &RunArgs) -> anyhow::Result<()> {
    create(&run.connection.connect().await?, &run.topic, MessageType::Normal).await
}

async fn create(client: &Client, topic: &str, message_type: MessageType) -> anyhow::Result<()> {
    let admin = client.admin();
    let known = admin.list_topics(ledgermq_proto::admin::ListTopicsRequest {}).await?;
    if known.topics.iter().any(|known| known.name == topic) {
        return Ok(());
    }
    let request = CreateTopicRequest {
        name: topic.to_owned(),
        queues: 8,
        message_type: message_type as i32,
        groups: Vec::new(),
    };
    admin.create_topic(request).await.with_context(|| format!("cannot create topic {topic}"))?;
    Ok(())
}

/// What the servers had used at the start and at the end of the counted time.
struct Samples {
    pids: Vec<u32>,
    disk_dir: Option<PathBuf>,
    start: Option<anyhow::Result<CostSample>>,
    end: Option<anyhow::Result<CostSample>>,
}

impl Samples {
    fn new(run: &RunArgs) -> Self {
        Self { pids: run.server_pids.clone(), disk_dir: run.disk_dir.clone(), start: None, end: None }
    }

    fn both(&mut self) -> (impl FnOnce() + '_, impl FnOnce() + '_) {
        let Self { pids, disk_dir, start, end } = self;
        let (pids, disk_dir) = (&*pids, disk_dir.as_deref());
        (
            move || *start = Some(CostSample::take(pids, disk_dir)),
            move || *end = Some(CostSample::take(pids, disk_dir)),
        )
    }

    fn cost(self, messages: u64) -> anyhow::Result<Option<ledgermq_bench::cost::Cost>> {
        match (self.pids.is_empty(), self.start, self.end) {
            (false, Some(start), Some(end)) => Ok(Some(start?.until(&end?, messages))),
            _ => Ok(None),
        }
    }
}

fn on_threads<T>(threads: usize, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    if threads <= 1 { super::block_on(work) } else { super::block_on_with_workers(threads, work) }
}

fn batch_size(text: &str) -> Result<usize, String> {
    let max = ledgermq_common::limits::SEND_BATCH_MESSAGES_MAX;
    match text.parse() {
        Ok(size) if (1..=max).contains(&size) => Ok(size),
        _ => Err(format!("expected a whole number from 1 to {max}")),
    }
}
