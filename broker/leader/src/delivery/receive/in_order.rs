//! Receiving for a consumer group that consumes in order: the same steps with a plan that respects
//! message groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_edge::request::{Code, ReceiveRequest, Refused};
use ledgermq_state as state;
use ledgermq_state::{ConsumerGroupView, IndexEntry, OrderKey, OrderedPlan, TopicView, Typed};

use super::{Look, RECEIVE_BYTES_MAX, Records};
use crate::consumers::subscriptions::Others;
use crate::consumers::wanted::{SQL_EXAMINED_MAX, Wanted};
use crate::delivery::order_keys;
use crate::kernel::errors::Ended;
use crate::kernel::records::read_record;

/// The generations of a resized FIFO topic are drained only for FIFO groups, so any other group would stop at the
/// end of the first one.
pub(super) fn check_queue_order(
    topic: &TopicView,
    group: &ConsumerGroupView,
    request: &ReceiveRequest,
) -> Result<(), Refused> {
    if !request.options.in_queue_order || group.settings.fifo || topic.placement.is_none() {
        return Ok(());
    }
    let (topic, group) = (&topic.name, &group.name);
    let message = format!(
        "FIFO topic {topic} was resized, so only a FIFO group can receive from it in order; run `ledgermq admin \
         group set {group} --fifo true`"
    );
    Err(Refused::new(Code::PreconditionFailed, message))
}

impl super::Poll<'_> {
    /// As `look`, for a group that consumes in order.
    pub(super) async fn look_in_order(&self, skipped_min: u64, others: &Others) -> Result<Look, Ended> {
        let Some(mut plan) = self.plan_in_order(skipped_min, others)? else { return Ok(Look::Nothing) };
        let gaps = plan.take_gaps(self.client).map(Typed::LeaseMessages);
        if let Some(skip) = &gaps {
            // If the topic or the consumer group is gone, the next look reports that.
            let _ = self.delivery.kernel.propose(skip.encode(self.delivery.kernel.now())).await?;
        }
        let loading = self
            .delivery
            .kernel
            .load(plan.messages().iter().map(|m| (m.entry.physical, m.entry.record_bytes)));
        loading.await;
        let mut records = Records::default();
        // The planner returns a plan without messages only if it is due.
        let may_wait = matches!(self.wanted, Wanted::Sql(_)) && !plan.messages().is_empty();
        let is_left = self.judge(&mut plan, &mut records, others);
        if plan.is_empty() || (may_wait && plan.messages().is_empty() && plan.skipped() < skipped_min) {
            plan.settle();
            self.wake_others(is_left);
            return Ok(if gaps.is_some() { Look::Again } else { Look::Nothing });
        }
        let planned: Vec<_> = plan.messages().iter().map(|m| ((m.queue, m.offset), m.entry)).collect();
        let command = Typed::LeaseInOrder(plan.command(
            self.client,
            self.request.invisible_ms,
            self.request.auto_renew,
            self.request.attempt_id.as_deref().unwrap_or_default(),
        ));
        let granted = self.propose_lease(command, planned.len(), move || plan.settle()).await;
        self.wake_others(is_left);
        self.deliver(granted?, &planned, records)
    }

    /// An unreadable message blocks its queue. That is an error once no other queue has a message.
    fn plan_in_order(&self, skipped_min: u64, others: &Others) -> Result<Option<OrderedPlan>, Refused> {
        let mut unreadable = None;
        let topic = self.topic.id;
        let mut order_of = |queue, offset, entry: IndexEntry| {
            if !self.consumer_group.settings.fifo {
                // Queue order: all messages of a queue share one key.
                return Some(OrderKey::of(None));
            }
            order_keys::read(self.delivery, topic, queue, offset, entry)
                .map_err(|error| unreadable = Some(error))
                .ok()?
        };
        let messages_max = match self.wanted {
            Wanted::Tags(_) => self.batch,
            Wanted::Sql(_) => SQL_EXAMINED_MAX,
        };
        let request = state::ReceiveRequest {
            consumer_group: self.consumer_group.id,
            topic,
            queues: self.queues(),
            messages_max,
            now: self.delivery.kernel.now(),
            filter: self.wanted.tags(),
            others: others.plan.clone(),
            skipped_min,
            memory: Arc::clone(&others.memory),
        };
        let plan = self.delivery.kernel.state.plan_ordered_receive(&request, &mut order_of);
        self.note_misses();
        match (plan, unreadable) {
            (None, Some(error)) => Err(error),
            (plan, _) => Ok(plan),
        }
    }

    /// Leaves in the plan what fits into one answer and is wanted. What comes behind a message for others
    /// in its message group waits for it. Returns whether something was left that was not known to be for others.
    fn judge(&self, plan: &mut OrderedPlan, records: &mut Records, others: &Others) -> bool {
        let planned: Vec<_> = plan.messages().iter().map(|m| (m.queue, m.offset, m.entry, m.order)).collect();
        let mut blocked = BTreeSet::new();
        let (mut left, mut is_left) = (Vec::new(), false);
        let batch = self.batch as usize;
        let (mut found, mut bytes) = (0, 0);
        let mut unwanted = Vec::new();
        for (position, (queue, offset, entry, order)) in planned.into_iter().enumerate() {
            if blocked.contains(&(queue, order)) {
                left.push((queue, offset));
                continue;
            }
            let record_bytes = self.answer_bytes(entry);
            if found >= batch || (found > 0 && bytes + record_bytes > RECEIVE_BYTES_MAX) {
                plan.truncate(position);
                break;
            }
            if !self.wanted.is_everything() {
                // One that cannot be read now is leased all the same, and tried again by its expiry.
                match read_record(&self.delivery.kernel, entry).ok().flatten() {
                    Some(stored) if !self.wanted.wants(&stored) && others.want(&stored) => {
                        is_left |= others.plan.left.add(queue.get(), offset.get());
                        blocked.insert((queue, order));
                        left.push((queue, offset));
                        continue;
                    }
                    Some(stored) if !self.wanted.wants(&stored) => {
                        unwanted.push((queue, offset));
                        continue;
                    }
                    Some(stored) => records.0.push(((queue, offset), stored)),
                    None => {}
                }
            }
            found += 1;
            bytes += record_bytes;
        }
        plan.reject(&unwanted);
        plan.leave(&left);
        is_left
    }
}
