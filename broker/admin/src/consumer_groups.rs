//! Consumer groups and their dead letters. Each broker group stores its own part of them.

use std::collections::BTreeMap;

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::retry_policy::Backoff;
use ledgermq_proto::admin::set_consumer_group_request::Backoff as NewBackoff;

use crate::kafka::partition_groups;
use crate::lookup::{check_consumer_group, check_topic};
use crate::paging::{fit, next_page, page_size};
use crate::{Change, Cluster, Result};

impl Change {
    /// Rejects a request that would change an existing consumer group unless the principal may update it. Returns whether
    /// further changes must be rejected, too.
    pub async fn authorize_settings(&self, request: &wire::SetConsumerGroupRequest) -> Result<bool> {
        authorize_settings(self, request).await
    }

    /// A partition group of the same name stays.
    pub async fn delete_consumer_group(&self, name: &str) -> Result<()> {
        delete_with(self, wire::DeleteConsumerGroupRequest { name: name.to_owned(), only_ask: false }, false)
            .await
            .map(drop)
    }
}

pub async fn set(
    cluster: &Cluster,
    request: wire::SetConsumerGroupRequest,
) -> Result<wire::SetConsumerGroupResponse> {
    check_consumer_group(cluster, &request.name).await?;
    if let Some(topic) = request.lite_bind_topic.as_deref().filter(|topic| !topic.is_empty()) {
        check_topic(cluster, topic).await?;
    }
    let show = wire::ShowConsumerGroupRequest { name: request.name.clone(), with_members: false };
    change_everywhere(cluster, &show.name, Operation::SetConsumerGroup(request)).await?;
    let consumer_group = Some(cluster.operate(&cluster.home()?, Operation::ShowConsumerGroup(show)).await?);
    Ok(wire::SetConsumerGroupResponse { consumer_group })
}

pub(crate) async fn authorize_settings(
    cluster: &Cluster,
    request: &wire::SetConsumerGroupRequest,
) -> Result<bool> {
    let reconfigure = Intent::ReconfigureGroup(&request.name);
    if !cluster.only_creates(reconfigure) {
        return Ok(false);
    }
    let asked = wire::ShowConsumerGroupRequest { name: request.name.clone(), with_members: false };
    let Some(present) = show(cluster, asked).await?.consumer_group.filter(|group| group.exists) else {
        return Ok(false);
    };
    if changes(request, present) {
        cluster.authorize(reconfigure)?;
    }
    Ok(true)
}

fn changes(request: &wire::SetConsumerGroupRequest, present: wire::ConsumerGroup) -> bool {
    fn differs<T: PartialEq>(wanted: Option<T>, present: T) -> bool {
        wanted.is_some_and(|wanted| wanted != present)
    }
    // Without `..`, so that a new setting cannot be forgotten.
    let wire::SetConsumerGroupRequest {
        name: _,
        fifo,
        max_attempts,
        backoff,
        priority_factor,
        lite_bind_topic,
        lite_exclusive,
        lite_client_quota,
        lite_reset_offset_exclusive,
        lite_reset_offset_unsubscribe,
        pops,
    } = request.clone();
    let (retry, attributes) = (present.retry.unwrap_or_default(), present.attributes.unwrap_or_default());
    let backoff = backoff.map(|backoff| match backoff {
        NewBackoff::Exponential(of) => Backoff::Exponential(of),
        NewBackoff::Customised(of) => Backoff::Customised(of),
    });
    differs(fifo, present.fifo)
        || differs(pops, present.pops)
        || differs(Some(max_attempts).filter(|max| *max > 0), retry.max_attempts)
        || differs(backoff.map(Some), retry.backoff)
        || differs(priority_factor, attributes.priority_factor)
        || differs(lite_bind_topic, attributes.lite_bind_topic)
        || differs(lite_exclusive, attributes.lite_exclusive)
        || differs(lite_client_quota, attributes.lite_client_quota)
        || differs(lite_reset_offset_exclusive, attributes.lite_reset_offset_exclusive)
        || differs(lite_reset_offset_unsubscribe, attributes.lite_reset_offset_unsubscribe)
}

/// The home group goes first: it rejects invalid settings, and a joining broker group copies its consumer groups.
async fn change_everywhere(cluster: &Cluster, name: &str, step: Operation) -> Result<()> {
    loop {
        let (mut draft, home) = (cluster.draft_consumer_group(name).await?, cluster.home()?);
        if let Operation::SetConsumerGroup(request) = &step {
            authorize_settings(cluster, request).await?;
        }
        let mut groups = draft.all_groups();
        groups.sort_by_key(|group| *group != home);
        groups.iter().for_each(|group| draft.operate(group, step.clone()));
        if draft.run().await? {
            return Ok(());
        }
    }
}

/// Deletes the consumer group and the partition group of this name, or nothing if either has a member.
pub async fn delete(
    cluster: &Cluster,
    request: wire::DeleteConsumerGroupRequest,
) -> Result<wire::DeleteConsumerGroupResponse> {
    let is_partition_group = partition_groups::delete(cluster, &request.name, true).await?;
    delete_with(cluster, request, is_partition_group).await
}

async fn delete_with(
    cluster: &Cluster,
    request: wire::DeleteConsumerGroupRequest,
    is_partition_group: bool,
) -> Result<wire::DeleteConsumerGroupResponse> {
    if !is_partition_group {
        check_consumer_group(cluster, &request.name).await?;
    }
    let mut deleted = is_partition_group;
    for group in cluster.groups()? {
        let ask = wire::DeleteConsumerGroupRequest { only_ask: true, ..request.clone() };
        let part: wire::DeleteConsumerGroupResponse =
            cluster.operate(&group, Operation::DeleteConsumerGroup(ask)).await?;
        deleted |= part.deleted;
    }
    if request.only_ask || !deleted {
        return Ok(wire::DeleteConsumerGroupResponse { deleted });
    }
    change_everywhere(cluster, &request.name, Operation::DeleteConsumerGroup(request.clone())).await?;
    if is_partition_group {
        partition_groups::delete(cluster, &request.name, false).await?;
    }
    Ok(wire::DeleteConsumerGroupResponse { deleted })
}

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowConsumerGroupRequest,
) -> Result<wire::ShowConsumerGroupResponse> {
    check_consumer_group(cluster, &request.name).await?;
    let mut consumer_group = None;
    for group in cluster.groups()? {
        merge(
            &mut consumer_group,
            cluster.operate(&group, Operation::ShowConsumerGroup(request.clone())).await?,
        );
    }
    Ok(wire::ShowConsumerGroupResponse { consumer_group })
}

/// The settings are those of the first broker group that has the consumer group; members come from all.
fn merge(merged: &mut Option<wire::ConsumerGroup>, shown: wire::ConsumerGroup) {
    let Some(merged) = merged else {
        *merged = Some(shown);
        return;
    };
    let (mut first, mut other) = (std::mem::take(merged), shown);
    if !first.exists && other.exists {
        std::mem::swap(&mut first, &mut other);
    }
    first.conflicts.append(&mut other.conflicts);
    first.differing_topics.append(&mut other.differing_topics);
    first.is_of_remoting |= other.is_of_remoting;
    first.remoting_members.append(&mut other.remoting_members);
    first.remoting_members.sort_unstable();
    first.remoting_members.dedup();
    let (known, others) = (first.members.clone(), other.members.into_iter());
    let is_known = |client: &wire::GroupMember| known.iter().any(|of| of.client_id == client.client_id);
    first.members.extend(others.filter(|client| !is_known(client)));
    *merged = first;
}

pub async fn list(
    cluster: &Cluster,
    request: wire::ListConsumerGroupsRequest,
) -> Result<wire::ListConsumerGroupsResponse> {
    let mut by_name: BTreeMap<String, Option<wire::ConsumerGroup>> = BTreeMap::new();
    let mut cursors = Vec::new();
    for group in cluster.groups()? {
        let page: wire::ListConsumerGroupsResponse =
            cluster.operate(&group, Operation::ListConsumerGroups(request.clone())).await?;
        cursors.push(page.next);
        for shown in page.consumer_groups {
            merge(by_name.entry(shown.name.clone()).or_default(), shown);
        }
    }
    let complete_to = cursors.into_iter().filter(|next| !next.is_empty()).min();
    let mut consumer_groups: Vec<_> = by_name.into_values().flatten().collect();
    let next = fit(&mut consumer_groups, page_size(request.max), complete_to, |group| group.name.clone());
    Ok(wire::ListConsumerGroupsResponse { consumer_groups, next })
}

pub async fn list_dead_letters(
    cluster: &Cluster,
    request: wire::ListDeadLettersRequest,
) -> Result<wire::ListDeadLettersResponse> {
    let operation =
        |from| Operation::ListDeadLetters(wire::ListDeadLettersRequest { from, ..request.clone() });
    next_page(cluster, &cluster.groups()?, None, request.from.as_ref(), operation).await
}

pub async fn redrive_dead_letters(
    cluster: &Cluster,
    request: wire::RedriveDeadLettersRequest,
) -> Result<wire::RedriveDeadLettersResponse> {
    let group = cluster.group(&request.group)?;
    cluster.operate(&group, Operation::RedriveDeadLetters(request)).await
}
