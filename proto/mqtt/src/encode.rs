//! From packets to bytes. Encoding panics if a string or a binary value other than a payload exceeds 65,535 bytes.

use bytes::BytesMut;

use crate::property::put_properties;
use crate::wire::{Count, Field as _, Out, put_prefixed, put_varint};
use crate::{Connect, Packet, Property, Publish, Qos, Reason, Version};

impl Packet {
    /// A CONNECT packet is encoded in its own version.
    pub fn encode(&self, version: Version, out: &mut BytesMut) {
        self.put(version, out);
    }

    pub fn encoded_len(&self, version: Version) -> usize {
        Count::of(|count| self.put(version, count))
    }

    fn put(&self, version: Version, out: &mut impl Out) {
        self.first_byte().put(out);
        put_varint(Count::of(|count| self.put_body(version, count)), out);
        self.put_body(version, out);
    }

    fn first_byte(&self) -> u8 {
        match self {
            Self::Connect(_) => 0x10,
            Self::ConnAck(_) => 0x20,
            Self::Publish(publish) => publish.first_byte(),
            Self::PubAck(_) => 0x40,
            Self::PubRec(_) => 0x50,
            Self::PubRel(_) => 0x62,
            Self::PubComp(_) => 0x70,
            Self::Subscribe(_) => 0x82,
            Self::SubAck(_) => 0x90,
            Self::Unsubscribe(_) => 0xa2,
            Self::UnsubAck(_) => 0xb0,
            Self::PingReq => 0xc0,
            Self::PingResp => 0xd0,
            Self::Disconnect(_) => 0xe0,
            Self::Auth(_) => 0xf0,
        }
    }

    fn put_body(&self, version: Version, out: &mut impl Out) {
        match self {
            Self::Connect(connect) => put_connect(connect, out),
            Self::ConnAck(ack) => {
                out.write(&[ack.session_present.into(), ack.reason.0]);
                put_if_v5(version, &ack.properties, out);
            }
            Self::Publish(publish) => {
                publish.put_variable_header(version, out);
                out.write(&publish.payload);
            }
            Self::PubAck(ack) | Self::PubRec(ack) | Self::PubRel(ack) | Self::PubComp(ack) => {
                ack.packet_id.put(out);
                put_outcome(version, ack.reason, &ack.properties, out);
            }
            Self::Subscribe(subscribe) => {
                subscribe.packet_id.put(out);
                put_if_v5(version, &subscribe.properties, out);
                for filter in &subscribe.filters {
                    filter.text.put(out);
                    let options = (u8::from(filter.no_local) << 2)
                        | (u8::from(filter.retain_as_published) << 3)
                        | ((filter.retain_handling as u8) << 4);
                    (filter.qos.number() | if version == Version::V5 { options } else { 0 }).put(out);
                }
            }
            Self::UnsubAck(ack) if version == Version::V3_1_1 => ack.packet_id.put(out),
            Self::SubAck(ack) | Self::UnsubAck(ack) => {
                ack.packet_id.put(out);
                put_if_v5(version, &ack.properties, out);
                ack.reasons.iter().for_each(|reason| reason.0.put(out));
            }
            Self::Unsubscribe(unsubscribe) => {
                unsubscribe.packet_id.put(out);
                put_if_v5(version, &unsubscribe.properties, out);
                unsubscribe.filters.iter().for_each(|filter| filter.put(out));
            }
            Self::PingReq | Self::PingResp => {}
            Self::Disconnect(notice) | Self::Auth(notice) => {
                put_outcome(version, notice.reason, &notice.properties, out);
            }
        }
    }
}

impl Publish {
    /// Encodes all of the packet except the payload, which the caller can then write without copying it.
    pub fn encode_head(&self, version: Version, out: &mut BytesMut) {
        self.put_head(version, out);
    }

    pub fn encoded_len(&self, version: Version) -> usize {
        Count::of(|count| self.put_head(version, count)) + self.payload.len()
    }

    fn put_head(&self, version: Version, out: &mut impl Out) {
        self.first_byte().put(out);
        put_varint(Count::of(|count| self.put_variable_header(version, count)) + self.payload.len(), out);
        self.put_variable_header(version, out);
    }

    fn first_byte(&self) -> u8 {
        0x30 | (u8::from(self.dup) << 3) | (self.qos.number() << 1) | u8::from(self.retain)
    }

    fn put_variable_header(&self, version: Version, out: &mut impl Out) {
        self.topic.put(out);
        if self.qos != Qos::AtMostOnce {
            self.packet_id.put(out);
        }
        put_if_v5(version, &self.properties, out);
    }
}

fn put_connect(connect: &Connect, out: &mut impl Out) {
    let Connect {
        version,
        client_id,
        clean_start,
        keep_alive_s,
        is_bridge,
        user,
        password,
        will,
        properties,
    } = connect;
    let of_will =
        will.as_ref().map_or(0, |will| 0x04 | (will.qos.number() << 3) | (u8::from(will.retain) << 5));
    let of_user = (u8::from(user.is_some()) << 7) | (u8::from(password.is_some()) << 6);
    put_prefixed(b"MQTT", out);
    out.write(&[
        if *version == Version::V5 { 5 } else { 4 | (u8::from(*is_bridge) << 7) },
        of_user | of_will | (u8::from(*clean_start) << 1),
    ]);
    keep_alive_s.put(out);
    put_if_v5(*version, properties, out);
    client_id.put(out);
    if let Some(will) = will {
        put_if_v5(*version, &will.properties, out);
        will.topic.put(out);
        will.payload.put(out);
    }
    user.iter().for_each(|user| user.put(out));
    password.iter().for_each(|password| password.put(out));
}

fn put_if_v5(version: Version, properties: &[Property], out: &mut impl Out) {
    if version == Version::V5 {
        put_properties(properties, out);
    }
}

/// Success without properties is expressed by omitting both.
fn put_outcome(version: Version, reason: Reason, properties: &[Property], out: &mut impl Out) {
    if version == Version::V5 && (reason != Reason::SUCCESS || !properties.is_empty()) {
        reason.0.put(out);
        put_properties(properties, out);
    }
}
