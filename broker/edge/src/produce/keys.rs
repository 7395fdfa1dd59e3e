//! Topics as tables: the queue of a key in a compacted topic (ADR 0066).
//!
//! Compaction works within one queue, so all messages of a key must go to the same one. Where the broker chooses the
//! queue, it takes the partition that clients with the usual MurmurHash2 partitioner take.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use ledgermq_common::message::{Message, MessageProperties};
use ledgermq_common::{GroupName, TopicName};
use ledgermq_records::names::BINARY_KEY;
use ledgermq_records::record_key;

use super::Producer;
use crate::metadata::catalog::PartitionedTopic;
use crate::metadata::send_targets::Carriers;
use crate::metadata::topics::placed_by;
use crate::policy::admission::Admitted;
use crate::request::{CallContext, Code, Refused, Stored};

/// Messages of one request whose first attempts are looked for at the same time.
const LOOKUPS_MAX: usize = 64;

impl Producer {
    /// Sends to a compacted topic. The messages for one broker group are stored together or not at all.
    pub(crate) async fn send_by_key(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        topic: &TopicName,
        messages: &[Message],
    ) -> Result<Vec<Stored>, Refused> {
        let (mut results, mut was_moved) = (BTreeMap::new(), false);
        while results.len() < messages.len() {
            let hosted = self.metadata.locate_every(context, topic).await?;
            let mut partitioned = self.metadata.partitioned_topic(context, topic).await?;
            // The leader checks the epoch of `hosted`, so the partitions must not be older.
            if partitioned.partition_count() < hosted.iter().map(|of| of.description.queues).sum() {
                partitioned = self.metadata.current_partitioned_topic(context, topic).await?;
            }
            let mut parts: BTreeMap<&GroupName, Vec<(usize, Message)>> = BTreeMap::new();
            for (index, message) in
                messages.iter().enumerate().filter(|(index, _)| !results.contains_key(index))
            {
                let mut message = message.clone();
                parts.entry(place(&partitioned, &mut message)?).or_default().push((index, message));
            }
            for (group, mut part) in parts {
                let carriers =
                    Carriers { asked_first: Vec::new(), chosen: group.clone(), is_keyed: true, by_run: None };
                let questions =
                    self.questions(context, std::slice::from_ref(topic), &carriers, was_moved).await?;
                // One by one, because other queue counts have divided the first attempt differently.
                let asked = if questions.is_empty() { &[] } else { part.as_slice() };
                for chunk in asked.chunks(LOOKUPS_MAX) {
                    let lookups: Vec<_> = chunk
                        .iter()
                        .map(|(_, message)| {
                            self.first_attempt(context, &questions, Arc::new(vec![message.clone()]))
                        })
                        .collect();
                    let found = try_join_all(lookups).await?;
                    results.extend(
                        chunk
                            .iter()
                            .zip(found)
                            .filter_map(|((index, _), found)| Some((*index, found?.pop()?))),
                    );
                }
                part.retain(|(index, _)| !results.contains_key(index));
                if part.is_empty() {
                    continue;
                }
                let (indexes, part): (Vec<_>, Vec<_>) = part.into_iter().unzip();
                let placed = placed_by(context, group, &hosted);
                match self.send_to(&placed, &[admitted], group, topic, &Arc::new(part), 0).await? {
                    Some(stored) => results.extend(indexes.into_iter().zip(stored)),
                    None => self.after_move(context, group, topic).await?,
                }
            }
            was_moved = true;
        }
        Ok(results.into_values().collect())
    }

    /// Gives the messages of compacted topics their queues, and returns their broker group. A batch has only one.
    pub(crate) async fn place_batch_by_key(
        &self,
        context: &CallContext,
        topics: &[TopicName],
        messages: &mut [Message],
        mut wanted: Option<GroupName>,
    ) -> Result<Option<GroupName>, Refused> {
        for topic in topics {
            let partitioned = self.metadata.partitioned_topic(context, topic).await?;
            let is_keyed = |(_, message): &(usize, &mut Message)| {
                message.topic == *topic && partitioned.config.is_compacted()
            };
            for (index, message) in messages.iter_mut().enumerate().filter(is_keyed) {
                let group = place(&partitioned, message)?;
                let of_batch = wanted.get_or_insert_with(|| group.clone());
                if of_batch != group {
                    let why = format!(
                        "message {index}: its key belongs to broker group {group} in compacted topic {topic}; the batch \
                         is for {of_batch}. Send the messages separately"
                    );
                    return Err(Refused::new(Code::BadRequest, why));
                }
            }
        }
        Ok(wanted)
    }
}

/// Sets the queue of the message, and returns its broker group.
fn place<'a>(topic: &'a PartitionedTopic, message: &mut Message) -> Result<&'a GroupName, Refused> {
    let name = &topic.name;
    if !topic.config.may_write() {
        let perm = topic.config.perm();
        let why = format!(
            "topic {name} is not writable: its perm is {perm}; `ledgermq admin topic configure` changes that"
        );
        return Err(Refused::new(Code::Forbidden, why));
    }
    let hash = murmur2(&record_key(&message.properties).ok_or_else(|| key_missing(name.as_str()))?);
    let index = (hash & 0x7fff_ffff) % topic.partition_count().max(1);
    let partition = topic.partition(index).filter(|partition| !partition.is_offline).ok_or_else(|| {
        Refused::new(Code::HaNotAvailable, format!("partition {index} of topic {name} is offline"))
    })?;
    message.queue = Some(partition.queue);
    Ok(partition.group)
}

/// A message of a compacted topic must have keys, and nothing else that would be its record key.
pub fn check_key(topic: &str, properties: &MessageProperties) -> Result<(), Refused> {
    if properties.keys.iter().all(String::is_empty) {
        return Err(key_missing(topic));
    }
    if properties.message_group.is_none() && !properties.user.contains_key(BINARY_KEY) {
        return Ok(());
    }
    let why = format!(
        "topic {topic} is compacted by the keys of its messages; remove the message group and the property {BINARY_KEY}"
    );
    Err(Refused::new(Code::IllegalMessageKey, why))
}

pub fn key_missing(topic: &str) -> Refused {
    Refused::new(Code::IllegalMessageKey, format!("topic {topic} is compacted, so every message needs a key"))
}

/// MurmurHash2 with the seed that clients use.
fn murmur2(bytes: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let little_endian =
        |bytes: &[u8]| bytes.iter().rev().fold(0u32, |word, byte| (word << 8) | u32::from(*byte));
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    for chunk in bytes.chunks(4) {
        hash = if chunk.len() == 4 {
            let word = little_endian(chunk).wrapping_mul(M);
            hash.wrapping_mul(M) ^ (word ^ (word >> 24)).wrapping_mul(M)
        } else {
            (hash ^ little_endian(chunk)).wrapping_mul(M)
        };
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::murmur2;

    /// The values of the Java client's `Utils.murmur2`.
    #[test]
    fn keys_are_hashed_as_by_the_java_client() {
        let expected = [("21", -973_932_308), ("abc", 479_470_107), ("foobar", -790_332_482)];
        for (key, hash) in expected.into_iter().chain([("a-little-bit-long-string", -985_981_536)]) {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
    }
}
