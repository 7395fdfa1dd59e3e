//! `ledgermq admin cluster`: nodes, broker groups and their replicas.

use clap::Subcommand;
use ledgermq_client::Admin;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_drain;
use super::admin_members::{self, MembersCommand};
use super::admin_remove_group;
use super::admin_zones;
use crate::human;
use crate::table::table;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show nodes, broker groups, leaders and the replication progress of each replica.
    Status,
    /// Show the zone of each node, and the zones whose loss would end the quorum of a broker group.
    Zones,
    /// Transfer the leadership of a broker group to one of its nodes.
    Transfer { group: String, node: u64 },
    /// Move the RocketMQ 4 clients of a node to other nodes, and wait until it can be stopped. The node serves again
    /// after a restart, or after `undrain`.
    Drain {
        node: u64,
        /// Return as soon as the drain has begun.
        #[arg(long)]
        no_wait: bool,
    },
    /// Return a drained node to service for RocketMQ 4 clients.
    Undrain { node: u64 },
    /// Remove a node's replica from a broker group. If the node is running, it rejoins the group.
    Rejoin { group: String, node: u64 },
    /// Raise the feature level of one broker group, or of all, to the highest level that its members support.
    /// Afterwards they cannot be downgraded to a release without that level.
    Upgrade {
        group: Option<String>,
        /// Change nothing. Show the levels, and the topics about which broker groups disagree.
        #[arg(long)]
        dry_run: bool,
    },
    #[command(flatten)]
    Members(MembersCommand),
    /// Add a standby broker group to the cluster. --endpoint must be one of that group's nodes.
    AddGroup(admin_zones::AddGroupArgs),
    /// Close a broker group to sends, and remove it from the cluster once its messages are consumed.
    RemoveGroup(admin_remove_group::RemoveGroupArgs),
}

pub async fn run(admin: &Admin, command: ClusterCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    Ok(match command {
        ClusterCommand::Status => {
            let status = admin.cluster_status(wire::ClusterStatusRequest {}).await?;
            (status_as_text(&status), status_as_json(&status))
        }
        ClusterCommand::Transfer { group, node } => {
            let request = wire::TransferLeadershipRequest {
                group: group.clone(),
                node,
                ..wire::TransferLeadershipRequest::default()
            };
            let answer = admin.transfer_leadership(request).await?;
            let text = if answer.moved {
                format!("node {node} now leads {group}; the previous leader was node {}", answer.from)
            } else {
                format!("node {node} already leads {group}")
            };
            (text, json!({ "group": group, "node": node, "from": answer.from, "moved": answer.moved }))
        }
        ClusterCommand::Drain { node, no_wait } => admin_drain::drain(admin, node, !no_wait).await?,
        ClusterCommand::Undrain { node } => admin_drain::undrain(admin, node).await?,
        ClusterCommand::Upgrade { group, dry_run: true } => {
            super::admin_upgrade_plan::show(admin, group).await?
        }
        ClusterCommand::Upgrade { group, dry_run: false } => upgrade(admin, group).await?,
        ClusterCommand::Rejoin { group, node } => {
            let request = wire::RejoinReplicaRequest {
                group: group.clone(),
                node,
                ..wire::RejoinReplicaRequest::default()
            };
            admin.rejoin_replica(request).await?;
            let text = format!(
                "removed the replica of node {node} from {group}; the node rejoins if it is running (see \
                 cluster status)"
            );
            (text, json!({ "group": group, "node": node, "out": true }))
        }
        ClusterCommand::Members(command) => admin_members::run(admin, command, yes).await?,
        ClusterCommand::RemoveGroup(arguments) => admin_remove_group::run(admin, arguments, yes).await?,
        ClusterCommand::AddGroup(arguments) => admin_zones::add_group(admin, arguments).await?,
        ClusterCommand::Zones => admin_zones::show(admin).await?,
    })
}

async fn upgrade(admin: &Admin, group: Option<String>) -> anyhow::Result<(String, Value)> {
    let groups = match group {
        Some(group) => vec![group],
        None => {
            let status = admin.cluster_status(wire::ClusterStatusRequest {}).await?;
            status.groups.into_iter().map(|group| group.name).collect()
        }
    };
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for group in groups {
        let request = wire::UpgradeGroupRequest { group: group.clone(), ..Default::default() };
        let wire::UpgradeGroupResponse { from, level } = admin.upgrade_group(request).await?;
        lines.push(match level > from {
            true => format!("upgraded {group} from feature level {from} to {level}"),
            false => format!("{group} is at feature level {level}, the highest that all its members support"),
        });
        rows.push(json!({ "group": group, "from": from, "level": level }));
    }
    Ok((lines.join("\n"), json!(rows)))
}

fn status_as_text(status: &wire::ClusterStatusResponse) -> String {
    let mut nodes = table(&["node", "client", "peer", "reachable", "peer_tls"]);
    for node in &status.nodes {
        nodes.add_row([
            node.id.to_string(),
            node.client_address.clone(),
            node.peer_address.clone(),
            yes_or_no(node.reachable),
            node.peer_tls.as_ref().map_or_else(|| "-".to_owned(), peer_tls_as_text),
        ]);
    }
    let mut replicas = table(&[
        "group",
        "node",
        "role",
        "term",
        "last",
        "flushed",
        "committed",
        "applied",
        "lag",
        "log space",
    ]);
    let mut full = String::new();
    for group in &status.groups {
        for replica in &group.replicas {
            let disk = replica.disk.as_ref();
            if let Some(disk) = disk.filter(|disk| is_full(disk)) {
                full.push_str(&format!(
                    "\n\nthe disk of node {} is nearly full: the log of {} has {} of free space, and \
                     sends require at least {} (storage.log_room_min_bytes)",
                    replica.node,
                    group.name,
                    human::bytes(disk.log_room_bytes),
                    human::bytes(disk.log_room_min_bytes)
                ));
            }
            let role = match (replica.reachable, replica.node == group.leader, replica.is_voter) {
                (false, ..) => "unreachable",
                (true, true, _) => "leader",
                (true, false, true) => "follower",
                (true, false, false) => "learner",
            };
            replicas.add_row([
                group.name.clone(),
                replica.node.to_string(),
                role.to_owned(),
                replica.term.to_string(),
                replica.last_index.to_string(),
                replica.flushed_index.to_string(),
                replica.committed_index.to_string(),
                replica.applied_index.to_string(),
                replica.lag_entries.to_string(),
                disk.map_or_else(|| "-".to_owned(), |disk| human::bytes_unless_piped(disk.log_room_bytes)),
            ]);
        }
    }
    let levels = status.groups.iter().map(feature_level_of).collect::<Vec<_>>().join("\n");
    format!("cluster {}\n\n{nodes}\n\n{replicas}\n\n{levels}{full}", status.cluster)
}

/// On the way to `enforcing` it matters who is not that far yet.
fn peer_tls_as_text(tls: &wire::PeerTls) -> String {
    match (tls.mode.as_str(), tls.plaintext_connections) {
        ("permissive", plaintext) if plaintext > 0 => {
            format!("permissive, {plaintext} connections in plaintext")
        }
        (mode, _) => mode.to_owned(),
    }
}

fn peer_tls_as_json(tls: &wire::PeerTls) -> Value {
    let expires = Some(UnixMillis(tls.certificate_expires_ms)).filter(|at| at.get() > 0);
    json!({
        "mode": tls.mode, "plaintext_connections": tls.plaintext_connections,
        "tls_connections": tls.tls_connections, "certificate_expires": expires.map(date_of),
    })
}

fn is_full(disk: &wire::replica::Disk) -> bool {
    disk.log_room_bytes < disk.log_room_min_bytes
}

fn feature_level_of(group: &wire::cluster_status_response::Group) -> String {
    let (name, level) = (&group.name, group.feature_level);
    let beside = match group.members_know_level {
        Some(known) if known > level => {
            format!(", can be upgraded to {known}: ledgermq admin cluster upgrade {name}")
        }
        Some(_) => String::new(),
        None => ", available upgrades are unknown until all members respond".to_owned(),
    };
    let standby = if group.standby { "; on standby until `ledgermq admin cluster add-group`" } else { "" };
    format!("{name}: feature level {level}{beside}{standby}")
}

pub fn status_as_json(status: &wire::ClusterStatusResponse) -> Value {
    json!({
        "cluster": status.cluster,
        "nodes": status.nodes.iter().map(|node| json!({
            "id": node.id, "client": node.client_address, "peer": node.peer_address,
            "reachable": node.reachable, "peer_tls": node.peer_tls.as_ref().map(peer_tls_as_json),
        })).collect::<Vec<_>>(),
        "groups": status.groups.iter().map(|group| json!({
            "id": group.id, "name": group.name, "term": group.term, "leader": group.leader,
            "feature_level": group.feature_level, "members_know_level": group.members_know_level,
            "standby": group.standby,
            "replicas": group.replicas.iter().map(|replica| json!({
                "node": replica.node, "reachable": replica.reachable, "term": replica.term,
                "leader": replica.leader, "last_index": replica.last_index,
                "flushed_index": replica.flushed_index, "committed_index": replica.committed_index,
                "applied_index": replica.applied_index, "lag_entries": replica.lag_entries,
                "voter": replica.is_voter, "replica": replica.replica,
                "disk": replica.disk.as_ref().map(|disk| json!({
                    "size_bytes": disk.size_bytes, "free_bytes": disk.free_bytes,
                    "log_room_bytes": disk.log_room_bytes, "log_room_min_bytes": disk.log_room_min_bytes,
                    "full": is_full(disk),
                })),
            })).collect::<Vec<_>>(),
        })).collect::<Vec<_>>(),
    })
}

fn yes_or_no(truth: bool) -> String {
    if truth { "yes" } else { "no" }.to_owned()
}
