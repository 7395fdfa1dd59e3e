//! Whether a topic or consumer group exists, according to the leaders of all broker groups.

use std::collections::BTreeMap;

use ledgermq_common::{ConsumerGroupName, GroupName, TopicName, rocketmq_names};
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::{GroupRequest, GroupResponse, Refused, TopicDescription};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::names::{new_topic_name, topic_name};
use crate::{Cluster, Error, Result};

/// A topic in each broker group that hosts it.
pub type Described = BTreeMap<GroupName, TopicDescription>;

pub async fn describe(cluster: &Cluster, name: &TopicName) -> Result<Described> {
    let mut described = BTreeMap::new();
    for group in cluster.groups()? {
        let request = GroupRequest::DescribeTopic(ledgermq_edge::request::DescribeTopic {
            name: name.clone(),
            create_if_missing: false,
            queues: None,
        });
        match cluster.call(&group, request).await? {
            GroupResponse::Topics(topics) => {
                if let Some(topic) = topics.into_iter().next() {
                    described.insert(group, topic);
                }
            }
            other => return Err(Error::of_response(other)),
        }
    }
    Ok(described)
}

/// Whether any broker group has the consumer group.
pub async fn consumer_group_exists(cluster: &Cluster, name: &str) -> Result<bool> {
    for group in cluster.groups()? {
        let request = wire::ShowConsumerGroupRequest { name: name.to_owned(), with_members: false };
        let shown: wire::ConsumerGroup =
            cluster.operate(&group, Operation::ShowConsumerGroup(request)).await?;
        if shown.exists {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Passes if the topic exists or may be created.
pub(crate) async fn check_topic(cluster: &Cluster, name: &str) -> Result<()> {
    let Err(invalid) = new_topic_name(name) else { return Ok(()) };
    if describe(cluster, &topic_name(name)?).await?.is_empty() { Err(invalid) } else { Ok(()) }
}

/// Passes if the consumer group exists or may be created.
pub(crate) async fn check_consumer_group(cluster: &Cluster, name: &str) -> Result<()> {
    let Err(invalid) = rocketmq_names::check_consumer_group(name) else { return Ok(()) };
    if ConsumerGroupName::parse(name).is_ok() && consumer_group_exists(cluster, name).await? {
        return Ok(());
    }
    Err(Refused::from(Invalid::ConsumerGroup(invalid)).into())
}
