//! Messages as an administrator looks for them.

use std::collections::BTreeMap;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};
use ledgermq_common::remoting_fields::RemotingFields;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_edge::request::wire::found::CURSOR_IN_BUCKET;
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::queried_message::Origin;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_state::{
    DeadLetterReason, FoundRecord, InBatch, IndexEntry, MessageType, PlaceId, RecordAt, SearchKey,
    SearchScope, StoredMessage, TopicId, TopicView, UNPAGED_SECTIONS_MAX, is_evicted,
};

use super::ends::{former_place, was_never_visible};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::{is_batch, open_batch, origin_of, read_in_order, read_record, record_with};

const MESSAGES_PER_PAGE_MAX: usize = 256;
const BODIES_PER_PAGE_MAX: usize = 8;
/// Bodies of one page together; a single one may be larger.
const PAGE_BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Messages of a topic by time: a cursor holds the queue in its upper and the offset in its lower bits.
const CURSOR_OFFSET_BITS: u32 = 40;
/// Marks a cursor of a search by key or id that has left the key index, and holds a queue offset of the references.
const CURSOR_IN_REFERENCES: u64 = 1 << 63;
/// Records of the key index that are examined for one page, beyond the size of the page. They may all be deleted.
const RECORDS_PER_PAGE_MAX: usize = 1_024;
/// References that are examined for one page.
const REFERENCES_PER_PAGE_MAX: u32 = 1_024;

/// Further ahead than any producer's clock should be.
const PRODUCER_CLOCK_AHEAD_MS_MAX: u64 = 600_000;

/// A page in the making.
struct Page<'a> {
    kernel: &'a Kernel,
    with_body: bool,
    max: usize,
    body_bytes: usize,
    messages: Vec<wire::QueriedMessage>,
}

pub(crate) fn query(
    kernel: &Kernel,
    request: &wire::QueryMessagesRequest,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let topic = || kernel.state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic));
    let limit = if request.with_body { BODIES_PER_PAGE_MAX } else { MESSAGES_PER_PAGE_MAX };
    let max = if request.max == 0 { limit } else { (request.max as usize).min(limit) };
    let mut page = Page { kernel, with_body: request.with_body, max, body_bytes: 0, messages: Vec::new() };
    let from = request.from.as_ref().map_or(0, |from| from.offset);
    let next = match &request.by {
        Some(By::MessageId(id)) => page.search(&topic()?, SearchKey::MessageId(id), from)?,
        Some(By::Key(key)) => page.search(&topic()?, SearchKey::Key(key), from)?,
        Some(By::Place(place)) => {
            page.at(&topic()?, QueueId(place.queue), QueueOffset(place.offset))?;
            None
        }
        Some(By::StoredWithin(within)) => {
            page.stored_within(&topic()?, UnixMillis(within.from_ms), UnixMillis(within.to_ms), from)?
        }
        Some(By::Record(record)) => {
            page.record(PhysicalOffset(record.physical_offset))?;
            None
        }
        None => {
            return Err(Refused::new(Code::BadRequest, "specify a message id, key, position or time").into());
        }
    };
    let next = next.map(|offset| wire::Cursor { group: kernel.name.to_string(), offset });
    Ok(wire::QueryMessagesResponse { messages: page.messages, next })
}

/// Where a message lies.
struct Found<'a> {
    topic: &'a str,
    queue: QueueId,
    /// `None` for one that is not visible.
    place: Option<(QueueOffset, IndexEntry)>,
}

impl<'a> Found<'a> {
    fn at(topic: &'a TopicView, queue: QueueId, place: (QueueOffset, IndexEntry)) -> Self {
        Self { topic: &topic.name, queue, place: Some(place) }
    }
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.messages.len() >= self.max || self.body_bytes >= PAGE_BODY_BYTES_MAX
    }

    /// Returns the cursor of the next page. The references of a retry or dead-letter topic are not in the key index,
    /// and follow the local messages that are. The evicted ones come last, and begin a page.
    fn search(&mut self, topic: &TopicView, key: SearchKey<'_>, cursor: u64) -> Result<Option<u64>, Refused> {
        // Such an id is looked up at once, wherever its message is.
        let is_named = named_place(self.kernel, topic.id, key).is_some();
        if cursor & CURSOR_IN_BUCKET != 0 && is_named {
            return Ok(None);
        }
        if cursor & CURSOR_IN_BUCKET != 0 {
            let next = self.search_index(topic, key, SearchScope::Bucket, cursor & !CURSOR_IN_BUCKET)?;
            return Ok(next.map(|next| next | CURSOR_IN_BUCKET));
        }
        let next = match cursor & CURSOR_IN_REFERENCES {
            0 => match self.search_index(topic, key, SearchScope::Local, cursor)? {
                None if holds_references(topic) => self.search_references(topic, key, QueueOffset(0))?,
                next => next,
            },
            _ => self.search_references(topic, key, QueueOffset(cursor & !CURSOR_IN_REFERENCES))?,
        };
        Ok(next.or_else(|| (!is_named && self.kernel.state.is_tiered(topic.id)).then_some(CURSOR_IN_BUCKET)))
    }

    fn search_references(
        &mut self,
        topic: &TopicView,
        key: SearchKey<'_>,
        from: QueueOffset,
    ) -> Result<Option<u64>, Refused> {
        let entries = self.kernel.state.range(topic.id, QueueId(0), from, REFERENCES_PER_PAGE_MAX + 1);
        for (examined, (offset, entry)) in (0..).zip(entries) {
            if self.is_full() || examined == REFERENCES_PER_PAGE_MAX {
                return Ok(Some(CURSOR_IN_REFERENCES | offset.get()));
            }
            let stored = read_in_order(self.kernel, entry)?;
            if let Some(stored) = stored.filter(|stored| stored.dead_letter.is_some() && has_key(stored, key))
            {
                self.push(stored, Found::at(topic, QueueId(0), (offset, entry)));
            }
        }
        Ok(None)
    }

    /// In the order of their origins, which no move changes. Returns the origin of the next page, if there may be one.
    fn search_index(
        &mut self,
        topic: &TopicView,
        key: SearchKey<'_>,
        scope: SearchScope,
        from: u64,
    ) -> Result<Option<u64>, Refused> {
        let (kernel, mut from) = (self.kernel, PhysicalOffset(from));
        for round in 0..2 {
            // The second round of a full page only finds out whether there is another page.
            let records_max = if round == 0 || self.is_full() { self.max } else { RECORDS_PER_PAGE_MAX };
            let (records, until) = match named_place(kernel, topic.id, key) {
                Some(record) => (vec![record], None),
                None => kernel.state.search_by_origin(topic.id, key, scope, from, records_max),
            };
            // One pass requests all downloads, where reading them in order would request one.
            for record in records.iter().filter(|record| is_evicted(record.physical)) {
                drop(kernel.state.read_kept(record.physical, record.record_bytes));
            }
            let mut messages = Vec::new();
            for record in records {
                for message in messages_in(kernel, record, key)? {
                    messages.push((origin_of(kernel, message.entry())?, message));
                }
            }
            messages.retain(|(origin, _)| *origin >= from && until.is_none_or(|until| *origin < until));
            messages.sort_by_key(|(origin, _)| *origin);
            // The log has a moved message until its segment is deleted.
            let mut shown = None;
            for (origin, record) in messages {
                if shown == Some(origin) {
                    continue;
                }
                if self.is_full() {
                    return Ok(Some(origin.get()));
                }
                let Some(stored) = read_found(kernel, record)? else { continue };
                if !has_key(&stored, key) || stored.topic != topic.id {
                    continue;
                }
                let (queue, place) = (stored.queue, place_of(kernel, record, &stored));
                // A kept file has a message for a while after its eviction.
                let evicted_end = kernel.state.evicted_end(topic.id, kernel.state.queue_of(&stored));
                if !is_evicted(record.physical) && place.is_some_and(|(offset, _)| offset.get() < evicted_end)
                {
                    continue;
                }
                if place.is_some() || !has_left(kernel, record, &stored) {
                    self.push(stored, Found { topic: &topic.name, queue, place });
                    shown = Some(origin);
                }
            }
            let Some(next) = until else { return Ok(None) };
            from = next;
        }
        Ok(Some(from.get()))
    }

    fn at(&mut self, topic: &TopicView, queue: QueueId, offset: QueueOffset) -> Result<(), Refused> {
        let Some(entry) = self.kernel.state.locate(topic.id, queue, offset) else { return Ok(()) };
        if let Some(stored) = read_record(self.kernel, entry)? {
            self.push(stored, Found::at(topic, queue, (offset, entry)));
        }
        Ok(())
    }

    fn record(&mut self, origin: PhysicalOffset) -> Result<(), Refused> {
        let physical = self.kernel.state.current_address(origin);
        if let Some(Located { topic, queue, place, stored, .. }) = locate(self.kernel, physical)?
            && let Some(topic) = self.kernel.state.topic_by_id(topic)
        {
            self.push(stored, Found { topic: &topic.name, queue, place });
        }
        Ok(())
    }

    fn stored_within(
        &mut self,
        topic: &TopicView,
        since: UnixMillis,
        before: UnixMillis,
        cursor: u64,
    ) -> Result<Option<u64>, Ended> {
        let (first_queue, mut from) =
            (cursor >> CURSOR_OFFSET_BITS, cursor & ((1 << CURSOR_OFFSET_BITS) - 1));
        for queue in first_queue..u64::from(topic.settings.queues) {
            let id = QueueId(u32::try_from(queue).unwrap_or(u32::MAX));
            let start = self
                .kernel
                .state
                .offset_at(topic.id, id, since)
                .ok_or_else(|| topic_not_found(&topic.name))?;
            let mut at = from.max(start.get());
            from = 0;
            loop {
                let max = u32::try_from(self.max).unwrap_or(u32::MAX);
                let entries = self.kernel.state.range(topic.id, id, QueueOffset(at), max);
                let Some((last, _)) = entries.last() else { break };
                at = last.get() + 1;
                let mut is_over = false;
                for (offset, entry) in entries {
                    if entry.stored_at >= before {
                        is_over = true;
                        break;
                    }
                    if self.is_full() {
                        return Ok(Some((queue << CURSOR_OFFSET_BITS) | offset.get()));
                    }
                    if let Some(stored) = read_in_order(self.kernel, entry)? {
                        self.push(stored, Found::at(topic, id, (offset, entry)));
                    }
                }
                if is_over {
                    break;
                }
            }
        }
        Ok(None)
    }

    fn push(&mut self, mut stored: StoredMessage, at: Found<'_>) {
        let Found { topic, queue, place } = at;
        let body_bytes = stored.body.len();
        if self.with_body {
            self.body_bytes += body_bytes;
        }
        let mut system_fields = BTreeMap::new();
        RemotingFields::take_from(&mut stored.properties.user).put_into(&mut system_fields);
        stored.properties.fold_headers();
        let origin =
            stored.dead_letter.map(|from| Origin { topic: from.topic_name, attempts: from.attempts });
        self.messages.push(wire::QueriedMessage {
            group: self.kernel.name.to_string(),
            message_id: stored.id,
            queue: queue.get(),
            offset: place.map(|(offset, _)| offset.get()),
            stored_ms: place.map(|(_, entry)| entry.stored_at.get()),
            born_ms: stored.born_at.get(),
            born_host: stored.properties.born_host,
            tag: stored.properties.tag,
            keys: stored.properties.keys,
            properties: stored.properties.user,
            body_bytes: u32::try_from(body_bytes).unwrap_or(u32::MAX),
            body: if self.with_body { stored.body } else { bytes::Bytes::new() },
            deliver_at_ms: stored.properties.deliver_at_ms,
            topic: topic.to_owned(),
            physical_offset: stored.addresses.entry.get(),
            body_encoding: i32::from(stored.body_encoding as u8),
            message_group: stored.properties.message_group,
            origin,
            ..ledgermq_proto::peer::message_with(system_fields)
        });
    }
}

/// The message at this position, with its body.
pub(crate) fn shown(
    kernel: &Kernel,
    stored: StoredMessage,
    topic: &TopicView,
    queue: QueueId,
    place: (QueueOffset, IndexEntry),
) -> wire::QueriedMessage {
    let mut page = Page { kernel, with_body: true, max: 1, body_bytes: 0, messages: Vec::new() };
    page.push(stored, Found::at(topic, queue, place));
    page.messages.remove(0)
}

/// A record of the log, with its message and its position.
pub(super) struct Located {
    pub(super) record: FoundRecord,
    pub(super) topic: TopicId,
    pub(super) queue: QueueId,
    /// `None` if the message is not visible.
    pub(super) place: Option<(QueueOffset, IndexEntry)>,
    pub(super) stored: StoredMessage,
}

/// Returns `None` if no record starts at the offset, which may come from a client, or if its message is deleted.
pub(super) fn locate(kernel: &Kernel, physical: PhysicalOffset) -> Result<Option<Located>, Refused> {
    let state = &kernel.state;
    let Some(bytes) = record_with(kernel, physical)? else { return Ok(None) };
    let (topic, queue, place) = match state.record_at(physical, &bytes) {
        Some(RecordAt::Message { topic, queue, place, .. }) => (topic, queue, place),
        // Retries become visible in the order of their delays, not in the order of the log.
        Some(RecordAt::Reference { topic, reference }) => {
            (topic, QueueId(0), state.place_of_record(topic, QueueId(0), physical, Some(reference.at)))
        }
        None => return Ok(None),
    };
    let single = FoundRecord::single(physical, u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    let record = place.map_or(single, |(_, entry)| entry.into());
    let is_deleted = |stored: &StoredMessage| match &stored.dead_letter {
        Some(reference) => {
            let may_wait = reference.reason == DeadLetterReason::SentBack;
            !may_wait && state.queue_bounds(topic, queue).is_some_and(|bounds| bounds.start > 0)
        }
        None => former_place(kernel, record, stored).is_some(),
    };
    let Some(stored) = read_found(kernel, record)? else { return Ok(None) };
    // Clients know a lite message by the queue of its parent topic.
    let (queue, place) = match stored.properties.lite_topic.is_some() && stored.dead_letter.is_none() {
        true => (stored.queue, place.or_else(|| place_of(kernel, record, &stored))),
        false => (queue, place),
    };
    Ok((place.is_some() || !is_deleted(&stored)).then_some(Located { record, topic, queue, place, stored }))
}

/// Whether the message that was first stored at `origin` is known to be evicted, and still in its queue.
pub(crate) fn is_retained_in_bucket(kernel: &Kernel, origin: PhysicalOffset) -> bool {
    let address = kernel.state.current_address(origin);
    is_evicted(address) && matches!(locate(kernel, address), Ok(Some(Located { place: Some(_), .. })))
}

/// For a record that is in no queue: whether its message has moved or was deleted, and is not just invisible.
fn has_left(kernel: &Kernel, record: FoundRecord, stored: &StoredMessage) -> bool {
    let state = &kernel.state;
    let is_former_copy = state.is_relocated(stored.topic)
        && (visible_after(stored).is_none()
            || state.place_of_expired(stored.topic, stored.queue, record.address()).is_some());
    // Messages that became visible late are out of order in the index, which so cannot tell where they were.
    let was_evicted = || {
        state.evicted_end(stored.topic, state.queue_of(stored)) > 0
            && !was_never_visible(kernel, record, stored)
    };
    is_former_copy || was_evicted() || former_place(kernel, record, stored).is_some()
}

/// The records that may have a message with this id or key, in the order of the log from `from` on. An id that names
/// a place needs no key index.
fn search(
    kernel: &Kernel,
    topic: TopicId,
    key: SearchKey<'_>,
    from: PhysicalOffset,
    max: usize,
) -> Vec<FoundRecord> {
    match named_place(kernel, topic, key) {
        Some(record) => Vec::from_iter((record.physical >= from).then_some(record)),
        None => kernel.state.search(topic, key, from, max),
    }
}

/// The message of a batch record whose id names its place.
pub(super) fn named_place(kernel: &Kernel, topic: TopicId, key: SearchKey<'_>) -> Option<FoundRecord> {
    let SearchKey::MessageId(id) = key else { return None };
    let place = PlaceId::parse(id).filter(|place| place.topic == topic)?;
    let entry = kernel.state.locate(topic, place.queue, place.offset)?;
    // A client may have sent a message on with the id that it had here.
    read_record(kernel, entry).ok()?.filter(|stored| stored.id == id).map(|_| entry.into())
}

/// The messages of a record that may have this id or key: the record itself, unless it is a batch.
pub(super) fn messages_in(
    kernel: &Kernel,
    record: FoundRecord,
    key: SearchKey<'_>,
) -> Result<Vec<FoundRecord>, Refused> {
    if record.in_batch.is_some() || !is_batch(kernel, record)? {
        return Ok(vec![record]);
    }
    let Some(batch) = open_batch(kernel, record.physical, record.record_bytes)? else {
        return Ok(Vec::new());
    };
    let (state, topic, queue) = (&kernel.state, batch.topic, batch.queue);
    let found = batch.positions_of(key).filter_map(|position| {
        let address = PhysicalOffset(record.physical.get() + u64::from(position));
        let place = state
            .place_in_batch(topic, queue, address)
            .or_else(|| state.place_of_expired(topic, queue, address));
        // Without its offset, a message can be shown only if it has an id of its own.
        let unplaced = || {
            let in_batch = Some(InBatch { position, offset: 0, has_mixed_tags: true });
            batch.record(position)?.id().map(|_| FoundRecord { in_batch, ..record })
        };
        place.map(|(_, entry)| entry.into()).or_else(unplaced)
    });
    Ok(found.collect())
}

/// The messages with this id in the order of the log, also at the places from which they were relocated. It examines
/// `max` records.
pub(crate) fn with_id(
    kernel: &Kernel,
    topic: TopicId,
    id: &str,
    max: usize,
) -> impl DoubleEndedIterator<Item = Result<(FoundRecord, StoredMessage), Refused>> {
    messages_with_id(
        kernel,
        topic,
        id,
        search(kernel, topic, SearchKey::MessageId(id), PhysicalOffset(0), max),
    )
}

fn messages_with_id(
    kernel: &Kernel,
    topic: TopicId,
    id: &str,
    records: Vec<FoundRecord>,
) -> impl DoubleEndedIterator<Item = Result<(FoundRecord, StoredMessage), Refused>> {
    let key = SearchKey::MessageId(id);
    let records = records.into_iter().flat_map(move |record| match messages_in(kernel, record, key) {
        Ok(messages) => messages.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    });
    records.filter_map(move |record| {
        let found = record.and_then(|record| Ok(read_found(kernel, record)?.map(|stored| (record, stored))));
        found.map(|found| found.filter(|(_, stored)| stored.id == id && stored.topic == topic)).transpose()
    })
}

/// [`with_id`], or else the evicted messages with this id.
pub(crate) fn with_id_anywhere(
    kernel: &Kernel,
    topic: TopicId,
    id: &str,
    max: usize,
) -> Result<Vec<(FoundRecord, StoredMessage)>, Refused> {
    let mut found: Vec<_> = with_id(kernel, topic, id, max).collect::<Result<_, _>>()?;
    // The log has an evicted message until its segment is deleted.
    let is_here =
        |(record, stored): &(FoundRecord, StoredMessage)| place_of(kernel, *record, stored).is_some();
    if found.iter().any(is_here) {
        return Ok(found);
    }
    let is_local = !found.is_empty();
    let evicted = kernel.state.search_evicted(topic, SearchKey::MessageId(id));
    for message in messages_with_id(kernel, topic, id, evicted).take(max) {
        found.push(message?);
    }
    if !is_local && found.is_empty() {
        check_search_reach(kernel, topic)?;
    }
    Ok(found)
}

/// For a search without a cursor that has found nothing: fails if it has not covered the whole topic.
pub(crate) fn check_search_reach(kernel: &Kernel, topic: TopicId) -> Result<(), Refused> {
    if !kernel.state.exceeds_unpaged_search(topic) {
        return Ok(());
    }
    let why = format!(
        "the message is neither local nor in the newest {UNPAGED_SECTIONS_MAX} parts of the topic in the bucket; \
         `ledgermq admin message query` searches the older ones too"
    );
    Err(Refused::new(Code::PreconditionFailed, why))
}

/// Where a message is in its queue; `None` if it is not visible.
pub(crate) fn place_of(
    kernel: &Kernel,
    record: FoundRecord,
    stored: &StoredMessage,
) -> Option<(QueueOffset, IndexEntry)> {
    let (topic, queue, address) = (stored.topic, kernel.state.queue_of(stored), record.address());
    match record.in_batch {
        Some(_) => kernel.state.place_in_batch(topic, queue, address),
        None => kernel.state.place_of_record(topic, queue, address, visible_after(stored)),
    }
}

/// The key index holds hashes, so every candidate is compared with the key itself.
pub(super) fn has_key(stored: &StoredMessage, key: SearchKey<'_>) -> bool {
    match key {
        SearchKey::MessageId(id) => stored.id == id,
        SearchKey::Key(key) => stored.properties.keys.iter().any(|of| of == key),
    }
}

/// Whether the topic is a retry or dead-letter topic, whose entries refer to messages of other topics.
pub(crate) fn holds_references(topic: &TopicView) -> bool {
    topic.name.starts_with(RETRY_TOPIC_PREFIX) || topic.name.starts_with(DEAD_LETTER_TOPIC_PREFIX)
}

/// A time after which a message that is not visible at once became visible.
fn visible_after(stored: &StoredMessage) -> Option<UnixMillis> {
    match stored.message_type {
        // By its producer's clock, which may be ahead of ours.
        MessageType::Transaction => {
            Some(UnixMillis(stored.born_at.get().saturating_sub(PRODUCER_CLOCK_AHEAD_MS_MAX)))
        }
        _ => stored.properties.deliver_at_ms.map(UnixMillis),
    }
}

pub(crate) fn read_found(kernel: &Kernel, record: FoundRecord) -> Result<Option<StoredMessage>, Refused> {
    read_record(kernel, record.entry())
}
