//! The workloads in which messages are also received and acknowledged. [`whole_path`] has the method.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use ledgermq_bench::produce::Protocol;
use ledgermq_bench::whole_path::{self, PathLoad, PathReport, PathSpec};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_proto::rocketmq::MessageType;
use serde::Serialize;

use super::super::create;
use super::super::own_cluster::wait_for_quiet;
use super::super::peers::{PeerCluster, ROCKETMQ};
use super::Contender;
use super::loads::{Target, WARM_UP};

/// The scripts of the other brokers create the same topics.
const TOPIC: &str = "bench-path";
const JAVA_TOPIC: &str = "bench-java";
/// Half messages need a topic of their own type.
const HALF_MESSAGE_TOPIC: &str = "bench-path-transactions";
const JAVA_SOURCE: &str = include_str!("../../../../bench/peers/WholePath.java");

#[derive(Debug, Args)]
pub struct PathArgs {
    /// Number of messages in the backlog that is drained.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    backlog: u64,
    /// Messages per second at which the latency from send to receive is measured.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "1000,2000,5000,10000,20000,40000",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    rates: Vec<u32>,
    /// Let NATS and RabbitMQ acknowledge all messages up to the last at once. By default they acknowledge each
    /// message, as LedgerMQ does over gRPC. Kafka's protocol always commits offsets.
    #[arg(long)]
    cumulative_acks: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Driven(PathLoad),
    /// `WholePath.java`, which does what [`PathLoad::KeepUp`] does.
    JavaSdk,
}

impl Kind {
    /// The fixed rate of a latency workload.
    pub fn rate(self) -> Option<u32> {
        match self {
            Self::Driven(PathLoad::Fixed { per_second }) => Some(per_second),
            _ => None,
        }
    }
}

#[derive(Serialize)]
pub struct PathMeasured {
    pub name: String,
    #[serde(flatten)]
    pub report: PathReport,
}

pub struct PathPlan {
    /// With their names. The fixed rates ascend.
    pub loads: Vec<(String, Kind)>,
    pub has_cumulative_acks: bool,
    duration: Duration,
    jvm_warm_up: Duration,
    /// Runs the Java SDK. It has no nodes.
    java_sdk: Option<PeerCluster>,
}

impl PathPlan {
    pub fn new(arguments: &PathArgs, duration: Duration, jvm_warm_up: Duration) -> Self {
        let named = |name: &str, kind| (format!("whole path: {name}"), kind);
        let mut loads = vec![
            named("backlog drained", Kind::Driven(PathLoad::Backlog { messages: arguments.backlog })),
            named("consumers keep up", Kind::Driven(PathLoad::KeepUp)),
        ];
        loads.extend(BTreeSet::from_iter(&arguments.rates).into_iter().map(|&per_second| {
            named(&format!("latency at {per_second}/s"), Kind::Driven(PathLoad::Fixed { per_second }))
        }));
        loads.push(named("transactions", Kind::Driven(PathLoad::Transactions)));
        loads.push(named("RocketMQ Java SDK", Kind::JavaSdk));
        Self { loads, has_cumulative_acks: arguments.cumulative_acks, duration, jvm_warm_up, java_sdk: None }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.loads.iter().map(|(name, _)| name.as_str())
    }

    pub fn rates(&self) -> Vec<u32> {
        self.loads.iter().filter_map(|(_, kind)| kind.rate()).collect()
    }

    pub fn retain(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.loads.retain(|(name, _)| is_wanted(name));
    }

    /// Installs the SDK and compiles its program in `dir`, if that workload is selected.
    pub async fn prepare_java_sdk(&mut self, dir: &Path, tools: &Path) -> anyhow::Result<()> {
        if self.loads.iter().any(|(_, kind)| *kind == Kind::JavaSdk) {
            std::fs::write(dir.join("WholePath.java"), JAVA_SOURCE)?;
            let java_sdk = PeerCluster::new(ROCKETMQ, dir, tools)?;
            java_sdk.ask(&["prepare-java-sdk"]).await?;
            self.java_sdk = Some(java_sdk);
        }
        Ok(())
    }

    pub(super) fn has_work_for(&self, contender: &Contender) -> bool {
        self.loads_of(contender).next().is_some()
    }

    fn loads_of(&self, contender: &Contender) -> impl Iterator<Item = &(String, Kind)> {
        self.loads.iter().filter(|(_, kind)| match kind {
            Kind::Driven(load) => load.runs_over(contender.protocol()),
            Kind::JavaSdk => self.java_sdk.is_some() && contender.serves_java_sdk(),
        })
    }

    pub(super) async fn measure(
        &self,
        contender: &Contender,
        target: &Target<'_>,
    ) -> anyhow::Result<Vec<PathMeasured>> {
        self.warm_up(contender, target).await.context("warm-up of the whole path")?;
        let mut measured = Vec::new();
        for (name, kind) in self.loads_of(contender) {
            // What a broker still has to write of one load is not held against the next.
            wait_for_quiet(target.dir).await;
            let report = match kind {
                Kind::Driven(load) => self.drive(*load, target, self.duration).await,
                Kind::JavaSdk => self.run_java_sdk(target).await,
            };
            measured.push(PathMeasured { name: name.clone(), report: report.with_context(|| name.clone())? });
        }
        Ok(measured)
    }

    /// Lets the broker create the state of the consumer group and of transactions, and a JVM compile their code.
    async fn warm_up(&self, contender: &Contender, target: &Target<'_>) -> anyhow::Result<()> {
        let of_kind = |(_, kind): &(String, Kind)| match kind {
            Kind::Driven(PathLoad::Transactions) => Some(PathLoad::Transactions),
            Kind::Driven(_) => Some(PathLoad::KeepUp),
            Kind::JavaSdk => None,
        };
        let mut loads: Vec<PathLoad> = self.loads_of(contender).filter_map(of_kind).collect();
        loads.dedup();
        let is_on_jvm = matches!(contender.kind, super::Kind::Peer(peer) if peer.is_on_jvm);
        let duration = if is_on_jvm { self.jvm_warm_up } else { Duration::ZERO };
        for load in &loads {
            self.drive(*load, target, duration / loads.len() as u32).await?;
        }
        Ok(())
    }

    /// The client runs on the JVM, so it is warmed up with every broker.
    async fn run_java_sdk(&self, target: &Target<'_>) -> anyhow::Result<PathReport> {
        let java_sdk = self.java_sdk.as_ref().context("the Java SDK is not installed")?;
        let seconds = [self.jvm_warm_up, self.duration].map(|time| time.as_secs().to_string());
        let numbers: Vec<String> =
            seconds.into_iter().chain(target.pids.iter().map(u32::to_string)).collect();
        let command = ["java-sdk", target.endpoint].into_iter().chain(numbers.iter().map(String::as_str));
        let output = java_sdk.ask(&Vec::from_iter(command)).await?;
        serde_json::from_str(output.lines().next_back().unwrap_or_default())
            .with_context(|| format!("cannot parse the report {output:?}"))
    }

    async fn drive(
        &self,
        load: PathLoad,
        target: &Target<'_>,
        duration: Duration,
    ) -> anyhow::Result<PathReport> {
        let Target { protocol, endpoint, pids, .. } = *target;
        let has_half_messages = load == PathLoad::Transactions && protocol == Protocol::Grpc;
        let topic = if has_half_messages { HALF_MESSAGE_TOPIC } else { TOPIC };
        let has_cumulative_acks = self.has_cumulative_acks;
        let spec = PathSpec {
            load,
            protocol,
            endpoint,
            topic,
            has_cumulative_acks,
            pids,
            warm_up: WARM_UP,
            duration,
        };
        Box::pin(whole_path::run(&spec)).await
    }
}

/// In a cluster of LedgerMQ.
pub async fn create_topics(endpoint: &str) -> anyhow::Result<()> {
    let client = Client::connect(endpoint, ClientOptions::default()).await?;
    create(&client, TOPIC, MessageType::Normal).await?;
    create(&client, JAVA_TOPIC, MessageType::Normal).await?;
    create(&client, HALF_MESSAGE_TOPIC, MessageType::Transaction).await
}
