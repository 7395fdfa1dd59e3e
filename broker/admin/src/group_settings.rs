//! Copies the settings of consumer groups to a broker group that joins the cluster or a topic.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::{ConsumerGroupName, GroupName};
use ledgermq_edge::request::consumption::SetGroupOptions;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{self as wire, retry_policy, set_consumer_group_request};

use crate::{Cluster, Error, Result};

/// Copies the settings, options and forbidden topics of all consumer groups from the oldest broker group to one that was added later. Equal
/// settings are not written again, so each retry gets further.
pub async fn copy_settings(cluster: &Cluster, to: &GroupName) -> Result<()> {
    // The permission to add a broker group or to spread a topic covers this step.
    let cluster = &cluster.as_node();
    let (home, context, edge) = (&cluster.home()?, cluster.context(), cluster.edge());
    let traits = edge.metadata().consumer_group_traits(context, home).await?;
    let options = edge.consumer().group_options(home, context, "").await?;
    let is_plain =
        |of: &&wire::ConsumerGroupTraits| of.forbidden_topics.is_empty() && !options.contains_key(&of.name);
    // Their consumers create them where they need them, and a copy would never expire.
    let automatic =
        BTreeSet::from_iter(traits.iter().filter(|of| of.is_automatic).filter(is_plain).map(|of| &of.name));
    let present = settings_in(cluster, to).await?;
    for (name, settings) in settings_in(cluster, home).await? {
        let is_needed = present.get(&name).map_or(!automatic.contains(&name), |known| *known != settings);
        if is_needed {
            copy_one(cluster, to, settings).await?;
        }
    }

    // `mqadmin` sets these for each broker group, so what the target has stays.
    let present = edge.consumer().group_options(to, context, "").await?;
    for (name, options) in options.into_iter().filter(|(name, _)| !present.contains_key(name)) {
        let consumer_group =
            ConsumerGroupName::parse(&name).map_err(|error| Error::internal(error.to_string()))?;
        edge.consumer().set_group_options(to, context, SetGroupOptions { consumer_group, options }).await?;
    }
    let present = edge.metadata().consumer_group_traits(context, to).await?;
    for (consumer_group, topic) in forbidden_pairs(&traits).difference(&forbidden_pairs(&present)) {
        let (consumer_group, topic) = (String::clone(consumer_group), String::clone(topic));
        let forbid = wire::ForbidTopic { consumer_group, topic, forbidden: Some(true) };
        cluster.operate::<()>(to, Operation::ForbidTopic(forbid)).await?;
    }
    Ok(())
}

fn forbidden_pairs(traits: &[wire::ConsumerGroupTraits]) -> BTreeSet<(&String, &String)> {
    traits.iter().flat_map(|of| of.forbidden_topics.iter().map(move |topic| (&of.name, topic))).collect()
}

/// Copies again if the consumer group was changed meanwhile, because that change may have come first.
async fn copy_one(
    cluster: &Cluster,
    to: &GroupName,
    mut settings: wire::SetConsumerGroupRequest,
) -> Result<()> {
    loop {
        cluster.operate::<()>(to, Operation::SetConsumerGroup(settings.clone())).await?;
        let show = wire::ShowConsumerGroupRequest { name: settings.name.clone(), with_members: false };
        let current =
            settings_of(cluster.operate(&cluster.home()?, Operation::ShowConsumerGroup(show)).await?);
        if current == settings {
            return Ok(());
        }
        settings = current;
    }
}

/// The last steps of adding a broker group, which the leader of the home group repeats until they succeed.
pub async fn finish_joining(cluster: &Cluster, group: &GroupName) -> Result<()> {
    let metadata = cluster.edge().metadata();
    if let Some(list) = metadata.list_groups(cluster.context(), false).await? {
        if list.groups.iter().all(|of| of.name != group.as_str()) {
            let why = format!("the directory has not listed broker group {group} yet; run the command again");
            return Err(Error::aborted(why));
        }
        metadata.finish_operations_before(cluster.context(), list.revision).await?;
    }
    copy_settings(cluster, group).await?;
    Ok(metadata.activate_group(cluster.context(), group).await?)
}

async fn settings_in(
    cluster: &Cluster,
    group: &GroupName,
) -> Result<BTreeMap<String, wire::SetConsumerGroupRequest>> {
    let (mut all, mut after) = (BTreeMap::new(), String::new());
    loop {
        let list = Operation::ListConsumerGroups(wire::ListConsumerGroupsRequest { after, max: 0 });
        let page: wire::ListConsumerGroupsResponse = cluster.operate(group, list).await?;
        all.extend(page.consumer_groups.into_iter().map(|shown| (shown.name.clone(), settings_of(shown))));
        if page.next.is_empty() {
            return Ok(all);
        }
        after = page.next;
    }
}

pub(crate) fn settings_of(shown: wire::ConsumerGroup) -> wire::SetConsumerGroupRequest {
    let (retry, attributes) = (shown.retry.unwrap_or_default(), shown.attributes.unwrap_or_default());
    wire::SetConsumerGroupRequest {
        name: shown.name,
        fifo: Some(shown.fifo),
        max_attempts: retry.max_attempts,
        backoff: retry.backoff.map(|backoff| match backoff {
            retry_policy::Backoff::Exponential(of) => set_consumer_group_request::Backoff::Exponential(of),
            retry_policy::Backoff::Customised(of) => set_consumer_group_request::Backoff::Customised(of),
        }),
        priority_factor: Some(attributes.priority_factor),
        // The first subscription binds it, and only in the broker groups that have its lite topics.
        lite_bind_topic: Some(attributes.lite_bind_topic).filter(|topic| !topic.is_empty()),
        lite_exclusive: Some(attributes.lite_exclusive),
        lite_client_quota: Some(attributes.lite_client_quota),
        lite_reset_offset_exclusive: Some(attributes.lite_reset_offset_exclusive),
        lite_reset_offset_unsubscribe: Some(attributes.lite_reset_offset_unsubscribe),
        pops: Some(shown.pops),
    }
}
