//! Converts the messages of a send request to our own types. [`messages`](crate::messages) converts them back.
//!
//! | In the request | Stored as |
//! |---|---|
//! | `UNIQ_KEY` | the message id |
//! | `TAGS`, `KEYS` | tag and keys, and also the text of `KEYS` if it has extra spaces |
//! | `DELAY` above 0, or else `TIMER_DELAY_SEC`, `TIMER_DELAY_MS` or `TIMER_DELIVER_MS` | a delayed message |
//! | `TRAN_MSG` | a half message, which has no delay |
//! | the field `reconsumeTimes` | the system property `RECONSUME_TIME` |
//! | properties that RocketMQ reserves, `flag` and `sysFlag` | [`RemotingFields`], which only RocketMQ 4 clients see |
//! | other properties | user properties |
//! | a compressed body | gzip, which RocketMQ 5 clients read ([`compression`]) |
//!
//! `WAIT` has no effect: every message is durable before it is acknowledged.

use std::net::SocketAddr;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::message::{BodyEncoding, Message, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_common::remoting_fields::{RemotingFields, is_reserved};
use ledgermq_common::{QueueId, TopicName};
use ledgermq_edge::request::validate;
use ledgermq_remoting::FieldError;
use ledgermq_remoting::codes::response;
use ledgermq_remoting::headers::SendRequest;
use ledgermq_remoting::record::{
    Compression, PROPERTIES_BYTES_MAX, Properties, SysFlag, UniqueId, compression,
};
use tokio::sync::Semaphore;

use crate::messages::{Generation, HAS_NO_ATTEMPTS, IN_BATCH, SHOWS_RECONSUME_TIME};
use crate::refusal::Refusal;
use crate::resends;

/// The content of a compressed body. RocketMQ limits only the compressed size.
pub const CONTENT_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// More content than this is converted on a blocking thread.
const INLINE_CONTENT_BYTES_MAX: usize = 256 * 1024;
/// Bounds the processor time and memory that long conversions take at once.
static LONG_CONVERSIONS: Semaphore = Semaphore::const_new(2);

/// One message as it arrived, alone or in a batch.
pub struct Sent {
    pub flag: i32,
    pub properties: Properties,
    pub body: Bytes,
}

/// What holds for all messages of a request.
pub struct Request<'a> {
    pub topic: &'a TopicName,
    pub topic_type: MessageType,
    pub queue: QueueId,
    pub cluster: &'a str,
    pub header: &'a SendRequest,
    pub generation: Generation,
    pub is_batch: bool,
    /// A consumer sent the message to its retry topic after the last attempt.
    pub is_dead_letter: bool,
    pub peer: SocketAddr,
    /// The peer, as text.
    pub born_host: &'a str,
    /// The client's number for the request.
    pub opaque: i32,
    pub now: UnixMillis,
}

/// Checks the size of a body, and converts it to gzip if `sys_flag` says that it is compressed.
pub async fn stored_body(body: Bytes, sys_flag: SysFlag) -> Result<Bytes, Refusal> {
    check_size("body", body.len(), MESSAGE_BODY_BYTES_MAX)?;
    if body.is_empty() {
        return Err(illegal("body is empty"));
    }
    let Some(kind) = sys_flag.compression()? else { return Ok(body) };
    match compression::to_gzip(&body, kind, INLINE_CONTENT_BYTES_MAX) {
        Err(FieldError::TooMuch { .. }) => Box::pin(convert_long(body, kind)).await,
        converted => Ok(converted?),
    }
}

async fn convert_long(body: Bytes, kind: Compression) -> Result<Bytes, Refusal> {
    let permit = LONG_CONVERSIONS.acquire().await;
    let converted = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        compression::to_gzip(&body, kind, CONTENT_BYTES_MAX)
    });
    Ok(converted.await.map_err(|_| Refusal::new(response::SYSTEM_ERROR, "this node is stopping"))??)
}

impl Request<'_> {
    /// `index` is the message's position in its batch. Its body is the result of [`stored_body`].
    pub fn read(&self, index: usize, sent: Sent) -> Result<Message, Refusal> {
        let Sent { flag, properties: given, body } = sent;
        let mut message = Message::new(self.topic.clone(), String::new(), body);
        message.queue = Some(self.queue);
        message.born_at = u64::try_from(self.header.born_ms).ok().map(UnixMillis);
        self.born_host.clone_into(&mut message.properties.born_host);
        let mut fields = RemotingFields { flag, ..RemotingFields::default() };
        let sys_flag = SysFlag(self.header.sys_flag);
        if sys_flag.has(SysFlag::COMPRESSED) {
            message.body_encoding = BodyEncoding::Gzip;
            // Old clients name no compression type.
            fields.sys_flag = if sys_flag.has(SysFlag::COMPRESSION_TYPE) { SysFlag::ZLIB } else { 0 };
        }
        fields.sys_flag |= self.header.sys_flag & SysFlag::SEVERAL_TAGS;
        if self.is_batch {
            fields.sys_flag |= IN_BATCH;
        }
        let mut bytes = self.read_properties(&given, &mut message, &mut fields);
        // Only reserved properties matter below. Most messages have none, and are spared a search for each.
        let given = if fields.system.is_empty() { Properties::default() } else { given };
        if message.id.is_empty() {
            message.id = self.own_id(index);
            bytes += Properties::UNIQUE_KEY.len() + message.id.len() + 2;
        }
        check_size("properties", bytes, PROPERTIES_BYTES_MAX)?;

        // A consumer on an older node finds the reply topic by this property ([`reply`](crate::reply)).
        if given.get(Properties::REPLY_TO_CLIENT).is_some() {
            fields.system.insert(Properties::CLUSTER.to_owned(), self.cluster.to_owned());
        }
        let attempts = self.header.reconsume_times.filter(|times| *times > 0);
        if let Some(times) = attempts {
            fields.system.insert(Properties::RECONSUME_TIME.to_owned(), times.to_string());
        }
        if given.get(Properties::RECONSUME_TIME).is_some() {
            fields.sys_flag |= SHOWS_RECONSUME_TIME | if attempts.is_none() { HAS_NO_ATTEMPTS } else { 0 };
        }
        let level = delay_level(&given)?;
        let says_half = given.get(Properties::IS_HALF).is_some_and(|half| half.eq_ignore_ascii_case("true"));
        if self.is_dead_letter {
            // It is visible at once. RocketMQ 4 leaves the level of the next attempt on it.
            if self.generation == Generation::Five {
                fields.system.insert(Properties::DELAY_LEVEL.to_owned(), "-1".to_owned());
            }
        } else if says_half && !(attempts.is_some() && level.is_some()) {
            // The exception is a committed message that a consumer older than 4.6.1 sends to its retry topic.
            message.message_type = MessageType::Transaction;
            fields.sys_flag |= SysFlag::HALF;
            let immunity = given.get(Properties::CHECK_IMMUNITY_S);
            message.first_check_after_s = immunity.and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
        } else {
            message.delay_level = level;
            message.properties.deliver_at_ms = if level.is_none() { self.timer(&given)? } else { None };
            if level.is_some() || message.properties.deliver_at_ms.is_some() {
                message.message_type = MessageType::Delay;
            }
        }
        fields.put_into(&mut message.properties.user);
        Ok(message)
    }

    /// Returns the bytes that the properties take when the message is delivered.
    fn read_properties(
        &self,
        given: &Properties,
        message: &mut Message,
        fields: &mut RemotingFields,
    ) -> usize {
        let mut bytes = 0;
        let properties = &mut message.properties;
        for (name, value) in given.iter() {
            let is_kept_as_text = match name {
                Properties::WAIT if value == "true" => continue,
                Properties::POP_CHECK_POINT => continue,
                Properties::UNIQUE_KEY if validate::message_id(0, value).is_ok() => {
                    value.clone_into(&mut message.id);
                    false
                }
                Properties::TAGS => {
                    properties.tag = Some(value.to_owned());
                    false
                }
                Properties::KEYS => {
                    let keys = value.split(' ');
                    properties.keys = keys.clone().filter(|key| !key.is_empty()).map(str::to_owned).collect();
                    keys.count() != properties.keys.len()
                }
                Properties::SHARDING_KEY if self.topic_type == MessageType::Fifo => {
                    properties.message_group = Some(value.to_owned());
                    false
                }
                resends::IDEMPOTENT => continue,
                _ if is_reserved(name) => true,
                _ => {
                    properties.user.insert(name.to_owned(), value.to_owned());
                    false
                }
            };
            if is_kept_as_text {
                fields.system.insert(name.to_owned(), value.to_owned());
            }
            bytes += name.len() + value.len() + 2;
        }
        bytes
    }

    /// The delivery time that the timer properties ask for. A time in the past means at once.
    fn timer(&self, given: &Properties) -> Result<Option<u64>, Refusal> {
        let number = |name: &str| {
            let Some(text) = given.get(name) else { return Ok(None) };
            let wrong =
                |_| illegal(format!("property {name} is \"{}\"; it must be a whole number", excerpt(text)));
            text.parse::<i64>().map(Some).map_err(wrong)
        };
        if given.get(Properties::TIMER_OUT_MS).is_some() {
            return Ok(None);
        }
        let after = |ms: i64| Some(self.now.get().saturating_add_signed(ms));
        if let Some(seconds) = number(Properties::DELAY_S)? {
            return Ok(after(seconds.saturating_mul(1000)));
        }
        if let Some(ms) = number(Properties::DELAY_MS)? {
            return Ok(after(ms));
        }
        Ok(number(Properties::DELIVER_AT_MS)?.map(|at_ms| u64::try_from(at_ms).unwrap_or(0)))
    }

    /// For a message without a usable id. A retry of it cannot be told from a new message.
    fn own_id(&self, index: usize) -> String {
        let id = UniqueId {
            host: self.peer.ip(),
            process: self.peer.port(),
            class_loader: self.opaque as u32,
            month_ms: (self.now.get() as u32).wrapping_add((index >> u16::BITS) as u32),
            counter: index as u16,
        };
        id.to_string()
    }
}

/// A level of 0 or below means no delay.
fn delay_level(given: &Properties) -> Result<Option<u32>, Refusal> {
    let Some(text) = given.get(Properties::DELAY_LEVEL) else { return Ok(None) };
    let level = text.parse::<i32>().map_err(|_| {
        let remark = format!("property DELAY is \"{}\"; it must be a whole number", excerpt(text));
        // RocketMQ's code for this mistake.
        Refusal::new(response::SYSTEM_ERROR, remark)
    })?;
    Ok(u32::try_from(level).ok().filter(|level| *level > 0))
}

fn illegal(remark: impl Into<String>) -> Refusal {
    Refusal::new(response::MESSAGE_ILLEGAL, remark)
}

fn check_size(field: &'static str, found: usize, limit: usize) -> Result<(), FieldError> {
    if found > limit { Err(FieldError::TooMuch { field, found, unit: "bytes", limit }) } else { Ok(()) }
}
