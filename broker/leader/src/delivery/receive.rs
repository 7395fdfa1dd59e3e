//! ReceiveMessage on the leader: plan from applied state, lease through the log, deliver what apply
//! granted.
//!
//! ```text
//! plan ──► filter by the record ──► propose lease ──► granted? ──► read, build, answer
//!   │ nothing                                           │ nothing (another leader's lease won)
//!   ▼                                                   └──► plan again
//! wait: arrival, end of a lease, loss of leadership, stop, end of the poll
//! ```
//!
//! The index knows a tag by its hash code only and nothing of the properties, so the plan is compared
//! with the records before it is proposed ([`wanted`](crate::consumers::wanted)); what does not match counts as consumed
//! by the same command, unless another member of the consumer group wants it ([`subscriptions`](crate::consumers::subscriptions)):
//! then it is left as it is, and that member is woken.
//!
//! | Failure | What happens |
//! |---|---|
//! | leadership lost while waiting | NotLeader at once; the edge goes on at the new leader |
//! | client, or the node between, gone before the lease or with the answer | the messages are released ([`release`](super::release)) |
//! | the client says that it ends | its polls do, wherever they wait |
//! | leadership is being [transferred](crate::hosted::transfer) | a receive with automatic renewal waits |
//! | the consumer group's `fifo` changes | the next look goes by the new setting |
//! | a quota is exceeded | a smaller batch, or the poll waits for quota before it plans |
//! | a record cannot be read | the message is not delivered; its lease ends and it is tried again. A receive that has no other message fails |
//! | stop of the process | MESSAGE_NOT_FOUND: the client polls again, elsewhere |

mod in_order;
mod lite;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::RECEIVE_BATCH_MESSAGES_MAX;
use ledgermq_common::names::DEAD_LETTER_TOPIC_PREFIX;
use ledgermq_edge::policy::quotas::{Consumer, Grant};
use ledgermq_edge::request::{
    Arrival, CallContext, Delivered, DeliveryLease, GroupResponse, NotExecuted, ReceiveRequest, Received,
    Refused,
};
use ledgermq_state as state;
use ledgermq_state::{
    AttemptHash, ClientHash, ConsumerGroupView, Granted, HOLES_OF_QUEUE_MAX, IndexEntry, LeasePlan,
    PLAN_SKIPPED_ENTRIES_MIN, QueueChoice, StoredMessage, TopicView, Typed,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Delivery;
use super::arrivals::{Repeater, Transmission};
use super::gate::InFlight;
use super::release::{self, SentDelivery, SubscriptionKey, UnclaimedLeases};
use crate::consumers::group_options;
use crate::consumers::subscriptions::{self, Membership, Others};
use crate::consumers::wanted::{SQL_EXAMINED_MAX, SQL_SKIPPED_MIN, Wanted};
use crate::coordinator::mode;
use crate::kernel::bucket::misses::{self, Missed, Waited};
use crate::kernel::delivered::{self, DeliveryInfo, delivered};
use crate::kernel::errors::{Ended, refused};
use crate::kernel::long_poll::{self, LongPoll, Wakeup as _};
use crate::kernel::records::{letter_at, message_bytes, read_record};
use crate::kernel::waiters::{PollingFull, Selection, Waiter};
use crate::kernel::{Kernel, shared_entries};
use crate::offsets::new_groups;
use crate::topics::topic_config;

/// Bodies of one answer together; a single message may be larger. The answer may travel from the
/// leader to another node in one piece.
const RECEIVE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The least time between two looks that the end of a lease causes.
const EXPIRY_WAIT_MIN: Duration = Duration::from_millis(5);
/// While a receive waits for the bucket, it looks for local messages this often.
const DOWNLOAD_WAIT: Duration = Duration::from_millis(50);
/// How long lower priorities wait for the download of a higher one.
const PRIORITY_WAIT: Duration = Duration::from_secs(1);

/// A receive, from its first look to its response.
struct Poll<'a> {
    delivery: &'a Arc<Delivery>,
    request: &'a ReceiveRequest,
    consumer: Consumer<'a>,
    /// The size of the batch that is being planned: what the request asks for and the quotas allow.
    batch: u32,
    topic: TopicView,
    consumer_group: ConsumerGroupView,
    client: ClientHash,
    wanted: Wanted,
    is_lite: bool,
    /// It reads all lite topics of the topic.
    reads_parent: bool,
    /// Some entries may be those of dead letters, which do not have the size of their messages.
    has_letters: bool,
    membership: Membership<'a>,
    /// Set once it has found nothing.
    waiter: Option<Arc<Waiter>>,
    /// What the answer holds.
    sent_deliveries: Mutex<Vec<SentDelivery>>,
    /// Set once the answer has leases that the leader renews.
    in_flight: Option<InFlight>,
    /// The downloads without which the last plan has left messages out.
    missed: Mutex<Missed>,
}

pub(crate) async fn receive(
    delivery: &Arc<Delivery>,
    context: &CallContext,
    request: &ReceiveRequest,
) -> Result<GroupResponse, Ended> {
    let client = ClientHash::of(&context.client_id);
    let open = delivery.consumers.liveness().poll(client);
    tokio::select! {
        biased;
        () = open.client_ends() => Ok(nothing(&delivery.kernel)),
        received = take(delivery, context, client, request) => received,
    }
}

/// Dropped at any moment, it leaves no lease behind.
async fn take(
    delivery: &Arc<Delivery>,
    context: &CallContext,
    client: ClientHash,
    request: &ReceiveRequest,
) -> Result<GroupResponse, Ended> {
    let ends = long_poll::end_before(request.poll_until);
    let Some(topic) = delivery.topics.topic_to_read(&request.topic, ends).await? else {
        return Ok(nothing(&delivery.kernel));
    };
    topic_config::check_receive(&topic.name, &topic.config, topic.revoked_perm)?;
    let consumer_group = delivery.consumers.consumer_group_or_create(&request.consumer_group).await?;
    lite::check_binding(&topic, &delivery.kernel.state.group_attributes(consumer_group.id).bind_topic)?;
    in_order::check_queue_order(&topic, &consumer_group, request)?;
    let is_lite = topic.settings.message_type == state::MessageType::Lite;
    // Its messages go to several calls, which would process a message group or a lite topic concurrently.
    if request.options.is_joined && (is_lite || consumer_group.settings.fifo) {
        return Ok(nothing(&delivery.kernel));
    }
    if !is_lite {
        mode::take_leases(&delivery.coordinator, &consumer_group, client, ends).await?;
        new_groups::start_at_its_time(&delivery.kernel, consumer_group.id, &topic).await?;
    }
    let reads_parent = is_lite
        && Box::pin(lite::reads_parent(&delivery.kernel, &consumer_group, &topic, client, request)).await?;
    let wanted = Wanted::of(&request.filter);
    let key = (consumer_group.id, topic.id);
    let membership =
        subscriptions::join(&delivery.consumers, key, (client, &context.client_id), &request.filter).await?;
    let sent_deliveries = Mutex::default();
    let batch = request.batch_size.clamp(1, RECEIVE_BATCH_MESSAGES_MAX);
    let consumer = Consumer {
        context,
        topic: request.topic.as_str(),
        consumer_group: request.consumer_group.as_str(),
        wanted: batch,
    };
    let mut poll = Poll {
        delivery,
        request,
        consumer,
        batch,
        topic,
        consumer_group,
        client,
        wanted,
        is_lite,
        reads_parent,
        has_letters: false,
        membership,
        waiter: None,
        sent_deliveries,
        in_flight: None,
        missed: Mutex::default(),
    };
    let repeated = poll.repeated();
    if misses::any() {
        // The executor repeats the request after the download.
        return Ok(nothing(&delivery.kernel));
    }
    let is_new = repeated.is_empty() && request.batch_size > 0;
    let messages = if is_new { poll.until(ends).await? } else { repeated };
    let body_bytes = messages.iter().map(|delivered| delivered.message.body.len()).sum();
    delivery.history.count_delivered(key.1, key.0, messages.len(), body_bytes);
    delivery.kernel.metrics.messages_out(
        request.topic.as_str(),
        request.consumer_group.as_str(),
        messages.len(),
        body_bytes,
    );
    if messages.is_empty() {
        return Ok(nothing(&delivery.kernel));
    }
    let options = request.options;
    let remaining =
        if options.with_details { delivery.kernel.state.unleased(key.0, key.1, options.queue) } else { 0 };
    let (subscription, sent_deliveries) = (poll.subscription(), poll.sent_deliveries.into_inner());
    let arrival = release::release_if_undelivered(
        delivery,
        subscription,
        sent_deliveries,
        request.auto_renew,
        poll.in_flight,
    );
    Ok(GroupResponse::Receive(Received {
        messages,
        delivery_timestamp: delivery.kernel.now(),
        arrival,
        remaining,
    }))
}

fn nothing(kernel: &Kernel) -> GroupResponse {
    let (messages, arrival) = (Vec::new(), Arrival::default());
    GroupResponse::Receive(Received { messages, delivery_timestamp: kernel.now(), arrival, remaining: 0 })
}

impl<'a> Poll<'a> {
    /// What this very receive was granted before: the leader that granted it, or the connection,
    /// died before the answer arrived. The leases are in the log already.
    fn repeated(&self) -> Vec<Delivered> {
        let Some(attempt_id) = &self.request.attempt_id else { return Vec::new() };
        let (state, topic) = (&self.delivery.kernel.state, self.topic.id);
        let mut deliveries = state.deliveries_of(
            self.consumer_group.id,
            topic,
            AttemptHash::of(self.client, attempt_id),
            self.delivery.kernel.now(),
            RECEIVE_BATCH_MESSAGES_MAX as usize,
        );
        for Granted { queue, offset, .. } in deliveries.iter().map(|earlier| earlier.granted) {
            if let Some(entry) = state.locate_delivery(self.consumer_group.id, topic, queue, offset) {
                state.is_ready(entry.physical, entry.record_bytes);
            }
        }
        if deliveries.is_empty() || misses::any() {
            return Vec::new();
        }
        let by = if self.request.batch_size == 0 { Repeater::Cleanup } else { Repeater::Client };
        if by == Repeater::Cleanup {
            // The client has got these by a retry, perhaps from an earlier leader.
            deliveries.retain(|of| of.renewal == 0 && !self.delivery.arrivals.contains(of.granted.epoch));
        }
        let transmissions =
            self.delivery.arrivals.repeat(deliveries.iter().map(|earlier| earlier.granted.epoch), by);
        let again = deliveries.into_iter().zip(transmissions).filter_map(|(earlier, transmission)| {
            let (granted, transmission) = (earlier.granted, transmission?);
            let entry =
                state.locate_delivery(self.consumer_group.id, topic, granted.queue, granted.offset)?;
            // Its lease ends, and the receive that gets it then reports the error.
            let stored = read_record(&self.delivery.kernel, entry).ok()??;
            Some(self.message(stored, granted, (earlier.renewal, transmission), entry))
        });
        again.collect()
    }

    /// Messages, or none when the time is up or the process leaves.
    async fn until(&mut self, ends: Instant) -> Result<Vec<Delivered>, Ended> {
        let mut poll = LongPoll::new(&self.delivery.kernel, ends, None::<Arc<Waiter>>);
        let mut is_downloading = false;
        while std::mem::take(&mut is_downloading) || poll.next().await? {
            if poll.wakeup.is_some() && self.follow_fifo_setting()? {
                if self.request.options.is_joined {
                    return Ok(Vec::new());
                }
                // The setting also selects the line in which it waits.
                (poll.wakeup, self.waiter) = (None, None);
            }
            group_options::check_consume(&self.delivery.kernel, &self.consumer_group, false)?;
            group_options::check_topic(&self.delivery.kernel, &self.consumer_group, &self.topic.name)?;
            let delivery = self.delivery;
            let grant = match delivery.kernel.quotas.try_grant(&self.consumer) {
                Some(grant) => Some(grant),
                None => Box::pin(self.wait_for_quota(&mut poll, ends)).await?,
            };
            let Some(grant) = grant else { return Ok(Vec::new()) };
            let skipped_min = match self.wanted {
                Wanted::Tags(_) => PLAN_SKIPPED_ENTRIES_MIN,
                Wanted::Sql(_) => SQL_SKIPPED_MIN,
            };
            // A lease that ends during the look may be missed by it, and is no longer ahead after it.
            let expiry_before = poll.wakeup.as_ref().and_then(|_| self.next_expiry());
            let look = self.look_within(grant, skipped_min).await?;
            let missed = std::mem::take(self.missed.get_mut());
            match look {
                Look::Delivered(messages) => return Ok(messages),
                Look::Nothing if !missed.is_empty() && !poll.is_stopping() => {
                    Box::pin(self.wait_for_download(missed)).await?;
                    is_downloading = true;
                    poll.wakeup.arm();
                    continue;
                }
                _ if poll.is_over() => break,
                Look::Paused => {
                    self.step_aside();
                    Box::pin(poll.wait_for(ends, delivery.gate.opened())).await?;
                    poll.check_again_now();
                    continue;
                }
                // Something was consumed or lost to another lease; there may be more behind it.
                Look::Again => {
                    tokio::task::yield_now().await;
                    poll.check_again_now();
                    continue;
                }
                Look::Nothing => {}
            }
            let Some(waiter) = &poll.wakeup else {
                poll.wakeup = Some(self.register()?);
                // A message that arrived before the registration woke nobody.
                poll.check_again_now();
                continue;
            };
            if waiter.is_first()
                && let Some(expiry) = expiry_before.into_iter().chain(self.next_expiry()).min()
            {
                let wait = Duration::from_millis(expiry.saturating_ms_since(delivery.kernel.now()));
                poll.check_again_within(wait.max(EXPIRY_WAIT_MIN));
            }
        }
        if poll.is_stopping() { Ok(Vec::new()) } else { Box::pin(self.final_attempt()).await }
    }

    /// It waits beyond the end of its poll, because an empty response would say that there is no message.
    async fn wait_for_download(&self, missed: Missed) -> Result<(), Ended> {
        let (kernel, limit) = (&self.delivery.kernel, misses::wait_limit(self.consumer.context.deadline));
        self.step_aside();
        match missed.wait(kernel, limit.min(Instant::now() + DOWNLOAD_WAIT)).await {
            Waited::Failed(error) => Err(error.into()),
            Waited::Pending(error) if Instant::now() >= limit => Err(error.into()),
            Waited::Progress | Waited::Pending(_) => Ok(kernel.leader_still()?),
        }
    }

    /// A plan leaves out what has to be downloaded, so it is valid all the same.
    fn note_misses(&self) {
        self.missed.lock().append(misses::take());
    }

    /// Returns whether the consumer group's `fifo` has changed while the receive waited.
    fn follow_fifo_setting(&mut self) -> Result<bool, Ended> {
        let current = self.delivery.kernel.state.consumer_group_by_id(self.consumer_group.id);
        let was_fifo = self.consumer_group.settings.fifo;
        let Some(changed) = current.filter(|group| group.settings.fifo != was_fifo) else { return Ok(false) };
        in_order::check_queue_order(&self.topic, &changed, self.request)?;
        self.consumer_group = changed;
        Ok(true)
    }

    fn register(&mut self) -> Result<Arc<Waiter>, PollingFull> {
        let (topic, group, waiters) = (self.topic.id, self.consumer_group.id, &self.delivery.kernel.waiters);
        let waiter = if self.is_lite && !self.reads_parent {
            waiters.register_lite(topic, group, self.client)?
        } else {
            let selection = Selection::Receive {
                filter: self.membership.filter_text().into(),
                is_fifo: self.consumer_group.settings.fifo,
                in_queue_order: self.request.options.in_queue_order,
            };
            waiters.register(topic, group, self.request.options.queue.filter(|_| !self.is_lite), selection)?
        };
        Ok(Arc::clone(self.waiter.insert(Arc::new(waiter))))
    }

    /// Other receives must not wait behind one that waits for something else than a message.
    fn step_aside(&self) {
        if let Some(waiter) = &self.waiter {
            waiter.step_aside();
        }
    }

    /// `None` if the poll ends first. It counts against the limits on waiters meanwhile.
    async fn wait_for_quota(
        &mut self,
        poll: &mut LongPoll<'_, Option<Arc<Waiter>>>,
        ends: Instant,
    ) -> Result<Option<Grant<'a>>, Ended> {
        if poll.wakeup.is_none() {
            poll.wakeup = Some(self.register()?);
        }
        self.step_aside();
        let delivery = self.delivery;
        let grant = poll.wait_for(ends, delivery.kernel.quotas.grant(&self.consumer)).await?;
        poll.wakeup.arm();
        Ok(grant)
    }

    async fn look_within(&mut self, grant: Grant<'_>, skipped_min: u64) -> Result<Look, Ended> {
        let in_flight = match self.request.auto_renew.then(|| self.delivery.gate.try_enter()) {
            Some(None) => return Ok(Look::Paused),
            entered => entered.flatten(),
        };
        self.batch = grant.messages();
        self.has_letters = self.topic.name.starts_with(DEAD_LETTER_TOPIC_PREFIX)
            || self.delivery.kernel.state.has_redrives(self.consumer_group.id, self.topic.id);
        let look = self.look(skipped_min).await;
        self.note_misses();
        let look = look?;
        if let Look::Delivered(messages) = &look {
            grant.settle(messages);
            self.in_flight = in_flight;
        }
        Ok(look)
    }

    fn queues(&self) -> QueueChoice {
        self.request.options.queue.map_or(QueueChoice::All, QueueChoice::One)
    }

    /// When the next message of this consumer group becomes visible again.
    fn next_expiry(&self) -> Option<UnixMillis> {
        let kernel = &self.delivery.kernel;
        kernel.state.next_expiry(self.consumer_group.id, self.topic.id, kernel.now())
    }

    /// At the end of a poll even a few unwanted messages are put behind the consumer group.
    async fn final_attempt(&mut self) -> Result<Vec<Delivered>, Ended> {
        let delivery = self.delivery;
        let grant = match self.wanted {
            Wanted::Tags(_) => None,
            Wanted::Sql(_) => delivery.kernel.quotas.try_grant(&self.consumer),
        };
        let Some(grant) = grant else { return Ok(Vec::new()) };
        match self.look_within(grant, 1).await? {
            Look::Delivered(messages) => Ok(messages),
            Look::Again | Look::Nothing | Look::Paused => Ok(Vec::new()),
        }
    }

    /// Unwanted messages alone are put behind the group from `skipped_min` on.
    async fn look(&self, skipped_min: u64) -> Result<Look, Ended> {
        let others = self.membership.others(self.consumer_group.settings.fifo).await?;
        if self.is_lite {
            return Box::pin(self.look_lite(&others)).await;
        }
        if self.consumer_group.settings.fifo || self.request.options.in_queue_order {
            return Box::pin(self.look_in_order(skipped_min, &others)).await;
        }
        let Some(mut plan) = self.plan(skipped_min, &others).await else { return Ok(Look::Nothing) };
        let mut records = Records::default();
        let mut is_left = false;
        if !self.wanted.is_everything() {
            is_left = self.compare(&mut plan, &mut records, &others);
            if matches!(self.wanted, Wanted::Sql(_)) && !plan.is_worth_proposing(skipped_min) {
                plan.postpone();
                self.wake_others(is_left);
                return Ok(Look::Nothing);
            }
        }
        let planned: Vec<_> = plan.messages().iter().map(|m| ((m.queue, m.offset), m.entry)).collect();
        let granted = self.lease(plan).await;
        self.wake_others(is_left);
        self.deliver(granted?, &planned, records)
    }

    /// What was found to be for others is free for them from here on.
    fn wake_others(&self, is_left: bool) {
        if is_left {
            self.delivery.kernel.waiters.leases_released(self.consumer_group.id, self.topic.id);
        }
    }

    /// Reads what was granted, in the order of the plan.
    fn deliver(
        &self,
        granted: Vec<Granted>,
        planned: &[(QueuePlace, IndexEntry)],
        mut records: Records,
    ) -> Result<Look, Ended> {
        let (mut messages, mut unreadable) = (Vec::with_capacity(granted.len()), None);
        self.sent_deliveries.lock().reserve(granted.len());
        for (place, entry) in planned {
            let lease = granted.iter().find(|lease| (lease.queue, lease.offset) == *place);
            let Some(&lease) = lease else { continue };
            match self.read_leased(&mut records, *place, *entry) {
                Ok(Some((stored, entry))) => {
                    messages.push(self.message(stored, lease, (0, Transmission::default()), entry))
                }
                Ok(None) => {}
                Err(error) => unreadable = Some(error),
            }
        }
        match unreadable {
            _ if !messages.is_empty() => Ok(Look::Delivered(messages)),
            Some(error) => Err(error.into()),
            None => Ok(Look::Again),
        }
    }

    /// The message, and the entry that it was read from. That differs from the planned one if its kept file was
    /// replaced, or became readable again, while the leases were committed.
    fn read_leased(
        &self,
        records: &mut Records,
        (queue, offset): QueuePlace,
        planned: IndexEntry,
    ) -> Result<Option<(StoredMessage, IndexEntry)>, Refused> {
        let kernel = &self.delivery.kernel;
        let error = match records.take_or_read(kernel, (queue, offset), planned) {
            Ok(stored) => return Ok(stored.map(|stored| (stored, planned))),
            Err(error) => error,
        };
        match kernel.state.locate_delivery(self.consumer_group.id, self.topic.id, queue, offset) {
            Some(current) if current != planned => {
                Ok(read_record(kernel, current)?.map(|stored| (stored, current)))
            }
            _ => Err(error),
        }
    }

    /// A plan whose bodies fit into one answer. Its records are in memory.
    async fn plan(&self, skipped_min: u64, others: &Others) -> Option<LeasePlan> {
        let mut messages_max = match self.wanted {
            Wanted::Tags(_) => self.batch,
            Wanted::Sql(_) => SQL_EXAMINED_MAX,
        };
        let mut priority_wait_ends = None;
        loop {
            let plan = self.delivery.kernel.state.plan_receive(&state::ReceiveRequest {
                consumer_group: self.consumer_group.id,
                topic: self.topic.id,
                queues: self.queues(),
                messages_max,
                now: self.delivery.kernel.now(),
                filter: self.wanted.tags(),
                others: others.plan.clone(),
                skipped_min,
                memory: Arc::clone(&others.memory),
            });
            self.note_misses();
            let plan = plan?;
            if plan.overtakes_download()
                && let Some((missed, until)) = self.awaited_priority(&mut priority_wait_ends)
            {
                drop(plan);
                drop(Box::pin(missed.wait(&self.delivery.kernel, until)).await);
                continue;
            }
            let loading = self
                .delivery
                .kernel
                .load(plan.messages().iter().map(|m| (m.entry.physical, m.entry.record_bytes)));
            loading.await;
            if messages_max > self.batch || matches!(self.wanted, Wanted::Sql(_)) {
                return Some(plan);
            }
            // The index does not have the tags of such a batch, so many of its messages may be unwanted.
            let has_mixed_tags = plan.messages().iter().any(|m| m.entry.known_tag_code().is_none());
            if has_mixed_tags && !self.wanted.is_everything() {
                messages_max = SQL_EXAMINED_MAX;
                continue;
            }
            let bytes: u64 = plan.messages().iter().map(|m| self.answer_bytes(m.entry)).sum();
            if bytes <= RECEIVE_BYTES_MAX || messages_max == 1 {
                return Some(plan);
            }
            messages_max /= 2;
        }
    }

    /// The downloads that the lower priorities wait for, and until when. A bucket that fails delays nothing.
    fn awaited_priority(&self, ends: &mut Option<Instant>) -> Option<(Missed, Instant)> {
        let (now, limit) = (Instant::now(), misses::wait_limit(self.consumer.context.deadline));
        let until = *ends.get_or_insert(now + PRIORITY_WAIT.min(limit.saturating_duration_since(now) / 2));
        let cache = self.delivery.kernel.object_cache.as_ref()?;
        let missed = &mut *self.missed.lock();
        let is_hopeless = missed.is_empty() || missed.failure(&self.delivery.kernel).is_some();
        (now < until && !is_hopeless && cache.recent_failure().is_none())
            .then(|| (std::mem::take(missed), until))
    }

    /// What a message takes in the answer. The entry of a dead letter is a reference to it.
    fn answer_bytes(&self, entry: IndexEntry) -> u64 {
        let letter = self.has_letters.then(|| letter_at(&self.delivery.kernel, entry));
        message_bytes(
            &self.delivery.kernel,
            letter.and_then(Result::ok).flatten().map_or(entry, |letter| letter.message()),
        )
    }

    /// Judges what is planned, in its order, until the batch is full. The rest leaves the plan. Returns whether
    /// something was left for others that was not known to be for them.
    fn compare(&self, plan: &mut LeasePlan, records: &mut Records, others: &Others) -> bool {
        let planned: Vec<_> = plan.messages().iter().map(|m| (m.queue, m.offset, m.entry)).collect();
        let batch = self.batch as usize;
        let (mut found, mut bytes) = (0, 0);
        let mut is_left = false;
        // Queues that have as many holes as they may: nothing behind what is left there is seen.
        let mut full = BTreeSet::new();
        for (position, (queue, offset, entry)) in planned.into_iter().enumerate() {
            if full.contains(&queue) {
                plan.leave_nth(position);
                continue;
            }
            let record_bytes = self.answer_bytes(entry);
            if found >= batch || (found > 0 && bytes + record_bytes > RECEIVE_BYTES_MAX) {
                plan.keep_first(position);
                break;
            }
            match read_record(&self.delivery.kernel, entry).ok().flatten() {
                Some(stored) if !self.wanted.wants(&stored) && others.want(&stored) => {
                    plan.leave_nth(position);
                    is_left |= others.plan.left.add(queue.get(), offset.get());
                    if plan.holes_of(queue) >= HOLES_OF_QUEUE_MAX {
                        full.insert(queue);
                    }
                    continue;
                }
                Some(stored) if !self.wanted.wants(&stored) => {
                    plan.reject_nth(position);
                    continue;
                }
                Some(stored) => records.0.push(((queue, offset), stored)),
                // One that cannot be read now is leased all the same, and tried again by its expiry.
                None => {}
            }
            found += 1;
            bytes += record_bytes;
        }
        is_left
    }

    async fn lease(&self, plan: LeasePlan) -> Result<Vec<Granted>, Ended> {
        let command = Typed::LeaseMessages(plan.command(
            self.client,
            self.request.invisible_ms,
            self.request.auto_renew,
            self.request.attempt_id.as_deref().unwrap_or_default(),
        ));
        let wanted = plan.delivers();
        self.propose_lease(command, wanted, move || plan.settle()).await
    }

    /// The result is handled even if the poll is dropped: a client that goes away meanwhile must not take
    /// its messages with it for the whole invisible time. `settle` owns the plan: it is called if all
    /// that is wanted was granted, and dropped otherwise.
    async fn propose_lease(
        &self,
        command: Typed<Vec<Granted>>,
        wanted: usize,
        settle: impl FnOnce() + Send + 'static,
    ) -> Result<Vec<Granted>, Ended> {
        self.note_misses();
        let (answer, answered) = oneshot::channel();
        let (subscription, arrivals) = (self.subscription(), Arc::clone(&self.delivery.arrivals));
        shared_entries::submit_lease(&self.delivery.kernel, &command, move |kernel, result| {
            // What is planned and was not granted may be planned for others from here on.
            if matches!(&result, Ok(Ok(granted)) if granted.len() == wanted) {
                settle();
            } else {
                drop(settle);
            }
            // The receiver may go in this very moment.
            let _ = answer.send(result.map(|granted| {
                granted
                    .map(|granted| UnclaimedLeases::new(Arc::clone(kernel), arrivals, subscription, granted))
            }));
        });
        // The next in line would plan again what is not reserved: lite topics, and what is only skipped.
        let is_reserved = wanted > 0 && !self.is_lite;
        if is_reserved {
            self.step_aside();
        }
        match answered.await.map_err(|_| NotExecuted::Stopping)?? {
            Ok(unclaimed) => {
                if is_reserved {
                    let (waiters, queue) = (&self.delivery.kernel.waiters, self.request.options.queue);
                    waiters.leases_granted(self.consumer_group.id, self.topic.id, queue);
                }
                Ok(unclaimed.claim())
            }
            Err(refusal) => Err(refused(refusal, self.request.topic.as_str()).into()),
        }
    }

    fn subscription(&self) -> SubscriptionKey {
        SubscriptionKey { consumer_group: self.consumer_group.id, topic: self.topic.id }
    }

    fn message(
        &self,
        mut stored: StoredMessage,
        lease: Granted,
        (renewal, transmission): (u32, Transmission),
        entry: IndexEntry,
    ) -> Delivered {
        self.sent_deliveries.lock().push(SentDelivery::new(&lease, transmission));
        // A redriven message is the same whether it is read from its queue or from its dead letter.
        let place = (self.topic.id, lease.queue, lease.offset);
        stored.dead_letter.take_if(|letter| (letter.topic, letter.queue, letter.offset) == place);
        if lease.attempt == 1 {
            let age_ms = self.delivery.kernel.now().saturating_ms_since(entry.stored_at);
            self.delivery.kernel.append_room().note_delivery(Duration::from_millis(age_ms));
        }
        let handle =
            self.delivery.kernel.state.handle_of(self.consumer_group.id, self.topic.id, &lease, renewal);
        // Of a lite topic: the queue of the parent by which it was placed.
        let queue = if self.is_lite { stored.queue } else { lease.queue };
        let transaction = delivered::id_of_message(&self.delivery.kernel, self.topic.id, &stored);
        let message = delivered(
            stored,
            DeliveryInfo {
                topic: &self.request.topic,
                queue,
                offset: Some(lease.offset),
                stored_at: entry.stored_at,
                store_host: &self.delivery.kernel.settings.store_host,
                attempt: lease.attempt,
                lease: Some(DeliveryLease { handle, invisible_ms: self.request.invisible_ms }),
                transaction,
            },
        );
        Delivered { physical: message.physical.filter(|_| self.request.options.with_details), ..message }
    }
}

enum Look {
    Delivered(Vec<Delivered>),
    Again,
    Nothing,
    /// By a transfer of leadership.
    Paused,
}

type QueuePlace = (ledgermq_common::QueueId, ledgermq_common::QueueOffset);

/// Records that were read for their tags already.
#[derive(Default)]
struct Records(Vec<(QueuePlace, StoredMessage)>);

impl Records {
    fn take_or_read(
        &mut self,
        kernel: &Kernel,
        place: QueuePlace,
        entry: IndexEntry,
    ) -> Result<Option<StoredMessage>, Refused> {
        match self.0.iter().position(|(at, _)| *at == place) {
            Some(found) => Ok(Some(self.0.swap_remove(found).1)),
            None => read_record(kernel, entry),
        }
    }
}
