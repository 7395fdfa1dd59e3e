//! Consumers that divide the queues among themselves, and messages that they failed at.
//!
//! | Code | Answer |
//! |---|---|
//! | 34 heartbeat | the leader knows each of the client's consumer groups; its list of members stays through elections |
//! | 35 unregister | the client is no member any more, and what it had locked is free |
//! | 38 members | all of them. Never a list without the client that asks: it would give all its queues up |
//! | 41, 42 locks | the queues that are this client's alone |
//! | 36 failed message | it comes again later, or is a dead letter |
//!
//! In a consumer group that is set to POP the server hands out messages, to members that leave it to the server how
//! they consume. What a client asks for says whether it is one of them ([`Consumes`]); its heartbeats do not.
//!
//! The server tells all members with 40 that there are others now; they divide the queues at once. Who is told
//! where is known here, what changed at the leader (`Consumer::watch_groups`).
//!
//! | A connection ends | |
//! |---|---|
//! | the client closed it | the leader removes the member after [`DISCONNECT_GRACE`], unless it has joined by another connection. Its locks run out by themselves |
//! | the same just after an outage | a client closes a connection on which a request timed out, and its next heartbeat may be 30 s away: it stays a member for [`BACK_WITHIN`] |
//! | this node leaves or dies | nobody says anything: the leader lets go who is silent for 120 s |

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use ledgermq_common::limits::TOPIC_NAME_CHARS_MAX;
use ledgermq_common::message::MessageType;
use ledgermq_common::names::{RETRY_TOPIC_PREFIX, dead_letter_topic};
use ledgermq_common::{ConsumerGroupName, GroupName, PhysicalOffset, QueueId, TopicName, rocketmq_names};
use ledgermq_edge::request::consumption::SendBack;
use ledgermq_edge::request::coordinator::{
    ClientDetails, DescribeGroup, JoinGroup, LeaveGroup, Membership, ModeChoice, QueueLocks, Subscription,
    TopicQueue,
};
use ledgermq_edge::request::{CallContext, Code, CreateTopic, GroupRequest, Refused};
use ledgermq_remoting::bodies::{
    Body as _, ConsumeType, ConsumerData, ConsumerIds, Heartbeat, LockAnswer, LockRequest, MessageModel,
    MessageQueue,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    ConsumerGroupRequest, Header as _, SendBackRequest, SendRequest, UnregisterRequest,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::connection::{ANSWER_TIME, Connection};
use crate::refusal::Refusal;
use crate::{Front, Port, administration, clients};

/// A client sends a heartbeat every 30 s, by whatever connection it has then.
const BACK_WITHIN: Duration = Duration::from_secs(35);
/// Time for a client that replaces its connection to send a heartbeat.
const DISCONNECT_GRACE: Duration = Duration::from_millis(500);
/// A stall of this node, or a time without a leader, after which requests of clients may have timed out.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// How long after an outage a closed connection is blamed on it.
const OUTAGE_AFTERMATH: Duration = Duration::from_secs(5);
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);
/// How long word of a lost client or a one-way unlock may take, elections included.
const TOLD_WITHIN: Duration = Duration::from_secs(30);
/// Consumer groups whose queues the clients of one connection take.
const GROUPS_PER_CONNECTION_MAX: usize = 4_096;
const TAG: &str = "TAG";

#[derive(Debug, Default)]
pub struct Members {
    /// Broker groups whose leader is asked for changes.
    followed: Mutex<BTreeMap<GroupName, Health>>,
}

/// How the clients of one connection consume; part of its [`ClientState`](clients::ClientState).
#[derive(Debug, Default)]
pub(crate) struct Modes {
    /// By consumer group: why the coordinator gives these clients none of its messages.
    idle: HashMap<String, String>,
    /// The consumer groups in which they divide the queues among themselves.
    takes_queues: HashSet<String>,
    /// The consumer groups and topics that they have started to POP.
    popping: HashSet<(ConsumerGroupName, TopicName)>,
}

/// Whether this node has been able to serve a broker group.
#[derive(Debug, Clone, Copy)]
struct Health {
    /// When this node last ran and knew a leader.
    served_at: Instant,
    outage_ended_at: Option<Instant>,
}

impl Health {
    fn serves(&mut self, now: Instant) {
        if now >= self.served_at + OUTAGE_MIN {
            self.outage_ended_at = Some(now);
        }
        self.served_at = now;
    }

    fn had_outage(&self, now: Instant) -> bool {
        now >= self.served_at + OUTAGE_MIN
            || self.outage_ended_at.is_some_and(|at| now < at + OUTAGE_AFTERMATH)
    }
}

/// How a client consumes, as far as its last question says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consumes {
    /// It asked who shares the queues, or where the group is in one.
    ByQueues,
    /// It asked the server how it is to consume, or for messages.
    AsTheServerSays,
}

impl Connection {
    /// Returns whether the mode changed.
    fn set_mode(&self, consumer_group: &str, consumes: Consumes) -> bool {
        let groups = &mut self.state().lock().modes.takes_queues;
        match consumes {
            Consumes::ByQueues if self.is_gone() || consumer_group.len() > TOPIC_NAME_CHARS_MAX => false,
            Consumes::ByQueues => {
                // A forgotten group is recorded again at its next rebalance.
                if groups.len() >= GROUPS_PER_CONNECTION_MAX && !groups.contains(consumer_group) {
                    groups.clear();
                }
                groups.insert(consumer_group.to_owned())
            }
            Consumes::AsTheServerSays => groups.remove(consumer_group),
        }
    }

    fn takes_queues(&self, consumer_group: &str) -> bool {
        self.state().lock().modes.takes_queues.contains(consumer_group)
    }

    fn set_idle(&self, consumer_group: &str, reason: Option<String>) {
        let idle = &mut self.state().lock().modes.idle;
        match reason {
            Some(reason) => idle.insert(consumer_group.to_owned(), reason),
            None => idle.remove(consumer_group),
        };
    }

    pub(crate) fn is_popping(&self, of: &(ConsumerGroupName, TopicName)) -> bool {
        self.state().lock().modes.popping.contains(of)
    }

    pub(crate) fn set_popping(&self, of: (ConsumerGroupName, TopicName)) {
        let popping = &mut self.state().lock().modes.popping;
        if popping.len() >= GROUPS_PER_CONNECTION_MAX {
            popping.clear();
        }
        popping.insert(of);
    }

    /// Rejects a request for messages while the consumer group's messages go to members of the other mode.
    pub(crate) fn check_turn(&self, consumer_group: &str) -> Result<(), Refusal> {
        match self.state().lock().modes.idle.get(consumer_group) {
            Some(reason) => Err(Refusal::new(response::NO_PERMISSION, reason.clone())),
            None => Ok(()),
        }
    }
}

pub async fn heartbeat(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let heartbeat = Heartbeat::read(&request.body)?;
    if !heartbeat.producer_data_set.is_empty() {
        front.has_producers(group, connection, request);
    }
    clients::register(front, connection, request, heartbeat.clone())?;
    if !heartbeat.consumer_data_set.is_empty() {
        follow(front, group);
    }
    let context = connection.context(request, ANSWER_TIME);
    let mut refused = None;
    for consumer in &heartbeat.consumer_data_set {
        let joined = join(front, group, connection, &context, (request, &heartbeat.client_id), consumer);
        if let Err(refusal) = joined.await {
            refused.get_or_insert(refusal);
        }
    }
    refused.map_or_else(|| Ok(request.answer(response::SUCCESS)), Err)
}

async fn join(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    context: &CallContext,
    (request, client_id): (&Frame, &str),
    consumer: &ConsumerData,
) -> Result<(), Refusal> {
    let subscriptions = consumer.subscription_data_set.iter().map(|wanted| Subscription {
        topic: wanted.topic.clone(),
        expression_type: wanted.expression_type.clone().unwrap_or_else(|| TAG.to_owned()),
        expression: wanted.sub_string.clone(),
    });
    let member = JoinGroup {
        consumer_group: group_name(&consumer.group_name)?,
        client_id: client_id.to_owned(),
        connection: connection.number(),
        mode: match consumer.consume_type {
            ConsumeType::Pull => ModeChoice::Offsets,
            ConsumeType::Push => ModeChoice::GroupSetting,
            ConsumeType::Pop => ModeChoice::Leases,
        },
        needs_offsets: connection.takes_queues(&consumer.group_name),
        is_broadcast: consumer.message_model == MessageModel::Broadcasting,
        subscriptions: subscriptions.collect(),
        details: ClientDetails {
            address: connection.peer().to_string(),
            language: request.language as u8,
            version: u32::try_from(request.version).unwrap_or(0),
            start_position: consumer.consume_from_where as u8,
        },
    };
    let joined = front.edge().consumer().join_group(group, context, member).await?;
    connection.set_idle(&consumer.group_name, joined.idle_because);
    Ok(())
}

pub async fn unregister(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let leaves = UnregisterRequest::read(&request.ext)?;
    let producers = leaves.producer_group.unwrap_or_default();
    let consumers = leaves.consumer_group.unwrap_or_default();
    clients::unregister(front, connection, request, &leaves.client_id, (&producers, &consumers));
    // The C++ core sends empty texts for groups it does not mean.
    if let Ok(consumer_group) = rocketmq_names::consumer_group(&consumers) {
        connection.set_idle(&consumers, None);
        connection.set_mode(&consumers, Consumes::AsTheServerSays);
        let leave = LeaveGroup { consumer_group, client_id: leaves.client_id, lost_connection: None };
        front.edge().consumer().leave_group(group, &connection.context(request, ANSWER_TIME), leave).await?;
    }
    Ok(request.answer(response::SUCCESS))
}

/// Its clients may be back by another connection, or gone.
pub fn lost(front: &Front, connection: &Connection) {
    let Port::Broker(group) = connection.port() else { return };
    let lost: Vec<LeaveGroup> = connection
        .state()
        .lock()
        .consumers()
        .filter_map(|(client_id, consumer)| {
            Some(LeaveGroup {
                consumer_group: rocketmq_names::consumer_group(&consumer.group_name).ok()?,
                client_id: client_id.to_owned(),
                lost_connection: Some(connection.number()),
            })
        })
        .collect();
    if lost.is_empty() {
        return;
    }
    let (front, group) = (front.clone(), group.clone());
    tokio::spawn(async move {
        let stopping = front.edge().router().stopping().clone();
        let told = async {
            sleep(DISCONNECT_GRACE).await;
            let health = front.members().followed.lock().get(&group).copied();
            if health.is_some_and(|health| health.had_outage(Instant::now())) {
                front.count(|counters| &counters.member_removals_deferred, lost.len() as u64);
                for LeaveGroup { consumer_group, client_id, .. } in &lost {
                    tracing::warn!(
                        %group, %consumer_group, client_id, grace = ?BACK_WITHIN,
                        "a consumer disconnected after an outage; it keeps its queues until the grace period ends"
                    );
                }
                sleep(BACK_WITHIN).await;
            }
            for leave in lost {
                let context = CallContext::internal(TOLD_WITHIN);
                let told = front.edge().consumer().leave_group(&group, &context, leave).await;
                if let Err(refused) = told {
                    tracing::debug!(%group, %refused, "failed to report a lost consumer; its membership will expire");
                }
            }
        };
        tokio::select! {
            () = told => {}
            () = stopping.cancelled() => {}
        }
    });
}

pub async fn list(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ConsumerGroupRequest::read(&request.ext)?;
    let consumer_group = &asked.consumer_group;
    consumes(front, group, connection, request, consumer_group, Consumes::ByQueues).await?;
    let members = whole_list(front, group, connection, request, consumer_group, true).await?;
    let ids = ConsumerIds { consumer_id_list: members.client_ids };
    Ok(request.answer(response::SUCCESS).with_body(ids.write()))
}

/// With every client of this connection that is one of them.
async fn whole_list(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    consumer_group: &str,
    takes_queues: bool,
) -> Result<Membership, Refusal> {
    let context = connection.context(request, ANSWER_TIME);
    let no_members =
        || Refusal::new(response::SYSTEM_ERROR, format!("consumer group {consumer_group} has no members"));
    let name = group_name(consumer_group).map_err(|_| no_members())?;
    let describe = DescribeGroup { consumer_group: name, needs_offsets: takes_queues };
    let mut members = front.edge().consumer().describe_group(group, &context, describe.clone()).await?;
    let own = own_members(connection, consumer_group);
    if own.iter().any(|(client_id, _)| !members.client_ids.contains(client_id)) {
        // It was silent for too long, and its next heartbeat may be far.
        join_own(front, group, connection, request, own).await?;
        members = front.edge().consumer().describe_group(group, &context, describe).await?;
    }
    if members.client_ids.is_empty() {
        return Err(no_members());
    }
    // It was told the list, so it is their turn.
    connection.set_idle(consumer_group, None);
    Ok(members)
}

/// The leader hears of it at once where it is news: it decides who gets the messages.
pub async fn consumes(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    consumer_group: &str,
    consumes: Consumes,
) -> Result<(), Refusal> {
    let is_news = connection.set_mode(consumer_group, consumes);
    // Whoever got nothing may have his turn now.
    if !is_news && connection.check_turn(consumer_group).is_ok() {
        return Ok(());
    }
    let own = own_members(connection, consumer_group);
    let joined = join_own(front, group, connection, request, own).await;
    if is_news && joined.is_err() {
        // It is news to the leader still.
        let before = match consumes {
            Consumes::ByQueues => Consumes::AsTheServerSays,
            Consumes::AsTheServerSays => Consumes::ByQueues,
        };
        connection.set_mode(consumer_group, before);
    }
    joined
}

/// 400: what it consumes is to be the server's choice, which may be another than the last time.
pub async fn ask_server(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    consumer_group: &str,
) -> Result<Membership, Refusal> {
    connection.set_mode(consumer_group, Consumes::AsTheServerSays);
    join_own(front, group, connection, request, own_members(connection, consumer_group)).await?;
    whole_list(front, group, connection, request, consumer_group, false).await
}

/// As their last heartbeat says.
fn own_members(connection: &Connection, consumer_group: &str) -> Vec<(String, ConsumerData)> {
    let state = connection.state().lock();
    let own = state.consumers().filter(|(_, consumer)| consumer.group_name == consumer_group);
    own.map(|(client_id, consumer)| (client_id.to_owned(), consumer.clone())).collect()
}

async fn join_own(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
    own: Vec<(String, ConsumerData)>,
) -> Result<(), Refusal> {
    let context = connection.context(request, ANSWER_TIME);
    for (client_id, consumer) in own {
        join(front, group, connection, &context, (request, &client_id), &consumer).await?;
    }
    Ok(())
}

/// LOCK_BATCH_MQ (41) and UNLOCK_BATCH_MQ (42).
pub async fn locks(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = LockRequest::read(&request.body)?;
    let queues = asked.mq_set.iter().filter(|queue| queue.broker_name == group.as_str());
    let queues = queues.filter_map(|queue| {
        let topic = rocketmq_names::topic(&queue.topic).ok()?;
        Some(TopicQueue { topic, queue: QueueId(u32::try_from(queue.queue_id).ok()?) })
    });
    let locks = group_name(&asked.consumer_group).map(|consumer_group| QueueLocks {
        consumer_group,
        client_id: asked.client_id.clone(),
        queues: queues.collect(),
    });
    // Nobody repeats a one-way unlock, and without it the queue has no consumer until the lock expires.
    let context = connection.context(request, if request.is_one_way() { TOLD_WITHIN } else { ANSWER_TIME });
    if request.code == request::UNLOCK_BATCH_MQ {
        // A group with an invalid name has no locks.
        if let Ok(locks) = locks {
            front.edge().consumer().unlock_queues(group, &context, locks).await?;
        }
        return Ok(request.answer(response::SUCCESS));
    }
    let locked = front.edge().consumer().lock_queues(group, &context, locks?).await?;
    let locked = locked.into_iter().map(|queue| MessageQueue {
        topic: queue.topic.to_string(),
        broker_name: group.to_string(),
        queue_id: i32::try_from(queue.queue.get()).unwrap_or(i32::MAX),
    });
    Ok(request.answer(response::SUCCESS).with_body(LockAnswer { locked: locked.collect() }.write()))
}

/// CONSUMER_SEND_MSG_BACK (36). If it is rejected, the client sends the message to the retry topic itself.
pub async fn send_back(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = SendBackRequest::read(&request.ext)?;
    let physical_offset = u64::try_from(asked.physical_offset).map_err(|_| {
        let remark = format!("offset is {}; it must be 0 or more", asked.physical_offset);
        Refusal::new(response::MESSAGE_ILLEGAL, remark)
    })?;
    let failed = SendBack {
        consumer_group: group_name(&asked.consumer_group)
            .map_err(|invalid| Refused { code: Code::ConsumerGroupNotFound, ..invalid })?,
        physical: PhysicalOffset(physical_offset),
        delay_level: asked.delay_level,
        // Below 0: as the group's settings say.
        retries_max: asked.max_reconsume_times.and_then(|times| u32::try_from(times).ok()),
    };
    let context = connection.context(request, ANSWER_TIME);
    // What is sent back comes again: it has to be of a topic that may be read.
    administration::permit_record(
        front,
        group,
        &context,
        physical_offset,
        asked.origin_message_id.as_deref(),
    )
    .await?;
    front.edge().consumer().send_back(group, &context, failed).await?;
    Ok(request.answer(response::SUCCESS))
}

/// Whether the messages of the group are for consumers like these. One that cannot be asked decides nothing.
pub async fn has_turn(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    consumer_group: &ConsumerGroupName,
) -> bool {
    !front.edge().consumer().excludes_offsets(group, context, consumer_group).await
}

/// Whether members of the group take its queues, and have its messages.
pub async fn take_queues(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    consumer_group: &ConsumerGroupName,
) -> bool {
    let describe = DescribeGroup { consumer_group: consumer_group.clone(), needs_offsets: true };
    let members = front.edge().consumer().describe_group(group, context, describe).await;
    members.is_ok_and(|members| !members.client_ids.is_empty())
}

/// A message for a retry topic that was tried as often as it may be goes to the dead letters. Whether it does.
pub async fn give_up(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    header: &mut SendRequest,
) -> Result<bool, Refusal> {
    let Some(consumer_group) = header.topic.strip_prefix(RETRY_TOPIC_PREFIX) else { return Ok(false) };
    let times_max = header.max_reconsume_times.filter(|max| *max >= 0).unwrap_or_else(|| {
        let name = rocketmq_names::consumer_group(consumer_group).ok();
        let settings =
            name.and_then(|name| front.edge().topology().consumer_group(&name)).unwrap_or_default();
        i32::try_from(settings.max_attempts.saturating_sub(1)).unwrap_or(i32::MAX)
    });
    if header.reconsume_times.unwrap_or(0) < times_max {
        return Ok(false);
    }
    let letters = dead_letter_topic(consumer_group);
    let name = rocketmq_names::topic(&letters)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    // It may be there already, whoever made it.
    let create = CreateTopic { name, queues: 1, message_type: MessageType::Normal };
    Box::pin(front.edge().router().call(group, &context.by_this_node(), &GroupRequest::CreateTopic(create)))
        .await?;
    header.topic = letters;
    header.queue_id = 0;
    Ok(true)
}

pub(crate) fn group_name(name: &str) -> Result<ConsumerGroupName, Refused> {
    rocketmq_names::consumer_group(name)
        .map_err(|error| Refused::new(Code::IllegalConsumerGroup, error.to_string()))
}

/// Tells consumers from now on that there are other members than before.
fn follow(front: &Front, group: &GroupName) {
    let mut followed = front.members().followed.lock();
    if followed.contains_key(group) {
        return;
    }
    followed.insert(group.clone(), Health { served_at: Instant::now(), outage_ended_at: None });
    let (front, group) = (front.clone(), group.clone());
    tokio::spawn(async move {
        let notify = |changed| front.edge().sessions().notify_membership_changed(&group, changed);
        tokio::select! {
            () = front.edge().consumer().watch_groups(&group, notify) => {}
            () = watch_health(&front, &group) => {}
        }
    });
}

async fn watch_health(front: &Front, group: &GroupName) {
    loop {
        sleep(HEALTH_INTERVAL).await;
        if front.edge().router().leaders().get(group).leader.is_some()
            && let Some(health) = front.members().followed.lock().get_mut(group)
        {
            health.serves(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_that_times_requests_out_excuses_a_closed_connection() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut health = Health { served_at: start, outage_ended_at: None };
        health.serves(at(1));
        assert!(!health.had_outage(at(2)), "a short election");
        assert!(health.had_outage(at(4)), "it lasts");
        for second in 5..10 {
            health.serves(at(second));
            assert!(health.had_outage(at(second)));
        }
        health.serves(at(10));
        assert!(!health.had_outage(at(10)));
    }
}
