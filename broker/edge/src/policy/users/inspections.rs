//! The requests that read messages without consuming them, for the audit log.

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::audit::{Value, fields, json};
use ledgermq_common::names::{dead_letter_topic, excerpt};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{
    GroupOperation, SearchStep, find_messages, inspection, query_messages_request, read_body_starts,
};
use ledgermq_proto::forward::{DeviceRequest, device_request};

use super::Guard;
use super::activity::Class;
use crate::request::records::RecordRequest;
use crate::request::{CallContext, GroupRequest};

pub(crate) fn note(guard: &Guard, context: &CallContext, request: &GroupRequest) {
    if !guard.is_on() || context.internal {
        return;
    }
    let Some((action, topic, named)) = described(request) else { return };
    let resource = format!("Topic:{}", if topic.is_empty() { "*" } else { &topic });
    let parameters = || named.as_ref().map_or(Value::Null, |(name, value)| json!({ *name: excerpt(value) }));
    let event = || Class::Inspection.event(action, &resource, fields(parameters()));
    guard.activity().note(Class::Inspection, context.origin(), (action, &resource, &named), event);
}

/// A parameter that names a message. Positions are left out, so that paging and tailing are merged.
type Named = Option<(&'static str, String)>;

/// The action, and the topic; an empty name stands for any.
fn described(request: &GroupRequest) -> Option<(&'static str, String, Named)> {
    let (id, key) =
        (|id: &str| Some(("message_id", id.to_owned())), |key: &str| Some(("key", key.to_owned())));
    let record = |at: u64| Some(("physical_offset", at.to_string()));
    let operation = match request {
        GroupRequest::Operation(GroupOperation { operation }) => operation.as_ref()?,
        GroupRequest::Records(RecordRequest::Latest { topic, .. }) => {
            return Some(("read latest message", topic.to_string(), None));
        }
        GroupRequest::ShowTransaction(of) => {
            return Some(("show transaction", String::new(), Some(("transaction_id", of.encode()))));
        }
        GroupRequest::Device(DeviceRequest { kind: Some(device_request::Kind::ListRetained(of)) }) => {
            return Some(("list retained messages", String::new(), Some(("filter", of.filter.clone()))));
        }
        _ => return None,
    };
    Some(match operation {
        Operation::QueryMessages(of) => {
            let named = match of.by.as_ref()? {
                query_messages_request::By::MessageId(of) => id(of),
                query_messages_request::By::Key(of) => key(of),
                query_messages_request::By::Record(of) => record(of.physical_offset),
                _ => None,
            };
            ("query messages", of.topic.clone(), named)
        }
        Operation::FindMessages(of) => {
            let named = match of.by.as_ref()? {
                find_messages::By::MessageId(of) => id(of),
                find_messages::By::Key(of) => key(of),
                find_messages::By::PhysicalOffset(at) => record(*at),
                _ => None,
            };
            ("query messages", of.topic.clone(), named)
        }
        // The text is a part of a body, which the audit log never stores.
        Operation::ScanBodies(of) | Operation::SearchStep(SearchStep { scan: Some(of), .. }) => {
            let field = (!of.field.is_empty()).then(|| ("field", of.field.clone()));
            ("search messages", of.topic.clone(), field)
        }
        Operation::ListAuditEvents(of) if !of.newest_first => {
            ("export audit log", AUDIT_TOPIC.to_owned(), None)
        }
        Operation::ListAuditEvents(_) | Operation::ListAudit(_) => {
            ("list audit log", AUDIT_TOPIC.to_owned(), None)
        }
        Operation::ReadTail(of) => ("tail messages", of.topic.clone(), None),
        Operation::ReadBodyStarts(of) => match of.of.as_ref()? {
            read_body_starts::Of::Topic(name) => ("query messages", name.clone(), None),
            read_body_starts::Of::ConsumerGroup(name) => ("list dead letters", dead_letter_topic(name), None),
        },
        Operation::ListNewestMessages(of) => ("list newest messages", of.topic.clone(), None),
        Operation::ListDeadLetters(of) => ("list dead letters", dead_letter_topic(&of.consumer_group), None),
        Operation::Why(of) | Operation::ExplainMessage(of) => {
            ("explain message", of.topic.clone(), id(&of.message_id))
        }
        Operation::Inspect(of) => match of.kind.as_ref()? {
            inspection::Kind::ReadTimers(of) => ("list timers", of.topic.clone(), None),
            _ => return None,
        },
        Operation::TraceMessage(of) => ("trace message", of.topic.clone(), id(&of.message_id)),
        _ => return None,
    })
}
