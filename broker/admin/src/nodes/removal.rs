//! Begins, cancels and shows the removal of a broker group. The leader of that group carries it out.

use ledgermq_common::GroupName;
use ledgermq_common::features::DIRECTORY;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::removal_step::Kind;

use crate::{Cluster, Error, Result};

pub(crate) async fn remove(
    cluster: &Cluster,
    request: wire::RemoveGroupRequest,
) -> Result<wire::GroupRemoval> {
    if let Some(ms) = request.retry_window_ms.filter(|ms| *ms > MESSAGE_ID_WINDOW_MS) {
        return Err(Error::invalid_argument(format!(
            "retry_window_ms is {ms}; the limit is {MESSAGE_ID_WINDOW_MS}"
        )));
    }
    match present_group(cluster, &request.group).await? {
        Some(group) => step(cluster, &group, Kind::Change(request)).await,
        None if request.cancel => Err(Error::failed_precondition(format!(
            "broker group {} is removed already; add a new group instead",
            request.group
        ))),
        None => Ok(removed()),
    }
}

pub(crate) async fn show(
    cluster: &Cluster,
    request: wire::ShowGroupRemovalRequest,
) -> Result<wire::GroupRemoval> {
    let Some(group) = present_group(cluster, &request.group).await? else { return Ok(removed()) };
    let shown = step(cluster, &group, Kind::Show(request)).await;
    if shown.is_err() && cluster.edge().topology().is_removed(&group) { Ok(removed()) } else { shown }
}

/// `None` if it has been removed.
async fn present_group(cluster: &Cluster, name: &str) -> Result<Option<GroupName>> {
    let group = cluster.group(name);
    if let Some(below) = cluster.group_below(DIRECTORY).await? {
        return Err(Error::failed_precondition(format!(
            "broker group {below} is below feature level {DIRECTORY}; raise it with `ledgermq admin cluster upgrade`"
        )));
    }
    let directory = cluster.edge().metadata().directory(cluster.as_node().context()).await?;
    let mut groups = directory.groups.iter().flat_map(|list| &list.groups);
    if group.is_err() && groups.any(|of| of.name == name && of.state() == wire::GroupState::Removed) {
        Ok(None)
    } else {
        group.map(Some)
    }
}

async fn step(cluster: &Cluster, group: &GroupName, kind: Kind) -> Result<wire::GroupRemoval> {
    let result: wire::RemovalStepResult =
        cluster.operate(group, Operation::Removal(wire::RemovalStep { kind: Some(kind) })).await?;
    result.removal.ok_or_else(Error::wrong_response)
}

fn removed() -> wire::GroupRemoval {
    wire::GroupRemoval { stage: "removed".to_owned(), ..Default::default() }
}
