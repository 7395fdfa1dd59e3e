//! Log directories, the quorum, reassignments and elections. A partition has the replicas and the leader of its broker
//! group, so no request can move one by itself.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_admin::Error;
use ledgermq_common::ids::leader_epoch;
use ledgermq_common::{Term, TopicName};
use ledgermq_edge::metadata::catalog::TopicLayout;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::Code;
use ledgermq_edge::request::topology::home_of;
use ledgermq_kafka::*;
use ledgermq_proto::admin::{ClusterStatusRequest, NodeStatusRequest, Replica};

use super::{Failure, cluster_for, status};
use crate::cluster::{Cluster, Route};
use crate::{Call, names};

/// Kafka's name for the log of its controllers, which stands for the home group.
const METADATA_TOPIC: &str = "__cluster_metadata";
const UNCLEAN_ELECTION: i8 = 1;

/// The topics of these names that exist, and that no Deny rule hides.
async fn existing(call: &Call, names: Vec<&str>) -> Result<Vec<TopicLayout>, Failure> {
    let shown = names
        .into_iter()
        .filter(|name| !call.edge().guard().hides(&call.context, Intent::InspectTopic(name)));
    let names = Vec::from_iter(BTreeSet::from_iter(shown.filter_map(|name| names::topic(name).ok())));
    let lookups =
        call.edge().metadata().listed_layouts(&call.context, &names).await.map_err(Error::from)?.into_iter();
    let found =
        lookups.filter(|lookup| !lookup.as_ref().is_err_and(|refused| refused.code == Code::TopicNotFound));
    Ok(found.collect::<Result<_, _>>().map_err(Error::from)?)
}

pub(crate) async fn describe_log_dirs(
    call: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let described = log_dir(call, request).await;
    DescribeLogDirsResponse {
        error_code: status(&described).0,
        results: described.into_iter().collect(),
        ..Default::default()
    }
}

async fn log_dir(call: &Call, request: DescribeLogDirsRequest) -> Result<DescribeLogDirsResult, Failure> {
    let cluster = cluster_for(call, Intent::InspectCluster)?;
    let mut wanted: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    request
        .topics
        .iter()
        .flatten()
        .for_each(|of| wanted.entry(&of.topic).or_default().extend(&of.partitions));
    let topics = if request.topics.is_some() {
        existing(call, wanted.keys().copied().collect()).await?
    } else {
        let all = names::list(call, std::time::Duration::ZERO).await.map_err(Error::from)?;
        existing(call, all.iter().map(TopicName::as_str).collect()).await?
    };
    let sizes = cluster.partition_bytes(&topics).await?;
    let topics = topics.iter().zip(sizes).map(|(topic, sizes)| {
        let partitions = sizes.into_iter().map(|(index, bytes)| DescribeLogDirsPartition {
            partition_index: index.cast_signed(),
            partition_size: bytes.cast_signed(),
            ..Default::default()
        });
        let wanted = wanted.get(topic.name().as_str());
        let partitions =
            partitions.filter(|of| wanted.is_none_or(|wanted| wanted.contains(&of.partition_index)));
        DescribeLogDirsTopic { name: topic.name().to_string(), partitions: partitions.collect() }
    });
    let topics = topics.filter(|topic| !topic.partitions.is_empty()).collect();
    let node = call
        .admin()
        .node_status(&call.context, NodeStatusRequest::default())
        .await
        .map_err(Failure::of_cluster)?;
    let disk = node.groups.iter().find_map(|group| group.replica.as_ref()?.disk);
    Ok(DescribeLogDirsResult {
        log_dir: cluster.data_directory()?,
        topics,
        total_bytes: disk.map_or(-1, |disk| disk.size_bytes.cast_signed()),
        usable_bytes: disk.map_or(-1, |disk| disk.free_bytes.cast_signed()),
        ..Default::default()
    })
}

pub(crate) async fn describe_quorum(call: &Call, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let outcome = quorum(call).await;
    let (error_code, error_message) = status(&outcome);
    let Ok((state, nodes)) = outcome else {
        return DescribeQuorumResponse { error_code, error_message, ..Default::default() };
    };
    // A repeated partition would multiply the response.
    let mut state = Some(state);
    let topics = request.topics.into_iter().map(|QuorumTopic { topic_name, partitions }| {
        let partitions = partitions.into_iter().map(|QuorumPartition { partition_index }| {
            let error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            let found = state.take_if(|_| topic_name == METADATA_TOPIC && partition_index == 0);
            found.unwrap_or(QuorumState { partition_index, error_code, ..Default::default() })
        });
        QuorumTopicState { partitions: partitions.collect(), topic_name }
    });
    DescribeQuorumResponse { topics: topics.collect(), nodes, ..Default::default() }
}

async fn quorum(call: &Call) -> Result<(QuorumState, Vec<QuorumNode>), Failure> {
    let status = call
        .admin()
        .cluster_status(&call.context, ClusterStatusRequest {})
        .await
        .map_err(Failure::of_cluster)?;
    let view = call.edge().topology().cluster();
    let home = view
        .as_deref()
        .and_then(home_of)
        .and_then(|home| status.groups.iter().find(|of| of.name == home.name.as_str()));
    let led = home.and_then(|home| {
        Some((home, home.replicas.iter().find(|of| of.node == home.leader && of.reachable)?))
    });
    let (home, leader) = led.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let now = call.edge().router().now().get().cast_signed();
    let replicas = |are_voters: bool| {
        let state = |of: &Replica| ReplicaState {
            replica_id: of.node as i32,
            replica_directory_id: [0; 16],
            // The replicas report one after the other, so a follower may seem to be ahead.
            log_end_offset: if of.reachable {
                of.last_index.min(leader.last_index).cast_signed() + 1
            } else {
                -1
            },
            last_fetch_timestamp: if of.reachable { now } else { -1 },
            last_caught_up_timestamp: if of.reachable && of.lag_entries == 0 { now } else { -1 },
        };
        home.replicas.iter().filter(|of| leader.voters.contains(&of.node) == are_voters).map(state).collect()
    };
    let state = QuorumState {
        leader_id: leader.node as i32,
        leader_epoch: leader_epoch::of(Term(home.term)).cast_signed(),
        high_watermark: leader.committed_index.cast_signed() + 1,
        current_voters: replicas(true),
        observers: replicas(false),
        ..Default::default()
    };
    let nodes = status.nodes.iter().filter(|node| leader.voters.contains(&node.id)).filter_map(|node| {
        let (host, port) = node.peer_address.rsplit_once(':')?;
        let (name, host) = ("PEER".to_owned(), host.trim_matches(['[', ']']).to_owned());
        Some(QuorumNode {
            node_id: node.id as i32,
            listeners: vec![QuorumListener { name, host, port: port.parse().ok()? }],
        })
    });
    Ok((state, nodes.collect()))
}

pub(crate) async fn list_partition_reassignments(
    call: &Call,
    _: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let (error_code, error_message) = status(&cluster_for(call, Intent::InspectCluster));
    ListPartitionReassignmentsResponse { error_code, error_message, ..Default::default() }
}

/// The routes of the partitions that a request names.
struct Routes(Cluster, BTreeMap<String, TopicLayout>);

impl Routes {
    async fn of(call: &Call, topics: Vec<&str>) -> Result<Self, Failure> {
        cluster_for(call, Intent::OperateCluster)?;
        let topics = existing(call, topics)
            .await?
            .into_iter()
            .map(|topic| (topic.name().to_string(), topic))
            .collect();
        Ok(Self(call.cluster().await.ok_or(ErrorCode::REQUEST_TIMED_OUT)?, topics))
    }

    fn get(&self, topic: &str, index: i32) -> Result<&Route, Failure> {
        let partition = self.1.get(topic).and_then(|topic| topic.partition(index.try_into().ok()?));
        Ok(partition
            .and_then(|of| self.0.routes.get(of.group))
            .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?)
    }
}

/// Succeeds only for the replicas that a partition has.
pub(crate) async fn alter_partition_reassignments(
    call: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let routes = Routes::of(call, request.topics.iter().map(|topic| topic.name.as_str()).collect()).await;
    let (error_code, error_message) = status(&routes);
    let responses = routes.iter().flat_map(|routes| request.topics.iter().map(move |topic| (routes, topic)));
    let responses = responses.map(|(routes, topic)| {
        let partitions = topic.partitions.iter().map(|wanted| {
            let outcome = routes.get(&topic.name, wanted.partition_index).and_then(|route| match &wanted.replicas {
                None => Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS.into()),
                Some(replicas) if *replicas == route.replicas => Ok(()),
                Some(_) => Err(Failure::new(
                    ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                    format!(
                        "the partition has the replicas {:?} of its broker group; change those with `ledgermq admin cluster`",
                        route.replicas
                    ),
                )),
            });
            let (error_code, error_message) = status(&outcome);
            ReassignablePartitionResponse { partition_index: wanted.partition_index, error_code, error_message }
        });
        ReassignableTopicResponse { name: topic.name.clone(), partitions: partitions.collect() }
    });
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: request.allow_replication_factor_change,
        error_code,
        error_message,
        responses: responses.collect(),
        ..Default::default()
    }
}

/// A leader is always the preferred one, and no replica that lacks entries is elected.
pub(crate) async fn elect_leaders(call: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let topics = request.topic_partitions.iter().flatten();
    let routes = Routes::of(call, topics.clone().map(|of| of.topic.as_str()).collect()).await;
    let unavailable = match request.election_type {
        UNCLEAN_ELECTION => ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
        _ => ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
    };
    let is_led = |route: &Route| route.leader.is_some_and(|(leader, _)| !route.offline.contains(&leader));
    let elect = |topic: &str, partition_id: i32| {
        let route =
            routes.as_ref().map_err(Failure::clone).and_then(|routes| routes.get(topic, partition_id));
        let (error_code, error_message) = status(&route.and_then(|route| match is_led(route) {
            true => Err::<(), _>(ErrorCode::ELECTION_NOT_NEEDED.into()),
            false => Err(Failure::new(unavailable, "the broker group has no leader; see `ledgermq doctor`")),
        }));
        PartitionElectionResult { partition_id, error_code, error_message }
    };
    let results = topics.map(|of| ReplicaElectionResult {
        topic: of.topic.clone(),
        partition_result: of.partitions.iter().map(|index| elect(&of.topic, *index)).collect(),
    });
    let error_code = match &routes {
        Ok(routes) if request.topic_partitions.is_none() && !routes.0.routes.values().all(is_led) => {
            unavailable
        }
        _ => status(&routes).0,
    };
    ElectLeadersResponse { error_code, replica_election_results: results.collect(), ..Default::default() }
}
