//! Executes an ordinary request as a step of a directory operation: whatever it proposes carries the step's fence.

use ledgermq_common::features;
use ledgermq_edge::request::GroupResponse;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_state::Typed;
use ledgermq_state::command::{Fence, OperationStep};

use super::read_subject;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::fence::scope;

pub(crate) async fn execute(
    kernel: &Kernel,
    fence: &wire::OperationFence,
    request: impl Future<Output = Result<GroupResponse, Ended>>,
) -> Result<GroupResponse, Ended> {
    if kernel.state.feature_level() < features::DIRECTORY {
        return request.await;
    }
    let wire::OperationFence { operation, step, oldest_open, subject, groups, settings } = fence.clone();
    let subject = read_subject(subject.unwrap_or_default());
    let fence = Fence { operation, step, oldest_open, subject, groups, settings };
    let position = || kernel.state.fence_position(&fence.subject);
    if position() <= (operation, step) {
        let response = scope(fence.clone(), request).await;
        // A step that had nothing to change must still exclude the earlier ones.
        if response.is_ok() && position() < (operation, step) {
            let empty = Typed::OperationStep(OperationStep { fence: fence.clone(), command: None });
            // The position of the fence tells whether the step counts.
            let _ = kernel.propose_on_full_disk(empty.encode(kernel.now())).await?;
        }
        kernel.topics_changed();
        if position() <= (operation, step) {
            return response;
        }
    }
    let (superseded_by, superseded_at) = position();
    let page = wire::DirectoryPage { superseded_by, superseded_at, ..wire::DirectoryPage::default() };
    Ok(GroupResponse::Operation(wire::GroupOperationResult { result: Some(Answered::Directory(page)) }))
}
