//! The Produce requests that a connection has in flight, and the writing of all its responses.
//!
//! A connection has at most one command in flight for each broker group. Batches that arrive meanwhile wait in that
//! group's *lane* and share the next command. This keeps their order through the retries of the edge, which
//! concurrent commands would not, and it makes log entries larger when the load rises.
//!
//! The pipeline has no task of its own. The connection does all its waiting through it, so that commands always make
//! progress: one that was not polled could hold up the sends of other clients.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::records::NewBatch;
use ledgermq_kafka::{ApiKey, ErrorCode, ProduceRequest, encode_response};

use super::append::{Outcome, append};
use super::order::{Order, Step};
use super::{Accepted, Prepared};
use crate::Front;
use crate::connection::{Closed, Memory, Output};
use crate::limits::{PIPELINED_BYTES_MAX, PIPELINED_REQUESTS_MAX};

/// A command takes no further batch beyond these.
const COMMAND_BYTES: usize = 2 * 1024 * 1024;
const COMMAND_BATCHES: usize = 1024;

pub(crate) struct Pipeline {
    front: Front,
    output: Output,
    /// In the order of their arrival.
    requests: VecDeque<InFlight>,
    /// The number of the first of them.
    first_number: u64,
    bytes: usize,
    lanes: BTreeMap<GroupName, Lane>,
    order: Order,
    commands: FuturesUnordered<BoxFuture<'static, (GroupName, Vec<Target>, Outcome)>>,
    failure: Option<Closed>,
}

struct InFlight {
    prepared: Prepared,
    /// Batches without a result.
    open: usize,
    bytes: usize,
    _memory: Memory,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<(Target, NewBatch)>,
    is_busy: bool,
}

/// Where the result of a batch belongs.
#[derive(Clone, Copy)]
struct Target {
    request: u64,
    position: (usize, usize),
    step: Option<Step>,
}

impl Pipeline {
    pub fn new(front: Front, output: Output) -> Self {
        let (requests, lanes, order, commands) = Default::default();
        Self { front, output, requests, first_number: 0, bytes: 0, lanes, order, commands, failure: None }
    }

    /// Queues a request of `bytes`. It starts when the connection next waits.
    pub fn submit(&mut self, mut prepared: Prepared, bytes: usize, memory: Memory) {
        for (step, code) in std::mem::take(&mut prepared.rejected) {
            self.order.note_arrival(step);
            self.order.note_rejection(step, code.into());
        }
        let (request, open) = (self.first_number + self.requests.len() as u64, prepared.batches.len());
        for Accepted { group, position, batch, step } in std::mem::take(&mut prepared.batches) {
            let step = if self.requests.is_empty() { step } else { step.map(Step::pipelined) };
            if let Some(step) = step {
                self.order.note_arrival(step);
            }
            self.lanes
                .entry(group)
                .or_default()
                .waiting
                .push_back((Target { request, position, step }, batch));
        }
        self.bytes += bytes;
        self.requests.push_back(InFlight { prepared, open, bytes, _memory: memory });
    }

    /// Starts what was submitted, without waiting for it.
    pub async fn start(&mut self) {
        poll_fn(|task| {
            self.advance(task);
            Poll::Ready(())
        })
        .await;
    }

    /// Makes progress for as long as `work` takes.
    pub async fn alongside<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Closed> {
        let mut work = std::pin::pin!(work);
        poll_fn(|task| {
            if let Poll::Ready(output) = work.as_mut().poll(task) {
                return Poll::Ready(Ok(output));
            }
            self.advance(task);
            self.failure.take().map_or(Poll::Pending, |closed| Poll::Ready(Err(closed)))
        })
        .await
    }

    /// Waits until another request may be read.
    pub async fn wait_for_room(&mut self) -> Result<(), Closed> {
        self.until(|pipeline| {
            pipeline.requests.len() < PIPELINED_REQUESTS_MAX
                && pipeline.bytes < PIPELINED_BYTES_MAX
                && !pipeline.output.is_blocked()
        })
        .await
    }

    /// Waits until every request is complete and its response is written.
    pub async fn drain(&mut self) -> Result<(), Closed> {
        self.until(|pipeline| pipeline.requests.is_empty() && pipeline.output.is_idle()).await
    }

    /// Writes the response to a request that ran while the pipeline was empty.
    pub async fn respond(&mut self, frame: Vec<Bytes>) -> Result<(), Closed> {
        self.output.push(frame);
        self.drain().await
    }

    /// Completes the requests of a connection that ends, whether or not their responses can be written.
    pub async fn finish(mut self) -> Output {
        while self.drain().await.is_err() {}
        self.output
    }

    async fn until(&mut self, is_reached: impl Fn(&Self) -> bool) -> Result<(), Closed> {
        poll_fn(|task| {
            if !is_reached(self) {
                self.advance(task);
            }
            match self.failure.take() {
                Some(closed) => Poll::Ready(Err(closed)),
                None if is_reached(self) => Poll::Ready(Ok(())),
                None => Poll::Pending,
            }
        })
        .await
    }

    fn advance(&mut self, task: &mut Context<'_>) {
        self.start_commands();
        while let Poll::Ready(Some((group, targets, outcome))) = self.commands.poll_next_unpin(task) {
            self.lanes.entry(group).or_default().is_busy = false;
            self.complete(&targets, outcome);
            self.start_commands();
        }
        while self.requests.front().is_some_and(|request| request.open == 0) {
            let Some(InFlight { prepared, bytes, .. }) = self.requests.pop_front() else { break };
            (self.first_number, self.bytes) = (self.first_number + 1, self.bytes - bytes);
            self.answer(&prepared);
        }
        if let Err(closed) = self.output.advance(task) {
            self.failure.get_or_insert(closed);
        }
    }

    fn start_commands(&mut self) {
        for (group, lane) in self.lanes.iter_mut().filter(|(_, lane)| !lane.is_busy) {
            let (mut targets, mut batches, mut bytes) = (Vec::new(), Vec::new(), 0);
            while bytes < COMMAND_BYTES
                && batches.len() < COMMAND_BATCHES
                && let Some((target, mut batch)) = lane.waiting.pop_front()
            {
                batch.needs_predecessor = target.step.is_some_and(|step| !self.order.confirms(step));
                bytes += batch.bytes();
                targets.push(target);
                batches.push(batch);
            }
            let Some(last) = targets.last() else { continue };
            // The newest request has the latest deadline; the client's own timeout ends an older one.
            let context = self.requests[(last.request - self.first_number) as usize].prepared.context.clone();
            let (front, group) = (self.front.clone(), group.clone());
            lane.is_busy = true;
            self.commands.push(Box::pin(async move {
                let outcome = append(&front, &context, &group, batches).await;
                (group, targets, outcome)
            }));
        }
    }

    fn complete(&mut self, targets: &[Target], outcome: Outcome) {
        assert_eq!(targets.len(), outcome.results.len(), "each batch has a result");
        let throttle_time_ms = outcome.throttle_time.as_millis().try_into().unwrap_or(i32::MAX);
        for (Target { request, position: (topic, partition), step }, result) in
            targets.iter().zip(outcome.results)
        {
            let request = &mut self.requests[(request - self.first_number) as usize];
            request.open -= 1;
            let response = &mut request.prepared.response;
            response.throttle_time_ms = response.throttle_time_ms.max(throttle_time_ms);
            let response = &mut response.responses[*topic].partition_responses[*partition];
            match result {
                Ok(appended) => {
                    if let Some(step) = *step {
                        self.order.note_stored(step);
                    }
                    response.base_offset = appended.offset.get().cast_signed();
                    response.log_start_offset = appended.queue_start.get().cast_signed();
                    if appended.is_repeat && response.log_append_time_ms >= 0 {
                        response.log_append_time_ms = appended.stored_at.get().cast_signed();
                    }
                }
                Err(mut rejection) => {
                    if let Some(step) = *step {
                        rejection = self.order.note_rejection(step, rejection);
                    }
                    *response = rejection.into_response(response.index);
                }
            }
        }
    }

    fn answer(&mut self, Prepared { version, correlation_id, is_answered, response, .. }: &Prepared) {
        for topic in &response.responses {
            for failed in
                topic.partition_responses.iter().filter(|result| result.error_code != ErrorCode::NONE)
            {
                self.front.shared.counters.count_partition(ApiKey::Produce, failed.error_code);
                if !is_answered {
                    // Closing the connection is the only way to tell such a producer.
                    let (name, why) =
                        (excerpt(&topic.name), failed.error_message.as_deref().unwrap_or_default());
                    let detail =
                        format!("a batch with acks=0 for {name} failed with {:?} {why}", failed.error_code);
                    self.failure.get_or_insert(Closed::because("unacknowledged_error", detail));
                }
            }
        }
        if *is_answered {
            self.output.push(encode_response::<ProduceRequest>(response, *version, *correlation_id));
        }
    }
}
