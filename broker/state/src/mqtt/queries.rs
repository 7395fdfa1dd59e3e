//! What the leader reads about device sessions, retained messages, bindings and shares.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{Bindings, Owner};
use ledgermq_common::subjects;

use super::HasMqtt;
use super::retained::Retained;
use super::sessions::DeviceSession;
use crate::kernel::state::State;
use crate::names::TopicId;

/// Subjects that one page of retained messages examines, so that apply does not wait for long.
const RETAINED_EXAMINED_MAX: usize = 4_096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeviceStats {
    pub sessions: usize,
    pub connected: usize,
    pub sessions_bytes: usize,
    pub sessions_bytes_max: u64,
    pub retained: usize,
    pub retained_bytes: usize,
    /// Messages that were stored, and not retained because the table was full.
    pub not_retained: u64,
}

impl<S: HasMqtt> State<S> {
    pub fn bindings(&self) -> Arc<Bindings> {
        Arc::clone(&self.applied_state().mqtt().bindings)
    }

    pub fn device_stats(&self) -> DeviceStats {
        let applied = self.applied_state();
        let devices = applied.mqtt();
        DeviceStats {
            sessions: devices.sessions.by_epoch.len(),
            connected: devices.sessions.connected.len(),
            sessions_bytes: devices.sessions.bytes,
            sessions_bytes_max: devices.sessions.bytes_max(),
            retained: devices.retained.values.len(),
            retained_bytes: devices.retained.bytes,
            not_retained: devices.counters.not_retained,
        }
    }

    pub fn device_session(&self, client_id: &str) -> Option<Arc<DeviceSession>> {
        self.applied_state().mqtt().sessions.of_client(client_id).cloned()
    }

    /// The connected session with this epoch.
    pub fn device_connection(&self, epoch: u64) -> Option<Arc<DeviceSession>> {
        self.applied_state().mqtt().sessions.connected(epoch).cloned()
    }

    /// Up to `max` sessions by client id, after `after`.
    pub fn device_sessions(&self, prefix: &str, after: &str, max: usize) -> Vec<Arc<DeviceSession>> {
        let applied = self.applied_state();
        let sessions = &applied.mqtt().sessions;
        let ids = sessions.by_client.range::<str, _>((start_of(prefix, after), Bound::Unbounded));
        let ids = ids.take_while(|(client_id, _)| client_id.starts_with(prefix)).take(max);
        ids.filter_map(|(_, epoch)| sessions.by_epoch.get(epoch).cloned()).collect()
    }

    /// The owners that have connections.
    pub fn device_owners(&self) -> Vec<Owner> {
        let applied = self.applied_state();
        let connected = &applied.mqtt().sessions.connected;
        let after = |owner: &Owner| {
            connected.range((Bound::Excluded((*owner, u64::MAX)), Bound::Unbounded)).next().map(|next| next.0)
        };
        std::iter::successors(connected.first().map(|first| first.0), after).collect()
    }

    /// The epochs of up to `max` connections of an owner, in order.
    pub fn device_epochs(&self, owner: Owner, max: usize) -> Vec<u64> {
        let applied = self.applied_state();
        let connected = &applied.mqtt().sessions.connected;
        connected.range((owner, 0)..=(owner, u64::MAX)).take(max).map(|(_, epoch)| *epoch).collect()
    }

    /// Up to `max` offline sessions whose wills are due.
    pub fn due_wills(&self, now: UnixMillis, max: usize) -> Vec<Arc<DeviceSession>> {
        let applied = self.applied_state();
        let sessions = &applied.mqtt().sessions;
        let due = sessions.wills.range(..=(now.max(applied.kernel().scalars.now), u64::MAX)).take(max);
        due.filter_map(|(_, epoch)| sessions.by_epoch.get(epoch).cloned()).collect()
    }

    /// When the next will is due.
    pub fn next_will(&self) -> Option<UnixMillis> {
        self.applied_state().mqtt().sessions.wills.first().map(|(due, _)| *due)
    }

    /// When the next session or retained message expires.
    pub fn next_device_expiry(&self) -> Option<UnixMillis> {
        let applied = self.applied_state();
        let devices = applied.mqtt();
        let firsts = [devices.sessions.expiries.first(), devices.retained.expiries.first()];
        firsts.into_iter().flatten().map(|(at, _)| *at).min()
    }

    /// Up to `max` retained messages that match the filter, by subject after `after`, and the `after` of the next
    /// page. An empty filter matches every subject.
    pub fn retained(&self, filter: &str, after: &str, max: usize) -> (Vec<Arc<Retained>>, Option<String>) {
        let applied = self.applied_state();
        let table = &applied.mqtt().retained;
        let prefix = subjects::literal_prefix(filter);
        let last =
            if !filter.is_empty() && prefix == filter { Bound::Included(filter) } else { Bound::Unbounded };
        if last != Bound::Unbounded && after >= filter {
            return (Vec::new(), None);
        }
        let candidates = table.by_subject.range::<str, _>((start_of(prefix, after), last));
        let mut candidates = candidates.take_while(|(subject, _)| subject.starts_with(prefix)).peekable();
        let (mut found, mut examined) = (Vec::new(), 0);
        while let Some((subject, number)) = candidates.next() {
            if filter.is_empty() || subjects::matches(filter, subject) {
                found.extend(table.values.get(number).cloned());
            }
            examined += 1;
            if (found.len() >= max || examined >= RETAINED_EXAMINED_MAX) && candidates.peek().is_some() {
                return (found, Some(subject.clone()));
            }
        }
        (found, None)
    }

    /// In the home: the seconds for which each topic should keep its messages for the present sessions.
    pub fn retention_wanted_by_sessions(&self) -> BTreeMap<String, u32> {
        let applied = self.applied_state();
        let devices = applied.mqtt();
        let topics = devices.bindings.readable().map(|stream| &stream.topic);
        topics
            .filter_map(|topic| Some((topic.clone(), devices.sessions.readers.retention_s(topic)?)))
            .collect()
    }

    /// What this broker group has stored of that.
    pub fn retention_for_sessions(&self) -> BTreeMap<String, u32> {
        self.applied_state().kernel().retention.for_sessions.clone()
    }

    /// Whether the queue has no message below `end` that the share has yet to receive or to acknowledge.
    pub fn has_share_finished(&self, consumer_group: &str, topic: TopicId, queue: u32, end: u64) -> bool {
        let applied = self.applied_state();
        let id = applied.kernel().consumer_group_names.get(consumer_group);
        let progress = id.and_then(|id| applied.delivery().progress_of((*id, topic, queue)));
        applied.kernel().range(topic, queue).is_none_or(|range| range.min >= end)
            || progress.is_some_and(|of| {
                of.leases.range(..end).next().is_none()
                    && of.unseen(end).all(|(from, to)| from >= to.min(end))
            })
    }

    /// Up to `max` shares without members: the number and the consumer group of each.
    pub fn unused_shares(&self, max: usize) -> Vec<(u64, String)> {
        let applied = self.applied_state();
        let shares = &applied.mqtt().shares;
        let unused = shares.unused.iter().take(max);
        unused
            .filter_map(|number| Some((*number, shares.by_number.get(number)?.consumer_group.clone())))
            .collect()
    }

    /// The number of the share that a consumer group was started for in this broker group.
    pub fn share_of(&self, consumer_group: &str) -> Option<u64> {
        let applied = self.applied_state();
        applied.mqtt().shares.groups.get(applied.kernel().consumer_group_names.get(consumer_group)?).copied()
    }
}

fn start_of<'a>(prefix: &'a str, after: &'a str) -> Bound<&'a str> {
    if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) }
}
