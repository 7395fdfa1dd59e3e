//! The packets of MQTT 5 clients.

use bytes::BytesMut;
use ledgermq::cluster::Member;
use ledgermq_mqtt::{
    Ack, Connect, Filter, Notice, Packet, Property, Publish, Qos, Reason, Subscribe, Unsubscribe, Version,
    Will, decode,
};
use tokio::sync::MappedMutexGuard;

use crate::caller::{Answer, Caller, Proof, Wire, lost};
use crate::principals::{Kind, Site};
use crate::table::{Needs, Row, Table};

const NAME: &str = "plant/7";
const PUBLISH: Needs = &[("Mqtt:plant/#", "Pub")];
const SUBSCRIBE: Needs = &[("Mqtt:plant/#", "Sub")];
/// CONNACK, SUBACK, UNSUBACK and PINGRESP.
const SERVER_TYPES: [u8; 4] = [2, 9, 11, 13];

fn encoded(packet: &Packet) -> BytesMut {
    let mut bytes = BytesMut::new();
    packet.encode(Version::V5, &mut bytes);
    bytes
}

pub async fn read(wire: &mut Wire) -> Answer<Packet> {
    let packet = wire.read(|input| decode(input, Version::V5, usize::MAX).unwrap()).await?;
    let reason = match &packet {
        Packet::ConnAck(ack) => ack.reason,
        Packet::PubAck(ack) | Packet::PubRec(ack) => ack.reason,
        Packet::SubAck(ack) => ack.reasons[0],
        Packet::Disconnect(notice) if notice.reason == Reason::NOT_AUTHORIZED => return Err(lost(notice)),
        _ => Reason::SUCCESS,
    };
    match reason {
        Reason::NOT_AUTHORIZED => Err(format!("NOT_AUTHORIZED: {packet:?}")),
        _ if reason.is_error() => Err(format!("{packet:?}")),
        _ => Ok(packet),
    }
}

/// Sends `connect` with the caller's credential, unless the connection is open.
async fn connected(caller: &Caller, mut connect: Connect) -> Answer<MappedMutexGuard<'_, Wire>> {
    connect.version = Version::V5;
    if let Proof::Password(secret) | Proof::Token(secret) = &caller.credential.proof {
        (connect.user, connect.password) =
            (Some(caller.credential.name.clone()), Some(secret.clone().into()));
    }
    let greet = async |wire: &mut Wire| {
        wire.write(&encoded(&Packet::Connect(Box::new(connect)))).await?;
        read(wire).await.map(drop)
    };
    caller.wire(greet).await
}

/// Begins or resumes a persistent session.
pub async fn in_session<'c>(caller: &'c Caller, client_id: &str) -> Answer<MappedMutexGuard<'c, Wire>> {
    let properties = vec![Property::SessionExpiry(3_600)];
    connected(caller, Connect { client_id: client_id.to_owned(), properties, ..Connect::default() }).await
}

pub fn subscribe(filter: &str) -> Packet {
    let filters = vec![Filter::new(filter, Qos::AtLeastOnce)];
    Packet::Subscribe(Subscribe { packet_id: 1, filters, properties: Vec::new() })
}

pub fn publish(name: &str, payload: &'static str, qos: Qos) -> Packet {
    let (topic, payload) = (name.to_owned(), payload.into());
    Packet::Publish(Publish { topic, payload, qos, packet_id: 1, ..Publish::default() })
}

/// Sends a packet, and waits for the response.
pub async fn exchange(wire: &mut Wire, packet: &Packet) -> Answer {
    wire.write(&encoded(packet)).await?;
    while let Packet::Publish(_) = read(wire).await? {}
    Ok(())
}

pub async fn call(caller: Caller, packet: Packet) -> Answer {
    let clean = Connect { clean_start: true, ..Connect::default() };
    match &packet {
        // Only a new connection can send it.
        Packet::Connect(connect) => {
            connected(&caller.on_new_connection(), (**connect).clone()).await.map(drop)
        }
        // These have no response, so a ping shows whether the connection has survived them.
        Packet::PubAck(_) | Packet::PubComp(_) => {
            let mut wire = connected(&caller, clean).await?;
            wire.write(&encoded(&packet)).await?;
            exchange(&mut wire, &Packet::PingReq).await
        }
        // These end any connection, so a ping shows whether it was alive before them.
        Packet::Disconnect(_) | Packet::Auth(_) => {
            let mut wire = connected(&caller, clean).await?;
            exchange(&mut wire, &Packet::PingReq).await?;
            wire.write(&encoded(&packet)).await?;
            while read(&mut wire).await.is_ok() {}
            drop(wire);
            caller.hang_up().await;
            Ok(())
        }
        _ => exchange(&mut *connected(&caller, clean).await?, &packet).await,
    }
}

pub fn table(site: &Site) -> Table {
    let connect = |will| Packet::Connect(Box::new(Connect { clean_start: true, will, ..Connect::default() }));
    let unsubscribe = Unsubscribe { packet_id: 1, filters: vec![NAME.to_owned()], properties: Vec::new() };
    let packets: [(&str, Needs, Packet); 13] = [
        ("PUBLISH at QoS 1", PUBLISH, publish(NAME, "on", Qos::AtLeastOnce)),
        ("PUBLISH at QoS 2", PUBLISH, publish(NAME, "on", Qos::ExactlyOnce)),
        ("CONNECT", &[], connect(None)),
        ("CONNECT with a will", PUBLISH, connect(Some(Will { topic: NAME.to_owned(), ..Will::default() }))),
        ("SUBSCRIBE", SUBSCRIBE, subscribe(NAME)),
        ("UNSUBSCRIBE", &[], Packet::Unsubscribe(unsubscribe)),
        ("PUBACK", &[], Packet::PubAck(Ack::new(1))),
        ("PUBREC", &[], Packet::PubRec(Ack::new(1))),
        ("PUBREL", &[], Packet::PubRel(Ack::new(1))),
        ("PUBCOMP", &[], Packet::PubComp(Ack::new(1))),
        ("PINGREQ", &[], Packet::PingReq),
        ("DISCONNECT", &[], Packet::Disconnect(Notice::default())),
        ("AUTH", &[], Packet::Auth(Notice::default())),
    ];
    // An operation is named by its packet type, which has four bits and is never 0.
    let row = |(name, needs, packet): (&str, Needs, Packet)| {
        let name = format!("{} {name}", encoded(&packet)[0] >> 4);
        Row::new(&name, needs, move |caller| call(caller, packet.clone()))
    };
    Table {
        name: "MQTT".to_owned(),
        address: site.secured.cluster.mqtt_address(Member::Broker(1)).unwrap(),
        kinds: Kind::ALL,
        authenticates_once: true,
        operations: (1..16).filter(|of| !SERVER_TYPES.contains(of)).map(|of| of.to_string()).collect(),
        rows: packets.map(row).into(),
        action: str::to_owned,
        unrecorded: &[],
    }
}
