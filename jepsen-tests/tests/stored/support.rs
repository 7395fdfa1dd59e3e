//! Three broker processes behind blocking calls.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::Result;
use ledgermq_cluster::{ClusterPlan, Member};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::users::environment;
use serde_json::Value;
use tokio::runtime::Runtime;

pub const PATIENCE: Duration = Duration::from_secs(90);
pub const NODES: [Member; 3] = [Member::Broker(1), Member::Broker(2), Member::Broker(3)];

pub struct Brokers {
    pub bed: Bed,
    pub runtime: Runtime,
}

/// The addresses of one broker.
pub struct Node {
    kafka: String,
    mqtt: String,
}

impl Node {
    pub fn kafka_addr(&self) -> &str {
        &self.kafka
    }

    pub fn mqtt_addr(&self) -> &str {
        &self.mqtt
    }
}

#[track_caller]
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(began.elapsed() < PATIENCE, "waited {PATIENCE:?} for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[track_caller]
pub fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

pub fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}

pub fn utf8(bytes: Option<&[u8]>) -> Option<String> {
    bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

impl Brokers {
    pub fn start(change: impl FnOnce(&mut ClusterPlan) -> Result<()>) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let bed = runtime.block_on(Bed::prepare(|plan| {
            (plan.nameservers, plan.kafka, plan.mqtt, plan.web) = (0, true, true, true);
            plan.tolerate_pauses();
            change(plan)
        }))?;
        Ok(Self { bed, runtime })
    }

    pub fn node(&self, member: Member) -> Result<Node> {
        let cluster = &self.bed.cluster;
        Ok(Node { kafka: cluster.kafka_address(member)?, mqtt: cluster.mqtt_address(member)? })
    }

    /// A command line of the administrator, in the directory of the cluster.
    pub fn command(&self, words: &str) -> Command {
        let cluster = &self.bed.cluster;
        let mut command = Command::new(binary().expect("the binary"));
        command.args(words.split_whitespace()).current_dir(cluster.dir());
        command.env("LEDGERMQ_ENDPOINT", cluster.broker_access_points());
        command.envs(cluster.options().credentials.iter().flat_map(environment));
        command
    }

    #[track_caller]
    pub fn run(&self, words: &str) -> String {
        let Output { status, stdout, stderr } = self.command(words).output().expect("the command starts");
        assert!(status.success(), "{words}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).expect("text")
    }

    #[track_caller]
    pub fn admin(&self, words: &str) -> Value {
        serde_json::from_str(&self.run(&format!("admin {words} --json"))).expect(words)
    }

    /// Makes the member the leader of the group, as soon as it can be.
    pub fn lead(&mut self, group: u32, member: Member) {
        let (cluster, name) = (&mut self.bed.cluster, format!("group-{group}"));
        eventually("a leadership transfer", || self.runtime.block_on(cluster.transfer(&name, member)).ok());
    }

    pub fn restart(&mut self, member: Member) -> Result<()> {
        self.runtime.block_on(self.bed.restart(member))
    }

    pub fn passed(self) -> Result<()> {
        self.runtime.block_on(self.bed.passed())
    }
}
