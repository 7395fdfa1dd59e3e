//! Lite topics, their subscribers and their lag, for the lite commands of `mqadmin`.

use std::cmp::Reverse;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::lite_inspection::{Lag, Messages, Parent, Subscriber};
use ledgermq_state::{ClientHash, ConsumerGroupId, MessageType, QueueLag, TopicView};

use super::Inspector;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

/// RocketMQ's.
const LISTED_MAX: u32 = 10_000;

pub(crate) async fn inspect(
    inspector: &Inspector,
    request: &wire::InspectLite,
) -> Result<wire::LiteInspection, Ended> {
    let heard = inspector.consumers.liveness().last_heartbeat(ClientHash::of(&request.client_id));
    let silence_ms = heard.map(|at| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX));
    let client_seen_ms = silence_ms.map(|silence| inspector.kernel.now().get().saturating_sub(silence));
    let (kernel, request) = (Arc::clone(&inspector.kernel), request.clone());
    // The lag of a consumer group takes a lookup in the index for each of its lite topics.
    let found = inspector.kernel.blocking.run(move || look_up(&kernel, &request)).await??;
    Ok(wire::LiteInspection { client_seen_ms, ..found })
}

fn look_up(kernel: &Kernel, request: &wire::InspectLite) -> Result<wire::LiteInspection, Refused> {
    let (state, max) = (&kernel.state, request.max.min(LISTED_MAX) as usize);
    let (lite_topics, subscriptions) = state.lite_totals();
    let mut found = wire::LiteInspection { lite_topics, subscriptions, ..Default::default() };
    let named = (!request.topic.is_empty()).then(|| parent(kernel, &request.topic)).transpose()?;
    let bound = (!request.consumer_group.is_empty()).then(|| bound_group(kernel, request)).transpose()?;
    let (group, bound_parent) = bound.unzip();
    let Some(topic) = named.or(bound_parent) else {
        let parents = state.topics().into_iter().filter(|of| of.settings.message_type == MessageType::Lite);
        found.parents = parents.map(|topic| describe(kernel, &topic)).collect();
        return Ok(found);
    };
    let is_about_parent = group.is_none() && request.lite_topic.is_empty();
    found.parents.push(match is_about_parent {
        true => describe(kernel, &topic),
        false => Parent { name: topic.name.clone(), ..Parent::default() },
    });
    let queue = state.lite_queue(topic.id, &request.lite_topic);
    if let Some(lite) = queue.and_then(|queue| state.lite_topics(topic.id, queue, 1).0.pop()) {
        let last = lite.range.end.checked_sub(1).and_then(|last| state.stored_at(topic.id, lite.queue, last));
        found.messages = Some(Messages {
            min_offset: lite.range.start,
            max_offset: lite.range.end,
            last_stored_ms: last.map(UnixMillis::get),
        });
        let by_name = lite.readers.into_iter().map(|of| (of.consumer_group, of.client_id));
        let of_parent = state.parent_readers(topic.id).into_iter().map(|group| (group, String::new()));
        let subscriber = |(consumer_group, client_id)| Subscriber { consumer_group, client_id };
        found.subscribers = by_name.chain(of_parent).map(subscriber).collect();
    }
    let Some(group) = group else { return Ok(found) };
    if !request.client_id.is_empty() {
        (found.subscribed, found.subscribed_count) =
            state.lite_subscriptions(group, ClientHash::of(&request.client_id), max);
        return Ok(found);
    }
    let mut lags = state.queue_lags(Some(group), topic.id, kernel.now());
    lags.retain(|lag| match request.lite_topic.is_empty() {
        true => lag.queue.get() >= topic.settings.queues && lag.messages() > 0,
        false => Some(lag.queue) == queue,
    });
    found.lag = lags.iter().map(QueueLag::messages).sum();
    lags.sort_by_key(|lag| Reverse(lag.messages()));
    found.greatest = lags.iter().take(max).map(|lag| lag_of(kernel, &topic, lag)).collect();
    lags.sort_by_cached_key(|lag| state.stored_at(topic.id, lag.queue, lag.first_open.get()));
    found.oldest = lags.iter().take(max).map(|lag| lag_of(kernel, &topic, lag)).collect();
    Ok(found)
}

fn parent(kernel: &Kernel, name: &str) -> Result<TopicView, Refused> {
    let topic = kernel.state.topic(name).ok_or_else(|| topic_not_found(name))?;
    match topic.settings.message_type {
        MessageType::Lite => Ok(topic),
        other => Err(Refused::new(
            Code::BadRequest,
            format!("topic {name} has the type {}, not LITE", other.name()),
        )),
    }
}

fn bound_group(
    kernel: &Kernel,
    request: &wire::InspectLite,
) -> Result<(ConsumerGroupId, TopicView), Refused> {
    let name = &request.consumer_group;
    let group = kernel.state.consumer_group(name).ok_or_else(|| {
        Refused::new(Code::ConsumerGroupNotFound, format!("consumer group \"{name}\" does not exist"))
    })?;
    let bound = kernel.state.group_attributes(group.id).bind_topic;
    if bound.is_empty() || !["", &bound].contains(&request.topic.as_str()) {
        let why =
            format!("lite.bind.topic of consumer group {name} is \"{bound}\"; set it to the parent topic");
        return Err(Refused::new(Code::BadRequest, why));
    }
    Ok((group.id, parent(kernel, &bound)?))
}

fn describe(kernel: &Kernel, topic: &TopicView) -> Parent {
    let (lite_topics, consumer_groups) = kernel.state.lite_parent_use(topic.id, &topic.name);
    let (_, expire_after_ms) = kernel.state.lite_topics(topic.id, ledgermq_common::QueueId(0), 0);
    Parent { name: topic.name.clone(), expire_after_ms, lite_topics, consumer_groups }
}

fn lag_of(kernel: &Kernel, topic: &TopicView, lag: &QueueLag) -> Lag {
    let offset = lag.first_open.get();
    let stored_ms = |offset| kernel.state.stored_at(topic.id, lag.queue, offset).map(UnixMillis::get);
    Lag {
        lite_topic: kernel.state.lite_name(topic.id, lag.queue).unwrap_or_default(),
        messages: lag.messages(),
        offset,
        next_stored_ms: stored_ms(offset),
        consumed_stored_ms: offset.checked_sub(1).and_then(stored_ms),
    }
}
