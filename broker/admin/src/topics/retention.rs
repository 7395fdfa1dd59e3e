//! The retention of topics, and what holds the log of each broker group.

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::{Cluster, Result};

pub async fn set(
    cluster: &Cluster,
    request: wire::SetTopicRetentionRequest,
) -> Result<wire::RetentionResponse> {
    let show = wire::ShowRetentionRequest { topic: request.topic.clone() };
    let groups = super::change_parts(cluster, &show.topic, Operation::SetTopicRetention(request)).await?;
    let parts = cluster.operate_on_hosts(&groups, Operation::ShowRetention(show)).await?;
    Ok(wire::RetentionResponse { parts })
}

pub async fn show(cluster: &Cluster, request: wire::ShowRetentionRequest) -> Result<wire::RetentionResponse> {
    let parts = cluster.operate_on_hosts(&cluster.groups()?, Operation::ShowRetention(request)).await?;
    Ok(wire::RetentionResponse { parts })
}

pub async fn show_tiering(
    cluster: &Cluster,
    request: wire::ShowTieringRequest,
) -> Result<wire::TieringResponse> {
    let parts = cluster.operate_on_hosts(&cluster.groups()?, Operation::ShowTiering(request)).await?;
    Ok(wire::TieringResponse { parts })
}
