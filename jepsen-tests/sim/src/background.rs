//! Starts the broker's background tasks on a simulated replica. [`exclusion`] is the only place that omits one.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_broker::execution::HostedGroup;
use ledgermq_broker::execution::background::{Host, ProcessWork, Task};
use ledgermq_edge::Edge;

const CUT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Simulation {
    OneGroup,
    SeveralGroups,
}

/// The tasks end with the simulated process.
pub fn start(simulation: Simulation, hosted: &Arc<HostedGroup>, edge: Edge) {
    let host =
        Host { edge, cut_interval: CUT_INTERVAL, first_administrator: None, process: ProcessWork::default() };
    host.start(hosted, |task| exclusion(simulation, task).is_none()).detach_all();
}

/// Why the simulation does not run the task. There is no wildcard arm, so that a new task needs a decision.
fn exclusion(simulation: Simulation, task: Task) -> Option<&'static str> {
    match task {
        Task::RestoreHold => Some("it reads the marker files of a real data directory"),
        Task::InitialLevel => Some("it asks the admin service of each member; the simulation sets the level"),
        Task::FirstAdministrator => Some("simulated clusters have no access control"),
        Task::Archiver => Some("it writes to a real directory or bucket"),
        Task::RouteRegistration => Some("it needs the cluster map and a nameserver"),
        Task::Directory | Task::GroupRemoval | Task::Cuts | Task::Histories => {
            (simulation == Simulation::OneGroup).then_some("the edge has no list of broker groups")
        }
        Task::LeaseRenewal => (simulation == Simulation::SeveralGroups)
            .then_some("`cluster::renewal_tests` start it at the instant that they examine"),
        Task::LogTime
        | Task::Timers
        | Task::TransactionChecks
        | Task::DeadLetters
        | Task::Retention
        | Task::SubscriptionExpiry
        | Task::SubjectIndex
        | Task::DeviceSessions
        | Task::TransactionTimeouts
        | Task::TopicGrowth
        | Task::AuditLog
        | Task::LiteTopicExpiry
        | Task::ConsumerGroupExpiry
        | Task::PartitionGroupTimers => None,
    }
}
