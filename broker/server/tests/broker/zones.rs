//! Nodes learn each other's zones, leaders follow them, and the health check knows which zone a group depends on.

use ledgermq_proto::admin::{CheckHealthRequest, ShowZonesRequest};

use crate::incomplete_copies::admin;
use crate::kafka;
use crate::support::{Cluster, Node, eventually};

fn await_zones(node: &Node, expected: [&str; 3]) {
    eventually(&format!("the zones {expected:?}"), || {
        let zones = node.at_edge(async |_| admin(node).await.show_zones(ShowZonesRequest {}).await).ok()?;
        zones.get_ref().nodes.iter().map(|node| node.zone.as_str()).eq(expected).then_some(())
    });
}

fn await_findings(node: &Node, expected: &[&str]) {
    eventually(&format!("the findings {expected:?}"), || {
        let check = async |_: &_| admin(node).await.check_health(CheckHealthRequest::default()).await;
        let findings = node.at_edge(check).ok()?.into_inner().findings;
        let found = findings.iter().filter(|it| it.code.contains("zone"));
        let found = Vec::from_iter(found.map(|it| format!("{} {}", it.code, it.detail)));
        eprintln!("{found:?}");
        (found == expected).then_some(())
    });
}

#[test]
fn the_leader_moves_to_the_best_zone_that_is_up_and_kafka_clients_see_racks() {
    let mut cluster = Cluster::start_with(3, |config| {
        kafka::open_ports(config);
        config.node.zone = ["north", "west", "east"][config.node.id as usize - 1].to_owned();
        config.groups[0].leader_zones = vec!["east".to_owned(), "west".to_owned()];
        (config.balancer.enabled, config.balancer.settle_ms) = (true, 300);
    });
    eventually("a leader in the east", || cluster.nodes[2].leads("g").then_some(()));
    await_findings(&cluster.nodes[0], &[]);
    eventually("the racks", || {
        let brokers = kafka::client::Client::of(&cluster.nodes[0]).metadata("any", false).brokers;
        brokers
            .iter()
            .map(|broker| broker.rack.as_deref())
            .eq(["north", "west", "east"].map(Some))
            .then_some(())
    });

    cluster.nodes[2].kill();
    eventually("a leader in the west", || cluster.nodes[1].leads("g").then_some(()));
    await_findings(&cluster.nodes[0], &["zone_critical north, west", "leader_outside_zone east"]);
    cluster.nodes[2].start();
    eventually("the leader to return", || cluster.nodes[2].leads("g").then_some(()));
    await_findings(&cluster.nodes[0], &[]);
}

#[test]
fn zones_outlast_their_nodes_and_mistakes_are_reported() {
    let mut cluster = Cluster::start_with(3, |config| {
        config.node.zone = ["east", "east", ""][config.node.id as usize - 1].to_owned();
        config.groups[0].leader_zones = vec!["East".to_owned()];
    });
    let [first, _, third] = &mut cluster.nodes[..] else { unreachable!() };
    await_findings(first, &["zone_missing ", "leader_zone_empty East", "zone_critical east"]);

    third.shut_down();
    (third.config.node.zone, third.config.nodes[2].zone) = ("west".to_owned(), "east".to_owned());
    third.start();
    await_zones(first, ["east", "east", "west"]);
    await_findings(first, &["zone_critical east", "zone_conflict west / east", "leader_zone_empty East"]);
    let file = first.config.storage.data_dir.join("rosters");
    eventually("the zone to be saved", || {
        std::fs::read(&file).ok()?.windows(4).find(|it| it == b"west").map(drop)
    });
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].start();
    await_zones(&cluster.nodes[0], ["east", "east", "west"]);
}
