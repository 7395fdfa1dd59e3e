//! Lite topics. Each one is stored in one broker group.

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::paging::next_page;
use crate::{Cluster, Result};

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowLiteTopicsRequest,
) -> Result<wire::ShowLiteTopicsResponse> {
    let operation = |from| Operation::ShowLiteTopics(wire::ShowLiteTopicsRequest { from, ..request.clone() });
    next_page(cluster, &cluster.groups()?, Some(&request.topic), request.from.as_ref(), operation).await
}

pub async fn set(
    cluster: &Cluster,
    request: wire::SetLiteTopicRequest,
) -> Result<wire::SetLiteTopicResponse> {
    super::change_parts(cluster, &request.topic, Operation::SetLiteTopic(request.clone())).await?;
    Ok(wire::SetLiteTopicResponse {})
}
