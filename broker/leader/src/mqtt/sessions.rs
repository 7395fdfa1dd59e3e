//! The requests of a connection, apart from publishing.
//!
//! A takeover has these steps:
//!
//! 1. The node of the old connection is told to close it.
//! 2. If that node is alive, it gets a second to store its last messages and its progress. Otherwise a quick reconnect
//!    would be sent acknowledged messages again.
//! 3. One entry fences the old connection, stores its will if that is due, and accepts the new connection.

use std::time::Duration;

use ledgermq_access::Principal;
use ledgermq_access::subject::SESSIONS;
use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{
    FILTERS_PER_REQUEST_MAX, IN_FLIGHT_MAX, Progress, STREAMS_MAX, ScanPosition, Source, Subscription, Will,
};
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::{SUBJECT_BYTES_MAX, check_filter, share_group, split_share};
use ledgermq_edge::mqtt::{check_client_id, check_message, wire};
use ledgermq_edge::policy::users::{Guard, Intent};
use ledgermq_edge::request::{CallContext, Code, NotExecuted, Refused};
use ledgermq_proto::forward::device_reply::{self as reply, Kind as Reply};
use ledgermq_proto::forward::{device, device_request as request};
use ledgermq_state::{
    ChangeSubscriptions, ConnectOutcome, Connecting, ConnectionEnd, DeviceSession, DeviceStats,
    DisconnectDevices, Proposal, ReportProgress, SessionReport, SubscribeOutcome, Typed,
};

use super::nodes::Notice;
use super::{Mqtt, bad_request, bindings, keeps_backlogs, propose, publish};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("mqtt::sessions");

/// Two devices with one client id take over from each other for ever. Each such takeover waits until the connection
/// is this old.
const TAKEOVER_INTERVAL_MS: u64 = 1_000;
/// Each further attempt follows a change of the session, or a will that became due meanwhile.
const CONNECT_ATTEMPTS_MAX: usize = 4;

pub(super) async fn connect(
    mqtt: &Mqtt,
    guard: &Guard,
    context: &CallContext,
    request: &request::Connect,
) -> Result<Reply, Ended> {
    let mut head = connecting(&mqtt.kernel, guard, context, request)?;
    mqtt.devices.nodes.record_heartbeat(mqtt.kernel.term(), head.owner);
    let checks_user = head.checks_user;
    let may_take = |old: &DeviceSession| {
        checks_user && !old.admits(context.origin().0) && may_take_session(&mqtt.kernel, guard, context, old)
    };
    let old = mqtt.kernel.state.device_session(&head.client_id).filter(|old| {
        let is_retry = old.owner == head.owner && old.number >= head.number;
        old.is_connected && !is_retry && (!checks_user || old.admits(&head.user) || may_take(old))
    });
    if let Some(old) = old {
        head.takes_over = true;
        slow_down_repeats(&mqtt.kernel, &old, &head).await;
        mqtt.devices.nodes.hand_over(&mqtt.kernel, &old).await;
    }
    mqtt.kernel.record_pauses().await?;
    for _ in 0..CONNECT_ATTEMPTS_MAX {
        if context.remaining().is_zero() {
            return Err(NotExecuted::DeadlinePassed.into());
        }
        let _placing = mqtt.devices.placing.read().await;
        let now = mqtt.kernel.now().max(mqtt.kernel.state.now());
        let old = mqtt.kernel.state.device_session(&head.client_id).filter(|old| {
            old.is_will_due(now, head.clean_start) && (old.owner != head.owner || old.number < head.number)
        });
        let taken = mqtt.kernel.state.device_session(&head.client_id).filter(|old| may_take(old));
        head.checks_user = checks_user && taken.is_none();
        head.will_of = old.as_ref().map_or(0, |old| old.epoch);
        let will = Vec::from_iter(old.and_then(|old| publish::will_record(mqtt, guard, &old)));
        match mqtt.kernel.propose(Proposal::ConnectDevice(head.encode(now, &will))).await?? {
            ConnectOutcome::Connected { session, replaced } => {
                if let Some(old) = &replaced {
                    mqtt.devices.nodes.notify(old.owner, old.epoch, Notice::TakenOver);
                }
                if let Some(old) = taken {
                    let parameters = json!({ "client_id": old.client_id, "owner": old.user, "resumed": session.is_resumed });
                    let event =
                        AuditEvent::new("take over session", &session_resource(&old), fields(parameters));
                    guard.note_change(context, event);
                }
                mqtt.devices.add_orphans(replaced);
                mqtt.devices.has_work.notify_one();
                return Ok(connected(&mqtt.kernel, &session));
            }
            ConnectOutcome::Stale => {}
            ConnectOutcome::Fenced => return Ok(Reply::Fenced(true)),
            ConnectOutcome::OfAnotherUser => {
                let why = format!("client id \"{}\" has a session of another user", excerpt(&head.client_id));
                let resource =
                    mqtt.kernel.state.device_session(&head.client_id).map(|old| session_resource(&old));
                guard.deny(context, ("take over session", &resource.unwrap_or_default()), why.clone())?;
                return Err(Refused::new(Code::Unauthorized, why).into());
            }
            ConnectOutcome::Full => {
                let DeviceStats { sessions, sessions_bytes_max: limit, .. } =
                    mqtt.kernel.state.device_stats();
                let why = format!(
                    "{sessions} sessions have reached the limit of {limit} bytes; delete unused sessions, or raise \
                     mqtt.sessions_memory_bytes, which needs feature level {}",
                    ledgermq_common::features::SESSION_MEMORY
                );
                return Err(Refused::new(Code::TooManyRequests, why).into());
            }
        }
    }
    Err(Refused::new(Code::HaNotAvailable, "other connections with this client id keep changing the session")
        .into())
}

/// A session changes its owner by a rule. That of a deleted user also goes to a principal that may make all of its
/// subscriptions, so that none of its messages is skipped.
fn may_take_session(kernel: &Kernel, guard: &Guard, context: &CallContext, old: &DeviceSession) -> bool {
    let is_orphan =
        !Principal::from(old.user.as_str()).is_external() && kernel.state.user(&old.user).is_none();
    let may_subscribe = |filter: &str| {
        let (bindings, (_, filter)) = (kernel.state.bindings(), split_share(filter));
        guard.allows_subject(context, Intent::Subscribe(bindings.topic_of(filter)), filter)
    };
    (is_orphan && old.state.subscriptions.iter().all(|of| may_subscribe(&of.filter)))
        || guard.may_take_session(context, &old.user)
}

fn session_resource(session: &DeviceSession) -> String {
    format!("Mqtt:{SESSIONS}{}/{}", session.user, session.client_id)
}

fn connecting(
    kernel: &Kernel,
    guard: &Guard,
    context: &CallContext,
    request: &request::Connect,
) -> Result<Connecting, Refused> {
    check_client_id(&context.client_id)?;
    let will = request.will.clone().map(wire::read_message);
    if let Some(message) = &will {
        check_message(message)?;
        if !guard.lets_everybody_in() {
            let bindings = kernel.state.bindings();
            guard.authorize_subject(
                context,
                Intent::Produce(bindings.topic_of(&message.subject)),
                &message.subject,
            )?;
        }
    }
    Ok(Connecting {
        client_id: context.client_id.clone(),
        user: context.asker.as_ref().map(|principal| principal.user.to_string()).unwrap_or_default(),
        address: context.peer.map(|peer| peer.to_string()).unwrap_or_default(),
        owner: wire::read_owner(request.owner),
        number: request.number,
        clean_start: request.clean_start,
        expiry_s: request.expiry_s,
        will: will.map(|message| Will { message, delay_s: request.will_delay_s }),
        checks_user: !guard.lets_everybody_in(),
        ..Connecting::default()
    })
}

async fn slow_down_repeats(kernel: &Kernel, old: &DeviceSession, new: &Connecting) {
    let left_ms = TAKEOVER_INTERVAL_MS.saturating_sub(kernel.now().saturating_ms_since(old.since));
    if old.takes_over && left_ms > 0 {
        tracing::warn!(
            target: LOG_TARGET,
            client_id = excerpt(&new.client_id),
            connected = old.address,
            connecting = new.address,
            "connections keep taking over one session; give each device its own client id"
        );
        tokio::time::sleep(Duration::from_millis(left_ms)).await;
    }
}

fn connected(kernel: &Kernel, session: &DeviceSession) -> Reply {
    let state = session.state.clone();
    Reply::Connected(reply::Connected {
        epoch: session.epoch,
        is_resumed: session.is_resumed,
        subscriptions: state.subscriptions.into_iter().map(wire::write_subscription).collect(),
        progress: Some(wire::write_progress(state.progress)),
        held_ids: state.held_ids.into_iter().map(u32::from).collect(),
        bindings_version: kernel.state.bindings().version,
    })
}

pub(super) async fn subscribe(
    kernel: &Kernel,
    guard: &Guard,
    context: &CallContext,
    request: &request::Subscribe,
) -> Result<Reply, Ended> {
    let wanted: Vec<Subscription> =
        request.subscriptions.iter().cloned().map(wire::read_subscription).collect();
    check_filters(wanted.iter().map(|wanted| &wanted.filter))?;
    let bindings = kernel.state.bindings();
    // With other bindings apply rejects the command, and the edge authorizes the filters again.
    if !guard.lets_everybody_in() && bindings.version <= request.bindings_version {
        for text in wanted.iter().map(|wanted| &wanted.filter) {
            let filter = split_share(text).1;
            match share_group(text) {
                Some(group) => guard.authorize_share(context, bindings.topics_of(filter), &group, filter)?,
                None => {
                    guard.authorize_subject(context, Intent::Subscribe(bindings.topic_of(filter)), filter)?
                }
            }
        }
    }
    let is_stored = keeps_backlogs(kernel);
    let command = ChangeSubscriptions {
        wants_retained: (0..)
            .zip(&wanted)
            .filter(|(_, of)| is_stored && of.retained_as_of > 0)
            .map(|(at, _)| at)
            .collect(),
        epoch: request.epoch,
        sequence: request.sequence,
        add: wanted.into_iter().map(|wanted| (wanted.filter, wanted.options)).collect(),
        remove: Vec::new(),
        ends: request.ends.clone(),
        bindings_version: request.bindings_version,
    };
    change_subscriptions(kernel, command).await
}

pub(super) async fn unsubscribe(kernel: &Kernel, request: &request::Unsubscribe) -> Result<Reply, Ended> {
    check_filters(request.filters.iter())?;
    let (epoch, sequence, remove) = (request.epoch, request.sequence, request.filters.clone());
    change_subscriptions(
        kernel,
        ChangeSubscriptions { epoch, sequence, remove, ..ChangeSubscriptions::default() },
    )
    .await
}

async fn change_subscriptions(kernel: &Kernel, command: ChangeSubscriptions) -> Result<Reply, Ended> {
    match propose(kernel, Typed::ChangeSubscriptions(command)).await? {
        SubscribeOutcome::Subscribed { subscriptions, as_of } => {
            let subscriptions = subscriptions.into_iter().map(wire::write_subscription).collect();
            Ok(Reply::Subscribed(reply::Subscribed { subscriptions, as_of }))
        }
        SubscribeOutcome::Stale => Ok(bindings::all(kernel)),
        SubscribeOutcome::Fenced => Ok(Reply::Fenced(true)),
    }
}

fn check_filters<'a>(mut filters: impl ExactSizeIterator<Item = &'a String>) -> Result<(), Refused> {
    if filters.len() > FILTERS_PER_REQUEST_MAX {
        let count = filters.len();
        return Err(bad_request(format!(
            "the request has {count} filters; the limit is {FILTERS_PER_REQUEST_MAX}"
        )));
    }
    filters.try_for_each(|filter| check_filter(filter).map_err(bad_request))
}

pub(super) async fn report(kernel: &Kernel, request: &request::Report) -> Result<Reply, Ended> {
    let sessions = request.sessions.iter().map(|it| {
        let progress = checked_progress(kernel, it.progress.clone().unwrap_or_default())?;
        Ok(SessionReport { epoch: it.epoch, sequence: it.sequence, progress })
    });
    let sessions = sessions.collect::<Result<_, Refused>>()?;
    let fenced = propose(kernel, Typed::ReportProgress(ReportProgress { sessions })).await?;
    Ok(Reply::Reported(reply::Reported { fenced }))
}

pub(super) async fn disconnect(mqtt: &Mqtt, request: &request::Disconnect) -> Result<Reply, Ended> {
    let end = ConnectionEnd {
        epoch: request.epoch,
        publishes_will: request.publishes_will,
        expiry_s: request.expiry_s,
        progress: request
            .progress
            .clone()
            .map(|progress| checked_progress(&mqtt.kernel, progress))
            .transpose()?,
        node_heard_at: None,
    };
    propose(&mqtt.kernel, Typed::DisconnectDevices(DisconnectDevices { ends: vec![end] })).await?;
    mqtt.devices.nodes.handed_over(request.epoch);
    mqtt.devices.has_work.notify_one();
    Ok(Reply::Done(true))
}

/// Ends connections that their node cannot end. Their wills become due.
pub(super) async fn lose(
    mqtt: &Mqtt,
    epochs: &[u64],
    node_heard_at: Option<UnixMillis>,
) -> Result<(), Ended> {
    let node_heard_at = node_heard_at.filter(|_| keeps_backlogs(&mqtt.kernel));
    let ends =
        epochs.iter().map(|epoch| ConnectionEnd { node_heard_at, ..ConnectionEnd::lost(*epoch) }).collect();
    let ended = propose(&mqtt.kernel, Typed::DisconnectDevices(DisconnectDevices { ends })).await?;
    mqtt.devices.add_orphans(ended);
    mqtt.devices.has_work.notify_one();
    Ok(())
}

/// The front keeps these limits. A stream that has vanished may still have a cursor.
fn checked_progress(kernel: &Kernel, progress: device::Progress) -> Result<Progress, Refused> {
    let mut progress = wire::read_progress(progress);
    if !keeps_backlogs(kernel) {
        progress.scan = ScanPosition::default();
    }
    let is_too_long =
        |source: &Source| matches!(source, Source::Retained { subject } if subject.len() > SUBJECT_BYTES_MAX);
    let (cursors, in_flight) = (progress.cursors.len(), progress.in_flight.len());
    if cursors > 4 * STREAMS_MAX
        || in_flight > IN_FLIGHT_MAX
        || progress.scan.filter.len().max(progress.scan.after.len()) > SUBJECT_BYTES_MAX
        || progress.in_flight.iter().any(|it| is_too_long(&it.source))
    {
        return Err(bad_request(format!(
            "a report with {cursors} cursors and {in_flight} deliveries is too large"
        )));
    }
    Ok(progress)
}
