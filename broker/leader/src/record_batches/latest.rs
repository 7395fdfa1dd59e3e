//! Finds the latest message of a key in the key index.
//!
//! 1. Records are examined from the newest one that was sent. The first committed message with the key is the result,
//!    unless it has left its place.
//! 2. If it has, or if there is none, all relocated records with the key are examined. Their order in the log says
//!    nothing, so the latest store time and offset decide.
//!
//! A deletion needs the latest message in each queue, so its search continues until every queue is decided.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::message::MessageType;
use ledgermq_common::{PhysicalOffset, QueueId, QueueOffset, TopicName};
use ledgermq_edge::request::{Code, Pulled, Refused, topic_not_found};
use ledgermq_records::record_key;
use ledgermq_state::{FoundRecord, IndexEntry, StoredMessage, TopicView, Visibility};
use tokio::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::delivered::{DeliveryInfo, delivered};
use crate::kernel::records::{is_batch, open_batch, read_record};
use crate::messages::message_query::{check_search_reach, read_found};
use crate::topics::topic_config;

const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Candidate {
    queue: QueueId,
    offset: QueueOffset,
    entry: IndexEntry,
}

struct Lookup<'a> {
    kernel: &'a Kernel,
    topic: &'a TopicView,
    key: &'a [u8],
    ends: Instant,
    failed_reads: u64,
}

pub(super) async fn latest(kernel: &Kernel, name: &TopicName, key: &[u8]) -> Result<Pulled, Refused> {
    let topic = &kernel.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?;
    topic_config::check_receive(&topic.name, &topic.config, topic.revoked_perm)?;
    if topic.settings.message_type != MessageType::Normal || topic.takes(MessageType::Delay) {
        let message =
            format!("topic {name} has other messages than NORMAL ones, so it cannot be read by key");
        return Err(Refused::new(Code::MessagePropertyConflictWithType, message));
    }
    let lookup = Lookup::new(kernel, topic, key);
    let message = loop {
        // A record that is relocated during the search may be missed at both of its places.
        let relocated = || kernel.state.addresses_version();
        let (before, sent) = (relocated(), lookup.search(false).await?);
        let found = if sent.is_some() { sent } else { lookup.search(true).await? };
        let found = if found.is_some() { found } else { lookup.search_evicted()? };
        let stored = found.map(|found| read_record(kernel, found.entry)).transpose()?.flatten();
        lookup.check_kept()?;
        if (sent.is_some() && stored.is_some()) || relocated() == before {
            break found.zip(stored);
        }
        lookup.pause().await?;
    };
    Ok(pulled(kernel, name, message))
}

/// Returns one message without its body for each queue in which the key has a value, or may get one by a commit.
pub(super) async fn of_each_queue(kernel: &Kernel, name: &TopicName, key: &[u8]) -> Result<Pulled, Refused> {
    let topic = &kernel.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?;
    let lookup = Lookup::new(kernel, topic, key);
    loop {
        let relocated = || kernel.state.addresses_version();
        let (before, mut values) = (relocated(), BTreeMap::new());
        for found in lookup.search_each_queue().await? {
            if let Some(stored) = read_record(kernel, found.entry)?.filter(|of| !of.properties.is_body_null) {
                values.insert(found.queue, (found, StoredMessage { body: Bytes::new(), ..stored }));
            }
        }
        lookup.check_kept()?;
        if relocated() == before {
            return Ok(pulled(kernel, name, values.into_values()));
        }
        lookup.pause().await?;
    }
}

fn pulled(
    kernel: &Kernel,
    name: &TopicName,
    found: impl IntoIterator<Item = (Candidate, StoredMessage)>,
) -> Pulled {
    let messages = found.into_iter().map(|(Candidate { queue, offset, entry }, stored)| {
        let delivery = DeliveryInfo {
            topic: name,
            queue,
            offset: Some(offset),
            stored_at: entry.stored_at,
            store_host: &kernel.settings.store_host,
            attempt: 1,
            lease: None,
            transaction: None,
        };
        delivered(stored, delivery)
    });
    let none = QueueOffset(0);
    Pulled { messages: messages.collect(), next_offset: none, queue: none..none, was_reset: false }
}

impl<'a> Lookup<'a> {
    fn new(kernel: &'a Kernel, topic: &'a TopicView, key: &'a [u8]) -> Self {
        let failed_reads = kernel.state.kept_store().map_or(0, |store| store.failed_reads());
        Self { kernel, topic, key, ends: Instant::now() + SEARCH_TIME_MAX, failed_reads }
    }

    /// A message whose place could not be read would count as removed.
    fn check_kept(&self) -> Result<(), Refused> {
        let failed = self.kernel.state.kept_store().filter(|store| store.failed_reads() != self.failed_reads);
        let damage = failed.and_then(|store| store.damage());
        damage.map_or(Ok(()), |damage| Err(Refused::new(Code::InternalServerError, damage.to_string())))
    }

    /// Returns the last committed message with the key in each queue, and those that are not committed yet.
    async fn search_each_queue(&self) -> Result<Vec<Candidate>, Refused> {
        let (state, topic) = (&self.kernel.state, self.topic.id);
        let (mut committed, mut uncommitted) = (BTreeMap::<QueueId, Candidate>::new(), Vec::new());
        let mut undecided: BTreeSet<_> = (0..self.topic.settings.queues).map(QueueId).collect();
        for is_relocated in [false, true] {
            let mut before = PhysicalOffset(u64::MAX);
            while undecided.iter().any(|queue| is_relocated || !state.has_left_place(topic, *queue, before)) {
                let records = state.search_record_key(topic, self.key, is_relocated, before, 256);
                let Some(last) = records.last() else { break };
                before = last.physical;
                let loading = self.kernel.load(records.iter().map(|of| (of.physical, of.record_bytes)));
                loading.await;
                for record in records {
                    self.pause().await?;
                    let found = self.messages_in(record)?.filter(|(queue, _)| undecided.contains(queue));
                    let Some((queue, addresses)) = found else { continue };
                    let visibility = |offset: QueueOffset| state.visibility(topic, queue, offset.get());
                    let place = addresses.iter().find_map(|address| {
                        let is_open = |(offset, _): &(_, _)| visibility(*offset) == Visibility::Uncommitted;
                        let visible = state.place_of_record(topic, queue, *address, None);
                        visible.or_else(|| state.place_in_log(topic, queue, *address).filter(is_open))
                    });
                    let Some((offset, entry)) = place else { continue };
                    if visibility(offset) != Visibility::Visible {
                        uncommitted.push(Candidate { queue, offset, entry });
                    } else if committed.get(&queue).is_none_or(|known| known.offset < offset) {
                        committed.insert(queue, Candidate { queue, offset, entry });
                        if !is_relocated {
                            undecided.remove(&queue);
                        }
                    }
                }
            }
        }
        Ok(committed.into_values().chain(uncommitted).collect())
    }

    async fn search(&self, is_relocated: bool) -> Result<Option<Candidate>, Refused> {
        let (state, topic) = (&self.kernel.state, self.topic.id);
        let (mut best, mut before, mut step) = (None::<Candidate>, PhysicalOffset(u64::MAX), 4);
        loop {
            let records = state.search_record_key(topic, self.key, is_relocated, before, step);
            let Some(last) = records.last() else { return Ok(best) };
            (before, step) = (last.physical, (step * 4).min(1_024));
            let loading = self.kernel.load(records.iter().map(|of| (of.physical, of.record_bytes)));
            loading.await;
            for record in records {
                let Some((queue, addresses)) = self.messages_in(record)? else { continue };
                let visibility = |offset: QueueOffset| state.visibility(topic, queue, offset.get());
                let places = addresses
                    .iter()
                    .filter_map(|address| state.place_of_record(topic, queue, *address, None));
                let mut places = places.map(|(offset, entry)| Candidate { queue, offset, entry });
                let found = places.find(|found| visibility(found.offset) == Visibility::Visible);
                if !is_relocated && (found.is_some() || state.has_left_place(topic, queue, record.physical)) {
                    return Ok(found);
                }
                best = best.into_iter().chain(found).max_by_key(|of| (of.entry.stored_at, of.offset));
                self.pause().await?;
            }
        }
    }

    /// For a key that has no local message.
    fn search_evicted(&self) -> Result<Option<Candidate>, Refused> {
        let (state, topic) = (&self.kernel.state, self.topic.id);
        let mut records = state.search_evicted_record_key(topic, self.key);
        // The records of one queue ascend with their addresses.
        records.sort_unstable_by_key(|record| std::cmp::Reverse(record.physical));
        for record in records {
            let Some((queue, addresses)) = self.messages_in(record)? else { continue };
            let mut places =
                addresses.iter().filter_map(|address| state.place_of_record(topic, queue, *address, None));
            if let Some((offset, entry)) = places.next() {
                return Ok(Some(Candidate { queue, offset, entry }));
            }
        }
        check_search_reach(self.kernel, topic).map(|()| None)
    }

    /// The queue of a record and the addresses of its messages with the key, last first; `None` if it has none.
    fn messages_in(&self, record: FoundRecord) -> Result<Option<(QueueId, Vec<PhysicalOffset>)>, Refused> {
        let found = if is_batch(self.kernel, record)? {
            open_batch(self.kernel, record.physical, record.record_bytes)?.map(|batch| {
                let has_key =
                    |position: &u32| batch.record(*position).is_some_and(|of| of.key == Some(self.key));
                let positions = (0..batch.count()).rev().filter(has_key);
                let addresses = positions.map(|at| PhysicalOffset(record.physical.get() + u64::from(at)));
                (batch.topic, batch.queue, addresses.collect())
            })
        } else {
            let stored = read_found(self.kernel, record)?;
            let stored = stored.filter(|stored| record_key(&stored.properties).as_deref() == Some(self.key));
            stored.map(|stored| (stored.topic, stored.queue, vec![record.physical]))
        };
        Ok(found.and_then(|(topic, queue, addresses): (_, _, Vec<_>)| {
            (topic == self.topic.id && !addresses.is_empty()).then_some((queue, addresses))
        }))
    }

    async fn pause(&self) -> Result<(), Refused> {
        tokio::task::consume_budget().await;
        if Instant::now() < self.ends {
            return Ok(());
        }
        let (topic, limit) = (&self.topic.name, SEARCH_TIME_MAX.as_secs());
        let message = format!(
            "the search for the key in topic {topic} exceeded {limit} s; retry, or compact the topic"
        );
        Err(Refused::new(Code::TooManyRequests, message))
    }
}
