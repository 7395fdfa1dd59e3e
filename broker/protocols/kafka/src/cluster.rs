//! Brokers and leaders as Kafka clients see them.
//!
//! | Kafka's | Is |
//! |---|---|
//! | broker | a node with `listen.kafka`; its id is the node id |
//! | rack | the zone of the node |
//! | leader of a partition | the Raft leader of its broker group; during an election the last one; none while no member responds |
//! | leader epoch | rises with the Raft term of that leader. Clients follow a new leader only if the epoch has risen |
//! | controller and coordinator | the leader of the home group |
//!
//! If a leader has no Kafka port, another node is named, and forwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledgermq_common::ids::leader_epoch;
use ledgermq_common::{GroupName, NodeId};
use ledgermq_edge::kafka::directory::{Listing, Survey};
use ledgermq_edge::request::topology::home_of;
use tokio::time::{Instant, sleep};

use crate::{Call, Front};

/// A response is held this long for an election, so that the client does not try a dead leader again.
const ELECTION_WAIT: Duration = Duration::from_secs(1);
const ELECTION_POLL: Duration = Duration::from_millis(20);

pub(crate) struct Cluster {
    pub id: String,
    pub brokers: Vec<Broker>,
    /// The brokers that clients are not sent to, because they are silent or draining.
    pub fenced: Vec<Broker>,
    /// Also the coordinator of all consumer groups and transactions.
    pub controller: Broker,
    pub routes: BTreeMap<GroupName, Route>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
    pub rack: Option<String>,
}

/// The nodes of one broker group.
pub(crate) struct Route {
    /// The broker id and the epoch; `None` if no leader has ever been known here, or no member responds.
    pub leader: Option<(i32, i32)>,
    /// The leader is the first, which Kafka's tools call the preferred one.
    pub replicas: Vec<i32>,
    /// The replicas that do not respond.
    pub offline: Vec<i32>,
}

impl Call {
    /// Returns `None` while the broker groups are unknown. Waits for an election in the home group.
    pub async fn cluster(&self) -> Option<Cluster> {
        let view = self.edge().topology().cluster()?;
        self.front.cluster(&BTreeSet::from([&home_of(&view)?.name])).await
    }

    /// Whether this node responds with the lists of groups and transactions. Clients ask every broker, and many
    /// concatenate the responses, so only the coordinator does. Behind a load balancer any node may get the request
    /// for the coordinator, so the addresses are compared.
    pub async fn is_coordinator(&self) -> bool {
        match (self.cluster().await, &self.front.shared.broker) {
            (Some(Cluster { controller, .. }), Some(own)) => {
                (&controller.host, controller.port) == (&own.host, own.port)
            }
            _ => true,
        }
    }
}

impl Front {
    /// Waits for elections in the `wanted` broker groups.
    pub(crate) async fn cluster(&self, wanted: &BTreeSet<&GroupName>) -> Option<Cluster> {
        let (directory, until) = (&self.shared.directory, Instant::now() + ELECTION_WAIT);
        loop {
            let survey = directory.survey().await?;
            if wanted.iter().all(|group| directory.is_led(&survey, group)) || Instant::now() >= until {
                return Cluster::of(&survey);
            }
            sleep(ELECTION_POLL).await;
        }
    }
}

impl Cluster {
    fn of(survey: &Survey) -> Option<Self> {
        let with_port: BTreeMap<NodeId, (Broker, &Listing)> = (survey.nodes.iter())
            .filter_map(|(node, listing)| {
                let broker = Broker { rack: listing.zone.clone(), ..Broker::at(*node, &listing.address)? };
                Some((*node, (broker, listing)))
            })
            .collect();
        let responsive = || with_port.values().filter(|(_, listing)| listing.is_responsive);
        let (substitute, _) = responsive().min_by_key(|(_, listing)| listing.is_draining)?;
        let leader_of =
            |group: &GroupName| survey.leaders.get(group).map(|(term, leader)| (term, with_port.get(leader)));

        let mut routes = BTreeMap::new();
        for (name, group) in &survey.cluster.groups {
            let members = || group.members.iter().map(|member| member.node);
            let is_silent =
                |node: &NodeId| !survey.nodes.get(node).is_some_and(|listing| listing.is_responsive);
            let is_down = members().all(|node| is_silent(&node));
            let leader = leader_of(name).filter(|_| !is_down).map(|(term, leader)| {
                (leader.map_or(substitute, |(broker, _)| broker).id, leader_epoch::of(*term).cast_signed())
            });
            let offline = members().filter(is_silent).filter_map(broker_id).collect();
            let mut replicas = Vec::from_iter(members().filter_map(broker_id));
            replicas.sort_by_key(|id| leader.is_none_or(|(leader, _)| leader != *id));
            routes.insert(name.clone(), Route { leader, replicas, offline });
        }
        let controller = match leader_of(&home_of(&survey.cluster)?.name) {
            Some((_, Some((broker, listing)))) if listing.is_responsive => broker,
            _ => substitute,
        };
        let named: BTreeSet<i32> =
            routes.values().filter_map(|route| Some(route.leader?.0)).chain([controller.id]).collect();
        let (mut brokers, mut fenced) = (Vec::new(), Vec::new());
        for (broker, listing) in with_port.values() {
            let is_offered = named.contains(&broker.id) || (listing.is_responsive && !listing.is_draining);
            if is_offered { &mut brokers } else { &mut fenced }.push(broker.clone());
        }
        Some(Self {
            id: survey.cluster.name.clone(),
            brokers,
            fenced,
            controller: controller.clone(),
            routes,
        })
    }
}

impl Broker {
    pub fn at(node: NodeId, address: &str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Self {
            id: broker_id(node)?,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            rack: None,
        })
    }
}

fn broker_id(node: NodeId) -> Option<i32> {
    node.get().try_into().ok()
}
