//! The audit event of a request by a RocketMQ 4 tool.

use ledgermq_common::audit::{AuditEvent, Fields, fields, json};
use ledgermq_edge::policy::users::Intent;
use ledgermq_remoting::codes::{known, request};
use ledgermq_remoting::frame::Frame;

use super::config::{PERMISSION, entries};
use crate::access::Said;

/// The header fields that are stored. Others may be credentials, such as `Signature` and `SecurityToken`.
const PARAMETERS: [&str; 21] = [
    "topic",
    "readQueueNums",
    "writeQueueNums",
    "perm",
    "readable",
    "brokerName",
    "namespace",
    "key",
    "value",
    "order",
    "attributes",
    "groupName",
    "group",
    "consumerGroup",
    "srcGroup",
    "destGroup",
    "timestamp",
    "queueId",
    "offset",
    "clientId",
    "msgId",
];

/// The body is never stored as it is: it may be a message.
pub fn event(request: &Frame, said: &Said, intents: &[Intent<'_>]) -> AuditEvent {
    let header = request.ext.iter().filter(|(name, _)| PARAMETERS.contains(name));
    let mut parameters: Fields = header.map(|(name, value)| (name.to_owned(), json!(value))).collect();
    parameters.extend(match said {
        Said::Group(config) => fields(json!({
            "groupName": config.group_name,
            "retryMaxTimes": config.retry_max_times,
            "consumeMessageOrderly": config.consume_message_orderly,
        })),
        Said::Mode(mode) => {
            fields(json!({ "topic": mode.topic, "consumerGroup": mode.consumer_group, "mode": mode.mode }))
        }
        _ => Fields::new(),
    });
    if request.code == request::UPDATE_BROKER_CONFIG {
        let body = String::from_utf8_lossy(&request.body);
        let permissions = entries(&body).filter(|(key, _)| *key == PERMISSION);
        parameters.extend(permissions.map(|(key, value)| (key.to_owned(), json!(value))));
    }
    let action = known(request.code).map_or("", |request| request.name);
    let resource = intents.last().map(|intent| intent.resource()).unwrap_or_default();
    AuditEvent::new(action, &resource, parameters)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::intents;

    #[test]
    fn an_event_has_no_credentials_and_no_body() {
        let mut request = Frame::request(request::CONSUME_MESSAGE_DIRECTLY, 1).with_body("confidential");
        request.ext.set("consumerGroup", "billing");
        for credential in ["AccessKey", "Signature", "SecurityToken"] {
            request.ext.set(credential, "confidential");
        }
        let event = event(&request, &Said::Nothing, &intents(&request, &Said::Nothing));
        assert_eq!(event.resource, "Group:billing");
        assert_eq!(event.to_string(), "CONSUME_MESSAGE_DIRECTLY consumerGroup=billing");
    }
}
