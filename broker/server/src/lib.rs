//! A LedgerMQ broker process.
//!
//! [`execution`] is the crate `ledgermq_leader`: what a leader does for a request. What a request changes is applied
//! by `ledgermq_state`, on every replica alike. This crate is everything around them; a folder imports only those
//! above it.
//!
//! | Folder | Content |
//! |---|---|
//! | `node` | the data directory, the cluster map, the replicas and their repair, and the balancing of leaders |
//! | [`offline`] | recovery and export, without a running broker |
//! | `admin` | membership, upgrades, backups and the archive |
//! | `http` | health and metrics |
//! | [`process`] | startup, ports, announcements, restore and shutdown |

mod admin;
mod http;
mod node;
pub mod offline;
pub mod process;

pub use config::BrokerConfig;
pub use ledgermq_broker_config as config;
pub use ledgermq_leader::{self as execution, defects, memory, metrics};
pub use process::{Broker, BrokerAddrs, RunError, Stage, StartError, run, run_from};

/// Whether the compiler has optimised the broker.
pub const IS_OPTIMISED: bool = !matches!(env!("LEDGERMQ_OPT_LEVEL").as_bytes(), b"0");
