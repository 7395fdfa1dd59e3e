//! Clusters of other brokers, started by the scripts of `cli/bench/peers`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::ValueEnum;
use ledgermq_bench::produce::Protocol;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::cluster::ChildProcess;

const PORTS_PER_NODE: u16 = 10;
/// The node that serves gRPC in front of RocketMQ's brokers.
const PROXY: u16 = 4;
const READY_WITHIN: Duration = Duration::from_secs(180);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

pub const ON_DISK: &str = "on the disks of a majority";
const IN_MEMORY: &str = "in the memory of a majority";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PeerName {
    Rocketmq,
    Rabbitmq,
    Nats,
    NatsSync,
    Kafka,
    KafkaSync,
    None,
}

#[derive(Clone, Copy)]
pub struct Peer {
    pub name: &'static str,
    /// Where a message is when it is acknowledged.
    pub promise: &'static str,
    pub protocol: Protocol,
    pub is_on_jvm: bool,
    /// The setting with which it syncs every write, if this variant has it.
    sync_setting: Option<&'static str>,
    /// 0 where there is a name service.
    first_node: u16,
    script: &'static str,
}

pub const NATS: Peer = Peer {
    name: "NATS JetStream",
    promise: IN_MEMORY,
    protocol: Protocol::Nats,
    is_on_jvm: false,
    sync_setting: None,
    first_node: 1,
    script: include_str!("../../../bench/peers/nats.sh"),
};

pub const KAFKA: Peer = Peer {
    name: "Kafka",
    promise: IN_MEMORY,
    protocol: Protocol::Kafka,
    is_on_jvm: true,
    sync_setting: None,
    first_node: 1,
    script: include_str!("../../../bench/peers/kafka.sh"),
};

pub const ROCKETMQ: Peer = Peer {
    name: "RocketMQ DLedger",
    promise: IN_MEMORY,
    protocol: Protocol::Remoting,
    is_on_jvm: true,
    sync_setting: None,
    first_node: 0,
    script: include_str!("../../../bench/peers/rocketmq.sh"),
};

impl PeerName {
    pub fn peer(self) -> Option<Peer> {
        Some(match self {
            Self::Rocketmq => ROCKETMQ,
            Self::Rabbitmq => Peer {
                name: "RabbitMQ quorum queue",
                promise: ON_DISK,
                protocol: Protocol::Amqp,
                is_on_jvm: false,
                sync_setting: None,
                first_node: 0,
                script: include_str!("../../../bench/peers/rabbitmq.sh"),
            },
            Self::Nats => NATS,
            Self::NatsSync => Peer { promise: ON_DISK, sync_setting: Some("sync_interval: always"), ..NATS },
            Self::Kafka => KAFKA,
            Self::KafkaSync => Peer { promise: ON_DISK, sync_setting: Some("flush.messages=1"), ..KAFKA },
            Self::None => return None,
        })
    }
}

impl Peer {
    pub fn title(&self, version: &str) -> String {
        let setting = self.sync_setting.map(|setting| format!(", {setting}")).unwrap_or_default();
        format!("{} {version}{setting}", self.name)
    }
}

/// Its processes end with it.
pub struct PeerCluster {
    peer: Peer,
    dir: PathBuf,
    /// Where the broker is installed.
    tools: PathBuf,
    first_port: u16,
    nodes: BTreeMap<u16, ChildProcess>,
}

impl PeerCluster {
    pub fn new(peer: Peer, dir: &Path, tools: &Path) -> anyhow::Result<Self> {
        let ports = (PROXY + 1) * PORTS_PER_NODE;
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        let first_port =
            (15_000..19_000).step_by(ports.into()).find(|&first| (first..first + ports).all(is_free));
        let first_port = first_port
            .with_context(|| format!("cannot find {ports} consecutive free ports between 15000 and 19000"))?;
        Ok(Self {
            peer,
            dir: dir.canonicalize()?,
            tools: tools.to_owned(),
            first_port,
            nodes: BTreeMap::new(),
        })
    }

    /// Installs the broker unless it is there, and returns its version.
    pub async fn prepare(&self) -> anyhow::Result<String> {
        self.ask(&["prepare"]).await
    }

    /// Returns when the topic is there.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        for node in self.peer.first_node..=3 {
            self.start_node(node)?;
            // A Kafka node opens its port only once there is a quorum. RabbitMQ's nodes must join one at a time.
            if self.peer.protocol != Protocol::Kafka {
                self.wait_for_port(node).await?;
            }
        }
        for node in self.peer.first_node..=3 {
            self.wait_for_port(node).await?;
        }
        self.ask_until_answered(&["topic"]).await.map(drop)
    }

    /// Creates one topic for each partition, and returns their leaders' endpoints and their names.
    pub async fn open_partitions(&self) -> anyhow::Result<Vec<(String, String)>> {
        let said = self.ask_until_answered(&["partitions"]).await?;
        let partition = |(index, node): (usize, &str)| {
            let node = node.parse().with_context(|| format!("cannot parse the reported leaders {said:?}"))?;
            Ok((self.address(node), format!("bench-{index}")))
        };
        said.lines().enumerate().map(partition).collect()
    }

    /// Creates the topic of the whole path and its consumer group, and returns the endpoint for their clients.
    pub async fn open_path(&mut self, prefetch: usize, has_cumulative_acks: bool) -> anyhow::Result<String> {
        let policy = if has_cumulative_acks { "all" } else { "explicit" };
        let said = self.ask_until_answered(&["path", &prefetch.to_string(), policy]).await?;
        let node = said.parse().with_context(|| format!("cannot parse the reported node {said:?}"))?;
        if node == PROXY {
            self.start_proxy().await?;
        }
        Ok(self.address(node))
    }

    /// The proxy exits if one of its first requests times out, as happens on a busy machine.
    async fn start_proxy(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            self.start_node(PROXY)?;
            match self.wait_for_port(PROXY).await {
                Err(_) if Instant::now() < deadline => self.close_path()?,
                opened => return opened,
            }
        }
    }

    /// Stops what only the whole path needs.
    pub fn close_path(&mut self) -> anyhow::Result<()> {
        self.nodes.remove(&PROXY).map_or(Ok(()), |mut proxy| proxy.kill())
    }

    fn start_node(&mut self, node: u16) -> anyhow::Result<()> {
        let arguments = ["-c", self.peer.script, "peer", "node", &node.to_string()].map(OsString::from);
        let process =
            ChildProcess::start(Path::new("bash"), &arguments, &self.environment(), None, &self.log(node))?;
        self.nodes.insert(node, process);
        Ok(())
    }

    async fn wait_for_port(&mut self, node: u16) -> anyhow::Result<()> {
        let (address, log, deadline) = (self.address(node), self.log(node), Instant::now() + READY_WITHIN);
        let process = self.nodes.get_mut(&node).with_context(|| format!("node {node} does not exist"))?;
        while TcpStream::connect(&address).await.is_err() {
            if process.exited()?.is_some() || Instant::now() >= deadline {
                bail!("node {node} did not open {address}; see {}", log.display());
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
        Ok(())
    }

    fn log(&self, node: u16) -> PathBuf {
        self.dir.join(format!("node-{node}.log"))
    }

    pub async fn leader(&self) -> anyhow::Result<u16> {
        let said = self.ask_until_answered(&["leader"]).await?;
        said.parse().with_context(|| format!("cannot parse the reported leader {said:?}"))
    }

    /// Where clients connect, the best first.
    pub fn endpoints(&self, leader: u16) -> Vec<String> {
        if self.peer.protocol == Protocol::Remoting {
            return vec![self.address(0)];
        }
        (leader..=3).chain(1..leader).map(|node| self.address(node)).collect()
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.values().map(ChildProcess::pid).collect()
    }

    pub fn kill(&mut self, node: u16) -> anyhow::Result<()> {
        self.nodes.get_mut(&node).with_context(|| format!("node {node} does not exist"))?.send_kill()
    }

    fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + PORTS_PER_NODE * node)
    }

    fn environment(&self) -> [(&'static str, OsString); 4] {
        [
            ("DIR", self.dir.clone().into()),
            ("TOOLS", self.tools.clone().into()),
            ("PORT", self.first_port.to_string().into()),
            ("SYNC", u8::from(self.peer.sync_setting.is_some()).to_string().into()),
        ]
    }

    /// Runs a command of the broker's script, and returns its output.
    pub async fn ask(&self, command: &[&str]) -> anyhow::Result<String> {
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-c", self.peer.script, "peer"]).args(command).envs(self.environment()).kill_on_drop(true);
        let output = bash.output().await.context("cannot run bash")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    async fn ask_until_answered(&self, command: &[&str]) -> anyhow::Result<String> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            match self.ask(command).await {
                Err(_) if Instant::now() < deadline => sleep(ASK_AGAIN_AFTER).await,
                answer => {
                    return answer.with_context(|| {
                        format!("{} did not succeed within {READY_WITHIN:?}", command.join(" "))
                    });
                }
            }
        }
    }
}
