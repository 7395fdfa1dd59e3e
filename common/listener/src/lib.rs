//! The ports of a node: the one for clients, and the one for other nodes.
//!
//! RocketMQ 5 SDKs reach a node on a single port: some speak TLS unless told otherwise, some speak
//! plaintext, and some put their whole access-point list into `:authority` and the TLS server name, which
//! HTTP/2 and TLS libraries refuse. [`ClientListener`] takes them all and hands plain byte streams to the gRPC server.
//!
//! ```text
//! accept ─► handshake task (deadline) ─► ClientStream ─► tonic
//!            first byte 0x16: TLS,         authority repair
//!            as a client or as a node
//!            otherwise: plaintext          or pass-through
//!            HTTP/2 preface awaited
//! ```
//!
//! | Folder | What it is |
//! |---|---|
//! | `accept` | bind, the accept loop, one short task per new connection |
//! | `handshake` | what that task does |
//! | `admission`, `settings` | the balancers and client certificates of all ports of a node |
//! | `proxy` | the PROXY header |
//! | `trust`, `revocation_lists`, `trust_files`, `verifier` | which client certificates are valid; the files that say so; one handshake |
//! | `stream` | what the gRPC server gets for a connection |
//! | `certificate` | where the certificate comes from; made at first start, reloaded when replaced |
//! | `expiry` | when that certificate expires, as a metric |
//! | `authority` | rewrites header blocks of connections whose authority is a list |
//! | `server_name` | the TLS handshake of clients whose server name is a list, and what a client offers |
//! | `limits` | every bound of this crate |
//! | `request_memory` | the memory that the unfinished requests of all ports share |
//! | `open_files`, `budget` | the process's limit on file descriptors, and how its ports share them |
//!
//! | Failure | What happens |
//! |---|---|
//! | a client stalls in the TLS handshake or before the HTTP/2 preface | closed at the handshake deadline |
//! | more clients are in that phase than the limit | the one that stalls longest is closed, after a short patience |
//! | more connections than the limit | the new one is reset, so that its client tries another node; a warning and a metric say so |
//! | the process is out of file descriptors | accepting pauses and goes on; connections live on |
//! | bytes that are neither TLS nor HTTP/2 | passed on: the HTTP/2 server refuses them |
//! | the certificate is replaced by an unreadable one | the old one stays, with a warning |
//!
//! How nodes know each other is in `peers`. A nameserver has one port for clients and for brokers that register:
//! there a node is told by the protocol that its TLS handshake names.

mod accept;
mod admission;
mod authority;
mod budget;
mod certificate;
mod expiry;
mod handshake;
mod limits;
mod open_files;
pub mod proxy;
mod request_memory;
mod revocation_lists;
mod server_name;
pub mod settings;
mod stream;
mod trust;
mod trust_files;
mod verifier;

pub use accept::{BindError, ClientListener, Incoming, ListenerCounters, SocketError};
pub use admission::Admission;
pub use authority::AuthorityRepairStream;
pub use budget::ConnectionBudget;
pub use certificate::{CertificateError, CertificateSource, TlsMode};
pub use expiry::ServedCertificate;
pub use ledgermq_peers::delegate_writes;
pub use limits::ListenerLimits;
pub use open_files::raise_open_file_limit;
pub use request_memory::{MemoryExhausted, REQUEST_MEMORY_BYTES_MAX, RequestMemory, Reservation};
pub use stream::{ClientConnectInfo, ClientStream, ResetWatch};
pub use trust::AdmissionError;
