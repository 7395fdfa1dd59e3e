//! `ledgermq admin cluster zones`, and `add-group`, which spreads a new broker group over the zones.

use std::collections::BTreeSet;

use anyhow::ensure;
use clap::Args;
use ledgermq_broker::config::GROUP_MEMBERS_MAX;
use ledgermq_client::Admin;
use ledgermq_common::output;
use ledgermq_proto::admin::{AddGroupRequest, AddGroupResponse, ShowZonesRequest, Zones};
use serde_json::{Value, json};

use crate::table::table;

#[derive(Debug, Args)]
pub struct AddGroupArgs {
    group: String,
    /// Change nothing. Choose this many members among the running nodes: from different zones, and those with the
    /// fewest replicas.
    #[arg(long, value_name = "REPLICAS", value_parser = clap::value_parser!(u8).range(1..=GROUP_MEMBERS_MAX as i64))]
    plan: Option<u8>,
    /// Add the group even if the loss of one zone would end its quorum, and other members would avoid that.
    #[arg(long, conflicts_with = "plan")]
    ignore_zones: bool,
}

pub async fn show(admin: &Admin) -> anyhow::Result<(String, Value)> {
    let zones = admin.show_zones(ShowZonesRequest {}).await?;
    let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let mut nodes = table(&["node", "zone", "reachable"]);
    for node in &zones.nodes {
        let reachable = if node.reachable { "yes" } else { "no" };
        nodes.add_row([node.node.to_string(), or_none(node.zone.clone()), reachable.to_owned()]);
    }
    let mut groups = table(&["group", "members", "leader", "leader zones", "critical zones"]);
    for group in &zones.groups {
        let leader = if group.leader == 0 { String::new() } else { with_zones(&zones, &[group.leader]) };
        let (members, preferred) = (with_zones(&zones, &group.members), group.leader_zones.join(", "));
        groups.add_row(
            [group.group.clone(), members, leader, preferred, group.critical_zones.join(", ")].map(or_none),
        );
    }
    let json = json!({
        "nodes": Vec::from_iter(zones.nodes.iter().map(|node| json!({
            "id": node.node, "zone": Some(&node.zone).filter(|zone| !zone.is_empty()), "reachable": node.reachable,
        }))),
        "groups": Vec::from_iter(zones.groups.iter().map(|group| json!({
            "name": group.group, "standby": group.standby, "members": group.members, "leader": group.leader,
            "leader_zones": group.leader_zones, "critical_zones": group.critical_zones,
        }))),
    });
    Ok((format!("{nodes}\n\n{groups}"), json))
}

pub async fn add_group(admin: &Admin, arguments: AddGroupArgs) -> anyhow::Result<(String, Value)> {
    let AddGroupArgs { group, plan, ignore_zones } = arguments;
    if let Some(replicas) = plan {
        return show_plan(&admin.show_zones(ShowZonesRequest {}).await?, &group, replicas.into());
    }
    if !ignore_zones {
        match admin.show_zones(ShowZonesRequest {}).await {
            Ok(zones) => check_spread(&zones, &group)?,
            // An earlier release, or a user who may change the cluster but not inspect it.
            Err(error) => output::note(format_args!("the zones of the members are not checked: {error}")),
        }
    }
    let request = AddGroupRequest { group: group.clone(), only_by_this_node: false };
    let AddGroupResponse { added, members } = admin.add_group(request).await?;
    let text = format!(
        "{group} is part of the cluster and hosts new topics; to add an existing topic, run: ledgermq admin topic \
         spread NAME"
    );
    Ok((text, json!({ "group": group, "added": added, "members": members })))
}

fn show_plan(zones: &Zones, group: &str, replicas: usize) -> anyhow::Result<(String, Value)> {
    let is_active = zones.groups.iter().any(|it| it.group == group && !it.standby);
    ensure!(
        !is_active,
        "{group} is part of the cluster; move its replicas with `ledgermq admin cluster replace-node`"
    );
    let members = spread(zones, replicas);
    ensure!(members.len() == replicas, "--plan {replicas}: only {} nodes are running", members.len());
    let critical = critical_zones(zones, &members);
    let mut text = format!(
        "chosen for {group}: {}\n\nadd this to their configurations, with an id above all that were ever used:\n\n\
         [[groups]]\nid = ID\nname = {group:?}\nmembers = {members:?}\nstandby = true\n\n\
         restart them one at a time, and run add-group without --plan on one of them",
        with_zones(zones, &members)
    );
    if !critical.is_empty() {
        text += &format!("\n\nthe loss of zone {} would end its quorum", critical.join(" or "));
    }
    Ok((text, json!({ "group": group, "added": false, "members": members, "critical_zones": critical })))
}

fn check_spread(zones: &Zones, name: &str) -> anyhow::Result<()> {
    let Some(group) = zones.groups.iter().find(|group| group.group == name && group.standby) else {
        return Ok(());
    };
    let (critical, better) = (critical_zones(zones, &group.members), spread(zones, group.members.len()));
    let is_better = better.len() == group.members.len()
        && better.iter().all(|node| !zone_of(zones, *node).is_empty())
        && critical_zones(zones, &better).is_empty();
    ensure!(
        critical.is_empty() || !is_better,
        "the loss of zone {} would end the quorum of {name}, whose members are {}. Configure it again with \
         members = {better:?} and a new id, and restart the nodes one at a time; or accept this with --ignore-zones",
        critical.join(" or "),
        with_zones(zones, &group.members)
    );
    Ok(())
}

/// Takes the running nodes from the zones in turn, and within a zone those with the fewest replicas. Nodes without a
/// zone come last.
fn spread(zones: &Zones, replicas: usize) -> Vec<u64> {
    let hosted = |node| zones.groups.iter().filter(|it| !it.standby && it.members.contains(&node)).count();
    let mut chosen: Vec<u64> = Vec::new();
    for _ in 0..replicas {
        let left = zones.nodes.iter().filter(|it| it.reachable && !chosen.contains(&it.node));
        let next =
            left.min_by_key(|it| (it.zone.is_empty(), in_zone(zones, &chosen, &it.zone), hosted(it.node)));
        chosen.extend(next.map(|it| it.node));
    }
    chosen.sort_unstable();
    chosen
}

/// The zones that have at least half of the members.
fn critical_zones<'a>(zones: &'a Zones, members: &[u64]) -> Vec<&'a str> {
    let named = BTreeSet::from_iter(members.iter().map(|member| zone_of(zones, *member)));
    named
        .into_iter()
        .filter(|zone| !zone.is_empty() && 2 * in_zone(zones, members, zone) >= members.len())
        .collect()
}

fn in_zone(zones: &Zones, nodes: &[u64], zone: &str) -> usize {
    nodes.iter().filter(|node| zone_of(zones, **node) == zone).count()
}

fn zone_of(zones: &Zones, node: u64) -> &str {
    zones.nodes.iter().find(|it| it.node == node).map_or("", |it| &it.zone)
}

/// Such as `1 (east), 2 (west)`.
fn with_zones(zones: &Zones, nodes: &[u64]) -> String {
    let described = nodes.iter().map(|node| match zone_of(zones, *node) {
        "" => node.to_string(),
        zone => format!("{node} ({zone})"),
    });
    Vec::from_iter(described).join(", ")
}

#[cfg(test)]
mod tests {
    use ledgermq_proto::admin::{GroupZones, NodeZone};

    use super::*;

    /// A letter for each node: its zone, in upper case if the node is down, or `-` for none.
    fn cluster(layout: &str, new: &[u64]) -> Zones {
        let node = |(node, zone): (u64, char)| NodeZone {
            node,
            zone: zone.to_ascii_lowercase().to_string().replace('-', ""),
            reachable: !zone.is_ascii_uppercase(),
        };
        let old = GroupZones { group: "old".to_owned(), members: vec![1, 2, 3], ..Default::default() };
        let new = GroupZones {
            group: "new".to_owned(),
            members: new.to_vec(),
            standby: true,
            ..Default::default()
        };
        Zones { nodes: (1..).zip(layout.chars()).map(node).collect(), groups: vec![old, new] }
    }

    #[test]
    fn members_come_from_different_zones_and_then_from_idle_nodes() {
        for (layout, replicas, expected) in [
            ("abcabc", 3, &[4, 5, 6][..]),
            ("abcaaa", 3, &[2, 3, 4]),
            ("abcAbc", 3, &[1, 5, 6]),
            ("aaabbbc", 5, &[1, 2, 4, 5, 7]),
            ("-----", 3, &[1, 4, 5]),
            ("abC", 3, &[1, 2]),
        ] {
            assert_eq!(spread(&cluster(layout, &[]), replicas), expected, "{layout}");
        }
    }

    #[test]
    fn members_in_one_zone_are_rejected_only_if_better_ones_exist() {
        let error = check_spread(&cluster("abcaab", &[4, 5, 6]), "new").unwrap_err().to_string();
        assert!(error.contains("zone a would end") && error.contains("members = [3, 4, 6]"), "{error}");
        for (layout, group) in
            [("abcabc", "new"), ("abaaab", "new"), ("------", "new"), ("aa-aab", "new"), ("aabbcc", "old")]
        {
            assert!(check_spread(&cluster(layout, &[4, 5, 6]), group).is_ok(), "{layout}");
        }
    }
}
