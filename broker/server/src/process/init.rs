//! `ledgermq init`: allows empty data directories to become a new broker group, once.
//!
//! It creates the file [`BOOTSTRAP_PERMIT`] in the log directory of the group's member with the lowest id, whether
//! or not the broker runs. That replica still waits until every other member has responded with an empty log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use ledgermq_common::{GroupId, NodeId};
use ledgermq_peers::PeerTls;
use ledgermq_raft_store::BOOTSTRAP_PERMIT;
use ledgermq_raft_store::io::ReadOnlyDisk;
use ledgermq_raft_store::offline::StoppedLog;
use ledgermq_raft_store::store::OpenError;

use crate::config::{BrokerConfig, GroupEntry};
use crate::node::StartError;
use crate::node::data_dir::DataDir;
use crate::offline::probe::{Probed, probe};
use crate::offline::{OfflineError, check_hosted, log_directory};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Permitted,
    /// This node has a log of the group.
    Exists {
        node: u64,
    },
    /// Only this node can create the group.
    Elsewhere {
        node: u64,
    },
}

/// For the named groups, or for all groups of the node if `names` is empty. Durable on return.
pub async fn init(config: &BrokerConfig, names: &[String]) -> Result<Vec<(String, Outcome)>, OfflineError> {
    check_hosted(config, names)?;
    let tls = PeerTls::load(&config.peer_tls).map_err(StartError::from)?;
    let mut outcomes = Vec::new();
    for group in config.hosted_groups().filter(|group| names.is_empty() || names.contains(&group.name)) {
        outcomes.push((group.name.clone(), init_group(config, &tls, group).await?));
    }
    Ok(outcomes)
}

async fn init_group(
    config: &BrokerConfig,
    tls: &Arc<PeerTls>,
    group: &GroupEntry,
) -> Result<Outcome, OfflineError> {
    let (id, own) = (GroupId(group.id), config.node_id());
    let members = config.nodes.iter().filter(|node| group.members.contains(&node.id));
    let members: BTreeMap<NodeId, String> =
        members.map(|node| (NodeId(node.id), node.peer.clone())).collect();
    let probed = probe(tls, &config.cluster.name, id, &members).await;
    if let Some((node, _)) = probed.iter().find(|(_, it)| matches!(it, Probed::Replica(it) if it.term > 0)) {
        return Ok(Outcome::Exists { node: node.get() });
    }
    if let Some(first) = members.keys().next().filter(|first| **first != own) {
        return Ok(Outcome::Elsewhere { node: first.get() });
    }
    let log = log_directory(config, id);
    match probed.get(&own) {
        Some(Probed::Replica(_)) => {}
        Some(Probed::Unknown(why)) => {
            return Err(OfflineError::Rejected(format!(
                "{}: the broker on this node does not report on the group ({why}); see its /readyz, and retry",
                group.name
            )));
        }
        _ => {
            let data_dir = DataDir::claim(&config.storage.data_dir, &config.cluster.name, own)?;
            if has_voted(&log)? {
                return Ok(Outcome::Exists { node: own.get() });
            }
            data_dir.create_durably(&log)?;
        }
    }
    let permit = log.join(BOOTSTRAP_PERMIT);
    File::create(&permit).and_then(|_| File::open(&log)?.sync_all()).map_err(|error| {
        let permit = permit.display();
        OfflineError::Rejected(format!(
            "cannot create {permit}: {error}; run this command as the broker's user"
        ))
    })?;
    Ok(Outcome::Permitted)
}

fn has_voted(log: &Path) -> Result<bool, OpenError> {
    match StoppedLog::open(Arc::new(ReadOnlyDisk), log) {
        Ok(log) => Ok(log.replica().is_none_or(|replica| replica.term.get() > 0)),
        Err(OpenError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
