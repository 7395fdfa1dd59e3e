//! The registry of the client sessions on this node, for every protocol (ADR 0053).
//!
//! A session is keyed by its client id. It has the client's identity, the connections that the client consumes
//! over, the [`Channel`]s that push [`Event`]s to it, and the state that fronts attach to it.
//!
//! | Step | When |
//! |---|---|
//! | open | a front opens a channel or attaches state, or the client consumes over a connection |
//! | touch | any of these again, or a heartbeat |
//! | close | its last channel is dropped, and it has terminated or is lost as a consumer |
//! | expire | attached state outlives the close until one to two times [`EXPIRY`] after the last touch |
//!
//! One lock guards the registry. No sink is called or dropped while it is held, so a sink may use the registry.
//! Nothing here is durable: a client that is unknown is still served, and is known after its next heartbeat.

mod channels;
mod check_back;
mod consumers;
mod lite;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ledgermq_common::ConsumerGroupName;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::channels::{Channel, Event, Role, Sink};
use self::channels::{ChannelId, Channels};
use self::consumers::Consumer;
use crate::request::{CallContext, ClientLanguage};
use crate::routing::Router;

/// Beyond this, only a channel opens a session; the limits on connections and streams bound the channels.
const SESSIONS_MAX: usize = 300_000;
const EXPIRY: Duration = Duration::from_millis(CLIENT_EXPIRY_MS);

/// Connects the registry with the leaders: it reports consumers to them, and pushes their events to clients.
#[derive(Clone)]
pub struct Clients {
    router: Router,
    pub(crate) sessions: Arc<Sessions>,
}

impl Clients {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, sessions: Arc::default() }
    }
}

#[derive(Default)]
pub struct Sessions {
    table: Mutex<Table>,
    /// Whether the tasks that watch the leaders for events have been started.
    is_watching: AtomicBool,
}

#[derive(Default)]
struct Table {
    sessions: BTreeMap<Arc<str>, Session>,
    channels: Channels,
    swept_at: Option<Instant>,
}

struct Session {
    identity: Identity,
    touched_at: Instant,
    channels: BTreeSet<ChannelId>,
    consumer: Option<Consumer>,
    /// At most one value of each type.
    attached: Vec<Box<dyn Any + Send>>,
}

/// A client as its latest heartbeat or settings describe it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub protocol: &'static str,
    /// `None` for a session that a front opens on behalf of several clients.
    pub address: Option<SocketAddr>,
    pub principal: Option<Arc<str>>,
    pub sdk: ClientLanguage,
    pub version: String,
}

/// One row of [`Sessions::list`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    pub client_id: Arc<str>,
    pub identity: Identity,
    /// The time since the last touch.
    pub idle: Duration,
    /// The client's end of each open connection.
    pub connections: BTreeSet<SocketAddr>,
    /// The roles of all its channels.
    pub roles: BTreeSet<Role>,
    /// The consumer groups in which it may hold leases.
    pub lease_groups: BTreeSet<ConsumerGroupName>,
}

impl Sessions {
    /// Records a heartbeat of a client that has a session.
    pub fn touch(&self, context: &CallContext) {
        if let Some(session) = self.table.lock().sessions.get_mut(context.client_id.as_str()) {
            session.touch(context);
        }
    }

    /// Opens or touches the client's session and changes its attached `T`. Returns `None` if the registry is full.
    /// `change` runs under the registry's lock.
    pub fn attach<T: Any + Send + Default, R>(
        &self,
        context: &CallContext,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        let mut table = self.table.lock();
        let attached = &mut table.try_open(context)?.attached;
        if !attached.iter().any(|state| state.is::<T>()) {
            attached.push(Box::new(T::default()));
        }
        attached.iter_mut().find_map(|state| state.downcast_mut()).map(change)
    }

    /// Returns the `T` that is attached to the client's session.
    pub fn attached<T: Any + Copy>(&self, client_id: &str) -> Option<T> {
        let table = self.table.lock();
        table.sessions.get(client_id)?.attached.iter().find_map(|state| state.downcast_ref()).copied()
    }

    /// Returns up to `limit` connected clients whose ids sort after `after`, in that order.
    pub fn list(&self, after: &str, limit: usize) -> Vec<SessionInfo> {
        let table = self.table.lock();
        let sessions = table.sessions.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let rows = sessions.map(|(client_id, session)| {
            let channels = || session.channels.iter().filter_map(|id| table.channels.get(*id));
            let consumer = || session.consumer.iter();
            let consuming = consumer().flat_map(|consumer| &consumer.connections).copied();
            SessionInfo {
                client_id: Arc::clone(client_id),
                identity: session.identity.clone(),
                idle: session.touched_at.elapsed(),
                connections: channels().filter_map(|channel| channel.peer).chain(consuming).collect(),
                roles: channels().flat_map(|channel| &channel.roles).cloned().collect(),
                lease_groups: consumer().flat_map(|consumer| &consumer.groups).cloned().collect(),
            }
        });
        rows.filter(|row| !row.connections.is_empty()).take(limit).collect()
    }
}

impl Table {
    /// Opens or touches a session, whatever the size of the registry.
    fn open(&mut self, context: &CallContext) -> &mut Session {
        let session = self.sessions.entry(context.client_id.as_str().into()).or_insert_with(|| Session {
            identity: Identity::of(context),
            touched_at: Instant::now(),
            channels: BTreeSet::new(),
            consumer: None,
            attached: Vec::new(),
        });
        session.touch(context);
        session
    }

    fn try_open(&mut self, context: &CallContext) -> Option<&mut Session> {
        self.expire();
        let fits =
            self.sessions.len() < SESSIONS_MAX || self.sessions.contains_key(context.client_id.as_str());
        fits.then(|| self.open(context))
    }

    /// Removes a closed session, unless attached state keeps it until it expires.
    fn remove_if_closed(&mut self, client_id: &str) {
        let is_overfull = self.sessions.len() > SESSIONS_MAX;
        let is_unused =
            |session: &Session| session.is_closed() && (session.attached.is_empty() || is_overfull);
        if self.sessions.get(client_id).is_some_and(is_unused) {
            self.sessions.remove(client_id);
        }
    }

    /// Scans the registry at most once per [`EXPIRY`].
    fn expire(&mut self) {
        let now = Instant::now();
        if now >= *self.swept_at.get_or_insert(now) + EXPIRY {
            self.swept_at = Some(now);
            self.sessions.retain(|_, session| !session.is_closed() || now < session.touched_at + EXPIRY);
        }
    }
}

impl Session {
    fn touch(&mut self, context: &CallContext) {
        (self.identity, self.touched_at) = (Identity::of(context), Instant::now());
    }

    fn is_closed(&self) -> bool {
        self.channels.is_empty() && self.consumer.is_none()
    }
}

impl Identity {
    fn of(context: &CallContext) -> Self {
        Self {
            protocol: context.protocol,
            address: context.peer,
            principal: context.asker.as_ref().map(|asker| Arc::clone(&asker.user)),
            sdk: context.language,
            version: context.version.clone(),
        }
    }
}
