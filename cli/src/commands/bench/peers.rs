//! Clusters of other brokers, started by the scripts of `bench/peers`.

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
const READY_WITHIN: Duration = Duration::from_secs(180);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PeerName {
    Rocketmq,
    Rabbitmq,
    Nats,
}

#[derive(Clone, Copy)]
pub struct Peer {
    pub name: &'static str,
    /// Where a message is when it is acknowledged.
    pub promise: &'static str,
    pub protocol: Protocol,
    /// Load before anything is counted, for a runtime that compiles meanwhile.
    pub warm_up: Duration,
    /// 0 where there is a name service.
    first_node: u16,
    script: &'static str,
}

impl PeerName {
    pub fn peer(self) -> Peer {
        match self {
            Self::Rocketmq => Peer {
                name: "RocketMQ DLedger",
                promise: "in the memory of a majority",
                protocol: Protocol::Remoting,
                warm_up: Duration::from_secs(40),
                first_node: 0,
                script: include_str!("../../../../bench/peers/rocketmq.sh"),
            },
            Self::Rabbitmq => Peer {
                name: "RabbitMQ quorum queue",
                promise: "on the disks of a majority",
                protocol: Protocol::Amqp,
                warm_up: Duration::ZERO,
                first_node: 0,
                script: include_str!("../../../../bench/peers/rabbitmq.sh"),
            },
            Self::Nats => Peer {
                name: "NATS JetStream",
                promise: "in the memory of a majority",
                protocol: Protocol::Nats,
                warm_up: Duration::ZERO,
                first_node: 1,
                script: include_str!("../../../../bench/peers/nats.sh"),
            },
        }
    }
}

/// Its processes end with it.
pub struct PeerCluster {
    peer: Peer,
    dir: PathBuf,
    first_port: u16,
    nodes: BTreeMap<u16, ChildProcess>,
}

impl PeerCluster {
    pub fn new(peer: Peer, dir: &Path) -> anyhow::Result<Self> {
        let ports = 4 * PORTS_PER_NODE;
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        let first_port =
            (15_000..19_000).step_by(ports.into()).find(|&first| (first..first + ports).all(is_free));
        let first_port =
            first_port.with_context(|| format!("no {ports} ports in a row are free from 15000 to 19000"))?;
        Ok(Self { peer, dir: dir.canonicalize()?, first_port, nodes: BTreeMap::new() })
    }

    /// The broker's version, or why it cannot be had.
    pub async fn prepare(&self) -> anyhow::Result<String> {
        self.ask("prepare").await
    }

    /// Returns when the topic is there.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        for node in self.peer.first_node..=3 {
            let arguments = ["-c", self.peer.script, "peer", "node", &node.to_string()].map(OsString::from);
            let log = self.dir.join(format!("node-{node}.log"));
            let mut process =
                ChildProcess::start(Path::new("bash"), &arguments, &self.environment(), None, &log)?;
            let deadline = Instant::now() + READY_WITHIN;
            while TcpStream::connect(self.address(node)).await.is_err() {
                if process.exited()?.is_some() || Instant::now() >= deadline {
                    bail!("node {node} did not open {}; see {}", self.address(node), log.display());
                }
                sleep(ASK_AGAIN_AFTER).await;
            }
            self.nodes.insert(node, process);
        }
        self.ask_until_answered("topic").await.map(drop)
    }

    pub async fn leader(&self) -> anyhow::Result<u16> {
        let said = self.ask_until_answered("leader").await?;
        said.parse().with_context(|| format!("the leader is said to be {said:?}"))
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
        self.nodes.get_mut(&node).with_context(|| format!("there is no node {node}"))?.send_kill()
    }

    fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + PORTS_PER_NODE * node)
    }

    fn environment(&self) -> [(&'static str, OsString); 2] {
        [("DIR", self.dir.clone().into()), ("PORT", self.first_port.to_string().into())]
    }

    async fn ask(&self, command: &str) -> anyhow::Result<String> {
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-c", self.peer.script, "peer", command]).envs(self.environment()).kill_on_drop(true);
        let output = bash.output().await.context("cannot run bash")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    async fn ask_until_answered(&self, command: &str) -> anyhow::Result<String> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            match self.ask(command).await {
                Err(_) if Instant::now() < deadline => sleep(ASK_AGAIN_AFTER).await,
                answer => return answer.with_context(|| format!("no {command} within {READY_WITHIN:?}")),
            }
        }
    }
}
