//! Converts stored messages to the records that RocketMQ 4 clients read; [`incoming`](crate::incoming) is the other
//! direction.
//!
//! A record has the properties that its producer sent, and those that RocketMQ's broker adds. Brokers 4.9 and 5 add
//! different ones, so each client gets those of its own [`Generation`]:
//!
//! | Message | Added |
//! |---|---|
//! | any | `CLUSTER`; in generation 5 also `MSG_REGION` and `TRACE_ON`, but none of the three for a message of a batch |
//! | delayed | `REAL_TOPIC`, `REAL_QID`; for a timer also `TIMER_OUT_MS`, `TIMER_ENQUEUE_MS`, `TIMER_DEQUEUE_MS` |
//! | half or committed | `TRAN_MSG`; `REAL_TOPIC` and `REAL_QID`, which generation 5 removes at the commit |
//! | retried or dead letter | `RETRY_TOPIC`, `ORIGIN_MESSAGE_ID`, `DELAY`, `WAIT=false`; after a retry `REAL_TOPIC` and `REAL_QID` |
//!
//! The properties of a record are limited to 32,767 bytes. An added property that does not fit is left out, because
//! the alternative is not to deliver the message.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::PhysicalOffset;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::message::{BodyEncoding, Message, MessageType};
use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, retry_topic};
use ledgermq_common::remoting_fields::{ORIGIN_OFFSET, RemotingFields};
use ledgermq_edge::request::topology::ClusterView;
use ledgermq_edge::request::{DeadLetterOrigin, Delivered};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::record::{OffsetId, PROPERTIES_BYTES_MAX, Properties, Record, SysFlag, compression};

use crate::{Front, resends};

/// What RocketMQ's brokers call their region unless they are told otherwise.
pub const REGION: &str = "DefaultRegion";

/// Our own bits in the stored sysFlag, which no client sees. The message was part of a batch.
pub const IN_BATCH: i32 = 1 << 16;
/// The producer sent the property `RECONSUME_TIME`. Otherwise it only stores the number of failed attempts.
pub const SHOWS_RECONSUME_TIME: i32 = 1 << 17;
/// The request named no failed attempts, whatever `RECONSUME_TIME` says.
pub const HAS_NO_ATTEMPTS: i32 = 1 << 18;

/// The major version of RocketMQ that a client belongs to. Clients in other languages report versions below 5.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    Four,
    Five,
}

impl Generation {
    /// `version` is that of a request.
    pub fn of(version: i32) -> Self {
        const V5_0_0_SNAPSHOT: i32 = 412;
        if version >= V5_0_0_SNAPSHOT { Self::Five } else { Self::Four }
    }
}

/// The client that records are written for.
pub struct Recipient {
    /// Where the client looks up single messages and sends them back.
    store_host: SocketAddr,
    cluster: Option<Arc<ClusterView>>,
    generation: Generation,
}

impl Recipient {
    pub fn new(front: &Front, store_host: SocketAddr, client_version: i32) -> Self {
        let cluster = front.edge().topology().cluster();
        Self { store_host, cluster, generation: Generation::of(client_version) }
    }
}

/// The properties of a record in wire format. Of two with one name, the later counts.
#[derive(Default)]
struct Text(String);

impl Text {
    fn put(&mut self, name: &str, value: &str) {
        if value.is_empty() {
            return;
        }
        self.0.push_str(name);
        self.0.push('\u{1}');
        // It would end the value, and what follows would be no property.
        self.0.push_str(&value.replace('\u{2}', "\u{fffd}"));
        self.0.push('\u{2}');
    }

    fn add(&mut self, name: &str, value: &str) {
        if self.0.len() + name.len() + value.len() + 2 <= PROPERTIES_BYTES_MAX {
            self.put(name, value);
        }
    }

    fn add_real_queue(&mut self, topic: &str, queue: u32) {
        self.add(Properties::REAL_TOPIC, topic);
        self.add(Properties::REAL_QUEUE_ID, &queue.to_string());
    }
}

/// Builds the record that a consumer reads.
pub fn write(mut delivered: Delivered, to: &Recipient) -> Result<Record, FieldError> {
    let mut fields = RemotingFields::take_from(&mut delivered.message.properties.user);
    delivered.message.properties.fold_headers();
    let stored_flag = SysFlag(fields.sys_flag);
    let sent_again =
        fields.system.get(Properties::RECONSUME_TIME).filter(|_| !stored_flag.has(HAS_NO_ATTEMPTS));
    let attempts =
        sent_again.and_then(|times| times.parse().ok()).unwrap_or(delivered.attempt.saturating_sub(1));
    if !stored_flag.has(SHOWS_RECONSUME_TIME) {
        fields.system.remove(Properties::RECONSUME_TIME);
    }
    let attempts = delivered.dead_letter.as_ref().map_or(attempts, |origin| origin.attempts);
    // A query does not return the type of a message.
    let is_transactional =
        delivered.message.message_type == MessageType::Transaction || stored_flag.has(SysFlag::HALF);
    let is_committed = is_transactional && delivered.offset.is_some();
    let properties = properties(&delivered, fields.system, (stored_flag, is_transactional), to)?;

    let Message { topic, queue, born_at, body_encoding, properties: given, body, .. } = delivered.message;
    let (body, mut sys_flag) = read_gzip(body, body_encoding);
    sys_flag |= stored_flag.0 & (SysFlag::SEVERAL_TAGS | SysFlag::COMPRESSION_TYPE);
    if is_committed {
        sys_flag |= SysFlag::COMMITTED;
    }
    let physical_offset = delivered.physical.map_or(0, physical);
    let nowhere = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    Ok(Record {
        queue_id: queue.and_then(|queue| i32::try_from(queue.get()).ok()).unwrap_or(0),
        flag: fields.flag,
        queue_offset: delivered.offset.map_or(0, |offset| signed(offset.get())),
        physical_offset,
        sys_flag: SysFlag(sys_flag),
        born_ms: born_at.map_or(0, |at| signed(at.get())),
        born_host: given.born_host.parse().unwrap_or(nowhere),
        store_ms: signed(delivered.stored_at.get()),
        store_host: to.store_host,
        reconsume_times: i32::try_from(attempts).unwrap_or(i32::MAX),
        // A commit makes the half's own record visible.
        half_offset: if is_committed && delivered.dead_letter.is_none() { physical_offset } else { 0 },
        body,
        topic: topic.to_string(),
        properties,
    })
}

fn properties(
    delivered: &Delivered,
    mut system: BTreeMap<String, String>,
    (stored_flag, is_transactional): (SysFlag, bool),
    to: &Recipient,
) -> Result<Properties, FieldError> {
    let message = &delivered.message;
    let is_five = to.generation == Generation::Five;
    system.remove(resends::NONCE);
    let origin_offset = system.remove(ORIGIN_OFFSET).and_then(|offset| offset.parse().ok());
    let level = system.remove(Properties::DELAY_LEVEL);
    let has_level = level.as_ref().and_then(|level| level.parse::<u32>().ok()).is_some_and(|level| level > 0);
    let wait = system.remove(Properties::WAIT);
    if is_five && has_level && delivered.dead_letter.is_none() {
        system.retain(|name, _| !TIMER_REQUESTS.contains(&name.as_str()));
    }
    let mut text = sent_properties(message, &system);
    text.add(Properties::DELAY_LEVEL, &level.unwrap_or_default());

    if is_transactional {
        text.add(Properties::IS_HALF, "true");
        if is_five {
            text.add(Properties::TRANSACTION_ID, &message.id);
        }
    }
    let is_rerouted = has_level || (is_transactional && !(is_five && delivered.offset.is_some()));
    let queue = message.queue.unwrap_or_default().get();
    if let Some(origin) = &delivered.dead_letter {
        add_origin(&mut text, message, origin, origin_offset, to);
    } else if is_rerouted {
        text.add_real_queue(message.topic.as_str(), queue);
    } else if let Some(due_ms) =
        message.properties.deliver_at_ms.filter(|due_ms| was_timer(delivered, *due_ms))
    {
        text.add_real_queue(message.topic.as_str(), queue);
        if !TIMER_REQUESTS.iter().any(|name| system.contains_key(*name)) {
            text.add(Properties::DELIVER_AT_MS, &due_ms.to_string());
        }
        text.add(Properties::TIMER_OUT_MS, &due_ms.to_string());
        text.add(Properties::TIMER_ENQUEUE_MS, &message.born_at.unwrap_or_default().get().to_string());
        text.add(Properties::TIMER_DEQUEUE_MS, &delivered.stored_at.get().to_string());
    }

    let is_in_batch = stored_flag.has(IN_BATCH);
    if delivered.dead_letter.is_some() {
        text.add(Properties::WAIT, "false");
    } else if is_five || is_in_batch || (is_rerouted && !stored_flag.has(SHOWS_RECONSUME_TIME)) {
        text.add(Properties::WAIT, wait.as_deref().unwrap_or("true"));
    }
    if !(is_five && is_in_batch) {
        text.add(Properties::CLUSTER, to.cluster.as_ref().map_or("", |cluster| &cluster.name));
    }
    if is_five && !is_in_batch {
        text.add(Properties::REGION, REGION);
        text.add(Properties::TRACE_ON, "true");
    }
    Properties::parse(&text.0)
}

/// The properties by which a producer asks for a timer.
const TIMER_REQUESTS: [&str; 3] = [Properties::DELAY_S, Properties::DELAY_MS, Properties::DELIVER_AT_MS];

/// A message whose time had passed when it was sent never waited.
fn was_timer(delivered: &Delivered, due_ms: u64) -> bool {
    delivered.message.born_at.is_none_or(|born_at| born_at.get() < due_ms)
}

/// `system` has the original text of an id or of keys where the message's own field differs from it.
fn sent_properties(message: &Message, system: &BTreeMap<String, String>) -> Text {
    let (mut text, given) = (Text::default(), &message.properties);
    let fields = [
        (Properties::UNIQUE_KEY, message.id.as_str()),
        (Properties::TAGS, given.tag.as_deref().unwrap_or_default()),
        (Properties::KEYS, &given.keys.join(" ")),
        (Properties::SHARDING_KEY, given.message_group.as_deref().unwrap_or_default()),
    ];
    for (name, value) in fields.into_iter().filter(|(name, _)| !system.contains_key(*name)) {
        text.put(name, value);
    }
    given.user.iter().for_each(|(name, value)| text.put(name, value));
    system.iter().for_each(|(name, value)| text.add(name, value));
    text
}

/// Consumers show a retried message as one of its original topic.
fn add_origin(
    text: &mut Text,
    message: &Message,
    origin: &DeadLetterOrigin,
    origin_offset: Option<i64>,
    to: &Recipient,
) {
    text.add(Properties::RETRY_TOPIC, &origin.topic);
    let offset_id =
        origin_offset.map(|physical_offset| OffsetId { store_host: to.store_host, physical_offset });
    text.add(
        Properties::ORIGIN_MESSAGE_ID,
        &offset_id.map_or_else(|| message.id.clone(), |id| id.to_string()),
    );
    match message.topic.as_str().strip_prefix(DEAD_LETTER_TOPIC_PREFIX) {
        Some(consumer_group) if origin.attempts > 1 => text.add_real_queue(&retry_topic(consumer_group), 0),
        Some(_) => {}
        None => text.add_real_queue(message.topic.as_str(), 0),
    }
}

/// The body as clients of RocketMQ 4 read it, with the sysFlag that says how.
fn read_gzip(body: Bytes, encoding: BodyEncoding) -> (Bytes, i32) {
    if encoding == BodyEncoding::Identity {
        return (body, 0);
    }
    if let Some(zlib) = compression::zlib_of_gzip(&body) {
        return (zlib, SysFlag::COMPRESSED);
    }
    // What its producer called gzip and is none comes as it is: a consumer would miss the message otherwise.
    (ledgermq_common::body::inflate(&body, MESSAGE_BODY_BYTES_MAX).map_or(body, Bytes::from), 0)
}

pub fn physical(at: PhysicalOffset) -> i64 {
    signed(at.get())
}

/// The protocol has signed numbers only.
pub fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
