//! The leader's view of one queue for ordered plans: its leases, the unseen messages that plans have examined, and the
//! list of order keys that are ready.
//!
//! A message enters the window once, and [`Window::update`] visits only what has [changed](crate::delivery::watchers)
//! or expired since. The cost of a plan therefore depends neither on the blocked messages nor on the leases.
//!
//! Invariants after an update:
//!
//! 1. Every unseen offset below `next` is in a slot or a gap. Apply does not know the keys of unseen messages, so their
//!    order rests on this.
//! 2. `ready` has the first waiting message of each key that no lease holds, unless a plan has [parked](Window::park) it.
//!
//! | Event | Result |
//! |---|---|
//! | a reset, a snapshot, a change of the consumption mode, too many changes | the window is not a watcher any more, and is rebuilt |
//! | the retry policy or the drained generations change; the clock steps back before the end of an ended lease | it is rebuilt |
//! | apply changes a lease after the update | apply validates the plan, and the next update sees the change |
//! | the windows of the broker group have more than [`SLOTS_MAX`] slots | it is dropped after the plan |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ledgermq_common::clock::UnixMillis;

use crate::defects::{self, Defect};
use crate::delivery::drains::Served;
use crate::delivery::progress::{Lease, Progress};
use crate::delivery::watchers::Changes;
use crate::kernel::topics::QueueRange;
use crate::names::OrderKey;

/// About 50 MiB.
const SLOTS_MAX: usize = 524_288;
/// The key of a lease that was not granted in order.
const NO_KEY: OrderKey = OrderKey(0);

#[derive(Debug, Clone, Copy)]
enum Slot {
    /// `again`: its lease has ended. Otherwise it is unseen.
    Waiting { order: OrderKey, again: bool },
    /// No member wants it, and the next entry skips it.
    Unwanted { again: bool },
    /// An ended lease whose key is not known yet.
    Keyless,
    /// A lease in force, or without `until` one that waits to become a dead letter.
    Held { order: OrderKey, until: Option<UnixMillis> },
}

impl Slot {
    fn is_unseen(self) -> bool {
        matches!(self, Self::Waiting { again: false, .. } | Self::Unwanted { again: false })
    }
}

/// A queue as the state has it.
pub(super) struct QueueState<'a> {
    pub progress: Option<&'a Progress>,
    /// What the group may receive.
    pub range: QueueRange,
    pub served: Served,
    pub attempts_max: u32,
    pub now: UnixMillis,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    /// `None` while the group has no progress in the queue.
    changes: Option<Arc<Changes>>,
    pub served: Served,
    attempts_max: u32,
    min: u64,
    /// The latest end among the leases that it has found ended.
    ended_by: UnixMillis,
    /// Unseen messages from here on are not examined yet.
    pub next: u64,
    slots: BTreeMap<u64, Slot>,
    /// Examined ranges without a message.
    pub gaps: Vec<Range<u64>>,
    // The rest is derived from the slots.
    unseen: usize,
    waiting: BTreeSet<(OrderKey, u64)>,
    held: BTreeSet<(OrderKey, u64)>,
    ready: BTreeSet<u64>,
    ends: BTreeSet<(UnixMillis, u64)>,
    keyless: BTreeSet<u64>,
    unwanted: BTreeSet<u64>,
    share: Option<Share>,
}

impl Window {
    /// Must be called under the state's lock. Returns how many leases it has visited.
    pub(super) fn update(&mut self, state: QueueState<'_>) -> usize {
        let is_watching = match (state.progress, &self.changes) {
            (Some(progress), Some(changes)) => progress.watchers().has(changes),
            (progress, changes) => progress.is_none() && changes.is_none(),
        };
        let is_valid = is_watching
            && self.served == state.served
            && self.attempts_max == state.attempts_max
            && self.min <= state.range.min
            && self.ended_by <= state.now;
        let mut visited = 0;
        if !is_valid {
            let changes = state.progress.map(|progress| progress.watchers().add());
            let (served, attempts_max) = (state.served.clone(), state.attempts_max);
            *self = Self { changes, served, attempts_max, min: state.range.min, ..Self::default() };
            visited += self.reload(0..u64::MAX, &state);
        }
        if std::mem::replace(&mut self.min, state.range.min) < state.range.min {
            self.gaps.iter_mut().for_each(|gap| gap.start = gap.start.max(state.range.min).min(gap.end));
            self.gaps.retain(|gap| !gap.is_empty());
            visited += self.reload(0..state.range.min, &state);
        }
        for changed in self.changes.as_ref().map(|changes| changes.take()).unwrap_or_default() {
            visited += self.reload(changed, &state);
        }
        while let Some(&(_, offset)) = self.ends.first().filter(|(until, _)| *until <= state.now) {
            visited += self.reload(offset..offset + 1, &state);
        }
        visited
    }

    /// Replaces the slots of these offsets by their leases.
    fn reload(&mut self, offsets: Range<u64>, state: &QueueState<'_>) -> usize {
        self.gaps.retain(|gap| gap.start < offsets.start || gap.end > offsets.end);
        while let Some((&offset, _)) = self.slots.range(offsets.clone()).next() {
            self.set(offset, None);
        }
        // A later one was leased before the group consumed in order, and waits until its generation is served.
        let served = offsets.start.min(state.range.max)..offsets.end.min(state.range.max);
        let mut visited = 0;
        for (&offset, lease) in state.progress.into_iter().flat_map(|of| of.leases.range(served.clone())) {
            self.set(offset, slot_of(lease, state));
            if lease.until <= state.now {
                self.ended_by = self.ended_by.max(lease.until);
            }
            visited += 1;
        }
        visited
    }

    /// Enters a message that a plan has examined. Without a key, no member wants it.
    pub(super) fn add(&mut self, offset: u64, order: Option<OrderKey>, again: bool) {
        self.set(
            offset,
            Some(order.map_or(Slot::Unwanted { again }, |order| Slot::Waiting { order, again })),
        );
    }

    /// No member wants this message after all.
    pub(super) fn reject(&mut self, offset: u64) {
        if let Some((_, again)) = self.waiting_at(offset) {
            self.add(offset, None, again);
        }
    }

    /// This filter cannot take the first message of a key. The key is ready again when one of its slots changes.
    pub(super) fn park(&mut self, offset: u64) {
        self.ready.remove(&offset);
    }

    fn set(&mut self, offset: u64, slot: Option<Slot>) {
        if let Some(before) = self.slots.remove(&offset) {
            self.index(offset, before, false);
        }
        if let Some(slot) = slot {
            self.slots.insert(offset, slot);
            self.index(offset, slot, true);
        }
    }

    fn index(&mut self, offset: u64, slot: Slot, is_in: bool) {
        if slot.is_unseen() {
            self.unseen = if is_in { self.unseen + 1 } else { self.unseen - 1 };
        }
        let order = match slot {
            Slot::Unwanted { .. } => return put(&mut self.unwanted, offset, is_in),
            Slot::Keyless => return put(&mut self.keyless, offset, is_in),
            Slot::Waiting { order, .. } | Slot::Held { order, .. } => order,
        };
        if let Some(first) = self.waiting_from(order, 0) {
            self.ready.remove(&first);
        }
        if let Slot::Held { until, .. } = slot {
            put(&mut self.held, (order, offset), is_in);
            if let Some(until) = until {
                put(&mut self.ends, (until, offset), is_in);
            }
        } else {
            put(&mut self.waiting, (order, offset), is_in);
        }
        if !self.is_held(order) || defects::is_active(Defect::TwoHolders) {
            self.ready.extend(self.waiting_from(order, 0));
        }
    }

    fn is_held(&self, order: OrderKey) -> bool {
        self.held.range((order, 0)..=(order, u64::MAX)).next().is_some()
    }

    /// A lease from before the group consumed in order may block any key.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_held(NO_KEY)
    }

    pub(super) fn ready_from(&self, offset: u64) -> Option<u64> {
        self.ready.range(offset..).next().copied()
    }

    pub(super) fn keyless_from(&self, offset: u64) -> Option<u64> {
        self.keyless.range(offset..).next().copied()
    }

    pub(super) fn waiting_from(&self, order: OrderKey, offset: u64) -> Option<u64> {
        self.waiting.range((order, offset)..=(order, u64::MAX)).next().map(|(_, offset)| *offset)
    }

    /// The key of a waiting message, and whether it was delivered before.
    pub(super) fn waiting_at(&self, offset: u64) -> Option<(OrderKey, bool)> {
        match self.slots.get(&offset)? {
            Slot::Waiting { order, again } => Some((*order, *again)),
            _ => None,
        }
    }

    pub(super) fn unseen(&self) -> usize {
        self.unseen
    }

    pub(super) fn unwanted(&self) -> &BTreeSet<u64> {
        &self.unwanted
    }

    /// Counts its slots in `total`, and returns whether to keep it for the next plan.
    pub(super) fn is_kept(&mut self, total: &Arc<AtomicUsize>) -> bool {
        let slots = self.slots.len() + self.gaps.len();
        self.share = None;
        let others = total.fetch_add(slots, Ordering::Relaxed);
        self.share = Some(Share { total: Arc::clone(total), slots });
        slots > 0 && others + slots <= SLOTS_MAX
    }
}

fn slot_of(lease: &Lease, state: &QueueState<'_>) -> Option<Slot> {
    let order = lease.order;
    if lease.until > state.now {
        Some(Slot::Held { order, until: Some(lease.until) })
    } else if lease.is_last(state.attempts_max) {
        (order == NO_KEY || !defects::is_active(Defect::ExhaustedPassed))
            .then_some(Slot::Held { order, until: None })
    } else {
        Some(if order == NO_KEY { Slot::Keyless } else { Slot::Waiting { order, again: true } })
    }
}

fn put<T: Ord>(set: &mut BTreeSet<T>, value: T, is_in: bool) {
    if is_in {
        set.insert(value);
    } else {
        set.remove(&value);
    }
}

/// A window's part of the slots of its broker group.
#[derive(Debug)]
struct Share {
    total: Arc<AtomicUsize>,
    slots: usize,
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.slots, Ordering::Relaxed);
    }
}
