//! Metadata: the brokers, and the leader of each partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_common::TopicName;
use ledgermq_edge::metadata::catalog::{Lookup, Partition, PartitionedTopic};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_kafka::{
    ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};

use crate::cluster::Cluster;
use crate::limits::{METADATA_PARTITIONS_MAX, METADATA_TOPICS_MAX};
use crate::partitions::log_unexplained;
use crate::{Call, names};

const PAGE_TOPICS: usize = 5_000;

/// A topic, or its entry with an error.
type Entry = Result<Arc<PartitionedTopic>, MetadataResponseTopic>;

pub(crate) async fn metadata(call: &Call, request: MetadataRequest) -> MetadataResponse {
    let entries = match request.topics {
        Some(topics) if !topics.is_empty() || call.version > 0 => {
            named_topics(call, topics, request.allow_auto_topic_creation).await
        }
        _ => match all_topics(call).await {
            Ok(entries) => entries,
            Err(refused) => {
                // The list has no error code. Clients discard a response without brokers, and ask again.
                log_unexplained(call, &refused);
                return MetadataResponse::default();
            }
        },
    };
    let queues = Vec::from_iter(entries.iter().flatten().map(|topic| topic.queues()));
    let groups = BTreeSet::from_iter(queues.iter().flat_map(|queues| queues.keys()));
    let Some(cluster) = call.front.cluster(&groups).await else { return MetadataResponse::default() };

    let mut partitions_left = METADATA_PARTITIONS_MAX;
    let topics = entries.into_iter().map(|entry| {
        let topic = match entry {
            Ok(topic) => topic,
            Err(failed) => return failed,
        };
        let Some(left) = partitions_left.checked_sub(topic.partition_count() as usize) else {
            log_limit(call, METADATA_PARTITIONS_MAX, "partitions");
            return failed(topic.name.as_str(), ErrorCode::POLICY_VIOLATION);
        };
        partitions_left = left;
        let wants_operations = request.include_topic_authorized_operations;
        MetadataResponseTopic {
            name: Some(topic.name.to_string()),
            topic_id: topic.id,
            is_internal: topic.name.as_str() == ledgermq_access::AUDIT_TOPIC,
            partitions: topic.partitions().map(|partition| describe(&cluster, partition)).collect(),
            topic_authorized_operations: if wants_operations {
                operations(call, topic.name.as_str())
            } else {
                i32::MIN
            },
            ..MetadataResponseTopic::default()
        }
    });
    let topics = topics.collect();
    let brokers = (cluster.brokers.into_iter()).map(|broker| MetadataResponseBroker {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(cluster.id),
        controller_id: cluster.controller.id,
        topics,
        ..MetadataResponse::default()
    }
}

/// Each topic has one entry, however often it is named.
async fn named_topics(call: &Call, topics: Vec<MetadataRequestTopic>, may_create: bool) -> Vec<Entry> {
    let (mut entries, mut wanted, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for MetadataRequestTopic { topic_id, name } in &topics {
        // The Java client sends an empty name with an id.
        let name = name.as_deref().filter(|name| !name.is_empty() || *topic_id == [0; 16]);
        if !seen.insert(name.ok_or(topic_id)) {
            continue;
        }
        match name.map(|name| (name, names::topic(name))) {
            None => entries.push(topic_by_id(call, *topic_id).await),
            Some((name, _)) if !call.may(Intent::LookUpTopic(name)) => {
                entries.push(Err(failed(name, ErrorCode::TOPIC_AUTHORIZATION_FAILED)));
            }
            Some((name, Err(_))) => entries.push(Err(failed(name, ErrorCode::INVALID_TOPIC_EXCEPTION))),
            Some((_, Ok(name))) => wanted.push(name),
        }
    }
    let found = call.edge().metadata().partitioned_topics(&call.context, &wanted, may_create).await;
    entries.extend(wanted.iter().zip(found).map(|(name, found)| entry(call, name, found)));
    entries
}

async fn topic_by_id(call: &Call, topic_id: [u8; 16]) -> Entry {
    let error_code = match call.edge().metadata().partitioned_topic_by_id(&call.context, topic_id).await {
        Ok(topic) if call.may(Intent::LookUpTopic(topic.name.as_str())) => return Ok(topic),
        Ok(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Err(refused) if refused.code == Code::TopicNotFound => ErrorCode::UNKNOWN_TOPIC_ID,
        Err(refused) => error_of(call, &refused),
    };
    Err(MetadataResponseTopic { error_code, topic_id, ..MetadataResponseTopic::default() })
}

/// The topics that the client may see.
async fn all_topics(call: &Call) -> Result<Vec<Entry>, Refused> {
    // Kafka needs no permission to list topics; it filters the list.
    let as_node = call.context.by_this_node();
    let (mut entries, mut after) = (Vec::new(), String::new());
    loop {
        let mut page = call.edge().metadata().topic_names(&as_node, &after, PAGE_TOPICS).await?;
        let Some(last) = page.last().map(TopicName::to_string) else { return Ok(entries) };
        page.retain(|name| names::is_visible(name.as_str()) && call.sees(Intent::LookUpTopic(name.as_str())));
        let is_full = entries.len() + page.len() > METADATA_TOPICS_MAX;
        page.truncate(METADATA_TOPICS_MAX - entries.len());
        let found = call.edge().metadata().partitioned_topics(&call.context, &page, false).await;
        let existing = page.iter().zip(found).map(|(name, found)| entry(call, name, found));
        entries.extend(existing.filter(|entry| {
            !entry.as_ref().is_err_and(|failed| failed.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
        }));
        if is_full {
            log_limit(call, METADATA_TOPICS_MAX, "topics");
            return Ok(entries);
        }
        after = last;
    }
}

fn entry(call: &Call, name: &TopicName, found: Lookup) -> Entry {
    found.map_err(|refused| failed(name.as_str(), error_of(call, &refused)))
}

fn failed(name: &str, error_code: ErrorCode) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code, name: Some(name.to_owned()), ..MetadataResponseTopic::default() }
}

fn error_of(call: &Call, refused: &Refused) -> ErrorCode {
    let unexplained = match refused.code {
        Code::TopicNotFound => return ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Code::Unauthorized => return ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Code::Forbidden | Code::BadRequest => ErrorCode::POLICY_VIOLATION,
        _ => ErrorCode::LEADER_NOT_AVAILABLE,
    };
    log_unexplained(call, refused);
    unexplained
}

fn log_limit(call: &Call, limit: usize, unit: &str) {
    let why = format!("a Metadata response is limited to {limit} {unit}; the client must name fewer topics");
    log_unexplained(call, &Refused::new(Code::PayloadTooLarge, why));
}

/// A partition is never left out, because clients would take the topic for a smaller one.
fn describe(cluster: &Cluster, partition: Partition<'_>) -> MetadataResponsePartition {
    let mut described = MetadataResponsePartition {
        error_code: ErrorCode::LEADER_NOT_AVAILABLE,
        partition_index: partition.index.cast_signed(),
        leader_id: -1,
        ..MetadataResponsePartition::default()
    };
    if let Some(route) = cluster.routes.get(partition.group).filter(|_| !partition.is_offline) {
        if let Some((leader, epoch)) = route.leader {
            (described.error_code, described.leader_id, described.leader_epoch) =
                (ErrorCode::NONE, leader, epoch);
        }
        described.isr_nodes =
            route.replicas.iter().copied().filter(|node| !route.offline.contains(node)).collect();
        (described.replica_nodes, described.offline_replicas) =
            (route.replicas.clone(), route.offline.clone());
    }
    described
}

/// A bit for each of Kafka's ACL operations that the client may perform on the topic.
fn operations(call: &Call, topic: &str) -> i32 {
    let operations = [
        (3, Intent::Subscribe(topic)),
        (4, Intent::Produce(topic)),
        (5, Intent::CreateTopic(topic)),
        (6, Intent::DeleteTopic(topic)),
        (7, Intent::UpdateTopic(topic)),
        (8, Intent::LookUpTopic(topic)),
        (10, Intent::LookUpTopic(topic)),
        (11, Intent::UpdateTopic(topic)),
    ];
    operations.into_iter().filter(|(_, intent)| call.sees(*intent)).map(|(bit, _)| 1_i32 << bit).sum()
}
