//! Pending timers, the newest messages of a topic, and the bodies of listed messages.

use std::cmp::Reverse;

use bytes::Bytes;
use ledgermq_admin::BODY_START_BYTES;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::dead_letter_topic;
use ledgermq_common::recall_handle::RecallHandle;
use ledgermq_common::{PhysicalOffset, QueueId};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspection::{ReadTimers, TimerKey};
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::read_body_starts::Of;
use ledgermq_state::{FoundRecord, PendingTimer};

use super::selected_topic;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::arrival;
use crate::messages::message_query::{self, read_found};

const TIMERS_PER_SCAN: usize = 4_096;
/// A page of one topic ends early after this many scans.
const SCANS_PER_PAGE_MAX: usize = 64;
const BODY_STARTS_MAX: usize = 100;

pub(super) fn timers(kernel: &Kernel, request: &ReadTimers) -> Result<wire::Inspected, Ended> {
    let only = selected_topic(kernel, &request.topic)?;
    let mut page = wire::Inspected { total: kernel.state.timers_pending(), ..wire::Inspected::default() };
    let key = |(at, id): (UnixMillis, PhysicalOffset)| TimerKey {
        deliver_at_ms: at.get(),
        physical_offset: id.get(),
    };
    let from = request.after.unwrap_or_default();
    let mut after = (UnixMillis(from.deliver_at_ms), PhysicalOffset(from.physical_offset));
    for _ in 0..SCANS_PER_PAGE_MAX {
        let (timers, next) = kernel.state.timers_after(after, TIMERS_PER_SCAN);
        for timer in timers.iter().filter(|timer| only.is_none_or(|only| only == timer.topic)) {
            if page.timers.len() >= request.max as usize {
                page.timers_read_to = Some(key(after));
                return Ok(page);
            }
            page.timers.extend(describe(kernel, timer)?);
            after = (timer.deliver_at, timer.id);
        }
        let Some(next) = next else { return Ok(page) };
        after = next;
    }
    page.timers_read_to = Some(key(after));
    Ok(page)
}

/// `None` if its topic was deleted, or it has just fired and expired.
fn describe(kernel: &Kernel, timer: &PendingTimer) -> Result<Option<wire::Timer>, Ended> {
    let Some(topic) = kernel.state.topic_by_id(timer.topic) else { return Ok(None) };
    let record = FoundRecord::single(kernel.state.timer_place(timer.id), timer.record_bytes);
    let Some(stored) = read_found(kernel, record)? else { return Ok(None) };
    let handle = RecallHandle {
        group: kernel.id,
        topic_id: kernel.state.topic_of_recall_handle(topic.id, timer.id),
        deliver_at: timer.deliver_at,
        physical: timer.id,
    };
    Ok(Some(wire::Timer {
        group: kernel.name.to_string(),
        origin_topic: stored.dead_letter.as_ref().map_or(&topic.name, |retry| &retry.topic_name).clone(),
        topic: topic.name,
        deliver_at_ms: timer.deliver_at.get(),
        message_id: stored.id,
        tag: stored.properties.tag,
        keys: stored.properties.keys,
        body_bytes: u32::try_from(stored.body.len()).unwrap_or(u32::MAX),
        born_ms: stored.born_at.get(),
        recall_handle: if stored.dead_letter.is_none() { handle.encode() } else { String::new() },
        physical_offset: timer.id.get(),
    }))
}

pub(super) fn newest(
    kernel: &Kernel,
    request: &wire::ListNewestMessagesRequest,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let state = &kernel.state;
    let topic = state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic))?;
    let newest_of = |queues: Vec<QueueId>, each: u32| {
        let entries = queues.into_iter().flat_map(|queue| {
            let entries = state.last_messages(topic.id, queue, each).into_iter();
            entries.map(move |(offset, entry)| (arrival(kernel, entry), queue, offset))
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|entry| Reverse(*entry));
        entries.into_iter().take(request.max as usize).map(|(_, queue, offset)| (queue, offset.get()))
    };
    // Only the queues whose last messages are the newest can have any of the newest messages.
    let candidates =
        newest_of((0..topic.settings.queues).map(QueueId).collect(), 1).map(|(queue, _)| queue).collect();
    let mut page = wire::QueryMessagesResponse::default();
    for (queue, offset) in newest_of(candidates, request.max) {
        let by = By::Place(wire::Place { group: String::new(), queue: queue.get(), offset });
        page.messages.extend(with_body_start(kernel, &request.topic, by, request.body_bytes_max as usize)?);
    }
    Ok(page)
}

pub(super) fn body_starts(
    kernel: &Kernel,
    request: &wire::ReadBodyStarts,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let Some(of) = request.of.as_ref().filter(|_| request.offsets.len() <= BODY_STARTS_MAX) else {
        let why = format!("specify a topic or a consumer group, and at most {BODY_STARTS_MAX} offsets");
        return Err(Refused::new(Code::BadRequest, why).into());
    };
    let mut page = wire::QueryMessagesResponse::default();
    for &offset in &request.offsets {
        let found = match of {
            Of::Topic(topic) => {
                let by = By::Record(wire::Record { group: String::new(), physical_offset: offset });
                // The record may be of any topic, and only this one is authorized.
                let found = with_body_start(kernel, topic, by, BODY_START_BYTES)?
                    .filter(|found| found.topic == *topic);
                found.map(|found| wire::QueriedMessage { physical_offset: offset, ..found })
            }
            Of::ConsumerGroup(name) => {
                let by = By::Place(wire::Place { group: String::new(), queue: 0, offset });
                with_body_start(kernel, &dead_letter_topic(name), by, BODY_START_BYTES)?
            }
        };
        page.messages
            .extend(found.map(|found| wire::QueriedMessage { properties: Default::default(), ..found }));
    }
    Ok(page)
}

/// `by` names one message.
fn with_body_start(
    kernel: &Kernel,
    topic: &str,
    by: By,
    bytes_max: usize,
) -> Result<Option<wire::QueriedMessage>, Ended> {
    let query = wire::QueryMessagesRequest {
        topic: topic.to_owned(),
        by: Some(by),
        with_body: true,
        ..Default::default()
    };
    Ok(message_query::query(kernel, &query)?.messages.pop().map(|message| {
        // A copy, so that the page does not hold whole bodies.
        let body = Bytes::copy_from_slice(message.body.get(..bytes_max).unwrap_or(&message.body));
        wire::QueriedMessage { body, ..message }
    }))
}
