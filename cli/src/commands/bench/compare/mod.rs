//! `ledgermq bench compare`: the same loads against LedgerMQ and other brokers, three replicas each.
//!
//! The brokers take turns, and every second round reverses their order, so that a machine whose speed drifts treats
//! all alike. Each turn has a new cluster and the machine to itself, and ends with the death of the leader.
//!
//! | A broker | What happens |
//! |---|---|
//! | cannot be installed | left out, with what to install |
//! | does not start, or stops answering | its files are kept, the others go on, and the exit code is 1 |
//! | rejects sends | they are counted beside the rate, and are no part of it |
//! | loses a message of the whole path | the same as if it stopped answering |

mod chart;
mod loads;
mod path;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use ledgermq_bench::conditions::{SlowSyncs, delay_loopback};
use ledgermq_bench::failover::{self, FailoverReport};
use ledgermq_bench::produce::Protocol;
use ledgermq_bench::whole_path::PREFETCH;
use ledgermq_client::{Client, ClientOptions};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::MessageType;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use serde_json::json;

use self::loads::{FAILOVER, Measured, ONE, PARTITIONED_TOPIC, PARTITIONS, Plan, TOPIC, Target};
use self::path::{PathArgs, PathMeasured, PathPlan};
use super::own_cluster::{ClusterArgs, OwnCluster, on_cluster_of, wait_for_quiet};
use super::peers::{KAFKA, Peer, PeerCluster, PeerName};
use super::rounds::{alternating, binaries};
use super::{create, disk_as_json, disk_in_words};
use crate::commands::time_args::seconds;
use crate::output;

#[derive(Debug, Args)]
pub struct CompareArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Brokers to compare with LedgerMQ. Those ending in `-sync` sync every write, as LedgerMQ does.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "nats-sync,kafka-sync,rabbitmq,nats,kafka,rocketmq",
        value_name = "BROKERS"
    )]
    with: Vec<PeerName>,
    /// Protocols over which LedgerMQ is measured.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "grpc,sdk,remoting,kafka")]
    protocols: Vec<OwnProtocol>,
    /// Also measure the brokers of another `ledgermq` binary, with the load generator of this one.
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Run only the workloads whose name contains this text. May be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Number of rounds for each broker. The table shows the medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measurement duration of each workload.
    #[arg(long, default_value = "5s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Load before the measurements of a broker that runs on the JVM, which compiles its code meanwhile. The time is
    /// divided among the selected sends, and is spent again before the whole path. On two cores, RocketMQ's rate
    /// is still rising after 80 s.
    #[arg(long, default_value = "40s", value_parser = seconds, value_name = "TIME")]
    jvm_warm_up: u64,
    /// Messages per second of the evenly spread load.
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..))]
    send_rate: u32,
    /// Add this many milliseconds to every sync of every broker during the measurements.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    sync_delay_ms: Option<u64>,
    /// Add this many milliseconds to every round trip, among the nodes and to their clients. Needs root and `ip`.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    round_trip_ms: Option<u64>,
    #[command(flatten)]
    path: PathArgs,
    /// Write a chart of latency against load to this file, as SVG.
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Directory that the other brokers are installed in and kept [default: ~/.cache/ledgermq/peers].
    #[arg(long, value_name = "DIR")]
    peers_dir: Option<PathBuf>,
    /// Print the results of every round as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OwnProtocol {
    /// Single messages, from a publisher as minimal as those for the other brokers.
    Grpc,
    /// gRPC through the Rust SDK.
    Sdk,
    Remoting,
    Kafka,
}

struct Contender {
    name: String,
    kind: Kind,
}

enum Kind {
    Own { binary: PathBuf, protocol: Protocol },
    Peer(Peer),
}

/// One broker in one round.
#[derive(Serialize)]
struct Turn {
    broker: String,
    round: u32,
    acknowledged_means: &'static str,
    /// Of all its processes, with `--sync-delay-ms`.
    delayed_syncs: Option<u64>,
    #[serde(flatten)]
    results: Results,
}

/// A workload is missing if it was not selected, or if the broker's protocol cannot run it.
#[derive(Serialize)]
struct Results {
    idle_cpu_percent: Option<f64>,
    loads: Vec<Measured>,
    whole_path: Vec<PathMeasured>,
    failover: Option<FailoverReport>,
}

impl Results {
    fn new(idle_cpu_percent: Option<f64>, loads: Vec<Measured>) -> Self {
        Self { idle_cpu_percent, loads, whole_path: Vec::new(), failover: None }
    }
}

pub async fn run(mut arguments: CompareArgs) -> anyhow::Result<ExitCode> {
    ensure!(arguments.duration > 0, "--duration is 0; it must be at least 1s");
    arguments.cluster.worker_threads.get_or_insert(0);
    // For the fleet. The brokers inherit it.
    let open_files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: open_files.maximum, ..open_files })
        .context("cannot raise the limit on open files")?;
    let [duration, jvm_warm_up] = [arguments.duration, arguments.jvm_warm_up].map(Duration::from_secs);
    let mut plan = Plan::new(
        &arguments.only,
        duration,
        arguments.send_rate,
        PathPlan::new(&arguments.path, duration, jvm_warm_up),
    )?;
    if let Some(file) = &arguments.chart {
        ensure!(!plan.path.rates().is_empty(), "--chart needs the latency workloads; add --only latency");
        let has_parent = std::path::absolute(file)?.parent().is_some_and(Path::is_dir);
        ensure!(has_parent, "the directory of --chart {} does not exist", file.display());
        ensure!(!file.is_dir(), "--chart {} is a directory; name a file", file.display());
    }
    let (scratch, tools) = (arguments.cluster.new_dir()?, arguments.tools()?);
    let mut contenders = arguments.own_contenders()?;
    // Installation may compile, so it is finished before anything is measured.
    for peer in arguments.with.iter().filter_map(|name| name.peer()) {
        match PeerCluster::new(peer, scratch.path(), &tools)?.prepare().await {
            Ok(version) => contenders.push(Contender { name: peer.title(&version), kind: Kind::Peer(peer) }),
            Err(error) => output::note(format_args!("skipping {}: {error:#}", peer.name)),
        }
    }
    if plan.needs_kafka_tools() && contenders.iter().any(|of| of.protocol() == Protocol::Kafka) {
        let kafka = PeerCluster::new(KAFKA, scratch.path(), &tools)?;
        match kafka.prepare().await {
            Ok(_) => plan.kafka_tools = Some(kafka),
            Err(error) => output::note(format_args!("skipping ProducerPerformance: {error:#}")),
        }
    }
    if contenders.iter().any(Contender::serves_java_sdk)
        && let Err(error) = plan.path.prepare_java_sdk(scratch.path(), &tools).await
    {
        output::note(format_args!("skipping the RocketMQ Java SDK: {error:#}"));
    }
    contenders
        .retain(|contender| plan.has_work_for(contender.protocol()) || plan.path.has_work_for(contender));
    ensure!(
        !contenders.is_empty(),
        "none of the brokers can run these workloads; change --only or --protocols"
    );
    let disk = ledgermq_bench::disk::measure(scratch.path())?;
    // The installations above need the real network.
    if let Some(ms) = arguments.round_trip_ms {
        delay_loopback(Duration::from_millis(ms)).context("--round-trip-ms")?;
    }
    let slow_syncs = arguments.sync_delay_ms.map(|ms| SlowSyncs::install(Duration::from_millis(ms)));
    plan.slow_syncs = slow_syncs.transpose().context("--sync-delay-ms")?;
    let (mut turns, mut exit) = (Vec::new(), ExitCode::SUCCESS);
    for (round, contender) in alternating(&contenders, arguments.rounds) {
        output::note(format_args!("round {round} of {}: {}", arguments.rounds, contender.name));
        let results = tokio::select! {
            biased;
            _ = crate::commands::asked_to_stop() => anyhow::bail!("interrupted"),
            results = contender.turn(&arguments, &plan, &tools) => results,
        };
        let delayed_syncs = plan.slow_syncs.as_ref().map(SlowSyncs::switch_off);
        match results {
            Ok(results) => {
                let (broker, acknowledged_means) = (contender.name.clone(), contender.promise());
                turns.push(Turn { broker, round, acknowledged_means, delayed_syncs, results });
            }
            Err(error) => {
                output::note(format_args!("{}: {error:#}", contender.name));
                exit = ExitCode::FAILURE;
            }
        }
    }
    let names: Vec<&str> = contenders.iter().map(|contender| contender.name.as_str()).collect();
    if arguments.json {
        output::line(json!({
            "disk": disk_as_json(&disk),
            "sync_delay_ms": arguments.sync_delay_ms,
            "round_trip_ms": arguments.round_trip_ms,
            "cumulative_acks": plan.path.has_cumulative_acks,
            "turns": turns,
        }))?;
    } else {
        output::line(disk_in_words(&disk))?;
        for (what, ms) in [("sync", arguments.sync_delay_ms), ("round trip", arguments.round_trip_ms)] {
            if let Some(ms) = ms {
                output::line(format_args!("added to each {what}: {ms} ms"))?;
            }
        }
        let whole_path = report::whole_path(&names, &turns, &plan.path);
        let tables = [report::rates(&names, &turns, &disk), whole_path, report::others(&names, &turns)];
        for table in tables.iter().filter(|table| !table.is_empty()) {
            output::line(format_args!("\n{table}"))?;
        }
    }
    if let Some(file) = &arguments.chart {
        let svg = chart::draw(&report::curves(&names, &turns, &plan.path), &plan.path.rates())?;
        std::fs::write(file, svg).with_context(|| format!("cannot write --chart {}", file.display()))?;
    }
    Ok(exit)
}

impl CompareArgs {
    fn tools(&self) -> anyhow::Result<PathBuf> {
        let in_home = || Some(std::env::home_dir()?.join(".cache/ledgermq/peers"));
        let dir = self
            .peers_dir
            .clone()
            .or_else(in_home)
            .context("there is no home directory; give --peers-dir")?;
        std::path::absolute(&dir).with_context(|| format!("cannot resolve --peers-dir {}", dir.display()))
    }

    fn own_contenders(&self) -> anyhow::Result<Vec<Contender>> {
        let binaries = binaries(self.baseline.as_deref())?;
        let mut contenders = Vec::new();
        for protocol in &self.protocols {
            let (label, protocol) = match protocol {
                OwnProtocol::Grpc => ("gRPC", Protocol::MinimalGrpc),
                OwnProtocol::Sdk => ("Rust SDK", Protocol::Grpc),
                OwnProtocol::Remoting => ("remoting", Protocol::Remoting),
                OwnProtocol::Kafka => ("Kafka", Protocol::Kafka),
            };
            contenders.extend(binaries.iter().map(|(name, binary)| {
                let kind = Kind::Own { binary: binary.clone(), protocol };
                Contender { name: format!("{name}, {label}"), kind }
            }));
        }
        Ok(contenders)
    }
}

impl Contender {
    fn protocol(&self) -> Protocol {
        match &self.kind {
            Kind::Own { protocol, .. } => *protocol,
            Kind::Peer(peer) => peer.protocol,
        }
    }

    /// LedgerMQ does so as its gRPC contender, and RocketMQ through its proxy.
    fn serves_java_sdk(&self) -> bool {
        match &self.kind {
            Kind::Own { protocol, .. } => *protocol == Protocol::MinimalGrpc,
            Kind::Peer(peer) => peer.protocol == Protocol::Remoting,
        }
    }

    fn promise(&self) -> &'static str {
        match &self.kind {
            Kind::Own { .. } => super::peers::ON_DISK,
            Kind::Peer(peer) => peer.promise,
        }
    }

    async fn turn(&self, arguments: &CompareArgs, plan: &Plan, tools: &Path) -> anyhow::Result<Results> {
        match &self.kind {
            Kind::Own { binary, protocol } => {
                let with_kafka = *protocol == Protocol::Kafka;
                on_cluster_of(binary, with_kafka, &arguments.cluster, |own| own_turn(self, own, plan)).await
            }
            Kind::Peer(peer) => {
                let dir = arguments.cluster.new_dir()?;
                let warm_up = Duration::from_secs(arguments.jvm_warm_up);
                let results = peer_turn(self, *peer, dir.path(), tools, warm_up, plan).await;
                results.with_context(|| format!("its files are in {}", dir.keep().display()))
            }
        }
    }
}

async fn own_turn(contender: &Contender, own: OwnCluster, plan: &Plan) -> anyhow::Result<Results> {
    let protocol = contender.protocol();
    let client = Client::connect(&own.endpoint, ClientOptions::default()).await?;
    create(&client, TOPIC, MessageType::Normal).await?;
    let partitioned = CreateTopicRequest {
        name: PARTITIONED_TOPIC.to_owned(),
        queues: PARTITIONS,
        message_type: MessageType::Normal as i32,
        groups: Vec::new(),
    };
    client.admin().create_topic(partitioned).await.context("cannot create a topic")?;
    drop(client);
    let endpoints = own.endpoints_for(protocol);
    let target =
        Target { protocol, endpoint: &endpoints[0], partitions: &[], pids: &own.pids, dir: &own.dir };
    plan.slow_down();
    let mut results = Results::new(plan.measure_idle(&target).await?, plan.measure_loads(&target).await?);
    if plan.path.has_work_for(contender) {
        path::create_topics(&own.endpoint).await?;
        results.whole_path = plan.path.measure(contender, &target).await?;
    }
    if plan.wants(FAILOVER) {
        let spec = plan.spec(&ONE, &target);
        results.failover = Some(failover::run(&spec, &endpoints, own.leader_killer().await?).await?);
    }
    Ok(results)
}

async fn peer_turn(
    contender: &Contender,
    peer: Peer,
    dir: &Path,
    tools: &Path,
    jvm_warm_up: Duration,
    plan: &Plan,
) -> anyhow::Result<Results> {
    let mut cluster = PeerCluster::new(peer, dir, tools)?;
    cluster.start().await?;
    let (endpoint, pids) = (cluster.endpoints(cluster.leader().await?).remove(0), cluster.pids());
    let target = Target { protocol: peer.protocol, endpoint: &endpoint, partitions: &[], pids: &pids, dir };
    if peer.is_on_jvm && plan.has_work_for(peer.protocol) {
        plan.warm_up(&target, jvm_warm_up).await?;
        wait_for_quiet(dir).await;
    }
    plan.slow_down();
    // Before further partitions add to it.
    let idle_cpu_percent = plan.measure_idle(&target).await?;
    let partitions =
        if plan.needs_partitions(peer.protocol) { cluster.open_partitions().await? } else { Vec::new() };
    let loads = plan.measure_loads(&Target { partitions: &partitions, ..target }).await?;
    let mut results = Results::new(idle_cpu_percent, loads);
    if plan.path.has_work_for(contender) {
        let (endpoint, pids) =
            (cluster.open_path(PREFETCH, plan.path.has_cumulative_acks).await?, cluster.pids());
        let target = Target { endpoint: &endpoint, pids: &pids, ..target };
        results.whole_path = plan.path.measure(contender, &target).await?;
        cluster.close_path()?;
    }
    if plan.wants(FAILOVER) {
        // What it still has to write of the last load is not held against its failover.
        wait_for_quiet(dir).await;
        let (leader, spec) = (cluster.leader().await?, plan.spec(&ONE, &target));
        results.failover =
            Some(failover::run(&spec, &cluster.endpoints(leader), || cluster.kill(leader)).await?);
    }
    Ok(results)
}
