//! Planning a receive of a consumer group that consumes in order.
//!
//! Messages are looked at in the order of their offsets. One is planned unless its order key is
//! blocked: a lease of the key is in force, or another plan that is not answered yet holds the key.
//! What is blocked is left where it is, unseen, and the search goes on behind it, so a message group
//! that is stuck holds up nobody else; it does so for [`ORDER_SCAN_ENTRIES_MAX`] messages of a queue,
//! which bounds the holes in the group's progress. The [`Window`] of the queue remembers them, so a plan
//! visits only the keys that are ready and the messages that are new.
//!
//! A message that another member of the group wants by another filter blocks its key as well: what comes
//! behind it in its message group has to wait for it.
//!
//! Of a topic that grew, a queue is looked at up to the end of the first generation that the group has
//! not drained, or further where only some message groups are held.
//!
//! The index does not know message groups; whoever asks for a plan says what the key of an entry is.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ledgermq_common::{QueueId, QueueOffset};

use super::memory::FilterMemory;
use super::reservations::{Lane, Reservation};
use super::window::{QueueState, Window};
use super::{QueueChoice, ReceiveRequest, empty_part};
use crate::defects::{self, Defect};
use crate::delivery::HasDelivery;
use crate::delivery::commands::lease::{LeaseMessages, LeasePart};
use crate::delivery::commands::order::{LeaseInOrder, OrderedMessage, OrderedPart};
use crate::delivery::progress::Progress;
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::state::State;
use crate::names::{ClientHash, OrderKey};

/// Unseen messages of one queue that plans look at.
pub const ORDER_SCAN_ENTRIES_MAX: u64 = 2_048;
/// Index entries that are read at a time.
const READ_ENTRIES: usize = 64;

/// The order key of the message at a place; `None` if it cannot be read now.
pub type OrderOf<'a> = &'a mut dyn FnMut(QueueId, QueueOffset, IndexEntry) -> Option<OrderKey>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedInOrder {
    pub queue: QueueId,
    pub offset: QueueOffset,
    pub entry: IndexEntry,
    pub order: OrderKey,
    /// Its lease ended; otherwise it was never delivered.
    pub again: bool,
}

/// Messages to be leased in order; their keys are reserved until this is dropped.
pub struct OrderedPlan {
    messages: Vec<PlannedInOrder>,
    pass_over: Vec<(QueueId, QueueOffset)>,
    /// Offsets without a message, and their ended leases.
    gaps: Vec<LeasePart>,
    memory: Arc<FilterMemory>,
    reservation: Reservation,
}

impl OrderedPlan {
    /// May be empty: then proposing the plan moves the group past messages it does not want.
    pub fn messages(&self) -> &[PlannedInOrder] {
        &self.messages
    }

    /// These do not match after all: they will be consumed by the same entry.
    pub fn reject(&mut self, places: &[(QueueId, QueueOffset)]) {
        for (queue, offset) in places {
            if let Some(window) = self.memory.windows.lock().get_mut(&queue.get()) {
                window.reject(offset.get());
            }
        }
        let rejected: BTreeSet<_> = places.iter().copied().collect();
        let planned = std::mem::take(&mut self.messages);
        let (pass_over, messages): (Vec<_>, Vec<_>) =
            planned.into_iter().partition(|message| rejected.contains(&(message.queue, message.offset)));
        self.messages = messages;
        self.pass_over.extend(pass_over.iter().map(|message| (message.queue, message.offset)));
    }

    /// These are for other members of the group: they stay as they are.
    pub fn leave(&mut self, places: &[(QueueId, QueueOffset)]) {
        let left: BTreeSet<_> = places.iter().copied().collect();
        self.messages.retain(|message| !left.contains(&(message.queue, message.offset)));
    }

    /// The command that moves the group past offsets without a message. It must be applied before [`Self::command`].
    pub fn take_gaps(&mut self, client: ClientHash) -> Option<LeaseMessages> {
        let Reservation { consumer_group, topic, .. } = self.reservation;
        let parts = Some(std::mem::take(&mut self.gaps)).filter(|parts| !parts.is_empty())?;
        let (invisible_ms, auto_renew, attempt_id) = (0, false, String::new());
        let skip =
            LeaseMessages { consumer_group, topic, client, invisible_ms, auto_renew, attempt_id, parts };
        Some(skip)
    }

    /// Whether proposing it would change anything.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.pass_over.is_empty()
    }

    /// How many unwanted messages it skips.
    pub fn skipped(&self) -> u64 {
        self.pass_over.len() as u64
    }

    fn skip_unwanted(&mut self, queue: QueueId, window: &Window) {
        self.pass_over.extend(window.unwanted().iter().map(|&offset| (queue, QueueOffset(offset))));
    }

    /// Leaves out the last messages; they are planned again by the next receive.
    pub fn truncate(&mut self, messages_max: usize) {
        self.messages.truncate(messages_max);
    }

    /// The command to propose.
    pub fn command(
        &self,
        client: ClientHash,
        invisible_ms: u64,
        auto_renew: bool,
        attempt_id: &str,
    ) -> LeaseInOrder {
        let mut parts: Vec<OrderedPart> = Vec::new();
        let mut part_of = |queue: QueueId| match parts.iter().position(|part| part.queue == queue) {
            Some(at) => at,
            None => {
                parts.push(OrderedPart { queue, messages: Vec::new(), pass_over: Vec::new() });
                parts.len() - 1
            }
        };
        let at: Vec<usize> = self.messages.iter().map(|message| part_of(message.queue)).collect();
        let passed_at: Vec<usize> = self.pass_over.iter().map(|(queue, _)| part_of(*queue)).collect();
        for (message, at) in self.messages.iter().zip(at) {
            let PlannedInOrder { offset, order, again, .. } = *message;
            if let Some(part) = parts.get_mut(at) {
                part.messages.push(OrderedMessage { offset, order, again });
            }
        }
        for ((_, offset), at) in self.pass_over.iter().zip(passed_at) {
            if let Some(part) = parts.get_mut(at) {
                part.pass_over.push(*offset);
            }
        }
        LeaseInOrder {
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

impl std::fmt::Debug for OrderedPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OrderedPlan")
            .field("messages", &self.messages)
            .field("pass_over", &self.pass_over)
            .finish_non_exhaustive()
    }
}

impl<S: HasDelivery> State<S> {
    /// Plans a receive. `None`: there is nothing for this group now, or the topic or group is gone.
    pub fn plan_ordered_receive(
        self: &Arc<Self>,
        request: &ReceiveRequest,
        order_of: OrderOf<'_>,
    ) -> Option<OrderedPlan> {
        let mut plan = OrderedPlan {
            messages: Vec::new(),
            pass_over: Vec::new(),
            gaps: Vec::new(),
            memory: Arc::clone(&request.memory),
            reservation: Reservation::new(self, request),
        };
        let mut is_left = false;
        let is_idle = {
            // One plan of a subscription at a time: a key that is free now is free when it is reserved.
            let lane = plan.reservation.lane();
            let mut lane = lane.lock();
            let mut windows = request.memory.windows.lock();
            let mut with_unwanted = Vec::new();
            for queue in self.queues_in_turn(request)? {
                if plan.messages.len() >= request.messages_max as usize {
                    break;
                }
                let Some((window, unexamined)) = self.update_window(request, queue, &mut windows) else {
                    continue;
                };
                if !window.is_blocked() {
                    let queue = QueueId(queue);
                    let mut search = Search::new(self, request, queue, window, unexamined, &mut plan);
                    search.run(&lane, order_of);
                    is_left |= search.is_left;
                    plan.gaps.extend(window.gaps.iter().map(|gap| empty_part(queue, gap.start, gap.end)));
                }
                let is_kept = window.is_kept(&S::reservations(&self.local).window_slots);
                let first_unwanted = window.unwanted().first().filter(|_| !window.is_blocked());
                with_unwanted
                    .extend(first_unwanted.map(|&first| (QueueId(queue), first, window.unwanted().len())));
                if !is_kept {
                    if first_unwanted.is_some() {
                        plan.skip_unwanted(QueueId(queue), window);
                    }
                    windows.remove(&queue);
                }
            }
            let is_idle = plan.messages.is_empty()
                && plan.gaps.is_empty()
                && !self.is_worth_skipping(request, &with_unwanted);
            if is_idle {
                lane.note_empty_plan();
            } else {
                for (queue, ..) in with_unwanted {
                    if let Some(window) = windows.get(&queue.get()) {
                        plan.skip_unwanted(queue, window);
                    }
                }
                let keys: BTreeSet<(u32, OrderKey)> =
                    plan.messages.iter().map(|message| (message.queue.get(), message.order)).collect();
                plan.reservation.reserved.orders = keys.into_iter().collect();
                plan.reservation.hold(&mut lane);
            }
            is_idle
        };
        if is_left {
            // Whoever was woken for it was not the one who wants it.
            plan.reservation.wake_waiters();
        }
        (!is_idle).then_some(plan)
    }

    /// A few unwanted messages normally wait for the entry of a later one. An ended generation gets no later message,
    /// and the next generation waits for it. `unwanted` has the first offset and the count for each queue.
    fn is_worth_skipping(&self, request: &ReceiveRequest, unwanted: &[(QueueId, u64, usize)]) -> bool {
        let is_draining = || {
            let applied = self.applied_state();
            applied
                .delivery()
                .first_undrained(applied.routing(), request.consumer_group, request.topic)
                .is_some()
        };
        let count = unwanted.iter().map(|&(_, _, count)| count as u64).sum();
        self.is_skip_due(request, count, unwanted.iter().map(|&(queue, first, _)| (queue, first)))
            || (count > 0 && is_draining())
    }

    fn queues_in_turn(&self, request: &ReceiveRequest) -> Option<Vec<u32>> {
        let applied = self.applied_state();
        applied.kernel().consumer_groups.get(&request.consumer_group)?;
        if applied.delivery().by_offsets.contains_key(&request.consumer_group) {
            return None;
        }
        let queues = Some(applied.kernel().leasable_queues(request.topic)).filter(|queues| *queues > 0)?;
        if let QueueChoice::One(queue) = request.queues {
            return Some(vec![queue.get()]);
        }
        let first = S::reservations(&self.local).next_first_queue(queues);
        Some((first..queues).chain(0..first).collect())
    }

    /// The window of a queue, and the unseen ranges behind it. `None` if the queue has nothing for the group.
    fn update_window<'w>(
        &self,
        request: &ReceiveRequest,
        queue: u32,
        windows: &'w mut BTreeMap<u32, Window>,
    ) -> Option<(&'w mut Window, VecDeque<(u64, u64)>)> {
        let applied = self.applied_state();
        let attempts_max =
            applied.kernel().consumer_groups.get(&request.consumer_group)?.settings.attempts_max;
        let range = *applied.kernel().topics.get(&request.topic)?.queues.get(queue as usize)?;
        let served =
            applied.delivery().served(applied.routing(), request.consumer_group, request.topic, queue);
        let range = served.bound(range);
        let stable_end = applied.batches().stable_end(request.topic, queue, range);
        let progress = applied.delivery().progress_of((request.consumer_group, request.topic, queue));
        let fresh = Progress::starting_at(range.min);
        let unseen_from =
            |from: u64| progress.unwrap_or(&fresh).unseen_within(from.max(range.min), stable_end);
        let window = match windows.entry(queue) {
            Entry::Occupied(window) => window.into_mut(),
            Entry::Vacant(_)
                if progress.is_none_or(|of| of.leases.is_empty()) && unseen_from(0).next().is_none() =>
            {
                return None;
            }
            Entry::Vacant(place) => place.insert(Window::default()),
        };
        let now = applied.kernel().scalars.now.max(request.now);
        request.memory.count_examined(window.update(QueueState {
            progress,
            range,
            served,
            attempts_max,
            now,
        }));
        let unexamined = unseen_from(window.next).take(room_of(window)).collect();
        Some((window, unexamined))
    }
}

fn room_of(window: &Window) -> usize {
    (ORDER_SCAN_ENTRIES_MAX as usize).saturating_sub(window.unseen())
}

/// Takes what is free of one queue, in the order of offsets.
struct Search<'a, S: HasDelivery> {
    state: &'a State<S>,
    request: &'a ReceiveRequest,
    queue: QueueId,
    window: &'a mut Window,
    plan: &'a mut OrderedPlan,
    /// Unseen ranges that are not read yet.
    unread: VecDeque<(u64, u64)>,
    /// Unseen messages that are read and not examined yet, each with the start of the gap before it. The last item of a
    /// read has no message.
    read: VecDeque<(u64, u64, Option<IndexEntry>)>,
    /// The keys that the plan has, and of which it may take more.
    open: BTreeSet<OrderKey>,
    /// Their next messages.
    following: BTreeSet<u64>,
    /// Something was left for others that was not known to be for them.
    is_left: bool,
}

impl<'a, S: HasDelivery> Search<'a, S> {
    fn new(
        state: &'a State<S>,
        request: &'a ReceiveRequest,
        queue: QueueId,
        window: &'a mut Window,
        unread: VecDeque<(u64, u64)>,
        plan: &'a mut OrderedPlan,
    ) -> Self {
        let (read, open, following) = Default::default();
        Self { state, request, queue, window, plan, unread, read, open, following, is_left: false }
    }

    /// Ends early at a message that cannot be read: any message behind it might belong to its message group.
    fn run(&mut self, lane: &Lane, order_of: OrderOf<'_>) -> Option<()> {
        let mut from = 0;
        while self.plan.messages.len() < self.request.messages_max as usize {
            let known = self.window.ready_from(from).into_iter().chain(self.following.first().copied()).min();
            let keyless = self.window.keyless_from(from);
            let first = known.into_iter().chain(keyless).min();
            if self.has_unseen_below(first.unwrap_or(u64::MAX)) {
                self.examine_unseen(order_of)?;
                continue;
            }
            let offset = first?;
            if first == known {
                self.take(offset, lane)?;
            } else if let Some(entry) = self.locate(offset, true)? {
                self.examine(offset, entry, true, order_of)?;
                continue;
            }
            from = offset + 1;
        }
        Some(())
    }

    fn has_unseen_below(&mut self, offset: u64) -> bool {
        let room = room_of(self.window);
        if self.read.is_empty()
            && room > 0
            && let Some(&(from, to)) = self.unread.front().filter(|(from, _)| *from < offset)
        {
            let (topic, max) = (self.request.topic, room.min(READ_ENTRIES) as u32);
            let read = self.state.read_queue(topic, self.queue, QueueOffset(from), QueueOffset(to), max);
            self.unread.pop_front();
            match read.next.get() {
                // The queue has changed, and later ranges must not overtake this one.
                next if next <= from => self.unread.clear(),
                next if next < to => self.unread.push_front((next, to)),
                _ => {}
            }
            let entries = read.messages.into_iter().map(|(offset, entry)| (offset.get(), Some(entry)));
            let mut gap = from;
            let entries = entries.chain([(read.next.get(), None)]);
            self.read.extend(
                entries.map(|(offset, entry)| (std::mem::replace(&mut gap, offset + 1), offset, entry)),
            );
        }
        self.read.front().is_some_and(|&(gap, ..)| gap <= offset)
    }

    fn examine_unseen(&mut self, order_of: OrderOf<'_>) -> Option<()> {
        let (gap, offset, entry) = self.read.pop_front()?;
        self.window.gaps.extend((gap < offset).then_some(gap..offset));
        self.window.next = offset;
        match entry {
            Some(entry) => {
                self.examine(offset, entry, false, order_of)?;
                self.window.next = offset + 1;
            }
            // A long range without messages takes several plans.
            None if gap < offset && self.unread.front().is_some_and(|(from, _)| *from == offset) => {
                return None;
            }
            None => {}
        }
        Some(())
    }

    /// Enters a message into the window.
    fn examine(&mut self, offset: u64, entry: IndexEntry, again: bool, order_of: OrderOf<'_>) -> Option<()> {
        self.request.memory.count_examined(1);
        let order = match self.is_unwanted(offset, &entry) {
            true => None,
            false if !self.state.is_ready(entry.physical, entry.record_bytes) => return None,
            false => Some(order_of(self.queue, QueueOffset(offset), entry)?),
        };
        self.window.add(offset, order, again);
        if order.is_some_and(|order| self.open.contains(&order)) {
            self.following.insert(offset);
        }
        Some(())
    }

    /// Plans the first message of a key that is ready, or the next one of a key that the plan has.
    fn take(&mut self, offset: u64, lane: &Lane) -> Option<()> {
        let (order, again) = self.window.waiting_at(offset)?;
        let is_blocked = match self.following.remove(&offset) {
            true => !self.open.remove(&order),
            false => lane.has_order(self.queue.get(), order) && !defects::is_active(Defect::TwoHolders),
        };
        if is_blocked {
            return Some(());
        }
        self.request.memory.count_examined(1);
        match self.locate(offset, again)? {
            None => {}
            Some(entry) if self.is_unwanted(offset, &entry) => self.window.reject(offset),
            Some(entry) if self.is_for_others(offset, &entry) => {
                self.is_left |= self.request.others.left.add(self.queue.get(), offset);
                self.window.park(offset);
                return Some(());
            }
            Some(_) if self.window.served.holds(offset, order) => {
                self.window.park(offset);
                return Some(());
            }
            Some(entry) => {
                let (queue, offset) = (self.queue, QueueOffset(offset));
                self.plan.messages.push(PlannedInOrder { queue, offset, entry, order, again });
            }
        }
        self.open.insert(order);
        self.following.extend(self.window.waiting_from(order, offset + 1));
        Some(())
    }

    /// `Some(None)` if the message was removed; the plan then skips its offset.
    fn locate(&mut self, offset: u64, again: bool) -> Option<Option<IndexEntry>> {
        let (topic, queue, at) = (self.request.topic, self.queue, QueueOffset(offset));
        let entry = match again {
            true => self.state.locate_delivery(self.request.consumer_group, topic, queue, at),
            false => self.state.locate(topic, queue, at),
        };
        if entry.is_some_and(|entry| !self.state.is_ready(entry.physical, entry.record_bytes)) {
            return None;
        }
        if entry.is_none() {
            let finish = || LeasePart { finish: vec![at], ..empty_part(queue, 0, 0) };
            let gap = if again { finish() } else { empty_part(queue, offset, offset + 1) };
            self.plan.gaps.push(self.state.is_removed(topic, queue, at).then_some(gap)?);
        }
        Some(entry)
    }

    fn is_for_others(&self, offset: u64, entry: &IndexEntry) -> bool {
        let others = &self.request.others;
        !others.is_nothing()
            && (others.left.contains(self.queue.get(), offset)
                || (!self.request.filter.may_match_entry(entry) && others.may_match(entry.tag_code)))
    }

    fn is_unwanted(&self, offset: u64, entry: &IndexEntry) -> bool {
        !self.request.filter.may_match_entry(entry) && !self.is_for_others(offset, entry)
    }
}
