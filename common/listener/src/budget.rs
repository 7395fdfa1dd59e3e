//! The file descriptors that the client ports of a process share, and the connections that were refused.
//!
//! | Descriptors | Who may use them |
//! |---|---|
//! | 2,048, or half of a smaller limit | files, other nodes and the monitoring port; never a client |
//! | a quarter of the rest, in equal parts | one client port each, so a flood on one port closes no other |
//! | the remainder | whichever client port needs them |
//!
//! A port is a key of `[listen]`, and may have several sockets. Each socket also has its own
//! [limit](ListenerLimits::connections_max).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ledgermq_monitoring::{Exposition, metrics};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::{DESCRIPTORS_RESERVED, ListenerLimits, REFUSAL_WARNING_INTERVAL};
use crate::open_files::raise_open_file_limit;

#[derive(Debug)]
pub struct ConnectionBudget {
    connections_max: usize,
    ports: Vec<Arc<PortShare>>,
}

impl ConnectionBudget {
    /// Raises the process's limit on open files, and shares it among the client ports with these keys.
    pub fn of_process(keys: &[&'static str], descriptors_per_connection: u64) -> Self {
        let open_files = raise_open_file_limit().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to raise the limit on open files");
            1024
        });
        Self::new(open_files, keys, descriptors_per_connection)
    }

    /// A key may be listed several times.
    pub fn new(open_files: u64, keys: &[&'static str], descriptors_per_connection: u64) -> Self {
        let for_clients = open_files - DESCRIPTORS_RESERVED.min(open_files / 2);
        let connections_max = usize::try_from(for_clients / descriptors_per_connection)
            .unwrap_or(usize::MAX)
            .clamp(1, Semaphore::MAX_PERMITS);
        let keys = std::collections::BTreeSet::from_iter(keys.iter().copied());
        let own = connections_max / 4 / keys.len().max(1);
        let shared = Arc::new(Semaphore::new(connections_max - own * keys.len()));
        let share = |key| PortShare::new(key, own, Arc::clone(&shared), open_files);
        Self { connections_max, ports: keys.into_iter().map(share).collect() }
    }

    /// Adds a port for nodes. It is counted, but takes nothing from the clients and they nothing from it.
    #[must_use]
    pub fn with_exempt(mut self, key: &'static str) -> Self {
        self.ports.push(PortShare::exempt(key));
        self
    }

    /// Of all client ports together.
    pub fn connections_max(&self) -> usize {
        self.connections_max
    }

    pub fn expose(&self, out: &mut Exposition) {
        out.value(metrics::ledgermq_port_connections_max, self.connections_max);
        let open = self.ports.iter().map(|port| (port.label(), port.open.load(Relaxed)));
        out.by_label(metrics::ledgermq_port_connections, open);
        let mut family = out.family(metrics::ledgermq_port_connections_refused_total);
        for port in &self.ports {
            family.sample(&[port.label(), "port"], port.refused_by_port.load(Relaxed));
            family.sample(&[port.label(), "open_files"], port.refused_by_open_files.load(Relaxed));
        }
    }

    /// The keys of the ports that have warned of a refused connection within `period`.
    pub fn refusing(&self, period: Duration, now: Instant) -> impl Iterator<Item = &'static str> {
        let has_warned = move |port: &PortShare| port.warned_at.lock().is_some_and(|at| now < at + period);
        self.ports.iter().filter(move |port| has_warned(port)).map(|port| port.key)
    }

    pub(crate) fn port(&self, key: &str) -> Arc<PortShare> {
        Arc::clone(self.ports.iter().find(|port| port.key == key).expect("the budget lists every port"))
    }
}

#[derive(Debug)]
pub(crate) struct PortShare {
    key: &'static str,
    own: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    open_files: u64,
    open: AtomicU64,
    refused_by_port: AtomicU64,
    refused_by_open_files: AtomicU64,
    warned_at: Mutex<Option<Instant>>,
}

/// The limit that a connection has met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    Port,
    OpenFiles,
}

/// An open connection's place in its socket's limit and in the budget.
#[derive(Debug)]
pub(crate) struct Slot {
    port: Arc<PortShare>,
    _permits: [OwnedSemaphorePermit; 2],
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.port.open.fetch_sub(1, Relaxed);
    }
}

impl PortShare {
    fn new(key: &'static str, own: usize, shared: Arc<Semaphore>, open_files: u64) -> Arc<Self> {
        Arc::new(Self {
            key,
            own: Arc::new(Semaphore::new(own)),
            shared,
            open_files,
            open: AtomicU64::new(0),
            refused_by_port: AtomicU64::new(0),
            refused_by_open_files: AtomicU64::new(0),
            warned_at: Mutex::default(),
        })
    }

    pub fn exempt(key: &'static str) -> Arc<Self> {
        Self::new(key, Semaphore::MAX_PERMITS, Arc::new(Semaphore::new(0)), u64::MAX)
    }

    fn label(&self) -> &'static str {
        self.key.strip_prefix("listen.").unwrap_or(self.key)
    }

    /// `socket` has the places that the socket's own limit leaves.
    pub fn admit(self: &Arc<Self>, socket: &Arc<Semaphore>) -> Result<Slot, Full> {
        let take = |from: &Arc<Semaphore>| Arc::clone(from).try_acquire_owned().ok();
        let place = take(socket).ok_or(Full::Port)?;
        let descriptor = take(&self.own).or_else(|| take(&self.shared)).ok_or(Full::OpenFiles)?;
        self.open.fetch_add(1, Relaxed);
        Ok(Slot { port: Arc::clone(self), _permits: [place, descriptor] })
    }

    /// Counts a refused connection, and returns a warning unless this port has had one recently.
    pub fn refuse(
        &self,
        full: Full,
        (address, limits): (SocketAddr, &ListenerLimits),
        now: Instant,
    ) -> Option<String> {
        let counter = match full {
            Full::Port => &self.refused_by_port,
            Full::OpenFiles => &self.refused_by_open_files,
        };
        let refused = counter.fetch_add(1, Relaxed) + 1;
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_some_and(|at| now < at + REFUSAL_WARNING_INTERVAL) {
            return None;
        }
        *warned_at = Some(now);
        let why = match full {
            Full::Port => {
                format!(
                    "it has reached its limit of {} connections; {}",
                    limits.connections_max, limits.remedy
                )
            }
            Full::OpenFiles => format!(
                "it has {} connections, and the limit of {} open files allows no more; raise that limit \
                 (`ulimit -n`, or LimitNOFILE in systemd) and restart",
                self.open.load(Relaxed),
                self.open_files
            ),
        };
        Some(format!("{} ({address}) refuses connections, {refused} so far: {why}", self.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 4] = ["listen.client", "listen.remoting", "listen.remoting", "listen.kafka"];

    fn flood(port: &Arc<PortShare>) -> Vec<Slot> {
        let socket = Arc::new(Semaphore::new(20_000));
        std::iter::from_fn(|| port.admit(&socket).ok()).collect()
    }

    #[test]
    fn connections_never_take_the_descriptors_of_the_log() {
        let served = |open_files, descriptors| {
            flood(&ConnectionBudget::new(open_files, &KEYS[..1], descriptors).port(KEYS[0])).len()
        };
        assert_eq!([served(u64::MAX, 1), served(1 << 20, 1)], [20_000; 2]);
        assert_eq!([served(20_000, 1), served(20_000, 4), served(1024, 1)], [17_952, 4_488, 512]);
    }

    #[test]
    fn a_flood_takes_the_shared_descriptors_and_leaves_each_other_port_its_own() {
        let budget = ConnectionBudget::new(8192, &KEYS, 1).with_exempt("listen.peer");
        let keys = ["listen.kafka", "listen.client", "listen.remoting", "listen.peer"];
        let mut held = keys.map(|key| flood(&budget.port(key)));
        assert_eq!(held.each_ref().map(Vec::len), [5120, 512, 512, 20_000]);
        held[0].clear();
        assert_eq!(flood(&budget.port("listen.client")).len(), 4608);
    }

    #[test]
    fn every_refusal_is_counted_and_a_flood_gets_one_warning_in_an_interval() {
        let budget = ConnectionBudget::new(8, &KEYS[..1], 1);
        let (port, limits, now) = (budget.port(KEYS[0]), ListenerLimits::default(), Instant::now());
        let socket = (SocketAddr::from(([127, 0, 0, 1], 8081)), &limits);
        let _held = flood(&port);
        let warnings = Vec::from_iter((0..100).filter_map(|_| port.refuse(Full::OpenFiles, socket, now)));
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        for part in ["listen.client (127.0.0.1:8081)", "4 connections", "8 open files", "ulimit -n"] {
            assert!(warning.contains(part), "{warning}");
        }
        let refusing = |at| Vec::from_iter(budget.refusing(Duration::from_secs(300), at));
        assert_eq!([refusing(now), refusing(now + Duration::from_secs(300))], [vec![KEYS[0]], vec![]]);
        let later = port.refuse(Full::Port, socket, now + REFUSAL_WARNING_INTERVAL).expect("a warning");
        assert!(later.contains("limit of 20000 connections"), "{later}");

        let mut out = Exposition::default();
        budget.expose(&mut out);
        let text = out.into_text();
        for sample in [
            r#"ledgermq_port_connections{port="client"} 4"#,
            r#"refused_total{port="client",limit="open_files"} 100"#,
            r#"refused_total{port="client",limit="port"} 1"#,
        ] {
            assert!(text.contains(sample), "{text}");
        }
    }
}
