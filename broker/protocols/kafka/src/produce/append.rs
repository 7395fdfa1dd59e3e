//! One command at the leader of a broker group, and Kafka's error for each way in which it can fail.
//!
//! | Outcome | Error |
//! |---|---|
//! | the node is overloaded, or a quota rejects the send | none: it is retried here until the request's timeout |
//! | not executed, because there was no leader in time | NOT_LEADER_OR_FOLLOWER |
//! | possibly executed | REQUEST_TIMED_OUT |
//! | the disks are nearly full | NOT_ENOUGH_REPLICAS |
//! | the producer may have been forgotten | a [challenge](super::order) |

use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_edge::Edge;
use ledgermq_edge::request::records::{Appended, AppendedBatches, BatchRejection, NewBatch};
use ledgermq_edge::request::{CallContext, Code, Refused, answer_by};
use ledgermq_kafka::ErrorCode;
use tokio::time::{Instant, sleep};

use super::Rejection;
use super::invalid_records::{broken_rules, name_all};
use crate::Front;

const OVERLOAD_PAUSE: Duration = Duration::from_millis(20);
/// A client pauses for the throttle time after the response, although the batch has already waited here. A short
/// pause costs it no quota, because the quota accumulates meanwhile.
const REPORTED_WAIT_MAX: Duration = Duration::from_millis(200);

pub(super) struct Outcome {
    /// One for each batch.
    pub results: Vec<Result<Appended, Rejection>>,
    pub throttle_time: Duration,
}

pub(super) async fn append(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    batches: Vec<NewBatch>,
) -> Outcome {
    let edge = front.edge();
    let mut appended = attempt(edge, context, group, batches.clone()).await;
    let mut throttle_time = Duration::ZERO;
    // When the leader delays one batch, it delays all valid ones behind it, so the retries keep the order.
    while let Some(refused) = appended.results.iter().find_map(delayed) {
        let quota_wait = refused.throttled.as_ref().map(|throttled| throttled.retry_after);
        let pause = quota_wait.unwrap_or(OVERLOAD_PAUSE);
        if Instant::now() + pause >= answer_by(context) {
            throttle_time = quota_wait.unwrap_or_default();
            break;
        }
        sleep(pause).await;
        let again = batches.iter().zip(&appended.results).filter(|(_, result)| delayed(result).is_some());
        let retried = attempt(edge, context, group, again.map(|(batch, _)| batch.clone()).collect()).await;
        appended.paced += retried.paced + quota_wait.unwrap_or_default();
        let open = appended.results.iter_mut().filter(|result| delayed(result).is_some());
        for (result, retried) in open.zip(retried.results) {
            *result = retried.map_err(after_delay);
        }
    }
    let mut results = Vec::with_capacity(batches.len());
    for (result, sent) in appended.results.into_iter().zip(batches) {
        let rules = result.as_ref().err().and_then(broken_rules);
        results.push(match (result.map_err(rejection_of), rules) {
            (Err(rejection), Some(rules)) => Err(name_all(front, sent.batch, rules, rejection).await),
            (result, _) => result,
        });
    }
    Outcome { results, throttle_time: throttle_time.max(appended.paced.min(REPORTED_WAIT_MAX)) }
}

async fn attempt(
    edge: &Edge,
    context: &CallContext,
    group: &GroupName,
    batches: Vec<NewBatch>,
) -> AppendedBatches {
    let count = batches.len();
    let call = async {
        edge.producer().append_batches(context, &edge.producer().admit_send()?, group, batches).await
    };
    call.await.unwrap_or_else(|refused| AppendedBatches {
        results: vec![Err(refused.into()); count],
        paced: Duration::ZERO,
    })
}

/// Returns the rejection if overload or a quota caused it.
fn delayed(result: &Result<Appended, BatchRejection>) -> Option<&Refused> {
    match result {
        Err(BatchRejection::Refused(refused)) if refused.code == Code::TooManyRequests => {
            (!refused.is_disk_full()).then_some(refused)
        }
        _ => None,
    }
}

/// An overload can follow an attempt with an unknown outcome, so a retry cannot claim that nothing was executed.
fn after_delay(rejection: BatchRejection) -> BatchRejection {
    match rejection {
        BatchRejection::Refused(Refused { code: Code::HaNotAvailable, message, .. }) => {
            Refused::new(Code::ProxyTimeout, message).into()
        }
        other => other,
    }
}

fn rejection_of(rejection: BatchRejection) -> Rejection {
    match rejection {
        BatchRejection::Refused(refused) => Rejection::new(error_of(&refused), refused.message),
        BatchRejection::OutOfOrderSequence(why) => {
            Rejection::new(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, why)
        }
        BatchRejection::StaleEpoch(why) => Rejection::new(ErrorCode::INVALID_PRODUCER_EPOCH, why),
        BatchRejection::InvalidTransactionState(why) => Rejection::new(ErrorCode::INVALID_TXN_STATE, why),
        BatchRejection::Policy(why) => Rejection::new(ErrorCode::POLICY_VIOLATION, why),
        BatchRejection::UnknownProducer => super::order::challenge(),
    }
}

fn error_of(refused: &Refused) -> ErrorCode {
    match refused.code {
        Code::TopicNotFound | Code::NotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Code::Unauthorized | Code::Forbidden => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Code::MessagePropertyConflictWithType | Code::IllegalMessageKey | Code::BadRequest => {
            ErrorCode::INVALID_RECORD
        }
        Code::PayloadTooLarge | Code::MessageBodyTooLarge => ErrorCode::MESSAGE_TOO_LARGE,
        Code::HaNotAvailable | Code::PreconditionFailed => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        _ if refused.is_disk_full() => ErrorCode::NOT_ENOUGH_REPLICAS,
        _ => ErrorCode::REQUEST_TIMED_OUT,
    }
}
