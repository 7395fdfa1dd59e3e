//! What an operator does about a bad message: find it, read it, move a consumer group past it, or empty its queue.
//!
//! A change takes the offsets that its preview returned, so it affects no other message and can be retried.

pub mod decode;
pub mod json_text;
pub mod pattern;
pub mod previews;
pub mod purge;
pub mod search;
pub mod search_step;
pub mod skip;
pub mod tail;

use ledgermq_common::GroupName;

use crate::names::topic_name;
use crate::{Cluster, Error, Result};

/// The broker group and the queue that Kafka clients know as this partition.
async fn queue_of_partition(cluster: &Cluster, topic: &str, partition: u32) -> Result<(GroupName, u32)> {
    let topic = cluster.partitioned_topic(&topic_name(topic)?).await?;
    let (name, count) = (&topic.name, topic.partition_count());
    let missing =
        || Error::invalid_argument(format!("partition is {partition}; topic {name} has {count}, from 0 on"));
    topic.partition(partition).map(|found| (found.group.clone(), found.queue.get())).ok_or_else(missing)
}

fn no_such_queue(topic: &str, group: &GroupName, queue: u32) -> Error {
    Error::invalid_argument(format!(
        "queue: topic {topic} has no queue {queue} in broker group {group}; `ledgermq admin topic show` lists them"
    ))
}
