//! Begins, cancels and shows the removal of a broker group. The leader of that group carries it out.

use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_common::features::DIRECTORY;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::removal_step::Kind;
use tokio::time::{Instant, timeout_at};

use crate::{Cluster, Error, Result};

/// Longer than an election.
const PROBE_TIME: Duration = Duration::from_secs(4);
const TOPICS_LISTED_MAX: usize = 100;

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

/// Removes a group that has no leader, and so cannot take part in its removal.
pub(crate) async fn drop_dead(
    cluster: &Cluster,
    request: wire::DropGroupRequest,
) -> Result<wire::DroppedGroup> {
    let (cluster, name) = (&cluster.as_node(), &request.group);
    let (metadata, context) = (cluster.edge().metadata(), cluster.context());
    let list = metadata.listed_groups(context).await?;
    let Some(record) = list.groups.iter().find(|of| of.name == *name) else {
        return Err(Error::failed_precondition(format!(
            "the directory does not list broker group {}; delete it from the configurations that have it",
            excerpt(name)
        )));
    };
    if record.state() == wire::GroupState::Removed {
        return Ok(wire::DroppedGroup { is_dropped: true, ..Default::default() });
    }
    if list.groups.first() == Some(record) {
        return Err(Error::failed_precondition(format!(
            "{name} is the home group, which stores the directory"
        )));
    }
    if let Ok(group) = cluster.group(name) {
        let probe = cluster.with_context(CallContext::internal(PROBE_TIME));
        if metadata.histories(probe.context(), &group).await.is_ok() {
            return Err(Error::failed_precondition(format!(
                "broker group {name} has a leader; remove it without --dead, which loses nothing"
            )));
        }
    }
    let mut topics = metadata.topics_of_group(context, record.id).await?;
    let topic_count = topics.len() as u64;
    if topic_count > 0 && cluster.group(name).is_err() {
        return Err(Error::failed_precondition(format!(
            "this node cannot tell whether broker group {name} is dead, because its configuration lacks the group; \
             add the group and its nodes there, or send the command to a node that has them"
        )));
    }
    topics.truncate(TOPICS_LISTED_MAX);
    if !request.dry_run {
        if topic_count > 0 && !request.lose_data {
            return Err(Error::failed_precondition(format!(
                "broker group {name} has queues of {topic_count} topics, such as \"{}\", whose messages there would be \
                 lost; recover or restore it, or accept the loss with --lose-data",
                excerpt(&topics[0])
            )));
        }
        metadata.drop_group(context, record.id).await?;
        // Otherwise the next route from this node could still have the group.
        let (mut changes, deadline) = (cluster.edge().topology().changes(), Instant::now() + PROBE_TIME);
        while cluster.edge().topology().cluster().is_some_and(|view| view.groups.contains_key(name.as_str()))
            && matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(())))
        {}
    }
    Ok(wire::DroppedGroup { is_dropped: !request.dry_run, topics, topic_count })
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
