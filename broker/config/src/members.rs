//! The lists `[[nodes]]` and `[[groups]]`.

use std::collections::BTreeSet;

use ledgermq_common::{GroupId, GroupName};
use serde::{Deserialize, Serialize};

use crate::{
    BrokerConfig, GROUP_MEMBERS_MAX, GROUPS_MAX, InvalidValue, NODES_MAX, REMOTING_PORT_STEP, host_and_port,
    name, refused, within,
};

pub(crate) const SOURCE: &str = include_str!("members.rs");

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Unique node id, at least 1.
    pub id: u64,
    /// `host:port` of the node's peer port.
    pub peer: String,
    /// `host:port` of the node's client port.
    pub client: String,
    /// `host:port` at which RocketMQ 4 clients reach the broker group with id 1 on this node; the ports of
    /// other groups follow as in `listen.remoting`. If omitted, routes for these clients exclude this node.
    /// Prefer an IP address to a host name. Behind a gateway, set it to the gateway's `listen.remoting` for
    /// all nodes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remoting: String,
    /// Zone of the node, unless it sets `node.zone`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupEntry {
    /// Unique broker group id, at least 1. It is encoded in receipt handles.
    pub id: u32,
    /// The *broker name* in RocketMQ's routes.
    pub name: String,
    /// Ids of the nodes that host a replica of this group. After `ledgermq admin cluster` has changed the
    /// membership, the group's log is authoritative, and this list only names the nodes to contact at a first
    /// start.
    pub members: Vec<u64>,
    /// Set to `true` for a broker group that is new to a running cluster. The group is hidden from clients
    /// until `ledgermq admin cluster add-group`. The setting can remain `true` afterwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby: bool,
    /// Zones in which the leader should be, the most preferred first. Set the same list on all members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leader_zones: Vec<String>,
}

impl GroupEntry {
    /// Where clients of RocketMQ 4 reach this group, given where they reach the one with id 1.
    pub fn remoting_address(&self, first: &str) -> Option<String> {
        let (host, first_port) = first.rsplit_once(':')?;
        let port = match first_port.parse::<u16>().ok()? {
            // Any free one.
            0 => 0,
            port => {
                let above = self.id.checked_sub(1)?.checked_mul(REMOTING_PORT_STEP)?;
                u16::try_from(u32::from(port).checked_add(above)?).ok()?
            }
        };
        Some(format!("{host}:{port}"))
    }
}

/// Whether a node may have this zone. Empty means none.
pub fn is_zone(value: &str) -> bool {
    zone("", value).is_ok()
}

fn zone(key: &str, value: &str) -> Result<(), InvalidValue> {
    if value.is_empty() { Ok(()) } else { name(key, value) }
}

impl BrokerConfig {
    /// The zone of this node; empty if it has none.
    pub fn zone(&self) -> &str {
        let listed = self.nodes.iter().find(|node| node.id == self.node.id && self.node.zone.is_empty());
        listed.map_or(&self.node.zone, |node| &node.zone)
    }

    pub(crate) fn validate_nodes_and_groups(&self) -> Result<(), InvalidValue> {
        within("nodes (count)", self.nodes.len() as u64, 1, NODES_MAX as u64)?;
        within("groups (count)", self.groups.len() as u64, 1, GROUPS_MAX as u64)?;
        zone("node.zone", &self.node.zone)?;
        let mut node_ids = BTreeSet::new();
        for (i, node) in self.nodes.iter().enumerate() {
            if node.id == 0 || !node_ids.insert(node.id) {
                return refused(&format!("nodes[{i}].id"), node.id, "must be unique and at least 1");
            }
            host_and_port(&format!("nodes[{i}].peer"), &node.peer)?;
            host_and_port(&format!("nodes[{i}].client"), &node.client)?;
            zone(&format!("nodes[{i}].zone"), &node.zone)?;
        }
        if !node_ids.contains(&self.node.id) {
            return refused("node.id", self.node.id, "does not match the id of any [[nodes]] entry");
        }
        let mut group_ids = BTreeSet::new();
        let mut group_names = BTreeSet::new();
        for (i, group) in self.groups.iter().enumerate() {
            if group.id == 0 || !group_ids.insert(GroupId(group.id)) {
                return refused(&format!("groups[{i}].id"), group.id, "must be unique and at least 1");
            }
            if let Err(e) = GroupName::parse(&group.name) {
                return refused(&format!("groups[{i}].name"), &group.name, e.to_string());
            }
            if !group_names.insert(&group.name) {
                return refused(&format!("groups[{i}].name"), &group.name, "must be unique");
            }
            if group.standby && self.groups.iter().all(|other| other.standby || other.id > group.id) {
                let reason =
                    "needs the cluster's other groups in the list, and a higher id than the first of them";
                return refused(&format!("groups[{i}].standby"), true, reason);
            }
            for (place, zone) in group.leader_zones.iter().enumerate() {
                let key = format!("groups[{i}].leader_zones");
                name(&key, zone)?;
                if group.leader_zones[..place].contains(zone) {
                    return refused(&key, zone, "is listed twice");
                }
            }
            let key = format!("groups[{i}].members");
            within(&key, group.members.len() as u64, 1, GROUP_MEMBERS_MAX as u64)?;
            let mut members = BTreeSet::new();
            for member in &group.members {
                if !node_ids.contains(member) {
                    return refused(&key, member, "does not match the id of any [[nodes]] entry");
                }
                if !members.insert(member) {
                    return refused(&key, member, "is listed twice");
                }
            }
        }
        Ok(())
    }
}
