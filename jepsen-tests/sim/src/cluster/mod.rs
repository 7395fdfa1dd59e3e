//! Several broker groups on different nodes, with the product's edge, forwarding, admin service and directory.
//!
//! An operator performs every kind of operation while clients send and receive. A *step* of an operation is a log
//! entry that it causes in any broker group, and a [`Crash`] follows the same step of each operation.
//!
//! | Module | Job |
//! |---|---|
//! | `node` | a broker process |
//! | `clocks` | its system clock, and the comparison with the others |
//! | `topology` | its list of broker groups, in place of the cluster map and the exchange of rosters |
//! | `witness` | counts the steps, and checks the cuts |
//! | `operator` | the operations, and what must hold after each |
//! | `load` | the clients, and what they must receive |
//! | [`eviction`] | another scenario: one broker group with a bucket, and a crash after each step of an eviction |

#[cfg(test)]
mod clock_tests;
mod clocks;
pub mod eviction;
mod load;
mod node;
mod operator;
#[cfg(test)]
mod race_tests;
#[cfg(test)]
mod renewal_tests;
#[cfg(test)]
mod task_tests;
mod topology;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use ledgermq_common::GroupName;
use parking_lot::Mutex;

use self::clocks::CommonClock;
use self::eviction::bucket::Bucket;
use self::node::Node;
use self::witness::Witness;
use crate::network::{HostState, Network};
use crate::workload::host_name;

const NODES: usize = 4;
/// Ids and members. The last group begins on standby.
const GROUPS: [(u32, [usize; 3]); 3] = [(1, [0, 1, 2]), (2, [1, 2, 3]), (3, [0, 2, 3])];
const TICK_MS: u64 = 5;
const DOWN_TIME: Duration = Duration::from_millis(700);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The leader that has applied the step.
    Leader,
    /// The node that took the operator's request.
    Requester,
    All,
}

/// A power failure in each operation that has so many steps.
#[derive(Debug, Clone, Copy)]
pub struct Crash {
    pub after_step: usize,
    pub victim: Victim,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The operations with a crash, each with the command that preceded it.
    pub crashes: Vec<(&'static str, &'static str)>,
    pub cuts: usize,
    /// Of the kinds, indexes and times of all entries.
    pub trace_hash: u64,
}

struct Cluster {
    seed: u64,
    /// Otherwise each node has the true time.
    compares_clocks: bool,
    common_clock: Arc<CommonClock>,
    network: Network,
    nodes: [Node; NODES],
    witness: Arc<Mutex<Witness>>,
    /// With one, only the first broker group runs, and evicts to it.
    bucket: Option<Arc<Mutex<Bucket>>>,
}

impl Cluster {
    fn new(seed: u64, crash: Crash, compares_clocks: bool) -> Self {
        Self {
            seed,
            compares_clocks,
            common_clock: Arc::default(),
            network: Network::default(),
            nodes: std::array::from_fn(|index| Node::new(seed, index)),
            witness: Arc::new(Mutex::new(Witness::new(crash, !compares_clocks))),
            bucket: None,
        }
    }
}

fn group_name(id: u32) -> GroupName {
    GroupName::parse(&format!("group-{id}")).expect("a valid name")
}

/// The error is the first violation, with the steps of the last operation.
pub fn run(seed: u64, crash: Crash) -> anyhow::Result<Report> {
    simulate(seed, crash, false, operator::run)
}

fn simulate(
    seed: u64,
    crash: Crash,
    compares_clocks: bool,
    client: impl AsyncFnOnce(&Cluster) -> anyhow::Result<()> + 'static,
) -> anyhow::Result<Report> {
    drive(Cluster::new(seed, crash, compares_clocks), client)
}

fn drive(
    cluster: Cluster,
    client: impl AsyncFnOnce(&Cluster) -> anyhow::Result<()> + 'static,
) -> anyhow::Result<Report> {
    let (seed, cluster) = (cluster.seed, Arc::new(cluster));
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(Duration::from_millis(TICK_MS))
        .simulation_duration(Duration::from_secs(3_600))
        .max_message_latency(Duration::from_millis(10))
        .tcp_capacity(4_096)
        .enable_random_order()
        .build();
    for index in 0..NODES {
        let cluster = Arc::clone(&cluster);
        sim.host(host_name(index), move || node::run(Arc::clone(&cluster), index));
    }
    let operated = Arc::clone(&cluster);
    sim.client("operator", async move { Ok(client(&operated).await.map_err(|error| format!("{error:#}"))?) });
    let mut restarts = BTreeMap::new();
    loop {
        let stepped = sim.step().map_err(|error| error.to_string());
        let victims = {
            let mut witness = cluster.witness.lock();
            match witness.violation.take().map_or(stepped, Err) {
                Ok(true) => return Ok(std::mem::take(&mut witness.report)),
                Ok(false) => std::mem::take(&mut witness.victims),
                Err(error) => return Err(anyhow!("seed {seed}: {error}{}", witness.story())),
            }
        };
        for index in victims {
            let host = host_name(index);
            let others = || (0..NODES).filter(|other| *other != index).map(host_name);
            // A runtime drops its sockets in no fixed order, so the peers must not see that.
            others().for_each(|other| sim.partition(host.as_str(), other));
            cluster.network.set_host(&host, HostState::ProcessDown);
            cluster.nodes[index].forget_life();
            sim.crash(host.as_str());
            cluster.nodes[index].disk.cut_power();
            for other in others() {
                sim.repair(host.as_str(), other.as_str());
                cluster.network.reset(&host, &other);
            }
            restarts.insert(host, sim.elapsed() + DOWN_TIME);
        }
        restarts.retain(|host, at| {
            let is_due = *at <= sim.elapsed();
            if is_due {
                cluster.network.set_host(host, HostState::Up);
                sim.bounce(host.as_str());
            }
            !is_due
        });
    }
}
