//! OffsetCommit and OffsetFetch. The leader epoch of a commit limits its offset, and is not stored: a consumer gets
//! the epoch of the history to which the offset belongs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use ledgermq_common::GroupName;
use ledgermq_common::audit::json;
use ledgermq_edge::kafka::partition_groups::{OFFSET_METADATA_BYTES_MAX, Request, Response, next_request_id};
use ledgermq_edge::metadata::catalog::TopicLayout;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::Code;
use ledgermq_kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest, OffsetFetchRequestTopics,
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ledgermq_proto::admin::PartitionOffset;
use ledgermq_proto::admin::partition_group_member::TopicPartitions;
use ledgermq_proto::admin::partition_group_operation::{Commit, FetchOffsets, Member};

use super::{change, change_as, group_for, inspect};
use crate::partitions::{NO_ID, fill_name, is_unknown_id};
use crate::{Call, admin, histories, names};

const TOPIC_IDS_SINCE_VERSION: i16 = 10;
/// Of the commits that one connection makes from outside their groups, the audit log has the offsets of so many.
const DETAILED_COMMITS_MAX: u32 = 5;

/// The topics of a request, each with its partitions or the error of all its partitions.
pub(super) struct Topics(BTreeMap<String, Result<TopicLayout, ErrorCode>>);

/// Partition numbers by topic, without duplicates, which would multiply the size of the response.
type Wanted = BTreeMap<String, BTreeSet<i32>>;

impl Topics {
    /// Fails if the catalog cannot be read now. The lookup also removes the offsets of a topic that was deleted.
    pub(super) async fn look_up<'r>(
        call: &Call,
        wanted: Vec<&'r str>,
        intent: fn(&'r str) -> Intent<'r>,
    ) -> Result<Self, ErrorCode> {
        let (mut topics, mut valid) = (BTreeMap::new(), Vec::new());
        for name in wanted.into_iter().filter(|name| !name.is_empty()) {
            if !call.may(intent(name)) {
                topics.insert(name.to_owned(), Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
            } else if let Ok(name) = names::topic(name) {
                valid.push(name);
            }
        }
        let lookups = call.edge().metadata().topic_layouts(&call.context, &valid, false).await;
        for (name, lookup) in valid.iter().zip(lookups) {
            match lookup {
                Ok(topic) => drop(topics.insert(name.to_string(), Ok(topic))),
                Err(refused) if refused.code == Code::TopicNotFound => {}
                Err(refused) => return Err(super::error_of_refused(&refused)),
            }
        }
        Ok(Self(topics))
    }

    /// The number of the topic in the catalog, and the partition.
    pub(super) fn partition(&self, topic: &str, index: i32) -> Result<(u32, u32), ErrorCode> {
        let topic =
            self.0.get(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?.as_ref().map_err(|code| *code)?;
        let index = u32::try_from(index).ok().filter(|index| *index < topic.partition_count());
        index.map(|index| (topic.number(), index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }
}

pub(crate) async fn offset_commit(call: &Call, mut request: OffsetCommitRequest) -> OffsetCommitResponse {
    let outcome = commit(call, &mut request).await;
    let failed = outcome.as_ref().err().copied().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
    let mut codes = outcome.unwrap_or_default().into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|of| OffsetCommitResponsePartition {
            partition_index: of.partition_index,
            error_code: codes.next().unwrap_or(failed),
        });
        OffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        }
    });
    OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
}

/// Returns a code for each partition of the request, in its order.
async fn commit(call: &Call, request: &mut OffsetCommitRequest) -> Result<Vec<ErrorCode>, ErrorCode> {
    let is_outsider = request.generation_id_or_member_epoch < 0 && request.member_id.is_empty();
    // Kafka's tools reset offsets with a commit from outside the group.
    let guard = call.edge().guard();
    let may_reset = is_outsider && guard.vouches_for(&call.context, [Intent::UpdateGroup(&request.group_id)]);
    let group = match may_reset {
        true => group_for(call, &request.group_id, Intent::UpdateGroup)?,
        false => group_for(call, &request.group_id, Intent::Participate)?,
    };
    for topic in &mut request.topics {
        fill_name(call, &mut topic.name, topic.topic_id).await?;
    }
    let names = Vec::from_iter(request.topics.iter().map(|topic| topic.name.as_str()));
    let is_reset =
        may_reset && !names.iter().any(|name| guard.hides(&call.context, Intent::UpdateTopic(name)));
    let topics = match is_reset {
        true => Topics::look_up(call, names, Intent::LookUpTopic).await?,
        false => Topics::look_up(call, names, Intent::Subscribe).await?,
    };
    // Of several offsets for one partition, the last one counts.
    let mut offsets = BTreeMap::new();
    let mut check = |name: &str, of: &OffsetCommitRequestPartition, offset| {
        let (topic, partition) = topics.partition(name, of.partition_index)?;
        let metadata = of.committed_metadata.clone().unwrap_or_default();
        if metadata.len() > OFFSET_METADATA_BYTES_MAX {
            return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
        }
        offsets.insert((topic, partition), PartitionOffset { topic, partition, offset, metadata });
        Ok((topic, partition))
    };
    let mut checked = Vec::new();
    for topic in &request.topics {
        for of in &topic.partitions {
            let mut offset = of.committed_offset;
            if let Some(Ok(found)) = topics.0.get(&topic.name) {
                let position = (offset, of.committed_leader_epoch);
                offset = histories::offset_to_commit(call, found, of.partition_index, position).await?;
            }
            checked.push(match is_unknown_id(&topic.name, topic.topic_id) {
                true => Err(ErrorCode::UNKNOWN_TOPIC_ID),
                false => check(&topic.name, of, offset),
            });
        }
    }
    let keys = Vec::from_iter(offsets.keys().copied());
    let member = Member {
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id.clone(),
        generation: request.generation_id_or_member_epoch,
    };
    let commit = Commit {
        member: Some(member),
        offsets: offsets.into_values().collect(),
        request: Some(next_request_id()),
    };
    let stored = match is_reset {
        _ if keys.is_empty() => Ok(Vec::new()),
        true => change_as(call, &call.context.by_this_node(), &group, Request::Commit(commit)).await,
        false => change(call, &group, Request::Commit(commit)).await,
    };
    let code = |key: (u32, u32)| match &stored {
        Ok(codes) => {
            let code = keys.binary_search(&key).ok().and_then(|at| codes.get(at));
            code.copied().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)
        }
        Err(code) => *code,
    };
    let codes = Vec::from_iter(checked.into_iter().map(|key| key.map_or_else(|code| code, code)));
    if is_outsider && codes.contains(&ErrorCode::NONE) {
        note_outside_commit(call, request, &codes);
    }
    Ok(codes)
}

/// A consumer that assigns its own partitions commits in the same way as a tool that resets offsets, but keeps doing
/// so. Its later commits are therefore only counted.
fn note_outside_commit(call: &Call, request: &OffsetCommitRequest, codes: &[ErrorCode]) {
    let count = |count: u32| (count < DETAILED_COMMITS_MAX).then_some(count + 1);
    let is_detailed =
        call.connection.outside_commits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok();
    let requested =
        request.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |of| (topic, of)));
    let offsets = requested
        .zip(codes)
        .filter(|(_, code)| **code == ErrorCode::NONE)
        .map(|((topic, of), _)| format!("{}:{}={}", topic.name, of.partition_index, of.committed_offset));
    let parameters =
        json!({ "group": request.group_id, "offsets": is_detailed.then(|| Vec::from_iter(offsets)) });
    let event = admin::event("OffsetCommit", Intent::UpdateGroup(&request.group_id), parameters);
    call.edge().guard().note_change(&call.context, event);
}

pub(crate) async fn offset_fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    if call.version < 8 {
        let wanted =
            request.topics.map(|topics| merged(topics.into_iter().map(|of| (of.name, of.partition_indexes))));
        let (error_code, topics) =
            match fetch(call, &request.group_id, wanted.as_ref(), request.require_stable).await {
                Ok(topics) => (ErrorCode::NONE, topics),
                // Version 1 has only the codes of partitions.
                Err(code) if call.version < 2 => {
                    (code, for_each(&wanted.unwrap_or_default(), |_, index| none(index, code)))
                }
                Err(code) => (code, Vec::new()),
            };
        return OffsetFetchResponse {
            topics: topics.into_iter().map(before_version_8).collect(),
            error_code,
            ..Default::default()
        };
    }
    let (mut groups, mut seen) = (Vec::new(), BTreeSet::new());
    for group in request.groups {
        if !seen.insert(group.group_id.clone()) {
            continue;
        }
        let outcome = fetch_identified(call, &group.group_id, group.topics, request.require_stable).await;
        let error_code = outcome.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
        groups.push(OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: outcome.unwrap_or_default(),
            error_code,
        });
    }
    OffsetFetchResponse { groups, ..Default::default() }
}

/// As [`fetch`], for topics that have a name or an id.
async fn fetch_identified(
    call: &Call,
    group: &str,
    mut topics: Option<Vec<OffsetFetchRequestTopics>>,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopics>, ErrorCode> {
    let (mut ids, mut unknown) = (BTreeMap::new(), Vec::new());
    group_for(call, group, Intent::ListMembers)?;
    for topic in topics.iter_mut().flatten() {
        fill_name(call, &mut topic.name, topic.topic_id).await?;
        ids.insert(topic.name.clone(), topic.topic_id);
    }
    if let Some(topics) = &mut topics {
        unknown.extend(topics.extract_if(.., |of| is_unknown_id(&of.name, of.topic_id)).map(|of| {
            let partitions =
                of.partition_indexes.iter().map(|index| none(*index, ErrorCode::UNKNOWN_TOPIC_ID));
            OffsetFetchResponseTopics {
                partitions: partitions.collect(),
                name: of.name,
                topic_id: of.topic_id,
            }
        }));
    }
    let wanted = topics.map(|topics| merged(topics.into_iter().map(|of| (of.name, of.partition_indexes))));
    let mut found = fetch(call, group, wanted.as_ref(), require_stable).await?;
    if wanted.is_none() && call.version >= TOPIC_IDS_SINCE_VERSION {
        let names = found.iter().map(|of| of.name.as_str()).collect();
        let topics = Topics::look_up(call, names, Intent::LookUpTopic).await?.0.into_iter();
        ids.extend(topics.filter_map(|(name, topic)| Some((name, topic.ok()?.id()))));
        found.retain(|of| ids.contains_key(&of.name));
    }
    found.iter_mut().for_each(|of| of.topic_id = ids.get(&of.name).copied().unwrap_or(NO_ID));
    found.extend(unknown);
    Ok(found)
}

/// `wanted` is `None` for all offsets of the group.
async fn fetch(
    call: &Call,
    group: &str,
    wanted: Option<&Wanted>,
    require_stable: bool,
) -> Result<Vec<OffsetFetchResponseTopics>, ErrorCode> {
    let group = group_for(call, group, Intent::ListMembers)?;
    let names = wanted.into_iter().flat_map(|wanted| wanted.keys()).map(String::as_str).collect();
    let topics = Topics::look_up(call, names, Intent::LookUpTopic).await?;
    let existing = wanted.into_iter().flatten().map(|(topic, indexes)| TopicPartitions {
        topic: topic.clone(),
        partitions: indexes
            .iter()
            .filter_map(|index| Some(topics.partition(topic, *index).ok()?.1))
            .collect(),
    });
    let existing = existing.filter(|of| !of.partitions.is_empty()).collect();
    let histories = if wanted.is_some() { histories_of_offsets(call).await? } else { BTreeMap::new() };
    let request = Request::FetchOffsets(FetchOffsets { is_all: wanted.is_none(), topics: existing });
    let Response::Group(found) = inspect(call, group.as_str(), request).await? else {
        return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
    };
    let mut stored: BTreeMap<String, BTreeMap<i32, OffsetFetchResponsePartitions>> = BTreeMap::new();
    for topic in
        found.offsets.into_iter().filter(|of| wanted.is_some() || call.sees(Intent::LookUpTopic(&of.topic)))
    {
        let partitions = topic.partitions.into_iter().map(|of| {
            let index = of.partition.cast_signed();
            let partition = match of.is_pending && require_stable {
                true => none(index, ErrorCode::UNSTABLE_OFFSET_COMMIT),
                false => OffsetFetchResponsePartitions {
                    committed_offset: of.offset,
                    metadata: Some(of.metadata),
                    ..none(index, ErrorCode::NONE)
                },
            };
            (index, partition)
        });
        stored.insert(topic.topic, partitions.collect());
    }
    let Some(wanted) = wanted else {
        let all = stored.into_iter().map(|(name, of)| OffsetFetchResponseTopics {
            name,
            topic_id: NO_ID,
            partitions: of.into_values().collect(),
        });
        return Ok(all.collect());
    };
    let offsets = stored.iter_mut().filter_map(|(name, offsets)| {
        let topic = topics.0.get(name)?.as_ref().ok()?;
        Some(offsets.values_mut().map(move |offset| (topic, offset)))
    });
    let offsets = offsets.flatten().collect();
    histories::add_epochs(call, &histories, offsets).await;
    Ok(for_each(wanted, |topic, index| match topics.partition(topic, index) {
        Err(code @ ErrorCode::TOPIC_AUTHORIZATION_FAILED) => none(index, code),
        _ => stored
            .get(topic)
            .and_then(|of| of.get(&index))
            .cloned()
            .unwrap_or_else(|| none(index, ErrorCode::NONE)),
    }))
}

async fn histories_of_offsets(call: &Call) -> Result<BTreeMap<GroupName, u32>, ErrorCode> {
    let read = async {
        let home = call.edge().router().home_group(&call.context).await?;
        call.edge().metadata().histories(&call.context, &home).await
    };
    read.await.map_err(|refused| super::error_of_refused(&refused))
}

fn merged(topics: impl Iterator<Item = (String, Vec<i32>)>) -> Wanted {
    let mut wanted = Wanted::new();
    topics.for_each(|(name, indexes)| wanted.entry(name).or_default().extend(indexes));
    wanted
}

fn for_each(
    wanted: &Wanted,
    partition: impl Fn(&str, i32) -> OffsetFetchResponsePartitions,
) -> Vec<OffsetFetchResponseTopics> {
    let topics = wanted.iter().map(|(name, indexes)| OffsetFetchResponseTopics {
        name: name.clone(),
        topic_id: NO_ID,
        partitions: indexes.iter().map(|index| partition(name, *index)).collect(),
    });
    topics.collect()
}

/// A partition without an offset.
fn none(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartitions {
    let metadata = Some(String::new());
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        metadata,
        error_code,
        ..Default::default()
    }
}

fn before_version_8(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|of| OffsetFetchResponsePartition {
        partition_index: of.partition_index,
        committed_offset: of.committed_offset,
        committed_leader_epoch: of.committed_leader_epoch,
        metadata: of.metadata,
        error_code: of.error_code,
    });
    OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect() }
}
