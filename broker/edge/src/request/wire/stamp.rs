//! The stamp of a topic, and the condition of a request, between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::topic_stamp::TopicStamp;
use ledgermq_proto::admin::OperationFence;
use ledgermq_proto::registry as pb;

use crate::request::Condition;

pub fn write(stamp: &TopicStamp) -> pb::TopicStamp {
    pb::TopicStamp { epoch: stamp.epoch, groups: stamp.groups.clone() }
}

pub fn read(pb::TopicStamp { epoch, groups }: pb::TopicStamp) -> Arc<TopicStamp> {
    Arc::new(TopicStamp { epoch, groups })
}

pub(super) fn read_condition(
    fence: Option<OperationFence>,
    epochs: BTreeMap<String, u64>,
) -> Option<Arc<Condition>> {
    fence.map(Condition::Step).or((!epochs.is_empty()).then_some(Condition::Epochs(epochs))).map(Arc::new)
}
