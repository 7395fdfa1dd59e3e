//! The messages and wills of devices, as records of the topics that their subjects are bound to.
//!
//! A message id is made of the epoch, the sequence number and the position, and never of the packet id, which clients
//! use again. The queue is a hash of the subject, so that a subject keeps its order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{Bindings, DeviceMessage, NotStored, PUBLISH_MESSAGES_MAX};
use ledgermq_common::names::excerpt;
use ledgermq_edge::mqtt::{check_message, wire};
use ledgermq_edge::policy::quotas::{Admission, Amount, Pass, Sending};
use ledgermq_edge::policy::users::{Guard, Intent};
use ledgermq_edge::request::{Asker, CallContext, GroupResponse, Refused, answer_by};
use ledgermq_proto::forward::device_reply::{self as reply, Kind as Reply};
use ledgermq_proto::forward::device_request as request;
use ledgermq_state::{
    BodyEncoding, DeviceSession, MessageType, NewMessage, Proposal, PublishOutcome, PublishedItem,
    Publishing, TopicId, TopicView, Wills, records_bytes,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Mqtt, bad_request, response};
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::propose::enter_log;
use crate::kernel::shared_entries;
use crate::topics::topic_config::check_send;

const LOG_TARGET: &str = log_target!("mqtt::publish");

/// A paced request runs early enough to have this time for its commit.
const COMMIT_TIME: Duration = Duration::from_millis(200);
/// What a command takes beside its records.
const HEAD_BYTES_MAX: usize = 32 * 1024;
const WILLS_BYTES_MAX: usize = 1024 * 1024;

type Record = (TopicId, NewMessage);

/// Turns messages into records. It looks each topic up once.
struct Placer<'a> {
    mqtt: &'a Mqtt,
    guard: &'a Guard,
    bindings: Arc<Bindings>,
    topics: Vec<TopicView>,
    now: UnixMillis,
}

impl<'a> Placer<'a> {
    fn new(mqtt: &'a Mqtt, guard: &'a Guard) -> Self {
        Self {
            mqtt,
            guard,
            bindings: mqtt.kernel.state.bindings(),
            topics: Vec::new(),
            now: mqtt.kernel.now(),
        }
    }

    fn record(
        &mut self,
        context: &CallContext,
        id: String,
        message: &DeviceMessage,
        allows: fn(&Guard, &CallContext, Intent<'_>, &str) -> bool,
    ) -> Result<Record, NotStored> {
        let name = self.bindings.topic_of(&message.subject);
        if !allows(self.guard, context, Intent::Produce(name), &message.subject) {
            return Err(NotStored::Unauthorized);
        }
        let binding = self.bindings.topics.get(name).ok_or(NotStored::TopicMissing)?;
        let topic = TopicId(binding.home_topic().ok_or(NotStored::TopicMissing)?);
        if !self.topics.iter().any(|known| known.id == topic) {
            self.topics.extend(self.mqtt.kernel.state.topic_by_id(topic));
        }
        let view = self.topics.iter().find(|known| known.id == topic).ok_or(NotStored::TopicMissing)?;
        let queues = binding.publish_queues.min(view.write_queues());
        if queues == 0 || !view.takes(MessageType::Normal) || check_send(view, None).is_err() {
            return Err(NotStored::TopicNotWritable);
        }
        let mut properties = message.properties();
        properties.born_host = context.peer.map(|peer| peer.to_string()).unwrap_or_default();
        let record = NewMessage {
            queue: QueueId((xxh3_64(message.subject.as_bytes()) % u64::from(queues)) as u32),
            id,
            message_type: MessageType::Normal,
            body_encoding: BodyEncoding::Identity,
            born_at: self.now,
            properties,
            body: message.payload.clone(),
        };
        Ok((topic, record))
    }

    fn will(&mut self, session: &DeviceSession) -> Option<Record> {
        let context = CallContext {
            client_id: session.client_id.clone(),
            peer: session.address.parse().ok(),
            internal: false,
            asker: (!session.user.is_empty())
                .then(|| Asker::new(session.user.as_str().into(), self.guard.changed().unwrap_or(0))),
            ..CallContext::internal(Duration::ZERO)
        };
        let message = &session.will.as_ref()?.message;
        let record = self.record(&context, message_id(session.epoch, 0, 0), message, Guard::allows_will);
        if let Err(reason) = &record {
            let (client_id, subject) = (excerpt(&session.client_id), excerpt(&message.subject));
            tracing::warn!(
                target: LOG_TARGET, client_id, subject, ?reason,
                "a will cannot be published and is dropped"
            );
        }
        record.ok()
    }

    fn admit(&self, context: &CallContext, request: &request::Publish, records: &[Record]) -> Admission {
        let user = context.asker.as_ref().map(|principal| &*principal.user);
        let quotas = &self.mqtt.kernel.quotas;
        if records.is_empty()
            || !quotas.limits_send(user, self.topics.iter().map(|topic| topic.name.as_str()))
        {
            return Admission::Now(Pass::default());
        }
        let (mut topics, mut size) = (Vec::new(), Amount::default());
        for topic in &self.topics {
            let mut amount = Amount::default();
            for (_, message) in records.iter().filter(|(of, _)| *of == topic.id) {
                amount += Amount { messages: 1, bytes: message.body.len() as u64 };
            }
            size += amount;
            topics.extend((amount.messages > 0).then_some((topic.name.as_str(), amount)));
        }
        quotas.admit(&Sending {
            user,
            topics: &topics,
            size,
            identity: xxh3_64_with_seed(&request.sequence.to_le_bytes(), request.epoch),
            is_joined: request.messages.len() > 1,
            latest: answer_by(context).checked_sub(COMMIT_TIME).unwrap_or(context.deadline),
        })
    }

    fn count(&self, records: &[Record], stored: &[usize]) {
        for topic in &self.topics {
            let of_topic =
                stored.iter().filter_map(|index| records.get(*index)).filter(|(of, _)| *of == topic.id);
            let body_bytes = of_topic.map(|(_, message)| message.body.len());
            self.mqtt.history.count_stored(topic.id, body_bytes.clone());
            self.mqtt.kernel.metrics.messages_in(&topic.name, body_bytes);
        }
    }
}

pub(super) async fn publish(
    mqtt: &Arc<Mqtt>,
    guard: &Guard,
    context: &CallContext,
    request: &request::Publish,
) -> Result<GroupResponse, Ended> {
    let request::Publish { epoch, sequence, .. } = *request;
    let count = request.messages.len();
    if count.max(request.releases.len()) > PUBLISH_MESSAGES_MAX || request.packet_ids.len() != count {
        return Err(bad_request(format!(
            "a publish has at most {PUBLISH_MESSAGES_MAX} messages, each with an id"
        ))
        .into());
    }
    let mut session = mqtt.kernel.state.device_connection(epoch);
    if session.is_none() {
        // A replaced leader may not have heard of the connection.
        Box::pin(barrier(&mqtt.kernel)).await?;
        session = mqtt.kernel.state.device_connection(epoch);
    }
    let Some(session) = session else { return Ok(response(Reply::Fenced(true))) };
    if session.published == sequence {
        return Ok(published(session.published_messages, &session.not_stored));
    }
    let releases = request.releases.iter().copied().map(wire::packet_id).collect();
    let mut head = Publishing { epoch, sequence, messages: count as u32, releases, ..Publishing::default() };
    let _placing = mqtt.devices.placing.read().await;
    let (mut placer, mut records) = (Placer::new(mqtt, guard), Vec::with_capacity(count));
    for (position, (message, packet_id)) in (0u32..).zip(request.messages.iter().zip(&request.packet_ids)) {
        let (message, packet_id) = (wire::read_message(message.clone()), wire::packet_id(*packet_id));
        check_message(&message)?;
        if session.state.held_ids.contains(&packet_id) {
            continue;
        }
        match placer.record(context, message_id(epoch, sequence, position), &message, Guard::allows_subject) {
            Ok(record) => {
                records.push(record);
                head.items.push(PublishedItem { position, packet_id, retain: message.retain });
            }
            Err(reason) => drop(head.not_stored.insert(position, reason)),
        }
    }
    // Apply would otherwise have to copy the session.
    drop(session);
    let _pass = match placer.admit(context, request, &records) {
        Admission::Now(pass) => pass,
        Admission::Later(turn) => return Ok(GroupResponse::Paced(turn)),
        Admission::Rejected(throttled) => return Err(Refused::from(throttled).into()),
    };
    // Releases alone are also taken on a full disk.
    let bytes = records_bytes(&records) + HEAD_BYTES_MAX.min(64 * (count + 1));
    let _room = if records.is_empty() { None } else { Some(enter_log(&mqtt.kernel, bytes, context).await?) };
    let command = Proposal::PublishFromDevice(head.encode(mqtt.kernel.now(), &records));
    match shared_entries::propose_encoded(&mqtt.kernel, command).await?? {
        PublishOutcome::Published { messages, not_stored, stored } => {
            placer.count(&records, &stored);
            Ok(published(messages, &not_stored))
        }
        PublishOutcome::Fenced => Ok(response(Reply::Fenced(true))),
    }
}

fn published(messages: u32, not_stored: &BTreeMap<u32, NotStored>) -> GroupResponse {
    let not_stored = not_stored.iter().map(|(position, reason)| (*position, *reason as u32)).collect();
    response(Reply::Published(reply::Published { not_stored, messages }))
}

/// The will of a session, authorized by the present rules; `None` if it is to be dropped.
pub(super) fn will_record(mqtt: &Mqtt, guard: &Guard, session: &DeviceSession) -> Option<Record> {
    Placer::new(mqtt, guard).will(session)
}

/// Publishes the wills of the first sessions, as many as fit into one entry.
pub(super) async fn publish_wills(
    mqtt: &Mqtt,
    guard: &Guard,
    sessions: Vec<Arc<DeviceSession>>,
) -> Result<(), Ended> {
    mqtt.kernel.check_room_for_messages()?;
    let _placing = mqtt.devices.placing.read().await;
    let (mut placer, mut head, mut records, mut bytes) =
        (Placer::new(mqtt, guard), Wills::default(), Vec::new(), 0);
    for session in sessions {
        match placer.will(&session) {
            Some(record) => {
                bytes += records_bytes(std::slice::from_ref(&record));
                records.push(record);
                head.epochs.push(session.epoch);
            }
            None => head.dropped.push(session.epoch),
        }
        if bytes >= WILLS_BYTES_MAX {
            break;
        }
    }
    let stored =
        mqtt.kernel.propose(Proposal::PublishWills(head.encode(mqtt.kernel.now(), &records))).await??;
    placer.count(&records, &stored);
    Ok(())
}

/// The sequence number of a will is 0.
fn message_id(epoch: u64, sequence: u64, position: u32) -> String {
    format!("{epoch:016X}{sequence:012X}{position:04X}")
}
