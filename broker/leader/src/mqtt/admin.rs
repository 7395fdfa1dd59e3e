//! Sessions and retained messages, for administrators.

use ledgermq_common::devices::Stream;
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::{check_filter, check_subject, share_group};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_state::{DeleteRetained, DeviceSession, EndDeviceSession, Retained, TopicId, Typed};

use super::nodes::Notice;
use super::{Mqtt, bad_request, propose};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

const PAGE_ITEMS_MAX: usize = 1_000;
/// A page ends with the payload that reaches this size.
const PAGE_PAYLOAD_BYTES: usize = 1024 * 1024;
/// With the rest of its page it stays below the 4 MiB that clients accept.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

fn page_size(requested: u32) -> usize {
    if requested == 0 { PAGE_ITEMS_MAX } else { PAGE_ITEMS_MAX.min(requested as usize) }
}

pub(super) async fn list_sessions(
    kernel: &Kernel,
    request: &wire::ListDeviceSessionsRequest,
) -> Result<Reply, Ended> {
    barrier(kernel).await?;
    let (max, stats) = (page_size(request.max), kernel.state.device_stats());
    let found = kernel.state.device_sessions(&request.prefix, &request.after, max + 1);
    let next = found.get(max).and(found.get(max - 1)).map(|last| last.client_id.clone()).unwrap_or_default();
    let sessions = found.iter().take(max).map(|session| summary(session)).collect();
    let (total, connected) = (stats.sessions as u64, stats.connected as u64);
    Ok(Reply::Sessions(wire::DeviceSessionPage { sessions, next, total, connected }))
}

pub(super) async fn show_session(kernel: &Kernel, client_id: &str) -> Result<Reply, Ended> {
    barrier(kernel).await?;
    let session = kernel.state.device_session(client_id).ok_or_else(|| no_session(client_id))?;
    let subscriptions = session.state.subscriptions.iter().map(|subscription| wire::DeviceSubscription {
        filter: subscription.filter.clone(),
        qos: subscription.options.qos.number().into(),
        consumer_group: share_group(&subscription.filter).unwrap_or_default(),
    });
    let cursor = |stream: &Stream| {
        let ranges = stream.is_in_home.then(|| kernel.state.queue_ranges(TopicId(stream.topic_id))).flatten();
        Some(wire::DeviceCursor {
            offset: session.state.position(stream).filter(|_| session.expiry_s > 0)?,
            end: ranges.and_then(|ranges| Some(ranges.get(stream.queue as usize)?.end)),
            topic: stream.topic.clone(),
            group: stream.group.clone(),
            queue: stream.queue,
        })
    };
    let cursors = kernel.state.bindings().readable().filter_map(cursor).collect();
    Ok(Reply::Session(wire::DeviceSession {
        subscriptions: subscriptions.collect(),
        cursors,
        ..summary(&session)
    }))
}

pub(super) async fn delete_session(mqtt: &Mqtt, client_id: &str) -> Result<Reply, Ended> {
    barrier(&mqtt.kernel).await?;
    let epoch = mqtt.kernel.state.device_session(client_id).ok_or_else(|| no_session(client_id))?.epoch;
    let Some(ended) = propose(&mqtt.kernel, Typed::EndDeviceSession(EndDeviceSession { epoch })).await?
    else {
        let why =
            format!("the session of \"{}\" has just connected again or expired; retry", excerpt(client_id));
        return Err(Refused::new(Code::PreconditionFailed, why).into());
    };
    for session in &ended {
        mqtt.devices.nodes.notify(session.owner, epoch, Notice::Deleted);
    }
    mqtt.devices.add_orphans(ended);
    mqtt.devices.has_work.notify_one();
    Ok(Reply::Done(true))
}

fn no_session(client_id: &str) -> Refused {
    Refused::new(Code::NotFound, format!("client id \"{}\" has no session", excerpt(client_id)))
}

fn summary(session: &DeviceSession) -> wire::DeviceSession {
    let state = &session.state;
    wire::DeviceSession {
        client_id: session.client_id.clone(),
        user: session.user.clone(),
        node: session.is_connected.then_some(session.owner.node),
        address: session.address.clone(),
        since_ms: session.since.get(),
        expiry_s: session.expiry_s,
        will_subject: session.will.as_ref().map(|will| will.message.subject.clone()).unwrap_or_default(),
        subscription_count: state.subscriptions.len() as u32,
        in_flight: state.progress.in_flight.len() as u32,
        held_packet_ids: state.held_ids.len() as u32,
        skipped: state.progress.skipped,
        ..wire::DeviceSession::default()
    }
}

pub(super) async fn list_retained(
    kernel: &Kernel,
    request: &wire::ListRetainedRequest,
) -> Result<Reply, Ended> {
    if !request.filter.is_empty() {
        check_filter(&request.filter).map_err(bad_request)?;
    }
    barrier(kernel).await?;
    let (values, next) = kernel.state.retained(&request.filter, &request.after, page_size(request.max));
    let stats = kernel.state.device_stats();
    let (total, total_bytes) = (stats.retained as u64, stats.retained_bytes as u64);
    let mut page =
        wire::RetainedPage { messages: Vec::new(), next: next.unwrap_or_default(), total, total_bytes };
    let mut bytes = 0;
    for value in values {
        let message =
            retained_message(kernel, &value, PAYLOAD_BYTES_MAX.min(request.payload_bytes_max as usize));
        bytes += message.payload.len();
        page.messages.push(message);
        if bytes >= PAGE_PAYLOAD_BYTES {
            page.next.clone_from(&value.message.subject);
            break;
        }
    }
    Ok(Reply::Retained(page))
}

fn retained_message(kernel: &Kernel, value: &Retained, payload_bytes_max: usize) -> wire::RetainedMessage {
    let message = &value.message;
    let unpacked = value.is_gzip.then(|| ledgermq_edge::mqtt::decompressed(&message.payload)).flatten();
    let payload = unpacked.as_ref().unwrap_or(&message.payload);
    wire::RetainedMessage {
        subject: message.subject.clone(),
        topic: kernel.state.topic_by_id(value.topic).map(|topic| topic.name).unwrap_or_default(),
        qos: message.qos.number().into(),
        stored_ms: value.stored_at.get(),
        expires_ms: value.expires_at().map(|at| at.get()),
        publisher: message.publisher.clone(),
        payload_bytes: payload.len() as u32,
        payload: bytes::Bytes::copy_from_slice(&payload[..payload.len().min(payload_bytes_max)]),
    }
}

pub(super) async fn delete_retained(kernel: &Kernel, subject: &str) -> Result<Reply, Ended> {
    check_subject(subject).map_err(bad_request)?;
    match propose(kernel, Typed::DeleteRetained(DeleteRetained { subject: subject.to_owned() })).await? {
        true => Ok(Reply::Done(true)),
        false => {
            Err(Refused::new(Code::NotFound, format!("\"{}\" has no retained message", excerpt(subject)))
                .into())
        }
    }
}
