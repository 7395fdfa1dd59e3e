//! Topics as lists of partitions: the steps of Kafka's topic administration (ADR 0073).

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{TopicConfig, Values};
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::metadata::catalog::{PartitionedTopic, deal};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::catalog_operation::{DeleteRecords, Kind, delete_records};
use ledgermq_proto::admin::group_operation::Operation;

use crate::topics::{self, topic_config};
use crate::{Change, Cluster, Error, ErrorKind, Result, lookup};

fn already_exists(name: &TopicName) -> Error {
    Error::already_exists(format!("topic {name} already exists"))
}

impl Cluster {
    /// The topic as its leaders have it now.
    pub async fn partitioned_topic(&self, name: &TopicName) -> Result<Arc<PartitionedTopic>> {
        Ok(self.edge().metadata().current_partitioned_topic(&self.context, name).await?)
    }

    /// The settings that were set for a topic, in the first broker group that has it.
    pub async fn topic_settings(&self, name: &TopicName) -> Result<TopicConfig> {
        let first = lookup::describe(self, name).await?.into_values().next();
        first.map(|topic| topic.config).ok_or_else(|| Error::not_found(format!("there is no topic {name}")))
    }

    /// The retention that is in force for a topic; 0 means for ever.
    pub async fn retention_ms(&self, name: &TopicName) -> Result<u64> {
        let shown =
            crate::topics::retention::show(self, wire::ShowRetentionRequest { topic: name.to_string() })
                .await?;
        shown.parts.first().map(|part| part.retention_ms).ok_or_else(Error::wrong_response)
    }

    /// Checks what [`Change::create_partitioned_topic`] checks, and returns the number of partitions.
    pub async fn validate_new_topic(
        &self,
        name: &TopicName,
        partitions: Option<u32>,
        settings: &Values,
    ) -> Result<u32> {
        match self.partitioned_topic(name).await {
            Ok(_) => Err(already_exists(name)),
            Err(error) if error.kind != ErrorKind::NotFound => Err(error),
            Err(_) => {
                let plan = self
                    .edge()
                    .metadata()
                    .validate_new_topic(&self.context, name, partitions, settings, false)
                    .await?;
                Ok(plan.queues.values().sum())
            }
        }
    }

    /// The queues that each broker group of a topic has once the topic has `total` partitions. The topic stays in its
    /// broker groups; `ledgermq admin topic spread` adds others.
    pub fn plan_partitions(&self, topic: &PartitionedTopic, total: u32) -> Result<BTreeMap<GroupName, u32>> {
        let (name, present, queues) = (&topic.name, topic.partition_count(), topic.queues());
        if matches!(topic.message_type, MessageType::Fifo | MessageType::Lite | MessageType::Priority) {
            return Err(Error::failed_precondition(format!(
                "topic {name} is of type {}; change its queues with `ledgermq admin topic update`",
                topic.message_type.name()
            )));
        }
        if topic.partitions().any(|partition| partition.is_offline) {
            return Err(Error::failed_precondition(format!(
                "topic {name} was deleted in some of its broker groups; delete it in all, or restore it there \
                 with `ledgermq admin topic spread`"
            )));
        }
        let max = TOPIC_QUEUES_MAX.saturating_mul(queues.len() as u32);
        if total <= present || total > max {
            return Err(Error::invalid_argument(format!(
                "topic {name} has {present} partitions, and {total} were requested; the number must grow, to at \
                 most {max}"
            )));
        }
        Ok(deal(name, queues, total))
    }

    /// The replicas of the smallest broker group.
    pub fn replicas(&self) -> Result<usize> {
        Ok(self.view()?.groups.values().map(|group| group.members.len()).min().unwrap_or(0))
    }
}

impl Change {
    /// Creates a topic with exactly this number of partitions, or with the default number of queues in each broker
    /// group. No client sees it before it is complete.
    pub async fn create_partitioned_topic(
        &self,
        name: &TopicName,
        partitions: Option<u32>,
        settings: Values,
    ) -> Result<Arc<PartitionedTopic>> {
        let (topic, is_new) = self
            .edge()
            .metadata()
            .create_partitioned_topic(&self.context, name, partitions, settings)
            .await?;
        if is_new { Ok(topic) } else { Err(already_exists(name)) }
    }

    pub async fn add_partitions(&self, topic: &PartitionedTopic, total: u32) -> Result<()> {
        loop {
            let mut draft = self.draft(&topic.name).await?;
            for (group, queues) in
                self.plan_partitions(&*self.partitioned_topic(&topic.name).await?, total)?
            {
                let set = wire::SetTopicQueues { topic: topic.name.to_string(), queues };
                draft.operate(&group, Operation::SetTopicQueues(set));
            }
            if draft.run().await? {
                return self.partitioned_topic(&topic.name).await.map(drop);
            }
        }
    }

    /// Deletes a topic in all broker groups, with the offsets in it.
    pub async fn delete_topic(&self, name: &TopicName) -> Result<()> {
        // `topics::delete` reports a missing name that RocketMQ does not allow as invalid.
        self.topic_settings(name).await?;
        topics::delete(self, wire::DeleteTopicRequest { name: name.to_string() }).await.map(drop)
    }

    /// Changes settings in all broker groups of a topic. An empty value resets a setting.
    pub async fn configure_topic(&self, name: &TopicName, changes: Values) -> Result<()> {
        topic_config::apply(self, name, &[], changes).await
    }

    /// Deletes the messages of partitions before an offset, or all of them. Returns the first offset of each partition
    /// that exists and has reached the offset.
    pub async fn delete_records(
        &self,
        topic: &PartitionedTopic,
        partitions: &BTreeMap<u32, Option<u64>>,
    ) -> Result<BTreeMap<u32, u64>> {
        let mut by_group: BTreeMap<&GroupName, (Vec<u32>, Vec<delete_records::Queue>)> = BTreeMap::new();
        for (&index, &before) in partitions {
            let Some(partition) = topic.partition(index).filter(|partition| !partition.is_offline) else {
                continue;
            };
            let (indexes, queues) = by_group.entry(partition.group).or_default();
            indexes.push(index);
            queues.push(delete_records::Queue { queue: partition.queue.get(), before });
        }
        let mut starts = BTreeMap::new();
        for (group, (indexes, queues)) in by_group {
            let delete = Kind::DeleteRecords(DeleteRecords { topic: topic.name.to_string(), queues });
            let result = self.edge().metadata().catalog_call(group, &self.context, delete).await?;
            starts.extend(
                indexes
                    .into_iter()
                    .zip(result.starts)
                    .filter_map(|(index, start)| Some((index, start.offset?))),
            );
        }
        Ok(starts)
    }
}
