//! Messages as clients receive them: the body of answers to 11, 361, 12, 33 and 200050, and of the
//! server's own requests 39 and 309. Records follow each other without a gap.
//!
//! | # | Field | Bytes | Notes |
//! |---|---|---|---|
//! | 1 | total | 4 | of the record, itself included |
//! | 2 | magic | 4 | [`MAGIC_V1`] is written; [`MAGIC_V2`], with two bytes of topic length, is read as well |
//! | 3 | body checksum | 4 | CRC32 without its highest bit |
//! | 4 | queue id | 4 | |
//! | 5 | flag | 4 | the application's own |
//! | 6 | queue offset | 8 | rises within an answer to a pull: clients commit the highest and one more |
//! | 7 | physical offset | 8 | clients name it in 33, 36 and 37 |
//! | 8 | sysFlag | 4 | [`SysFlag`] |
//! | 9 | born time | 8 | ms |
//! | 10 | born host | 4 or 16, + 4 | address, port |
//! | 11 | store time | 8 | ms |
//! | 12 | store host | 4 or 16, + 4 | address, port |
//! | 13 | reconsume times | 4 | |
//! | 14 | half message's offset | 8 | |
//! | 15 | body | 4 + n | as it was sent, still compressed |
//! | 16 | topic | 1 + n | at most [`TOPIC_BYTES_MAX`]: Java reads the length with a sign |
//! | 17 | properties | 2 + n | [`Properties`], at most [`PROPERTIES_BYTES_MAX`] for the same reason |
//!
//! Go, the C++ core and ali-ons do not look at the magic, so V1 is the only layout that all can read.
//!
//! A record that a Java client cannot read ends its list: the rest of the answer is dropped in silence
//! and, once offsets are committed, skipped for good. So [`Record::encode`] refuses whatever would come
//! out unreadable, and writes nothing then.

pub mod batch;
pub mod compression;
mod message_id;
mod pop_receipt;
mod properties;
mod recall_handle;
mod sys_flag;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{BufMut, Bytes, BytesMut};

pub use self::message_id::{OffsetId, UniqueId};
pub use self::pop_receipt::PopReceipt;
pub use self::properties::Properties;
pub use self::recall_handle::RecallHandle;
pub use self::sys_flag::{Compression, SysFlag, Transaction};
use crate::FieldError;
use crate::frame::FRAME_BYTES_MAX;
use crate::input::Input;

pub const MAGIC_V1: i32 = -626_843_481;
pub const MAGIC_V2: i32 = -626_843_477;
pub const TOPIC_BYTES_MAX: usize = 127;
pub const PROPERTIES_BYTES_MAX: usize = 32_767;

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub queue_id: i32,
    pub flag: i32,
    pub queue_offset: i64,
    pub physical_offset: i64,
    /// Without the bits for the width of the hosts: the hosts say it.
    pub sys_flag: SysFlag,
    pub born_ms: i64,
    pub born_host: SocketAddr,
    pub store_ms: i64,
    pub store_host: SocketAddr,
    pub reconsume_times: i32,
    pub half_offset: i64,
    pub body: Bytes,
    pub topic: String,
    pub properties: Properties,
}

impl Record {
    /// Appends the record; nothing, if it is refused.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), FieldError> {
        if self.topic.is_empty() {
            return Err(FieldError::Missing { field: "topic" });
        }
        FieldError::check_bytes("topic", self.topic.len(), TOPIC_BYTES_MAX)?;
        let properties = self.properties.wire_text()?;
        FieldError::check_bytes("body", self.body.len(), FRAME_BYTES_MAX)?;
        put_sized(out, |out| {
            out.put_i32(MAGIC_V1);
            out.put_i32(body_checksum(&self.body));
            out.put_i32(self.queue_id);
            out.put_i32(self.flag);
            out.put_i64(self.queue_offset);
            out.put_i64(self.physical_offset);
            out.put_i32(self.sys_flag.with_hosts(self.born_host.is_ipv6(), self.store_host.is_ipv6()).0);
            out.put_i64(self.born_ms);
            put_host(out, self.born_host);
            out.put_i64(self.store_ms);
            put_host(out, self.store_host);
            out.put_i32(self.reconsume_times);
            out.put_i64(self.half_offset);
            put_body(out, &self.body);
            out.put_u8(self.topic.len() as u8);
            out.put_slice(self.topic.as_bytes());
            put_properties(out, properties);
        });
        Ok(())
    }

    fn decode(input: &mut Input) -> Result<Self, FieldError> {
        let mut input = sized(input)?;
        let magic = input.i32("magic")?;
        if magic != MAGIC_V1 && magic != MAGIC_V2 {
            return Err(FieldError::malformed("magic", magic, "that of a message"));
        }
        let checksum = input.i32("body checksum")?;
        let queue_id = input.i32("queue id")?;
        let flag = input.i32("flag")?;
        let queue_offset = input.i64("queue offset")?;
        let physical_offset = input.i64("physical offset")?;
        let sys_flag = SysFlag(input.i32("sysFlag")?);
        let born_ms = input.i64("born time")?;
        let born_host = take_host(&mut input, "born host", sys_flag.has(SysFlag::BORN_HOST_V6))?;
        let store_ms = input.i64("store time")?;
        let store_host = take_host(&mut input, "store host", sys_flag.has(SysFlag::STORE_HOST_V6))?;
        let reconsume_times = input.i32("reconsume times")?;
        let half_offset = input.i64("half message's offset")?;
        let body_bytes = input.length("body")?;
        let body = input.take("body", body_bytes)?;
        if checksum != body_checksum(&body) {
            return Err(FieldError::malformed("body checksum", checksum, "that of the body"));
        }
        let topic_bytes = if magic == MAGIC_V1 {
            usize::from(input.u8("topic")?)
        } else {
            usize::from(input.u16("topic")?)
        };
        let topic = input.text("topic", topic_bytes)?;
        let properties = take_properties(&mut input)?;
        Ok(Self {
            queue_id,
            flag,
            queue_offset,
            physical_offset,
            sys_flag: sys_flag.with_hosts(false, false),
            born_ms,
            born_host,
            store_ms,
            store_host,
            reconsume_times,
            half_offset,
            body,
            topic,
            properties,
        })
    }
}

/// The records of a body, one after the other; the first error ends it. Bodies of messages are parts of it.
pub fn records(body: Bytes) -> impl Iterator<Item = Result<Record, FieldError>> {
    each(body, Record::decode)
}

fn each<T>(
    body: Bytes,
    mut decode: impl FnMut(&mut Input) -> Result<T, FieldError>,
) -> impl Iterator<Item = Result<T, FieldError>> {
    let mut rest = Some(Input::new(body));
    std::iter::from_fn(move || {
        let input = rest.as_mut().filter(|input| !input.is_empty())?;
        let item = decode(input);
        if item.is_err() {
            rest = None;
        }
        Some(item)
    })
}

/// The records of one queue, as a pull is answered; nothing, if one is refused. Their offsets have to
/// rise: a client commits the last one's, and keeps one message for each.
pub fn encode_pull<'a>(
    records: impl IntoIterator<Item = &'a Record>,
    out: &mut BytesMut,
) -> Result<(), FieldError> {
    let start = out.len();
    let mut last = None;
    for record in records {
        let rises = last.is_none_or(|last| last < record.queue_offset);
        let fault = || FieldError::malformed("queue offset", record.queue_offset, "above the one before");
        if let Err(error) = rises.then_some(()).ok_or_else(fault).and_then(|()| record.encode(out)) {
            out.truncate(start);
            return Err(error);
        }
        last = Some(record.queue_offset);
    }
    Ok(())
}

/// Puts the total size, which counts itself, before what `put` writes.
#[expect(clippy::indexing_slicing, reason = "the range was written here")]
fn put_sized(out: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_i32(0);
    put(out);
    // Body, topic and properties were held to their limits, so the sum fits.
    let total = (out.len() - start) as i32;
    out[start..start + 4].copy_from_slice(&total.to_be_bytes());
}

fn put_body(out: &mut BytesMut, body: &[u8]) {
    out.put_i32(body.len() as i32);
    out.put_slice(body);
}

fn put_properties(out: &mut BytesMut, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

/// What a total size, which counts itself, encloses.
fn sized(input: &mut Input) -> Result<Input, FieldError> {
    let total = input.length("total size")?;
    let rest = total.checked_sub(4).ok_or_else(|| FieldError::malformed("total size", total, "4 or more"))?;
    input.take("total size", rest).map(Input::new)
}

/// The last field, which ends where the total size says.
fn take_properties(input: &mut Input) -> Result<Properties, FieldError> {
    let bytes = usize::from(input.u16("properties")?);
    FieldError::check_bytes("properties", bytes, PROPERTIES_BYTES_MAX)?;
    let text = input.text("properties", bytes)?;
    if input.is_empty() {
        Properties::parse(&text)
    } else {
        Err(FieldError::malformed(
            "total size",
            format!("{} too many", input.left()),
            "the sum of the fields",
        ))
    }
}

/// Java keeps the checksum in a signed integer and takes its sign away.
fn body_checksum(body: &[u8]) -> i32 {
    (crc32fast::hash(body) & 0x7fff_ffff) as i32
}

fn put_host(out: &mut BytesMut, host: SocketAddr) {
    match host.ip() {
        IpAddr::V4(address) => out.put_slice(&address.octets()),
        IpAddr::V6(address) => out.put_slice(&address.octets()),
    }
    out.put_i32(i32::from(host.port()));
}

fn take_host(input: &mut Input, field: &'static str, is_v6: bool) -> Result<SocketAddr, FieldError> {
    let address = input.take(field, if is_v6 { 16 } else { 4 })?;
    let address = match (<[u8; 4]>::try_from(&address[..]), <[u8; 16]>::try_from(&address[..])) {
        (Ok(v4), _) => IpAddr::V4(Ipv4Addr::from(v4)),
        (_, Ok(v6)) => IpAddr::V6(Ipv6Addr::from(v6)),
        _ => unreachable!("4 or 16 bytes were taken"),
    };
    let port = input.i32(field)?;
    let port = u16::try_from(port).map_err(|_| FieldError::malformed(field, port, "a port up to 65535"))?;
    Ok(SocketAddr::new(address, port))
}
