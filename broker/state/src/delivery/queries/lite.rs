//! Queries of lite topics: plans of receives, who is to be told that a lite
//! topic was taken over, what has been idle.
//!
//! A plan looks at the lite topics that the client reads, or at the backlog of a group that reads the parent, beginning at another one
//! each time. Nothing is reserved in memory: a lite topic has hardly ever more than one reader, and
//! of two receives that plan the same messages apply grants one.

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset};

use crate::delivery::HasDelivery;
use crate::delivery::commands::lite::GroupAttributes;
use crate::delivery::commands::order::{LeaseInOrder, OrderedMessage, OrderedPart};
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::lite::LITE_QUEUE_MIN;
use crate::kernel::state::State;
use crate::names::{ClientHash, ConsumerGroupId, OrderKey, TopicId};

/// 2^32 divided by the golden ratio. Its multiples spread evenly.
const GOLDEN_RATIO: u32 = 0x9e37_79b9;

#[derive(Debug, Clone, Copy)]
pub struct LiteReceive {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub client: ClientHash,
    /// From all lite topics of the parent, instead of those that the client subscribes to.
    pub reads_parent: bool,
    pub messages_max: u32,
    /// Records together; a single one may be larger.
    pub bytes_max: u64,
    pub now: UnixMillis,
}

/// Messages of lite topics to be leased, in order per lite topic.
#[derive(Debug)]
pub struct LitePlan {
    request: LiteReceive,
    messages: Vec<(QueueId, OrderedMessage, IndexEntry)>,
    skipped: Vec<(QueueId, QueueOffset)>,
}

/// What a filter decides about a planned message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LiteVerdict {
    Deliver,
    /// It counts as consumed.
    Skip,
    /// It stays as it is, and so does everything behind it in its lite topic.
    Leave,
}

/// A lite topic as administrators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiteTopicView {
    pub name: String,
    pub queue: QueueId,
    pub range: Range<u64>,
    pub used_at: UnixMillis,
    pub readers: Vec<LiteReader>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiteReader {
    pub consumer_group: String,
    pub client_id: String,
}

/// A lite topic that was taken from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenLite {
    pub consumer_group: ConsumerGroupId,
    pub client_id: String,
    pub queue: QueueId,
    pub lite_topic: String,
}

impl LitePlan {
    pub fn messages(&self) -> impl ExactSizeIterator<Item = (QueueId, QueueOffset, IndexEntry)> {
        self.messages.iter().map(|(queue, message, entry)| (*queue, message.offset, *entry))
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.skipped.is_empty()
    }

    /// Asks for a verdict on each message, in order.
    pub fn filter(&mut self, mut verdict_of: impl FnMut(QueueId, QueueOffset, IndexEntry) -> LiteVerdict) {
        let mut left = None;
        self.messages.retain(|&(queue, message, entry)| {
            if left == Some(queue) {
                return false;
            }
            let verdict = verdict_of(queue, message.offset, entry);
            match verdict {
                LiteVerdict::Deliver => {}
                LiteVerdict::Skip => self.skipped.push((queue, message.offset)),
                LiteVerdict::Leave => left = Some(queue),
            }
            verdict == LiteVerdict::Deliver
        });
    }

    /// The command to propose.
    pub fn command(&self, invisible_ms: u64, auto_renew: bool, attempt_id: &str) -> LeaseInOrder {
        let mut parts: Vec<OrderedPart> = Vec::new();
        for (queue, message, _) in &self.messages {
            match parts.last_mut() {
                Some(part) if part.queue == *queue => part.messages.push(*message),
                _ => {
                    parts.push(OrderedPart { queue: *queue, messages: vec![*message], pass_over: Vec::new() })
                }
            }
        }
        for &(queue, offset) in &self.skipped {
            match parts.iter_mut().rfind(|part| part.queue == queue) {
                Some(part) => part.pass_over.push(offset),
                None => parts.push(OrderedPart { queue, messages: Vec::new(), pass_over: vec![offset] }),
            }
        }
        LeaseInOrder {
            consumer_group: self.request.consumer_group,
            topic: self.request.topic,
            client: self.request.client,
            invisible_ms,
            auto_renew,
            attempt_id: attempt_id.to_owned(),
            parts,
        }
    }
}

impl<S: HasDelivery> State<S> {
    /// `None`: nothing for this client now.
    pub fn plan_lite_receive(&self, request: &LiteReceive) -> Option<LitePlan> {
        self.plan_lite_receive_except(request, &BTreeSet::new())
    }

    /// The same without some lite topics.
    pub fn plan_lite_receive_except(
        &self,
        request: &LiteReceive,
        except: &BTreeSet<QueueId>,
    ) -> Option<LitePlan> {
        let chosen = self.lite_candidates(request, except)?;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        'queues: for (queue, offsets) in chosen {
            for (offset, again) in offsets {
                let found = self.locate_delivery(
                    request.consumer_group,
                    request.topic,
                    QueueId(queue),
                    QueueOffset(offset),
                );
                // What lies behind one that cannot be found must not overtake it.
                let Some(entry) = found.filter(|of| self.is_ready(of.physical, of.record_bytes)) else {
                    continue 'queues;
                };
                // The entry of a dead letter does not have the size of its message.
                let is_letter = again && self.is_deleted(request.topic, QueueId(queue), QueueOffset(offset));
                bytes += if is_letter { request.bytes_max / 2 } else { u64::from(entry.record_bytes) };
                if !messages.is_empty() && bytes > request.bytes_max {
                    break 'queues;
                }
                let order = OrderKey::of(None);
                let message = OrderedMessage { offset: QueueOffset(offset), order, again };
                messages.push((QueueId(queue), message, entry));
            }
        }
        (!messages.is_empty()).then_some(LitePlan { request: *request, messages, skipped: Vec::new() })
    }

    /// Per lite topic the offsets that may go now, and whether each was delivered before.
    fn lite_candidates(
        &self,
        request: &LiteReceive,
        except: &BTreeSet<QueueId>,
    ) -> Option<Vec<(u32, Vec<(u64, bool)>)>> {
        let applied = self.applied_state();
        let queues: &BTreeSet<u32> = if request.reads_parent {
            applied.delivery().backlogs.get(&(request.topic, request.consumer_group))?
        } else {
            let client = applied.delivery().lite.clients.get(&(request.consumer_group, request.client));
            &client.filter(|client| client.topic == request.topic)?.reads
        };
        let (&lowest, &highest) = queues.first().zip(queues.last())?;
        let attempts_max =
            applied.kernel().consumer_groups.get(&request.consumer_group)?.settings.attempts_max;
        let subscription = applied.delivery().subscriptions.get(&(request.consumer_group, request.topic))?;
        let now = applied.kernel().scalars.now.max(request.now);
        let turn = |count: u32| S::reservations(&self.local).next_first_queue(count);
        let from = if request.reads_parent {
            // Concurrent receives begin far apart, so they rarely plan the same lite topics.
            let share = u64::from(turn(u32::MAX).wrapping_mul(GOLDEN_RATIO));
            lowest + ((share * u64::from(highest - lowest + 1)) >> 32) as u32
        } else {
            let first = turn(u32::try_from(queues.len()).ok()?);
            queues.iter().nth(first as usize).copied().unwrap_or(LITE_QUEUE_MIN)
        };
        let in_turn = queues.range(from..).chain(queues.range(..from));
        let mut left = request.messages_max as usize;
        let mut chosen = Vec::new();
        for &queue in in_turn.filter(|&&queue| !except.contains(&QueueId(queue))) {
            if left == 0 {
                break;
            }
            let Some(progress) = subscription.queues.get(&queue) else { continue };
            let Some(range) = applied.kernel().lite.range(request.topic, queue) else { continue };
            // One that is held, or on its way to the dead letters, holds up those behind it.
            if progress.leases.values().any(|lease| lease.until > now || lease.is_last(attempts_max)) {
                continue;
            }
            let again = progress.leases.keys().map(|&offset| (offset, true));
            let unseen = progress.unseen(range.max);
            let unseen = unseen.flat_map(|(from, to)| from.max(range.min)..to).map(|offset| (offset, false));
            let mut offsets: Vec<(u64, bool)> = again.chain(unseen.take(left)).collect();
            offsets.sort_unstable();
            offsets.truncate(left);
            left -= offsets.len();
            if !offsets.is_empty() {
                chosen.push((queue, offsets));
            }
        }
        (!chosen.is_empty()).then_some(chosen)
    }

    /// The clients of a consumer group that subscribe to a lite topic.
    pub fn lite_subscribers(
        &self,
        group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
    ) -> Vec<ClientHash> {
        let applied = self.applied_state();
        applied.delivery().lite.readers_of_group(topic, queue.get(), group).map(|reader| reader.2).collect()
    }

    pub fn group_attributes(&self, group: ConsumerGroupId) -> GroupAttributes {
        self.applied_state().delivery().lite.attributes(group)
    }

    pub fn reads_parent(&self, group: ConsumerGroupId, topic: TopicId) -> bool {
        self.applied_state().delivery().reads_parent(group, topic)
    }

    /// The names of the consumer groups that read all lite topics of a parent.
    pub fn parent_readers(&self, topic: TopicId) -> Vec<String> {
        let applied = self.applied_state();
        let name = |group| Some(applied.kernel().consumer_groups.get(&group)?.name.clone());
        applied.delivery().parent_readers(topic).filter_map(name).collect()
    }

    pub fn lite_queues(&self, topic: TopicId) -> Vec<QueueId> {
        self.applied_state().kernel().lite.of_parent(topic).map(|(queue, _)| QueueId(queue)).collect()
    }

    /// The lite topics that may have a message stored at `since` or later, each with its messages.
    pub fn lite_topics_used_since(&self, topic: TopicId, since: UnixMillis) -> Vec<(QueueId, Range<u64>)> {
        let applied = self.applied_state();
        let used = applied.kernel().lite.of_parent(topic).filter(|(_, lite)| lite.used_at >= since);
        used.map(|(queue, lite)| (QueueId(queue), lite.range.min..lite.range.max)).collect()
    }

    /// The lite topics in which a consumer group has a position, each with its messages.
    pub fn lite_topics_read(&self, group: ConsumerGroupId, topic: TopicId) -> Vec<(QueueId, Range<u64>)> {
        let applied = self.applied_state();
        let read = applied.delivery().subscriptions.get(&(group, topic)).into_iter();
        let read = read.flat_map(|subscription| subscription.queues.range(LITE_QUEUE_MIN..));
        let messages = |queue| applied.kernel().lite.range(topic, queue).map(|range| range.min..range.max);
        read.filter_map(|(&queue, _)| Some((QueueId(queue), messages(queue)?))).collect()
    }

    /// Up to `max` of the lite topics that a client subscribes to, and the number of all.
    pub fn lite_subscriptions(
        &self,
        group: ConsumerGroupId,
        client: ClientHash,
        max: usize,
    ) -> (Vec<String>, u64) {
        let applied = self.applied_state();
        let Some(client) = applied.delivery().lite.clients.get(&(group, client)) else {
            return (Vec::new(), 0);
        };
        let name = |&queue| Some(applied.kernel().lite.topics.get(&(client.topic, queue))?.name.to_string());
        (client.reads.iter().take(max).filter_map(name).collect(), client.reads.len() as u64)
    }

    /// The numbers of lite topics and of subscriptions to them.
    pub fn lite_totals(&self) -> (u64, u64) {
        let applied = self.applied_state();
        (applied.kernel().lite.topics.len() as u64, applied.delivery().lite.readers.len() as u64)
    }

    /// The number of lite topics of a parent, and the names of the consumer groups that are bound to it.
    pub fn lite_parent_use(&self, topic: TopicId, name: &str) -> (u64, Vec<String>) {
        let applied = self.applied_state();
        let bound = applied.delivery().lite.attributes.iter().filter(|(_, of)| of.bind_topic == name);
        let names =
            bound.filter_map(|(group, _)| Some(applied.kernel().consumer_groups.get(group)?.name.clone()));
        (applied.kernel().lite.of_parent(topic).count() as u64, names.collect())
    }

    /// Lite topics of a parent in the order they were made, from a queue on, and how long idle ones are
    /// kept (0: for ever).
    pub fn lite_topics(&self, topic: TopicId, from: QueueId, max: usize) -> (Vec<LiteTopicView>, u64) {
        let applied = self.applied_state();
        let expire_after_ms =
            applied.kernel().lite.parents.get(&topic).map_or(0, |parent| parent.expire_after_ms);
        let of_parent = applied.kernel().lite.topics.range((topic, from.get())..=(topic, u32::MAX));
        let views = of_parent.take(max).map(|(&(_, queue), lite)| LiteTopicView {
            name: lite.name.to_string(),
            queue: QueueId(queue),
            range: lite.range.min..lite.range.max,
            used_at: lite.used_at,
            readers: applied
                .delivery()
                .lite
                .readers(topic, queue)
                .filter_map(|(group, client)| {
                    Some(LiteReader {
                        consumer_group: applied.kernel().consumer_groups.get(&group)?.name.clone(),
                        client_id: applied.delivery().lite.clients.get(&(group, client))?.client_id.clone(),
                    })
                })
                .collect(),
        });
        (views.collect(), expire_after_ms)
    }

    /// What was taken from these clients and they do not know of yet, as far as the state can tell.
    pub fn taken_from(&self, client_ids: &[String], max: usize) -> Vec<TakenLite> {
        let applied = self.applied_state();
        let mut taken = Vec::new();
        // Few clients have lost anything, however many there are.
        let losers = applied.delivery().lite.clients.iter().filter(|(_, client)| !client.lost.is_empty());
        for (&(consumer_group, _), client) in losers {
            if client_ids.binary_search(&client.client_id).is_err() {
                continue;
            }
            for &queue in &client.lost {
                let Some(lite) = applied.kernel().lite.topics.get(&(client.topic, queue)) else { continue };
                if taken.len() >= max {
                    return taken;
                }
                taken.push(TakenLite {
                    consumer_group,
                    client_id: client.client_id.clone(),
                    queue: QueueId(queue),
                    lite_topic: lite.name.to_string(),
                });
            }
        }
        taken
    }

    /// The clients that read lite topics, by consumer group.
    pub fn lite_clients(&self) -> Vec<(ConsumerGroupId, ClientHash)> {
        self.applied_state().delivery().lite.clients.keys().copied().collect()
    }

    /// Looks at lite topics from `from` on, at most `scan_max`, and answers those that have been idle too
    /// long, and where to go on; `None` at the end.
    pub fn idle_lite_topics(
        &self,
        from: (TopicId, u32),
        now: UnixMillis,
        scan_max: usize,
    ) -> (Vec<(TopicId, u32)>, Option<(TopicId, u32)>) {
        let applied = self.applied_state();
        let mut idle = Vec::new();
        let mut scanned = 0;
        for &(topic, queue) in applied.kernel().lite.topics.range(from..).map(|(key, _)| key) {
            if scanned == scan_max {
                return (idle, Some((topic, queue)));
            }
            scanned += 1;
            if applied.delivery().is_expired(
                applied.kernel(),
                topic,
                queue,
                now.max(applied.kernel().scalars.now),
            ) {
                idle.push((topic, queue));
            }
        }
        (idle, None)
    }
}
