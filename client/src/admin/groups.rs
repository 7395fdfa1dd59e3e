//! Typed administration of consumer groups and their dead letters.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::reset_offsets_request::To;
use ledgermq_proto::admin::set_consumer_group_request::Backoff;

use super::{Admin, millis, required};
use crate::error::{Error, ErrorKind, Result};
use crate::message::system_time;
use crate::pull::Position;

const REDRIVE_OFFSETS_MAX: usize = 256;

/// Settings for [`ConsumerGroups::set`]. A setting that is not given keeps its value.
#[derive(Debug, Clone)]
#[must_use]
#[non_exhaustive]
pub struct GroupSettings {
    name: String,
    fifo: Option<bool>,
    max_attempts: Option<u32>,
    backoff: Option<Backoff>,
}

impl GroupSettings {
    /// Names the consumer group.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), fifo: None, max_attempts: None, backoff: None }
    }

    /// Sets whether the messages of a message group are delivered in order.
    pub fn fifo(mut self, fifo: bool) -> Self {
        self.fifo = Some(fifo);
        self
    }

    /// Sets how often a message is delivered before it becomes a dead letter; at least 1.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = Some(attempts);
        self
    }

    /// Sets the delay before each retry. The last delay applies to all further retries.
    pub fn retry_delays(mut self, delays: impl IntoIterator<Item = Duration>) -> Self {
        let steps_ms = delays.into_iter().map(millis).collect();
        self.backoff = Some(Backoff::Customised(wire::CustomisedBackoff { steps_ms }));
        self
    }

    /// Doubles the delay with each retry, from `initial` up to `max`.
    pub fn exponential_backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.backoff = Some(Backoff::Exponential(wire::ExponentialBackoff {
            initial_ms: millis(initial),
            max_ms: millis(max),
            multiplier_thousandths: 2_000,
        }));
        self
    }
}

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// The name of the consumer group.
    pub name: String,
    /// Whether the messages of a message group are delivered in order.
    pub fifo: bool,
    /// How often a message is delivered before it becomes a dead letter.
    pub max_attempts: u32,
}

impl GroupInfo {
    fn from_wire(group: wire::ConsumerGroup) -> Self {
        let max_attempts = group.retry.map_or(0, |retry| retry.max_attempts);
        Self { name: group.name, fifo: group.fifo, max_attempts }
    }
}

/// A consumer group with its members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDetails {
    /// The consumer group.
    pub group: GroupInfo,
    /// The client ids of its members.
    pub members: Vec<String>,
}

/// A message that a consumer group has given up on.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The id of the message.
    pub message_id: String,
    /// The topic from which it was consumed.
    pub topic: String,
    /// The body, decompressed if its producer compressed it.
    pub body: Bytes,
    /// The tag.
    pub tag: Option<String>,
    /// The keys.
    pub keys: Vec<String>,
    /// The user properties.
    pub properties: BTreeMap<String, String>,
    /// How often it was delivered.
    pub attempts: u32,
    /// `attempts-exhausted`, or `forwarded` if a consumer dead-lettered it.
    pub reason: String,
    /// When it became a dead letter.
    pub dead_at: SystemTime,
    consumer_group: String,
    broker_group: String,
    offset: u64,
}

crate::payload::json_body!(DeadLetter);

/// The administration of consumer groups, from [`Admin::consumer_groups`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerGroups(pub(super) Admin);

impl ConsumerGroups {
    /// Creates a consumer group, or changes the given settings of an existing one.
    pub async fn set(&self, settings: GroupSettings) -> Result<GroupInfo> {
        let GroupSettings { name, fifo, max_attempts, backoff } = settings;
        // In the request, 0 means that the setting is not given.
        if max_attempts == Some(0) {
            return Err(Error::new(ErrorKind::InvalidInput, "max_attempts is 0; it must be at least 1"));
        }
        let max_attempts = max_attempts.unwrap_or(0);
        let request =
            wire::SetConsumerGroupRequest { name, fifo, max_attempts, backoff, ..Default::default() };
        let response = request!(self.0, "set consumer group", set_consumer_group, request)?;
        required("set consumer group", response.consumer_group).map(GroupInfo::from_wire)
    }

    /// Returns all consumer groups, ordered by name.
    pub async fn list(&self) -> Result<Vec<GroupInfo>> {
        let (mut groups, mut request) = (Vec::new(), wire::ListConsumerGroupsRequest::default());
        loop {
            let page = request!(self.0, "list consumer groups", list_consumer_groups, request)?;
            groups.extend(page.consumer_groups.into_iter().map(GroupInfo::from_wire));
            if page.next.is_empty() {
                return Ok(groups);
            }
            request.after = page.next;
        }
    }

    /// Returns a consumer group with its members. [`Topics::describe`](crate::Topics::describe) returns its lag.
    pub async fn describe(&self, name: &str) -> Result<GroupDetails> {
        let request = wire::ShowConsumerGroupRequest { name: name.to_owned(), with_members: true };
        let response = request!(self.0, "show consumer group", show_consumer_group, request)?;
        let group = required("show consumer group", response.consumer_group)?;
        if !group.exists {
            return Err(Error::new(ErrorKind::NotFound, format!("consumer group {name:?} does not exist")));
        }
        let members = group.members.iter().map(|member| member.client_id.clone()).collect();
        Ok(GroupDetails { group: GroupInfo::from_wire(group), members })
    }

    /// Deletes the settings and offsets of a consumer group, and returns whether it existed. It fails with
    /// [`ErrorKind::Conflict`] while the group has members.
    pub async fn delete(&self, name: &str) -> Result<bool> {
        let request = wire::DeleteConsumerGroupRequest { name: name.to_owned(), only_ask: false };
        Ok(request!(self.0, "delete consumer group", delete_consumer_group, request)?.deleted)
    }

    /// Moves a consumer group to a position in all queues of a topic. Its consumers may keep running.
    pub async fn reset(&self, name: &str, topic: &str, position: Position) -> Result<()> {
        let request = wire::ResetOffsetsRequest {
            consumer_group: name.to_owned(),
            topic: topic.to_owned(),
            to: Some(match position {
                Position::Beginning => To::Beginning(true),
                Position::End => To::End(true),
                Position::At(at) => To::StoredAtMs(at.get()),
            }),
            reset_id: rand::random_range(1..=u64::MAX),
        };
        request!(self.0, "reset offsets", reset_offsets, request).map(drop)
    }

    /// Returns up to `limit` dead letters of a consumer group that have not been redriven.
    pub async fn dead_letters(&self, name: &str, limit: usize) -> Result<Vec<DeadLetter>> {
        let mut request =
            wire::ListDeadLettersRequest { consumer_group: name.to_owned(), ..Default::default() };
        let mut letters = Vec::new();
        while letters.len() < limit {
            // A page with bodies has one letter, so redriven letters are skipped in pages without bodies.
            let page = request!(self.0, "list dead letters", list_dead_letters, request)?;
            for listed in page.letters {
                if !listed.redriven && letters.len() < limit {
                    letters.extend(self.dead_letter(name, listed.group, listed.offset).await?);
                }
            }
            let Some(next) = page.next else { break };
            request.from = Some(next);
        }
        Ok(letters)
    }

    /// Returns `None` if the letter has expired since it was listed.
    async fn dead_letter(&self, name: &str, broker_group: String, offset: u64) -> Result<Option<DeadLetter>> {
        let request = wire::ListDeadLettersRequest {
            consumer_group: name.to_owned(),
            from: Some(wire::Cursor { group: broker_group.clone(), offset }),
            max: 1,
            with_body: true,
        };
        let page = request!(self.0, "list dead letters", list_dead_letters, request)?;
        let letter =
            page.letters.into_iter().find(|letter| letter.group == broker_group && letter.offset == offset);
        Ok(letter.map(|letter| DeadLetter {
            message_id: letter.message_id,
            topic: letter.topic,
            body: letter.body,
            tag: letter.tag,
            keys: letter.keys,
            properties: letter.properties,
            attempts: letter.attempts,
            reason: letter.reason,
            dead_at: system_time(letter.at_ms),
            consumer_group: request.consumer_group,
            broker_group,
            offset,
        }))
    }

    /// Delivers dead letters to their consumer group again, and returns how many had not been redriven before.
    /// Each letter is redriven at most once, so the call can be repeated after an error.
    pub async fn redrive(&self, letters: &[DeadLetter]) -> Result<u64> {
        let mut offsets = BTreeMap::<_, Vec<u64>>::new();
        for letter in letters {
            offsets.entry((&letter.consumer_group, &letter.broker_group)).or_default().push(letter.offset);
        }
        let mut redriven = 0;
        for ((consumer_group, broker_group), offsets) in offsets {
            for offsets in offsets.chunks(REDRIVE_OFFSETS_MAX) {
                let request = wire::RedriveDeadLettersRequest {
                    consumer_group: consumer_group.clone(),
                    group: broker_group.clone(),
                    offsets: offsets.to_vec(),
                };
                let response = request!(self.0, "redrive dead letters", redrive_dead_letters, request)?;
                redriven += u64::from(response.redriven);
            }
        }
        Ok(redriven)
    }
}
