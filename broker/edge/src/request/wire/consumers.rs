//! The wire form of the requests of [`crate::request::coordinator`] and [`crate::request::consumption`].

use ledgermq_common::group_options::GroupOptions;
use ledgermq_common::{
    ConsumerGroupName, PhysicalOffset, QueueId, QueueOffset, ReceiptHandle, Term, TopicName,
};
use ledgermq_proto::forward as pb;
use ledgermq_proto::forward::consumer_reply::Reply;
use ledgermq_proto::forward::consumer_request::Request;
use ledgermq_proto::forward::{forward_reply, forward_request};
use tokio::time::Instant;

use super::{bounded, millis, topic};
use crate::request::consumption::{
    FindDelivery, GroupOptionsPage, InitOffsets, ListGroupOptions, SendBack, SetGroupOptions,
};
use crate::request::coordinator::{
    ChangedGroups, ClientDetails, CoordinatorRequest, DescribeGroup, Generation, JoinGroup, Joined,
    LeaveGroup, Membership, ModeChoice, QueueLocks, Subscription, TopicQueue, WatchGroups,
};
use crate::request::{Code, GroupRequest, GroupResponse, Refused};

fn request(request: Request) -> forward_request::Request {
    forward_request::Request::Consumer(pb::ConsumerRequest { request: Some(request) })
}

fn reply(reply: Reply) -> forward_reply::Reply {
    forward_reply::Reply::Consumer(pb::ConsumerReply { reply: Some(reply) })
}

pub(super) fn write_coordinator(asked: &CoordinatorRequest, now: Instant) -> forward_request::Request {
    request(match asked {
        CoordinatorRequest::Join(join) => Request::Join(write_join(join)),
        CoordinatorRequest::Leave(leave) => Request::Leave(pb::LeaveGroup {
            consumer_group: leave.consumer_group.to_string(),
            client_id: leave.client_id.clone(),
            lost_connection: leave.lost_connection,
        }),
        CoordinatorRequest::Describe(describe) => Request::Describe(pb::DescribeGroup {
            consumer_group: describe.consumer_group.to_string(),
            needs_offsets: describe.needs_offsets,
        }),
        CoordinatorRequest::CheckOffsetsMode(name) => {
            Request::CheckOffsetsMode(pb::CheckOffsetsMode { consumer_group: name.to_string() })
        }
        CoordinatorRequest::Watch(watch) => Request::Watch(pb::WatchGroups {
            term: watch.after.term.get(),
            sequence: watch.after.sequence,
            poll_ms: millis(watch.poll_until.saturating_duration_since(now)),
        }),
        CoordinatorRequest::Lock(locks) => Request::Lock(write_locks(locks)),
        CoordinatorRequest::Unlock(locks) => Request::Unlock(write_locks(locks)),
        CoordinatorRequest::DeliveriesArrived(epochs) => {
            let epochs =
                epochs.iter().map(|of| pb::deliveries_arrived::Range { start: of.start, end: of.end });
            Request::DeliveriesArrived(pb::DeliveriesArrived { epochs: epochs.collect() })
        }
    })
}

pub(super) fn write_send_back(failed: &SendBack) -> forward_request::Request {
    request(Request::SendBack(pb::SendBack {
        consumer_group: failed.consumer_group.to_string(),
        physical_offset: failed.physical.get(),
        delay_level: failed.delay_level,
        retries_max: failed.retries_max,
    }))
}

pub(super) fn write_find_delivery(find: &FindDelivery) -> forward_request::Request {
    request(Request::FindDelivery(pb::FindDelivery {
        consumer_group: find.consumer_group.to_string(),
        topic: find.topic.to_string(),
        queue: find.queue.get(),
        offset: find.offset.get(),
        mark: find.mark,
    }))
}

pub(super) fn write_init_offsets(init: &InitOffsets) -> forward_request::Request {
    request(Request::InitOffsets(pb::InitOffsets {
        consumer_group: init.consumer_group.to_string(),
        topic: init.topic.to_string(),
        from_end: init.from_end,
    }))
}

pub(super) fn write_set_options(set: &SetGroupOptions) -> forward_request::Request {
    request(Request::SetOptions(write_options((set.consumer_group.to_string(), set.options.clone()))))
}

pub(super) fn write_list_options(list: &ListGroupOptions) -> forward_request::Request {
    let consumer_group = list.consumer_group.clone();
    request(Request::ListOptions(pb::ListGroupOptions { consumer_group, from: list.from }))
}

pub(super) fn read_request(asked: Request, now: Instant) -> Result<GroupRequest, Refused> {
    use GroupRequest::Coordinator;
    Ok(match asked {
        Request::Join(join) => Coordinator(CoordinatorRequest::Join(read_join(join)?)),
        Request::Leave(leave) => Coordinator(CoordinatorRequest::Leave(LeaveGroup {
            consumer_group: consumer_group(&leave.consumer_group)?,
            client_id: leave.client_id,
            lost_connection: leave.lost_connection,
        })),
        Request::Describe(describe) => Coordinator(CoordinatorRequest::Describe(DescribeGroup {
            consumer_group: consumer_group(&describe.consumer_group)?,
            needs_offsets: describe.needs_offsets,
        })),
        Request::CheckOffsetsMode(check) => {
            Coordinator(CoordinatorRequest::CheckOffsetsMode(consumer_group(&check.consumer_group)?))
        }
        Request::Watch(watch) => Coordinator(CoordinatorRequest::Watch(WatchGroups {
            after: Generation { term: Term(watch.term), sequence: watch.sequence },
            poll_until: now + bounded(watch.poll_ms),
        })),
        Request::Lock(locks) => Coordinator(CoordinatorRequest::Lock(read_locks(locks)?)),
        Request::Unlock(locks) => Coordinator(CoordinatorRequest::Unlock(read_locks(locks)?)),
        Request::DeliveriesArrived(arrived) => Coordinator(CoordinatorRequest::DeliveriesArrived(
            arrived.epochs.iter().map(|of| of.start..of.end).collect(),
        )),
        Request::SendBack(failed) => GroupRequest::SendBack(SendBack {
            consumer_group: consumer_group(&failed.consumer_group)?,
            physical: PhysicalOffset(failed.physical_offset),
            delay_level: failed.delay_level,
            retries_max: failed.retries_max,
        }),
        Request::FindDelivery(find) => GroupRequest::FindDelivery(FindDelivery {
            consumer_group: consumer_group(&find.consumer_group)?,
            topic: topic(&find.topic)?,
            queue: QueueId(find.queue),
            offset: QueueOffset(find.offset),
            mark: find.mark,
        }),
        Request::InitOffsets(init) => GroupRequest::InitOffsets(InitOffsets {
            consumer_group: consumer_group(&init.consumer_group)?,
            topic: topic(&init.topic)?,
            from_end: init.from_end,
        }),
        Request::SetOptions(set) => {
            let (name, options) = read_options(set);
            GroupRequest::SetGroupOptions(SetGroupOptions { consumer_group: consumer_group(&name)?, options })
        }
        Request::ListOptions(pb::ListGroupOptions { consumer_group, from }) => {
            GroupRequest::ListGroupOptions(ListGroupOptions { consumer_group, from })
        }
    })
}

pub(super) fn write_joined(joined: Joined) -> forward_reply::Reply {
    reply(Reply::Joined(pb::Joined { idle_because: joined.idle_because.unwrap_or_default() }))
}

pub(super) fn write_membership(membership: Membership) -> forward_reply::Reply {
    let Membership { generation: Generation { term, sequence }, client_ids, prefers_leases } = membership;
    reply(Reply::Membership(pb::Membership { client_ids, prefers_leases, term: term.get(), sequence }))
}

pub(super) fn write_changed(changed: ChangedGroups) -> forward_reply::Reply {
    reply(Reply::Changed(pb::ChangedGroups {
        term: changed.generation.term.get(),
        sequence: changed.generation.sequence,
        is_any: changed.consumer_groups.is_none(),
        consumer_groups: changed.consumer_groups.unwrap_or_default(),
    }))
}

pub(super) fn write_locked(queues: &[TopicQueue]) -> forward_reply::Reply {
    reply(Reply::Locked(pb::LockedQueues { queues: write_queues(queues) }))
}

pub(super) fn write_delivery(handle: &ReceiptHandle) -> forward_reply::Reply {
    reply(Reply::Delivery(pb::FoundDelivery { receipt_handle: handle.encode() }))
}

pub(super) fn write_options_page(page: GroupOptionsPage) -> forward_reply::Reply {
    let groups = page.groups.into_iter().map(write_options).collect();
    reply(Reply::Options(pb::GroupOptionsPage { groups, next: page.next }))
}

/// Returns `None` if the reply is unknown or malformed.
pub(super) fn read_reply(reply: pb::ConsumerReply) -> Option<GroupResponse> {
    Some(match reply.reply? {
        Reply::Joined(pb::Joined { idle_because }) => {
            GroupResponse::Joined(Joined { idle_because: Some(idle_because).filter(|why| !why.is_empty()) })
        }
        Reply::Membership(pb::Membership { client_ids, prefers_leases, term, sequence }) => {
            let generation = Generation { term: Term(term), sequence };
            GroupResponse::Membership(Membership { generation, client_ids, prefers_leases })
        }
        Reply::Changed(changed) => GroupResponse::ChangedGroups(ChangedGroups {
            generation: Generation { term: Term(changed.term), sequence: changed.sequence },
            consumer_groups: (!changed.is_any).then_some(changed.consumer_groups),
        }),
        Reply::Locked(locked) => GroupResponse::Locked(read_queues(&locked.queues)),
        Reply::Delivery(found) => GroupResponse::Delivery(ReceiptHandle::parse(&found.receipt_handle).ok()?),
        Reply::Options(page) => GroupResponse::GroupOptions(GroupOptionsPage {
            groups: page.groups.into_iter().map(read_options).collect(),
            next: page.next,
        }),
    })
}

fn write_join(join: &JoinGroup) -> pb::JoinGroup {
    let subscriptions = join.subscriptions.iter().cloned().map(|wanted| pb::join_group::Subscription {
        topic: wanted.topic,
        expression_type: wanted.expression_type,
        expression: wanted.expression,
    });
    pb::JoinGroup {
        consumer_group: join.consumer_group.to_string(),
        client_id: join.client_id.clone(),
        connection: join.connection,
        address: join.details.address.clone(),
        language: join.details.language.into(),
        version: join.details.version,
        mode: join.mode as u32,
        shares_messages: !join.is_broadcast,
        start_position: join.details.start_position.into(),
        subscriptions: subscriptions.collect(),
        needs_offsets: join.needs_offsets,
    }
}

fn read_join(join: pb::JoinGroup) -> Result<JoinGroup, Refused> {
    let byte = |number: u32| u8::try_from(number).unwrap_or(u8::MAX);
    let modes = [ModeChoice::Offsets, ModeChoice::GroupSetting, ModeChoice::Leases];
    let mode = modes.into_iter().find(|mode| *mode as u32 == join.mode).ok_or_else(|| {
        Refused::new(Code::NotImplemented, format!("this node does not know consumption mode {}", join.mode))
    })?;
    let subscriptions = join.subscriptions.into_iter().map(|wanted| Subscription {
        topic: wanted.topic,
        expression_type: wanted.expression_type,
        expression: wanted.expression,
    });
    Ok(JoinGroup {
        consumer_group: consumer_group(&join.consumer_group)?,
        client_id: join.client_id,
        connection: join.connection,
        mode,
        needs_offsets: join.needs_offsets,
        is_broadcast: !join.shares_messages,
        subscriptions: subscriptions.collect(),
        details: ClientDetails {
            address: join.address,
            language: byte(join.language),
            version: join.version,
            start_position: byte(join.start_position),
        },
    })
}

fn write_locks(locks: &QueueLocks) -> pb::LockQueues {
    pb::LockQueues {
        consumer_group: locks.consumer_group.to_string(),
        client_id: locks.client_id.clone(),
        queues: write_queues(&locks.queues),
    }
}

fn read_locks(locks: pb::LockQueues) -> Result<QueueLocks, Refused> {
    Ok(QueueLocks {
        consumer_group: consumer_group(&locks.consumer_group)?,
        client_id: locks.client_id,
        queues: read_queues(&locks.queues),
    })
}

fn write_queues(queues: &[TopicQueue]) -> Vec<pb::Queue> {
    queues.iter().map(|of| pb::Queue { topic: of.topic.to_string(), queue: of.queue.get() }).collect()
}

/// An older release forwards names unchecked. A topic with an invalid name does not exist, so it has no locks.
fn read_queues(queues: &[pb::Queue]) -> Vec<TopicQueue> {
    let read = |of: &pb::Queue| {
        Some(TopicQueue { topic: TopicName::parse(&of.topic).ok()?, queue: QueueId(of.queue) })
    };
    queues.iter().filter_map(read).collect()
}

/// An older release forwards names unchecked, and passes this error on to its client.
fn consumer_group(name: &str) -> Result<ConsumerGroupName, Refused> {
    ConsumerGroupName::parse(name)
        .map_err(|error| Refused::new(Code::IllegalConsumerGroup, error.to_string()))
}

fn write_options((consumer_group, options): (String, GroupOptions)) -> pb::GroupOptions {
    pb::GroupOptions {
        consumer_group,
        consume_disabled: options.consume_disabled,
        broadcast_disabled: options.broadcast_disabled,
        retries_disabled: options.retries_disabled,
        notifications_disabled: options.notifications_disabled,
        is_deleted: options.is_deleted,
        displayed: options.displayed,
        start_ms: options.start_ms,
        is_wildcard: options.is_wildcard,
    }
}

fn read_options(written: pb::GroupOptions) -> (String, GroupOptions) {
    let options = GroupOptions {
        consume_disabled: written.consume_disabled,
        broadcast_disabled: written.broadcast_disabled,
        retries_disabled: written.retries_disabled,
        notifications_disabled: written.notifications_disabled,
        is_deleted: written.is_deleted,
        displayed: written.displayed,
        start_ms: written.start_ms,
        is_wildcard: written.is_wildcard,
    };
    (written.consumer_group, options)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    /// The bytes follow the field numbers and types of release bee1e8e.
    #[test]
    fn a_join_has_the_bytes_of_the_previous_release() {
        let released: &[u8] =
            b"\x0a\x1a\x0a\x01g\x12\x01c\x18\x07\x22\x01a\x28\x02\x30\x03\x38\x01\x40\x01\x48\x04\
                                \x52\x03\x0a\x01t";
        let subscription =
            Subscription { topic: "t".to_owned(), expression_type: String::new(), expression: String::new() };
        let join = CoordinatorRequest::Join(JoinGroup {
            consumer_group: ConsumerGroupName::parse("g").expect("a name"),
            client_id: "c".to_owned(),
            connection: 7,
            mode: ModeChoice::GroupSetting,
            needs_offsets: false,
            is_broadcast: false,
            subscriptions: vec![subscription],
            details: ClientDetails { address: "a".to_owned(), language: 2, version: 3, start_position: 4 },
        });
        let now = Instant::now();
        let decoded = pb::ConsumerRequest::decode(released).expect("a request");
        assert_eq!(decoded.encode_to_vec(), released);
        assert_eq!(write_coordinator(&join, now), forward_request::Request::Consumer(decoded.clone()));
        assert_eq!(read_request(decoded.request.expect("a join"), now), Ok(GroupRequest::Coordinator(join)));
    }
}
