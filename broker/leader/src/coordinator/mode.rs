//! A consumer group is consumed in one mode at a time: by leases of single messages, or by committed offsets.
//!
//! If both ran at once, each kind of consumer would get every message. So consumers of the second kind are idle until
//! those of the first have been gone for [`CLIENT_EXPIRY_MS`]. One log entry then changes the mode and converts the
//! group's progress.
//!
//! | Idle consumer | Learns the reason |
//! |---|---|
//! | wants offsets | when it joins, describes the group or pulls |
//! | wants leases | at the end of its long poll |
//!
//! In a group that prefers leases, the consumers with leases are members. The log records when they leave, so the
//! mode can change without waiting for them to expire.
//!
//! An idle consumer must not learn the group's offsets. It would start at the end of a queue without a committed
//! offset, and skip the unconsumed messages once the mode changes. Without the list of members it takes no queues.

use std::time::Duration;

use hashbrown::HashMap;
use ledgermq_common::ConsumerGroupName;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{ClientHash, ConsumerGroupId, ConsumerGroupView, GroupMode, ModePlan, Typed};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Coordinator;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::long_poll::LongPoll;

const LOG_TARGET: &str = log_target!("coordinator::mode");

const EXPIRY: Duration = Duration::from_millis(CLIENT_EXPIRY_MS);
/// No event signals that the consumers of the other mode have been gone for long enough.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// When this leader last saw a receive of a consumer that is not a member, for each consumer group.
#[derive(Debug)]
pub(super) struct LeaseActivity(Mutex<Activity>);

#[derive(Debug)]
struct Activity {
    since: Instant,
    received: HashMap<ConsumerGroupId, Instant>,
    /// When a conflict of modes was last logged.
    logged: HashMap<ConsumerGroupId, Instant>,
}

impl Default for LeaseActivity {
    fn default() -> Self {
        let (received, logged) = (HashMap::default(), HashMap::default());
        Self(Mutex::new(Activity { since: Instant::now(), received, logged }))
    }
}

impl LeaseActivity {
    /// A new leader assumes for [`EXPIRY`] that every group has consumers with leases.
    pub(super) fn reset(&self) {
        let mut activity = self.0.lock();
        activity.since = Instant::now();
        activity.received.clear();
    }

    fn record(&self, group: ConsumerGroupId) {
        self.0.lock().received.insert(group, Instant::now());
    }

    fn is_recent(&self, group: ConsumerGroupId) -> bool {
        let mut activity = self.0.lock();
        activity.received.retain(|_, at| at.elapsed() < EXPIRY);
        activity.since.elapsed() < EXPIRY || activity.received.contains_key(&group)
    }

    fn should_log(&self, group: ConsumerGroupId) -> bool {
        let mut activity = self.0.lock();
        activity.logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        activity.logged.insert(group, Instant::now()).is_none()
    }
}

/// Changes the mode to offsets for a joining member. Returns the reason if that is not possible.
pub(super) async fn take_offsets(
    coordinator: &Coordinator,
    group: &ConsumerGroupView,
    client: ClientHash,
) -> Result<Option<String>, Ended> {
    let is_leased =
        coordinator.leases.is_recent(group.id) || coordinator.kernel.state.others_receive(group.id, client);
    let is_changed = change_to(&coordinator.kernel, group, GroupMode::Offsets, is_leased).await?;
    Ok((!is_changed).then(|| why_idle(coordinator, group, GroupMode::Offsets)))
}

/// Rejects a caller that would consume by offsets while consumers with leases have the group.
pub(crate) fn check_offsets(
    coordinator: &Coordinator,
    consumer_group: &ConsumerGroupName,
    needs_offsets: bool,
) -> Result<(), Refused> {
    let Some(group) = coordinator.kernel.state.consumer_group(consumer_group.as_str()) else { return Ok(()) };
    let has_idle_members =
        || coordinator.kernel.state.members(group.id).iter().any(|joined| joined.member.consumes_by_offset());
    let is_excluded = coordinator.kernel.state.group_mode(group.id) == GroupMode::Leases
        && if coordinator.kernel.state.pops(group.id) { needs_offsets } else { has_idle_members() };
    if is_excluded {
        return Err(Refused::new(Code::Forbidden, why_idle(coordinator, &group, GroupMode::Offsets)));
    }
    Ok(())
}

/// Waits until the group is consumed by leases, at most until `ends`.
pub(crate) async fn take_leases(
    coordinator: &Coordinator,
    group: &ConsumerGroupView,
    client: ClientHash,
    ends: Instant,
) -> Result<(), Ended> {
    if coordinator.kernel.state.group_mode(group.id) != GroupMode::Leases {
        let mut poll =
            LongPoll::new(&coordinator.kernel, ends, coordinator.kernel.waiters.generations.subscribe());
        let mut why = String::new();
        loop {
            if !poll.next().await? {
                return Err(Refused::new(Code::MessageNotFound, why).into());
            }
            if change_to(&coordinator.kernel, group, GroupMode::Leases, false).await? {
                break;
            }
            why = why_idle(coordinator, group, GroupMode::Leases);
            poll.check_again_within(RECHECK_INTERVAL);
        }
    }
    if !coordinator.kernel.state.is_member(group.id, client) {
        coordinator.leases.record(group.id);
    }
    Ok(())
}

/// Returns whether the group has the wanted mode afterwards.
async fn change_to(
    kernel: &Kernel,
    group: &ConsumerGroupView,
    wanted: GroupMode,
    is_leased: bool,
) -> Result<bool, Ended> {
    let plan = kernel.state.plan_mode(group.id, wanted, is_leased, kernel.now());
    let Some(command) = plan.command().map(Typed::SetGroupMode) else {
        return Ok(plan == ModePlan::InForce);
    };
    match kernel.propose(command.encode(kernel.now())).await?? {
        mode if mode == wanted => {
            let consumer_group = &group.name;
            tracing::info!(
                target: LOG_TARGET, group = %kernel.name, consumer_group, ?mode,
                "changed the mode of a consumer group"
            );
            Ok(true)
        }
        _ => Ok(false),
    }
}

/// Explains, and occasionally logs, why a consumer that wants this mode gets no messages.
fn why_idle(coordinator: &Coordinator, group: &ConsumerGroupView, wanted: GroupMode) -> String {
    const LEASES: &str = "leases (the broker hands out single messages)";
    const OFFSETS: &str = "offsets (clients take queues and commit their position)";
    let (current, idle) = if wanted == GroupMode::Offsets { (LEASES, OFFSETS) } else { (OFFSETS, LEASES) };
    let (setting, wait) = if coordinator.kernel.state.pops(group.id) {
        ("is set to POP and ", "are gone".to_owned())
    } else {
        ("", format!("have been gone for {} s", EXPIRY.as_secs()))
    };
    let why = format!(
        "consumer group {} {setting}is consumed by {current}; consumers that use {idle} get its messages when the \
         others {wait}, or can use another consumer group",
        group.name
    );
    if coordinator.leases.should_log(group.id) {
        tracing::warn!(target: LOG_TARGET, group = %coordinator.kernel.name, "{why}");
    }
    why
}
