//! Keeps the history of rates and lag of each hosted broker group: a leader takes a sample, and a follower copies it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_admin::HISTORY_STEP_MS;
use ledgermq_common::clock::Clock as _;
use ledgermq_common::{GroupName, features};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Outcome;
use ledgermq_proto::admin::inspection::Kind;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, Inspection};
use tokio::time::sleep;

use crate::execution::{History, HostedGroup};
use crate::node::Node;

/// A follower asks this long after the leader was due to take its sample.
const COPY_DELAY: Duration = Duration::from_millis(500);
const COPY_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until it is dropped. All nodes sample at the same multiples of the step, so that their samples add up.
pub async fn keep_history(node: Arc<Node>, edge: Edge) {
    loop {
        let now_ms = node.clock().now().get();
        // The margin prevents a second sample after a sleep that ended just before its time.
        let at_ms = (now_ms + 100).next_multiple_of(HISTORY_STEP_MS);
        sleep(Duration::from_millis(at_ms - now_ms)).await;
        join_all(node.hosted_groups().map(|hosted| end_interval(&edge, hosted, at_ms))).await;
    }
}

async fn end_interval(edge: &Edge, hosted: Arc<HostedGroup>, at_ms: u64) {
    if hosted.leads() {
        if let Err(error) = tokio::task::spawn_blocking(move || hosted.take_sample(at_ms)).await {
            tracing::debug!(%error, "failed to sample the rates and the lag");
        }
        return;
    }
    let (history, group) = (Arc::clone(hosted.history()), hosted.name().clone());
    history.skip_interval();
    // The leader of an older release would count each request as a failure.
    let can_copy = hosted.state().feature_level() >= features::SAMPLE_COPIES
        && hosted.leadership().borrow().leader.is_some();
    // The repair of a replica waits until nobody holds it.
    drop(hosted);
    if can_copy {
        sleep(COPY_DELAY).await;
        copy(edge, &group, &history).await;
    }
}

/// After a failure, the next attempt copies the missing samples.
async fn copy(edge: &Edge, group: &GroupName, history: &History) {
    let context = CallContext::internal(COPY_TIMEOUT);
    loop {
        let inspection = Inspection { kind: Some(Kind::CopySamples(history.newest_ms())) };
        let request =
            GroupRequest::Operation(GroupOperation { operation: Some(Operation::Inspect(inspection)) });
        let copied = match edge.router().call(group, &context, &request).await {
            Ok(GroupResponse::Operation(GroupOperationResult {
                result: Some(Outcome::Inspected(copied)),
            })) => copied,
            other => return tracing::debug!(%group, ?other, "failed to copy the leader's samples"),
        };
        copied.samples.into_iter().for_each(|sample| history.copy(sample));
        if !copied.truncated {
            return;
        }
    }
}
