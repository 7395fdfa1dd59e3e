//! Whether a topic or consumer group exists, according to the leaders of the broker groups.

use ledgermq_common::{ConsumerGroupName, TopicName, rocketmq_names};
pub use ledgermq_edge::metadata::directory::Described;
use ledgermq_edge::request::Refused;
use ledgermq_edge::request::validate::Invalid;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::names::{new_topic_name, topic_name};
use crate::{Cluster, Result};

pub async fn describe(cluster: &Cluster, name: &TopicName) -> Result<Described> {
    Ok(cluster.edge().metadata().describe(cluster.context(), name).await?)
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
    if cluster.context().names.topic(name).is_ok() {
        return Ok(());
    }
    if describe(cluster, &topic_name(name)?).await?.is_empty() { Err(invalid) } else { Ok(()) }
}

/// Passes if the consumer group exists or may be created.
pub(crate) async fn check_consumer_group(cluster: &Cluster, name: &str) -> Result<()> {
    let Err(invalid) = rocketmq_names::check_consumer_group(name) else { return Ok(()) };
    if cluster.context().names.consumer_group(name).is_ok() {
        return Ok(());
    }
    if ConsumerGroupName::parse(name).is_ok() && consumer_group_exists(cluster, name).await? {
        return Ok(());
    }
    Err(Refused::from(Invalid::ConsumerGroup(invalid)).into())
}
