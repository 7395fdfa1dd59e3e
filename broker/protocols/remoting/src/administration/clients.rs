//! Clients: 203 and 345 show consumers, 204 and 328 producers; 223, 307 and 309 ask consumers something.
//!
//! | | |
//! |---|---|
//! | consumers | the leader knows the members of both protocols. One of RocketMQ 5 is shown like a push consumer, without address |
//! | producers | all nodes are asked who is connected there. Those of RocketMQ 5 have no producer group |
//! | questions | go to the node that has the client's connection, and from there to the client |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ledgermq_admin::{Change, Cluster};
use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_remoting::bodies::{
    self, Body as _, ConsumeFrom, ConsumeType, ConsumerConnection, MessageModel, ProducerConnection,
    ProducerInfo, ProducerTable, Subscription, SubscriptionOfTopic,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Frame, Language, SERVER_VERSION};
use ledgermq_remoting::headers::{
    AskConsumerRequest, ConsumerGroupRequest, GroupTopicRequest, Header as _, ProducerGroupRequest,
};
use ledgermq_remoting::record::OffsetId;

use super::{messages, misunderstood, operate};
use crate::Front;
use crate::connection::{ANSWER_TIME, Connection};
use crate::messages::signed;
use crate::refusal::Refusal;

/// Tools wait a minute for what a client says; it may have to consume a message first.
const CLIENT_TIME: Duration = Duration::from_secs(20);
/// As long as RocketMQ waits for a client's offsets.
const STATUS_TIME: Duration = Duration::from_secs(5);

/// 203.
pub async fn consumers(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = ConsumerGroupRequest::read(&request.ext)?;
    let members = members(front, group, context, &asked.consumer_group).await?;
    let Some(first) = members.first() else {
        let remark = format!("consumer group {} has no clients that are connected", asked.consumer_group);
        return Err(Refusal::new(response::CONSUMER_NOT_ONLINE, remark));
    };
    let said = first.remoting.clone().unwrap_or_default();
    let is_of_remoting = first.remoting.is_some();
    let told = ConsumerConnection {
        // One that POPs calls itself a push consumer, and older tools know no other word.
        consume_type: ConsumeType::numbered(said.consume_type)
            .filter(|told| is_of_remoting && *told != ConsumeType::Pop)
            .unwrap_or(ConsumeType::Push),
        message_model: MessageModel::numbered(said.message_model)
            .filter(|_| is_of_remoting)
            .unwrap_or(MessageModel::Clustering),
        consume_from_where: ConsumeFrom::numbered(said.consume_from).unwrap_or(ConsumeFrom::LastOffset),
        subscription_table: subscriptions(front, group, &asked.consumer_group, &members),
        connection_set: members.into_iter().map(connection).collect(),
    };
    Ok(request.answer(response::SUCCESS).with_body(told.write()))
}

/// 345.
pub async fn subscription(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let GroupTopicRequest { consumer_group, topic } = GroupTopicRequest::read(&request.ext)?;
    let members = members(front, group, context, &consumer_group).await?;
    let subscription_data = subscriptions(front, group, &consumer_group, &members).remove(&topic);
    let told = SubscriptionOfTopic { group: consumer_group, topic, subscription_data };
    Ok(request.answer(response::SUCCESS).with_body(told.write()))
}

/// 204.
pub async fn producers(admin: &Cluster, group: &GroupName, request: &Frame) -> Result<Frame, Refusal> {
    let asked = ProducerGroupRequest::read(&request.ext)?;
    let all = admin.producers(group).await?.into_iter();
    let of_group = all.filter(|producer| producer.producer_group == asked.producer_group);
    let connection_set: Vec<_> = of_group
        .map(|producer| bodies::Connection {
            client_id: producer.client_id,
            client_addr: producer.address,
            language: language(producer.language),
            version: i32::try_from(producer.version).unwrap_or(SERVER_VERSION),
        })
        .collect();
    if connection_set.is_empty() {
        let remark = format!("producer group {} has no clients that are connected", asked.producer_group);
        return Err(Refusal::new(response::SYSTEM_ERROR, remark));
    }
    Ok(request.answer(response::SUCCESS).with_body(ProducerConnection { connection_set }.write()))
}

/// 328.
pub async fn all_producers(admin: &Cluster, group: &GroupName, request: &Frame) -> Result<Frame, Refusal> {
    let mut data: BTreeMap<String, Vec<ProducerInfo>> = BTreeMap::new();
    for producer in admin.producers(group).await? {
        data.entry(producer.producer_group).or_default().push(ProducerInfo {
            client_id: producer.client_id,
            // As Java writes an address.
            remote_ip: format!("/{}", producer.address),
            language: language(producer.language),
            version: i32::try_from(producer.version).unwrap_or(SERVER_VERSION),
            last_update_timestamp: signed(producer.heard_ms),
        });
    }
    Ok(request.answer(response::SUCCESS).with_body(ProducerTable { data }.write()))
}

/// INVOKE_BROKER_TO_GET_CONSUMER_STATUS (223): the offsets that the connected members hold in memory.
pub async fn status(
    front: &Front,
    admin: &Cluster,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let GroupTopicRequest { consumer_group, topic } = GroupTopicRequest::read(&request.ext)?;
    let mut members = members(front, group, context, &consumer_group).await?;
    members.retain(|member| member.remoting.is_some());
    if members.is_empty() {
        let remark = format!("consumer group {} has no remoting client online", excerpt(&consumer_group));
        return Err(Refusal::new(response::SYSTEM_ERROR, remark));
    }
    // The field holds a client id, whatever its name says.
    if let Some(only) = request.ext.get("clientAddr").filter(|id| !id.trim().is_empty()) {
        members.retain(|member| member.client_id == only);
    }
    let question = |member: &wire::GroupMember| wire::AskClientRequest {
        group: group.to_string(),
        client_id: member.client_id.clone(),
        code: request::GET_CONSUMER_STATUS_FROM_CLIENT,
        fields: [("group".to_owned(), consumer_group.clone()), ("topic".to_owned(), topic.clone())].into(),
        body: Bytes::new(),
        only_by_this_node: false,
    };
    let asked: Vec<_> =
        members.iter().map(|member| admin.ask_client(question(member), STATUS_TIME)).collect();
    let mut tables = Vec::new();
    for (member, outcome) in members.iter().zip(join_all(asked).await) {
        let failed = |why: String| {
            let remark = format!("client {} did not report its offsets: {why}", excerpt(&member.client_id));
            Refusal::new(response::SYSTEM_ERROR, remark)
        };
        match outcome.map_err(|error| failed(error.message))? {
            Some(told) if told.code == response::SUCCESS => {
                tables.push((member.client_id.clone(), told.body))
            }
            Some(told) => return Err(failed(format!("code {} {}", told.code, excerpt(&told.remark)))),
            // It has disconnected.
            None => {}
        }
    }
    Ok(request.answer(response::SUCCESS).with_body(bodies::consumer_status(&tables)))
}

/// 307.
pub async fn running_info(admin: &Cluster, group: &GroupName, request: &Frame) -> Result<Frame, Refusal> {
    let asked = AskConsumerRequest::read(&request.ext)?;
    ask(admin, group, asked, request, request.body.clone()).await
}

/// 309. The message comes again, whatever the group has consumed; that stays as it is.
pub async fn consume_directly(
    front: &Front,
    admin: Change,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = AskConsumerRequest::read(&request.ext)?;
    let id = asked.message_id.clone().unwrap_or_default();
    let place: OffsetId = id.parse().map_err(|_| {
        let remark = format!("msgId \"{}\" does not contain the position of a message", excerpt(&id));
        Refusal::new(response::MESSAGE_ILLEGAL, remark)
    })?;
    let context = connection.context(request, ANSWER_TIME);
    let record = messages::record(front, group, connection, request, &context, place.physical_offset).await?;
    ask(&admin, group, asked, request, record).await
}

/// The fields of 307 and 309 that a consumer reads. Others may be credentials of the administrator.
const FORWARDED: [&str; 7] =
    ["consumerGroup", "clientId", "jstackEnable", "msgId", "topic", "topicSysFlag", "groupSysFlag"];

async fn ask(
    admin: &Cluster,
    group: &GroupName,
    asked: AskConsumerRequest,
    request: &Frame,
    body: Bytes,
) -> Result<Frame, Refusal> {
    let fields = request.ext.iter().filter(|(name, _)| FORWARDED.contains(name));
    let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut question = wire::AskClientRequest {
        group: group.to_string(),
        client_id: asked.client_id.clone(),
        code: request.code,
        fields: fields.collect(),
        body,
        only_by_this_node: false,
    };
    question.fields.insert("brokerName".to_owned(), group.to_string());
    let answer = admin.ask_client(question, CLIENT_TIME).await?.ok_or_else(|| {
        let (id, consumer_group) = (excerpt(&asked.client_id), excerpt(&asked.consumer_group));
        let remark = format!("consumer {id} of {consumer_group} is not connected over the remoting protocol");
        Refusal::new(response::SYSTEM_ERROR, remark)
    })?;
    let frame = request.answer(answer.code).with_body(answer.body);
    Ok(if answer.remark.is_empty() { frame } else { frame.with_remark(answer.remark) })
}

fn language(number: u32) -> String {
    Language::numbered(u8::try_from(number).unwrap_or(u8::MAX)).name().to_owned()
}

async fn members(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    consumer_group: &str,
) -> Result<Vec<wire::GroupMember>, Refusal> {
    let show = wire::ShowConsumerGroupRequest { name: consumer_group.to_owned(), with_members: true };
    match operate(front, group, context, Operation::ShowConsumerGroup(show)).await? {
        Answered::ConsumerGroup(shown) => Ok(shown.members),
        _ => Err(misunderstood()),
    }
}

fn connection(member: wire::GroupMember) -> bodies::Connection {
    let client_id = member.client_id;
    match member.remoting {
        Some(said) => bodies::Connection {
            client_id,
            client_addr: said.address,
            language: language(said.language),
            version: i32::try_from(said.version).unwrap_or(SERVER_VERSION),
        },
        None => bodies::Connection {
            client_id,
            client_addr: String::new(),
            language: Language::Other.name().to_owned(),
            version: SERVER_VERSION,
        },
    }
}

/// By topic. Where members differ, one of them.
/// Versions are not replicated; they are those of the members that are connected to this node.
fn subscriptions(
    front: &Front,
    group: &GroupName,
    consumer_group: &str,
    members: &[wire::GroupMember],
) -> BTreeMap<String, Subscription> {
    let connected = crate::clients::consumers(front.edge(), group, consumer_group);
    let versioned = |wanted: &wire::group_member::TopicSubscription| {
        let said =
            connected.iter().filter_map(|of| of.state().lock().subscription(consumer_group, &wanted.topic));
        let sub_version = said.map(|said| said.sub_version).max().unwrap_or(0);
        Subscription { sub_version, ..subscription_of(wanted) }
    };
    let all = members.iter().flat_map(|member| &member.subscriptions);
    all.map(|wanted| (wanted.topic.clone(), versioned(wanted))).collect()
}

fn subscription_of(wanted: &wire::group_member::TopicSubscription) -> Subscription {
    let by_tags = wanted.expression_type != "SQL92" && wanted.expression != "*";
    let tags = wanted.expression.split("||").map(str::trim).filter(|tag| by_tags && !tag.is_empty());
    Subscription {
        topic: wanted.topic.clone(),
        sub_string: wanted.expression.clone(),
        code_set: tags.clone().map(java_hash_code).collect(),
        tags_set: tags.map(str::to_owned).collect(),
        expression_type: Some(wanted.expression_type.clone()),
        ..Subscription::default()
    }
}

fn java_hash_code(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
}
