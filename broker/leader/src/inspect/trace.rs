//! The history of one message, read from the log itself.
//!
//! The leader walks its applied log from the entry that stored the message, and tells of each entry that
//! names the message, or the place the message has in its queue. Most entries ask for something that apply
//! grants or not, so the walk keeps what it takes to judge that: the message's state in each consumer group
//! ([`story`]). A page ends after so many entries, bytes or rows; what the walk knows travels to the next page
//! with its cursor, so a leader keeps nothing and any later one goes on.
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | entries of a page | 50,000 | the page ends, with a cursor |
//! | bytes of commands of a page | 32 MiB | the same |
//! | rows of a page | 256 | the same |
//! | topics searched where none is named | 10,000 | BAD_REQUEST: name the topic |
//!
//! What the log does not have it cannot tell: entries of segments that retention released
//! (`history_from`), and the deliveries of a message that has left its queue, or of one in a lite topic. Of a
//! client the log has a hash; its name is known while it receives.

mod story;

use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, PhysicalOffset, QueueId, QueueOffset};
use ledgermq_edge::request::{Code, NotExecuted, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_raft_store::Group;
use ledgermq_raft_store::store::ReadError;
use ledgermq_state::{BrokerState, ClientHash, Command, FoundRecord, MessageType, StoredMessage, is_evicted};

use self::story::Story;
use super::Inspector;
use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::records::{log_index_of, origin_of};
use crate::messages::message_query::{place_of, with_id, with_id_anywhere};

const LOG_TARGET: &str = log_target!("trace");

const ENTRIES_MAX: u64 = 50_000;
const BYTES_MAX: usize = 32 * 1024 * 1024;
const ROWS_MAX: usize = 256;
const TOPICS_SEARCHED_MAX: usize = 10_000;
/// Records of one id: what was carried lies in the log more than once.
const RECORDS_MAX: usize = 64;

pub(crate) async fn trace(
    inspector: &Inspector,
    request: &wire::TraceMessageRequest,
) -> Result<wire::TraceMessageResponse, Ended> {
    barrier(&inspector.kernel).await?;
    let mut page = wire::TraceMessageResponse {
        group: inspector.kernel.name.to_string(),
        ..wire::TraceMessageResponse::default()
    };
    let state = match &request.from {
        Some(from) => from.clone(),
        None => match begin(&inspector.kernel, request)? {
            Some((state, history_from)) => {
                page.history_from = history_from;
                state
            }
            None => return Ok(page),
        },
    };
    page.found = true;
    page.topic.clone_from(&state.topic);
    let topic = inspector.kernel.state.topic(&state.topic).ok_or_else(|| topic_not_found(&state.topic))?;
    page.facts = facts(&inspector.kernel, &topic, &state);
    let (group, applied) = (inspector.kernel.group.clone(), Arc::clone(&inspector.kernel.state));
    let story = Story::new(&topic, &request.message_id, state);
    // Reading the log may wait for the disk.
    let walked = tokio::task::spawn_blocking(move || walk(&group, &applied, story)).await;
    let walked = walked.map_err(|_| NotExecuted::Stopping)?;
    let Walked { rows, next, looked_at } = walked.map_err(|error| {
        tracing::error!(
            target: LOG_TARGET, group = %inspector.kernel.name, %error,
            "the log cannot be read for a trace"
        );
        Refused::new(Code::InternalServerError, error.to_string())
    })?;
    page.rows = rows.into_iter().map(|row| named(inspector, row)).collect();
    page.next = next.map(|next| wire::TraceState { group: inspector.kernel.name.to_string(), ..next });
    page.looked_at = looked_at.get();
    Ok(page)
}

/// Where the walk begins, and the first entry of the log if that is not the one that stored the message.
fn begin(
    kernel: &Kernel,
    request: &wire::TraceMessageRequest,
) -> Result<Option<(wire::TraceState, Option<u64>)>, Ended> {
    let topics = if request.topic.is_empty() {
        let count = kernel.state.topic_count();
        if count > TOPICS_SEARCHED_MAX {
            let message = format!("there are {count} topics; the limit is {TOPICS_SEARCHED_MAX}");
            return Err(Refused::new(Code::BadRequest, format!("topic is missing: {message}")).into());
        }
        // A search of the bucket may fail, so the topics that have the message locally come first.
        let mut topics = kernel.state.topics();
        if kernel.state.evicted_objects().needed().next().is_some() {
            topics.sort_by_cached_key(|topic| {
                with_id(kernel, topic.id, &request.message_id, 1).next().is_none()
            });
        }
        topics
    } else {
        kernel.state.topic(&request.topic).into_iter().collect()
    };
    for topic in topics {
        let mut records = with_id_anywhere(kernel, topic.id, &request.message_id, RECORDS_MAX)?;
        // Kept files and objects are ordered by queue, and not by time.
        records.sort_by_key(|(record, stored)| (stored.addresses.entry, record.address()));
        let (Some((first, _)), Some((last, stored))) = (records.first(), records.last()) else { continue };
        let identity = kernel.state.identity_of(last.physical);
        let identity = if identity == last.physical { first.physical } else { identity };
        let place = records.iter().rev().find_map(|(record, stored)| place_of(kernel, *record, stored));
        let place = place.or_else(|| {
            let expired = |record: &FoundRecord| {
                kernel.state.place_of_expired(topic.id, stored.queue, record.address())
            };
            records.iter().rev().find_map(|(record, _)| expired(record))
        });
        let addresses = addresses_of(&records);
        let start = PhysicalOffset(addresses[0]);
        let is_known = |(_, stored): &(_, StoredMessage)| addresses.contains(&stored.addresses.entry.get());
        // A carried record's first place may be released: then the history begins with its copy.
        let (stored_by, is_released) = match log_index_of(kernel, start) {
            Err(ReadError::Released { .. }) if start != first.address() => (None, true),
            found => (found.map_err(unreadable)?.filter(|_| records.iter().all(is_known)), false),
        };
        let index = stored_by.unwrap_or_else(|| kernel.group.oldest_index());
        let is_first = match (stored_by, place) {
            (Some(_), _) => identity == first.physical,
            (None, Some((_, entry))) if first.in_batch.is_none() && !is_released => {
                log_begins_before(kernel, earliest_store_time(stored, entry.stored_at)).map_err(unreadable)?
            }
            (None, _) => false,
        };
        let state = wire::TraceState {
            next_index: index.get(),
            topic: topic.name.clone(),
            queue: kernel.state.queue_of(stored).get(),
            offset: place.map(|(offset, _)| offset.get()),
            visible_ms: place.map_or(0, |(_, entry)| entry.stored_at.get()),
            deliver_at_ms: stored.properties.deliver_at_ms,
            identity: identity.get(),
            records: addresses,
            ..wire::TraceState::default()
        };
        return Ok(Some((state, (!is_first).then_some(index.get()))));
    }
    Ok(None)
}

/// The addresses of the records and their origins, in ascending order, so that those in the log come first. The origin
/// of a message that has waited may be a carried copy, so the walk has to search for its send.
fn addresses_of(records: &[(FoundRecord, StoredMessage)]) -> Vec<u64> {
    let current = records.iter().map(|(record, _)| record.address());
    let origins =
        records.iter().filter(|(_, stored)| !has_waited(stored)).map(|(_, stored)| stored.addresses.entry);
    Vec::from_iter(BTreeSet::from_iter(current.chain(origins).map(PhysicalOffset::get)))
}

fn has_waited(stored: &StoredMessage) -> bool {
    stored.properties.deliver_at_ms.is_some() || stored.message_type == MessageType::Transaction
}

/// A message that became visible later has only its producer's clock.
fn earliest_store_time(stored: &StoredMessage, visible_at: UnixMillis) -> UnixMillis {
    if has_waited(stored) { stored.born_at.min(visible_at) } else { visible_at }
}

fn log_begins_before(kernel: &Kernel, time: UnixMillis) -> Result<bool, ReadError> {
    let oldest = kernel.group.oldest_index();
    if oldest.get() == 0 {
        return Ok(true);
    }
    let first = kernel.group.scan(oldest).next().transpose()?;
    Ok(first.is_some_and(|entry| Command::decode(&entry.payload).is_ok_and(|(at, _)| at < time)))
}

fn unreadable(error: ReadError) -> Ended {
    Refused::new(Code::InternalServerError, error.to_string()).into()
}

struct Walked {
    rows: Vec<wire::TraceRow>,
    next: Option<wire::TraceState>,
    looked_at: LogIndex,
}

/// Blocks.
fn walk(group: &Group, applied: &BrokerState, mut story: Story) -> Result<Walked, ReadError> {
    // The next page of a walk may find that the log begins later now.
    let from = LogIndex(story.next_index()).max(group.oldest_index());
    let (mut rows, mut bytes) = (Vec::new(), 0);
    let mut looked_at = from;
    for entry in group.scan(from) {
        let entry = entry?;
        if entry.id.index.get() - from.get() >= ENTRIES_MAX || bytes >= BYTES_MAX || rows.len() >= ROWS_MAX {
            return Ok(Walked { rows, next: Some(story.goes_on_at(entry.id.index)), looked_at });
        }
        bytes += entry.payload.len();
        looked_at = entry.id.index;
        match Command::decode(&entry.payload) {
            Ok((stamped_at, command)) => story.tell(applied, &entry, stamped_at, &command, &mut rows),
            // Every replica refused it.
            Err(error) => {
                tracing::debug!(
                    target: LOG_TARGET, index = entry.id.index.get(), %error,
                    "omitted an entry from a trace"
                )
            }
        }
    }
    Ok(Walked { rows, next: None, looked_at })
}

fn named(inspector: &Inspector, mut row: wire::TraceRow) -> wire::TraceRow {
    if let Some(client_id) =
        row.client.parse().ok().and_then(|hash| inspector.consumers.subscriptions().name_of(ClientHash(hash)))
    {
        row.client = client_id;
    } else if let Ok(hash) = row.client.parse::<u64>() {
        row.client = format!("{hash:016x}");
    }
    if let Some(place) = &mut row.dead_letter {
        place.group = inspector.kernel.name.to_string();
    }
    row
}

/// What the state says now.
fn facts(kernel: &Kernel, topic: &ledgermq_state::TopicView, state: &wire::TraceState) -> Vec<wire::Fact> {
    let mut facts = Vec::new();
    let mut tell = |name: &str, value: String| facts.push(wire::Fact { name: name.to_owned(), value });
    tell("topic", topic.name.clone());
    tell("queue", state.queue.to_string());
    let offset = state.offset.map_or_else(|| "not in its queue".to_owned(), |offset| offset.to_string());
    tell("offset", offset);
    let entry =
        state.offset.and_then(|at| kernel.state.locate(topic.id, QueueId(state.queue), QueueOffset(at)));
    let origin = entry.and_then(|entry| misses::untracked(|| origin_of(kernel, entry).ok()));
    let record = origin.or(state.records.last().copied().map(PhysicalOffset));
    // No client can use an address in an object.
    if let Some(record) = record.filter(|record| !is_evicted(*record)) {
        tell("stored at physical offset", record.to_string());
    }
    let retention = kernel.state.topic_retention(topic.id, kernel.retention().retention_ms);
    match (retention.retention_ms, state.visible_ms) {
        _ if !topic.config.deletes_by_age() => tell("kept", "until its key is written again".to_owned()),
        (0, _) => tell("kept", "for ever".to_owned()),
        (_, 0) => {}
        (ms, visible_ms) => tell("kept until", visible_ms.saturating_add(ms).to_string()),
    }
    if let Some(offset) = state.offset {
        let ranges = kernel.state.queue_ranges(topic.id).unwrap_or_default();
        let range = ranges.get(state.queue as usize);
        if range.is_some_and(|range| offset < range.start) {
            tell("expired", "yes".to_owned());
        }
    }
    facts
}
