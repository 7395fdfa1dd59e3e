//! The parameters of each audited admin call. They are listed one by one, so that a new field of a request, which
//! may hold a secret or a message body, is never stored by accident.

use ledgermq_common::audit::{Fields, Value, fields, json};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_members_request::Change;
use ledgermq_proto::admin::reset_offsets_request::To;
use ledgermq_proto::admin::set_consumer_group_request::Backoff;

/// The queues of a purge that its event names.
const ENDS_MAX: usize = 64;

pub trait Audited {
    fn parameters(&self) -> Fields;
}

macro_rules! audited {
    ($($request:ident: |$it:ident| $parameters:tt;)*) => {$(
        impl Audited for wire::$request {
            fn parameters(&self) -> Fields {
                let $it = self;
                fields(json!($parameters))
            }
        }
    )*};
}

audited! {
    CreateTopicRequest: |it| {
        "name": it.name,
        "queues": given(it.queues),
        "message_type": given(it.message_type).map(|_| it.message_type().as_str_name()),
        "groups": given(it.groups.clone()),
    };
    UpdateTopicRequest: |it| { "name": it.name, "queues": it.queues };
    ConfigureTopicRequest: |it| {
        "name": it.name,
        "groups": given(it.groups.clone()),
        "settings": it.settings,
    };
    SpreadTopicRequest: |it| { "name": it.name, "groups": given(it.groups.clone()) };
    DeleteTopicRequest: |it| { "name": it.name };
    PurgeTopicRequest: |it| {
        "topic": it.topic,
        "queues": it.ends.len(),
        "ends": Vec::from_iter(it.ends.iter().take(ENDS_MAX).map(|end| format!("{}:{}:{}", end.group, end.queue, end.offset))),
    };
    SetTopicRetentionRequest: |it| { "topic": it.topic, "retention_ms": it.retention_ms };
    SetLiteTopicRequest: |it| { "topic": it.topic, "expire_after_minutes": it.expire_after_minutes };
    EndTransactionRequest: |it| { "transaction_id": it.transaction_id, "decision": it.decision().as_str_name() };
    ResolveTransactionRequest: |it| { "transaction_id": it.transaction_id, "action": it.action().as_str_name() };

    SetConsumerGroupRequest: |it| {
        "name": it.name,
        "fifo": it.fifo,
        "max_attempts": given(it.max_attempts),
        "backoff": it.backoff.as_ref().map(|backoff| match backoff {
            Backoff::Exponential(of) => exponential(of),
            Backoff::Customised(of) => customised(of),
        }),
        "priority_factor": it.priority_factor,
        "lite_bind_topic": it.lite_bind_topic,
        "lite_exclusive": it.lite_exclusive,
        "lite_client_quota": it.lite_client_quota,
        "lite_reset_offset_exclusive": it.lite_reset_offset_exclusive,
        "lite_reset_offset_unsubscribe": it.lite_reset_offset_unsubscribe,
        "pops": it.pops,
    };
    ConfigureConsumerGroupRequest: |it| { "name": it.name, "settings": it.settings };
    DeleteConsumerGroupRequest: |it| { "name": it.name, "only_ask": given(it.only_ask) };
    RedriveDeadLettersRequest: |it| { "consumer_group": it.consumer_group, "group": it.group, "offsets": it.offsets };
    ResetOffsetsRequest: |it| {
        "consumer_group": it.consumer_group,
        "topic": it.topic,
        "to": it.to.as_ref().map(reset_target),
    };
    SkipMessagesRequest: |it| {
        "consumer_group": it.consumer_group,
        "topic": it.topic,
        "group": given(it.group.clone()),
        "queue": it.partition.is_none().then_some(it.queue),
        "partition": it.partition,
        "through": it.through,
    };

    BindDeviceTopicRequest: |it| { "topic": it.topic };
    UnbindDeviceTopicRequest: |it| { "topic": it.topic };
    DeleteDeviceSessionRequest: |it| { "client_id": it.client_id };
    DeleteRetainedRequest: |it| { "subject": it.subject };

    TransferLeadershipRequest: |it| { "group": it.group, "node": it.node };
    RejoinReplicaRequest: |it| { "group": it.group, "node": it.node };
    DrainNodeRequest: |it| { "node": it.node, "cancel": given(it.cancel) };
    UpgradeGroupRequest: |it| { "group": it.group };
    AddGroupRequest: |it| { "group": it.group };
    DropGroupRequest: |it| { "group": it.group, "lose_data": given(it.lose_data), "dry_run": given(it.dry_run) };
    RemoveGroupRequest: |it| { "group": it.group, "cancel": given(it.cancel), "retry_window_ms": it.retry_window_ms };
    ChangeMembersRequest: |it| {
        "group": it.group,
        "node": it.node,
        "change": it.change.as_ref().map(membership_change),
        "only_plan": given(it.only_plan),
    };
    AskClientRequest: |it| { "group": it.group, "client_id": it.client_id, "code": it.code };
    ReadBackupRequest: |it| { "group": it.group, "after_index": it.after.map(|mark| mark.index) };
}

/// `None` for a field that the caller left at its protobuf default.
fn given<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn reset_target(to: &To) -> Value {
    match to {
        To::Beginning(_) => json!("beginning"),
        To::End(_) => json!("end"),
        To::StoredAtMs(at) => json!({ "stored_at_ms": at }),
        To::Place(place) => json!({ "group": place.group, "queue": place.queue, "offset": place.offset }),
    }
}

fn membership_change(change: &Change) -> Value {
    match change {
        Change::AddAt(address) => json!({ "add_at": address }),
        Change::Remove(_) => json!("remove"),
    }
}

pub fn exponential(of: &wire::ExponentialBackoff) -> Value {
    json!({ "initial_ms": of.initial_ms, "max_ms": of.max_ms, "multiplier_thousandths": of.multiplier_thousandths })
}

pub fn customised(of: &wire::CustomisedBackoff) -> Value {
    json!({ "steps_ms": of.steps_ms })
}
