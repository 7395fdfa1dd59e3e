//! Publishing: the messages that a connection has read since its last request, in one log entry.
//!
//! | The leader | Then |
//! |---|---|
//! | is lost, or overloaded | the request is sent again with the same sequence number, and applied once |
//! | finds several messages above a quota | they are sent in halves, down to single messages, which can be paced |
//! | rejects the request | see below |
//! | does not respond in time | the outcome is unknown, and the front closes the connection |
//!
//! A rejected attempt may follow one that is still in the log. If that one stored an exactly-once message, its packet
//! id would stay held although the client was told of a failure, and the next message with that id would be lost. So
//! the same sequence number is sent once more without messages, and the reply says which request was applied.

use std::sync::atomic::Ordering;

use ledgermq_common::devices::{
    DeviceMessage, NotStored, PUBLISH_MESSAGES_MAX, RETAINED_BYTES_MAX, RETAINED_MAX,
};
use ledgermq_common::headers::{HEADERS_BYTES_MAX, HEADERS_MAX};
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::check_subject;
use ledgermq_proto::forward::{DeviceRequest, device_reply as reply, device_request as request};

use super::{DeviceError, Link, OVERLOAD_PAUSE, Reply, Request, wire, wrong_reply};
use crate::policy::admission::Admitted;
use crate::policy::users::Intent;
use crate::request::{CallContext, Code, GroupRequest, Refused};

/// Upper bounds of what storing adds to a message: its own headers, and the prefix of a user property's name.
const OWN_HEADERS: usize = 9;
const OWN_HEADERS_BYTES: usize = 192;
const ESCAPE_BYTES: usize = 10;

#[derive(Debug, Clone)]
pub struct Publish {
    pub message: DeviceMessage,
    /// Of a message that is to be stored exactly once; otherwise 0.
    pub packet_id: u16,
    /// If the leader rejects it, its client sends it again, so no later message may overtake it.
    pub is_retried: bool,
}

/// Why one message was not stored.
#[derive(Debug, Clone)]
pub struct Rejection {
    pub refused: Refused,
    /// The message is illegal, or the user's rules deny it, so sending it again cannot help.
    pub is_final: bool,
}

impl From<Refused> for Rejection {
    /// Even a denial by the leader is not final: its copy of the users differs from this node's for the moment.
    fn from(refused: Refused) -> Self {
        Self { refused, is_final: false }
    }
}

/// Checks what the log and its readers rely on.
pub fn check_message(message: &DeviceMessage) -> Result<(), Refused> {
    check_subject(&message.subject)
        .map_err(|invalid| Refused::new(Code::IllegalTopic, invalid.to_string()))?;
    let (payload, count) = (message.payload.len(), message.user_properties.len());
    if payload > MESSAGE_BODY_BYTES_MAX {
        let why = format!("the payload has {payload} bytes; the limit is {MESSAGE_BODY_BYTES_MAX}");
        return Err(Refused::new(Code::MessageBodyTooLarge, why));
    }
    let bytes = message.bytes() - payload + count * ESCAPE_BYTES;
    let (count_max, bytes_max) = (HEADERS_MAX - OWN_HEADERS, HEADERS_BYTES_MAX - OWN_HEADERS_BYTES);
    if count > count_max || bytes > bytes_max {
        let why = format!(
            "the message has {count} user properties, and its name and properties take {bytes} bytes; the limits are \
             {count_max} and {bytes_max}"
        );
        return Err(Refused::new(Code::MessagePropertiesTooLarge, why));
    }
    Ok(())
}

impl Link {
    /// Stores the messages in their order, and then releases the packet ids. Returns one result for each message. Only
    /// one call may be in flight.
    pub async fn publish(
        &self,
        messages: Vec<Publish>,
        releases: Vec<u16>,
    ) -> Result<Vec<Result<(), Rejection>>, DeviceError> {
        let (guard, bindings) = (self.devices.router().guard(), self.devices.known_bindings());
        let (mut results, mut accepted) =
            (Vec::with_capacity(messages.len()), Vec::with_capacity(messages.len()));
        for (position, mut publish) in messages.into_iter().enumerate() {
            publish.message.publisher.clone_from(&self.context().client_id);
            let subject = &publish.message.subject;
            let intent = Intent::Produce(bindings.topic_of(subject));
            let checked = guard.authorize_subject(self.context(), intent, subject);
            let checked = checked.and_then(|()| check_message(&publish.message));
            results.push(checked.map_err(|refused| Rejection { refused, is_final: true }));
            accepted.extend(results[position].is_ok().then_some((position, publish)));
        }
        self.check_credential()?;
        let (mut rest, mut size) = (accepted.as_slice(), PUBLISH_MESSAGES_MAX);
        let mut releases = releases.as_slice();
        while !rest.is_empty() || !releases.is_empty() {
            let (part, behind) = rest.split_at(size.min(rest.len()));
            let count = if behind.is_empty() { releases.len().min(PUBLISH_MESSAGES_MAX) } else { 0 };
            let (released, later) = releases.split_at(count);
            let outcome = self.publish_part(part, released).await?;
            releases = later;
            match outcome {
                Ok(published) => {
                    for (index, reason) in published.not_stored {
                        let (position, Publish { message, .. }) =
                            part.get(index as usize).ok_or_else(wrong_reply)?;
                        results[*position] =
                            Err(not_stored(reason, message, bindings.topic_of(&message.subject)).into());
                    }
                }
                Err(refused)
                    if part.len() > 1
                        && (refused.throttled.is_some() || refused.code == Code::PayloadTooLarge) =>
                {
                    size = part.len() / 2;
                    continue;
                }
                // The leader has learned first that the credential has ended.
                Err(refused) if refused.code == Code::Unauthorized => return Err(refused.into()),
                Err(refused) => {
                    part.iter().for_each(|(position, _)| results[*position] = Err(refused.clone().into()))
                }
            }
            rest = behind;
            let retried = part
                .iter()
                .filter(|(_, publish)| publish.is_retried)
                .find_map(|(position, _)| results[*position].clone().err());
            if let Some(rejection) = retried {
                for (position, _) in std::mem::take(&mut rest) {
                    results[*position] = Err(rejection.clone());
                }
            }
        }
        Ok(results)
    }

    /// The inner error: no message of the part is stored. The packet ids are released in both cases.
    async fn publish_part(
        &self,
        part: &[(usize, Publish)],
        releases: &[u16],
    ) -> Result<Result<reply::Published, Refused>, DeviceError> {
        let sequence = self.published.fetch_add(1, Ordering::Relaxed) + 1;
        let request = |part: &[(usize, Publish)]| request::Publish {
            epoch: self.epoch,
            sequence,
            messages: part.iter().map(|(_, publish)| wire::write_message(publish.message.clone())).collect(),
            packet_ids: part.iter().map(|(_, publish)| publish.packet_id.into()).collect(),
            releases: releases.iter().copied().map(u32::from).collect(),
        };
        let refused = match self.send(request(part)).await {
            Err(DeviceError::Rejected(refused)) if !part.is_empty() => refused,
            published => return published.map(Ok),
        };
        if releases.is_empty() && part.iter().all(|(_, publish)| publish.packet_id == 0) {
            return Ok(Err(refused));
        }
        let applied = self.send(request(&[])).await?;
        Ok(if applied.messages == 0 { Err(refused) } else { Ok(applied) })
    }

    async fn send(&self, publish: request::Publish) -> Result<reply::Published, DeviceError> {
        let (mqtt, context) = (self.devices.mqtt(), self.call_context());
        let home = mqtt.router.home_group(&context).await?;
        let admitted = self.admit(&context).await?;
        let request = GroupRequest::Device(DeviceRequest { kind: Some(Request::Publish(publish)) });
        match mqtt.retry_device_call(&home, &context, &request, &[&admitted]).await? {
            Reply::Published(published) => {
                admitted.stored();
                Ok(published)
            }
            Reply::Fenced(_) => Err(self.fenced()),
            _ => Err(wrong_reply().into()),
        }
    }

    /// A device cannot be asked to retry later, so it waits for a slot, and its connection is not read meanwhile.
    async fn admit(&self, context: &CallContext) -> Result<Admitted, Refused> {
        loop {
            match self.devices.mqtt().producer.admit_send() {
                Err(_) if context.remaining() > super::CALL_TIMEOUT / 2 => {
                    tokio::time::sleep(OVERLOAD_PAUSE).await
                }
                admitted => return admitted,
            }
        }
    }
}

fn not_stored(reason: u32, message: &DeviceMessage, topic: &str) -> Refused {
    let (code, why) = match u8::try_from(reason).ok().and_then(NotStored::from_number) {
        Some(NotStored::Unauthorized) => (Code::Unauthorized, "the user has no permission for it".to_owned()),
        Some(NotStored::TopicMissing) => (
            Code::TopicNotFound,
            format!(
                "its topic {topic} does not exist in the broker group with the lowest id; create or unbind it"
            ),
        ),
        Some(NotStored::TopicNotWritable) => {
            (Code::Forbidden, format!("its topic {topic} is read-only, or is not of type NORMAL"))
        }
        Some(NotStored::RetainedFull) => (
            Code::TooManyRequests,
            format!(
                "the limit of {RETAINED_MAX} retained messages or {} MiB is reached; delete some",
                RETAINED_BYTES_MAX >> 20
            ),
        ),
        Some(NotStored::SessionsFull) => (
            Code::TooManyRequests,
            "the sessions take all of mqtt.sessions_memory_bytes; release packet ids first, or raise it"
                .to_owned(),
        ),
        None => (Code::InternalServerError, format!("the leader gave the unknown reason {reason}")),
    };
    Refused::new(code, format!("the message to \"{}\" was not stored: {why}", excerpt(&message.subject)))
}
