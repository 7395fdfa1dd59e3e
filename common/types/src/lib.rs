//! The vocabulary every LedgerMQ crate shares: numbers with a type of their own, limits, and the
//! clock; and what commands read and print. No socket or thread is opened here.

pub mod audit;
pub mod audit_copy;
pub mod audit_log;
pub mod body;
pub mod clock;
pub mod coalescing;
pub mod config;
pub mod crash;
pub mod delay_levels;
pub mod devices;
pub mod features;
pub mod group_config;
pub mod group_options;
pub mod headers;
pub mod ids;
pub mod input;
pub mod limits;
pub mod local_window;
pub mod message;
pub mod name_rules;
pub mod names;
pub mod newer;
pub mod output;
pub mod pauses;
pub mod printable;
pub mod queue_layout;
pub mod quota;
pub mod recall_handle;
pub mod receipt_handle;
pub mod remoting_fields;
pub mod rocketmq_names;
// Only brokers use it. The rest of this crate is a dependency of the SDK and must compile on every platform.
#[cfg(target_os = "linux")]
pub mod steady_clock;
pub mod subjects;
pub mod time_args;
pub mod times;
pub mod topic_config;
pub mod topic_stamp;
pub mod transaction_id;

pub use features::FeatureLevel;
pub use ids::{GroupId, LogIndex, NodeId, PhysicalOffset, QueueId, QueueOffset, ResetMark, Term};
pub use name_rules::NameRules;
pub use names::{ConsumerGroupName, GroupName, TopicName};
pub use newer::Newer;
pub use queue_layout::QueueLayout;
pub use receipt_handle::ReceiptHandle;
pub use transaction_id::TransactionId;

/// The number of this release, which is the version of the `ledgermq` package. The libraries have their own.
pub const RELEASE: &str = "0.6.0";
