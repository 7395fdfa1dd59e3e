//! The zones of the nodes, and the broker groups that would not survive the loss of one.

use std::collections::BTreeSet;

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::cluster_status_response::Group;
use ledgermq_proto::admin::{Finding, Severity};

use crate::codes::Problem;
use crate::node::Placement;
use crate::{Cluster, Result};

pub async fn show(cluster: &Cluster, _: wire::ShowZonesRequest) -> Result<wire::Zones> {
    let node = cluster.node()?;
    let (status, placement) = (node.cluster_status().await, node.placement());
    let nodes = status.nodes.iter().map(|node| wire::NodeZone {
        node: node.id,
        zone: placement.zones.get(&node.id).cloned().unwrap_or_default(),
        reachable: node.reachable,
    });
    let groups = status.groups.iter().map(|group| wire::GroupZones {
        group: group.name.clone(),
        standby: group.standby,
        members: group.replicas.iter().map(|replica| replica.node).collect(),
        leader: group.leader,
        leader_zones: placement.leader_zones.get(&group.id).cloned().unwrap_or_default(),
        critical_zones: critical_zones(group, &placement),
    });
    Ok(wire::Zones { nodes: nodes.collect(), groups: groups.collect() })
}

/// A cluster without zones has none.
pub(super) fn findings(status: &wire::ClusterStatusResponse, placement: &Placement) -> Vec<Finding> {
    let zones = BTreeSet::from_iter(placement.zones.values());
    let unplaced =
        status.nodes.iter().filter(|node| !zones.is_empty() && !placement.zones.contains_key(&node.id));
    let mut findings =
        Vec::from_iter(unplaced.map(|node| Finding { node: node.id, ..Problem::ZoneMissing.finding() }));
    // Kubernetes gives a zone also to a cluster that was never meant to have a second one.
    let severity = if zones.len() == 1 { Severity::Notice } else { Severity::Warning };
    // The others have a finding that says more.
    for group in status.groups.iter().filter(|it| !it.standby && it.leader != 0 && it.replicas.len() > 1) {
        let critical = critical_zones(group, placement);
        findings.extend((!critical.is_empty()).then(|| Finding {
            severity: severity.into(),
            group: group.name.clone(),
            detail: critical.join(", "),
            ..Problem::ZoneCritical.finding()
        }));
    }
    findings
}

/// A voter without a zone counts as surviving. A group that has no quorum has none to lose.
fn critical_zones(group: &Group, placement: &Placement) -> Vec<String> {
    let voters = group.replicas.iter().map(|replica| replica.voters.len()).max().unwrap_or(0);
    let up = group.replicas.iter().filter(|replica| replica.reachable && replica.is_voter);
    let up = Vec::from_iter(up.map(|replica| placement.zones.get(&replica.node)));
    if up.len() <= voters / 2 {
        return Vec::new();
    }
    let is_critical = |zone: &&String| up.iter().filter(|other| **other != Some(*zone)).count() <= voters / 2;
    BTreeSet::from_iter(up.iter().copied().flatten()).into_iter().filter(is_critical).cloned().collect()
}

#[cfg(test)]
mod tests {
    use ledgermq_proto::admin::cluster_status_response::Node;

    use super::*;

    #[test]
    fn a_zone_is_critical_if_the_other_voters_that_respond_are_no_majority() {
        use Severity::{Notice, Warning};
        // A letter for each node: its zone, in upper case if the node is down, or `-` for none.
        let cases: [(&str, &[(Severity, &str)]); 11] = [
            ("---", &[]),
            ("abc", &[]),
            ("aabbc", &[]),
            ("a", &[]),
            ("aab", &[(Warning, "zone_critical a")]),
            ("aabb", &[(Warning, "zone_critical a, b")]),
            ("aaa", &[(Notice, "zone_critical a")]),
            ("aAbbc", &[(Warning, "zone_critical b")]),
            ("aabbC", &[(Warning, "zone_critical a, b")]),
            ("AAb", &[]),
            ("ab-", &[(Warning, "zone_missing ")]),
        ];
        for (layout, expected) in cases {
            let nodes = || (1..).zip(layout.chars());
            let voters = Vec::from_iter(nodes().map(|(node, _)| node));
            let replica = |(node, zone): (u64, char)| {
                let reachable = !zone.is_ascii_uppercase();
                wire::Replica {
                    node,
                    reachable,
                    is_voter: reachable,
                    voters: voters.clone(),
                    ..Default::default()
                }
            };
            let status = wire::ClusterStatusResponse {
                nodes: nodes().map(|(id, _)| Node { id, ..Default::default() }).collect(),
                groups: vec![Group {
                    leader: 1,
                    replicas: nodes().map(replica).collect(),
                    ..Default::default()
                }],
                ..Default::default()
            };
            let zoned = nodes().filter(|(_, zone)| *zone != '-');
            let zones = zoned.map(|(node, zone)| (node, zone.to_ascii_lowercase().to_string())).collect();
            let found = findings(&status, &Placement { zones, ..Placement::default() });
            let found = found.iter().map(|it| (it.severity(), format!("{} {}", it.code, it.detail)));
            let expected = expected.iter().map(|(severity, text)| (*severity, (*text).to_owned()));
            assert_eq!(Vec::from_iter(found), Vec::from_iter(expected), "{layout}");
        }
    }
}
