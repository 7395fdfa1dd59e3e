//! `ledgermq bench compare`: the same loads against LedgerMQ and other brokers, three replicas each.
//!
//! The brokers take turns, round after round, so that a machine whose speed drifts treats all alike. Each turn has a
//! new cluster and the machine to itself, and ends with the death of the leader.
//!
//! | A broker | What happens |
//! |---|---|
//! | is not installed | left out, with what to install |
//! | does not start, or stops answering | its files are kept, the others go on, and the exit code is 1 |
//! | refuses sends | they are counted beside the rate, and are no part of it |

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use comfy_table::{Table, presets};
use ledgermq_bench::cost::CostSample;
use ledgermq_bench::failover::{self, FailoverReport};
use ledgermq_bench::produce::{self, ProduceReport, ProduceSpec, Protocol};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_proto::rocketmq::MessageType;
use serde::Serialize;
use serde_json::json;

use super::own_cluster::{ClusterArgs, OwnCluster, on_own_cluster, wait_for_quiet};
use super::peers::{Peer, PeerCluster, PeerName};
use super::{create, disk_as_json, disk_in_words};
use crate::commands::time_args::seconds;
use crate::output;

const TOPIC: &str = "bench";
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct CompareArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The other brokers.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "rocketmq,rabbitmq,nats",
        value_name = "BROKERS"
    )]
    with: Vec<PeerName>,
    /// Turns of each broker; the table has the medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Counted time of each load.
    #[arg(long, default_value = "5s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Print every turn as JSON.
    #[arg(long)]
    json: bool,
}

struct Load {
    name: &'static str,
    size_bytes: usize,
    producers: usize,
    in_flight: usize,
    batch: usize,
}

const ONE: Load =
    Load { name: "1 KiB, one in flight", size_bytes: 1024, producers: 1, in_flight: 1, batch: 1 };
const MANY: Load = Load { name: "1 KiB, 8 × 64", producers: 8, in_flight: 64, ..ONE };
const LOADS: [Load; 4] = [
    ONE,
    MANY,
    Load { name: "1 KiB, 8 × 4, batches of 32", in_flight: 4, batch: 32, ..MANY },
    Load { name: "16 KiB, 8 × 16", size_bytes: 16 * 1024, in_flight: 16, ..MANY },
];

/// One broker in one round.
#[derive(Serialize)]
struct Turn {
    broker: String,
    acknowledged_means: &'static str,
    /// In the order of [`LOADS`].
    loads: Vec<Measured>,
    failover: FailoverReport,
}

#[derive(Serialize)]
struct Measured {
    name: &'static str,
    produce: ProduceReport,
    cpu_seconds_per_million: Option<f64>,
}

pub async fn run(arguments: CompareArgs) -> anyhow::Result<ExitCode> {
    let disk = ledgermq_bench::disk::measure(arguments.cluster.new_dir()?.path())?;
    let duration = Duration::from_secs(arguments.duration);
    let (mut turns, mut exit) = (Vec::new(), ExitCode::SUCCESS);
    for round in 1..=arguments.rounds {
        let begin = |name: &str| output::note(format_args!("round {round} of {}: {name}", arguments.rounds));
        for (name, protocol) in
            [("LedgerMQ, gRPC", Protocol::Grpc), ("LedgerMQ, remoting", Protocol::Remoting)]
        {
            begin(name);
            turns.push(
                on_own_cluster(&arguments.cluster, |own| own_turn(own, name, protocol, duration)).await?,
            );
        }
        for peer in arguments.with.iter().map(|name| name.peer()) {
            begin(peer.name);
            let dir = arguments.cluster.new_dir()?;
            let turn = tokio::select! {
                turn = peer_turn(peer, dir.path(), duration) => turn,
                _ = crate::commands::asked_to_stop() => anyhow::bail!("interrupted"),
            };
            match turn {
                Ok(turn) => turns.extend(turn),
                Err(error) => {
                    output::note(format_args!(
                        "{}: {error:#}\nits files: {}",
                        peer.name,
                        dir.keep().display()
                    ));
                    exit = ExitCode::FAILURE;
                }
            }
        }
    }
    if arguments.json {
        output::line(json!({ "disk": disk_as_json(&disk), "turns": turns }))?;
    } else {
        let brokers = by_broker(&turns);
        output::line(format_args!(
            "{}\n\n{}\n\n{}",
            disk_in_words(&disk),
            rates(&brokers),
            failovers(&brokers)
        ))?;
    }
    Ok(exit)
}

async fn own_turn(
    own: OwnCluster,
    name: &str,
    protocol: Protocol,
    duration: Duration,
) -> anyhow::Result<Turn> {
    create(&Client::connect(&own.endpoint, ClientOptions::default()).await?, TOPIC, MessageType::Normal)
        .await?;
    let endpoint = own.endpoint_for(protocol);
    let loads = measure(protocol, &endpoint, &own.pids, duration).await?;
    let spec = ONE.spec(protocol, &endpoint, duration);
    let failover = failover::run(&spec, &[endpoint], own.leader_killer().await?).await?;
    Ok(Turn { broker: name.to_owned(), acknowledged_means: "on the disks of a majority", loads, failover })
}

async fn peer_turn(peer: Peer, dir: &Path, duration: Duration) -> anyhow::Result<Option<Turn>> {
    let mut cluster = PeerCluster::new(peer, dir)?;
    let version = match cluster.prepare().await {
        Ok(version) => version,
        Err(error) => {
            output::note(format_args!("{} is left out: {error:#}", peer.name));
            return Ok(None);
        }
    };
    cluster.start().await?;
    let endpoint = cluster.endpoints(cluster.leader().await?).remove(0);
    produce::run(&MANY.spec(peer.protocol, &endpoint, peer.warm_up), || {}, || {}).await?;
    let loads = measure(peer.protocol, &endpoint, &cluster.pids(), duration).await?;
    // What it still has to write of the last load is not held against its failover.
    wait_for_quiet(dir).await;
    let leader = cluster.leader().await?;
    let spec = ONE.spec(peer.protocol, &endpoint, duration);
    let failover = failover::run(&spec, &cluster.endpoints(leader), || cluster.kill(leader)).await?;
    Ok(Some(Turn {
        broker: format!("{} {version}", peer.name),
        acknowledged_means: peer.promise,
        loads,
        failover,
    }))
}

impl Load {
    fn spec(&self, protocol: Protocol, endpoint: &str, duration: Duration) -> ProduceSpec {
        ProduceSpec {
            protocol,
            endpoint: endpoint.to_owned(),
            options: ClientOptions::default(),
            topic: TOPIC.to_owned(),
            message_size_bytes: self.size_bytes,
            in_flight: self.in_flight,
            producers: self.producers,
            batch: self.batch,
            warm_up: WARM_UP,
            duration,
        }
    }
}

async fn measure(
    protocol: Protocol,
    endpoint: &str,
    pids: &[u32],
    duration: Duration,
) -> anyhow::Result<Vec<Measured>> {
    let mut measured = Vec::new();
    for load in &LOADS {
        let (mut start, mut end) = (None, None);
        let sample = || Some(CostSample::take(pids, None));
        let spec = load.spec(protocol, endpoint, duration);
        let produce = produce::run(&spec, || start = sample(), || end = sample()).await.context(load.name)?;
        let (start, end) = start.zip(end).context("the servers' cost was not sampled")?;
        let cpu_seconds_per_million = start?.until(&end?, produce.messages).cpu_seconds_per_million;
        measured.push(Measured { name: load.name, produce, cpu_seconds_per_million });
    }
    Ok(measured)
}

/// In the order of their first turns.
fn by_broker(turns: &[Turn]) -> Vec<Vec<&Turn>> {
    let mut brokers: Vec<Vec<&Turn>> = Vec::new();
    for turn in turns {
        match brokers.iter_mut().find(|turns| turns[0].broker == turn.broker) {
            Some(turns) => turns.push(turn),
            None => brokers.push(vec![turn]),
        }
    }
    brokers
}

fn rates(brokers: &[Vec<&Turn>]) -> Table {
    let mut table = Table::new();
    let header = [
        "LOAD",
        "BROKER",
        "PER SECOND",
        "× THE FIRST",
        "P50 µs",
        "P99 µs",
        "SERVER CPU-S PER MILLION",
        "FAILED",
    ];
    table.load_preset(presets::NOTHING).set_header(header);
    for (index, load) in LOADS.iter().enumerate() {
        let mut first_rate = None;
        for turns in brokers {
            let rounds = || turns.iter().map(|turn| &turn.loads[index]);
            let rate = median(rounds().map(|round| round.produce.messages_per_second));
            table.add_row([
                if first_rate.is_none() { load.name } else { "" }.to_owned(),
                turns[0].broker.clone(),
                figure(rate, 0),
                figure(rate / *first_rate.get_or_insert(rate), 2),
                figure(median(rounds().map(|round| round.produce.latency.p50_us)), 0),
                figure(median(rounds().map(|round| round.produce.latency.p99_us)), 0),
                figure(median(rounds().filter_map(|round| round.cpu_seconds_per_million)), 1),
                rounds().map(|round| round.produce.failed).sum::<u64>().to_string(),
            ]);
        }
    }
    table
}

fn failovers(brokers: &[Vec<&Turn>]) -> Table {
    let mut table = Table::new();
    let header = ["BROKER", "AN ACKNOWLEDGED MESSAGE IS", "LEADER KILLED: GAPS ms", "FAILED ATTEMPTS"];
    table.load_preset(presets::NOTHING).set_header(header);
    for turns in brokers {
        let each = |of: fn(&FailoverReport) -> String| {
            turns.iter().map(|turn| of(&turn.failover)).collect::<Vec<_>>().join(", ")
        };
        table.add_row([
            turns[0].broker.clone(),
            turns[0].acknowledged_means.to_owned(),
            each(|failover| figure(failover.gap_ms, 0)),
            each(|failover| failover.failed.to_string()),
        ]);
    }
    table
}

/// Not a number if there are no values.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).map_or(f64::NAN, |upper| upper.midpoint(values[(values.len() - 1) / 2]))
}

fn figure(value: f64, decimals: usize) -> String {
    if value.is_finite() { format!("{value:.decimals$}") } else { "–".to_owned() }
}
