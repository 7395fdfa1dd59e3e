//! Reading streams and retained messages for devices. What is read is committed, so it needs no entry.
//!
//! A stream is read through the ConsumeQueue index like any queue. So it has the messages of every protocol, a
//! transaction from its commit, and a delayed message from its time. A read never moves past a message that cannot be
//! read: it returns the messages before it, and the next read fails.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{DeviceMessage, FILTERS_PER_REQUEST_MAX, subject_of};
use ledgermq_common::limits::LONG_POLLING_MS_MAX;
use ledgermq_common::{QueueId, QueueOffset, subjects};
use ledgermq_edge::mqtt::{decompressed, device_message, wire};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::forward::device_reply::{Entry, Kind as Reply, Page};
use ledgermq_proto::forward::device_request::{Read, ReadRetained};
use ledgermq_state::{Candidates, IndexEntry, TopicId, TopicView};
use tokio::time::Instant;

use super::indexing::entries;
use super::{Mqtt, bad_request};
use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::long_poll::LongPoll;
use crate::kernel::records::{message_bytes, read_in_order};
use crate::topics::topic_config::check_receive;

/// A page ends with the message that reaches this size.
const PAGE_BYTES: usize = 1024 * 1024;
const PAGE_MESSAGES_MAX: u32 = 1024;
const RETAINED_PER_PAGE_MAX: usize = 256;
/// The records that one filtered read examines, and what it counts for each step and each lookup in the index.
const SCAN_BYTES_MAX: u64 = 8 * 1024 * 1024;
const STEP_BYTES: u64 = 8 * 1024;
const LOOKUP_BYTES: u64 = 128;

/// A page that is being filled.
struct Reader<'a> {
    mqtt: &'a Mqtt,
    topic: &'a TopicView,
    request: &'a Read,
    now: UnixMillis,
    page: Page,
    bytes: usize,
}

pub(super) async fn read(mqtt: &Arc<Mqtt>, request: &Read) -> Result<Reply, Ended> {
    if request.filters.len() > FILTERS_PER_REQUEST_MAX {
        return Err(bad_request(format!("a read has at most {FILTERS_PER_REQUEST_MAX} filters")).into());
    }
    if !request.filters.is_empty() {
        let (shared, request) = (Arc::clone(mqtt), request.clone());
        return Ok(Reply::Page(mqtt.kernel.blocking.run(move || page_of(&shared, &request)).await??));
    }
    let ends = Instant::now() + Duration::from_millis(request.poll_ms.min(LONG_POLLING_MS_MAX));
    let (topic, queue) = (TopicId(request.topic_id), QueueId(request.queue));
    let mut poll =
        LongPoll::new(&mqtt.kernel, ends, mqtt.kernel.waiters.watch_queues([(topic, queue)].into_iter())?);
    let mut page = Page::default();
    while poll.next().await? {
        page = page_of(mqtt, request)?;
        if page.next > request.from {
            break;
        }
    }
    Ok(Reply::Page(page))
}

fn page_of(mqtt: &Mqtt, request: &Read) -> Result<Page, Refused> {
    let id = TopicId(request.topic_id);
    let range_now = || mqtt.kernel.state.queue_ranges(id)?.get(request.queue as usize).cloned();
    let Some((topic, range)) = mqtt.kernel.state.topic_by_id(id).zip(range_now()) else {
        return Err(Refused::new(Code::TopicNotFound, "the topic of the stream was deleted"));
    };
    check_receive(&topic.name, &topic.config, topic.revoked_perm)?;
    let from = request.from.max(range.start);
    let page = Page { next: from, first: range.start, end: range.end, ..Page::default() };
    let mut reader = Reader { mqtt, topic: &topic, request, now: mqtt.kernel.now(), page, bytes: 0 };
    let read = if request.filters.is_empty() { reader.read_all() } else { reader.read_matching() };
    let mut page = reader.page;
    // The read skips what retention removes meanwhile, and only `first` reports that to the session.
    if let Some(left) = range_now().filter(|left| left.start > from) {
        page.entries.retain(|entry| entry.offset >= left.start);
        (page.first, page.next, page.end) = (left.start, page.next.max(left.start), left.end);
    }
    if page.next > from {
        // The next read finds what is being downloaded.
        drop(misses::take());
    } else {
        read?;
        // An open transaction may hold back the rest.
        page.end = page.end.min(from);
    }
    Ok(page)
}

impl Reader<'_> {
    fn read_all(&mut self) -> Result<(), Refused> {
        let (messages, next) = self.entries(self.page.next, self.page.end, self.messages_max());
        for (offset, entry) in messages {
            self.page.next = offset.get();
            if self.is_full() {
                return Ok(());
            }
            self.add(offset, entry)?;
        }
        self.page.next = next;
        Ok(())
    }

    /// Reads only the records that the subject index names, and all where it has not got to yet.
    fn read_matching(&mut self) -> Result<(), Refused> {
        let (queue, end, mut scanned) = ((self.topic.id, self.request.queue), self.page.end, 0);
        let index = self.mqtt.devices.indexes.for_read(queue, self.page.next..end);
        while self.page.next < end && scanned < SCAN_BYTES_MAX {
            let (from, max) = (self.page.next, self.messages_max());
            let found =
                index.as_ref().and_then(|index| index.search(&self.request.filters, from..end, max as usize));
            let mut spent = STEP_BYTES;
            let (messages, next) = match found {
                Some(Candidates { offsets, next, lookups }) => {
                    spent += lookups as u64 * LOOKUP_BYTES;
                    (offsets.into_iter().flat_map(|at| self.entries(at, at + 1, 1).0).collect(), next)
                }
                None => self.entries(from, end, max),
            };
            if next <= from {
                break;
            }
            for (offset, entry) in messages {
                self.page.next = offset.get();
                if self.is_full() || scanned >= SCAN_BYTES_MAX {
                    return Ok(());
                }
                scanned += message_bytes(&self.mqtt.kernel, entry);
                self.add(offset, entry)?;
            }
            self.page.next = next;
            scanned += spent;
        }
        Ok(())
    }

    fn entries(&self, from: u64, to: u64, max: u32) -> (Vec<(QueueOffset, IndexEntry)>, u64) {
        entries(&self.mqtt.kernel, (self.topic.id, self.request.queue), from..to, max)
    }

    fn add(&mut self, offset: QueueOffset, entry: IndexEntry) -> Result<(), Refused> {
        let Some(stored) = read_in_order(&self.mqtt.kernel, entry)? else { return Ok(()) };
        let (filters, name) = (&self.request.filters, &self.topic.name);
        let is_unwanted = |subject: String| !filters.iter().any(|filter| subjects::matches(filter, &subject));
        if !filters.is_empty() && subject_of(name, &stored.properties).is_some_and(is_unwanted) {
            return Ok(());
        }
        let Some(message) =
            device_message(&self.topic.name, &stored.properties, stored.body_encoding, &stored.body)
        else {
            self.page.undeliverable += 1;
            self.bytes += stored.body.len();
            return Ok(());
        };
        self.bytes += message.bytes();
        self.page.entries.push(entry_of(offset.get(), entry.stored_at, self.now, message));
        Ok(())
    }

    fn messages_max(&self) -> u32 {
        self.request.messages_max.clamp(1, PAGE_MESSAGES_MAX)
    }

    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES || self.page.entries.len() >= self.messages_max() as usize
    }
}

pub(super) async fn retained(kernel: &Kernel, request: &ReadRetained) -> Result<Reply, Ended> {
    subjects::check_filter(&request.filter).map_err(bad_request)?;
    if kernel.state.last_command().is_none_or(|entry| entry.index.get() < request.as_of) {
        barrier(kernel).await?;
    }
    let (values, next_subject) =
        kernel.state.retained(&request.filter, &request.after, RETAINED_PER_PAGE_MAX);
    let (mut page, mut bytes, now) = (Page { next_subject, ..Page::default() }, 0, kernel.now());
    for value in values {
        // A newer value reaches the subscriber through its stream.
        if value.log_index > request.as_of || value.expires_at().is_some_and(|at| at <= now) {
            continue;
        }
        let mut message = value.message.clone();
        if value.is_gzip {
            let Some(payload) = decompressed(&message.payload) else {
                page.undeliverable += 1;
                continue;
            };
            message.payload = payload;
        }
        bytes += message.bytes();
        page.entries.push(entry_of(0, value.stored_at, now, message));
        if bytes >= PAGE_BYTES {
            page.next_subject = Some(value.message.subject.clone());
            break;
        }
    }
    Ok(Reply::Page(page))
}

fn entry_of(offset: u64, stored_at: UnixMillis, now: UnixMillis, message: DeviceMessage) -> Entry {
    let (stored_ms, age_ms) = (stored_at.get(), now.saturating_ms_since(stored_at));
    Entry { offset, stored_ms, age_ms, message: Some(wire::write_message(message)) }
}
