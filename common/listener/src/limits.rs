//! The bounds of the client port.

use std::time::Duration;

/// The length of the queue of connections that the kernel has set up and nobody has accepted. The
/// kernel cuts it to `net.core.somaxconn`.
pub(crate) const ACCEPT_BACKLOG: i32 = 4096;

/// A client that vanished without a word is noticed by the kernel after
/// idle + interval × probes = 90 s, if nothing above notices it first.
pub(crate) const TCP_KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
pub(crate) const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const TCP_KEEPALIVE_PROBES: u32 = 3;

/// How long a connection may stay in its handshake at least, when there are more than the limit: a
/// burst of good clients fills the limit too. Under a flood of stalling clients, newcomers wait for
/// no more than (those before them ÷ limit) × this.
pub(crate) const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(1);

/// How long accepting pauses when the process is out of file descriptors or memory, doubled at each
/// failure in a row up to the maximum.
pub(crate) const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(5);
pub(crate) const ACCEPT_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Descriptors that clients leave for segments, sled, peers and the monitoring port.
pub(crate) const DESCRIPTORS_RESERVED: u64 = 2048;

/// A port that refuses connections warns at most this often.
pub(crate) const REFUSAL_WARNING_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerLimits {
    /// Connections on the port, including those still in their handshake.
    pub connections_max: usize,
    /// What the warning advises when `connections_max` is reached.
    pub remedy: &'static str,
    /// Connections before the end of their handshake (TLS and HTTP/2 preface).
    pub handshakes_max: usize,
    /// From accept to the complete HTTP/2 preface.
    pub handshake_deadline: Duration,
    /// How often the certificate files are looked at for a change.
    pub certificate_check_interval: Duration,
}

impl Default for ListenerLimits {
    fn default() -> Self {
        Self {
            connections_max: 20_000,
            remedy: "spread the clients over more nodes, or let them share connections",
            handshakes_max: 1024,
            handshake_deadline: Duration::from_secs(5),
            certificate_check_interval: ledgermq_peers::files::CHECK_INTERVAL,
        }
    }
}
