//! A LedgerMQ broker process.
//!
//! `execution` is what a leader does for a request, `process` everything around it: directories, ports,
//! announcements, shutdown. What a request changes is applied by `ledgermq_state`, on every replica alike.

mod admin;
mod http;
pub mod offline;
pub mod process;

pub use config::BrokerConfig;
pub use ledgermq_broker_config as config;
pub use ledgermq_leader::{self as execution, defects, memory, metrics};
pub use process::{Broker, BrokerAddrs, RunError, Stage, StartError, run, run_from};

/// Whether the compiler has optimised the broker.
pub const IS_OPTIMISED: bool = !matches!(env!("LEDGERMQ_OPT_LEVEL").as_bytes(), b"0");
