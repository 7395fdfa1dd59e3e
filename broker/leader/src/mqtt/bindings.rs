//! Bindings in the home, and what every broker group does for them: it describes its queues, and starts and deletes
//! the consumer groups of shares.

use ledgermq_common::devices::{CLOSED_STREAMS_MAX, STREAMS_MAX, TopicQueues};
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::{DEFAULT_TOPIC, check_subject};
use ledgermq_common::{ConsumerGroupName, TopicName, features};
use ledgermq_edge::mqtt::{below_level, wire};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::forward::device_reply::{Kind as Reply, Queues};
use ledgermq_proto::forward::device_request::{Bind, Share};
use ledgermq_state::{BindOutcome, BindTopic, CloseShare, MessageType, OpenShare, Typed, UnbindTopic};

use super::{Mqtt, bad_request, propose};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

pub(super) fn all(kernel: &Kernel) -> Reply {
    Reply::Bindings(wire::write_bindings(&kernel.state.bindings()))
}

pub(super) async fn bind(mqtt: &Mqtt, request: &Bind) -> Result<Reply, Ended> {
    let topic = &request.topic;
    TopicName::parse(topic).map_err(bad_request)?;
    if check_subject(topic).is_err() || topic.contains('/') || topic.starts_with(['$', '%']) {
        let why = "cannot be bound: its name must be one level without wildcards, and not begin with $ or %";
        return Err(bad_request(format!("topic \"{}\" {why}", excerpt(topic))).into());
    }
    let parts = request.parts.iter().cloned().map(wire::read_queues).collect();
    let home = mqtt.kernel.name.to_string();
    let _placing = mqtt.devices.placing.write().await;
    set_streams(mqtt, BindTopic { topic: topic.clone(), home, parts, is_refresh: false }).await?;
    Ok(all(&mqtt.kernel))
}

pub(super) async fn set_streams(mqtt: &Mqtt, command: BindTopic) -> Result<(), Ended> {
    let (topic, queues) =
        (command.topic.clone(), command.parts.iter().map(|part| part.ends.len()).sum::<usize>());
    let answer = if queues > STREAMS_MAX {
        BindOutcome::Full
    } else {
        propose(&mqtt.kernel, Typed::BindTopic(command)).await?
    };
    match answer {
        BindOutcome::Changed(_) => {
            changed(mqtt);
            Ok(())
        }
        BindOutcome::Full if mqtt.kernel.state.bindings().closed.len() >= CLOSED_STREAMS_MAX => {
            Err(too_many_closed(&topic))
        }
        BindOutcome::Full => {
            let why = format!(
                "topic {topic} has {queues} queues, and all bound topics together may have {STREAMS_MAX}; unbind a \
                 topic, or bind one with fewer queues"
            );
            Err(Refused::new(Code::PreconditionFailed, why).into())
        }
    }
}

/// It also succeeds for a topic that is not bound, which is what a retry finds.
pub(super) async fn unbind(mqtt: &Mqtt, topic: &str) -> Result<Reply, Ended> {
    TopicName::parse(topic).map_err(bad_request)?;
    if topic == DEFAULT_TOPIC {
        return Err(bad_request(format!("topic {topic} is the default topic, and cannot be unbound")).into());
    }
    let _placing = mqtt.devices.placing.write().await;
    if propose(&mqtt.kernel, Typed::UnbindTopic(UnbindTopic { topic: topic.to_owned() })).await?
        == BindOutcome::Full
    {
        return Err(too_many_closed(topic));
    }
    changed(mqtt);
    Ok(all(&mqtt.kernel))
}

fn too_many_closed(topic: &str) -> Ended {
    let why = format!(
        "the binding of topic {topic} cannot change: sessions would have more than {CLOSED_STREAMS_MAX} queues of earlier \
         bindings left to read; retry when they have caught up, or delete the sessions that are behind"
    );
    Refused::new(Code::PreconditionFailed, why).into()
}

pub(super) fn changed(mqtt: &Mqtt) {
    mqtt.devices.nodes.wake_all();
    mqtt.devices.has_work.notify_one();
}

pub(super) async fn describe(kernel: &Kernel, names: &[String]) -> Result<Reply, Ended> {
    barrier(kernel).await?;
    let describe = |name: &String| {
        let topic = kernel.state.topic(name)?;
        let publish_queues = match topic.settings.message_type {
            MessageType::Normal => topic.write_queues(),
            MessageType::Delay | MessageType::Transaction => 0,
            // Reading their queues side by side would not keep what these types promise.
            MessageType::Fifo | MessageType::Lite | MessageType::Priority => return None,
        };
        Some(wire::write_queues(TopicQueues {
            ends: kernel.state.stable_ranges(topic.id)?.into_iter().map(|range| range.end).collect(),
            topic: topic.name,
            group: kernel.name.to_string(),
            topic_id: topic.id.get(),
            publish_queues,
        }))
    };
    let topics: Vec<_> = names.iter().filter_map(describe).collect();
    if !topics.is_empty() && kernel.state.feature_level() < features::DEVICE_SESSIONS {
        return Err(below_level(&kernel.name).into());
    }
    Ok(Reply::Queues(Queues { topics }))
}

pub(super) async fn open_share(kernel: &Kernel, share: &Share) -> Result<Reply, Ended> {
    let Share { consumer_group, number, topics, is_probe } = share.clone();
    ConsumerGroupName::parse(&consumer_group).map_err(bad_request)?;
    topics.iter().try_for_each(|topic| TopicName::parse(topic).map(drop)).map_err(bad_request)?;
    if is_probe {
        barrier(kernel).await?;
    }
    let is_new = kernel.state.share_of(&consumer_group).is_none_or(|opened| opened < number);
    if is_probe {
        return Ok(Reply::Done(is_new));
    }
    if is_new {
        propose(kernel, Typed::OpenShare(OpenShare { consumer_group, number, topics })).await?;
    }
    Ok(Reply::Done(true))
}

pub(super) async fn close_share(kernel: &Kernel, share: &Share) -> Result<Reply, Ended> {
    let (consumer_group, number) = (share.consumer_group.clone(), share.number);
    ConsumerGroupName::parse(&consumer_group).map_err(bad_request)?;
    propose(kernel, Typed::CloseShare(CloseShare { consumer_group, number })).await?;
    Ok(Reply::Done(true))
}
