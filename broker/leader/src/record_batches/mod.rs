//! Requests about [record batches](ledgermq_edge::produce::record_batches) on the leader.
//!
//! | Module | Request |
//! |---|---|
//! | [`batches`] of `produce` | Append |
//! | [`fetch`] | Fetch; [`queue_watchers`](crate::kernel::queue_watchers) wakes its long polls |
//! | [`seek`] | Seek |
//! | [`latest`] | Latest |

mod fetch;
mod latest;
mod seek;
mod timestamp;

use std::sync::Arc;

use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::records::{BatchRejection, Bounds, RecordRequest, RecordResponse};
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse, NotExecuted, Refused};
use ledgermq_state::{QueueBounds, TopicView};

use crate::kernel::Kernel;
use crate::kernel::errors::{Ended, no_such_queue};
use crate::produce::send::resends::reject_deleted_batches;
use crate::produce::{Producers, batches};
use crate::traffic::History;

pub(crate) struct RecordBatches {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    producers: Arc<Producers>,
}

impl RecordBatches {
    pub(crate) fn new(kernel: &Arc<Kernel>, history: &Arc<History>, producers: &Arc<Producers>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            producers: Arc::clone(producers),
        })
    }
}

pub(crate) async fn execute(
    record_batches: &RecordBatches,
    context: &CallContext,
    request: &RecordRequest,
) -> Result<GroupResponse, Ended> {
    Ok(GroupResponse::Records(match request {
        RecordRequest::Append(batches) => {
            let mut response = batches::append(&record_batches.producers, context, batches).await?;
            reject_deleted_batches(&record_batches.producers, batches, &mut response).await?;
            return Ok(response);
        }
        RecordRequest::Fetch(fetch) => {
            RecordResponse::Fetched(fetch::fetch(record_batches, context, fetch).await?)
        }
        RecordRequest::Seek { seeks, read_committed } => {
            RecordResponse::Positions(seek::seek(&record_batches.kernel, seeks, *read_committed).await)
        }
        RecordRequest::Latest { topic, key, of_each_queue: true } => {
            return Ok(GroupResponse::Pulled(
                latest::of_each_queue(&record_batches.kernel, topic, key).await?,
            ));
        }
        RecordRequest::Latest { topic, key, of_each_queue: false } => {
            return Ok(GroupResponse::Pulled(latest::latest(&record_batches.kernel, topic, key).await?));
        }
    }))
}

/// A fetch waits for a read barrier itself, and only before it reports an error.
pub(crate) fn is_read_only(request: &RecordRequest) -> bool {
    matches!(request, RecordRequest::Seek { .. } | RecordRequest::Latest { .. })
}

pub(crate) fn name_of(request: &RecordRequest) -> &'static str {
    match request {
        RecordRequest::Append(batches) if batches.iter().any(|batch| batch.packed.is_some()) => {
            "send_message"
        }
        RecordRequest::Append(_) => "append_batches",
        RecordRequest::Fetch(_) => "fetch",
        RecordRequest::Seek { .. } => "seek",
        RecordRequest::Latest { .. } => "get_latest",
    }
}

/// Returns the rejection if the request is a packed send that was rejected.
pub(crate) fn packed_rejection<'r>(
    request: &GroupRequest,
    result: &'r Result<GroupResponse, NotExecuted>,
) -> Option<&'r BatchRejection> {
    let GroupRequest::Records(RecordRequest::Append(batches)) = request else { return None };
    let Ok(GroupResponse::Records(RecordResponse::Appended(results))) = result else { return None };
    batches.first()?.packed.as_ref().and(results.first()?.as_ref().err())
}

fn queue_bounds(kernel: &Kernel, topic: &TopicView, queue: QueueId) -> Result<Bounds, Refused> {
    let bounds = kernel.state.queue_bounds(topic.id, queue).filter(|_| queue.get() < topic.settings.queues);
    let QueueBounds { start, stable_end, end } = bounds.ok_or_else(|| no_such_queue(topic, queue))?;
    Ok(Bounds {
        start: QueueOffset(start),
        stable_end: QueueOffset(stable_end),
        end: QueueOffset(end),
        history: kernel.state.history(),
    })
}
