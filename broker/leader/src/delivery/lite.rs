//! Lite topics on the leader: subscriptions, word of what was taken over, and what has been idle.
//!
//! | Condition | Answer |
//! |---|---|
//! | the topic is not of type LITE | BAD_REQUEST |
//! | the consumer group is bound to another topic | ILLEGAL_TOPIC |
//! | one more lite topic than [`LITE_TOPICS_MAX`](ledgermq_common::limits::LITE_TOPICS_MAX) | LITE_TOPIC_QUOTA_EXCEEDED |
//! | more subscriptions than the client or the broker group may have | LITE_SUBSCRIPTION_QUOTA_EXCEEDED |
//! | a wildcard group subscribes by name | BAD_REQUEST |
//! | a handle of another lite topic than the request names | ILLEGAL_LITE_TOPIC |
//!
//! In memory, and lost with leadership: which clients were told that a lite topic was taken from them.
//! The next leader tells them once more.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use hashbrown::HashMap;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, ReceiptHandle, features};
use ledgermq_edge::request::{
    self as asked, AwaitTakenLite, CallContext, Code, GroupResponse, Refused, SyncLite, TakenLite,
    topic_not_found,
};
use ledgermq_state as state;
use ledgermq_state::{
    ClientHash, ConsumerGroupId, ExpireLite, LiteAction, LiteStart, MessageType, ReleaseClient, TopicId,
    TopicView, Typed,
};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::Delivery;
use crate::consumers::lite_parents;
use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::long_poll::{self, LongPoll};

const LOG_TARGET: &str = log_target!("lite");

/// A client that does not leave what it lost is told again after so long.
const RENOTIFY_AFTER: Duration = Duration::from_secs(30);
/// What one answer tells at most.
const NOTICES_PER_RESPONSE_MAX: usize = 256;
/// Looks at the state in between, should a wake-up be missing.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Lite topics looked at in one sweep; the next goes on from there.
const SWEEP_SCAN_MAX: usize = 20_000;
/// Lite topics that one entry removes: small enough that apply does not hold others up.
const EXPIRED_PER_ENTRY_MAX: usize = 1_024;

/// When each client was last notified that a lite topic was taken from it.
#[derive(Debug, Default)]
pub(super) struct TakeoverNotices(Mutex<HashMap<(ConsumerGroupId, String, QueueId), Instant>>);

impl TakeoverNotices {
    /// Returns the notices that were not sent recently, and records that they are sent now.
    fn due(&self, taken: Vec<state::TakenLite>) -> Vec<TakenLite> {
        let now = Instant::now();
        let mut notified = self.0.lock();
        notified.retain(|_, at| now.duration_since(*at) < RENOTIFY_AFTER);
        let mut due = Vec::new();
        for taken in taken {
            let key = (taken.consumer_group, taken.client_id.clone(), taken.queue);
            if notified.contains_key(&key) {
                continue;
            }
            notified.insert(key, now);
            due.push(TakenLite { client_id: taken.client_id, lite_topic: taken.lite_topic });
        }
        due
    }

    /// The client subscribed, or left: what is taken from it after this is news.
    fn forget(&self, group: ConsumerGroupId, client_id: &str) {
        self.0.lock().retain(|key, _| key.0 != group || key.1 != client_id);
    }
}

pub(crate) async fn sync(
    delivery: &Delivery,
    context: &CallContext,
    sync: &SyncLite,
) -> Result<GroupResponse, Ended> {
    let topic = delivery
        .kernel
        .state
        .topic(sync.topic.as_str())
        .ok_or_else(|| topic_not_found(sync.topic.as_str()))?;
    let consumer_group = delivery.consumers.consumer_group_or_create(&sync.consumer_group).await?;
    let client = ClientHash::of(&context.client_id);
    delivery.consumers.liveness().record_heartbeat(client);
    let kernel = &delivery.kernel;
    let is_wildcard = kernel.state.group_options(consumer_group.id).is_wildcard;
    if is_wildcard && sync.action == asked::LiteAction::Add && !sync.lite_topics.is_empty() {
        let why = format!(
            "consumer group {} reads all lite topics, because lite.sub.wildcard is true; it cannot subscribe by name",
            consumer_group.name
        );
        return Err(Refused::new(Code::BadRequest, why).into());
    }
    let names = if is_wildcard { &[][..] } else { &sync.lite_topics[..] };
    let default = kernel.state.group_start(consumer_group.id);
    let lite_topics =
        names.iter().map(|name| (name.clone(), start(kernel, topic.id, name, sync.start, default))).collect();
    let command = state::SyncLite {
        consumer_group: consumer_group.id,
        topic: topic.id,
        client_id: context.client_id.clone(),
        version: sync.version,
        action: match sync.action {
            asked::LiteAction::Add => LiteAction::Add,
            asked::LiteAction::Remove => LiteAction::Remove,
            asked::LiteAction::Replace => LiteAction::Replace,
            asked::LiteAction::RemoveAll => LiteAction::RemoveAll,
        },
        lite_topics,
    };
    let moves = sync.moves && kernel.state.feature_level() >= features::LITE_POSITIONS;
    let command = if moves { Typed::SeekLite(command) } else { Typed::SyncLite(command) };
    match kernel.propose(command.encode(kernel.now())).await? {
        Ok(synced) => {
            lite_parents::follow_settings(kernel, consumer_group.id).await?;
            if synced.added + synced.removed > 0 {
                delivery.takeover_notices.forget(consumer_group.id, &context.client_id);
            }
            Ok(GroupResponse::Done)
        }
        Err(refusal) => Err(refused(refusal, sync.topic.as_str()).into()),
    }
}

/// `default` is the start time of the consumer group.
fn start(
    kernel: &Kernel,
    topic: TopicId,
    name: &str,
    asked: asked::LiteStart,
    default: Option<UnixMillis>,
) -> LiteStart {
    match asked {
        asked::LiteStart::Resume => {
            default.map_or(LiteStart::Min, |at| start(kernel, topic, name, asked::LiteStart::At(at), None))
        }
        asked::LiteStart::Min => LiteStart::Min,
        asked::LiteStart::Max => LiteStart::Max,
        asked::LiteStart::Offset(offset) => LiteStart::Offset(offset),
        asked::LiteStart::Tail(messages) => LiteStart::Tail(messages),
        asked::LiteStart::At(at) => {
            let queue = kernel.state.lite_queue(topic, name);
            let offset = queue.and_then(|queue| kernel.state.offset_at(topic, queue, at));
            // It has no message yet, so whatever arrives before the entry is applied is later.
            offset.map_or(LiteStart::Min, |offset| LiteStart::Offset(offset.get()))
        }
    }
}

/// The lite topic a request names is the one its handle is of. A request that names none is judged by
/// its handle alone.
pub(super) fn check_lite_topic(
    kernel: &Kernel,
    topic: &TopicView,
    handle: &ReceiptHandle,
    named: Option<&str>,
) -> Result<(), Refused> {
    let Some(named) = named.filter(|named| !named.is_empty()) else { return Ok(()) };
    let of_handle = kernel.state.lite_name(topic.id, handle.queue);
    match of_handle {
        Some(name) if name == named => Ok(()),
        // It went meanwhile; the delivery itself says so.
        None if topic.settings.message_type == MessageType::Lite => Ok(()),
        other => Err(Refused::new(
            Code::IllegalLiteTopic,
            format!(
                "lite_topic is \"{}\"; the receipt handle is of {}",
                ledgermq_common::names::excerpt(named),
                other.map_or_else(|| "no lite topic".to_owned(), |name| format!("lite topic \"{name}\"")),
            ),
        )),
    }
}

/// Waits until something was taken from one of the clients.
pub(crate) async fn await_taken(delivery: &Delivery, wait: &AwaitTakenLite) -> Result<GroupResponse, Ended> {
    let mut client_ids = wait.client_ids.clone();
    client_ids.sort_unstable();
    let mut poll = LongPoll::new(
        &delivery.kernel,
        long_poll::end_before(wait.poll_until),
        delivery.kernel.waiters.taken(),
    );
    while poll.next().await? {
        let due = delivery
            .takeover_notices
            .due(delivery.kernel.state.taken_from(&client_ids, NOTICES_PER_RESPONSE_MAX));
        if !due.is_empty() {
            return Ok(GroupResponse::TakenLite(due));
        }
        poll.check_again_within(LOOK_AGAIN);
    }
    Ok(GroupResponse::TakenLite(Vec::new()))
}

/// Removes lite topics that have been idle too long, and readers that have gone without a word, while
/// this node leads.
pub(crate) async fn sweep_lite(delivery: Weak<Delivery>) {
    let mut tick = tokio::time::interval(SWEEP_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut from = (TopicId(0), 0);
    loop {
        tick.tick().await;
        let Some(delivery) = delivery.upgrade() else { return };
        if !delivery.kernel.leads() {
            continue;
        }
        let (mut idle, next) =
            delivery.kernel.state.idle_lite_topics(from, delivery.kernel.now(), SWEEP_SCAN_MAX);
        if !delivery.kernel.may_expire_by_log_time() {
            idle.clear();
        }
        from = next.unwrap_or((TopicId(0), 0));
        let mut by_topic: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
        idle.into_iter().for_each(|(topic, queue)| by_topic.entry(topic).or_default().push(queue));
        delivery.consumers.liveness().enter_term(delivery.kernel.term());
        let gone = delivery.kernel.state.lite_clients();
        let gone = gone.into_iter().filter(|(_, client)| {
            !delivery.consumers.liveness().is_alive(*client)
                || defects::is_active(Defect::LiveLiteClientReleased)
        });
        let expired = by_topic.into_iter().flat_map(|(topic, queues)| {
            let parts: Vec<Vec<u32>> = queues.chunks(EXPIRED_PER_ENTRY_MAX).map(<[u32]>::to_vec).collect();
            parts.into_iter().map(move |queues| Typed::ExpireLite(ExpireLite { topic, queues }))
        });
        let released = gone
            .map(|(consumer_group, client)| Typed::ReleaseClient(ReleaseClient { consumer_group, client }));
        for command in released.chain(expired).collect::<Vec<_>>() {
            if let Err(ended) = delivery.kernel.propose(command.encode(delivery.kernel.now())).await {
                tracing::debug!(
                    target: LOG_TARGET, group = %delivery.kernel.name(), ?ended,
                    "failed to expire idle lite topics; the next sweep will retry"
                );
                break;
            }
        }
    }
}
