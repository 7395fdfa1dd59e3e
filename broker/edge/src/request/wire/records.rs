//! The wire form of requests about [record batches](crate::request::records).

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::record_reply::{self as reply, Rejection, Reply};
use ledgermq_proto::forward::record_request::{self as request, Request, Target};
use ledgermq_records::{Batch, Tags};
use tokio::time::Instant;

use super::released::{read_refused, write_refused};
use super::{bounded, millis, topic};
use crate::request::records::{
    Appended, BatchRejection, Bounds, Fetch, FetchQueue, FetchedBatch, FetchedQueue, NewBatch, Packed,
    Position, RecordRequest, RecordResponse, Seek, SeekTarget,
};
use crate::request::{Code, Refused};

pub(super) fn write_request(request: &RecordRequest, now: Instant) -> pb::RecordRequest {
    let request = match request {
        RecordRequest::Append(batches) => {
            Request::Append(request::Append { batches: batches.iter().map(write_batch).collect() })
        }
        RecordRequest::Fetch(fetch) => {
            let queues = fetch.queues.iter().map(|of| request::FetchQueue {
                topic: of.topic.as_str().to_owned(),
                queue: of.queue.get(),
                offset: of.offset.get(),
                bytes_max: of.bytes_max,
            });
            Request::Fetch(request::Fetch {
                queues: queues.collect(),
                bytes_min: fetch.bytes_min,
                bytes_max: fetch.bytes_max,
                read_committed: fetch.read_committed,
                poll_ms: millis(fetch.poll_until.saturating_duration_since(now)),
            })
        }
        RecordRequest::Seek { seeks, read_committed } => Request::Seek(request::Seek {
            queues: seeks.iter().map(write_seek).collect(),
            read_committed: *read_committed,
        }),
        RecordRequest::Latest { topic, key, of_each_queue } => Request::Latest(request::Latest {
            topic: topic.as_str().to_owned(),
            key: key.clone(),
            of_each_queue: *of_each_queue,
        }),
    };
    pb::RecordRequest { request: Some(request) }
}

pub(super) fn read_request(request: Request, now: Instant) -> Result<RecordRequest, Refused> {
    Ok(match request {
        Request::Append(append) => {
            RecordRequest::Append(append.batches.into_iter().map(read_batch).collect::<Result<_, _>>()?)
        }
        Request::Fetch(fetch) => {
            let queues = fetch.queues.into_iter().map(|of| {
                let (queue, offset) = (QueueId(of.queue), QueueOffset(of.offset));
                Ok(FetchQueue { topic: topic(&of.topic)?, queue, offset, bytes_max: of.bytes_max })
            });
            RecordRequest::Fetch(Fetch {
                queues: queues.collect::<Result<_, Refused>>()?,
                bytes_min: fetch.bytes_min,
                bytes_max: fetch.bytes_max,
                read_committed: fetch.read_committed,
                poll_until: now + bounded(fetch.poll_ms),
            })
        }
        Request::Seek(seek) => RecordRequest::Seek {
            seeks: seek.queues.iter().map(read_seek).collect::<Result<_, _>>()?,
            read_committed: seek.read_committed,
        },
        Request::Latest(latest) => RecordRequest::Latest {
            topic: topic(&latest.topic)?,
            key: latest.key,
            of_each_queue: latest.of_each_queue,
        },
    })
}

fn write_batch(batch: &NewBatch) -> request::NewBatch {
    request::NewBatch {
        topic: batch.topic.as_str().to_owned(),
        queue: batch.queue.map(QueueId::get),
        generation: batch.generation,
        payload: batch.batch.bytes().clone(),
        identity: Bytes::copy_from_slice(&batch.identity.to_le_bytes()),
        hashes: batch.hashes.clone(),
        tag: if let Tags::One(tag) = &batch.tags { Some(tag.clone()) } else { None },
        has_mixed_tags: batch.tags == Tags::Mixed,
        has_null_key: batch.has_null_key,
        value_bytes: batch.value_bytes,
        born_host: batch.born_host.clone(),
        needs_predecessor: batch.needs_predecessor,
        packed: batch.packed.clone().map(|Packed { first_id, is_fifo, hidden }| request::Packed {
            first_id,
            is_fifo,
            hidden,
        }),
    }
}

fn read_batch(batch: request::NewBatch) -> Result<NewBatch, Refused> {
    let invalid = |what: String| Refused::new(Code::BadRequest, format!("in a forwarded batch: {what}"));
    let identity =
        <[u8; 16]>::try_from(&batch.identity[..]).ok().filter(|_| batch.hashes.len().is_multiple_of(8));
    let identity = identity.ok_or_else(|| invalid("the identity or a hash has a wrong length".to_owned()))?;
    Ok(NewBatch {
        topic: topic(&batch.topic)?,
        queue: batch.queue.map(QueueId),
        generation: batch.generation,
        batch: Batch::parse(batch.payload).map_err(|error| invalid(error.to_string()))?,
        identity: u128::from_le_bytes(identity),
        hashes: batch.hashes,
        tags: if batch.has_mixed_tags { Tags::Mixed } else { batch.tag.map_or(Tags::None, Tags::One) },
        has_null_key: batch.has_null_key,
        value_bytes: batch.value_bytes,
        born_host: batch.born_host,
        needs_predecessor: batch.needs_predecessor,
        packed: batch.packed.map(|request::Packed { first_id, is_fifo, hidden }| Packed {
            first_id,
            is_fifo,
            hidden,
        }),
    })
}

fn write_seek(seek: &Seek) -> request::SeekQueue {
    let (target, timestamp) = match seek.target {
        SeekTarget::Start => (Target::Start, 0),
        SeekTarget::End | SeekTarget::HistoryEnd(_) => (Target::End, 0),
        SeekTarget::Timestamp(timestamp) => (Target::Timestamp, timestamp),
        SeekTarget::MaxTimestamp => (Target::MaxTimestamp, 0),
    };
    let (topic, queue) = (seek.topic.as_str().to_owned(), seek.queue.get());
    let leader_epoch = if let SeekTarget::HistoryEnd(epoch) = seek.target { Some(epoch) } else { None };
    request::SeekQueue { topic, queue, target: target.into(), timestamp, leader_epoch }
}

fn read_seek(seek: &request::SeekQueue) -> Result<Seek, Refused> {
    let target = match seek.target() {
        Target::Start => SeekTarget::Start,
        Target::End => seek.leader_epoch.map_or(SeekTarget::End, SeekTarget::HistoryEnd),
        Target::Timestamp => SeekTarget::Timestamp(seek.timestamp),
        Target::MaxTimestamp => SeekTarget::MaxTimestamp,
        Target::Unspecified => {
            return Err(Refused::new(Code::NotImplemented, "this node does not know the target of the seek"));
        }
    };
    Ok(Seek { topic: topic(&seek.topic)?, queue: QueueId(seek.queue), target })
}

pub(super) fn write_response(response: RecordResponse) -> pb::RecordReply {
    let reply = match response {
        RecordResponse::Appended(results) => {
            Reply::Append(reply::Append { results: results.into_iter().map(write_appended).collect() })
        }
        RecordResponse::Fetched(results) => {
            Reply::Fetch(reply::Fetch { results: results.into_iter().map(write_fetched).collect() })
        }
        RecordResponse::Positions(results) => {
            let results = results.into_iter().map(|result| match result {
                Ok(Position { bounds, offset, timestamp }) => reply::Position {
                    refused: None,
                    bounds: Some(write_bounds(bounds)),
                    offset: offset.map(QueueOffset::get),
                    timestamp,
                },
                Err(refused) => {
                    reply::Position { refused: Some(write_refused(&refused)), ..Default::default() }
                }
            });
            Reply::Seek(reply::Seek { results: results.collect() })
        }
    };
    pb::RecordReply { reply: Some(reply) }
}

pub(super) fn read_response(reply: pb::RecordReply) -> Option<RecordResponse> {
    Some(match reply.reply? {
        Reply::Append(append) => {
            RecordResponse::Appended(append.results.into_iter().map(read_appended).collect())
        }
        Reply::Fetch(fetch) => RecordResponse::Fetched(fetch.results.into_iter().map(read_fetched).collect()),
        Reply::Seek(seek) => {
            let results = seek.results.into_iter().map(|of| match of.refused {
                Some(status) => Err(read_refused(status)),
                None => Ok(Position {
                    bounds: read_bounds(of.bounds),
                    offset: of.offset.map(QueueOffset),
                    timestamp: of.timestamp,
                }),
            });
            RecordResponse::Positions(results.collect())
        }
    })
}

fn write_appended(result: Result<Appended, BatchRejection>) -> reply::Appended {
    let final_error = |message| Refused::new(Code::PreconditionFailed, message);
    let (rejection, refused) = match result {
        Ok(appended) => {
            return reply::Appended {
                queue: appended.queue.get(),
                offset: appended.offset.get(),
                queue_start: appended.queue_start.get(),
                stored_ms: appended.stored_at.get(),
                is_repeat: appended.is_repeat,
                physical_offset: appended.physical.map(PhysicalOffset::get),
                ..Default::default()
            };
        }
        Err(BatchRejection::Refused(refused)) => (Rejection::Unspecified, refused),
        Err(BatchRejection::OutOfOrderSequence(why)) => (Rejection::OutOfOrderSequence, final_error(why)),
        Err(BatchRejection::StaleEpoch(why)) => (Rejection::StaleEpoch, final_error(why)),
        Err(BatchRejection::InvalidTransactionState(why)) => {
            (Rejection::InvalidTransactionState, final_error(why))
        }
        Err(BatchRejection::Policy(why)) => (Rejection::Policy, final_error(why)),
        Err(BatchRejection::UnknownProducer) => (Rejection::UnknownProducer, final_error(String::new())),
    };
    reply::Appended {
        refused: Some(write_refused(&refused)),
        rejection: rejection.into(),
        ..Default::default()
    }
}

fn read_appended(appended: reply::Appended) -> Result<Appended, BatchRejection> {
    let rejection = appended.rejection();
    let Some(refused) = appended.refused.map(read_refused) else {
        return Ok(Appended {
            queue: QueueId(appended.queue),
            offset: QueueOffset(appended.offset),
            queue_start: QueueOffset(appended.queue_start),
            stored_at: UnixMillis(appended.stored_ms),
            is_repeat: appended.is_repeat,
            physical: appended.physical_offset.map(PhysicalOffset),
        });
    };
    Err(match rejection {
        Rejection::Unspecified => BatchRejection::Refused(refused),
        Rejection::OutOfOrderSequence => BatchRejection::OutOfOrderSequence(refused.message),
        Rejection::StaleEpoch => BatchRejection::StaleEpoch(refused.message),
        Rejection::InvalidTransactionState => BatchRejection::InvalidTransactionState(refused.message),
        Rejection::Policy => BatchRejection::Policy(refused.message),
        Rejection::UnknownProducer => BatchRejection::UnknownProducer,
    })
}

fn write_fetched(result: Result<FetchedQueue, Refused>) -> reply::FetchedQueue {
    let FetchedQueue { bounds, batches, is_out_of_range } = match result {
        Ok(fetched) => fetched,
        Err(refused) => {
            return reply::FetchedQueue { refused: Some(write_refused(&refused)), ..Default::default() };
        }
    };
    let batches = batches
        .into_iter()
        .map(|of| reply::FetchedBatch { base_offset: of.base_offset.get(), payload: of.batch.into_bytes() });
    reply::FetchedQueue {
        refused: None,
        bounds: Some(write_bounds(bounds)),
        batches: batches.collect(),
        is_out_of_range,
    }
}

fn read_fetched(fetched: reply::FetchedQueue) -> Result<FetchedQueue, Refused> {
    if let Some(status) = fetched.refused {
        return Err(read_refused(status));
    }
    let batches = fetched.batches.into_iter().map(|of| {
        let batch = Batch::parse(of.payload).map_err(|error| {
            Refused::new(Code::InternalServerError, format!("in the leader's response: {error}"))
        })?;
        Ok(FetchedBatch { base_offset: QueueOffset(of.base_offset), batch })
    });
    let batches = batches.collect::<Result<_, Refused>>()?;
    Ok(FetchedQueue {
        bounds: read_bounds(fetched.bounds),
        batches,
        is_out_of_range: fetched.is_out_of_range,
    })
}

fn write_bounds(bounds: Bounds) -> reply::Bounds {
    reply::Bounds {
        start: bounds.start.get(),
        stable_end: bounds.stable_end.get(),
        end: bounds.end.get(),
        history: bounds.history,
    }
}

fn read_bounds(bounds: Option<reply::Bounds>) -> Bounds {
    let reply::Bounds { start, stable_end, end, history } = bounds.unwrap_or_default();
    Bounds { start: QueueOffset(start), stable_end: QueueOffset(stable_end), end: QueueOffset(end), history }
}
