//! Reads the credential of a request and names its [`Intent`]s. The edge derives the permissions from them.
//!
//! A request code that is not listed here counts as administering the cluster. Requests that name a position in the
//! log (VIEW_MESSAGE_BY_ID, CONSUMER_SEND_MSG_BACK) are also authorized for the topic of the message found there.
//!
//! A client whose QUERY_CONSUMER_OFFSET is rejected asks for the end of the queue next. If it got that once it has
//! the permission, it would skip the backlog. So that request is rejected too, for the same user on the same
//! connection, until the offset query has succeeded ([`Rejected`]).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_access::Credential;
use ledgermq_access::credential::or_certificate;
use ledgermq_access::signature::of_remoting;
use ledgermq_common::{TopicName, rocketmq_names};
use ledgermq_edge::policy::users::Intent;
use ledgermq_remoting::bodies::{
    AckBatch, AssignmentRequest, Body as _, BodyError, CheckFilter, GroupConfig, GroupConfigList, Heartbeat,
    LockRequest, RequestMode, TopicConfigList,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use tokio::time::Instant;

use crate::Front;
use crate::connection::{ANSWER_TIME, Connection};
use crate::name_server::TEMPLATE_TOPIC;
use crate::refusal::Refusal;

/// Authenticates and authorizes a request. Returns the connection with the principal of that request.
pub async fn admit(front: &Front, connection: &Connection, request: &Frame) -> Result<Connection, Refusal> {
    let guard = front.edge().guard();
    if !guard.is_on() {
        return Ok(connection.clone());
    }
    let claim = of_remoting(request.ext.iter(), &request.body, request.version);
    let credential =
        or_certificate(claim.map(|claim| claim.map(Credential::Signature)), connection.certificate());
    let from = connection.peer().ip();
    let asker = guard.authenticate(credential, Some(from), Instant::now() + ANSWER_TIME).await?;
    let user = asker.as_ref().map(|asker| Arc::clone(&asker.user));
    let connection = connection.asked_by(asker);
    let said = Said::read(request)?;
    let is_route_of_key = request.code == request::GET_ROUTEINFO_BY_TOPIC
        && front.edge().topology().cluster().is_some_and(|cluster| {
            crate::builtin::is_key(&cluster, request.ext.get("topic").unwrap_or_default())
        });
    let intents = if is_route_of_key { Vec::new() } else { intents(request, &said) };
    let permitted = guard.authorize(&connection.asking(), intents);
    let queue = || {
        let topic = rocketmq_names::topic(request.ext.get("topic")?).ok()?;
        Some((user.clone()?, topic, request.ext.get("queueId")?.parse().ok()?))
    };
    if request.code == request::QUERY_CONSUMER_OFFSET
        && let Some(queue) = queue()
    {
        connection.state().lock().rejected.note(queue, permitted.is_err());
    }
    permitted?;
    if matches!(request.code, request::GET_MAX_OFFSET | request::SEARCH_OFFSET_BY_TIMESTAMP)
        && queue().is_some_and(|queue| connection.state().lock().rejected.contains(&queue))
    {
        let remark = "the query of the consumer group's offset in this queue was rejected: repeat it first";
        return Err(Refusal::new(response::SYSTEM_ERROR, remark));
    }
    Ok(connection)
}

/// The queues for which a user's query of a consumer offset (14) was rejected on one connection.
#[derive(Debug, Default)]
pub(crate) struct Rejected(HashMap<UserAndQueue, Instant>);

type UserAndQueue = (Arc<str>, TopicName, i32);

impl Rejected {
    /// A client asks for the end of the queue right after the rejection, or not at all.
    const KEPT_FOR: Duration = Duration::from_secs(60);
    /// When there are more, all are forgotten. The newest is the one that matters.
    const QUEUES_MAX: usize = 256;

    fn note(&mut self, queue: UserAndQueue, is_rejected: bool) {
        if !is_rejected {
            self.0.remove(&queue);
            return;
        }
        if self.0.len() >= Self::QUEUES_MAX {
            self.0.clear();
        }
        self.0.insert(queue, Instant::now());
    }

    fn contains(&self, queue: &UserAndQueue) -> bool {
        self.0.get(queue).is_some_and(|at| at.elapsed() < Self::KEPT_FOR)
    }
}

/// What requests say in their bodies.
pub(crate) enum Said {
    Nothing,
    Heartbeat(Heartbeat),
    Lock(LockRequest),
    Filter(CheckFilter),
    Assignment(AssignmentRequest),
    Mode(RequestMode),
    Group(Box<GroupConfig>),
    Groups(GroupConfigList),
    Topics(TopicConfigList),
    Acks(AckBatch),
}

impl Said {
    pub(crate) fn read(request: &Frame) -> Result<Self, BodyError> {
        let body = &request.body;
        Ok(match request.code {
            request::HEART_BEAT => Self::Heartbeat(Heartbeat::read(body)?),
            request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => Self::Lock(LockRequest::read(body)?),
            request::CHECK_CLIENT_CONFIG => Self::Filter(CheckFilter::read(body)?),
            request::QUERY_ASSIGNMENT => Self::Assignment(AssignmentRequest::read(body)?),
            request::SET_MESSAGE_REQUEST_MODE => Self::Mode(RequestMode::read(body)?),
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => Self::Group(Box::new(GroupConfig::read(body)?)),
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => Self::Groups(GroupConfigList::read(body)?),
            request::UPDATE_AND_CREATE_TOPIC_LIST => Self::Topics(TopicConfigList::read(body)?),
            request::BATCH_ACK_MESSAGE => Self::Acks(AckBatch::read(body)?),
            _ => Self::Nothing,
        })
    }

    fn intents(&self) -> Vec<Intent<'_>> {
        let consume = |topic, group| Intent::Consume { topic, group };
        match self {
            Self::Nothing => Vec::new(),
            Self::Heartbeat(heartbeat) => {
                let intents = heartbeat.consumer_data_set.iter().flat_map(|consumer| {
                    let topics =
                        consumer.subscription_data_set.iter().filter(|wanted| !wanted.topic.is_empty());
                    let topics = topics.map(|wanted| Intent::Subscribe(&wanted.topic));
                    topics.chain([Intent::Participate(&consumer.group_name)])
                });
                intents.collect()
            }
            Self::Lock(lock) => {
                let topics = lock.mq_set.iter().map(|queue| Intent::Subscribe(&queue.topic));
                topics.chain([Intent::Participate(&lock.consumer_group)]).collect()
            }
            Self::Filter(check) => vec![consume(&check.subscription_data.topic, &check.group)],
            Self::Assignment(asked) => vec![consume(&asked.topic, &asked.consumer_group)],
            Self::Mode(mode) => vec![Intent::UpdateGroup(&mode.consumer_group)],
            Self::Group(config) => vec![Intent::CreateGroup(&config.group_name)],
            Self::Groups(list) => {
                list.group_config_list.iter().map(|of| Intent::CreateGroup(&of.group_name)).collect()
            }
            Self::Topics(list) => {
                list.topic_config_list.iter().map(|of| Intent::CreateTopic(&of.topic_name)).collect()
            }
            Self::Acks(batch) => batch.acks.iter().map(|of| consume(&of.topic, &of.consumer_group)).collect(),
        }
    }
}

pub(crate) fn intents<'r>(request: &'r Frame, said: &'r Said) -> Vec<Intent<'r>> {
    if !matches!(said, Said::Nothing) {
        return said.intents();
    }
    let field = |name| request.ext.get(name).unwrap_or_default();
    let optional = |name| request.ext.get(name).filter(|value| !value.is_empty());
    let (topic, group) = (field("topic"), field("consumerGroup"));
    vec![match request.code {
        request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE | request::RECALL_MESSAGE => {
            Intent::Produce(topic)
        }
        request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
            Intent::Produce(field("b"))
        }
        request::END_TRANSACTION => return Vec::from_iter(optional("topic").map(Intent::Produce)),
        request::PULL_MESSAGE
        | request::LITE_PULL_MESSAGE
        | request::POP_MESSAGE
        | request::ACK_MESSAGE
        | request::CHANGE_MESSAGE_INVISIBLETIME
        | request::NOTIFICATION => Intent::Consume { topic, group },
        request::QUERY_CONSUMER_OFFSET => Intent::ReadOffset { topic, group },
        request::UPDATE_CONSUMER_OFFSET => Intent::CommitOffset { topic, group },
        request::GET_MAX_OFFSET
        | request::GET_MIN_OFFSET
        | request::SEARCH_OFFSET_BY_TIMESTAMP
        | request::GET_EARLIEST_MSG_STORETIME => Intent::Seek(topic),
        request::QUERY_MESSAGE => Intent::BrowseTopic(topic),
        request::QUERY_CONSUME_QUEUE => {
            let group = optional("consumerGroup").map(Intent::InspectGroup);
            return [Intent::BrowseTopic(topic)].into_iter().chain(group).collect();
        }
        request::CONSUMER_SEND_MSG_BACK => Intent::Participate(field("group")),
        request::GET_CONSUMER_LIST_BY_GROUP => Intent::ListMembers(group),
        request::UNREGISTER_CLIENT => {
            return Vec::from_iter(optional("consumerGroup").map(Intent::Participate));
        }
        request::GET_ROUTEINFO_BY_TOPIC if topic == TEMPLATE_TOPIC => return Vec::new(),
        request::GET_ROUTEINFO_BY_TOPIC => Intent::LookUpTopic(topic),
        request::VIEW_MESSAGE_BY_ID
        | request::GET_KV_CONFIG
        | request::GET_KVLIST_BY_NAMESPACE
        | request::GET_SYSTEM_TOPIC_LIST_FROM_NS
        | request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => return Vec::new(),

        request::UPDATE_AND_CREATE_TOPIC => Intent::CreateTopic(topic),
        request::DELETE_TOPIC_IN_BROKER | request::DELETE_TOPIC_IN_NAMESRV => Intent::DeleteTopic(topic),
        request::GET_TOPIC_STATS_INFO | request::GET_TOPIC_CONFIG | request::QUERY_TOPIC_CONSUME_BY_WHO => {
            Intent::InspectTopic(topic)
        }
        request::GET_ALL_TOPIC_CONFIG
        | request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
        | request::GET_UNIT_TOPIC_LIST..=request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST
        | request::GET_TOPICS_BY_CLUSTER => Intent::ListTopics,
        request::DELETE_SUBSCRIPTIONGROUP => Intent::DeleteGroup(field("groupName")),
        request::UPDATE_AND_GET_GROUP_FORBIDDEN if request.ext.get("readable").is_some() => {
            Intent::UpdateGroup(field("group"))
        }
        request::UPDATE_AND_GET_GROUP_FORBIDDEN
        | request::GET_SUBSCRIPTIONGROUP_CONFIG
        | request::QUERY_TOPICS_BY_CONSUMER
        | request::QUERY_CONSUME_TIME_SPAN
        | request::QUERY_SUBSCRIPTION_BY_CONSUMER => Intent::InspectGroup(field("group")),
        request::GET_CONSUME_STATS
        | request::GET_CONSUMER_CONNECTION_LIST
        | request::GET_CONSUMER_RUNNING_INFO => Intent::InspectGroup(group),
        request::GET_PARENT_TOPIC_INFO => Intent::InspectTopic(topic),
        request::GET_LITE_TOPIC_INFO => Intent::InspectTopic(field("parentTopic")),
        request::GET_LITE_CLIENT_INFO | request::GET_LITE_GROUP_INFO | request::TRIGGER_LITE_DISPATCH => {
            Intent::InspectGroup(field("group"))
        }
        request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG
        | request::GET_ALL_CONSUMER_OFFSET
        | request::GET_BROKER_CONSUME_STATS => Intent::ListGroups,
        request::INVOKE_BROKER_TO_RESET_OFFSET => Intent::UpdateGroup(field("group")),
        request::CONSUME_MESSAGE_DIRECTLY => Intent::UpdateGroup(group),
        request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            return vec![Intent::InspectTopic(topic), Intent::InspectGroup(field("group"))];
        }
        request::CLONE_GROUP_OFFSET => {
            return vec![Intent::InspectGroup(field("srcGroup")), Intent::UpdateGroup(field("destGroup"))];
        }
        request::GET_BROKER_CLUSTER_INFO
        | request::GET_BROKER_RUNTIME_INFO
        | request::GET_BROKER_LITE_INFO
        | request::VIEW_BROKER_STATS_DATA
        | request::GET_BROKER_CONFIG
        | request::GET_NAMESRV_CONFIG
        | request::GET_PRODUCER_CONNECTION_LIST
        | request::GET_ALL_PRODUCER_INFO => Intent::InspectCluster,
        request::AUTH_GET_USER | request::AUTH_LIST_USER | request::AUTH_GET_ACL | request::AUTH_LIST_ACL => {
            Intent::InspectAccess
        }
        request::AUTH_CREATE_USER
        | request::AUTH_UPDATE_USER
        | request::AUTH_DELETE_USER
        | request::AUTH_CREATE_ACL
        | request::AUTH_UPDATE_ACL
        | request::AUTH_DELETE_ACL => Intent::AdministerAccess,
        request::PUT_KV_CONFIG
        | request::DELETE_KV_CONFIG
        | request::WIPE_WRITE_PERM_OF_BROKER
        | request::ADD_WRITE_PERM_OF_BROKER => Intent::OperateCluster,
        _ => Intent::AdministerCluster,
    }]
}
