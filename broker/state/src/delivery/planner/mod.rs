//! Planning a receive on the leader: which messages to lease, read from the applied state.
//!
//! A plan is a proposal, nothing more: apply checks it again and grants what still holds. Between
//! planning and apply the planned messages are reserved in memory, so that two receives at the same
//! time do not plan the same ones and the second comes back empty. A reservation lives as long as its
//! [`LeasePlan`]; losing one (a crash, a new leader) costs nothing.
//!
//! Order: messages whose lease ended first (oldest end first), then unseen ones, starting at
//! another queue each time so that no queue starves. In a topic with priorities the queue is the
//! priority: the highest goes first, its ended leases before its unseen messages, in as many receives of
//! a hundred as the consumer group's priority factor says.
//!
//! What the receive does not want is passed over by the same entry, unless another member of the group
//! may want it: then it is left where it is ([`left`]). Offsets without a message
//! ([`queue_reads`](crate::storage::reads)) are always skipped, and an ended lease of such an offset is finished.
//!
//! A few unwanted messages are not worth an entry. They are [remembered](memory), and a later plan skips them unread.

pub(crate) mod left;
pub(crate) mod memory;
pub(crate) mod order;
pub(crate) mod reservations;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::{QueueId, QueueOffset};

use self::left::{HOLES_OF_QUEUE_MAX, OthersWant};
use self::memory::FilterMemory;
use self::reservations::Reservation;
use super::HasDelivery;
use super::commands::lease::{LeaseMessages, LeasePart};
use super::subscription::Subscription;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::lite::is_lite;
use crate::kernel::state::State;
use crate::kernel::topics::QueueRange;
use crate::message::record::tag_code;
use crate::names::{ClientHash, ConsumerGroupId, TopicId};
use crate::storage::reads::QueueRead;

/// Index entries one plan looks at; a filter that matches little is served in steps of this.
pub const PLAN_SCAN_ENTRIES_MAX: u64 = 4_096;
/// The usual [`ReceiveRequest::skipped_min`].
pub const PLAN_SKIPPED_ENTRIES_MIN: u64 = 1_024;
/// The queues with evicted messages that one plan looks past.
const EVICTED_QUEUES_MAX: usize = 64;
/// Fewer unwanted messages are passed at this age, or at half their retention.
const UNWANTED_AGE_MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueChoice {
    All,
    One(QueueId),
}

/// Which tags a consumer wants. The index knows codes; the text is compared after reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TagFilter {
    All,
    /// The wanted tags by code; the texts that share a code are listed together.
    Tags(BTreeMap<u32, Vec<String>>),
}

#[derive(Debug, Clone)]
pub struct ReceiveRequest {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    pub queues: QueueChoice,
    pub messages_max: u32,
    /// The leader's clock.
    pub now: UnixMillis,
    pub filter: TagFilter,
    pub others: OthersWant,
    /// A plan without a message is worth an entry in the log once it moves the group on by this much.
    pub skipped_min: u64,
    /// Shared by the receives with this filter.
    pub memory: Arc<FilterMemory>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedMessage {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub entry: IndexEntry,
    /// What the attempt will be if the plan is granted as it is.
    pub attempt: u32,
}

impl TagFilter {
    pub fn tags<'a>(tags: impl IntoIterator<Item = &'a str>) -> Self {
        let mut by_code: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for tag in tags {
            by_code.entry(tag_code(tag)).or_default().push(tag.to_owned());
        }
        Self::Tags(by_code)
    }

    /// Whether a message with this tag code may match.
    pub fn may_match(&self, tag_code: u32) -> bool {
        match self {
            Self::All => true,
            Self::Tags(by_code) => by_code.contains_key(&tag_code),
        }
    }

    /// Whether the message of an index entry may match.
    pub fn may_match_entry(&self, entry: &IndexEntry) -> bool {
        entry.known_tag_code().is_none_or(|tag_code| self.may_match(tag_code))
    }

    /// Whether a message with this tag matches.
    pub fn matches(&self, tag: Option<&str>) -> bool {
        match (self, tag) {
            (Self::All, _) => true,
            (Self::Tags(_), None) => false,
            (Self::Tags(by_code), Some(tag)) => {
                by_code.get(&tag_code(tag)).is_some_and(|texts| texts.iter().any(|text| text == tag))
            }
        }
    }
}

#[derive(Debug)]
struct PlannedPart {
    queue: QueueId,
    from: u64,
    to: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Deliver,
    /// Consumed by the same entry.
    Reject,
    /// Stays as it is.
    Leave,
}

#[derive(Debug)]
struct Choice {
    /// Index into the parts of the plan for unseen messages; `None` for a redelivery.
    part: Option<usize>,
    decision: Decision,
}

/// Messages to be leased, reserved until this is dropped. Keep it until the proposal is answered.
pub struct LeasePlan {
    parts: Vec<PlannedPart>,
    messages: Vec<PlannedMessage>,
    choices: Vec<Choice>,
    /// Ended leases whose messages compaction has removed.
    removed: Vec<(QueueId, QueueOffset)>,
    has_gaps: bool,
    /// Unwanted by the index or by the memory.
    skipped: u64,
    /// The highest priority of which it leaves out a message that has to be downloaded.
    awaited_priority: Option<u32>,
    memory: Arc<FilterMemory>,
    reservation: Reservation,
}

impl LeasePlan {
    /// May be empty: then proposing the plan moves the group past messages it does not want.
    pub fn messages(&self) -> &[PlannedMessage] {
        &self.messages
    }

    /// Whether it has a message of a lower priority than one that has to be downloaded.
    pub fn overtakes_download(&self) -> bool {
        self.awaited_priority.is_some_and(|awaited| self.messages.iter().any(|of| of.queue.get() < awaited))
    }

    /// The message does not match after all (its tag has the code of a wanted one): it will be
    /// consumed by the same entry instead of being delivered.
    pub fn reject(&mut self, queue: QueueId, offset: QueueOffset) {
        for (message, choice) in self.messages.iter().zip(&mut self.choices) {
            if message.queue == queue && message.offset == offset {
                choice.decision = Decision::Reject;
            }
        }
    }

    /// As [`Self::reject`], for the message at this position of [`Self::messages`].
    pub fn reject_nth(&mut self, position: usize) {
        if let Some(choice) = self.choices.get_mut(position) {
            choice.decision = Decision::Reject;
        }
    }

    /// The message at this position does not match, and another member of the group wants it.
    pub fn leave_nth(&mut self, position: usize) {
        if let Some(choice) = self.choices.get_mut(position) {
            choice.decision = Decision::Leave;
        }
    }

    /// Whether it moves the group past offsets that have no message, which is always worth an entry.
    pub fn passes_gaps(&self) -> bool {
        self.has_gaps || !self.removed.is_empty()
    }

    /// Whether it should be proposed once its messages are judged; otherwise [postpone](Self::postpone) it.
    pub fn is_worth_proposing(&self, skipped_min: u64) -> bool {
        let rejected = || self.choices.iter().filter(|choice| choice.decision == Decision::Reject);
        // The planner returns a plan without messages only if it is due.
        self.messages.is_empty()
            || self.delivers() > 0
            || self.passes_gaps()
            || self.skipped + rejected().count() as u64 >= skipped_min
            // The memory has no ended leases.
            || rejected().any(|choice| choice.part.is_none())
    }

    /// Remembers what it skips, for a later plan. It must deliver nothing.
    pub fn postpone(self) {
        assert_eq!(self.delivers(), 0, "a wanted message must not be remembered as unwanted");
        let parts = self.command(ClientHash::NONE, 0, false, "").parts;
        let ranges = parts.iter().map(|part| (part.queue.get(), part.from.get(), part.to.get()));
        self.memory.set_unwanted(&Vec::from_iter(ranges.filter(|(_, from, to)| from < to)));
        self.settle();
    }

    /// How many messages are to be delivered.
    pub fn delivers(&self) -> usize {
        self.choices.iter().filter(|choice| choice.decision == Decision::Deliver).count()
    }

    /// Holes that the consumer group has in a queue now.
    pub fn holes_of(&self, queue: QueueId) -> usize {
        let Reservation { state, consumer_group, topic, .. } = &self.reservation;
        state.holes((*consumer_group, *topic, queue.get()))
    }

    /// Gives up all but the first `count` messages; other receives may plan them at once.
    pub fn keep_first(&mut self, count: usize) {
        if count >= self.messages.len() {
            return;
        }
        let dropped = self.messages.split_off(count);
        let choices = self.choices.split_off(count);
        let mut ended = 0;
        for (message, choice) in dropped.iter().zip(&choices) {
            match choice.part.and_then(|part| self.parts.get_mut(part)) {
                Some(part) => part.to = part.to.min(message.offset.get()),
                None => ended += 1,
            }
        }
        // Redeliveries are planned in the order they are reserved.
        let freed_ended =
            self.reservation.reserved.ended.split_off(self.reservation.reserved.ended.len() - ended);
        let remaining: Vec<_> =
            self.parts.iter().map(|part| (part.queue.get(), part.from, part.to)).collect();
        self.reservation.lane().lock().shrink(&freed_ended, &remaining);
        self.reservation.reserved.unseen = remaining.into_iter().filter(|(_, from, to)| from < to).collect();
        self.reservation.wake_waiters();
    }

    pub fn is_rejected(&self, queue: QueueId, offset: QueueOffset) -> bool {
        self.messages.iter().zip(&self.choices).any(|(message, choice)| {
            message.queue == queue && message.offset == offset && choice.decision == Decision::Reject
        })
    }

    /// The command to propose.
    pub fn command(
        &self,
        client: ClientHash,
        invisible_ms: u64,
        auto_renew: bool,
        attempt_id: &str,
    ) -> LeaseMessages {
        // Each examined range, in pieces where messages are left inside.
        let mut pieces: Vec<Vec<LeasePart>> =
            self.parts.iter().map(|part| vec![empty_part(part.queue, part.from, part.to)]).collect();
        let mut again: BTreeMap<QueueId, LeasePart> = BTreeMap::new();
        self.removed.iter().for_each(|&(queue, offset)| again_of(&mut again, queue).finish.push(offset));
        for (message, choice) in self.messages.iter().zip(&self.choices) {
            let offset = message.offset;
            let pieces = choice.part.and_then(|part| pieces.get_mut(part));
            match (pieces, choice.decision) {
                (Some(pieces), Decision::Deliver) => {
                    if let Some(piece) = pieces.last_mut() {
                        piece.take.push(offset);
                    }
                }
                // An unseen message inside the examined range and not taken counts as consumed.
                (Some(_), Decision::Reject) => {}
                (Some(pieces), Decision::Leave) => {
                    // Messages of a part come in the order of their offsets.
                    if let Some(piece) = pieces.last_mut() {
                        let end = piece.to;
                        piece.to = offset;
                        let rest = empty_part(message.queue, offset.get() + 1, end.get());
                        pieces.push(rest);
                    }
                }
                (None, Decision::Deliver) => again_of(&mut again, message.queue).redeliver.push(offset),
                (None, Decision::Reject) => again_of(&mut again, message.queue).finish.push(offset),
                (None, Decision::Leave) => {}
            }
        }
        let parts = pieces.into_iter().flatten().filter(|part| part.from < part.to);
        let parts = again.into_values().chain(parts).collect();
        LeaseMessages {
            consumer_group: self.reservation.consumer_group,
            topic: self.reservation.topic,
            client,
            invisible_ms,
            auto_renew,
            attempt_id: attempt_id.to_owned(),
            parts,
        }
    }

    /// The proposal was answered and everything planned was granted: nobody need look again.
    pub fn settle(mut self) {
        self.reservation.mark_granted();
    }
}

impl std::fmt::Debug for LeasePlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeasePlan").field("parts", &self.parts).field("messages", &self.messages).finish()
    }
}

fn again_of(again: &mut BTreeMap<QueueId, LeasePart>, queue: QueueId) -> &mut LeasePart {
    again.entry(queue).or_insert_with(|| empty_part(queue, 0, 0))
}

fn empty_part(queue: QueueId, from: u64, to: u64) -> LeasePart {
    LeasePart {
        queue,
        from: QueueOffset(from),
        to: QueueOffset(to),
        take: Vec::new(),
        redeliver: Vec::new(),
        finish: Vec::new(),
    }
}

/// What the state offers, taken under the lock in one go.
#[derive(Debug, Default)]
struct Candidates {
    /// Messages whose lease ended: queue, offset, attempt of the next delivery.
    ended: Vec<(u32, u64, u32)>,
    /// Unseen ranges, in the order in which they are to be examined.
    unseen: Vec<(u32, u64, u64)>,
    /// By queue: holes that may still be made for others.
    holes_left: BTreeMap<u32, usize>,
    /// Queues are priorities: the greatest first.
    by_priority: bool,
}

#[derive(Debug, Clone, Copy)]
enum Candidate {
    /// Queue, offset, attempt.
    Ended(u32, u64, u32),
    /// Queue, from, to.
    Unseen(u32, u64, u64),
}

impl Candidate {
    fn queue(self) -> u32 {
        match self {
            Self::Ended(queue, ..) | Self::Unseen(queue, ..) => queue,
        }
    }
}

impl Candidates {
    fn in_turn(self) -> Vec<Candidate> {
        let ended = self.ended.into_iter().map(|(queue, offset, n)| Candidate::Ended(queue, offset, n));
        let unseen = self.unseen.into_iter().map(|(queue, from, to)| Candidate::Unseen(queue, from, to));
        let mut in_turn: Vec<Candidate> = ended.chain(unseen).collect();
        if self.by_priority {
            // Stable: ended ones of a queue stay before its unseen ones.
            in_turn.sort_by_key(|candidate| std::cmp::Reverse(candidate.queue()));
        }
        in_turn
    }
}

impl<S: HasDelivery> State<S> {
    /// Plans a receive. `None`: there is nothing for this group now, or the topic or group is gone.
    pub fn plan_receive(self: &Arc<Self>, request: &ReceiveRequest) -> Option<LeasePlan> {
        let messages_max = request.messages_max as usize;
        let mut plan = LeasePlan {
            parts: Vec::new(),
            messages: Vec::new(),
            choices: Vec::new(),
            removed: Vec::new(),
            has_gaps: false,
            skipped: 0,
            awaited_priority: None,
            memory: Arc::clone(&request.memory),
            reservation: Reservation::new(self, request),
        };
        let mut scanned = 0;
        let mut is_left = false;
        let is_empty = {
            // One plan of a subscription at a time: what it finds free is still free when it reserves.
            let lane = plan.reservation.lane();
            let mut lane = lane.lock();
            let mut candidates = self.candidates(request, &lane)?;
            let mut holes_left = std::mem::take(&mut candidates.holes_left);
            let (mut waiting, mut awaited, by_priority) = (None, None, candidates.by_priority);
            for candidate in candidates.in_turn() {
                match candidate {
                    Candidate::Ended(queue, offset, attempt) => {
                        if plan.messages.len() >= messages_max {
                            break;
                        }
                        let (queue_id, at) = (QueueId(queue), QueueOffset(offset));
                        let Some(entry) =
                            self.locate_delivery(request.consumer_group, request.topic, queue_id, at)
                        else {
                            plan.removed.extend(
                                self.is_removed(request.topic, queue_id, at).then_some((queue_id, at)),
                            );
                            continue;
                        };
                        if !request.filter.may_match_entry(&entry) {
                            continue;
                        }
                        if !self.is_ready(entry.physical, entry.record_bytes) {
                            awaited = awaited.max(Some(queue));
                            continue;
                        }
                        plan.push(None, PlannedMessage { queue: queue_id, offset: at, entry, attempt });
                        plan.reservation.reserved.ended.push((queue, offset));
                    }
                    Candidate::Unseen(queue, from, to) => {
                        // Later messages of the queue do not overtake those that are being downloaded.
                        if waiting.is_some_and(|of| of == queue) {
                            continue;
                        }
                        let left = messages_max.saturating_sub(plan.messages.len());
                        let examine =
                            examined_at_most(&request.filter, left).min(PLAN_SCAN_ENTRIES_MAX - scanned);
                        if examine == 0 {
                            break;
                        }
                        let known = request.memory.unwanted_until(queue, from).min(to);
                        let (at, to) = (QueueOffset(known), QueueOffset(to));
                        let wanted = (|entry: &IndexEntry| request.filter.may_match_entry(entry), left);
                        let read =
                            self.read_ready((request.topic, QueueId(queue)), at..to, examine as u32, wanted);
                        let is_short = read.messages.len() < left && read.next < to;
                        if is_short && read.next.get() < self.evicted_end(request.topic, QueueId(queue)) {
                            (waiting, awaited) = (Some(queue), awaited.max(Some(queue)));
                        }
                        scanned += read.messages.len() as u64;
                        let mut unlimited = usize::MAX;
                        let holes_left = holes_left.get_mut(&queue).unwrap_or(&mut unlimited);
                        let examined = plan.add_unseen(request, (queue, from, known), read, holes_left);
                        plan.skipped += examined.unwanted;
                        is_left |= examined.is_left;
                    }
                }
            }
            plan.awaited_priority = awaited.filter(|_| by_priority);
            request.memory.count_examined(scanned as usize);
            let firsts = plan.parts.chunk_by(|a, b| a.queue == b.queue).filter_map(<[_]>::first);
            let is_empty = plan.messages.is_empty()
                && !plan.passes_gaps()
                && !self.is_skip_due(request, plan.skipped, firsts.map(|part| (part.queue, part.from)));
            if is_empty {
                request.memory.set_unwanted(&plan.reservation.reserved.unseen);
                lane.note_empty_plan();
            } else {
                plan.reservation.hold(&mut lane);
            }
            is_empty
        };
        if is_left {
            // Whoever was woken for it was not the one who wants it.
            plan.reservation.wake_waiters();
        }
        (!is_empty).then_some(plan)
    }

    /// Whether unwanted messages are worth an entry of their own. They must be skipped before they expire, or they would
    /// be reported as lost. `firsts` has the first of each queue.
    fn is_skip_due(
        &self,
        request: &ReceiveRequest,
        unwanted: u64,
        mut firsts: impl Iterator<Item = (QueueId, u64)>,
    ) -> bool {
        if unwanted == 0 {
            return false;
        }
        let retention_ms = self.topic_retention(request.topic, 0).retention_ms;
        let age_ms =
            if retention_ms == 0 { UNWANTED_AGE_MS_MAX } else { UNWANTED_AGE_MS_MAX.min(retention_ms / 2) };
        let is_old = |(queue, offset)| {
            self.stored_at(request.topic, queue, offset)
                .is_some_and(|at| request.now.saturating_ms_since(at) >= age_ms)
        };
        unwanted >= request.skipped_min || self.is_closed() || firsts.any(is_old)
    }

    fn candidates(&self, request: &ReceiveRequest, lane: &reservations::Lane) -> Option<Candidates> {
        let applied = self.applied_state();
        let topic = applied.kernel().topics.get(&request.topic)?;
        let attempts_max =
            applied.kernel().consumer_groups.get(&request.consumer_group)?.settings.attempts_max;
        if applied.delivery().by_offsets.contains_key(&request.consumer_group) {
            return None;
        }
        let now = applied.kernel().scalars.now.max(request.now);
        let fresh = Subscription::default();
        let subscription =
            applied.delivery().subscriptions.get(&(request.consumer_group, request.topic)).unwrap_or(&fresh);
        let mut candidates = Candidates::default();
        let queues = applied.kernel().leasable_queues(request.topic);
        let is_chosen = |queue: u32| match request.queues {
            _ if queue >= queues && !is_lite(queue) => false,
            QueueChoice::All => true,
            QueueChoice::One(chosen) => chosen.get() == queue,
        };
        let ended = subscription.ends.iter().take_while(|(until, _, _)| *until <= now);
        let others = &request.others;
        for (_, queue, offset) in ended.take(PLAN_SCAN_ENTRIES_MAX as usize) {
            if !is_chosen(queue) || lane.has_ended(queue, offset) {
                continue;
            }
            if !others.is_nothing() && others.left.contains(queue, offset) {
                continue;
            }
            let lease = subscription.queues.get(&queue).and_then(|progress| progress.leases.get(&offset));
            // One that was delivered often enough waits for its way to the dead letters.
            if let Some(lease) = lease.filter(|lease| !lease.is_last(attempts_max)) {
                candidates.ended.push((queue, offset, lease.next_attempt()));
            }
        }
        let has_priorities = topic.settings.message_type == MessageType::Priority;
        if has_priorities && request.queues == QueueChoice::All {
            let factor = applied.delivery().lite.attributes(request.consumer_group).priority_factor;
            candidates.by_priority = S::reservations(&self.local).next_honours_priority(factor);
        }
        let (first, count) = match request.queues {
            QueueChoice::All => (S::reservations(&self.local).next_first_queue(queues), queues),
            QueueChoice::One(queue) => (queue.get(), 1),
        };
        let (mut found, mut evicted_queues) = (0, 0);
        let mut holes_left = BTreeMap::new();
        let enough = examined_at_most(&request.filter, request.messages_max as usize);
        let by_priority = candidates.by_priority;
        for step in 0..count {
            let queue = if by_priority {
                queues - 1 - step
            } else {
                ((u64::from(first) + u64::from(step)) % u64::from(queues.max(1))) as u32
            };
            if found >= enough || !is_chosen(queue) {
                break;
            }
            let (evicted_end, found_before) =
                (applied.storage().evicted().end((request.topic, queue)), found);
            let first_new = candidates.unseen.len();
            let Some(&range) = topic.queues.get(queue as usize) else { break };
            let range =
                QueueRange { max: applied.batches().stable_end(request.topic, queue, range), ..range };
            if range.max == range.min {
                continue;
            }
            let mut add = |from: u64, to: u64| {
                let mut take = |from: u64, to: u64| {
                    found += to - from;
                    candidates.unseen.push((queue, from, to));
                };
                lane.free(queue, from.max(range.min), to.min(range.max), |from, to| {
                    if others.is_nothing() {
                        take(from, to);
                    } else {
                        others.left.unknown(queue, from, to, &mut take);
                    }
                });
            };
            let progress = subscription.queues.get(&queue);
            if !others.is_nothing() {
                let holes = progress.map_or(0, |progress| progress.holes.len());
                holes_left.insert(queue, HOLES_OF_QUEUE_MAX.saturating_sub(holes));
            }
            match progress {
                Some(progress) => progress.unseen(range.max).for_each(|(from, to)| add(from, to)),
                None => add(range.min, range.max),
            }
            // Evicted messages may be unavailable, and must not keep the other queues out of the plan.
            if candidates.unseen.get(first_new).is_some_and(|&(_, from, _)| from < evicted_end) {
                evicted_queues += 1;
                found = if evicted_queues < EVICTED_QUEUES_MAX { found_before } else { found };
            }
        }
        candidates.holes_left = holes_left;
        Some(candidates)
    }
}

/// How far a plan looked in one range, and what it found beside what it takes.
struct Examined {
    end: u64,
    unwanted: u64,
    /// Something was left for others that was not known to be for them.
    is_left: bool,
}

impl LeasePlan {
    /// Plans the unseen messages from `from` on, in parts around what is left for others. Those below `known` are
    /// unwanted, and the others were read.
    fn add_unseen(
        &mut self,
        request: &ReceiveRequest,
        (queue, from, known): (u32, u64, u64),
        read: QueueRead,
        holes_left: &mut usize,
    ) -> Examined {
        let messages_max = request.messages_max as usize;
        let mut examined = Examined { end: from, unwanted: 0, is_left: false };
        let mut part_from = from;
        let others = &request.others;
        let mut after_left = !others.is_nothing() && from > 0 && others.left.contains(queue, from - 1);
        // Passing an offset makes a hole of what was left before it.
        let mut may_pass = |after_left: &mut bool| {
            !std::mem::take(after_left) || holes_left.checked_sub(1).map(|left| *holes_left = left).is_some()
        };
        if known > from {
            if !may_pass(&mut after_left) {
                return examined;
            }
            (examined.end, examined.unwanted) = (known, known - from);
        }
        let entries = read.messages.into_iter().map(|(offset, entry)| (offset.get(), Some(entry)));
        for (offset, entry) in entries.chain([(read.next.get(), None)]) {
            if offset > examined.end {
                if !may_pass(&mut after_left) {
                    break;
                }
                (examined.end, self.has_gaps) = (offset, true);
            }
            let Some(entry) = entry.filter(|_| self.messages.len() < messages_max) else { break };
            let is_wanted = request.filter.may_match_entry(&entry);
            if !is_wanted && others.may_match(entry.tag_code) {
                self.close_part(queue, part_from, offset);
                examined.is_left |= others.left.add(queue, offset);
                examined.end += 1;
                part_from = examined.end;
                after_left = true;
                continue;
            }
            if !may_pass(&mut after_left) {
                break;
            }
            examined.end += 1;
            if is_wanted {
                let (queue, offset) = (QueueId(queue), QueueOffset(offset));
                self.push(Some(self.parts.len()), PlannedMessage { queue, offset, entry, attempt: 1 });
            } else {
                examined.unwanted += 1;
            }
        }
        self.close_part(queue, part_from, examined.end);
        examined
    }

    fn close_part(&mut self, queue: u32, from: u64, to: u64) {
        if from < to {
            self.parts.push(PlannedPart { queue: QueueId(queue), from, to });
            self.reservation.reserved.unseen.push((queue, from, to));
        }
    }

    fn push(&mut self, part: Option<usize>, message: PlannedMessage) {
        self.messages.push(message);
        self.choices.push(Choice { part, decision: Decision::Deliver });
    }
}

/// Without a filter every entry looked at is taken.
fn examined_at_most(filter: &TagFilter, messages: usize) -> u64 {
    match filter {
        TagFilter::All => messages as u64,
        TagFilter::Tags(_) if messages == 0 => 0,
        TagFilter::Tags(_) => PLAN_SCAN_ENTRIES_MAX,
    }
}
