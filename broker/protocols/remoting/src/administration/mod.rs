//! What administrators ask of a broker group with the tools of RocketMQ 4.
//!
//! | Module | Codes |
//! |---|---|
//! | [`topics`] | 17, 21, 32, 202, 215, 351 |
//! | [`lists`] | 18, 225 |
//! | [`name_server`] | 100 to 102, 205, 219, 327 |
//! | [`offset_tables`] | 43 |
//! | [`groups`] | 200, 201, 207, 208, 222, 300, 303, 314, 317, 343, 352, 353 |
//! | [`clients`] | 203, 204, 223, 307, 309, 328, 345 |
//! | [`messages`] | 12, 33, 323 |
//! | [`queue_index`] | 321 |
//! | [`config`] | 25, 26, 318, 319 |
//! | [`figures`] | 28, 315 |
//! | [`assignment`] | 401 |
//! | [`lite`] | 200074 to 200079 |
//! | [`users`] | 3001 to 3010 |
//!
//! 27, 306, 316 and 329 clean up what is cleaned up here by itself: they are answered, and do nothing. 305 lists
//! the names of system topics.
//!
//! A tool sends a request to each broker name and adds up the responses. Every request runs inside the
//! [`AdminService`], with the permissions that RocketMQ requires for it ([`Command`]). Steps that concern several
//! broker groups are the service's; a step within one broker group goes to its leader ([`operate`]).

mod attributes;
mod audit;
mod clients;
pub(crate) mod config;
mod figures;
pub(crate) mod groups;
mod lists;
mod lite;
mod messages;
pub(crate) mod name_server;
mod offset_tables;
mod queue_index;
pub(crate) mod topics;
mod users;

use ledgermq_admin::{AdminService, Change, Cluster};
use ledgermq_common::GroupName;
use ledgermq_edge::request::{CallContext, CallFailed, Code, GroupRequest, GroupResponse, Refused};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult};
use ledgermq_remoting::bodies::{Body as _, MessageQueue, TopicList};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;

pub(crate) use self::messages::permit_record;
use crate::access::{Said, intents};
use crate::connection::{ANSWER_TIME, Connection};
use crate::refusal::Refusal;
use crate::{Front, assignment, builtin};

/// Topics or consumer groups of one answer: the longest frame has room for their settings.
const PAGE_MAX: i32 = 20_000;

/// What a broker has for tools, and a name server lacks.
pub struct Broker {
    pub admin: AdminService,
    pub settings: SettingsOf,
    pub counters: std::sync::Arc<crate::Counters>,
}

/// The settings of a broker group, sorted by name.
pub type SettingsOf = Box<dyn Fn(&GroupName) -> Vec<Setting> + Send + Sync>;

/// A setting of RocketMQ's brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub name: &'static str,
    pub value: String,
    /// The key that has its place in a broker's configuration file; empty: it is always so.
    pub ours: &'static str,
}

/// A request as a command of the admin service.
pub(crate) struct Command<'r> {
    admin: &'r AdminService,
    context: &'r CallContext,
    request: &'r Frame,
}

impl<'r> Command<'r> {
    pub(crate) fn new(admin: &'r AdminService, context: &'r CallContext, request: &'r Frame) -> Self {
        Self { admin, context, request }
    }

    pub(crate) fn query(&self) -> Result<Cluster, Refusal> {
        Ok(self.admin.query(self.context, &intents(self.request, &Said::read(self.request)?))?)
    }

    async fn change<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        steps: impl FnOnce(Change) -> F,
    ) -> Result<T, Refusal> {
        let said = Said::read(self.request)?;
        let intents = intents(self.request, &said);
        self.admin.change(self.context, &intents, audit::event(self.request, &said, &intents), steps).await
    }
}

pub(crate) async fn answer(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    match request.code {
        request::UPDATE_AND_CREATE_TOPIC_LIST | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            Box::pin(lists::set(front, group, connection, request)).await
        }
        _ => execute(front, group, connection, request).await,
    }
}

async fn execute(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let broker = front.broker().ok_or_else(|| Refusal::unsupported(request))?;
    let context = &connection.context(request, ANSWER_TIME);
    let command = Command::new(&broker.admin, context, request);
    match request.code {
        request::UPDATE_AND_CREATE_TOPIC => {
            command.change(|admin| topics::set(front, admin, group, context, request)).await
        }
        request::DELETE_TOPIC_IN_BROKER => {
            command.change(|admin| topics::delete(admin, group, request)).await
        }
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            command.change(|admin| groups::set(front, admin, group, context, request)).await
        }
        request::DELETE_SUBSCRIPTIONGROUP => {
            command.change(|admin| groups::delete(front, admin, group, context, request)).await
        }
        request::SET_MESSAGE_REQUEST_MODE => {
            command.change(|admin| assignment::set_mode(front, admin, context, request)).await
        }
        request::INVOKE_BROKER_TO_RESET_OFFSET => {
            command.change(|admin| groups::reset(front, admin, group, context, request)).await
        }
        request::CLONE_GROUP_OFFSET => {
            command.change(|admin| groups::copy(front, admin, group, context, request)).await
        }
        request::CONSUME_MESSAGE_DIRECTLY => {
            command.change(|admin| clients::consume_directly(front, admin, group, connection, request)).await
        }
        request::UPDATE_BROKER_CONFIG => {
            let settings = (broker.settings)(group);
            command.change(|_| config::update_broker(front, settings, group, context, request)).await
        }
        request::UPDATE_AND_GET_GROUP_FORBIDDEN if request.ext.get("readable").is_some() => {
            command.change(|_| groups::forbid_topic(front, group, context, request)).await
        }
        request::RESUME_CHECK_HALF_MESSAGE => {
            command.change(|_| messages::resume_checks(front, group, context, request)).await
        }
        _ => query(front, broker, &command.query()?, group, connection, request).await,
    }
}

async fn query(
    front: &Front,
    broker: &Broker,
    admin: &Cluster,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let context = admin.context();
    match request.code {
        request::GET_TOPIC_STATS_INFO => topics::show(front, admin, group, context, request).await,
        request::GET_EARLIEST_MSG_STORETIME => {
            topics::first_stored(front, admin, group, context, request).await
        }
        request::GET_TOPIC_CONFIG => topics::config(front, group, context, request).await,
        request::GET_ALL_TOPIC_CONFIG => topics::configs(front, group, context, request).await,
        request::GET_ALL_CONSUMER_OFFSET => offset_tables::all(front, group, context, request).await,
        request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS => {
            clients::status(front, admin, group, context, request).await
        }
        request::GET_SUBSCRIPTIONGROUP_CONFIG => groups::config(front, group, context, request).await,
        request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG => groups::configs(front, group, context, request).await,
        request::GET_CONSUME_STATS => groups::show_progress(front, admin, group, context, request).await,
        request::GET_BROKER_CONSUME_STATS => {
            groups::show_all_progress(front, group, context, connection, request).await
        }
        request::QUERY_TOPIC_CONSUME_BY_WHO => groups::readers(front, group, context, request).await,
        request::QUERY_TOPICS_BY_CONSUMER => groups::topics(front, group, context, request).await,
        request::QUERY_CONSUME_TIME_SPAN => {
            groups::consumed_times(front, admin, group, context, request).await
        }
        request::GET_CONSUMER_CONNECTION_LIST => clients::consumers(front, group, context, request).await,
        request::QUERY_SUBSCRIPTION_BY_CONSUMER => {
            clients::subscription(front, group, context, request).await
        }
        request::GET_PRODUCER_CONNECTION_LIST => clients::producers(admin, group, request).await,
        request::GET_ALL_PRODUCER_INFO => clients::all_producers(admin, group, request).await,
        request::GET_CONSUMER_RUNNING_INFO => clients::running_info(admin, group, request).await,
        request::QUERY_MESSAGE => messages::query(front, group, connection, request).await,
        request::VIEW_MESSAGE_BY_ID => messages::view(front, group, connection, request).await,
        request::QUERY_CONSUME_QUEUE => {
            queue_index::show(front, admin, group, connection, context, request).await
        }
        request::GET_BROKER_RUNTIME_INFO => {
            figures::runtime_info(admin, group, front.edge().router().now(), request).await
        }
        request::VIEW_BROKER_STATS_DATA => figures::counter(admin, group, request).await,
        request::GET_BROKER_CONFIG => {
            Ok(config::show_broker(front, (broker.settings)(group), group, context, request).await)
        }
        request::UPDATE_AND_GET_GROUP_FORBIDDEN => groups::forbid_topic(front, group, context, request).await,
        request::AUTH_CREATE_USER..=request::AUTH_LIST_ACL => users::answer(admin, request).await,
        request::GET_BROKER_LITE_INFO..=request::TRIGGER_LITE_DISPATCH => {
            lite::answer(front, group, context, request).await
        }
        request::TRIGGER_DELETE_FILES
        | request::CLEAN_EXPIRED_CONSUMEQUEUE
        | request::CLEAN_UNUSED_TOPIC
        | request::DELETE_EXPIRED_COMMITLOG => Ok(request.answer(response::SUCCESS)),
        request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER => {
            let cluster = front.edge().router().cluster(context).await?;
            let topic_list = builtin::system_names(&cluster.name, std::iter::once(group));
            Ok(request.answer(response::SUCCESS).with_body(TopicList { topic_list }.write()))
        }
        _ => Err(Refusal::unsupported(request)),
    }
}

/// What the leader of one broker group says to its part of what `ledgermq admin` asks.
async fn operate(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    operation: Operation,
) -> Result<Answered, Refusal> {
    ledgermq_admin::check_names(&operation)?;
    let operation = GroupRequest::Operation(GroupOperation { operation: Some(operation) });
    answer_of(group, front.edge().router().call(group, context, &operation).await?)
}

fn answer_of(group: &GroupName, response: GroupResponse) -> Result<Answered, Refusal> {
    match response {
        GroupResponse::Operation(GroupOperationResult { result: Some(result) }) => Ok(result),
        GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => {
            let remark = format!("broker group {group} is led by an older release; upgrade all brokers");
            Err(Refusal::new(response::SYSTEM_ERROR, remark))
        }
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(Refused::from(CallFailed::WrongAnswer { group: group.clone() }).into()),
    }
}

fn misunderstood() -> Refusal {
    Refusal::new(response::SYSTEM_ERROR, "the leader returned an unexpected response")
}

fn no_replica(group: &GroupName) -> Refusal {
    let remark = format!("this node has no replica of broker group {group}: ask one that has");
    Refusal::new(response::SYSTEM_ERROR, remark)
}

fn queue_of(group: &GroupName, topic: &str, queue: u32) -> MessageQueue {
    let queue_id = i32::try_from(queue).unwrap_or(i32::MAX);
    MessageQueue { topic: topic.to_owned(), broker_name: group.to_string(), queue_id }
}

/// Newer tools read long lists in parts: `from` is how many they have.
fn page_of<T>(all: Vec<T>, from: Option<i32>, max: i32) -> impl Iterator<Item = T> {
    let from = from.and_then(|from| usize::try_from(from).ok()).unwrap_or(0);
    all.into_iter().skip(from).take(usize::try_from(max.clamp(1, PAGE_MAX)).unwrap_or(1))
}
