//! Executes an ordinary request as a step of a directory operation: whatever it proposes carries the step's fence.

use bytes::Bytes;
use ledgermq_common::features;
use ledgermq_edge::request::GroupResponse;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_state::Command;
use ledgermq_state::command::{Fence, OperationStep};

use crate::hosted_group::{Ended, HostedGroup};

tokio::task_local! {
    static FENCE: Fence;
}

/// Whether the caller is executing a step, which may be the repeat of one.
pub fn is_executing() -> bool {
    FENCE.try_with(|_| ()).is_ok()
}

/// Adds the fence of the step that the caller is executing, if any.
pub fn fenced(command: Bytes) -> Bytes {
    FENCE.try_with(|fence| fence.wrap(command.clone())).unwrap_or(command)
}

pub async fn execute(
    hosted: &HostedGroup,
    fence: &wire::OperationFence,
    request: impl Future<Output = Result<GroupResponse, Ended>>,
) -> Result<GroupResponse, Ended> {
    if hosted.state.feature_level() < features::DIRECTORY {
        return request.await;
    }
    let wire::OperationFence { operation, step, oldest_open, subject, groups, settings } = fence.clone();
    let subject = super::read_subject(subject.unwrap_or_default());
    let fence = Fence { operation, step, oldest_open, subject, groups, settings };
    let position = || hosted.state.fence_position(&fence.subject);
    if position() <= (operation, step) {
        let response = FENCE.scope(fence.clone(), request).await;
        // A step that had nothing to change must still exclude the earlier ones.
        if response.is_ok() && position() < (operation, step) {
            let empty = Command::OperationStep(OperationStep { fence: fence.clone(), command: None });
            hosted.propose_on_full_disk(empty.encode(hosted.now())).await?;
        }
        hosted.topics_changed();
        if position() <= (operation, step) {
            return response;
        }
    }
    let (superseded_by, superseded_at) = position();
    let page = wire::DirectoryPage { superseded_by, superseded_at, ..wire::DirectoryPage::default() };
    Ok(GroupResponse::Operation(wire::GroupOperationResult { result: Some(Answered::Directory(page)) }))
}
