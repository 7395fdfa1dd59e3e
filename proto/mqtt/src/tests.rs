use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::*;
use Version::{V3_1_1, V5};

fn decoded(bytes: &[u8], version: Version) -> Result<Option<Packet>, DecodeError> {
    decode(&mut BytesMut::from(bytes), version, 1024)
}

fn text(text: &str) -> String {
    text.to_owned()
}

/// The bytes are written from the tables of the two standards.
fn examples() -> Vec<(Version, &'static [u8], Packet)> {
    let will = Will { topic: text("w"), payload: Bytes::from("x"), qos: Qos::AtLeastOnce, ..Will::default() };
    let connect = Connect {
        version: V3_1_1,
        client_id: text("c"),
        clean_start: true,
        keep_alive_s: 10,
        is_bridge: false,
        user: Some(text("u")),
        password: Some(Bytes::from("p")),
        will: Some(will.clone()),
        properties: Vec::new(),
    };
    let connect_5 = Connect {
        version: V5,
        will: Some(Will { properties: vec![Property::WillDelay(2)], ..will }),
        properties: vec![Property::SessionExpiry(10)],
        ..connect.clone()
    };
    let publish = Publish {
        topic: text("a/b"),
        payload: Bytes::from("hi"),
        qos: Qos::ExactlyOnce,
        retain: true,
        dup: true,
        packet_id: 10,
        properties: Vec::new(),
    };
    let properties = vec![
        Property::SubscriptionIdentifier(128),
        Property::SubscriptionIdentifier(1),
        Property::User(text("k"), text("v")),
    ];
    let filter = Filter {
        no_local: true,
        retain_handling: RetainHandling::Never,
        ..Filter::new("#", Qos::AtLeastOnce)
    };
    let sub_ack = SubAck { packet_id: 1, reasons: vec![Reason(2), Reason(0x80)], properties: Vec::new() };
    vec![
        (V3_1_1, b"\x10\x19\0\x04MQTT\x04\xce\0\x0a\0\x01c\0\x01w\0\x01x\0\x01u\0\x01p", Packet::Connect(connect.into())),
        (
            V5,
            b"\x10\x25\0\x04MQTT\x05\xce\0\x0a\x05\x11\0\0\0\x0a\0\x01c\x05\x18\0\0\0\x02\0\x01w\0\x01x\0\x01u\0\x01p",
            Packet::Connect(connect_5.into()),
        ),
        (V5, b"\x20\x03\x01\0\0", Packet::ConnAck(ConnAck { session_present: true, ..ConnAck::default() })),
        (V3_1_1, b"\x3d\x09\0\x03a/b\0\x0ahi", Packet::Publish(publish.clone())),
        (
            V5,
            b"\x3d\x16\0\x03a/b\0\x0a\x0c\x0b\x80\x01\x0b\x01\x26\0\x01k\0\x01vhi",
            Packet::Publish(Publish { properties, ..publish }),
        ),
        (V5, b"\x40\x02\0\x07", Packet::PubAck(Ack::new(7))),
        (V5, b"\x50\x04\0\x07\x87\0", Packet::PubRec(Ack { reason: Reason::NOT_AUTHORIZED, ..Ack::new(7) })),
        (V3_1_1, b"\x62\x02\0\x07", Packet::PubRel(Ack::new(7))),
        (V3_1_1, b"\x70\x02\0\x07", Packet::PubComp(Ack::new(7))),
        (
            V5,
            b"\x82\x07\0\x01\0\0\x01#\x25",
            Packet::Subscribe(Subscribe { packet_id: 1, filters: vec![filter], properties: Vec::new() }),
        ),
        (V3_1_1, b"\x90\x04\0\x01\x02\x80", Packet::SubAck(sub_ack)),
        (
            V3_1_1,
            b"\xa2\x05\0\x01\0\x01#",
            Packet::Unsubscribe(Unsubscribe { packet_id: 1, filters: vec![text("#")], properties: Vec::new() }),
        ),
        (V3_1_1, b"\xb0\x02\0\x01", Packet::UnsubAck(SubAck { packet_id: 1, ..SubAck::default() })),
        (V5, b"\xc0\0", Packet::PingReq),
        (V5, b"\xd0\0", Packet::PingResp),
        (V5, b"\xe0\x02\x8e\0", Packet::Disconnect(Notice { reason: Reason(0x8e), properties: Vec::new() })),
        (V5, b"\xf0\0", Packet::Auth(Notice::default())),
    ]
}

#[test]
fn every_packet_type_has_the_bytes_of_the_standard_and_no_prefix_is_a_packet() {
    for (version, bytes, packet) in examples() {
        let mut encoded = BytesMut::new();
        packet.encode(version, &mut encoded);
        assert_eq!((&encoded[..], packet.encoded_len(version)), (bytes, bytes.len()), "{packet:?}");
        assert_eq!(decoded(bytes, version), Ok(Some(packet)));
        (0..bytes.len()).for_each(|end| assert_eq!(decoded(&bytes[..end], version), Ok(None)));
    }
}

#[test]
fn each_violation_has_its_reason_code() {
    let cases: [(&str, Version, &[u8], u8); 19] = [
        ("a length beyond the limit, before the bytes arrive", V5, b"\x30\xff\xff\xff\x7f", 0x95),
        ("a length of five bytes", V5, b"\x30\x80\x80\x80\x80", 0x81),
        ("an overlong length", V5, b"\xc0\x80\x00", 0x81),
        ("packet type 0", V5, b"\x00", 0x81),
        ("reserved flags", V5, b"\x80", 0x81),
        ("QoS 3", V5, b"\x36", 0x81),
        ("DUP at QoS 0", V3_1_1, b"\x38\x03\0\x01a", 0x81),
        ("AUTH in 3.1.1", V3_1_1, b"\xf0\0", 0x81),
        ("a string beyond the packet", V3_1_1, b"\x30\x03\0\x09a", 0x81),
        ("U+0000", V3_1_1, b"\x30\x03\0\x01\0", 0x81),
        ("a surrogate", V3_1_1, b"\x30\x05\0\x03\xed\xa0\x80", 0x81),
        ("bytes after the last field", V3_1_1, b"\x40\x03\0\x01\0", 0x81),
        ("packet identifier 0", V5, b"\x40\x02\0\0", 0x82),
        ("a property of another packet", V5, b"\x30\x07\0\x01a\x03\x21\0\x01", 0x81),
        ("a repeated property", V5, b"\x30\x08\0\x01a\x04\x01\0\x01\0", 0x82),
        ("SUBSCRIBE without a filter", V5, b"\x82\x03\0\x01\0", 0x82),
        ("options of MQTT 5 in 3.1.1", V3_1_1, b"\x82\x06\0\x01\0\x01a\x04", 0x81),
        ("MQTT 3.1", V3_1_1, b"\x10\x09\0\x06MQIsdp\x03", 0x84),
        ("will options without a will", V3_1_1, b"\x10\x0c\0\x04MQTT\x04\x22\0\0\0\0", 0x81),
    ];
    for (what, version, bytes, reason) in cases {
        assert_eq!(decoded(bytes, version).map_err(|error| error.reason()), Err(Reason(reason)), "{what}");
    }
}

proptest! {
    #[test]
    fn a_changed_packet_is_rejected_or_survives_a_round_trip(
        example in any::<prop::sample::Index>(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
    ) {
        let (version, bytes, _) = example.get(&examples()).clone();
        let mut bytes = bytes.to_vec();
        changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        if let Ok(Some(packet)) = decoded(&bytes, version) {
            let mut encoded = BytesMut::new();
            packet.encode(version, &mut encoded);
            prop_assert_eq!(decoded(&encoded, version), Ok(Some(packet)));
        }
    }
}
