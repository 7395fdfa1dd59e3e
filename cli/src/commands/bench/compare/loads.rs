//! The workloads of the comparison, and how each is measured.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use ledgermq_bench::consume::{self, ConsumeReport, ConsumeSpec};
use ledgermq_bench::cost::CostSample;
use ledgermq_bench::produce::{self, ProduceReport, ProduceSpec, Protocol};
use ledgermq_bench::producer_performance::read_report;
use ledgermq_client::ClientOptions;
use serde::Serialize;

use super::super::peers::PeerCluster;
use super::Results;
use super::path::PathPlan;

/// The scripts of the other brokers create the same topics.
pub const TOPIC: &str = "bench";
pub const PARTITIONED_TOPIC: &str = "bench-partitioned";
pub const PARTITIONS: u32 = 6;
pub const FAILOVER: &str = "leader killed";
const IDLE: &str = "idle";
pub const WARM_UP: Duration = Duration::from_secs(1);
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
pub const LOADS: [Load; 10] = [
    ONE,
    MANY,
    Load { name: "1 KiB, 8 × 4, batches of 32", in_flight: 4, batch: 32, ..MANY },
    Load { name: "128 B, 8 × 16, batches of 256", size_bytes: 128, in_flight: 16, batch: 256, ..MANY },
    Load { name: "16 KiB, 8 × 16", size_bytes: 16 * 1024, in_flight: 16, ..MANY },
    Load { name: "1 KiB, consumed one by one beside producers", kind: Kind::Consume, ..MANY },
    kafka("ProducerPerformance, 128 B, default batches", 128, DEFAULT_BATCH_BYTES, 400_000),
    kafka("ProducerPerformance, 128 B, 256 KiB batches", 128, LARGE_BATCH_BYTES, 800_000),
    kafka("ProducerPerformance, 1 KiB, default batches", 1024, DEFAULT_BATCH_BYTES, 60_000),
    kafka("ProducerPerformance, 1 KiB, 256 KiB batches", 1024, LARGE_BATCH_BYTES, 120_000),
];

const fn kafka(name: &'static str, size_bytes: usize, batch_bytes: usize, records_per_s: u64) -> Load {
    Load { name, size_bytes, kind: Kind::ProducerPerformance { batch_bytes, records_per_s }, ..ONE }
}

/// A running cluster.
pub struct Target<'a> {
    pub protocol: Protocol,
    pub endpoint: &'a str,
    pub pids: &'a [u32],
    /// Has its files.
    pub dir: &'a Path,
}

#[derive(Serialize)]
pub struct Measured {
    pub name: &'static str,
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
    /// Runs `ProducerPerformance`. It has no nodes.
    pub kafka_tools: Option<PeerCluster>,
    pub path: PathPlan,
}

impl Plan {
    pub fn new(only: &[String], duration: Duration, mut path: PathPlan) -> anyhow::Result<Self> {
        let names: Vec<&str> =
            LOADS.iter().map(|load| load.name).chain(path.names()).chain([IDLE, FAILOVER]).collect();
        for text in only {
            let is_known = names.iter().any(|name| name.contains(text));
            ensure!(is_known, "--only {text:?} matches no workload; they are:\n  {}", names.join("\n  "));
        }
        path.retain(|name| is_selected(only, name));
        Ok(Self { only: only.to_vec(), duration, kafka_tools: None, path })
    }

    pub fn wants(&self, name: &str) -> bool {
        is_selected(&self.only, name)
    }

    pub fn needs_kafka_tools(&self) -> bool {
        LOADS
            .iter()
            .any(|load| matches!(load.kind, Kind::ProducerPerformance { .. }) && self.wants(load.name))
    }

    /// Apart from the whole path.
    pub fn has_work_for(&self, protocol: Protocol) -> bool {
        self.wants(IDLE) || self.wants(FAILOVER) || self.loads(protocol).next().is_some()
    }

    fn loads(&self, protocol: Protocol) -> impl Iterator<Item = &'static Load> {
        LOADS.iter().filter(move |load| {
            let can_run = match load.kind {
                Kind::Send => load.batch == 1 || protocol != Protocol::MinimalGrpc,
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
            warm_up: WARM_UP,
            duration: self.duration,
        }
    }

    /// Runs the selected sends without measuring them, so that a JVM compiles the code that each of them needs.
    pub async fn warm_up(&self, target: &Target<'_>, duration: Duration) -> anyhow::Result<()> {
        let is_busy = |load: &&Load| matches!(load.kind, Kind::Send) && load.in_flight > 1;
        let mut loads: Vec<&Load> = self.loads(target.protocol).filter(is_busy).collect();
        if loads.is_empty() {
            loads.push(&MANY);
        }
        let duration = duration.div_f64(loads.len() as f64);
        for load in loads {
            produce::run(&ProduceSpec { duration, ..self.spec(load, target) }, || {}, || {}).await?;
        }
        Ok(())
    }

    /// Everything but the whole path and the failover.
    pub(super) async fn measure(&self, target: &Target<'_>) -> anyhow::Result<Results> {
        let mut results =
            Results { idle_cpu_percent: None, loads: Vec::new(), whole_path: Vec::new(), failover: None };
        if self.wants(IDLE) {
            let start = CostSample::take(target.pids, None)?;
            tokio::time::sleep(self.duration).await;
            let cost = start.until(&CostSample::take(target.pids, None)?, 0);
            results.idle_cpu_percent = Some(100.0 * cost.cpu_seconds / self.duration.as_secs_f64());
        }
        for load in self.loads(target.protocol) {
            results.loads.push(self.run(load, target).await.context(load.name)?);
        }
        Ok(results)
    }

    async fn run(&self, load: &Load, target: &Target<'_>) -> anyhow::Result<Measured> {
        let (mut start, mut end) = (None, None);
        let sample = || Some(CostSample::take(target.pids, Some(target.dir)));
        let (at_start, at_end) = (|| start = sample(), || end = sample());
        let spec = self.spec(load, target);
        let (produce, consume) = match load.kind {
            Kind::Send => (produce::run(&spec, at_start, at_end).await?, None),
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
            produce,
            consume,
            cpu_seconds_per_million: cost.cpu_seconds_per_million,
            written_bytes_per_payload_byte: cost
                .written_bytes_per_million
                .map(|bytes| bytes / 1e6 / load.size_bytes as f64),
        })
    }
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
