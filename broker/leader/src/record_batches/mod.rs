//! Requests about [record batches](ledgermq_edge::produce::record_batches) on the leader.
//!
//! | Module | Request |
//! |---|---|
//! | [`append`] | Append, and sends that become one batch record; [`predecessors`] keeps a producer's batches in order |
//! | [`fetch`] | Fetch; [`watchers`] wakes its long polls |
//! | [`seek`] | Seek |
//! | [`latest`] | Latest |
//! | [`opened`] | none: the cache from which single messages of batches are read |

pub(super) mod append;
mod fetch;
mod latest;
pub(super) mod opened;
mod predecessors;
mod seek;
mod timestamp;
pub(super) mod watchers;

use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_edge::request::records::{BatchRejection, Bounds, RecordRequest, RecordResponse};
use ledgermq_edge::request::{CallContext, Code, GroupRequest, GroupResponse, NotExecuted, Refused};
use ledgermq_state::{QueueBounds, TopicView};

use super::hosted_group::{Ended, HostedGroup};
use super::produce::reject_deleted_batches;

pub(super) async fn execute(
    hosted: &HostedGroup,
    context: &CallContext,
    request: &RecordRequest,
) -> Result<GroupResponse, Ended> {
    Ok(GroupResponse::Records(match request {
        RecordRequest::Append(batches) => {
            let mut response = append::append(hosted, context, batches).await?;
            reject_deleted_batches(hosted, batches, &mut response).await?;
            return Ok(response);
        }
        RecordRequest::Fetch(fetch) => RecordResponse::Fetched(fetch::fetch(hosted, context, fetch).await?),
        RecordRequest::Seek { seeks, read_committed } => {
            RecordResponse::Positions(seek::seek(hosted, seeks, *read_committed).await)
        }
        RecordRequest::Latest { topic, key, of_each_queue: true } => {
            return Ok(GroupResponse::Pulled(latest::of_each_queue(hosted, topic, key).await?));
        }
        RecordRequest::Latest { topic, key, of_each_queue: false } => {
            return Ok(GroupResponse::Pulled(latest::latest(hosted, topic, key).await?));
        }
    }))
}

/// A fetch waits for a read barrier itself, and only before it reports an error.
pub(super) fn is_read_only(request: &RecordRequest) -> bool {
    matches!(request, RecordRequest::Seek { .. } | RecordRequest::Latest { .. })
}

pub(super) fn name_of(request: &RecordRequest) -> &'static str {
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
pub(super) fn packed_rejection<'r>(
    request: &GroupRequest,
    result: &'r Result<GroupResponse, NotExecuted>,
) -> Option<&'r BatchRejection> {
    let GroupRequest::Records(RecordRequest::Append(batches)) = request else { return None };
    let Ok(GroupResponse::Records(RecordResponse::Appended(results))) = result else { return None };
    batches.first()?.packed.as_ref().and(results.first()?.as_ref().err())
}

fn no_such_queue(topic: &TopicView, queue: QueueId) -> Refused {
    let (name, queues) = (&topic.name, topic.settings.queues);
    Refused::new(Code::NotFound, format!("queue {queue} is not one of the {queues} queues of topic {name}"))
}

fn queue_bounds(hosted: &HostedGroup, topic: &TopicView, queue: QueueId) -> Result<Bounds, Refused> {
    let bounds = hosted.state.queue_bounds(topic.id, queue).filter(|_| queue.get() < topic.settings.queues);
    let QueueBounds { start, stable_end, end } = bounds.ok_or_else(|| no_such_queue(topic, queue))?;
    Ok(Bounds {
        start: QueueOffset(start),
        stable_end: QueueOffset(stable_end),
        end: QueueOffset(end),
        history: hosted.state.history(),
    })
}
