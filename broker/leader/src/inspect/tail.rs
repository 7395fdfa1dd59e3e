//! One page of `TailMessages`: what a consumer would get next, from all queues in the order of the store times.
//!
//! The limits of a page count the messages that are examined, not those that match. So the cursor tells nothing about
//! a message that a Deny rule hides.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset};
use ledgermq_edge::request::validate::{filter_length, sql_filter, tag_filter};
use ledgermq_edge::request::{Code, Filter, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::tail_cursor::Position;
use ledgermq_state::{IndexEntry, TopicView};
use prost::Message as _;

use super::search::queues;
use crate::consumers::wanted::Wanted;
use crate::kernel::Kernel;
use crate::kernel::records::read_in_order;
use crate::messages::message_query;

const MESSAGES_MAX: usize = 256;
/// A page ends with the message that reaches this size.
const BYTES_MAX: usize = 512 * 1024;
/// Only lite topics can exceed it. The cursor has a position for each.
const QUEUES_MAX: usize = 16_384;
const ENTRIES_PER_READ: u32 = 32;

pub(super) fn read(kernel: &Kernel, request: &wire::ReadTail) -> Result<wire::TailPart, Refused> {
    let topic = kernel.state.topic(&request.topic).ok_or_else(|| topic_not_found(&request.topic))?;
    let wanted = Wanted::of(&filter(request)?);
    let mut part = wire::TailPart::default();
    let mut readers = open(kernel, &topic, request, &mut part)?;
    if request.after.is_some() {
        merge(kernel, &topic, &wanted, &mut readers, &mut part)?;
        // The start may be in the future.
        part.messages.retain(|message| message.stored_ms >= request.from_ms);
    }
    part.has_more = readers.iter().any(|reader| reader.next < reader.end);
    part.next = Some(wire::TailCursor {
        group: kernel.name.to_string(),
        created_ms: topic.created_at.get(),
        positions: readers
            .iter()
            .map(|of| Position { queue: of.queue.get(), offset: of.next, end: of.end })
            .collect(),
    });
    Ok(part)
}

fn filter(request: &wire::ReadTail) -> Result<Filter, Refused> {
    filter_length(&request.tags.concat())?;
    Ok(match (request.tags.as_slice(), request.sql.as_str()) {
        ([], "") => Filter::All,
        ([], sql) => sql_filter(sql)?,
        (tags, "") => tag_filter(tags.iter().map(String::as_str).collect())?,
        _ => return Err(Refused::new(Code::BadRequest, "tags and sql are both given; give one")),
    })
}

/// Returns a reader for each selected queue, and counts the offsets that are gone.
fn open(
    kernel: &Kernel,
    topic: &TopicView,
    request: &wire::ReadTail,
    part: &mut wire::TailPart,
) -> Result<Vec<Reader>, Refused> {
    let after = request.after.as_ref();
    if after.is_some_and(|after| ![0, topic.created_at.get()].contains(&after.created_ms)) {
        let why = format!("topic {} was deleted and created again; start a new tail", topic.name);
        return Err(Refused::new(Code::BadRequest, why));
    }
    let known = after.iter().flat_map(|after| &after.positions).map(|at| (at.queue, at));
    let known: BTreeMap<u32, &Position> = known.collect();
    let selected = queues(kernel, topic, request.queue.unwrap_or(0))
        .take_while(|queue| request.queue.is_none_or(|only| only == queue.get()));
    let mut readers = Vec::new();
    for queue in selected {
        if readers.len() == QUEUES_MAX {
            let (name, group) = (&topic.name, &kernel.name);
            let why = format!("topic {name} has more than {QUEUES_MAX} queues in {group}; follow one queue");
            return Err(Refused::new(Code::BadRequest, why));
        }
        let Some(bounds) = kernel.state.queue_bounds(topic.id, queue) else { continue };
        let next = match (after, request.offset, request.from_ms) {
            (Some(_), _, _) => known.get(&queue.get()).map(|at| at.offset),
            (None, Some(offset), _) => Some(offset),
            (None, None, Some(ms)) => {
                kernel.state.offset_at(topic.id, queue, UnixMillis(ms)).map(QueueOffset::get)
            }
            (None, None, None) => Some(bounds.stable_end),
        };
        let next = next.unwrap_or(bounds.start);
        let end = match after {
            Some(_) if request.stop_at_end => {
                known.get(&queue.get()).map_or(0, |at| at.end).min(bounds.stable_end)
            }
            _ => bounds.stable_end,
        };
        part.deleted += bounds.start.min(end).saturating_sub(next);
        readers.push(Reader { queue, next: next.max(bounds.start), end, entries: VecDeque::new() });
    }
    Ok(readers)
}

/// No offset moves past a message that cannot be read: the page ends before it, and the next page fails.
fn merge(
    kernel: &Kernel,
    topic: &TopicView,
    wanted: &Wanted,
    readers: &mut [Reader],
    part: &mut wire::TailPart,
) -> Result<(), Refused> {
    let heads = readers.iter_mut().enumerate();
    let mut heads: BinaryHeap<_> =
        heads.filter_map(|(index, reader)| Some(Reverse((reader.peek(kernel, topic, 1)?, index)))).collect();
    let (mut examined, mut bytes) = (0, 0);
    while examined < MESSAGES_MAX
        && bytes < BYTES_MAX
        && let Some(Reverse((_, index))) = heads.pop()
    {
        let reader = &mut readers[index];
        let Some((offset, entry)) = reader.entries.pop_front() else { continue };
        match read_in_order(kernel, entry) {
            Ok(Some(stored)) => {
                let is_wanted = wanted.wants(&stored);
                let message = message_query::shown(kernel, stored, topic, reader.queue, (offset, entry));
                bytes += message.encoded_len();
                part.messages.extend(is_wanted.then_some(message));
            }
            // It has moved in the log, and the next page finds it there.
            Ok(None)
                if kernel.state.locate(topic.id, reader.queue, offset).is_some_and(|now| now != entry) =>
            {
                break;
            }
            Ok(None) => part.deleted += 1,
            Err(error) if examined == 0 => {
                let why = format!("message {}:{}:{offset}: {}", kernel.name, reader.queue, error.message);
                return Err(Refused::new(error.code, why));
            }
            Err(_) => break,
        }
        (examined, reader.next) = (examined + 1, offset.get() + 1);
        heads.extend(reader.peek(kernel, topic, ENTRIES_PER_READ).map(|head| Reverse((head, index))));
    }
    Ok(())
}

struct Reader {
    queue: QueueId,
    next: u64,
    end: u64,
    /// The index entries from `next` on that were read ahead.
    entries: VecDeque<(QueueOffset, IndexEntry)>,
}

impl Reader {
    /// Returns the key by which the next message sorts. It reads up to `ahead` entries if none is left.
    fn peek(
        &mut self,
        kernel: &Kernel,
        topic: &TopicView,
        ahead: u32,
    ) -> Option<(UnixMillis, PhysicalOffset)> {
        if self.entries.is_empty() && self.next < self.end {
            let read = kernel.state.read_queue(
                topic.id,
                self.queue,
                QueueOffset(self.next),
                QueueOffset(self.end),
                ahead,
            );
            // If retention has overtaken the reader, the next page counts the deleted offsets.
            if kernel.state.queue_bounds(topic.id, self.queue)?.start > self.next {
                return None;
            }
            if read.messages.is_empty() {
                self.next = read.next.get();
            }
            self.entries = read.messages.into();
        }
        self.entries.front().map(|(_, entry)| (entry.stored_at, entry.address()))
    }
}
