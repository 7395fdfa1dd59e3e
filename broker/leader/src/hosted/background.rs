//! The background tasks of a replica: their list, and the runner that the broker and the simulation share.
//!
//! A new task is one row of [`Task`] and one arm of [`Host::work`]. Every broker then runs it, and the simulation
//! does not compile until it runs the task or says why it cannot. Each task checks by itself whether its replica
//! leads.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use ledgermq_edge::Edge;
use tokio::task::JoinSet;

use super::{HostedGroup, time};
use crate::access::users::FirstAdministrator;
use crate::{
    access, audit_log, backup, consumers, coordinator, delivery, directory, growth, histories, kafka, mqtt,
    removal, retention, timers, transactions,
};

macro_rules! tasks {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Task {
            $($(#[$doc])* $name,)*
        }

        impl Task {
            /// In the order in which they start.
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

tasks! {
    /// Ends the hold on requests when a restored or recovered group is replicated.
    RestoreHold,
    /// Starts a new group at the newest feature level that all its members know.
    InitialLevel,
    /// Gives up leadership while the clock is wrong, and sets back a log time that is ahead.
    LogTime,
    /// Fires delayed messages.
    Timers,
    /// Asks producers about half messages.
    TransactionChecks,
    /// Moves messages without remaining attempts to their dead-letter queues.
    DeadLetters,
    /// Expires, compacts, relocates and evicts messages, and purges the log.
    Retention,
    /// Removes the filters of consumers that have left.
    SubscriptionExpiry,
    /// Renews the leases of connected consumers.
    LeaseRenewal,
    /// Indexes messages by their MQTT topic names.
    SubjectIndex,
    /// Expires MQTT sessions and publishes wills.
    DeviceSessions,
    /// Ends Kafka transactions that have timed out or were left unfinished.
    TransactionTimeouts,
    /// Adds queues to topics, and drains their old generations.
    TopicGrowth,
    /// Finishes the operations of the directory, and imports topics into it.
    Directory,
    /// Drains a broker group that is being removed.
    GroupRemoval,
    /// Logs cuts of all broker groups.
    Cuts,
    /// Moves Kafka offsets and MQTT cursors back after another broker group was restored or recovered.
    Histories,
    /// Appends submitted events to the audit log.
    AuditLog,
    /// Removes idle lite topics.
    LiteTopicExpiry,
    /// Expires the members and queue locks of consumer groups.
    ConsumerGroupExpiry,
    /// Runs the timers of Kafka's consumer groups.
    PartitionGroupTimers,
    /// Creates the configured administrator in a cluster that has none.
    FirstAdministrator,
    /// Uploads the log to the archive.
    Archiver,
    /// Registers the routes of the group with the nameservers.
    RouteRegistration,
}

pub type Work = BoxFuture<'static, ()>;

/// What the tasks need from the process or simulation that hosts the replica.
pub struct Host {
    pub edge: Edge,
    pub cut_interval: Duration,
    /// Set for the group that stores the users, if one is configured.
    pub first_administrator: Option<FirstAdministrator>,
    pub process: ProcessWork,
}

/// The tasks that use the files, the cluster map or the connections of a broker process. One that is `None` has
/// nothing to do.
#[derive(Default)]
pub struct ProcessWork {
    pub restore_hold: Option<Work>,
    pub initial_level: Option<Work>,
    pub archiver: Option<Work>,
    pub route_registration: Option<Work>,
}

impl Host {
    /// Starts each task that `runs` accepts. Dropping the result aborts them.
    #[must_use]
    pub fn start(mut self, hosted: &Arc<HostedGroup>, runs: impl Fn(Task) -> bool) -> JoinSet<()> {
        Task::ALL.iter().filter(|task| runs(**task)).filter_map(|task| self.work(*task, hosted)).collect()
    }

    fn work(&mut self, task: Task, hosted: &Arc<HostedGroup>) -> Option<Work> {
        let edge = self.edge.clone();
        Some(match task {
            Task::RestoreHold => self.process.restore_hold.take()?,
            Task::InitialLevel => self.process.initial_level.take()?,
            Task::LogTime => time::keep_time(Arc::downgrade(hosted)).boxed(),
            Task::Timers => timers::delayed::fire_timers(Arc::downgrade(&hosted.timers)).boxed(),
            Task::TransactionChecks => {
                transactions::check_back::check_transactions(Arc::downgrade(&hosted.transactions)).boxed()
            }
            Task::DeadLetters => {
                delivery::dead_letters::dead_letter_exhausted(Arc::downgrade(&hosted.kernel)).boxed()
            }
            Task::Retention => retention::expiry::keep_retention(Arc::downgrade(&hosted.retainer)).boxed(),
            Task::SubscriptionExpiry => {
                consumers::subscriptions::watch_subscriptions(Arc::downgrade(&hosted.consumers)).boxed()
            }
            Task::LeaseRenewal => delivery::renewal::renew_leases(Arc::downgrade(&hosted.delivery)).boxed(),
            Task::SubjectIndex => mqtt::indexing::index_subjects(Arc::downgrade(&hosted.mqtt)).boxed(),
            Task::DeviceSessions => {
                mqtt::upkeep::keep_device_sessions(Arc::downgrade(&hosted.mqtt), edge).boxed()
            }
            Task::TransactionTimeouts => {
                kafka::producers::sweep::sweep_transactions(Arc::downgrade(&hosted.kernel), edge).boxed()
            }
            Task::TopicGrowth => growth::grow_topics(Arc::downgrade(&hosted.resizer), edge).boxed(),
            Task::Directory => {
                directory::upkeep::keep_directory(Arc::downgrade(&hosted.kernel), edge).boxed()
            }
            Task::GroupRemoval => removal::leave_cluster(Arc::downgrade(&hosted.remover), edge).boxed(),
            Task::Cuts => backup::take_cuts(Arc::downgrade(&hosted.backup), edge, self.cut_interval).boxed(),
            Task::Histories => histories::follow_histories(Arc::downgrade(&hosted.follower), edge).boxed(),
            Task::AuditLog => {
                audit_log::append::keep_audit_log(Arc::downgrade(&hosted.audit_log), edge).boxed()
            }
            Task::LiteTopicExpiry => delivery::lite::sweep_lite(Arc::downgrade(&hosted.delivery)).boxed(),
            Task::ConsumerGroupExpiry => {
                coordinator::sweep_consumer_groups(Arc::downgrade(&hosted.coordinator)).boxed()
            }
            Task::PartitionGroupTimers => kafka::partition_groups::timers::coordinate_partition_groups(
                Arc::downgrade(&hosted.kafka),
                edge,
            )
            .boxed(),
            Task::FirstAdministrator => access::users::make_first_administrator(
                Arc::downgrade(&hosted.kernel),
                self.first_administrator.take()?,
            )
            .boxed(),
            Task::Archiver => self.process.archiver.take()?,
            Task::RouteRegistration => self.process.route_registration.take()?,
        })
    }
}

/// [`Task::LeaseRenewal`] alone.
pub fn renew_leases(hosted: Weak<HostedGroup>) -> impl Future<Output = ()> {
    delivery::renewal::renew_leases(
        hosted.upgrade().map_or_else(Weak::new, |hosted| Arc::downgrade(&hosted.delivery)),
    )
}
