//! Reading streams and retained messages. A read writes no log entry, and is made in this node's name: the front
//! authorizes each delivery ([`Link::may_receive`](super::Link::may_receive)).

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::GroupName;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{Bindings, DeviceMessage, FILTERS_PER_REQUEST_MAX, Stream};
use ledgermq_common::limits::{LONG_POLLING_MS_MAX, MESSAGE_BODY_BYTES_MAX};
use ledgermq_common::message::{BodyEncoding, MessageProperties};
use ledgermq_common::subjects::SUBJECT_LEVELS_MAX;
use ledgermq_proto::forward::device_reply::{Entry, Page};
use ledgermq_proto::forward::device_request as request;
use tokio::time::{Instant, sleep_until};

use super::{CALL_TIMEOUT, Devices, Reply, Request, wire, wrong_reply};
use crate::request::wire::millis;
use crate::request::{CallContext, CallFailed, Refused};
use crate::routing::leader_watch::PAUSE;

#[derive(Debug, Clone, Default)]
pub struct Read {
    pub from: u64,
    /// Empty: every message. If there are more than a request takes, the page may have messages that match none.
    pub filters: Vec<String>,
    pub messages_max: u32,
    /// How long to wait at the end of the stream. A read with filters does not wait.
    pub wait: Duration,
}

#[derive(Debug, Clone)]
pub struct StreamPage {
    pub messages: Vec<StreamMessage>,
    /// Where the next read starts. It can advance without a message.
    pub next: u64,
    /// Retention has removed the offsets below this one.
    pub first: u64,
    pub end: u64,
}

#[derive(Debug, Clone)]
pub struct StreamMessage {
    /// 0 for a retained message.
    pub offset: u64,
    pub stored_at: UnixMillis,
    /// It may have passed.
    pub expires_at: Option<Instant>,
    pub message: DeviceMessage,
}

#[derive(Debug, Clone)]
pub struct RetainedPage {
    pub messages: Vec<StreamMessage>,
    /// The `after` of the next page.
    pub next: Option<String>,
}

impl StreamMessage {
    pub(super) fn new(offset: u64, stored_at: UnixMillis, age_ms: u64, message: DeviceMessage) -> Self {
        // An expiry of 0 means "now or never", and passing a message on takes a moment.
        let left = |seconds: u32| {
            Duration::from_secs(seconds.max(1).into()).saturating_sub(Duration::from_millis(age_ms))
        };
        let expires_at = message.expiry_s.map(|seconds| Instant::now() + left(seconds));
        Self { offset, stored_at, expires_at, message }
    }

    fn of_entry(entry: Entry) -> Self {
        let message = wire::read_message(entry.message.unwrap_or_default());
        Self::new(entry.offset, UnixMillis(entry.stored_ms), entry.age_ms, message)
    }
}

impl Devices {
    /// Reads up to about 1 MiB of a stream.
    pub async fn read(&self, stream: &Stream, read: Read) -> Result<StreamPage, Refused> {
        let Read { from, filters, messages_max, wait } = read;
        let filters = widened(filters, FILTERS_PER_REQUEST_MAX);
        let longest =
            if filters.is_empty() { Duration::from_millis(LONG_POLLING_MS_MAX) } else { Duration::ZERO };
        let (wait, began) = (wait.min(longest), Instant::now());
        let _permit = if wait.is_zero() { self.0.session_reads.acquire().await.ok() } else { None };
        let group = GroupName::parse(&stream.group);
        let group = group.map_err(|_| CallFailed::UnknownGroup { group: stream.group.clone() })?;
        let (topic_id, queue) = (stream.topic_id, stream.queue);
        let request = request::Read { topic_id, queue, from, filters, messages_max, poll_ms: millis(wait) };
        let context = CallContext::internal(wait + CALL_TIMEOUT);
        let Reply::Page(page) = self.mqtt().call_devices(&group, &context, Request::Read(request)).await?
        else {
            return Err(wrong_reply());
        };
        let Page { entries, next, first, end, undeliverable, .. } = page;
        if next == from {
            // A leader that is stopping ends each poll at once.
            sleep_until(began + wait.min(PAUSE)).await;
        }
        let mut messages: Vec<StreamMessage> = entries.into_iter().map(StreamMessage::of_entry).collect();
        let is_admitted =
            |by: &Bindings, it: &StreamMessage| by.admitted(&stream.topic, &it.message.subject, it.stored_at);
        let mut bindings = self.known_bindings();
        if !messages.iter().all(|it| is_admitted(&bindings, it)) {
            bindings = self.current_bindings().await?;
        }
        // The queue of an unbound topic goes on, but its stream has no further message, and none is missing there.
        let closed_at =
            bindings.stream(stream.id).map_or(0, |_| bindings.closed_at(stream.id).unwrap_or(u64::MAX));
        let (next, first) = (if next >= closed_at { next.max(end) } else { next }, first.min(closed_at));
        messages.retain(|it| it.offset < closed_at);
        let count = messages.len();
        messages.retain(|it| is_admitted(&bindings, it));
        self.count_undeliverable(u64::from(undeliverable) + (count - messages.len()) as u64);
        Ok(StreamPage { messages, next, first, end })
    }

    /// The retained messages that match the filter and were stored up to the log index `as_of`, by subject.
    pub async fn retained(&self, filter: &str, after: &str, as_of: u64) -> Result<RetainedPage, Refused> {
        let _permit = self.0.session_reads.acquire().await.ok();
        let request = request::ReadRetained { filter: filter.to_owned(), after: after.to_owned(), as_of };
        let context = CallContext::internal(CALL_TIMEOUT);
        let Reply::Page(page) = self.call_home(&context, Request::ReadRetained(request)).await? else {
            return Err(wrong_reply());
        };
        self.count_undeliverable(page.undeliverable.into());
        let messages = page.entries.into_iter().map(StreamMessage::of_entry).collect();
        Ok(RetainedPage { messages, next: page.next_subject })
    }

    /// How often this node has read a message that no device can receive: its subject is not legal or belongs to
    /// another topic, or its body cannot be decompressed within the limit.
    pub fn undeliverable(&self) -> u64 {
        self.0.undeliverable.load(Ordering::Relaxed)
    }

    pub(super) fn count_undeliverable(&self, messages: u64) {
        if messages > 0 {
            self.0.undeliverable.fetch_add(messages, Ordering::Relaxed);
        }
    }
}

/// At most `max` filters that match all that these match, by ending them with `#` as late as possible. None if even
/// their first levels are too many.
fn widened(mut filters: Vec<String>, max: usize) -> Vec<String> {
    for levels in (1..SUBJECT_LEVELS_MAX).rev() {
        if filters.len() <= max {
            break;
        }
        for filter in &mut filters {
            if let Some((at, _)) = filter.match_indices('/').nth(levels - 1) {
                filter.replace_range(at.., "/#");
            }
        }
        filters.sort_unstable();
        filters.dedup();
    }
    if filters.len() <= max { filters } else { Vec::new() }
}

/// A stored message of `topic` as devices see it; `None` if none can receive it.
pub fn device_message(
    topic: &str,
    properties: &MessageProperties,
    encoding: BodyEncoding,
    body: &Bytes,
) -> Option<DeviceMessage> {
    let payload = if encoding == BodyEncoding::Gzip { decompressed(body)? } else { body.clone() };
    DeviceMessage::from_stored(topic, properties, payload)
}

/// `None` if the body is no gzip or zlib stream, or is larger than a body may be. Producers write both formats
/// under the one name.
pub fn decompressed(body: &[u8]) -> Option<Bytes> {
    ledgermq_common::body::inflate(body, MESSAGE_BODY_BYTES_MAX).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_filters_are_widened_no_more_than_necessary() {
        let widened =
            |max| widened(["a/b/1", "a/b/2/+", "a/c/1", "$d"].map(str::to_owned).to_vec(), max).join(" ");
        assert_eq!([4, 3, 2, 1].map(widened), ["a/b/1 a/b/2/+ a/c/1 $d", "$d a/b/# a/c/#", "$d a/#", ""]);
    }
}
