//! Receives of one message each that share a request for the messages that are ready. A call that gets none of them
//! goes on as a long poll of its own.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ledgermq_edge::request::wire::protobuf::ok;
use ledgermq_edge::request::{CallContext, Code, ReceiveRequest, Received};
use ledgermq_proto::rocketmq::ReceiveMessageRequest;
use tokio::time::Instant;

use super::{Member, Set};
use crate::direct::{Work, deliver};
use crate::equality::same_resource;
use crate::receive::{broker_of, items};
use crate::reply::unless_all_reset;
use crate::validate;

/// A retry finds the deliveries of an attempt id, and a renewal needs their arrival, only by a request of their own.
pub(super) fn may_join(request: &ReceiveMessageRequest) -> bool {
    request.batch_size == 1
        && !request.auto_renew
        && request.attempt_id.as_ref().is_none_or(String::is_empty)
        && request.long_polling_timeout.as_ref().is_none_or(|wait| validate::polling_ms(wait).is_ok())
}

pub(super) fn are_alike(a: &ReceiveMessageRequest, b: &ReceiveMessageRequest) -> bool {
    let queues = a.message_queue.as_ref().zip(b.message_queue.as_ref());
    queues.is_some_and(|(a, b)| same_resource(a.topic.as_ref(), b.topic.as_ref()))
        && broker_of(a) == broker_of(b)
        && same_resource(a.group.as_ref(), b.group.as_ref())
        && a.filter_expression == b.filter_expression
        && a.invisible_duration == b.invisible_duration
}

pub(super) async fn receive_joined(set: Set<Box<ReceiveMessageRequest>>) {
    let (calls, mut replies): (Vec<_>, Vec<_>) =
        set.members.into_iter().map(|Member { call, request, reply }| ((call, request), reply)).unzip();
    let taken = {
        let (first, request) = &calls[0];
        let context = CallContext { deadline: set.earliest, ..first.context.clone() };
        let taken = pin!(async {
            let receive = first.front.read_receive(&context, request, Instant::now())?;
            let receive = ReceiveRequest { batch_size: calls.len() as u32, ..receive };
            first
                .front
                .edge
                .consumer()
                .receive_joined(&context, broker_of(request), receive, &first.budget)
                .await
        });
        unless_all_reset(&mut replies, taken).await
    };
    let ((responses, charge), mut unreadable) = match taken {
        None => return,
        Some(Ok(taken)) => (taken, None),
        // Any other error comes again in the polls. A message that cannot be read is leased, so this one does not.
        Some(Err(refused)) => {
            (Default::default(), Some(refused).filter(|refused| refused.code == Code::InternalServerError))
        }
    };
    let (mut responses, charge) = (responses.into_iter(), Arc::new(charge));
    let mut works = FuturesUnordered::<Work>::new();
    for ((call, request), reply) in calls.into_iter().zip(replies) {
        let Some(body) = reply.begin() else { continue };
        if let Some(received) = responses.next() {
            let trailers = call.front.receive_trailers(&received, broker_of(&request));
            let Received { messages, delivery_timestamp, arrival, .. } = received;
            let items = items(ok(), messages, delivery_timestamp, call.context.language);
            works.push(Box::pin(deliver(body, items, trailers, arrival, Arc::clone(&charge))));
        } else {
            works.push(Box::pin(call.receive(unreadable.take().map_or(Ok(request), Err), Some(body))));
        }
    }
    // This gives back the messages of cancelled calls.
    drop((responses, charge));
    while works.next().await.is_some() {}
}
