//! The table of sessions, and the commands that begin and end connections.
//!
//! | State of a session | Leaves it |
//! |---|---|
//! | connected | by a disconnect, or by the next connection of its client |
//! | offline with a will | when the leader publishes the will; a connection before it is due cancels it |
//! | offline | when it expires, or by the next connection |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{
    NEVER_EXPIRES, NotStored, Owner, Progress, SESSIONS_BYTES_DEFAULT, SessionState, Source, Subscription,
    Will,
};

use super::Mqtt;
use super::commands::{
    ConnectDevice, DisconnectDevices, EndDeviceSession, ExpireDevices, LimitSessions, ReportProgress,
};
use super::results::ConnectOutcome;
use super::retention::Readers;
use super::subscriptions::forget_passed_options;
use crate::defects::{self, Defect};
use crate::encoding::encoded::extended_fields;
use crate::encoding::record::in_large_map;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::chunked_map::ChunkedMap;
use crate::kernel::effects::Effects;
use crate::kernel::time::Rewind;

/// Estimates of memory, beside the lengths of texts. They decide what apply accepts, so they never change.
const SESSION_BYTES: usize = 768;
const ITEM_BYTES: usize = 128;
const OFFSET_BYTES: usize = 24;
const HELD_ID_BYTES: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeviceSession {
    pub client_id: String,
    /// Empty: anonymous.
    pub user: String,
    /// The fields from here to `takes_over` describe the last connection.
    pub address: String,
    pub epoch: u64,
    pub owner: Owner,
    pub number: u64,
    pub is_resumed: bool,
    pub takes_over: bool,
    pub is_connected: bool,
    /// The log time at which it connected or went offline.
    pub since: UnixMillis,
    pub expiry_s: u32,
    pub will: Option<Will>,
    pub state: SessionState,
    /// The sequence number of the last publish request, and what became of its messages.
    pub published: u64,
    pub published_messages: u32,
    pub not_stored: BTreeMap<u32, NotStored>,
    /// The sequence number of the last change of subscriptions, and its log index.
    pub(super) subscribed: (u64, u64),
    pub(super) reported: u64,
    /// If the last connection was lost with its node: when the leader last heard of that node.
    pub(super) node_heard_at: Option<UnixMillis>,
    /// A recovery or restore may have taken entries of it back, and its client has not been heard since.
    pub(super) is_rolled_back: bool,
}

extended_fields!(DeviceSession {
    client_id,
    user,
    address,
    epoch,
    owner,
    number,
    is_resumed,
    takes_over,
    is_connected,
    since,
    expiry_s,
    will,
    state,
    published,
    published_messages,
    not_stored,
    subscribed;
    reported + { node_heard_at, is_rolled_back };
});

impl DeviceSession {
    /// A session that began before access was enforced belongs to the first user who resumes it.
    pub fn admits(&self, user: &str) -> bool {
        self.user.is_empty() || self.user == user
    }

    /// Whether a new connection of the client at `now` must publish the will first.
    pub fn is_will_due(&self, now: UnixMillis, clean_start: bool) -> bool {
        self.will_due_at(now).is_some_and(|due| clean_start || due <= now)
    }

    /// A connected session counts as lost at `now`, here and in [`Self::ends_at`].
    fn will_due_at(&self, now: UnixMillis) -> Option<UnixMillis> {
        Some(self.offline_for(self.will.as_ref()?.delay_s.min(self.expiry_s), now))
    }

    fn ends_at(&self, now: UnixMillis) -> Option<UnixMillis> {
        (self.expiry_s != NEVER_EXPIRES).then(|| self.offline_for(self.expiry_s, now))
    }

    fn offline_for(&self, seconds: u32, now: UnixMillis) -> UnixMillis {
        (if self.is_connected { now } else { self.since }).saturating_add_ms(u64::from(seconds) * 1000)
    }

    fn bytes(&self) -> usize {
        let SessionState { subscriptions, progress, held_ids } = &self.state;
        let in_flight = progress.in_flight.iter().map(|delivery| match &delivery.source {
            Source::Stream { .. } => 2 * OFFSET_BYTES,
            Source::Retained { subject } => 2 * OFFSET_BYTES + subject.len(),
        });
        let will = self
            .will
            .iter()
            .map(|will| will.message.bytes() + will.message.user_properties.len() * ITEM_BYTES);
        SESSION_BYTES
            + 2 * self.client_id.len()
            + subscriptions.iter().map(subscription_bytes).chain(in_flight).chain(will).sum::<usize>()
            + progress.cursors.len() * OFFSET_BYTES
            + progress.scan.filter.len()
            + progress.scan.after.len()
            + held_ids.len() * HELD_ID_BYTES
    }

    /// A connection from before the recovery counts as resumed, and its client has not been told.
    pub(super) fn note_client_heard(&mut self) {
        self.is_rolled_back &= self.is_resumed;
    }

    /// A cursor never moves back, and stays if the report leaves it out.
    fn set_progress(&mut self, progress: Progress) {
        self.note_client_heard();
        let own = &mut self.state.progress;
        for (stream, offset) in progress.cursors {
            let cursor = own.cursors.entry(stream).or_default();
            *cursor = offset.max(*cursor);
        }
        (own.in_flight, own.skipped) = (progress.in_flight, progress.skipped);
        if progress.scan > own.scan {
            own.scan = progress.scan;
        }
    }
}

pub(super) fn subscription_bytes(subscription: &Subscription) -> usize {
    let earlier = subscription.earlier.iter().map(|(_, ends)| ITEM_BYTES + ends.len() * OFFSET_BYTES);
    2 * ITEM_BYTES
        + subscription.filter.len()
        + subscription.starts.len() * OFFSET_BYTES
        + earlier.sum::<usize>()
}

/// All but `by_epoch` and `limit` is derived.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) by_epoch: ChunkedMap<Arc<DeviceSession>, u64>,
    pub(crate) by_client: BTreeMap<String, u64>,
    pub(crate) connected: BTreeSet<(Owner, u64)>,
    /// Offline sessions with a will, by the time at which it is due.
    pub(crate) wills: BTreeSet<(UnixMillis, u64)>,
    /// The other offline sessions, by their end.
    pub(crate) expiries: BTreeSet<(UnixMillis, u64)>,
    pub(crate) bytes: usize,
    /// 0 until a leader has set it.
    pub(crate) limit: u64,
    pub(crate) readers: Readers,
}

in_large_map! { DeviceSession => Arc<DeviceSession>, Mqtt.sessions.by_epoch, |mqtt, _, session| {
    mqtt.sessions.insert(session);
} }

impl Sessions {
    pub(crate) fn of_client(&self, client_id: &str) -> Option<&Arc<DeviceSession>> {
        self.by_epoch.get(self.by_client.get(client_id)?)
    }

    pub(crate) fn connected(&self, epoch: u64) -> Option<&Arc<DeviceSession>> {
        self.by_epoch.get(&epoch).filter(|session| session.is_connected)
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        if self.limit == 0 { SESSIONS_BYTES_DEFAULT } else { self.limit }
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        (self.bytes + bytes) as u64 <= self.bytes_max()
    }

    fn insert(&mut self, session: Arc<DeviceSession>) {
        let epoch = session.epoch;
        if session.is_connected {
            self.connected.insert((session.owner, epoch));
        } else if let Some(due) = session.will_due_at(session.since) {
            self.wills.insert((due, epoch));
        } else if let Some(end) = session.ends_at(session.since) {
            self.expiries.insert((end, epoch));
        }
        self.bytes += session.bytes();
        self.readers.add(session.expiry_s, &session.state.subscriptions);
        self.by_client.insert(session.client_id.clone(), epoch);
        self.by_epoch.insert(epoch, session);
    }

    fn remove(&mut self, epoch: u64) -> Option<Arc<DeviceSession>> {
        let session = self.by_epoch.remove(&epoch)?;
        self.connected.remove(&(session.owner, epoch));
        if let Some(due) = session.will_due_at(session.since) {
            self.wills.remove(&(due, epoch));
        }
        if let Some(end) = session.ends_at(session.since) {
            self.expiries.remove(&(end, epoch));
        }
        self.bytes -= session.bytes();
        self.readers.remove(session.expiry_s, &session.state.subscriptions);
        self.by_client.remove(&session.client_id);
        Some(session)
    }
}

impl Mqtt {
    pub(crate) fn connect_device(
        &mut self,
        kernel: &mut Kernel,
        command: ConnectDevice,
        effects: &mut Effects,
    ) -> ConnectOutcome {
        let ConnectDevice { head, records } = command;
        let (now, sessions) = (kernel.scalars.now, &self.sessions);
        let old = sessions.of_client(&head.client_id).cloned();
        let mut session = DeviceSession {
            client_id: head.client_id,
            user: head.user,
            address: head.address,
            epoch: kernel.applying_index.get(),
            owner: head.owner,
            number: head.number,
            takes_over: head.takes_over,
            is_connected: true,
            since: now,
            expiry_s: head.expiry_s,
            will: head.will,
            ..DeviceSession::default()
        };
        let Some(old) = old else {
            if !sessions.has_room(session.bytes()) {
                return ConnectOutcome::Full;
            }
            return ConnectOutcome::Connected { session: self.put_session(kernel, session), replaced: None };
        };
        if old.owner == session.owner && old.number >= session.number {
            let is_retry = old.number == session.number && old.is_connected;
            return if is_retry {
                ConnectOutcome::Connected { session: old, replaced: None }
            } else {
                ConnectOutcome::Fenced
            };
        }
        let paused_ms = kernel.pauses(now).within_ms(u64::from(old.expiry_s) * 1000);
        let has_ended = old.ends_at(now).is_some_and(|end| end.saturating_add_ms(paused_ms) <= now);
        if head.checks_user && !old.admits(&session.user) && (old.is_connected || !has_ended) {
            return ConnectOutcome::OfAnotherUser;
        }
        let will_bytes = |of: &DeviceSession| of.will.as_ref().map_or(0, |will| will.message.bytes());
        if will_bytes(&session) > will_bytes(&old) && !sessions.has_room(will_bytes(&session)) {
            return ConnectOutcome::Full;
        }
        if old.is_will_due(now, head.clean_start) && !defects::is_active(Defect::WillLostInTakeover) {
            let is_settled = head.will_of == old.epoch
                && records
                    .first()
                    .is_none_or(|(topic, will)| self.store_will(kernel, old.epoch, *topic, will, effects));
            if !is_settled {
                return ConnectOutcome::Stale;
            }
        }
        self.take_session(kernel, old.epoch);
        session.is_resumed = !head.clean_start && !has_ended;
        if session.is_resumed {
            session.state = old.state.clone();
            let bindings = &self.bindings;
            session.state.progress.cursors.retain(|stream, _| bindings.stream(*stream).is_some());
            forget_passed_options(&mut session.state, bindings);
            if old.is_rolled_back {
                // Both sides must forget their packet ids, or one would take a new message for a duplicate.
                (session.is_resumed, session.is_rolled_back) = (false, true);
                session.state.held_ids.clear();
                session.state.progress.in_flight.retain(|delivery| !delivery.is_received);
            }
            if defects::is_active(Defect::HeldIdsForgotten) {
                session.state.held_ids.clear();
            }
        } else {
            self.leave_shares(kernel, &old.state.subscriptions);
        }
        ConnectOutcome::Connected {
            session: self.put_session(kernel, session),
            replaced: old.is_connected.then_some(old),
        }
    }

    pub(crate) fn disconnect_devices(
        &mut self,
        kernel: &mut Kernel,
        command: DisconnectDevices,
    ) -> Vec<Arc<DeviceSession>> {
        let mut ended = Vec::new();
        for end in command.ends {
            let Some(before) = self.sessions.connected(end.epoch).cloned() else { continue };
            self.take_session(kernel, end.epoch);
            let mut session = DeviceSession::clone(&before);
            (session.is_connected, session.since) = (false, kernel.scalars.now);
            session.will.take_if(|_| !end.publishes_will);
            session.node_heard_at = end.node_heard_at;
            // A session that was to end with its connection has reported no progress.
            if let Some(expiry_s) = end.expiry_s.filter(|_| session.expiry_s > 0) {
                session.expiry_s = expiry_s;
            }
            if let Some(progress) = end.progress {
                session.set_progress(progress);
            }
            self.put_offline(kernel, session);
            ended.push(before);
        }
        ended
    }

    pub(crate) fn end_device_session(
        &mut self,
        kernel: &mut Kernel,
        command: EndDeviceSession,
    ) -> Option<Vec<Arc<DeviceSession>>> {
        let before = self.take_session(kernel, command.epoch)?;
        let since = kernel.scalars.now;
        self.put_offline(
            kernel,
            DeviceSession { is_connected: false, since, expiry_s: 0, ..DeviceSession::clone(&before) },
        );
        Some(Vec::from_iter(before.is_connected.then_some(before)))
    }

    pub(crate) fn report_progress(&mut self, kernel: &mut Kernel, command: ReportProgress) -> Vec<u64> {
        let mut fenced = Vec::new();
        for report in command.sessions {
            let changed = self.change_session(kernel, report.epoch, |session| {
                if report.sequence > session.reported {
                    session.reported = report.sequence;
                    session.set_progress(report.progress);
                }
            });
            fenced.extend(changed.is_none().then_some(report.epoch));
        }
        fenced
    }

    pub(crate) fn expire_devices(&mut self, kernel: &mut Kernel, command: ExpireDevices) -> bool {
        let (now, max) = (kernel.scalars.now, command.max as usize);
        let due = self.sessions.expiries.range(..=(now, u64::MAX)).take(max);
        let due: Vec<u64> = due.map(|(_, epoch)| *epoch).collect();
        for &epoch in &due {
            if let Some(session) = self.take_session(kernel, epoch) {
                self.leave_shares(kernel, &session.state.subscriptions);
            }
        }
        self.expire_retained(kernel, max) + due.len() > 0
    }

    pub(crate) fn limit_sessions(&mut self, kernel: &mut Kernel, command: &LimitSessions) -> bool {
        self.sessions.limit = command.bytes;
        kernel.dirty.insert(RecordKey::SessionLimit(Alone));
        true
    }

    pub(super) fn mark_sessions_rolled_back(&mut self, kernel: &mut Kernel) {
        for session in self.sessions.by_epoch.values_mut() {
            let session = Arc::make_mut(session);
            (session.is_resumed, session.is_rolled_back) = (true, true);
            kernel.dirty.insert(RecordKey::DeviceSession(session.epoch));
        }
    }

    /// Whether the session is offline, and its will is due.
    pub(super) fn has_due_will(&self, kernel: &Kernel, epoch: u64) -> bool {
        let session = self.sessions.by_epoch.get(&epoch);
        session.is_some_and(|session| !session.is_connected && session.is_will_due(kernel.scalars.now, false))
    }

    pub(super) fn remove_will(&mut self, kernel: &mut Kernel, epoch: u64) {
        if let Some(session) = self.take_session(kernel, epoch) {
            self.put_offline(kernel, DeviceSession { will: None, ..Arc::unwrap_or_clone(session) });
        }
    }

    /// Changes a connected session, in a way that no index depends on. `None`: there is none with this epoch.
    pub(super) fn change_session<T>(
        &mut self,
        kernel: &mut Kernel,
        epoch: u64,
        change: impl FnOnce(&mut DeviceSession) -> T,
    ) -> Option<T> {
        let Sessions { by_epoch, bytes, .. } = &mut self.sessions;
        let session = Arc::make_mut(by_epoch.get_mut(&epoch).filter(|session| session.is_connected)?);
        *bytes -= session.bytes();
        let changed = change(session);
        *bytes += session.bytes();
        kernel.dirty.insert(RecordKey::DeviceSession(epoch));
        Some(changed)
    }

    /// A session that has ended stays until its will is published.
    fn put_offline(&mut self, kernel: &mut Kernel, mut session: DeviceSession) {
        if session.ends_at(session.since).is_some_and(|end| end <= kernel.scalars.now) {
            self.leave_shares(kernel, &std::mem::take(&mut session.state).subscriptions);
            if session.will.is_none() {
                return;
            }
        }
        self.put_session(kernel, session);
    }

    fn put_session(&mut self, kernel: &mut Kernel, session: DeviceSession) -> Arc<DeviceSession> {
        let session = Arc::new(session);
        kernel.dirty.insert(RecordKey::DeviceSession(session.epoch));
        self.sessions.insert(Arc::clone(&session));
        session
    }

    fn take_session(&mut self, kernel: &mut Kernel, epoch: u64) -> Option<Arc<DeviceSession>> {
        let session = self.sessions.remove(epoch)?;
        kernel.dirty.insert(RecordKey::DeviceSession(epoch));
        Some(session)
    }

    pub(super) fn rewind_sessions(&mut self, kernel: &mut Kernel, rewind: Rewind) {
        let sessions = &mut self.sessions;
        let ahead =
            sessions.by_epoch.iter().filter(|(_, of)| of.node_heard_at.max(Some(of.since)) > Some(rewind.to));
        for epoch in Vec::from_iter(ahead.map(|(epoch, _)| *epoch)) {
            let Some(mut shared) = sessions.remove(epoch) else { continue };
            let session = Arc::make_mut(&mut shared);
            rewind.cap(&mut session.since);
            session.node_heard_at = session.node_heard_at.map(|at| at.min(rewind.to));
            sessions.insert(shared);
            kernel.dirty.insert(RecordKey::DeviceSession(epoch));
        }
    }
}
