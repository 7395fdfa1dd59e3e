//! What the leader of the home does for devices without being asked. Every step follows from the state, so the next
//! leader continues where this one stopped.
//!
//! | Loop | Steps |
//! |---|---|
//! | within this broker group | ends the connections of lost nodes; publishes due wills; removes what has expired; stores the limit on sessions |
//! | with the other broker groups | releases the leases of lost connections; closes unused shares; updates the streams |
//! | the same, for [`backlogs`](super::backlogs) | announces the retention that sessions need; settles closed streams |
//!
//! They are separate so that a broker group without a leader delays no will.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::subjects::{DEFAULT_TOPIC, share_group};
use ledgermq_common::{ConsumerGroupName, GroupId, GroupName, LogIndex, features};
use ledgermq_edge::Edge;
use ledgermq_edge::mqtt::lease_holder;
use ledgermq_edge::request::{CallContext, Code};
use ledgermq_proto::forward::device_request::{Kind as Request, Share};
use ledgermq_state::{BindTopic, ExpireDevices, LimitSessions, Typed};
use tokio::time::{Instant, sleep};

use super::{Mqtt, backlogs, bindings, propose, publish, sessions};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("mqtt::upkeep");

pub(super) const SESSIONS_PER_ENTRY_MAX: usize = 1_000;
const INTERVAL: Duration = Duration::from_secs(1);
/// Between two entries, so that the wills of a lost node leave room for its clients' new connections.
const PAUSE: Duration = Duration::from_millis(10);
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// Between two searches for closed streams that are finished.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CALLS_AT_ONCE: usize = 64;

/// Runs for as long as the broker group is open. It sleeps while this node does not lead, or nothing is bound.
pub(crate) async fn keep_device_sessions(mqtt: Weak<Mqtt>, edge: Edge) {
    let signals =
        mqtt.upgrade().map(|mqtt| (mqtt.kernel.raft_leadership(), Arc::clone(&mqtt.devices.has_work)));
    let Some((mut leadership, has_work)) = signals else { return };
    let active =
        || mqtt.upgrade().filter(|mqtt| mqtt.kernel.leads() && mqtt.kernel.state.bindings().version > 0);
    loop {
        let within = async {
            while let Some(mqtt) = active() {
                let wait = settle(&mqtt, &edge).await.unwrap_or_else(|ended| {
                    tracing::debug!(
                        target: LOG_TARGET, group = %mqtt.kernel.name, ?ended,
                        "the upkeep of device sessions failed; will retry"
                    );
                    INTERVAL
                });
                drop(mqtt);
                sleep(PAUSE).await;
                // The timeout is the normal case.
                let _ = tokio::time::timeout(wait, has_work.notified()).await;
            }
        };
        let across = async {
            let (mut refreshed, mut followed) = (Instant::now(), Followed::new());
            while let Some(mqtt) = active() {
                release_orphans(&mqtt, &edge).await;
                let mut done = close_shares(&mqtt.kernel, &edge).await;
                if mqtt.kernel.state.has_directory() || refreshed.elapsed() >= REFRESH_INTERVAL {
                    (done, refreshed) =
                        (done.and(refresh_streams(&mqtt, &edge, &mut followed).await), Instant::now());
                }
                if let Err(ended) = done {
                    tracing::debug!(
                        target: LOG_TARGET, group = %mqtt.kernel.name, ?ended,
                        "the upkeep of bindings and shares failed; will retry"
                    );
                }
                drop(mqtt);
                sleep(INTERVAL).await;
            }
        };
        let owed = async {
            let (mut announced, mut swept) = (Instant::now(), Instant::now());
            while let Some(mqtt) = active() {
                let sweeps = swept.elapsed() >= SWEEP_INTERVAL;
                let mut done = backlogs::settle_closed(&mqtt, &edge, sweeps).await;
                if sweeps {
                    swept = Instant::now();
                }
                let is_changed = mqtt.kernel.state.retention_wanted_by_sessions()
                    != mqtt.kernel.state.retention_for_sessions();
                if is_changed || announced.elapsed() >= REFRESH_INTERVAL {
                    (done, announced) =
                        (done.and(backlogs::announce_retention(&mqtt.kernel, &edge).await), Instant::now());
                }
                if let Err(ended) = done {
                    tracing::debug!(
                        target: LOG_TARGET, group = %mqtt.kernel.name, ?ended,
                        "the upkeep of sessions' backlogs failed; will retry"
                    );
                }
                drop(mqtt);
                sleep(INTERVAL).await;
            }
        };
        // Biased, so that the simulation is deterministic.
        tokio::select! {
            biased;
            () = within => {}
            () = across => {}
            () = owed => {}
        }
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = has_work.notified() => {}
        }
    }
}

/// Proposes at most one entry for each step, and returns how long there is nothing more to do.
async fn settle(mqtt: &Mqtt, edge: &Edge) -> Result<Duration, Ended> {
    let (state, guard) = (&mqtt.kernel.state, edge.guard());
    let bytes = mqtt.kernel.settings.sessions_memory_bytes;
    if state.feature_level() >= features::SESSION_MEMORY && state.device_stats().sessions_bytes_max != bytes {
        propose(&mqtt.kernel, Typed::LimitSessions(LimitSessions { bytes })).await?;
        tracing::info!(
            target: LOG_TARGET, bytes,
            "this leader's mqtt.sessions_memory_bytes is now the limit on sessions"
        );
    }
    let mut owners = state.device_owners().into_iter();
    if let Some(owner) = owners.find(|owner| mqtt.devices.nodes.is_lost(mqtt.kernel.term(), *owner)) {
        let epochs = state.device_epochs(owner, SESSIONS_PER_ENTRY_MAX);
        tracing::info!(
            target: LOG_TARGET,
            node = owner.node,
            connections = epochs.len(),
            "ending the device connections of a lost node"
        );
        let silent_ms = mqtt.devices.nodes.silence_of(owner).as_millis() as u64;
        sessions::lose(
            mqtt,
            &epochs,
            Some(UnixMillis(mqtt.kernel.now().get().saturating_sub(silent_ms + 1))),
        )
        .await?;
    }
    let next_expiry = || state.next_device_expiry().filter(|_| mqtt.kernel.may_expire_by_log_time());
    if next_expiry().is_some_and(|at| at <= mqtt.kernel.now()) {
        propose(&mqtt.kernel, Typed::ExpireDevices(ExpireDevices { max: SESSIONS_PER_ENTRY_MAX as u32 }))
            .await?;
    }
    // Without the users, every will would be dropped as unauthorized.
    if !guard.lets_everybody_in() && guard.changed().is_none() {
        return Ok(INTERVAL);
    }
    let due = state.due_wills(mqtt.kernel.now(), SESSIONS_PER_ENTRY_MAX);
    if !due.is_empty() {
        publish::publish_wills(mqtt, guard, due).await?;
    }
    let next = state.next_will().into_iter().chain(next_expiry()).min();
    Ok(next.map_or(INTERVAL, |at| {
        Duration::from_millis(at.saturating_ms_since(mqtt.kernel.now())).min(INTERVAL)
    }))
}

/// If this fails or the leader changes, the leases expire by themselves.
async fn release_orphans(mqtt: &Mqtt, edge: &Edge) {
    let orphans = std::mem::take(&mut *mqtt.devices.orphans.lock());
    for sessions in orphans.chunks(CALLS_AT_ONCE) {
        let releases = sessions.iter().map(async |session| {
            let client_id = lease_holder(&session.client_id, session.epoch);
            let context = CallContext { client_id, ..CallContext::internal(CALL_TIMEOUT) };
            for subscription in &session.state.subscriptions {
                if let Some(name) = share_group(&subscription.filter) {
                    edge.clients().terminate_client(&context, ConsumerGroupName::parse(&name).ok()).await;
                }
            }
        });
        join_all(releases.collect::<Vec<_>>()).await;
    }
}

async fn close_shares(kernel: &Kernel, edge: &Edge) -> Result<(), Ended> {
    for (number, consumer_group) in kernel.state.unused_shares(SESSIONS_PER_ENTRY_MAX) {
        let (share, context) =
            (Share { consumer_group, number, ..Share::default() }, CallContext::internal(CALL_TIMEOUT));
        let cluster = edge.router().cluster(&context).await.map_err(ledgermq_edge::request::Refused::from)?;
        let others: Vec<&GroupName> = cluster.groups.keys().filter(|group| **group != kernel.name).collect();
        for group in others {
            match edge.mqtt().call_devices(group, &context, Request::CloseShare(share.clone())).await {
                // A broker group below the feature level has no share.
                Err(refused) if refused.code != Code::PreconditionFailed => return Err(refused.into()),
                _ => {}
            }
        }
        bindings::close_share(kernel, &share).await?;
    }
    Ok(())
}

/// By bound topic: the versions of its directory entry and of the bindings when its streams were last compared.
type Followed = BTreeMap<String, (Option<LogIndex>, u64)>;

/// Follows bound topics that have grown, spread to another broker group, or were deleted or created again. Below the
/// feature level of the directory, that needs asking every broker group each time.
async fn refresh_streams(mqtt: &Mqtt, edge: &Edge, followed: &mut Followed) -> Result<(), Ended> {
    let (context, known) = (&CallContext::internal(CALL_TIMEOUT), mqtt.kernel.state.bindings());
    if mqtt.kernel.state.topic(DEFAULT_TOPIC).is_none() && mqtt.kernel.state.device_stats().connected > 0 {
        edge.mqtt().bind_default_topic(context).await?;
    }
    if !mqtt.kernel.state.has_directory() {
        return refresh(mqtt, edge, known.topics.keys().cloned().collect(), None).await;
    }
    let cluster = edge.router().cluster(context).await.map_err(ledgermq_edge::request::Refused::from)?;
    followed.retain(|topic, _| known.topics.contains_key(topic));
    let mut changed = Vec::new();
    for (topic, binding) in &known.topics {
        let listed = mqtt.kernel.state.catalog_topic(topic).map(|(_, listed)| listed);
        let versions = (listed.as_ref().map(|listed| listed.version), known.version);
        let is_gone = |group: &str| !cluster.groups.contains_key(group);
        if followed.get(topic) == Some(&versions)
            && !binding.streams.iter().any(|stream| is_gone(&stream.group))
        {
            continue;
        }
        let parts = listed.iter().flat_map(|listed| &listed.entry.parts).filter(|part| part.queues > 0);
        let groups =
            parts.filter_map(|part| Some(cluster.group_by_id(GroupId(part.group))?.name.to_string()));
        let groups = groups.chain(binding.streams.iter().map(|stream| stream.group.clone())).collect();
        changed.push(async move {
            refresh(mqtt, edge, vec![topic.clone()], Some(groups)).await.map(|()| (topic.clone(), versions))
        });
    }
    let results = join_all(changed).await;
    followed.extend(results.iter().flatten().cloned());
    results.into_iter().try_for_each(|result| result.map(drop))
}

/// Gives the topics the streams of their queues in these broker groups, or in all.
async fn refresh(
    mqtt: &Mqtt,
    edge: &Edge,
    topics: Vec<String>,
    groups: Option<Vec<String>>,
) -> Result<(), Ended> {
    let is_chosen =
        |name: &str| groups.as_ref().is_none_or(|groups| groups.iter().any(|group| group == name));
    let all =
        edge.mqtt().describe_queues(&CallContext::internal(CALL_TIMEOUT), is_chosen, topics.clone()).await?;
    let mut result = Ok(());
    for topic in topics {
        let parts = all.iter().filter(|part| part.topic == topic).cloned().collect();
        let command =
            BindTopic { topic: topic.clone(), home: mqtt.kernel.name.to_string(), parts, is_refresh: true };
        if command.applied_to(&mqtt.kernel.state.bindings(), mqtt.kernel.now()).is_some() {
            let set = bindings::set_streams(mqtt, command).await;
            if let Err(Ended::Refused(refused)) = &set {
                tracing::warn!(target: LOG_TARGET, topic, %refused, "subscribers cannot read the new queues");
            }
            result = result.and(set);
        }
    }
    result
}
