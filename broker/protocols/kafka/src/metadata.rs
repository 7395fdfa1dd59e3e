//! Metadata and DescribeTopicPartitions: the brokers, and the leader of each partition.

use std::collections::BTreeSet;
use std::time::Duration;

use ledgermq_common::TopicName;
use ledgermq_edge::metadata::catalog::{LayoutLookup, Partition, TopicLayout};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_kafka::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribedPartition, DescribedTopic,
    ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, Nullable, PartitionCursor,
};

use crate::cluster::Cluster;
use crate::limits::{METADATA_PARTITIONS_MAX, METADATA_TOPICS_MAX};
use crate::partitions::log_unexplained;
use crate::{Call, names};

/// Of one DescribeTopicPartitions response; Kafka's `max.request.partition.size.limit`.
const PAGE_PARTITIONS_MAX: i32 = 2_000;

/// A topic, or its entry with an error.
type Entry = Result<TopicLayout, MetadataResponseTopic>;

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
            return failed(topic.name().as_str(), ErrorCode::POLICY_VIOLATION);
        };
        partitions_left = left;
        let wants_operations = request.include_topic_authorized_operations;
        MetadataResponseTopic {
            name: Some(topic.name().to_string()),
            topic_id: topic.id(),
            is_internal: topic.name().as_str() == ledgermq_access::AUDIT_TOPIC,
            partitions: topic.partitions().map(|partition| describe(&cluster, partition)).collect(),
            topic_authorized_operations: if wants_operations {
                operations(call, topic.name().as_str())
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
    let found = call.edge().metadata().topic_layouts(&call.context, &wanted, may_create).await;
    entries.extend(wanted.iter().zip(found).map(|(name, found)| entry(call, name, found)));
    entries
}

async fn topic_by_id(call: &Call, topic_id: [u8; 16]) -> Entry {
    let error_code = match call.edge().metadata().topic_layout_by_id(&call.context, topic_id).await {
        Ok(topic) if call.may(Intent::LookUpTopic(topic.name().as_str())) => return Ok(topic),
        Ok(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Err(refused) if refused.code == Code::TopicNotFound => ErrorCode::UNKNOWN_TOPIC_ID,
        Err(refused) => error_of(call, &refused),
    };
    Err(MetadataResponseTopic { error_code, topic_id, ..MetadataResponseTopic::default() })
}

/// The names of the topics that the client may see. Kafka needs no permission to list topics; it filters the list.
pub(crate) async fn visible_names(call: &Call) -> Result<Vec<TopicName>, Refused> {
    let names = names::list(call, Duration::ZERO).await?;
    Ok(names.iter().filter(|name| call.sees(Intent::LookUpTopic(name.as_str()))).cloned().collect())
}

async fn all_topics(call: &Call) -> Result<Vec<Entry>, Refused> {
    let mut names = visible_names(call).await?;
    if names.len() > METADATA_TOPICS_MAX {
        log_limit(call, METADATA_TOPICS_MAX, "topics");
        names.truncate(METADATA_TOPICS_MAX);
    }
    listed_topics(call, &names).await
}

/// Without the topics that were deleted after they were listed.
async fn listed_topics(call: &Call, names: &[TopicName]) -> Result<Vec<Entry>, Refused> {
    let found = call.edge().metadata().listed_layouts(&call.context, names).await?;
    Ok(names.iter().zip(found).map(|(name, found)| entry(call, name, found)).filter(exists).collect())
}

fn exists(entry: &Entry) -> bool {
    !entry.as_ref().is_err_and(|failed| failed.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

pub(crate) async fn describe_topic_partitions(
    call: &Call,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let (cursor, mut response) =
        (request.cursor.0.unwrap_or_default(), DescribeTopicPartitionsResponse::default());
    let mut names = BTreeSet::from_iter(request.topics.into_iter().map(|topic| topic.name));
    let is_all = names.is_empty();
    if is_all {
        match visible_names(call).await {
            Ok(all) => names.extend(all.iter().map(TopicName::to_string)),
            // The response has no error code of its own.
            Err(refused) => response
                .topics
                .push(DescribedTopic { error_code: error_of(call, &refused), ..Default::default() }),
        }
    }
    let mut room = request.response_partition_limit.clamp(1, PAGE_PARTITIONS_MAX) as usize;
    // Every topic that exists has a partition, so the page has at most that many topics.
    let mut names = names.split_off(&cursor.topic_name).into_iter();
    let page = names.by_ref().take(room);
    let mut entries = if is_all {
        let page = Vec::from_iter(page.filter_map(|name| names::topic(&name).ok()));
        let failed = |refused: Refused| {
            Vec::from_iter(page.iter().map(|name| entry(call, name, Err(refused.clone()))))
        };
        listed_topics(call, &page).await.unwrap_or_else(failed)
    } else {
        let page = page.map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() });
        named_topics(call, page.collect(), false).await
    };
    entries.sort_by_cached_key(|entry| {
        entry.as_ref().map_or_else(|failed| failed.name.clone(), |topic| Some(topic.name().to_string()))
    });
    let queues = Vec::from_iter(entries.iter().flatten().map(|topic| topic.queues()));
    let cluster = call.front.cluster(&queues.iter().flat_map(|queues| queues.keys()).collect()).await;
    for entry in entries {
        let (topic, cluster) = match (entry, &cluster) {
            (Ok(topic), Some(cluster)) => (topic, cluster),
            (entry, _) => {
                let MetadataResponseTopic { error_code, name, .. } = entry.map_or_else(
                    |failed| failed,
                    |topic| failed(topic.name().as_str(), ErrorCode::LEADER_NOT_AVAILABLE),
                );
                response.topics.push(DescribedTopic { error_code, name, ..Default::default() });
                continue;
            }
        };
        let name = topic.name().as_str();
        let first = if name == cursor.topic_name { cursor.partition_index.max(0) as usize } else { 0 };
        let mut rest = topic.partitions().skip(first).map(|partition| in_page(describe(cluster, partition)));
        let partitions = Vec::from_iter(rest.by_ref().take(room));
        if room > 0 {
            room -= partitions.len();
            response.topics.push(DescribedTopic {
                error_code: ErrorCode::NONE,
                name: Some(name.to_owned()),
                topic_id: topic.id(),
                is_internal: name == ledgermq_access::AUDIT_TOPIC,
                partitions,
                topic_authorized_operations: operations(call, name),
            });
        }
        if let Some(DescribedPartition { partition_index, .. }) = rest.next() {
            response.next_cursor =
                Nullable(Some(PartitionCursor { topic_name: name.to_owned(), partition_index }));
            return response;
        }
    }
    response.next_cursor =
        Nullable(names.next().map(|topic_name| PartitionCursor { topic_name, partition_index: 0 }));
    response
}

fn in_page(of: MetadataResponsePartition) -> DescribedPartition {
    DescribedPartition {
        error_code: of.error_code,
        partition_index: of.partition_index,
        leader_id: of.leader_id,
        leader_epoch: of.leader_epoch,
        replica_nodes: of.replica_nodes,
        isr_nodes: of.isr_nodes,
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        offline_replicas: of.offline_replicas,
    }
}

fn entry(call: &Call, name: &TopicName, found: LayoutLookup) -> Entry {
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
