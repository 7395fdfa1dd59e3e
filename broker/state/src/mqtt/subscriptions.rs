//! Changes of a session's subscriptions.
//!
//! A subscription starts at the ends of the streams in the entry that makes it. Retained messages up to that entry
//! are sent to it, and later ones arrive through the streams, so none is missed or sent twice. Subscribing to the same
//! filter again replaces only the options, and only for later messages. The end of a stream is its last stable offset,
//! so a transaction that commits later is delivered whole.

use ledgermq_common::devices::{
    Bindings, Offsets, SHARES_PER_SESSION_MAX, SUBSCRIPTIONS_BYTES_MAX, SUBSCRIPTIONS_PER_SESSION_MAX,
    SessionState, Stream, Subscription, SubscriptionOptions,
};
use ledgermq_common::subjects::share_group;

use super::Mqtt;
use super::commands::ChangeSubscriptions;
use super::results::SubscribeOutcome;
use super::sessions::subscription_bytes;
use crate::batches::Batches;
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::names::TopicId;

/// Below [`DEVICE_BACKLOGS`](ledgermq_common::features::DEVICE_BACKLOGS).
const FORMER_SUBSCRIPTIONS_MAX: usize = 256;
/// Of one subscription. Beyond it, the two oldest become one that delivers what either would.
const EARLIER_OPTIONS_MAX: usize = 4;

/// Drops the replaced options that apply to no message which the session still needs.
pub(super) fn forget_passed_options(state: &mut SessionState, bindings: &Bindings) {
    if state.subscriptions.iter().all(|of| of.earlier.is_empty()) {
        return;
    }
    let needed: Offsets =
        bindings.readable().filter_map(|of| Some((of.id, state.oldest_needed(of)?))).collect();
    for subscription in &mut state.subscriptions {
        subscription
            .earlier
            .retain(|(_, ends)| ends.iter().any(|(id, end)| needed.get(id).is_some_and(|at| at < end)));
    }
}

impl Mqtt {
    pub(crate) fn change_subscriptions(
        &mut self,
        kernel: &mut Kernel,
        batches: &Batches,
        command: &ChangeSubscriptions,
    ) -> SubscribeOutcome {
        let Some(session) = self.sessions.connected(command.epoch) else {
            return SubscribeOutcome::Fenced;
        };
        let (mut subscriptions, (sequence, mut as_of)) =
            (session.state.subscriptions.clone(), session.subscribed);
        let expiry_s = session.expiry_s;
        if command.sequence > sequence {
            if !command.add.is_empty() && command.bindings_version != self.bindings.version {
                return SubscribeOutcome::Stale;
            }
            self.sessions.readers.remove(expiry_s, &subscriptions);
            let removed: Vec<Subscription>;
            (removed, subscriptions) =
                subscriptions.into_iter().partition(|it| command.remove.contains(&it.filter));
            self.leave_shares(kernel, &removed);
            for (filter, options) in &command.add {
                self.subscribe(kernel, batches, &mut subscriptions, filter, *options, &command.ends);
            }
            as_of = kernel.applying_index.get();
            for (filter, _) in command.wants_retained.iter().filter_map(|at| command.add.get(*at as usize)) {
                if let Some(made) = subscriptions.iter_mut().find(|made| made.filter == *filter) {
                    made.retained_as_of = as_of;
                }
            }
            self.sessions.readers.add(expiry_s, &subscriptions);
            self.change_session(kernel, command.epoch, |session| {
                session.subscribed = (command.sequence, as_of);
                session.state.subscriptions = subscriptions.clone();
            });
        }
        subscriptions.retain(|it| command.add.iter().any(|(filter, _)| *filter == it.filter));
        SubscribeOutcome::Subscribed { subscriptions, as_of }
    }

    /// Adds nothing if a limit is reached.
    fn subscribe(
        &mut self,
        kernel: &mut Kernel,
        batches: &Batches,
        all: &mut Vec<Subscription>,
        filter: &str,
        options: SubscriptionOptions,
        ends: &Offsets,
    ) {
        if defects::is_active(Defect::ResubscribeSkips) {
            all.retain(|known| known.filter != filter);
        }
        let mut new = Subscription { filter: filter.to_owned(), options, ..Subscription::default() };
        let streams = self.bindings.readable().filter(|stream| new.start(stream).is_some());
        new.starts = streams
            .filter_map(|stream| Some((stream.id, self.end_of(kernel, batches, stream, ends)?)))
            .collect();
        if let Some(known) = all.iter_mut().find(|known| known.filter == filter) {
            let old = std::mem::replace(&mut known.options, options);
            let is_changed = old != SubscriptionOptions { identifier: old.identifier, ..options };
            if is_changed && !new.starts.is_empty() && self.keeps_device_backlogs(kernel) {
                known.earlier.push((old, new.starts));
            }
            if known.earlier.len() > EARLIER_OPTIONS_MAX {
                let (oldest, _) = known.earlier.remove(0);
                let (next, _) = &mut known.earlier[0];
                (next.qos, next.no_local) = (next.qos.max(oldest.qos), next.no_local && oldest.no_local);
            }
            return;
        }
        if !self.has_room_for(kernel, &new, all) {
            return;
        }
        if let Some(consumer_group) = share_group(filter) {
            let Some(share) = self.join_share(kernel, consumer_group) else { return };
            new.share = share;
        }
        all.push(new);
    }

    fn has_room_for(&self, kernel: &Kernel, new: &Subscription, all: &[Subscription]) -> bool {
        let fits = if self.keeps_device_backlogs(kernel) {
            let after = || all.iter().chain([new]);
            all.len() < SUBSCRIPTIONS_PER_SESSION_MAX
                && after().map(subscription_bytes).sum::<usize>() <= SUBSCRIPTIONS_BYTES_MAX
                && (!new.is_shared() || after().filter(|of| of.is_shared()).count() <= SHARES_PER_SESSION_MAX)
        } else {
            all.len() < FORMER_SUBSCRIPTIONS_MAX
        };
        fits && self.sessions.has_room(subscription_bytes(new))
    }

    fn end_of(&self, kernel: &Kernel, batches: &Batches, stream: &Stream, ends: &Offsets) -> Option<u64> {
        if let Some(end) = self.bindings.closed_at(stream.id) {
            Some(end)
        } else if stream.is_in_home {
            let (topic, queue) = (TopicId(stream.topic_id), stream.queue);
            kernel.range(topic, queue).map(|range| batches.stable_end(topic, queue, range))
        } else {
            ends.get(&stream.id).copied()
        }
    }
}
