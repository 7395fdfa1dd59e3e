//! From bytes to packets.

use bytes::{Buf as _, Bytes, BytesMut};

use crate::property::{Holder, take_properties};
use crate::wire::{Field, peek_varint};
use crate::{
    Ack, ConnAck, Connect, Filter, Notice, Packet, Property, Publish, Qos, Reason, RetainHandling, SubAck,
    Subscribe, Unsubscribe, Version, Will,
};

/// The properties, and the filters, of one packet. Decoded, each takes ten times the memory of its shortest encoding.
pub const ITEMS_MAX: usize = 4_096;

/// After any of these errors, the connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the packet has {bytes} bytes; the limit is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("the packet has more than {ITEMS_MAX} {what}")]
    TooMany { what: &'static str },
    #[error("protocol level {level} is not supported; use MQTT 3.1.1 or 5")]
    UnsupportedVersion { level: u8 },
    #[error("{byte:#04x} is not a valid packet type with its flags")]
    UnknownPacket { byte: u8 },
    #[error("the packet ends within its {field}")]
    Truncated { field: &'static str },
    #[error("{field} {fault}")]
    Malformed { field: &'static str, fault: &'static str },
    /// The field can be parsed, but the standard forbids its value.
    #[error("{field} {fault}")]
    Forbidden { field: &'static str, fault: &'static str },
    #[error("property {id:#04x} is not valid in this packet")]
    UnknownProperty { id: u8 },
    #[error("property {id:#04x} occurs more than once")]
    RepeatedProperty { id: u8 },
}

impl DecodeError {
    pub fn reason(&self) -> Reason {
        match self {
            Self::TooLarge { .. } | Self::TooMany { .. } => Reason::PACKET_TOO_LARGE,
            Self::UnsupportedVersion { .. } => Reason::UNSUPPORTED_PROTOCOL_VERSION,
            Self::Forbidden { .. } | Self::RepeatedProperty { .. } => Reason::PROTOCOL_ERROR,
            Self::UnknownPacket { .. }
            | Self::Truncated { .. }
            | Self::Malformed { .. }
            | Self::UnknownProperty { .. } => Reason::MALFORMED_PACKET,
        }
    }
}

/// Removes the first packet from `buffer`, or returns `None` if it is incomplete. A packet of more than `bytes_max`
/// bytes is rejected as soon as its length has arrived. A CONNECT packet states its own version.
pub fn decode(
    buffer: &mut BytesMut,
    version: Version,
    bytes_max: usize,
) -> Result<Option<Packet>, DecodeError> {
    let Some((&first, rest)) = buffer.split_first() else { return Ok(None) };
    let is_valid = match first >> 4 {
        0 => false,
        3 => first & 0b0110 != 0b0110,
        6 | 8 | 10 => first & 0x0f == 0b0010,
        15 => first & 0x0f == 0 && version == Version::V5,
        _ => first & 0x0f == 0,
    };
    if !is_valid {
        return Err(DecodeError::UnknownPacket { byte: first });
    }
    let Some((remaining, length_bytes)) = peek_varint(rest, "the remaining length")? else { return Ok(None) };
    let bytes = 1 + length_bytes + remaining as usize;
    if bytes > bytes_max {
        return Err(DecodeError::TooLarge { bytes, bytes_max });
    }
    if buffer.len() < bytes {
        return Ok(None);
    }
    buffer.advance(1 + length_bytes);
    let mut body = Body { input: buffer.split_to(remaining as usize).freeze(), version };
    let packet = body.packet(first)?;
    if body.input.is_empty() {
        Ok(Some(packet))
    } else {
        Err(malformed("the packet", "has bytes after its last field"))
    }
}

struct Body {
    input: Bytes,
    version: Version,
}

impl Body {
    fn packet(&mut self, first: u8) -> Result<Packet, DecodeError> {
        Ok(match first >> 4 {
            1 => Packet::Connect(Box::new(self.connect()?)),
            2 => Packet::ConnAck(ConnAck {
                session_present: self.take("acknowledge flags")?,
                reason: Reason(self.take("reason code")?),
                properties: self.last_properties(Holder::ConnAck)?,
            }),
            3 => Packet::Publish(self.publish(first)?),
            4 => Packet::PubAck(self.ack()?),
            5 => Packet::PubRec(self.ack()?),
            6 => Packet::PubRel(self.ack()?),
            7 => Packet::PubComp(self.ack()?),
            8 => Packet::Subscribe(Subscribe {
                packet_id: self.packet_id()?,
                properties: self.properties(Holder::Subscribe)?,
                filters: self.list(Self::filter)?,
            }),
            9 => Packet::SubAck(self.sub_ack()?),
            10 => Packet::Unsubscribe(Unsubscribe {
                packet_id: self.packet_id()?,
                properties: self.properties(Holder::Unsubscribe)?,
                filters: self.list(|body| body.take("topic filter"))?,
            }),
            11 if self.version == Version::V5 => Packet::UnsubAck(self.sub_ack()?),
            11 => Packet::UnsubAck(SubAck { packet_id: self.packet_id()?, ..SubAck::default() }),
            12 => Packet::PingReq,
            13 => Packet::PingResp,
            14 => Packet::Disconnect(self.notice(Holder::Disconnect)?),
            _ => Packet::Auth(self.notice(Holder::Auth)?),
        })
    }

    fn connect(&mut self) -> Result<Connect, DecodeError> {
        let name: String = self.take("protocol name")?;
        let level: u8 = self.take("protocol level")?;
        self.version = match (name.as_str(), level) {
            ("MQTT", 4 | 0x84) => Version::V3_1_1,
            ("MQTT", 5) => Version::V5,
            ("MQTT" | "MQIsdp", level) => return Err(DecodeError::UnsupportedVersion { level }),
            _ => return Err(malformed("protocol name", "is not MQTT")),
        };
        let flags: u8 = self.take("connect flags")?;
        let [has_will, has_password, has_user] = [0x04, 0x40, 0x80].map(|bit| flags & bit != 0);
        if flags & 0x01 != 0 || (!has_will && flags & 0x38 != 0) {
            return Err(malformed("connect flags", "have the reserved bit, or will options without a will"));
        }
        if has_password && !has_user && self.version == Version::V3_1_1 {
            return Err(malformed("connect flags", "have a password without a user name"));
        }
        Ok(Connect {
            version: self.version,
            is_bridge: level == 0x84,
            clean_start: flags & 0x02 != 0,
            keep_alive_s: self.take("keep alive")?,
            properties: self.properties(Holder::Connect)?,
            client_id: self.take("client identifier")?,
            will: has_will.then(|| self.will(flags)).transpose()?,
            user: has_user.then(|| self.take("user name")).transpose()?,
            password: has_password.then(|| self.take("password")).transpose()?,
        })
    }

    fn will(&mut self, flags: u8) -> Result<Will, DecodeError> {
        Ok(Will {
            qos: qos(flags >> 3)?,
            retain: flags & 0x20 != 0,
            properties: self.properties(Holder::Will)?,
            topic: self.take("will topic")?,
            payload: self.take("will payload")?,
        })
    }

    fn publish(&mut self, flags: u8) -> Result<Publish, DecodeError> {
        let (qos, dup) = (qos(flags >> 1)?, flags & 0x08 != 0);
        if dup && qos == Qos::AtMostOnce {
            return Err(malformed("the DUP flag", "is set at QoS 0"));
        }
        Ok(Publish {
            qos,
            dup,
            retain: flags & 0x01 != 0,
            topic: self.take("topic name")?,
            packet_id: if qos == Qos::AtMostOnce { 0 } else { self.packet_id()? },
            properties: self.properties(Holder::Publish)?,
            payload: std::mem::take(&mut self.input),
        })
    }

    fn ack(&mut self) -> Result<Ack, DecodeError> {
        let packet_id = self.packet_id()?;
        let Notice { reason, properties } = self.notice(Holder::Ack)?;
        Ok(Ack { packet_id, reason, properties })
    }

    fn notice(&mut self, holder: Holder) -> Result<Notice, DecodeError> {
        if self.version == Version::V3_1_1 || self.input.is_empty() {
            return Ok(Notice::default());
        }
        Ok(Notice { reason: Reason(self.take("reason code")?), properties: self.last_properties(holder)? })
    }

    fn sub_ack(&mut self) -> Result<SubAck, DecodeError> {
        Ok(SubAck {
            packet_id: self.packet_id()?,
            properties: self.properties(Holder::Ack)?,
            reasons: self.list(|body| body.take("reason code").map(Reason))?,
        })
    }

    fn filter(&mut self) -> Result<Filter, DecodeError> {
        let text = self.take("topic filter")?;
        let options: u8 = self.take("subscription options")?;
        if options & (if self.version == Version::V5 { 0xc0 } else { 0xfc }) != 0 {
            return Err(malformed("subscription options", "have a reserved bit"));
        }
        let retain_handling = match options >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return Err(DecodeError::Forbidden { field: "retain handling", fault: "is 3" }),
        };
        let (no_local, retain_as_published) = (options & 0x04 != 0, options & 0x08 != 0);
        Ok(Filter { text, qos: qos(options)?, no_local, retain_as_published, retain_handling })
    }

    /// Reads items up to the end of the packet, which must have at least one.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
        if self.input.is_empty() {
            return Err(DecodeError::Forbidden { field: "the list of topic filters", fault: "is empty" });
        }
        let mut items = Vec::new();
        while !self.input.is_empty() {
            if items.len() >= ITEMS_MAX {
                return Err(DecodeError::TooMany { what: "topic filters" });
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn packet_id(&mut self) -> Result<u16, DecodeError> {
        match self.take("packet identifier")? {
            0 => Err(DecodeError::Forbidden { field: "packet identifier", fault: "is 0" }),
            id => Ok(id),
        }
    }

    fn properties(&mut self, holder: Holder) -> Result<Vec<Property>, DecodeError> {
        match self.version {
            Version::V3_1_1 => Ok(Vec::new()),
            Version::V5 => take_properties(&mut self.input, holder),
        }
    }

    /// At the end of a packet, even the length of the properties may be omitted.
    fn last_properties(&mut self, holder: Holder) -> Result<Vec<Property>, DecodeError> {
        if self.input.is_empty() { Ok(Vec::new()) } else { self.properties(holder) }
    }

    fn take<T: Field>(&mut self, field: &'static str) -> Result<T, DecodeError> {
        T::take(&mut self.input, field)
    }
}

/// From the two lowest bits.
fn qos(bits: u8) -> Result<Qos, DecodeError> {
    Qos::from_number(bits & 0b11).ok_or(malformed("QoS", "is 3"))
}

fn malformed(field: &'static str, fault: &'static str) -> DecodeError {
    DecodeError::Malformed { field, fault }
}
