//! Topics and consumer groups on the leader: look them up, create, delete.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, QueueId, QueueLayout, TopicName};
use ledgermq_edge::request::{
    Code, ConsumerGroupDescription, CreateTopic, DescribeTopic, FormerGeneration, GroupResponse, Placement,
    Refused, TopicDescription, topic_not_found,
};
use ledgermq_proto::admin::show_topic_response::{self as wire, Consumption, Queue};
use ledgermq_proto::admin::{ShowTopicResponse, Topic};
use ledgermq_state::{
    Backoff, ConsumerGroupView, DeleteTopic, Generation, GroupAttributes, MessageType, Permission,
    PlacementView, TopicSettings, TopicView, Typed,
};

use super::Topics;
use crate::kernel::errors::Ended;
use crate::kernel::{Kernel, fence};

/// Steps shown of an exponential backoff; they end where the maximum is reached.
const BACKOFF_STEPS_MAX: u32 = 18;

pub(crate) async fn describe_topic(
    topics: &Topics,
    describe: &DescribeTopic,
) -> Result<GroupResponse, Ended> {
    let topic = if describe.create_if_missing && topics.kernel.settings.auto_create_topics {
        Some(topics.topic_or_create(&describe.name, describe.queues).await?)
    } else {
        topics.kernel.state.topic(describe.name.as_str())
    };
    Ok(GroupResponse::Topics(
        topic.and_then(|topic| describe_fully(&topics.kernel, topic)).into_iter().collect(),
    ))
}

pub(crate) async fn create_topic(topics: &Topics, create: &CreateTopic) -> Result<GroupResponse, Ended> {
    let settings = TopicSettings {
        message_type: create.message_type,
        permission: Permission::ReadWrite,
        queues: if create.queues == 0 { topics.kernel.settings.default_queues } else { create.queues },
    };
    topics.create_topic(&create.name, settings).await?;
    let topic = topics
        .kernel
        .state
        .topic(create.name.as_str())
        .ok_or_else(|| topic_not_found(create.name.as_str()))?;
    // Whoever asked for the default is content with what is there.
    let differs = topic.settings.message_type != settings.message_type
        || create.queues != 0 && topic.settings.queues != settings.queues;
    // A step that is repeated may find the topic resized by a later one.
    if differs && !fence::is_executing() {
        return Err(Refused::new(
            Code::BadRequest,
            format!(
                "topic {} already exists with {} queues and type {}",
                create.name,
                topic.settings.queues,
                topic.settings.message_type.name()
            ),
        )
        .into());
    }
    Ok(GroupResponse::Topics(describe_view(&topic).into_iter().collect()))
}

pub(crate) async fn delete_topic(kernel: &Kernel, name: &TopicName) -> Result<GroupResponse, Ended> {
    let delete = DeleteTopic { name: name.to_string() };
    // A repeat of a lost answer finds nothing to delete.
    let existed = kernel.propose_on_full_disk(Typed::DeleteTopic(delete).encode(kernel.now())).await??;
    if existed {
        kernel.topics_changed();
    }
    Ok(GroupResponse::Done)
}

pub(crate) fn list_topics(kernel: &Kernel, after: &str, max: u32) -> GroupResponse {
    let state = &kernel.state;
    let topics = std::iter::successors(state.topic_after(after), |topic| state.topic_after(&topic.name));
    let max = if max == 0 { usize::MAX } else { max as usize };
    GroupResponse::Topics(topics.filter_map(|topic| describe_fully(kernel, topic)).take(max).collect())
}

/// Adds the settings that only administrators read, and that routes therefore omit.
fn describe_fully(kernel: &Kernel, topic: TopicView) -> Option<TopicDescription> {
    describe_view(&TopicView { config: kernel.state.full_topic_config(topic.id), ..topic })
}

pub(crate) fn show_topic(kernel: &Kernel, name: &TopicName) -> Result<GroupResponse, Ended> {
    let not_found = || topic_not_found(name.as_str());
    let topic = kernel.state.topic(name.as_str()).ok_or_else(not_found)?;
    let ranges = kernel.state.queue_ranges(topic.id).ok_or_else(not_found)?;
    let queues = (0u32..)
        .zip(ranges)
        .map(|(id, range)| {
            let stored_at =
                |offset: u64| kernel.state.stored_at(topic.id, QueueId(id), offset).map(|at| at.get());
            Queue {
                group: kernel.name.to_string(),
                id,
                min_offset: range.start,
                max_offset: range.end,
                first_stored_ms: stored_at(range.start),
                last_stored_ms: range.end.checked_sub(1).and_then(stored_at),
            }
        })
        .collect();
    let consumptions = kernel
        .state
        .consumer_groups()
        .into_iter()
        .filter(|group| kernel.state.subscribed_topics(group.id).contains(&topic.id))
        .map(|group| {
            let lag = kernel.state.lag(group.id, topic.id);
            Consumption {
                group: kernel.name.to_string(),
                consumer_group: group.name,
                ready: lag.ready,
                inflight: lag.in_flight,
            }
        })
        .collect();
    Ok(GroupResponse::ShowTopic(ShowTopicResponse {
        // Tells these offsets from those of an earlier topic with the name.
        topic: Some(Topic { created_ms: topic.created_at.get(), ..Topic::default() }),
        queues,
        consumptions,
        generations: generations(kernel, &topic),
        draining: draining(kernel, &topic),
    }))
}

fn generations(kernel: &Kernel, topic: &TopicView) -> Vec<wire::Generation> {
    let has_order = topic.settings.message_type == MessageType::Fifo;
    let Some(placement) = topic.placement.as_ref().filter(|_| has_order) else { return Vec::new() };
    let shown = |number: Generation, layout: &QueueLayout, state: &str| wire::Generation {
        group: kernel.name.to_string(),
        number: number.get(),
        state: state.to_owned(),
        queues: layout.groups().iter().map(|(_, queues)| queues).sum(),
    };
    let ended = kernel.state.ended_generations(topic.id).into_iter();
    let mut all: Vec<wire::Generation> = ended
        .filter(|ended| ended.generation < placement.generation)
        .map(|ended| shown(ended.generation, &ended.layout, "ended"))
        .collect();
    let state = if placement.is_closed { "closed" } else { "current" };
    all.push(shown(placement.generation, &placement.layout, state));
    if let Some(growth) = kernel.state.growth(topic.id) {
        all.push(shown(growth.next, &growth.layout, "next"));
    }
    all
}

fn draining(kernel: &Kernel, topic: &TopicView) -> Vec<wire::Draining> {
    let draining = kernel.state.draining(topic.id).into_iter();
    draining
        .map(|of| wire::Draining {
            group: kernel.name.to_string(),
            consumer_group: of.consumer_group,
            generation: of.generation.get(),
            left: of.left,
        })
        .collect()
}

/// A group nobody has consumed with yet has the defaults; its first receive makes it.
pub(crate) fn describe_consumer_group(kernel: &Kernel, name: &ConsumerGroupName) -> GroupResponse {
    GroupResponse::ConsumerGroup(
        kernel.state.consumer_group(name.as_str()).map_or_else(Default::default, |view| {
            consumer_group(&view, &kernel.state.group_attributes(view.id))
        }),
    )
}

/// What the edge shows of a topic. A name the rules of today refuse is not shown.
pub fn describe_view(topic: &TopicView) -> Option<TopicDescription> {
    Some(TopicDescription {
        name: TopicName::parse(&topic.name).ok()?,
        message_type: topic.settings.message_type,
        queues: topic.settings.queues,
        created: topic.created_at,
        placement: topic.placement.as_ref().map(placement),
        is_mixed: topic.is_mixed,
        config: topic.config.clone(),
        revoked_perm: topic.revoked_perm,
        reopened: topic.reopened,
        runs_since: topic.runs_since,
        stamp: topic.stamp.clone(),
    })
}

fn placement(view: &PlacementView) -> Arc<Placement> {
    let former = view.former.iter().map(|(generation, layout)| FormerGeneration {
        generation: generation.get(),
        layout: Arc::clone(layout),
    });
    Arc::new(Placement {
        generation: view.generation.get(),
        layout: Arc::clone(&view.layout),
        former: former.collect(),
    })
}

pub fn consumer_group(view: &ConsumerGroupView, attributes: &GroupAttributes) -> ConsumerGroupDescription {
    let backoff = match &view.settings.backoff {
        Backoff::Customised { steps_ms } => steps_ms.clone(),
        exponential @ Backoff::Exponential { max_ms, .. } => {
            let mut steps_ms = Vec::new();
            for attempt in 1..=BACKOFF_STEPS_MAX {
                let step_ms = exponential.delay_ms(attempt);
                steps_ms.push(step_ms);
                if step_ms >= *max_ms {
                    break;
                }
            }
            steps_ms
        }
    };
    ConsumerGroupDescription {
        fifo: view.settings.fifo,
        max_attempts: view.settings.attempts_max,
        backoff: backoff.into_iter().map(Duration::from_millis).collect(),
        lite_quota: attributes.client_quota,
    }
}
