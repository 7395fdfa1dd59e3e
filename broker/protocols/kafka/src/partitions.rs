//! From a topic and a partition of a request to a queue of a broker group.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::metadata::catalog::{Partition, PartitionedTopic};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_kafka::ErrorCode;

use crate::{Call, names, redirect};

pub(crate) const NO_ID: [u8; 16] = [0; 16];

/// The caller authorizes. `unavailable` is its request's code for an error that clients retry.
pub(crate) async fn by_id(
    call: &Call,
    id: [u8; 16],
    unavailable: ErrorCode,
) -> Result<Arc<PartitionedTopic>, ErrorCode> {
    match call.edge().metadata().cached_topic_by_id(&call.context, id).await {
        Ok(topic) if names::is_visible(topic.name.as_str()) => Ok(topic),
        Err(refused) if refused.code != Code::TopicNotFound => {
            log_unexplained(call, &refused);
            Err(unavailable)
        }
        _ => Err(ErrorCode::UNKNOWN_TOPIC_ID),
    }
}

/// Gives a topic of an offset request its name if it has only an id. The name stays empty if no topic has that id.
pub(crate) async fn fill_name(call: &Call, name: &mut String, id: [u8; 16]) -> Result<(), ErrorCode> {
    if id != NO_ID {
        match call.edge().metadata().cached_layout_by_id(&call.context, id).await {
            Ok(topic) if names::is_visible(topic.name().as_str()) => *name = topic.name().to_string(),
            Err(refused) if refused.code != Code::TopicNotFound => {
                log_unexplained(call, &refused);
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether [`fill_name`] found no topic.
pub(crate) fn is_unknown_id(name: &str, id: [u8; 16]) -> bool {
    name.is_empty() && id != NO_ID
}

/// A topic that a request names, or the error of all its partitions.
pub(crate) struct Topic(Result<Arc<PartitionedTopic>, ErrorCode>);

impl Topic {
    /// Authorizes first, so that a rejected client does not learn whether the topic exists.
    pub async fn look_up(call: &Call, name: &str, intent: Intent<'_>) -> Self {
        if !call.may(intent) {
            return Self(Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        }
        let Some(name) = TopicName::parse(name).ok().filter(|_| names::is_visible(name)) else {
            return Self(Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        };
        Self(
            call.edge()
                .metadata()
                .partitioned_topic(&call.context, &name)
                .await
                .map_err(|refused| read_error(call, &refused)),
        )
    }

    /// For a request that has a topic id in its newer versions, and then no name.
    pub async fn identify(call: &Call, (name, id): (&str, [u8; 16]), intent: fn(&str) -> Intent<'_>) -> Self {
        if id == NO_ID {
            return Self::look_up(call, name, intent(name)).await;
        }
        Self(by_id(call, id, ErrorCode::NOT_LEADER_OR_FOLLOWER).await.and_then(|topic| {
            call.may(intent(topic.name.as_str()))
                .then_some(topic)
                .ok_or(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        }))
    }

    /// `given` is empty if the request has a topic id.
    pub fn name_or(&self, given: String) -> String {
        self.0.as_ref().ok().filter(|_| given.is_empty()).map_or(given, |topic| topic.name.to_string())
    }

    pub fn partition(&self, index: i32) -> Result<(&PartitionedTopic, Partition<'_>), ErrorCode> {
        let topic = self.0.as_deref().map_err(|error| *error)?;
        match u32::try_from(index).ok().and_then(|index| topic.partition(index)) {
            Some(partition) if partition.is_offline => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Some(partition) => Ok((topic, partition)),
            None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        }
    }
}

/// Decides once for each broker group of a request whether the client is redirected.
#[derive(Default)]
pub(crate) struct Redirected(BTreeMap<GroupName, bool>);

impl Redirected {
    pub async fn check(&mut self, call: &Call, group: &GroupName) -> Result<(), ErrorCode> {
        if !self.0.contains_key(group) {
            self.0.insert(group.clone(), redirect::is_due(call, group).await);
        }
        if self.0.get(group) == Some(&true) { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) } else { Ok(()) }
    }
}

/// The reads of one request, sorted by broker group, and their results in the order of the request.
pub(crate) struct Reads<Q, A> {
    pub groups: BTreeMap<GroupName, GroupReads<Q>>,
    pub results: Vec<Result<A, ErrorCode>>,
}

pub(crate) struct GroupReads<Q> {
    pub reads: Vec<Q>,
    /// The index of each read among the results.
    pub positions: Vec<usize>,
}

impl<Q, A> Reads<Q, A> {
    pub fn new() -> Self {
        Self { groups: BTreeMap::new(), results: Vec::new() }
    }

    /// A read that gets no result keeps an error that clients retry.
    pub fn push(&mut self, read: Result<(&GroupName, Q), ErrorCode>) {
        let position = self.results.len();
        self.results.push(Err(read.as_ref().err().copied().unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)));
        if let Ok((group, read)) = read {
            let of_group = self.groups.entry(group.clone());
            let of_group =
                of_group.or_insert_with(|| GroupReads { reads: Vec::new(), positions: Vec::new() });
            of_group.reads.push(read);
            of_group.positions.push(position);
        }
    }
}

/// Stores the response of one broker group at the positions of its reads.
pub(crate) fn record<A>(
    call: &Call,
    results: &mut [Result<A, ErrorCode>],
    positions: &[usize],
    response: Result<Vec<Result<A, Refused>>, Refused>,
) {
    match response {
        Ok(found) => {
            for (position, found) in positions.iter().zip(found) {
                results[*position] = found.map_err(|refused| match refused.code {
                    Code::InternalServerError => ErrorCode::KAFKA_STORAGE_ERROR,
                    _ => read_error(call, &refused),
                });
            }
        }
        Err(refused) => {
            let error = read_error(call, &refused);
            positions.iter().for_each(|position| results[*position] = Err(error));
        }
    }
}

/// A fetch has few legal errors: the Java client throws on others, such as REQUEST_TIMED_OUT.
pub(crate) fn read_error(call: &Call, refused: &Refused) -> ErrorCode {
    match refused.code {
        Code::TopicNotFound | Code::NotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Code::Unauthorized | Code::Forbidden => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        _ => {
            log_unexplained(call, refused);
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
    }
}

/// Logs a rejection whose reason the response has no field for.
pub(crate) fn log_unexplained(call: &Call, refused: &Refused) {
    if call.front.shared.counters.may_log(refused.code.name()) {
        tracing::warn!(peer = ?call.context.peer, %refused, "a request of a Kafka client failed");
    }
}
