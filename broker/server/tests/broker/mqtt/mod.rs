//! The MQTT front of real brokers, packet by packet. Unmodified clients are tested in `jepsen-tests`.

mod administration;
mod backlogs;
mod bad_input;
mod client;
mod delivery;
mod fleets;
mod kills;
mod other_protocols;

use ledgermq_broker::BrokerConfig;

use crate::support::{Cluster, Node, free_ports};

fn start(nodes: usize) -> Cluster {
    start_with(nodes, |_| {})
}

fn start_with(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Cluster {
    Cluster::start_with(nodes, |config| {
        open_port(config);
        adjust(config);
    })
}

fn open_port(config: &mut BrokerConfig) {
    config.listen.mqtt = format!("127.0.0.1:{}", free_ports(1)[0]);
}

/// The sum of the samples whose line starts with `name` and contains `label`.
fn metric(node: &Node, name: &str, label: &str) -> u64 {
    let (_, text) = node.http("/metrics");
    let samples = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}
