//! Message queries with RocketMQ's semantics: the newest matches within a time range, returned oldest first.
//!
//! | Query | Method |
//! |---|---|
//! | key or message id | the key index, backwards |
//! | the same in a retry or dead-letter topic, whose references have no keys | its queue, backwards |
//! | the same in one of RocketMQ's topics of half messages | the key index of every topic that takes transactions |
//! | tag | the tag codes of every queue, backwards |
//!
//! A search yields to other requests between its steps, and fails after [`SEARCH_TIME_MAX`].

use std::ops::RangeInclusive;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::excerpt;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_edge::request::wire::found::{self, HALF_TOPIC, PARKED_TOPIC};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::find_messages::By;
use ledgermq_state::{
    FoundRecord, IndexEntry, MessageIdHash, MessageType, QueueRead, SearchKey, StoredMessage, TopicId,
    TopicView, TransactionState, is_evicted, tag_code,
};
use tokio::time::Instant;

use super::message_query::{Located, has_key, holds_references, locate, messages_in, named_place};
use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::delivered::{DeliveryInfo, delivered};
use crate::kernel::errors::Ended;
use crate::kernel::records::{arrival, read_in_order, read_record};
use crate::transactions::transaction::topic_name;

const LOG_TARGET: &str = log_target!("message_find");

const MESSAGES_MAX: u32 = 1_024;
/// Bodies of one response. Some clients accept at most 16 MiB.
const BODY_BYTES_MAX: usize = 15 * 1024 * 1024;
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// Index entries that are read at a time.
const STEP: u32 = 1_024;
/// Of the messages that a backward scan downloads together.
const DOWNLOAD_AHEAD_BYTES: u32 = 1024 * 1024;
/// In a relocated topic, the newest matches are chosen among so many more.
const RELOCATED_MATCHES: usize = 4_096;

/// A matching message. Only the matches that are returned have their bodies in memory.
#[derive(Clone, Copy)]
struct Match {
    topic: TopicId,
    queue: QueueId,
    /// `None` if the message is in no queue.
    offset: Option<QueueOffset>,
    entry: IndexEntry,
}

struct Search<'a> {
    kernel: &'a Kernel,
    within: RangeInclusive<UnixMillis>,
    max: usize,
    ends: Instant,
}

pub(crate) async fn find(
    kernel: &Kernel,
    request: &wire::FindMessages,
) -> Result<wire::FoundMessages, Ended> {
    let max = request.max.min(MESSAGES_MAX);
    let search = Search {
        kernel,
        within: UnixMillis(request.from_ms)..=UnixMillis(request.to_ms),
        max: max as usize,
        ends: Instant::now() + SEARCH_TIME_MAX,
    };
    let mut matches = match &request.by {
        Some(By::Key(key)) => search.by_key(&request.topic, SearchKey::Key(key)).await?,
        Some(By::MessageId(id)) => search.by_key(&request.topic, SearchKey::MessageId(id)).await?,
        Some(By::Tag(tag)) => {
            let has_tag = |stored: &StoredMessage| stored.properties.tag.as_ref() == Some(tag);
            search.scan(&search.topic(&request.topic)?, Some(tag_code(tag)), has_tag).await?
        }
        Some(By::PhysicalOffset(at)) => {
            let located = locate(kernel, kernel.state.current_address(PhysicalOffset(*at)))?;
            return Ok(read(kernel, located.iter().map(|located| search.match_of(located)), read_record)?);
        }
        Some(By::Position(position)) => {
            let (topic, queue) = (search.topic(&request.topic)?.id, QueueId(position.queue));
            let from = QueueOffset(position.offset);
            let QueueRead { messages, next } =
                kernel.state.read_queue(topic, queue, from, QueueOffset(u64::MAX), max);
            let matches =
                messages.iter().map(|&(offset, entry)| Match { topic, queue, offset: Some(offset), entry });
            let found = read(kernel, matches, read_in_order)?;
            let omitted = messages.get(messages.len() - found.omitted as usize);
            let next_offset = Some(omitted.map_or(next, |(offset, _)| *offset).get());
            return Ok(wire::FoundMessages { next_offset, ..found });
        }
        None => {
            return Err(Refused::new(Code::BadRequest, "specify a key, message id, tag or position").into());
        }
    };
    matches.sort_by_cached_key(|found| arrival(kernel, found.entry));
    let mut found = read(kernel, matches.into_iter().rev().take(search.max), read_record)?;
    found.messages.reverse();
    Ok(found)
}

/// Reads the messages in the given order, until the response is full.
fn read(
    kernel: &Kernel,
    mut matches: impl Iterator<Item = Match>,
    read_one: fn(&Kernel, IndexEntry) -> Result<Option<StoredMessage>, Refused>,
) -> Result<wire::FoundMessages, Refused> {
    let (mut messages, mut bytes) = (Vec::new(), 0);
    while let Some(Match { topic, queue, offset, entry }) = matches.next() {
        // A message may expire, and its topic may be deleted, during the search.
        let Some(stored) = read_one(kernel, entry)? else { continue };
        let Ok(topic) = TopicName::parse(&topic_name(kernel, topic)) else { continue };
        bytes += stored.body.len();
        if bytes > BODY_BYTES_MAX && !messages.is_empty() {
            let omitted = u32::try_from(1 + matches.count()).unwrap_or(u32::MAX);
            return Ok(wire::FoundMessages { messages, omitted, next_offset: None });
        }
        let delivery = DeliveryInfo {
            topic: &topic,
            queue,
            offset,
            stored_at: entry.stored_at,
            store_host: &kernel.settings.store_host,
            attempt: 1,
            lease: None,
            transaction: None,
        };
        messages.push(found::write(delivered(stored, delivery)));
    }
    Ok(wire::FoundMessages { messages, omitted: 0, next_offset: None })
}

impl Search<'_> {
    fn topic(&self, name: &str) -> Result<TopicView, Refused> {
        self.kernel.state.topic(name).ok_or_else(|| topic_not_found(name))
    }

    async fn by_key(&self, topic: &str, key: SearchKey<'_>) -> Result<Vec<Match>, Refused> {
        if topic == HALF_TOPIC || topic == PARKED_TOPIC {
            return self.half_messages(key, topic == PARKED_TOPIC).await;
        }
        let topic = self.topic(topic)?;
        if holds_references(&topic) {
            return self.scan(&topic, None, |stored| has_key(stored, key)).await;
        }
        self.look_up(&topic, key, |located| located.place.is_some().then(|| self.match_of(located))).await
    }

    async fn half_messages(&self, key: SearchKey<'_>, only_parked: bool) -> Result<Vec<Match>, Refused> {
        let select = |located: &Located| {
            let is_parked = || self.open(located).is_some_and(|open| open.parked_at.is_some());
            let is_selected =
                located.stored.message_type == MessageType::Transaction && (!only_parked || is_parked());
            is_selected.then(|| Match { offset: None, ..self.match_of(located) })
        };
        let mut matches = Vec::new();
        for topic in self.kernel.state.each_topic() {
            if topic.takes(MessageType::Transaction) {
                matches.extend(self.look_up(&topic, key, select).await?);
            }
        }
        Ok(matches)
    }

    fn open(&self, located: &Located) -> Option<ledgermq_state::OpenTransaction> {
        let state = &self.kernel.state;
        let message = MessageIdHash::of(located.stored.id.as_bytes());
        match state.transaction(state.identity_of(located.record.physical), message)? {
            TransactionState::Open(open) => Some(open),
            TransactionState::Decided { .. } => None,
        }
    }

    /// A message that is in no queue has no store time, unless it is an open transaction; its born time stands in.
    fn match_of(&self, located: &Located) -> Match {
        let unqueued = || IndexEntry {
            tag_code: located.stored.tag_code,
            stored_at: self.open(located).map_or(located.stored.born_at, |open| open.halved_at),
            ..located.record.entry()
        };
        let (offset, entry) = located.place.unzip();
        Match { topic: located.topic, queue: located.queue, offset, entry: entry.unwrap_or_else(unqueued) }
    }

    /// Searches the key index, from the newest record on.
    async fn look_up(
        &self,
        topic: &TopicView,
        key: SearchKey<'_>,
        select: impl Fn(&Located) -> Option<Match> + Sync,
    ) -> Result<Vec<Match>, Refused> {
        let (mut matches, mut before) = (Vec::new(), Some(PhysicalOffset(u64::MAX)));
        // A relocated record may be older than those before it in the log.
        let enough = self.max + if self.kernel.state.is_relocated(topic.id) { RELOCATED_MATCHES } else { 0 };
        while let Some(end) = before {
            let (records, next) = match named_place(self.kernel, topic.id, key) {
                Some(record) => (vec![record], None),
                None => self.kernel.state.search_backwards(topic.id, key, &self.within, end, STEP as usize),
            };
            for record in records {
                for record in messages_in(self.kernel, record, key)?.into_iter().rev() {
                    if matches.len() >= enough {
                        return Ok(matches);
                    }
                    matches.extend(self.match_at(record, key, &select)?);
                    self.pause(topic).await?;
                }
                self.pause(topic).await?;
            }
            before = next;
            self.pause(topic).await?;
        }
        if named_place(self.kernel, topic.id, key).is_none() {
            Box::pin(self.add_evicted(topic, key, &select, &mut matches)).await?;
        }
        Ok(matches)
    }

    fn match_at(
        &self,
        record: FoundRecord,
        key: SearchKey<'_>,
        select: impl Fn(&Located) -> Option<Match>,
    ) -> Result<Option<Match>, Refused> {
        let found = locate(self.kernel, record.address())?.filter(|located| has_key(&located.stored, key));
        Ok(found
            .and_then(|located| select(&located))
            .filter(|found| self.within.contains(&found.entry.stored_at)))
    }

    /// Searches the bucket from its newest messages on, for as long as they can be among the newest matches.
    async fn add_evicted(
        &self,
        topic: &TopicView,
        key: SearchKey<'_>,
        select: &(impl Fn(&Located) -> Option<Match> + Sync),
        matches: &mut Vec<Match>,
    ) -> Result<(), Refused> {
        let kernel = self.kernel;
        for batch in kernel.state.evicted_batches(topic.id, &self.within) {
            let newer = matches.iter().filter(|found| found.entry.stored_at > batch.last_stored_at());
            // After an earlier miss, the whole request is repeated.
            if misses::any() || newer.count() >= self.max {
                break;
            }
            for (at, bytes) in kernel.read_whole(self.ends, || kernel.state.search_batch(&batch, key)).await?
            {
                let read = || {
                    let records = messages_in(kernel, FoundRecord::single(at, bytes), key)?.into_iter();
                    records.filter_map(|record| self.match_at(record, key, select).transpose()).collect()
                };
                let found: Result<Vec<Match>, Refused> = kernel.read_whole(self.ends, read).await?;
                for found in found? {
                    // A kept file has a message for a while after its eviction.
                    let place = |of: &Match| (of.queue, of.offset, of.entry.stored_at);
                    if matches.iter().all(|known| {
                        place(known) != place(&found) || known.entry.record_bytes != found.entry.record_bytes
                    }) {
                        matches.push(found);
                    }
                }
                self.pause(topic).await?;
            }
        }
        Ok(())
    }

    /// Searches every queue from its end. Only messages with the tag code, if there is one, are read.
    async fn scan(
        &self,
        topic: &TopicView,
        tag_code: Option<u32>,
        is_match: impl Fn(&StoredMessage) -> bool,
    ) -> Result<Vec<Match>, Refused> {
        let state = &self.kernel.state;
        let mut matches: Vec<Match> = Vec::new();
        for queue in (0..topic.settings.queues).map(QueueId) {
            let offset_at = |at| state.offset_at(topic.id, queue, at).map_or(0, QueueOffset::get);
            let bounds = || [*self.within.start(), self.within.end().saturating_add_ms(1)].map(offset_at);
            let ([start, mut end], mut wanted) = (self.kernel.read_whole(self.ends, bounds).await?, self.max);
            while end > start && wanted > 0 {
                let from = start.max(end.saturating_sub(u64::from(STEP)));
                let read = || state.read_queue(topic.id, queue, QueueOffset(from), QueueOffset(end), STEP);
                let mut candidates = self.kernel.read_whole(self.ends, read).await?.messages;
                candidates.retain(|(_, entry)| {
                    tag_code.zip(entry.known_tag_code()).is_none_or(|(wanted, own)| wanted == own)
                });
                while wanted > 0
                    && let Some((offset, entry)) = candidates.pop()
                {
                    let read = || {
                        let stored = read_record(self.kernel, entry);
                        if misses::any() {
                            let likely = if tag_code.is_some() { wanted - 1 } else { candidates.len() };
                            self.request_downloads(candidates.iter().rev().take(likely).map(|of| of.1));
                        }
                        stored
                    };
                    let stored = self.kernel.read_whole(self.ends, read).await??;
                    if stored.is_some_and(|stored| is_match(&stored)) {
                        matches.push(Match { topic: topic.id, queue, offset: Some(offset), entry });
                        wanted -= 1;
                    }
                    self.pause(topic).await?;
                }
                end = from;
                self.pause(topic).await?;
            }
            matches.sort_by_cached_key(|found| std::cmp::Reverse(arrival(self.kernel, found.entry)));
            matches.truncate(self.max);
        }
        Ok(matches)
    }

    /// Makes the present wait for the bucket cover the next messages too.
    fn request_downloads(&self, entries: impl Iterator<Item = IndexEntry>) {
        let (mut left, mut previous) = (DOWNLOAD_AHEAD_BYTES, None);
        for IndexEntry { physical, record_bytes, .. } in entries {
            if is_evicted(physical) && previous.replace(physical) != Some(physical) {
                let Some(rest) = left.checked_sub(record_bytes) else { return };
                left = rest;
                drop(self.kernel.state.read_kept(physical, record_bytes));
            }
        }
    }

    async fn pause(&self, topic: &TopicView) -> Result<(), Refused> {
        tokio::task::consume_budget().await;
        if Instant::now() < self.ends {
            return Ok(());
        }
        // RocketMQ's clients report every failed query as "no message".
        tracing::warn!(
            target: LOG_TARGET, group = %self.kernel.name, topic = topic.name,
            "a message query exceeded its time limit"
        );
        let (topic, limit) = (excerpt(&topic.name), SEARCH_TIME_MAX.as_secs());
        let message = format!("the search in topic {topic} exceeded {limit} s; narrow the time range");
        Err(Refused::new(Code::TooManyRequests, message))
    }
}
