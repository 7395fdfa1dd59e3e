//! Which clients are alive, as far as their requests say, and the polls they have open here.
//!
//! Held in memory on each leader and never in the log: it only decides whether leases are renewed,
//! and a new leader hears every living client again within a heartbeat. Until it has, it takes
//! clients it does not know for alive ([`Liveness::is_alive`]): to let leases of a living client
//! lapse would deliver its messages twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hashbrown::HashMap;
use ledgermq_common::Term;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use ledgermq_state::ClientHash;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const CLIENT_EXPIRY: Duration = Duration::from_millis(CLIENT_EXPIRY_MS);
/// Remembered clients; beyond that nobody new is remembered until the next sweep, and the unknown
/// ones count by the age of this memory alone.
const CLIENTS_MAX: usize = 500_000;

#[derive(Debug)]
pub(crate) struct Liveness {
    since: Mutex<Instant>,
    /// The term that began at `since`.
    term: AtomicU64,
    clients: Mutex<HashMap<ClientHash, Known>>,
    /// Shared while a client's release or change of a lease is replicated, and exclusive during a scan for renewals.
    /// A renewal that did not see such a change would undo it.
    lease_changes: RwLock<()>,
}

#[derive(Debug)]
struct Known {
    last_seen: Instant,
    /// Each open poll holds one more.
    polls: Arc<CancellationToken>,
}

impl Known {
    fn is_polling(&self) -> bool {
        Arc::strong_count(&self.polls) > 1
    }
}

/// A poll of a client, for as long as this lives.
#[derive(Debug)]
pub(crate) struct OpenPoll(Arc<CancellationToken>);

impl OpenPoll {
    /// Returns when the client has said that it ends.
    pub async fn client_ends(&self) {
        self.0.cancelled().await;
    }
}

impl Default for Liveness {
    fn default() -> Self {
        Self {
            since: Mutex::new(Instant::now()),
            term: AtomicU64::new(0),
            clients: Mutex::default(),
            lease_changes: RwLock::default(),
        }
    }
}

impl Liveness {
    pub fn lease_changes(&self) -> &RwLock<()> {
        &self.lease_changes
    }

    /// A leader calls this before it judges a client. Otherwise a request that has waited for the election could find
    /// every client silent.
    pub fn enter_term(&self, term: Term) {
        if self.term.load(Ordering::Acquire) < term.get() {
            self.leadership_began();
            self.term.fetch_max(term.get(), Ordering::Release);
        }
    }

    /// This node became leader: its earlier heartbeats are stale.
    fn leadership_began(&self) {
        *self.since.lock() = Instant::now();
    }

    pub fn record_heartbeat(&self, client: ClientHash) {
        self.poll(client);
    }

    /// The client asks for messages, and may wait for them.
    pub fn poll(&self, client: ClientHash) -> OpenPoll {
        let mut clients = self.clients.lock();
        let now = Instant::now();
        if let Some(known) = clients.get_mut(&client) {
            known.last_seen = now;
            return OpenPoll(Arc::clone(&known.polls));
        }
        let polls = Arc::new(CancellationToken::new());
        if clients.len() < CLIENTS_MAX {
            clients.insert(client, Known { last_seen: now, polls: Arc::clone(&polls) });
        }
        OpenPoll(polls)
    }

    /// The client ends, and its polls with it.
    pub fn terminated(&self, client: ClientHash) {
        if let Some(known) = self.clients.lock().remove(&client) {
            known.polls.cancel();
        }
    }

    /// Whether the client called in the last `while_silent`, or has a poll open. A leader that is newer
    /// than that waits until it would have heard of the client.
    pub async fn has_called_within(&self, client: ClientHash, while_silent: Duration) -> bool {
        let since = *self.since.lock();
        let asked = Instant::now();
        tokio::time::sleep_until(since + while_silent).await;
        let within = while_silent + asked.elapsed();
        let clients = self.clients.lock();
        clients.get(&client).is_some_and(|known| known.is_polling() || known.last_seen.elapsed() < within)
    }

    pub fn is_alive(&self, client: ClientHash) -> bool {
        let since = *self.since.lock();
        match self.clients.lock().get(&client) {
            Some(known) => known.is_polling() || known.last_seen.max(since).elapsed() < CLIENT_EXPIRY,
            None => since.elapsed() < CLIENT_EXPIRY,
        }
    }

    /// When word of the client last came, in whatever term.
    pub fn last_heartbeat(&self, client: ClientHash) -> Option<Instant> {
        self.clients.lock().get(&client).map(|known| known.last_seen)
    }

    /// Evicts the clients without a recent heartbeat.
    pub fn sweep(&self) {
        self.clients
            .lock()
            .retain(|_, known| known.is_polling() || known.last_seen.elapsed() < CLIENT_EXPIRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_lives_as_long_as_it_is_heard_of_and_a_new_leader_gives_everybody_time() {
        let liveness = Liveness::default();
        let (silent, speaking) = (ClientHash::of("silent"), ClientHash::of("speaking"));
        assert!(liveness.is_alive(silent), "a new leader knows nobody yet");
        tokio::time::advance(CLIENT_EXPIRY).await;
        liveness.record_heartbeat(speaking);
        assert!(!liveness.is_alive(silent));
        assert!(liveness.is_alive(speaking));
        tokio::time::advance(CLIENT_EXPIRY).await;
        liveness.sweep();
        assert!(!liveness.is_alive(speaking));
        assert!(liveness.clients.lock().is_empty());
        liveness.leadership_began();
        assert!(liveness.is_alive(silent));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_called_since_its_connection_ended_or_polls_by_another_is_not_lost() {
        let liveness = Liveness::default();
        tokio::time::advance(CLIENT_EXPIRY).await;
        let (gone, moved, polling) =
            (ClientHash::of("gone"), ClientHash::of("moved"), ClientHash::of("polling"));
        liveness.record_heartbeat(gone);
        let open = liveness.poll(polling);
        tokio::time::advance(Duration::from_secs(1)).await;
        let silent = Duration::from_secs(5);
        tokio::time::advance(silent).await;
        liveness.record_heartbeat(moved);
        for (client, is_there) in [(gone, false), (moved, true), (polling, true)] {
            assert_eq!(liveness.has_called_within(client, silent).await, is_there, "{client:?}");
        }
        liveness.terminated(polling);
        open.client_ends().await;
        assert!(!liveness.has_called_within(polling, silent).await);

        // A new leader has heard of nobody: it gives everybody the same time.
        liveness.leadership_began();
        let asked = Instant::now();
        assert!(!liveness.has_called_within(gone, silent).await);
        assert!(asked.elapsed() >= silent);
    }
}
