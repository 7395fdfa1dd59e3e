//! The workloads of the comparison, and how each is measured.
//!
//! Another broker runs each load of concurrent sends in all its layouts, and the one with the highest rate counts: one
//! partition or six, and for NATS single publishes, atomic batches or fast batches. LedgerMQ has one layout.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ledgermq_bench::conditions::SlowSyncs;
use ledgermq_bench::consume::{self, ConsumeReport, ConsumeSpec};
use ledgermq_bench::cost::CostSample;
use ledgermq_bench::produce::{self, NatsBatches, ProduceReport, ProduceSpec, Protocol, Spread};
use ledgermq_bench::producer_performance::read_report;
use ledgermq_client::ClientOptions;
use serde::Serialize;

use super::super::own_cluster::wait_for_quiet;
use super::super::peers::PeerCluster;
use super::path::PathPlan;

/// The scripts of the other brokers create the same topics.
pub const TOPIC: &str = "bench";
pub const PARTITIONED_TOPIC: &str = "bench-partitioned";
pub const PARTITIONS: u32 = 6;
pub const FAILOVER: &str = "leader killed";
const IDLE: &str = "idle";
pub const WARM_UP: Duration = Duration::from_secs(1);
/// A fleet needs this long for its handshakes.
const FLEET_WARM_UP: Duration = Duration::from_secs(4);
/// `batch.size` of Kafka's Java producer.
const DEFAULT_BATCH_BYTES: usize = 16 * 1024;
const LARGE_BATCH_BYTES: usize = 256 * 1024;

#[derive(Clone, Copy)]
pub struct Load {
    pub name: &'static str,
    size_bytes: usize,
    producers: usize,
    in_flight: usize,
    batch: usize,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    Send,
    /// Evenly spread at `--send-rate`.
    Paced,
    /// As many consumers as producers receive and acknowledge single messages meanwhile.
    Consume,
    /// Kafka's tool takes a number of messages: this many for each second of `--duration`.
    ProducerPerformance {
        batch_bytes: usize,
        records_per_s: u64,
    },
}

pub const ONE: Load = Load {
    name: "1 KiB, one in flight",
    size_bytes: 1024,
    producers: 1,
    in_flight: 1,
    batch: 1,
    kind: Kind::Send,
};
const MANY: Load = Load { name: "1 KiB, 8 × 64", producers: 8, in_flight: 64, ..ONE };
const FLEET: Load = Load { name: "1 KiB, 1000 connections × 1", producers: 1_000, ..ONE };
pub const LOADS: [Load; 12] = [
    ONE,
    MANY,
    Load { name: "1 KiB, evenly spread", kind: Kind::Paced, ..MANY },
    Load { name: "1 KiB, 8 × 4, batches of 32", in_flight: 4, batch: 32, ..MANY },
    Load { name: "128 B, 8 × 16, batches of 256", size_bytes: 128, in_flight: 16, batch: 256, ..MANY },
    Load { name: "16 KiB, 8 × 16", size_bytes: 16 * 1024, in_flight: 16, ..MANY },
    FLEET,
    Load { name: "1 KiB, consumed one by one beside producers", kind: Kind::Consume, ..MANY },
    kafka("ProducerPerformance, 128 B, default batches", 128, DEFAULT_BATCH_BYTES, 400_000),
    kafka("ProducerPerformance, 128 B, 256 KiB batches", 128, LARGE_BATCH_BYTES, 800_000),
    kafka("ProducerPerformance, 1 KiB, default batches", 1024, DEFAULT_BATCH_BYTES, 60_000),
    kafka("ProducerPerformance, 1 KiB, 256 KiB batches", 1024, LARGE_BATCH_BYTES, 120_000),
];

impl Load {
    fn is_concurrent(&self) -> bool {
        matches!(self.kind, Kind::Send) && self.producers > 1
    }
}

const fn kafka(name: &'static str, size_bytes: usize, batch_bytes: usize, records_per_s: u64) -> Load {
    Load { name, size_bytes, kind: Kind::ProducerPerformance { batch_bytes, records_per_s }, ..ONE }
}

/// A running cluster.
pub struct Target<'a> {
    pub protocol: Protocol,
    pub endpoint: &'a str,
    /// Further topics of another broker, each with the endpoint of its leader.
    pub partitions: &'a [(String, String)],
    pub pids: &'a [u32],
    /// Has its files.
    pub dir: &'a Path,
}

#[derive(Serialize)]
pub struct Measured {
    pub name: &'static str,
    /// Empty for one partition and single publishes.
    pub layout: String,
    /// The layouts that were slower, with their messages per second.
    pub other_layouts: Vec<(String, f64)>,
    pub produce: ProduceReport,
    pub consume: Option<ConsumeReport>,
    /// Per million messages that were stored.
    pub cpu_seconds_per_million: Option<f64>,
    pub written_bytes_per_payload_byte: Option<f64>,
}

/// What is measured in each turn.
pub struct Plan {
    only: Vec<String>,
    duration: Duration,
    send_rate: u32,
    /// Runs `ProducerPerformance`. It has no nodes.
    pub kafka_tools: Option<PeerCluster>,
    pub slow_syncs: Option<SlowSyncs>,
    pub path: PathPlan,
}

impl Plan {
    pub fn new(
        only: &[String],
        duration: Duration,
        send_rate: u32,
        mut path: PathPlan,
    ) -> anyhow::Result<Self> {
        let names: Vec<&str> =
            LOADS.iter().map(|load| load.name).chain(path.names()).chain([IDLE, FAILOVER]).collect();
        for text in only {
            let is_known = names.iter().any(|name| name.contains(text));
            ensure!(is_known, "--only {text:?} matches no workload; they are:\n  {}", names.join("\n  "));
        }
        path.retain(|name| is_selected(only, name));
        Ok(Self { only: only.to_vec(), duration, send_rate, kafka_tools: None, slow_syncs: None, path })
    }

    /// Delays the syncs for the rest of the turn, if that was asked for.
    pub fn slow_down(&self) {
        self.slow_syncs.iter().for_each(SlowSyncs::switch_on);
    }

    pub fn wants(&self, name: &str) -> bool {
        is_selected(&self.only, name)
    }

    pub fn needs_kafka_tools(&self) -> bool {
        LOADS
            .iter()
            .any(|load| matches!(load.kind, Kind::ProducerPerformance { .. }) && self.wants(load.name))
    }

    pub fn needs_partitions(&self, protocol: Protocol) -> bool {
        self.loads(protocol).any(Load::is_concurrent)
    }

    /// Apart from the whole path.
    pub fn has_work_for(&self, protocol: Protocol) -> bool {
        self.wants(IDLE) || self.wants(FAILOVER) || self.loads(protocol).next().is_some()
    }

    fn loads(&self, protocol: Protocol) -> impl Iterator<Item = &'static Load> {
        LOADS.iter().filter(move |load| {
            let can_run = match load.kind {
                Kind::Send | Kind::Paced => load.batch == 1 || protocol != Protocol::MinimalGrpc,
                Kind::Consume => protocol == Protocol::Grpc,
                Kind::ProducerPerformance { .. } => protocol == Protocol::Kafka && self.kafka_tools.is_some(),
            };
            can_run && self.wants(load.name)
        })
    }

    pub fn spec(&self, load: &Load, target: &Target<'_>) -> ProduceSpec {
        ProduceSpec {
            protocol: target.protocol,
            endpoint: target.endpoint.to_owned(),
            options: ClientOptions::default(),
            topic: TOPIC.to_owned(),
            message_size_bytes: load.size_bytes,
            in_flight: load.in_flight,
            producers: load.producers,
            batch: load.batch,
            warm_up: if load.producers == FLEET.producers { FLEET_WARM_UP } else { WARM_UP },
            duration: self.duration,
        }
    }

    /// Runs the selected sends without measuring them, so that a JVM compiles the code that each of them needs.
    pub async fn warm_up(&self, target: &Target<'_>, duration: Duration) -> anyhow::Result<()> {
        let mut loads: Vec<&Load> = self.loads(target.protocol).filter(|load| load.is_concurrent()).collect();
        if loads.is_empty() {
            loads.push(&MANY);
        }
        let duration = duration.div_f64(loads.len() as f64);
        for load in loads {
            produce::run(&ProduceSpec { duration, ..self.spec(load, target) }, || {}, || {}).await?;
        }
        Ok(())
    }

    /// The servers' share of a core, in percent.
    pub async fn measure_idle(&self, target: &Target<'_>) -> anyhow::Result<Option<f64>> {
        if !self.wants(IDLE) {
            return Ok(None);
        }
        let start = CostSample::take(target.pids, None)?;
        tokio::time::sleep(self.duration).await;
        let cost = start.until(&CostSample::take(target.pids, None)?, 0);
        Ok(Some(100.0 * cost.cpu_seconds / self.duration.as_secs_f64()))
    }

    pub async fn measure_loads(&self, target: &Target<'_>) -> anyhow::Result<Vec<Measured>> {
        let mut measured = Vec::new();
        for load in self.loads(target.protocol) {
            let mut tried = Vec::new();
            for layout in layouts(load, target) {
                if !tried.is_empty() {
                    wait_for_quiet(target.dir).await;
                }
                tried.push(self.run(load, target, layout).await.context(load.name)?);
            }
            let rate = |of: &Measured| of.produce.messages_per_second;
            tried.sort_by(|one, other| rate(one).total_cmp(&rate(other)));
            let best = tried.pop().context("a load without a layout")?;
            let other_layouts = tried.iter().map(|of| (of.layout.clone(), rate(of))).collect();
            measured.push(Measured { other_layouts, ..best });
        }
        Ok(measured)
    }

    async fn run(&self, load: &Load, target: &Target<'_>, layout: Spread<'_>) -> anyhow::Result<Measured> {
        let (mut start, mut end) = (None, None);
        let sample = || Some(CostSample::take(target.pids, Some(target.dir)));
        let (at_start, at_end) = (|| start = sample(), || end = sample());
        let spec = self.spec(load, target);
        let (produce, consume) = match load.kind {
            Kind::Send => (produce::run_spread(&spec, layout, at_start, at_end).await?, None),
            Kind::Paced => {
                let paced = Spread { per_second: Some(self.send_rate), ..layout };
                (produce::run_spread(&spec, paced, at_start, at_end).await?, None)
            }
            Kind::Consume => {
                // A topic without the backlog of the other workloads.
                let spec = ProduceSpec { topic: PARTITIONED_TOPIC.to_owned(), ..spec };
                let consumers = consumers_of(&spec);
                let consumed = consume::run(&consumers, || {}, || {});
                let (produced, consumed) = tokio::try_join!(produce::run(&spec, at_start, at_end), consumed)?;
                (produced, Some(consumed))
            }
            Kind::ProducerPerformance { batch_bytes, records_per_s } => {
                let tools = self.kafka_tools.as_ref().context("Kafka's tools are not installed")?;
                let records = records_per_s * self.duration.as_secs();
                let numbers = [load.size_bytes as u64, batch_bytes as u64, records].map(|n| n.to_string());
                let arguments =
                    ["producer-performance", target.endpoint, &numbers[0], &numbers[1], &numbers[2]];
                start = sample();
                let output = tools.ask(&arguments).await?;
                end = sample();
                (read_report(&output, records, load.size_bytes)?, None)
            }
        };
        let (start, end) = start.zip(end).context("the servers' resource usage was not sampled")?;
        let cost = start?.until(&end?, produce.messages);
        Ok(Measured {
            name: load.name,
            layout: name_of(layout),
            other_layouts: Vec::new(),
            produce,
            consume,
            cpu_seconds_per_million: cost.cpu_seconds_per_million,
            written_bytes_per_payload_byte: cost
                .written_bytes_per_million
                .map(|bytes| bytes / 1e6 / load.size_bytes as f64),
        })
    }
}

fn layouts<'a>(load: &Load, target: &Target<'a>) -> Vec<Spread<'a>> {
    let mut layouts = vec![Spread::default()];
    if load.is_concurrent() && !target.partitions.is_empty() {
        layouts.push(Spread { partitions: target.partitions, ..Spread::default() });
    }
    if load.is_concurrent() && load.in_flight > 1 && target.protocol == Protocol::Nats {
        for layout in layouts.clone() {
            let kinds = [NatsBatches::Atomic, NatsBatches::Fast];
            layouts.extend(kinds.map(|kind| Spread { nats_batches: Some(kind), ..layout }));
        }
    }
    layouts
}

fn name_of(layout: Spread<'_>) -> String {
    let partitions =
        (!layout.partitions.is_empty()).then(|| format!("{} partitions", layout.partitions.len()));
    let batches = layout.nats_batches.map(|kind| format!("{kind:?} batches").to_lowercase());
    Vec::from_iter(partitions.into_iter().chain(batches)).join(", ")
}

fn is_selected(only: &[String], name: &str) -> bool {
    only.is_empty() || only.iter().any(|text| name.contains(text))
}

fn consumers_of(producers: &ProduceSpec) -> ConsumeSpec {
    ConsumeSpec {
        endpoint: producers.endpoint.clone(),
        options: producers.options.clone(),
        topic: producers.topic.clone(),
        group: "bench-readers".to_owned(),
        consumers: producers.producers,
        in_flight: producers.in_flight,
        batch: 1,
        warm_up: producers.warm_up,
        duration: producers.duration,
    }
}
