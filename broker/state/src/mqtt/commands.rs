//! Commands of device sessions ([`ledgermq_common::devices`]). Their bodies are the fields of their structs.
//!
//! A command that stores messages ends with a count u32 and that many [message records](crate::message::record).

use std::collections::BTreeMap;

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::devices::{
    Binding, Bindings, ClosedStream, DeviceMessage, InFlight, NotStored, Offsets, Owner, Progress, Qos,
    ScanPosition, SessionState, Source, Stream, Subscription, SubscriptionOptions, TopicQueues, Will,
};

use crate::encoding::encoded::{Encoded, encoded_fields, extended_fields};
use crate::encoding::header::{Body, CommandError, Kind, put_header};
use crate::encoding::wire::{FieldReader, MalformedField, put_count};
use crate::message::append::AppendedMessage;
use crate::message::record::{RECORD_HEADER_BYTES, ToRecord};
use crate::names::TopicId;

#[derive(Debug, Clone, PartialEq)]
pub struct WithRecords<T> {
    pub head: T,
    pub records: Vec<(TopicId, AppendedMessage)>,
}

pub type ConnectDevice = WithRecords<Connecting>;
pub type PublishFromDevice = WithRecords<Publishing>;
pub type PublishWills = WithRecords<Wills>;

/// Starts or resumes a session. Its record, if it has one, is the will of the connection before.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Connecting {
    pub client_id: String,
    pub user: String,
    pub address: String,
    pub owner: Owner,
    /// Counts the connections of the owner.
    pub number: u64,
    pub clean_start: bool,
    pub expiry_s: u32,
    pub will: Option<Will>,
    /// Only the user of a session may replace it.
    pub checks_user: bool,
    /// The session was connected when this connection arrived.
    pub takes_over: bool,
    /// The epoch whose will the leader has decided on, or 0. Without a record that will is dropped.
    pub will_of: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Publishing {
    pub epoch: u64,
    pub sequence: u64,
    /// How many messages the request has, including those without a record.
    pub messages: u32,
    /// One for each record.
    pub items: Vec<PublishedItem>,
    /// What the leader has rejected, by its position in the request.
    pub not_stored: BTreeMap<u32, NotStored>,
    /// Applied after the records.
    pub releases: Vec<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PublishedItem {
    /// In the request.
    pub position: u32,
    /// 0 unless the message is stored exactly once.
    pub packet_id: u16,
    pub retain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Wills {
    /// One for each record.
    pub epochs: Vec<u64>,
    /// Wills that are not allowed any more, or have no topic.
    pub dropped: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeSubscriptions {
    pub epoch: u64,
    pub sequence: u64,
    pub add: Vec<(String, SubscriptionOptions)>,
    pub remove: Vec<String>,
    /// Of the streams in other broker groups. Apply knows those of its own.
    pub ends: Offsets,
    /// By which the streams were chosen. It matters only if `add` is not empty.
    pub bindings_version: u64,
    /// The positions in `add` of the subscriptions that ask for the retained messages.
    pub wants_retained: Vec<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportProgress {
    pub sessions: Vec<SessionReport>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionReport {
    pub epoch: u64,
    pub sequence: u64,
    pub progress: Progress,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisconnectDevices {
    pub ends: Vec<ConnectionEnd>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionEnd {
    pub epoch: u64,
    pub publishes_will: bool,
    pub expiry_s: Option<u32>,
    pub progress: Option<Progress>,
    /// If its node is lost: when the leader last heard of that node.
    pub node_heard_at: Option<UnixMillis>,
}

impl ConnectionEnd {
    pub fn lost(epoch: u64) -> Self {
        Self { epoch, publishes_will: true, expiry_s: None, progress: None, node_heard_at: None }
    }
}

/// Ends a session now, whether or not it is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndDeviceSession {
    pub epoch: u64,
}

/// Removes up to `max` expired sessions, and as many expired retained messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpireDevices {
    pub max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteRetained {
    pub subject: String,
}

/// Binds a topic, or brings the streams of a bound one up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindTopic {
    pub topic: String,
    /// The name of this broker group.
    pub home: String,
    /// One for each broker group that has the topic.
    pub parts: Vec<TopicQueues>,
    /// A topic that is not bound stays so.
    pub is_refresh: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnbindTopic {
    pub topic: String,
}

/// Records the ends of closed streams in other broker groups, and removes the closed streams that nobody needs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SettleStreams {
    pub ends: Offsets,
    pub finished: Vec<ClosedStream>,
    /// The streams of a recovered broker group, with the offsets from which their queues have other messages now.
    pub truncations: Offsets,
}

/// Replaces the times for which topics without a retention of their own keep messages for persistent sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeepForSessions {
    /// By the name of the topic.
    pub seconds: BTreeMap<String, u32>,
}

/// Sets the estimated memory that all sessions together may take. Sessions beyond a lower limit stay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitSessions {
    pub bytes: u64,
}

/// Starts the consumer group of a share at the ends of the topics, once for each number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenShare {
    pub consumer_group: String,
    pub number: u64,
    pub topics: Vec<String>,
}

/// Deletes that group, unless it was opened with a higher number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseShare {
    pub consumer_group: String,
    pub number: u64,
}

macro_rules! with_records {
    ($($head:ident $kind:ident,)*) => {$(
        impl $head {
            /// Encodes the command; each body is copied once.
            pub fn encode(&self, stamped_at: UnixMillis, records: &[(TopicId, impl ToRecord)]) -> Bytes {
                let mut out = BytesMut::with_capacity(256 + records_bytes(records));
                put_header(&mut out, Kind::$kind, stamped_at);
                Encoded::put(self, &mut out);
                put_count(&mut out, records.len());
                for (topic, message) in records {
                    message.record().put(&mut out, *topic);
                }
                out.freeze()
            }
        }
    )*};
}

with_records! { Connecting ConnectDevice, Publishing PublishFromDevice, Wills PublishWills, }

/// What the records take in a command.
pub fn records_bytes(records: &[(TopicId, impl ToRecord)]) -> usize {
    records.iter().map(|(_, message)| message.record().bytes()).sum()
}

impl<T: Encoded> Body for WithRecords<T> {
    fn put(&self, out: &mut BytesMut) {
        Encoded::put(&self.head, out);
        put_count(out, self.records.len());
        for (_, message) in &self.records {
            assert_eq!(out.len(), message.record_at as usize, "record position");
            out.put_slice(&message.record);
        }
    }

    fn read(reader: &mut FieldReader<'_>) -> Result<Self, CommandError> {
        let head = Encoded::read(reader, "head")?;
        let count = reader.count(RECORD_HEADER_BYTES, "message count")?;
        let records = (0..count).map(|_| AppendedMessage::read_of(reader, |_| true));
        Ok(Self { head, records: records.collect::<Result<_, _>>()? })
    }
}

encoded_fields!(Connecting {
    client_id,
    user,
    address,
    owner,
    number,
    clean_start,
    expiry_s,
    will,
    checks_user,
    takes_over,
    will_of
});
encoded_fields!(Publishing { epoch, sequence, messages, items, not_stored, releases });
encoded_fields!(PublishedItem { position, packet_id, retain });
encoded_fields!(Wills { epochs, dropped });
extended_fields!(ChangeSubscriptions { epoch, sequence, add, remove, ends; bindings_version + { wants_retained }; });
encoded_fields!(ReportProgress { sessions });
encoded_fields!(SessionReport { epoch, sequence, progress });
encoded_fields!(DisconnectDevices { ends });
extended_fields!(ConnectionEnd { ; epoch + { node_heard_at }; publishes_will, expiry_s, progress });
encoded_fields!(EndDeviceSession { epoch });
encoded_fields!(ExpireDevices { max });
encoded_fields!(DeleteRetained { subject });
encoded_fields!(BindTopic { topic, home, parts, is_refresh });
encoded_fields!(UnbindTopic { topic });
encoded_fields!(SettleStreams { ends, finished, truncations });
encoded_fields!(KeepForSessions { seconds });
encoded_fields!(LimitSessions { bytes });
encoded_fields!(OpenShare { consumer_group, number, topics });
encoded_fields!(CloseShare { consumer_group, number });

encoded_fields!(Owner { node, run });
encoded_fields!(Will { message, delay_s });
encoded_fields!(SubscriptionOptions { qos, no_local, retain_as_published, identifier });
extended_fields!(Subscription { filter, options, starts; share + { earlier, retained_as_of }; });
encoded_fields!(InFlight { packet_id, qos, is_received, source });
extended_fields!(Progress { cursors, in_flight; skipped + { scan }; });
encoded_fields!(ScanPosition { as_of, filter, after });
encoded_fields!(SessionState { subscriptions, progress, held_ids });
encoded_fields!(TopicQueues { topic, group, topic_id, publish_queues, ends });
encoded_fields!(Stream { id, topic, group, is_in_home, topic_id, queue, first });
encoded_fields!(Binding { bound_at, publish_queues, streams });
encoded_fields!(ClosedStream { stream, level, end, last_share });
extended_fields!(Bindings { ; version + { closed }; last_stream, topics });
encoded_fields!(DeviceMessage {
    subject,
    payload,
    qos,
    retain,
    publisher,
    expiry_s,
    is_utf8,
    content_type,
    response_subject,
    correlation_data,
    user_properties
});

macro_rules! numbers {
    ($($name:ident)*) => {$(
        impl Encoded for $name {
            fn put(&self, out: &mut BytesMut) {
                out.put_u8(*self as u8);
            }

            fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                Self::from_number(reader.u8(field)?).ok_or_else(|| reader.malformed(field))
            }
        }
    )*};
}

numbers! { Qos NotStored }

/// 1 with the stream and the offset, or 2 with the subject.
impl Encoded for Source {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Stream { stream, offset } => {
                out.put_u8(1);
                Encoded::put(&(*stream, *offset), out);
            }
            Self::Retained { subject } => {
                out.put_u8(2);
                Encoded::put(subject, out);
            }
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        match reader.u8(field)? {
            1 => Ok(Self::Stream { stream: reader.u32(field)?, offset: reader.u64(field)? }),
            2 => Ok(Self::Retained { subject: reader.text(field)? }),
            _ => Err(reader.malformed(field)),
        }
    }
}
