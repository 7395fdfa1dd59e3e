//! The creation of a new, empty group.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_proto::raft::GroupIdentity;

use super::config::StartOptions;
use crate::raft::history::History;
use crate::raft::server::Raft;
use crate::raft::vocabulary::Node;
use crate::store::ReplicaId;

pub(super) struct Bootstrap {
    pub(super) raft: Raft,
    pub(super) history: Arc<History>,
    pub(super) replica: ReplicaId,
    pub(super) options: StartOptions,
}

impl Bootstrap {
    /// Writes the first entry of the log, unless another of the `nodes` has to. All of them must be blank.
    /// Returns whether it did; the error is for the operator.
    pub(super) async fn run(&self, nodes: BTreeMap<u64, Node>) -> Result<bool, String> {
        let first = nodes.keys().next().copied().unwrap_or_default();
        let is_first = first == *self.raft.node_id();
        let veto = self.options.veto.as_ref().and_then(|veto| (veto.0)());
        if veto.as_ref().is_some_and(String::is_empty) {
            return Ok(false);
        }
        let veto =
            veto.or((!self.options.auto_bootstrap).then(|| "cluster.auto_bootstrap is false".to_owned()));
        if let Some(veto) = veto
            && !(is_first && self.history.has_bootstrap_permit().await)
        {
            return Err(format!(
                "the data directories of all members are empty, and {veto}. If the group had data, mount its \
                 volumes or restore it; to create a new group, run `ledgermq init` on node {first}"
            ));
        }
        // The first entry and the vote may still be on their way to the disk.
        if !is_first || self.raft.is_initialized().await.unwrap_or(true) {
            return Ok(false);
        }
        let failed = |error: &dyn std::fmt::Display| format!("failed to bootstrap the group: {error}");
        // The replica id is random, and stays the same if a crash makes this replica repeat the bootstrap.
        let (id, created_ms) = (self.replica.0, self.options.started_at.get());
        let identity = GroupIdentity { id, origin: id, created_ms, ..GroupIdentity::default() };
        self.history.identity.adopt(Some(identity)).await.map_err(|status| failed(&status.message()))?;
        self.raft.initialize(nodes).await.map_err(|error| failed(&error))?;
        Ok(true)
    }
}
