//! The lite commands of `mqadmin`: GET_BROKER_LITE_INFO (200074) to TRIGGER_LITE_DISPATCH (200079).

use std::collections::BTreeMap;

use ledgermq_common::GroupName;
use ledgermq_common::limits::LITE_TOPICS_MAX;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{CallContext, Code, GroupRequest, GroupResponse};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::lite_inspection::{Lag, Parent};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use serde_json::{Value, json};

use super::{answer_of, misunderstood};
use crate::Front;
use crate::messages::signed;
use crate::refusal::Refusal;

const MINUTE_MS: u64 = 60_000;
/// RocketMQ's default of `maxCount`.
const LISTED_DEFAULT: u32 = 1_000;

pub async fn answer(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let asked = read(request)?;
    let mut found = inspect(front, group, context, asked.clone()).await?;
    let shows = |intent: Intent<'_>| front.edge().guard().authorize_unless_denied(context, [intent]).is_ok();
    found.parents.retain(|parent| shows(Intent::InspectTopic(&parent.name)));
    found.subscribers.retain(|of| shows(Intent::InspectGroup(&of.consumer_group)));
    for parent in &mut found.parents {
        parent.consumer_groups.retain(|name| shows(Intent::InspectGroup(name)));
    }
    let body = match (request.code, found.parents.first()) {
        (request::GET_BROKER_LITE_INFO, _) => of_broker(&found),
        (_, None) => {
            let remark =
                format!("an ACL rule denies the parent topic of consumer group {}", asked.consumer_group);
            return Err(Refusal::new(response::NO_PERMISSION, remark));
        }
        (request::GET_PARENT_TOPIC_INFO, Some(parent)) => json!({
            "topic": parent.name, "ttl": minutes(parent), "groups": parent.consumer_groups,
            "lmqNum": found.lite_topics, "liteTopicCount": parent.lite_topics,
        }),
        (request::GET_LITE_TOPIC_INFO, _) => {
            let home = front
                .edge()
                .consumer()
                .lite_home(&context.by_this_node(), &asked.topic, &asked.lite_topic)
                .await?;
            of_lite_topic(&asked, &found, home == *group)
        }
        (request::GET_LITE_CLIENT_INFO, Some(parent)) => of_client(&asked, &found, parent),
        (request::GET_LITE_GROUP_INFO, Some(parent)) => of_group(&asked, &found, parent),
        // TRIGGER_LITE_DISPATCH. A receive reads the state itself, so no notification can be missing.
        _ => return Ok(request.answer(response::SUCCESS)),
    };
    Ok(request.answer(response::SUCCESS).with_body(body.to_string()))
}

fn read(request: &Frame) -> Result<wire::InspectLite, Refusal> {
    let optional = |name: &str| request.ext.get(name).unwrap_or_default().to_owned();
    let required = |name: &str| match optional(name) {
        value if value.is_empty() => {
            Err(Refusal::new(response::INVALID_PARAMETER, format!("{name} is required")))
        }
        value => Ok(value),
    };
    let count = |name: &str| optional(name).parse().unwrap_or(LISTED_DEFAULT);
    let mut asked = wire::InspectLite::default();
    match request.code {
        request::GET_PARENT_TOPIC_INFO => asked.topic = required("topic")?,
        request::GET_LITE_TOPIC_INFO => {
            (asked.topic, asked.lite_topic) = (required("parentTopic")?, required("liteTopic")?)
        }
        request::GET_LITE_CLIENT_INFO => {
            (asked.topic, asked.consumer_group) = (required("parentTopic")?, required("group")?);
            (asked.client_id, asked.max) = (required("clientId")?, count("maxCount"));
        }
        request::GET_LITE_GROUP_INFO => {
            (asked.consumer_group, asked.lite_topic) = (required("group")?, optional("liteTopic"));
            asked.max = count("topK").max(1);
        }
        request::TRIGGER_LITE_DISPATCH => {
            (asked.consumer_group, asked.client_id) = (required("group")?, optional("clientId"))
        }
        _ => {}
    }
    Ok(asked)
}

async fn inspect(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    asked: wire::InspectLite,
) -> Result<wire::LiteInspection, Refusal> {
    let operation =
        GroupRequest::Operation(wire::GroupOperation { operation: Some(Operation::InspectLite(asked)) });
    // The front has authorized the request, and filters the result.
    match front.edge().router().call(group, &context.by_this_node(), &operation).await? {
        GroupResponse::Refused(refused) if refused.code == Code::BadRequest => {
            Err(Refusal::new(response::INVALID_PARAMETER, refused.message))
        }
        response => match answer_of(group, response)? {
            Answered::LiteInspection(found) => Ok(found),
            _ => Err(misunderstood()),
        },
    }
}

fn minutes(parent: &Parent) -> i64 {
    if parent.expire_after_ms == 0 { -1 } else { signed(parent.expire_after_ms / MINUTE_MS) }
}

/// The tables of RocketMQ's implementation are reported as empty.
fn of_broker(found: &wire::LiteInspection) -> Value {
    let expirations = BTreeMap::from_iter(found.parents.iter().map(|of| (&of.name, minutes(of))));
    let bound = found.parents.iter().filter(|of| !of.consumer_groups.is_empty());
    let groups = BTreeMap::from_iter(bound.map(|of| (&of.name, &of.consumer_groups)));
    json!({
        "storeType": "default", "maxLmqNum": LITE_TOPICS_MAX, "currentLmqNum": found.lite_topics,
        "liteSubscriptionCount": found.subscriptions, "orderInfoCount": 0, "cqTableSize": 0, "offsetTableSize": 0,
        "eventMapSize": 0, "topicMeta": expirations, "groupMeta": groups,
    })
}

fn of_lite_topic(asked: &wire::InspectLite, found: &wire::LiteInspection, is_home: bool) -> Value {
    let messages = found.messages.unwrap_or_default();
    let subscribers = found.subscribers.iter().map(|of| {
        json!({ "clientId": if of.client_id.is_empty() { "*" } else { &of.client_id }, "group": of.consumer_group })
    });
    json!({
        "parentTopic": asked.topic, "liteTopic": asked.lite_topic, "shardingToBroker": is_home,
        "subscriber": Vec::from_iter(subscribers),
        "topicOffset": {
            "minOffset": messages.min_offset, "maxOffset": messages.max_offset,
            "lastUpdateTimestamp": messages.last_stored_ms.unwrap_or(0),
        },
    })
}

/// The name by which RocketMQ's store knows a lite topic.
fn queue_name(parent: &Parent, lite_topic: &str) -> String {
    format!("%LMQ%${}${lite_topic}", parent.name)
}

fn of_client(asked: &wire::InspectLite, found: &wire::LiteInspection, parent: &Parent) -> Value {
    let is_known = found.subscribed_count > 0;
    let names = Vec::from_iter(found.subscribed.iter().map(|name| queue_name(parent, name)));
    json!({
        "parentTopic": parent.name, "group": asked.consumer_group, "clientId": asked.client_id,
        "liteTopicCount": if is_known { signed(found.subscribed_count) } else { -1 },
        "liteTopicSet": is_known.then_some(names),
        "lastAccessTime": found.client_seen_ms.map_or(-1, signed), "lastConsumeTime": 0,
    })
}

fn of_group(asked: &wire::InspectLite, found: &wire::LiteInspection, parent: &Parent) -> Value {
    let since = |lag: &Lag| lag.next_stored_ms.map_or(-1, signed);
    let mut body = json!({
        "group": asked.consumer_group, "parentTopic": parent.name, "totalLagCount": found.lag,
        "earliestUnconsumedTimestamp": found.oldest.first().map_or(-1, since),
    });
    if asked.lite_topic.is_empty() {
        let list = |lags: &[Lag]| {
            Value::from_iter(lags.iter().map(|lag| {
                json!({ "liteTopic": lag.lite_topic, "lagCount": lag.messages, "earliestUnconsumedTimestamp": since(lag) })
            }))
        };
        (body["lagCountTopK"], body["lagTimestampTopK"]) = (list(&found.greatest), list(&found.oldest));
        return body;
    }
    body["liteTopic"] = json!(asked.lite_topic);
    match (found.messages.filter(|of| of.max_offset > 0), found.oldest.first()) {
        (None, _) => body["totalLagCount"] = json!(-1),
        (Some(messages), Some(lag)) => {
            body["liteTopicOffsetWrapper"] = json!({
                "brokerOffset": messages.max_offset, "consumerOffset": messages.max_offset.saturating_sub(lag.messages),
                "pullOffset": 0, "lastTimestamp": lag.consumed_stored_ms.unwrap_or(0),
            });
        }
        (Some(_), None) => {}
    }
    body
}
