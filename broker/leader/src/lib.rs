//! What the leader of a broker group does: it executes requests and runs background tasks.
//!
//! The crate is a kernel and features. Each feature has a folder and a struct with its private leader state, and
//! imports only the rows above its own. `common/types/tests/layers.rs` enforces the order.
//!
//! | Folder | Content |
//! |---|---|
//! | [`defects`], [`memory`], [`metrics`], [`agreement`] | of the whole process: injected bugs, the allocator, counters, the agreed time |
//! | `kernel`, `traffic` | proposals, the read barrier, long polls and records; the samples of rates and lag |
//! | `consumers`, `timers`, `transactions`, `access` | consumer groups and filters; delayed messages; half messages; users and quotas |
//! | `topics`, `audit_log`, `messages`, `retention` | topics and their settings; audit events; queries; expiry, compaction and eviction |
//! | `offsets`, `produce`, `directory`, `backup` | pulls and commits; sends; the directory and the partition catalog; cuts |
//! | `coordinator`, `record_batches` | members, locks and modes of consumer groups; fetches and seeks |
//! | `delivery`, `kafka`, `mqtt` | receives, acknowledgements and dead letters; what only these protocols need |
//! | `growth`, `histories` | more queues for a topic; positions after another group's recovery |
//! | `removal`, `inspect` | leaving the cluster; monitoring calls and traces |
//! | `hosted` | the assembly, the dispatch tables, the list of tasks, and the events where features meet |
//!
//! Everything a client observes goes through the log. What is read here without it (a topic's
//! settings, the plan of a receive) is only used to build a command that apply judges again, or is
//! state this leader has applied in its own term.

/// The target of a module's log events. Operators' log filters name it, so it stays when the code moves.
macro_rules! log_target {
    ($module:literal) => {
        concat!("ledgermq_broker::execution::", $module)
    };
}

mod access;
pub mod agreement;
mod audit_log;
mod backup;
mod consumers;
mod coordinator;
pub mod defects;
mod delivery;
mod directory;
mod growth;
mod histories;
mod hosted;
mod inspect;
mod kafka;
mod kernel;
pub mod memory;
mod messages;
pub mod metrics;
mod mqtt;
mod offsets;
mod produce;
mod record_batches;
mod removal;
mod retention;
mod timers;
mod topics;
mod traffic;
mod transactions;

pub use access::users::FirstAdministrator;
pub use directory::group_list;
pub use hosted::background::{self, renew_leases};
pub use hosted::events::WakeLongPolls;
pub use hosted::executor::Executor;
pub use hosted::{HostedGroup, roster};
pub use kernel::Parts;
pub use kernel::blocking::Blocking;
pub use kernel::bucket::cache::BlockCache;
pub use kernel::bucket::{BucketCall, Buckets, Tiering, TieringSettings};
pub use kernel::errors::Ended;
pub use kernel::figures::Consumption;
pub use kernel::records::Records;
pub use kernel::settings::{AutoCreation, EntryLimits, RetentionSettings, Settings, TransactionSettings};
pub use kernel::waiters::{PollingFull, WaiterCount, Waiters};
pub use retention::expiry::RetentionPass;
pub use retention::size_limit::retained_snapshots_max;
pub use retention::tiering::TieringStatus;
pub use topics::naming::{consumer_group as describe_consumer_group, describe_view as describe_topic};
pub use traffic::History;
