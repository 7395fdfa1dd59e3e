//! Limits what consumers get. A throttled poll is never rejected: it gets a smaller batch, or waits for one.
//!
//! A poll reserves quota for a number of messages before it looks for them, and the unused part is refunded. Bytes
//! are reserved by the body size of the last delivery, so a delivery of larger messages leaves a debt.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ledgermq_common::quota::{Direction, Scope};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::bucket::{Amount, MILLISECOND, Nanos, Pair, PollQueue, burst, duration};
use super::rule::SHARED;
use super::{BucketId, Quotas};
use crate::request::{CallContext, Delivered};

/// A throttled poll waits for this much quota, so that a high rate is not served one message at a time.
const BATCH_TIME: Nanos = 50 * MILLISECOND;

/// A poll, as quotas see it.
#[derive(Debug, Clone, Copy)]
pub struct Consumer<'a> {
    pub context: &'a CallContext,
    pub topic: &'a str,
    /// Empty if the poll has none.
    pub consumer_group: &'a str,
    /// The batch size that it asks for.
    pub wanted: u32,
}

/// Quota for up to [`Self::messages`] messages. Dropping it refunds all of it.
#[derive(Debug)]
pub struct Grant<'a> {
    quotas: &'a Quotas,
    messages: u32,
    reserved: Vec<(BucketId, Pair)>,
    delivered: Amount,
}

/// The bucket that a poll has to wait for.
struct Blocked {
    bucket: BucketId,
    wait: Nanos,
    queue: Arc<PollQueue>,
    retired: CancellationToken,
}

impl Quotas {
    /// Whether any rule limits deliveries.
    pub(crate) fn limits_deliveries(&self) -> bool {
        self.limits_deliveries.load(Ordering::Relaxed)
    }

    /// `None` if the poll has to wait with [`Self::grant`].
    pub fn try_grant(&self, consumer: &Consumer<'_>) -> Option<Grant<'_>> {
        self.reserve(consumer, false).ok()
    }

    /// Waits for quota, behind the polls that already wait for the same bucket. Cancellation safe.
    pub async fn grant(&self, consumer: &Consumer<'_>) -> Grant<'_> {
        let mut head: Option<(Arc<PollQueue>, tokio::sync::OwnedMutexGuard<()>)> = None;
        let mut paced = None;
        loop {
            let Blocked { bucket, wait, queue, retired } = match self.reserve(consumer, head.is_some()) {
                Ok(grant) => return grant,
                Err(blocked) => blocked,
            };
            paced.get_or_insert_with(|| PacedPoll::begin(self, bucket));
            if head.as_ref().is_some_and(|(held, _)| Arc::ptr_eq(held, &queue)) {
                tokio::select! {
                    () = sleep(duration(wait)) => {}
                    () = queue.refunded.notified() => {}
                    () = retired.cancelled() => {}
                }
            } else {
                // One queue at a time, so that two polls cannot wait for each other.
                drop(head.take());
                let guard = Arc::clone(&queue.head).lock_owned().await;
                head = Some((queue, guard));
            }
        }
    }

    /// `has_queued`: the poll is at the head of a queue, so it does not give way to other polls.
    fn reserve(&self, consumer: &Consumer<'_>, has_queued: bool) -> Result<Grant<'_>, Blocked> {
        let grant =
            |messages, reserved| Grant { quotas: self, messages, reserved, delivered: Amount::default() };
        if !self.limits_deliveries.load(Ordering::Relaxed) || consumer.context.internal {
            return Ok(grant(consumer.wanted, Vec::new()));
        }
        let user = consumer.context.asker.as_ref().map_or(SHARED, |principal| &principal.user);
        let subjects =
            [(Scope::User, user), (Scope::Topic, consumer.topic), (Scope::Group, consumer.consumer_group)];
        let now = self.now();
        let mut state = self.state.lock();
        let mut messages = Nanos::from(consumer.wanted.max(1));
        let (mut reserved, mut blocked) = (Vec::new(), None::<(Nanos, BucketId, Arc<PollQueue>)>);
        for (scope, name) in subjects.into_iter().filter(|subject| *subject != (Scope::Group, "")) {
            let Some(id) = state.open_bucket(Direction::Consume, scope, name, now) else { continue };
            let Some((limits, bucket, _)) = state.bucket(&id) else { continue };
            let burst = burst(&limits);
            let each = Amount { messages: 1, bytes: bucket.body_bytes.unwrap_or(0) }.cost(&limits);
            if limits.bytes_per_second > 0 && bucket.body_bytes.is_none() {
                messages = 1;
            }
            let least = (BATCH_TIME.min(burst) / each[0].max(each[1]).max(1)).clamp(1, messages);
            let [for_messages, for_bytes] =
                bucket.wait_for(each.map(|cost| (cost * least).min(burst)), burst, now);
            let wait = for_messages.max(for_bytes);
            let is_blocked = wait > 0 || (!has_queued && bucket.has_waiting_polls());
            if is_blocked && blocked.as_ref().is_none_or(|(longest, ..)| wait > *longest) {
                blocked = Some((wait, id.clone(), Arc::clone(&bucket.polls)));
            }
            for (level, cost) in bucket.level(now).into_iter().zip(each).filter(|(_, cost)| *cost > 0) {
                messages = messages.min(((burst - level) / cost).max(1));
            }
            reserved.push((id, each));
        }
        if let Some((wait, bucket, queue)) = blocked {
            let retired = state.rules.get(&bucket.rule).map(|rule| rule.retired.clone()).unwrap_or_default();
            return Err(Blocked { bucket, wait, queue, retired });
        }
        for (id, cost) in &mut reserved {
            *cost = cost.map(|each| each * messages);
            if let Some((_, bucket, _)) = state.bucket(id) {
                bucket.take(*cost, now);
            }
        }
        Ok(grant(u32::try_from(messages).unwrap_or(1), reserved))
    }
}

impl Grant<'_> {
    pub fn messages(&self) -> u32 {
        self.messages
    }

    /// Whether any rule applies to the poll.
    pub fn is_limited(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Charges the messages that the poll returns, and refunds the rest.
    pub fn settle(self, delivered: &[Delivered]) {
        if self.is_limited() {
            let bytes = delivered.iter().map(|delivered| delivered.message.body.len() as u64).sum();
            self.settle_amount(Amount { messages: delivered.len() as u64, bytes });
        }
    }

    /// Like [`Self::settle`], for messages that are delivered in batches.
    pub fn settle_amount(mut self, delivered: Amount) {
        self.delivered = delivered;
    }
}

impl Drop for Grant<'_> {
    fn drop(&mut self) {
        if !self.is_limited() {
            return;
        }
        let (now, delivered) = (self.quotas.now(), self.delivered);
        let mut state = self.quotas.state.lock();
        for (id, reserved) in &self.reserved {
            let Some((limits, bucket, counters)) = state.bucket(id) else { continue };
            bucket.settle(*reserved, delivered.cost(&limits), now);
            counters.admitted += delivered;
            bucket.body_bytes = delivered.bytes.checked_div(delivered.messages).or(bucket.body_bytes);
            if bucket.has_waiting_polls() {
                bucket.polls.refunded.notify_one();
            }
        }
    }
}

/// Counts a throttled poll and its waiting time, however it ends.
struct PacedPoll<'a> {
    quotas: &'a Quotas,
    bucket: BucketId,
    since: Instant,
}

impl<'a> PacedPoll<'a> {
    fn begin(quotas: &'a Quotas, bucket: BucketId) -> Self {
        let now = quotas.now();
        quotas.state.lock().count_throttled(&bucket, now, |counters| counters.paced_requests += 1);
        Self { quotas, bucket, since: Instant::now() }
    }
}

impl Drop for PacedPoll<'_> {
    fn drop(&mut self) {
        let (now, waited) = (self.quotas.now(), self.since.elapsed());
        self.quotas.state.lock().count_throttled(&self.bucket, now, |counters| counters.paced_time += waited);
    }
}
