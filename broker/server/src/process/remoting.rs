//! The ports for clients of RocketMQ 4: one for each broker group, and one that answers as a name server.
//! None of them is open unless the configuration names it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_admin::AdminService;
use ledgermq_common::GroupName;
use ledgermq_listener::ClientListener;
use ledgermq_remoting::gateway::NodeState;
use ledgermq_remoting_front::administration::Broker;
use ledgermq_remoting_front::gateways::Gateways;
use ledgermq_remoting_front::{Front, Port};
use tokio_util::sync::CancellationToken;

use crate::admin::settings;
use crate::config::BrokerConfig;
use crate::node::Node;

/// Clients before 4.5 send to a port that is so far below the one they are told.
const VIP_CHANNEL_BELOW: u16 = 2;

/// A port with its key in the configuration and its address.
pub struct Wanted {
    pub port: Port,
    pub key: &'static str,
    pub address: String,
}

/// What the configuration opens.
pub fn wanted(config: &BrokerConfig) -> Vec<Wanted> {
    let listen = &config.listen;
    let mut wanted = Vec::new();
    if !listen.remoting_nameserver.is_empty() {
        let (key, address) = ("listen.remoting_nameserver", listen.remoting_nameserver.clone());
        wanted.push(Wanted { port: Port::NameServer, key, address });
    }
    for group in config.groups.iter().filter(|_| !listen.remoting.is_empty()) {
        let name = GroupName::parse(&group.name).expect("a validated configuration has legal names");
        let address = group.remoting_address(&listen.remoting).expect("a validated one leaves ports");
        let below = address.rsplit_once(':').and_then(|(host, port)| {
            let port = port.parse::<u16>().ok()?.checked_sub(VIP_CHANNEL_BELOW).filter(|port| *port > 0)?;
            Some(format!("{host}:{port}"))
        });
        for address in [Some(address), below].into_iter().flatten() {
            wanted.push(Wanted { port: Port::Broker(name.clone()), key: "listen.remoting", address });
        }
    }
    wanted
}

/// What gateways are told. A group that is not open here is forwarded, so it counts as served.
fn state_of(node: &Node, port: &Port) -> NodeState {
    let silence_max = Duration::from_millis(2 * node.config().raft.election_timeout_max_ms);
    let of_port = node.hosted_groups().filter(|hosted| match port {
        Port::NameServer => true,
        Port::Broker(group) => hosted.name() == group,
    });
    let has_leader = of_port
        .map(|hosted| {
            hosted.group().status().leader.is_some() && hosted.group().leader_silence() <= silence_max
        })
        .reduce(|one, other| one || other);
    if has_leader == Some(false) {
        NodeState::Leaderless
    } else if node.drain().is_draining() || node.is_stopping() {
        NodeState::Draining
    } else {
        NodeState::Serving
    }
}

/// Serves the ports until `leaving`; returns when what was under way is answered.
pub async fn serve(
    ports: Vec<(Port, ClientListener)>,
    admin: AdminService,
    node: Arc<Node>,
    leaving: CancellationToken,
) {
    if ports.is_empty() {
        return;
    }
    let (edge, configured) = (admin.edge().clone(), Arc::clone(&node));
    let settings = Box::new(move |group: &GroupName| settings::of(configured.config(), group));
    let front =
        Front::new(edge, Some(Broker { admin, settings, counters: Arc::clone(node.remoting_counters()) }));
    let hosts = node.config().failover.gateways.clone();
    front.admit_gateways(Gateways { hosts, state_of: Box::new(move |port| state_of(&node, port)) });
    let served = ports.into_iter().map(|(port, listener)| {
        let incoming = listener.into_incoming(leaving.clone().cancelled_owned());
        front.serve(port, incoming, leaving.clone())
    });
    join_all(served).await;
}
