//! How the nodes of a cluster reach each other, and how they know each other.
//!
//! Brokers and nameservers dial the peer ports of brokers (Raft, forwarded requests, administration), and
//! brokers register at the client ports of nameservers. Every one of these connections is made by a
//! [`Connect`] and taken by a port of `listener`, and both ask one [`PeerTls`] how.
//!
//! | Step | Who | What |
//! |---|---|---|
//! | 1 | the node that dials | ClientHello: TLS 1.3, protocol (ALPN) [`PROTOCOL`], server name = `peer_tls.name` |
//! | 2 | both | their certificates; each checks authority, time, use and name of the other's |
//! | 3 | the node that takes | one byte, [`WELCOME`] |
//! | 4 | both | HTTP/2, as without TLS |
//!
//! The protocol's name tells nodes from clients where both come to one port. The byte is there because in TLS
//! 1.3 the side that dials is through with the handshake before the other one has looked at its certificate:
//! without it a refusal would look like a connection that broke.
//!
//! | File | What it is |
//! |---|---|
//! | `settings` | `[peer_tls]` of both configurations |
//! | `files` | PEM files, and seeing that they changed; the client port's certificate uses it, too |
//! | `identity` | what a node shows, and whom it believes |
//! | `secret` | the same from the cluster's secret |
//! | `tls` | the identity in force: dialling, taking, reading the files again |
//! | `refusal` | why two nodes do not come together, in words |
//! | `figures` | what is counted, and how often the same thing is said |
//! | `connect` | a connection to another node, however it is made |
//! | `progress` | whether bytes still move on a connection |
//! | `rejections` | when a connection that may lead to the wrong node is replaced |
//!
//! | Failure | `permissive` | `enforcing` |
//! |---|---|---|
//! | the other end speaks plaintext | plaintext | refused, and said why |
//! | a certificate is refused, by either end | plaintext, with a warning and a count | refused, and said why |
//! | the files at the start cannot be used | no start: the error names key, file, reason and way out | the same |
//! | files that changed cannot be used | what was read before stays in force, with a warning and a metric | the same |
//!
//! Why it is so: `docs/internals/adr/0032-nodes-know-each-other.md`.

mod connect;
mod figures;
pub mod files;
mod identity;
pub mod progress;
mod refusal;
mod rejections;
mod secret;
pub mod settings;
mod tls;

pub use connect::{ByteStream, Connect, TcpConnect};
pub use identity::PeerTlsError;
pub use rejections::Rejections;
pub use settings::{InvalidSetting, PeerTlsMode, PeerTlsSection};
pub use tls::{PeerTls, Standing};

/// What nodes name as their protocol (ALPN) to each other.
pub const PROTOCOL: &[u8] = b"ledgermq-peer";
/// Says to the node that dialled that it is believed.
pub const WELCOME: u8 = 1;
