//! The fence that every proposal of a directory step carries (ADR 0083).

use bytes::Bytes;
use ledgermq_state::command::{Fence, OperationStep};

tokio::task_local! {
    static FENCE: Fence;
}

/// Runs a step: whatever it proposes carries the fence.
pub(crate) fn scope<F: Future>(fence: Fence, step: F) -> impl Future<Output = F::Output> {
    FENCE.scope(fence, step)
}

/// Whether the caller is executing a step, which may be the repeat of one.
pub(crate) fn is_executing() -> bool {
    FENCE.try_with(|_| ()).is_ok()
}

/// Adds the fence of the step that the caller is executing, if any.
pub(super) fn fenced(command: Bytes) -> Bytes {
    FENCE.try_with(|fence| OperationStep::wrap(fence, command.clone())).unwrap_or(command)
}
