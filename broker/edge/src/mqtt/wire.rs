//! Between the types of [`ledgermq_common::devices`] and their protobuf form.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{
    Binding, Bindings, ClosedStream, DeviceMessage, InFlight, Owner, Progress, Qos, ScanPosition, Source,
    Stream, Subscription, SubscriptionOptions, TopicQueues,
};
use ledgermq_proto::forward::device as pb;

/// A number that is out of range counts as none.
pub fn packet_id(number: u32) -> u16 {
    u16::try_from(number).unwrap_or(0)
}

fn read_qos(number: u32) -> Qos {
    u8::try_from(number).ok().and_then(Qos::from_number).unwrap_or_default()
}

pub fn write_owner(owner: Owner) -> pb::Owner {
    pb::Owner { node: owner.node, run: owner.run }
}

pub fn read_owner(owner: Option<pb::Owner>) -> Owner {
    owner.map(|owner| Owner { node: owner.node, run: owner.run }).unwrap_or_default()
}

pub fn write_message(message: DeviceMessage) -> pb::Message {
    pb::Message {
        subject: message.subject,
        payload: message.payload,
        qos: message.qos.number().into(),
        retain: message.retain,
        publisher: message.publisher,
        expiry_s: message.expiry_s,
        is_utf8: message.is_utf8,
        content_type: message.content_type,
        response_subject: message.response_subject,
        correlation_data: message.correlation_data,
        user_properties: message
            .user_properties
            .into_iter()
            .map(|(name, value)| pb::Property { name, value })
            .collect(),
    }
}

pub fn read_message(message: pb::Message) -> DeviceMessage {
    DeviceMessage {
        subject: message.subject,
        payload: message.payload,
        qos: read_qos(message.qos),
        retain: message.retain,
        publisher: message.publisher,
        expiry_s: message.expiry_s,
        is_utf8: message.is_utf8,
        content_type: message.content_type,
        response_subject: message.response_subject,
        correlation_data: message.correlation_data,
        user_properties: message.user_properties.into_iter().map(|it| (it.name, it.value)).collect(),
    }
}

pub fn write_subscription(subscription: Subscription) -> pb::Subscription {
    let Subscription { filter, options, starts, share, earlier, retained_as_of } = subscription;
    let earlier = earlier.into_iter().map(|(options, starts)| Subscription {
        options,
        starts,
        ..Subscription::default()
    });
    let SubscriptionOptions { qos, no_local, retain_as_published, identifier } = options;
    pb::Subscription {
        filter,
        qos: qos.number().into(),
        no_local,
        retain_as_published,
        identifier,
        starts,
        share,
        earlier: earlier.map(write_subscription).collect(),
        retained_as_of,
    }
}

pub fn read_subscription(subscription: pb::Subscription) -> Subscription {
    let pb::Subscription {
        filter,
        qos,
        no_local,
        retain_as_published,
        identifier,
        starts,
        share,
        earlier,
        retained_as_of,
    } = subscription;
    let earlier = earlier.into_iter().map(read_subscription).map(|of| (of.options, of.starts)).collect();
    let options = SubscriptionOptions { qos: read_qos(qos), no_local, retain_as_published, identifier };
    Subscription { filter, options, starts, share, earlier, retained_as_of }
}

pub fn write_progress(progress: Progress) -> pb::Progress {
    let in_flight = progress.in_flight.into_iter().map(|delivery| {
        let (stream, offset, retained_subject) = match delivery.source {
            Source::Stream { stream, offset } => (stream, offset, None),
            Source::Retained { subject } => (0, 0, Some(subject)),
        };
        pb::InFlight {
            packet_id: delivery.packet_id.into(),
            qos: delivery.qos.number().into(),
            is_received: delivery.is_received,
            stream,
            offset,
            retained_subject,
        }
    });
    pb::Progress {
        cursors: progress.cursors,
        in_flight: in_flight.collect(),
        skipped: progress.skipped,
        scan_as_of: progress.scan.as_of,
        scan_filter: progress.scan.filter,
        scan_after: progress.scan.after,
    }
}

pub fn read_progress(progress: pb::Progress) -> Progress {
    let in_flight = progress.in_flight.into_iter().map(|delivery| InFlight {
        packet_id: packet_id(delivery.packet_id),
        qos: read_qos(delivery.qos),
        is_received: delivery.is_received,
        source: match delivery.retained_subject {
            Some(subject) => Source::Retained { subject },
            None => Source::Stream { stream: delivery.stream, offset: delivery.offset },
        },
    });
    Progress {
        cursors: progress.cursors,
        in_flight: in_flight.collect(),
        skipped: progress.skipped,
        scan: ScanPosition {
            as_of: progress.scan_as_of,
            filter: progress.scan_filter,
            after: progress.scan_after,
        },
    }
}

pub fn write_bindings(bindings: &Bindings) -> pb::Bindings {
    let stream = |stream: &Stream| {
        let Stream { id, is_in_home, topic_id, queue, first, .. } = *stream;
        pb::Stream { id, group: stream.group.clone(), is_in_home, topic_id, queue, first }
    };
    let topics = bindings.topics.iter().map(|(topic, binding)| {
        let (bound_ms, streams) = (binding.bound_at.get(), binding.streams.iter().map(stream).collect());
        (topic.clone(), pb::Binding { bound_ms, publish_queues: binding.publish_queues, streams })
    });
    let closed = bindings.closed.iter().map(|closed| pb::ClosedStream {
        topic: closed.stream.topic.clone(),
        stream: Some(stream(&closed.stream)),
        level: closed.level.clone(),
        end: closed.end,
        last_share: closed.last_share,
    });
    pb::Bindings {
        version: bindings.version,
        last_stream: bindings.last_stream,
        topics: topics.collect(),
        closed: closed.collect(),
    }
}

pub fn read_bindings(bindings: pb::Bindings) -> Bindings {
    let topics = bindings.topics.into_iter().map(|(topic, binding)| {
        let streams = binding.streams.into_iter().map(|stream| read_stream(topic.clone(), stream));
        let (bound_at, streams) = (UnixMillis(binding.bound_ms), streams.collect());
        (topic, Binding { bound_at, publish_queues: binding.publish_queues, streams })
    });
    let closed =
        bindings.closed.into_iter().map(|pb::ClosedStream { topic, stream, level, end, last_share }| {
            ClosedStream { stream: read_stream(topic, stream.unwrap_or_default()), level, end, last_share }
        });
    Bindings {
        version: bindings.version,
        last_stream: bindings.last_stream,
        topics: topics.collect(),
        closed: closed.collect(),
    }
}

fn read_stream(topic: String, stream: pb::Stream) -> Stream {
    let pb::Stream { id, group, is_in_home, topic_id, queue, first } = stream;
    Stream { id, topic, group, is_in_home, topic_id, queue, first }
}

pub fn write_queues(queues: TopicQueues) -> pb::TopicQueues {
    let TopicQueues { topic, group, topic_id, publish_queues, ends } = queues;
    pb::TopicQueues { topic, group, topic_id, publish_queues, ends }
}

pub fn read_queues(queues: pb::TopicQueues) -> TopicQueues {
    let pb::TopicQueues { topic, group, topic_id, publish_queues, ends } = queues;
    TopicQueues { topic, group, topic_id, publish_queues, ends }
}
