//! What this node's disk holds of each partition.

use std::collections::BTreeMap;

use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::metadata::catalog::TopicLayout;

use crate::{Cluster, Result};

impl Cluster {
    pub fn data_directory(&self) -> Result<String> {
        Ok(self.node()?.data_directory())
    }

    /// For each topic, the estimated bytes of the partitions of which this node has a replica.
    pub async fn partition_bytes(&self, topics: &[TopicLayout]) -> Result<Vec<BTreeMap<u32, u64>>> {
        let mut wanted: BTreeMap<GroupName, Vec<TopicName>> = BTreeMap::new();
        for topic in topics {
            topic
                .queues()
                .into_keys()
                .for_each(|group| wanted.entry(group).or_default().push(topic.name().clone()));
        }
        let mut groups = BTreeMap::new();
        for (group, names) in wanted {
            let sizes = self.node()?.queue_bytes(&group, names).await?;
            groups.insert(group, sizes);
        }
        let of_topic = |topic: &TopicLayout| {
            let sizes =
                topic.partitions().filter(|partition| !partition.is_offline).filter_map(|partition| {
                    let queues = groups.get(partition.group)?.get(topic.name())?;
                    Some((partition.index, queues.get(&partition.queue).copied().unwrap_or(0)))
                });
            sizes.collect()
        };
        Ok(topics.iter().map(of_topic).collect())
    }
}
