//! The topics that a RocketMQ broker has without anybody creating them.
//!
//! | Topic | Queues | Used by |
//! |---|---|---|
//! | the cluster's name | 16 | `createTopic` as its key, `mqadmin clusterRT` |
//! | the broker group's name, in that group | 1 | `createTopic` as its key, `mqadmin sendMsgStatus` |
//! | `TBW102`, if sends create topics | `topics.default_queues` | producers whose topic has no route yet |
//! | `BenchmarkTest` | 1024 | RocketMQ's benchmarks |
//! | `<cluster>_REPLY_TOPIC` | 1 | [`reply`](crate::reply) |
//! | `SELF_TEST_TOPIC`, `OFFSET_MOVED_EVENT`, `SCHEDULE_TOPIC_XXXX` | 1, 1, 18 | nobody may send to them |
//! | RocketMQ's topics of half messages | 1 | queries by key; not listed |
//! | `RMQ_SYS_TRACE_TOPIC` | 1 | clients with `enableMsgTrace`; listed once it has a message |
//! | `%RETRY%<group>` | 1 | consumers, which ask for its route before their first heartbeat |
//!
//! They have routes from the start. A broker group stores such a topic when a client first sends to it or reads
//! it, also if `topics.auto_create` is off; a retry topic when a message is retried. A stored topic replaces the
//! defaults above.

use futures_util::future::join_all;
use ledgermq_common::message::MessageType;
use ledgermq_common::names::{HALF_MESSAGE_TOPICS, RETRY_TOPIC_PREFIX, TRACE_TOPIC};
use ledgermq_common::topic_config::{PERM, READ_QUEUES, TopicConfig, WRITE_QUEUES, perm};
use ledgermq_common::{GroupName, TopicName, rocketmq_names};
use ledgermq_edge::metadata::topics::HostedTopic;
use ledgermq_edge::request::topology::{ClusterView, TopicKnowledge};
use ledgermq_edge::request::{
    CallContext, CallFailed, CreateTopic, GroupRequest, GroupResponse, Refused, TopicDescription,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;

use crate::connection::{ANSWER_TIME, Connection};
use crate::name_server::TEMPLATE_TOPIC;
use crate::refusal::Refusal;
use crate::{Front, produce, reply, topic_config};

const BENCHMARK_TOPIC: &str = "BenchmarkTest";
const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
const CLOSED_TO_SENDS: [&str; 3] = [SCHEDULE_TOPIC, "SELF_TEST_TOPIC", "OFFSET_MOVED_EVENT"];

/// Returns the queue count and the permission of a built-in topic; `None` if `group` has none of this name.
fn defaults(front: &Front, cluster: &str, group: &GroupName, topic: &str) -> Option<(u32, u8)> {
    const TEMPLATE: u8 = perm::READ_WRITE | perm::INHERIT;
    let topology = front.edge().topology();
    let has_one_queue = || {
        CLOSED_TO_SENDS.contains(&topic)
            || HALF_MESSAGE_TOPICS.contains(&topic)
            || topic == TRACE_TOPIC
            || topic.starts_with(RETRY_TOPIC_PREFIX)
            || reply::is_reply_topic(cluster, topic)
    };
    match topic {
        TEMPLATE_TOPIC => topology.auto_create_topics().then(|| (topology.default_queues(), TEMPLATE)),
        BENCHMARK_TOPIC => Some((1024, perm::READ_WRITE)),
        SCHEDULE_TOPIC => Some((18, perm::READ_WRITE)),
        _ if topic == group.as_str() => Some((1, TEMPLATE)),
        _ if topic == cluster => Some((16, TEMPLATE)),
        _ => has_one_queue().then_some((1, perm::READ_WRITE)),
    }
}

/// Returns the topic as tools see it: `stored`, or the built-in topic of this name.
pub fn describe(
    front: &Front,
    cluster: &str,
    group: &GroupName,
    name: &TopicName,
    stored: Option<TopicDescription>,
) -> Option<TopicDescription> {
    let Some((queues, perm)) = defaults(front, cluster, group, name.as_str()) else { return stored };
    let mut topic = stored.unwrap_or_else(|| TopicDescription {
        name: name.clone(),
        message_type: MessageType::Normal,
        queues,
        created: Default::default(),
        placement: None,
        is_mixed: false,
        config: TopicConfig::default(),
        revoked_perm: 0,
        reopened: Default::default(),
        runs_since: None,
        stamp: None,
    });
    let is_configured = [PERM, READ_QUEUES, WRITE_QUEUES].iter().any(|of| topic.config.get(of).is_some());
    if !is_configured && perm != topic.config.perm() {
        topic.config = topic.config.with([PERM.to(perm)]);
    }
    if name.as_str() == TEMPLATE_TOPIC {
        topic.queues = queues;
    }
    Some(topic)
}

/// Returns the built-in topics that topic lists show for a broker group, retry topics aside.
pub fn listed(front: &Front, cluster: &str, group: &GroupName) -> Vec<TopicName> {
    let reply_topic = reply::reply_topic(cluster);
    let names = [cluster, group.as_str(), reply_topic.as_str(), TEMPLATE_TOPIC, BENCHMARK_TOPIC];
    let names = names.into_iter().chain(CLOSED_TO_SENDS);
    let names = names.filter(|name| defaults(front, cluster, group, name).is_some());
    names.filter_map(|name| rocketmq_names::topic(name).ok()).collect()
}

/// Returns the names that RocketMQ's tools leave out of a list of users' topics.
pub fn system_names<'a>(cluster: &str, groups: impl Iterator<Item = &'a GroupName>) -> Vec<String> {
    let fixed = [TEMPLATE_TOPIC, BENCHMARK_TOPIC, TRACE_TOPIC, cluster].into_iter();
    let fixed = fixed.chain(CLOSED_TO_SENDS).chain(HALF_MESSAGE_TOPICS).map(str::to_owned);
    fixed.chain([reply::reply_topic(cluster)]).chain(groups.map(GroupName::to_string)).collect()
}

/// Whether programs name the topic as the key of `createTopic`.
pub fn is_key(cluster: &ClusterView, topic: &str) -> bool {
    topic == cluster.name || cluster.groups.contains_key(topic)
}

/// Returns the topic in each broker group that has it, built in or stored.
pub async fn route(front: &Front, context: &CallContext, topic: &str) -> Result<Vec<HostedTopic>, Refusal> {
    let not_found = |why: String| Refusal::new(response::TOPIC_NOT_EXIST, why);
    let name = rocketmq_names::topic(topic).map_err(|error| not_found(error.to_string()))?;
    let (edge, cluster) = (front.edge(), front.edge().router().cluster(context).await?);
    if cluster.groups.keys().all(|group| defaults(front, &cluster.name, group, topic).is_none()) {
        if topic == TEMPLATE_TOPIC {
            let why = "topics are not created by their first message (topics.auto_create is off)";
            return Err(not_found(why.to_owned()));
        }
        return Ok(edge.metadata().locate(context, &name).await?);
    }
    let (name, cluster_name) = (&name, cluster.name.as_str());
    let in_groups = cluster.groups.keys().map(|group| async move {
        // `wipeWritePerm` stores the topic with the group's name, whose description then has the flag.
        let own = rocketmq_names::topic(group.as_str()).ok()?;
        let (stored, own) = tokio::join!(
            edge.metadata().known_topic(context, group, name),
            edge.metadata().known_topic(context, group, &own)
        );
        let mut description = describe(front, cluster_name, group, name, stored)?;
        description.revoked_perm |= own.map_or(0, |own| own.revoked_perm);
        Some(HostedTopic { group: group.clone(), description })
    });
    Ok(join_all(in_groups.collect::<Vec<_>>()).await.into_iter().flatten().collect())
}

/// Rejects a send to a topic that RocketMQ closes to clients, and stores a built-in topic before its first send.
pub async fn prepare_send(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    topic: &str,
) -> Result<(), Refusal> {
    if CLOSED_TO_SENDS.contains(&topic) || HALF_MESSAGE_TOPICS.contains(&topic) {
        let remark = format!("topic {topic} belongs to the broker; clients may not send to it");
        return Err(Refusal::new(response::NO_PERMISSION, remark));
    }
    let Some(queues) = queues_to_store(front, group, topic) else { return Ok(()) };
    Box::pin(store(front, context, group, topic, queues)).await
}

/// Stores a built-in topic before a request that reads its queues.
pub async fn prepare_read(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<(), Refusal> {
    let reads_messages = matches!(request.code, request::PULL_MESSAGE | request::LITE_PULL_MESSAGE);
    let reads_offsets = matches!(
        request.code,
        request::GET_MAX_OFFSET | request::GET_MIN_OFFSET | request::SEARCH_OFFSET_BY_TIMESTAMP
    );
    let Some(topic) = request.ext.get("topic").filter(|_| reads_messages || reads_offsets) else {
        return Ok(());
    };
    if reads_messages && (topic == SCHEDULE_TOPIC || HALF_MESSAGE_TOPICS.contains(&topic)) {
        let remark = format!(
            "topic {topic} cannot be pulled; `ledgermq admin why` shows when a delayed message is due, and `ledgermq \
             admin transaction list` shows half messages"
        );
        return Err(Refusal::new(response::NO_PERMISSION, remark));
    }
    // Where sends create topics, a missing topic already reads as empty.
    let queues =
        queues_to_store(front, group, topic).filter(|_| !front.edge().topology().auto_create_topics());
    let Some(queues) = queues else { return Ok(()) };
    Box::pin(store(front, &connection.context(request, ANSWER_TIME), group, topic, queues)).await
}

fn queues_to_store(front: &Front, group: &GroupName, topic: &str) -> Option<u32> {
    let cluster = front.edge().topology().cluster().filter(|_| !topic.starts_with(RETRY_TOPIC_PREFIX))?;
    defaults(front, &cluster.name, group, topic).map(|(queues, _)| queues)
}

/// Returns when the broker group has the topic.
pub async fn store(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    topic: &str,
    queues: u32,
) -> Result<(), Refusal> {
    let name = rocketmq_names::topic(topic)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    if matches!(front.edge().topology().topic(group, &name), TopicKnowledge::Known(_))
        || topic_config::stored(front, context, group, &name).await?.is_some()
    {
        return Ok(());
    }
    // The first release must not hear of the trace topic.
    produce::check_level(front, context, group).await?;
    let create = CreateTopic { name, queues, message_type: MessageType::Normal };
    match front
        .edge()
        .router()
        .call(group, &context.by_this_node(), &GroupRequest::CreateTopic(create))
        .await?
    {
        GroupResponse::Topics(_) => Ok(()),
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(Refused::from(CallFailed::WrongAnswer { group: group.clone() }).into()),
    }
}
