//! Records that a consumer group reads all lite topics of a parent, from when on it is owed their messages.

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, QueueOffset, features};
use ledgermq_state::{ConsumerGroupId, MessageType, ReadLiteParent, TopicId, TopicView, Typed};

use crate::kernel::Kernel;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::levels::require_level;

/// Eight entries have all lite topics that a broker group can have.
const STARTS_PER_ENTRY_MAX: usize = 262_144;

/// Does nothing if the group reads the parent already.
pub(crate) async fn begin(
    kernel: &Arc<Kernel>,
    group: ConsumerGroupId,
    topic: &TopicView,
) -> Result<(), Ended> {
    if kernel.state.reads_parent(group, topic.id) {
        return Ok(());
    }
    require_level(kernel, features::LITE_POSITIONS, "reading all lite topics of a parent")?;
    let mut starts = Vec::new();
    if let Some(at) = kernel.state.group_start(group) {
        let (reader, parent) = (Arc::clone(kernel), topic.id);
        starts = kernel.blocking.run(move || starts_at(&reader, parent, at)).await?;
    }
    while starts.len() > STARTS_PER_ENTRY_MAX {
        let part = starts.split_off(starts.len() - STARTS_PER_ENTRY_MAX);
        propose(kernel, group, topic, false, part).await?;
    }
    propose(kernel, group, topic, true, starts).await
}

pub(crate) async fn end(kernel: &Kernel, group: ConsumerGroupId, topic: &TopicView) -> Result<(), Ended> {
    match kernel.state.reads_parent(group, topic.id) {
        true => propose(kernel, group, topic, false, Vec::new()).await,
        false => Ok(()),
    }
}

/// After a change of its settings or its binding: a bound group reads the whole parent exactly if it is a wildcard group.
pub(crate) async fn follow_settings(kernel: &Arc<Kernel>, group: ConsumerGroupId) -> Result<(), Ended> {
    let bound = kernel.state.topic(&kernel.state.group_attributes(group).bind_topic);
    match bound.filter(|topic| topic.settings.message_type == MessageType::Lite) {
        Some(parent) if kernel.state.group_options(group).is_wildcard => begin(kernel, group, &parent).await,
        Some(parent) => end(kernel, group, &parent).await,
        None => Ok(()),
    }
}

fn starts_at(kernel: &Kernel, topic: TopicId, at: UnixMillis) -> Vec<(QueueId, QueueOffset)> {
    let start = |queue| Some((queue, kernel.state.offset_at(topic, queue, at)?));
    kernel.state.lite_queues(topic).into_iter().filter_map(start).collect()
}

async fn propose(
    kernel: &Kernel,
    consumer_group: ConsumerGroupId,
    topic: &TopicView,
    reads: bool,
    starts: Vec<(QueueId, QueueOffset)>,
) -> Result<(), Ended> {
    let command = Typed::ReadLiteParent(ReadLiteParent { consumer_group, topic: topic.id, reads, starts });
    let answer = kernel.propose(command.encode(kernel.now())).await?;
    answer.map(drop).map_err(|refusal| refused(refusal, &topic.name).into())
}
