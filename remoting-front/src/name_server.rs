//! What clients ask a name server: where topics are.
//!
//! | Code | Answer |
//! |---|---|
//! | 105 route of a topic | its queues in each broker group, and one address for each ([`Living::address_of`]) |
//! | 106 cluster | all broker groups with their living members; the leader is id 0 ([`Living::by_broker_id`]) |
//! | 206, 224 topics, of a cluster | the topics of all broker groups |
//! | 304 system topics | the template topic |
//! | 101, 219 values by key | 22: there are none |
//! | 216 topic deleted | done: routes say what broker groups have |
//!
//! A broker group is a broker name, which never changes. In a route its address is that of any living node; it is
//! id 0, the master, because producers use no other.
//!
//! The retry topic of a consumer group has a route and is listed before its first message: consumers look for
//! one, and `mqadmin` finds groups by it. The topics that answers to messages ([`reply`]) and [`traces`] go to have
//! routes, too.
//!
//! A producer that gets 17 for its topic asks for the template topic TBW102, and sends to the queues that one
//! has. It exists where a first send creates topics.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ledgermq_common::names::{RETRY_TOPIC_PREFIX, TRACE_TOPIC, excerpt, retry_topic};
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::codes::CallFailed;
use ledgermq_edge::context::CallContext;
use ledgermq_edge::group_call::{GroupRequest, GroupResponse, Refused};
#[cfg(doc)]
use ledgermq_edge::living::Living;
use ledgermq_edge::topology::{ClusterView, GroupView};
use ledgermq_remoting::bodies::{Body, BrokerData, ClusterInfo, QueueData, TopicList, TopicRoute};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{Header as _, RouteRequest};

use crate::administration::groups;
use crate::connection::{ANSWER_TIME, Connection};
use crate::messages::signed;
use crate::refusal::Refusal;
use crate::{Front, reply, traces};

/// What new topics are made like.
pub const TEMPLATE_TOPIC: &str = "TBW102";

pub(crate) async fn answer(
    front: &Front,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let context = connection.context(request, ANSWER_TIME);
    match request.code {
        request::GET_ROUTEINFO_BY_TOPIC => {
            let asked = RouteRequest::read(&request.ext)?;
            done(request, &route(front, &context, &asked.topic).await?)
        }
        request::GET_BROKER_CLUSTER_INFO => done(request, &cluster(front, &context).await?),
        request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => {
            let topics = topics(front, &context).await?;
            done(request, &TopicList { topic_list: topics.into_iter().collect() })
        }
        request::GET_TOPICS_BY_CLUSTER => {
            let asked = request.ext.get("cluster").unwrap_or_default();
            let is_ours = front.edge().cluster(&context).await?.name == asked;
            let topics = if is_ours { topics(front, &context).await? } else { BTreeSet::new() };
            done(request, &TopicList { topic_list: topics.into_iter().collect() })
        }
        request::GET_SYSTEM_TOPIC_LIST_FROM_NS => {
            done(request, &TopicList { topic_list: vec![TEMPLATE_TOPIC.to_owned()] })
        }
        request::GET_KV_CONFIG | request::GET_KVLIST_BY_NAMESPACE => {
            Err(Refusal::new(response::QUERY_NOT_FOUND, "LedgerMQ keeps no values by key"))
        }
        request::DELETE_TOPIC_IN_NAMESRV => Ok(request.answer(response::SUCCESS)),
        _ => Err(Refusal::unsupported(request)),
    }
}

fn done(request: &Frame, body: &impl Body) -> Result<Frame, Refusal> {
    Ok(request.answer(response::SUCCESS).with_body(body.write()))
}

async fn route(front: &Front, context: &CallContext, topic: &str) -> Result<TopicRoute, Refusal> {
    let cluster = front.edge().cluster(context).await?;
    let queues = queues(front, context, topic, (&cluster.name, cluster.groups.keys())).await?;
    let mut route = TopicRoute::default();
    for (group, queues, perm) in queues {
        let Some(view) = cluster.groups.get(&group) else { continue };
        let queues = i32::try_from(queues).unwrap_or(i32::MAX);
        route.queue_datas.push(QueueData {
            broker_name: group.to_string(),
            read_queue_nums: queues,
            write_queue_nums: queues,
            perm,
            topic_sys_flag: 0,
        });
        route.broker_datas.push(broker(front, &cluster, view)?);
    }
    Ok(route)
}

/// The queues of a topic in each of its broker groups, and what may be done with them.
pub async fn queues(
    front: &Front,
    context: &CallContext,
    topic: &str,
    (cluster, groups): (&str, impl Iterator<Item = &GroupName>),
) -> Result<Vec<(GroupName, u32, i32)>, Refusal> {
    let not_found = |why: String| Refusal::new(response::TOPIC_NOT_EXIST, why);
    let read_write = QueueData::READ | QueueData::WRITE;
    if topic == TEMPLATE_TOPIC {
        let topology = front.edge().topology();
        if !topology.auto_create_topics() {
            let why = "topics are not created by their first message (topics.auto_create is off)";
            return Err(not_found(why.to_owned()));
        }
        let (queues, perm) = (topology.default_queues(), read_write | QueueData::INHERIT);
        return Ok(groups.map(|group| (group.clone(), queues, perm)).collect());
    }
    if topic.starts_with(RETRY_TOPIC_PREFIX) || reply::is_reply_topic(cluster, topic) {
        return Ok(groups.map(|group| (group.clone(), 1, read_write)).collect());
    }
    let name = TopicName::parse(topic).map_err(|error| not_found(error.to_string()))?;
    if topic == TRACE_TOPIC {
        let of = |group: &GroupName| (group.clone(), traces::queues(front, group, &name), read_write);
        return Ok(groups.map(of).collect());
    }
    let hosted = front.edge().locate(context, &name).await?;
    Ok(hosted.into_iter().map(|hosted| (hosted.group, hosted.description.queues, read_write)).collect())
}

async fn cluster(front: &Front, context: &CallContext) -> Result<ClusterInfo, Refusal> {
    let cluster = front.edge().cluster(context).await?;
    let mut brokers = BTreeMap::new();
    for (name, view) in &cluster.groups {
        let members = front.by_broker_id(view).into_iter();
        let broker_addrs = members.map(|(id, address)| (signed(id), address.to_owned())).collect();
        brokers.insert(name.to_string(), BrokerData { broker_addrs, ..broker(front, &cluster, view)? });
    }
    let names = brokers.keys().cloned().collect();
    Ok(ClusterInfo {
        broker_addr_table: brokers,
        cluster_addr_table: BTreeMap::from([(cluster.name.clone(), names)]),
    })
}

fn broker(front: &Front, cluster: &ClusterView, view: &GroupView) -> Result<BrokerData, Refusal> {
    let address = front.living().address_of(cluster, view).ok_or_else(|| {
        let remark = format!(
            "no node of broker group {} has a port for RocketMQ 4 clients (nodes.remoting in its configuration)",
            excerpt(view.name.as_str())
        );
        Refusal::new(response::SYSTEM_ERROR, remark)
    })?;
    Ok(BrokerData {
        cluster: cluster.name.clone(),
        broker_name: view.name.to_string(),
        broker_addrs: BTreeMap::from([(0, address.to_owned())]),
        enable_acting_master: false,
    })
}

async fn topics(front: &Front, context: &CallContext) -> Result<BTreeSet<String>, Refusal> {
    let cluster = front.edge().cluster(context).await?;
    let asked =
        cluster.groups.keys().map(|group| front.edge().call(group, context, &GroupRequest::ListTopics));
    let mut topics = BTreeSet::new();
    for (group, answer) in cluster.groups.keys().zip(join_all(asked).await) {
        match answer? {
            GroupResponse::Topics(of_group) => {
                topics.extend(of_group.into_iter().map(|topic| topic.name.to_string()));
            }
            GroupResponse::Refused(refused) => return Err(refused.into()),
            _ => return Err(Refused::from(CallFailed::WrongAnswer { group: group.clone() }).into()),
        }
        let consumer_groups = groups::all(front, group, context).await?.into_iter();
        topics.extend(consumer_groups.map(|known| retry_topic(&known.name)));
    }
    Ok(topics)
}
