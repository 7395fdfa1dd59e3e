//! A blocking MQTT client that sends and receives single packets.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use ledgermq_mqtt::{
    Ack, ConnAck, Connect, Filter, Packet, Property, Publish, Qos, Reason, Subscribe, Version, decode,
};

use crate::support::{Node, PATIENCE, eventually};

pub struct Mqtt {
    pub stream: TcpStream,
    version: Version,
    input: BytesMut,
}

/// A CONNECT of MQTT 5 for a session that ends with its connection.
pub fn transient(client_id: &str) -> Connect {
    Connect { version: Version::V5, client_id: client_id.to_owned(), clean_start: true, ..Connect::default() }
}

pub fn persistent(client_id: &str) -> Connect {
    Connect { clean_start: false, properties: vec![Property::SessionExpiry(3_600)], ..transient(client_id) }
}

/// A persistent session with one delivery in flight.
pub fn narrow(client_id: &str) -> Connect {
    let mut connect = persistent(client_id);
    connect.properties.push(Property::ReceiveMaximum(1));
    connect
}

pub fn message(topic: &str, payload: impl Into<Bytes>, qos: Qos, packet_id: u16) -> Publish {
    Publish { topic: topic.to_owned(), payload: payload.into(), qos, packet_id, ..Publish::default() }
}

impl Mqtt {
    /// A socket on which nothing has been sent.
    pub fn open(node: &Node, version: Version) -> Self {
        let stream = TcpStream::connect(node.mqtt_addr()).expect("the port is open");
        stream.set_read_timeout(Some(2 * PATIENCE)).expect("a timeout");
        stream.set_nodelay(true).expect("TCP_NODELAY");
        Self { stream, version, input: BytesMut::new() }
    }

    pub fn try_connect(node: &Node, connect: &Connect) -> (Self, ConnAck) {
        let mut client = Self::open(node, connect.version);
        client.send(Packet::Connect(Box::new(connect.clone())));
        match client.next() {
            Some(Packet::ConnAck(ack)) => (client, ack),
            other => panic!("{other:?} instead of CONNACK"),
        }
    }

    pub fn connect(node: &Node, connect: &Connect) -> Self {
        Self::accepted(node, connect).0
    }

    /// Tries again while the cluster is unavailable.
    pub fn accepted(node: &Node, connect: &Connect) -> (Self, ConnAck) {
        eventually("an accepted connection", || {
            let (client, ack) = Self::try_connect(node, connect);
            let unavailable = [Reason::SERVER_UNAVAILABLE, Reason(3)];
            assert!(ack.reason == Reason::SUCCESS || unavailable.contains(&ack.reason), "{ack:?}");
            (ack.reason == Reason::SUCCESS).then_some((client, ack))
        })
    }

    pub fn send(&mut self, packet: Packet) {
        self.send_all([packet]);
    }

    /// With one write.
    pub fn send_all(&mut self, packets: impl IntoIterator<Item = Packet>) {
        let mut bytes = BytesMut::new();
        packets.into_iter().for_each(|packet| packet.encode(self.version, &mut bytes));
        self.stream.write_all(&bytes).expect("the connection is open");
    }

    /// Returns when the next packet has begun to arrive, and leaves it unread.
    pub fn await_packet(&self) {
        if self.input.is_empty() {
            self.stream.peek(&mut [0]).expect("a packet");
        }
    }

    /// `None` when the broker has closed the connection.
    pub fn next(&mut self) -> Option<Packet> {
        loop {
            if let Some(packet) = decode(&mut self.input, self.version, usize::MAX).expect("a valid packet") {
                return Some(packet);
            }
            let mut buffer = [0; 16 * 1024];
            match self.stream.read(&mut buffer) {
                Ok(0) => return None,
                Ok(bytes) => self.input.extend_from_slice(&buffer[..bytes]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no packet arrived: {error}"),
            }
        }
    }

    pub fn subscribe(&mut self, filter: &str, qos: Qos) {
        let filters = vec![Filter::new(filter, qos)];
        self.send(Packet::Subscribe(Subscribe { packet_id: 1, filters, properties: Vec::new() }));
        match self.next() {
            Some(Packet::SubAck(ack)) => assert_eq!(ack.reasons, [Reason(qos.number())]),
            other => panic!("{other:?} instead of SUBACK"),
        }
    }

    /// Publishes at QoS 1 without waiting in between, and checks that the acknowledgements arrive in order.
    pub fn publish(&mut self, topic: &str, payloads: impl IntoIterator<Item = impl Into<Bytes>>) {
        let messages =
            payloads.into_iter().zip(1..).map(|(payload, id)| message(topic, payload, Qos::AtLeastOnce, id));
        let packets: Vec<_> = messages.map(Packet::Publish).collect();
        let count = u16::try_from(packets.len()).expect("few enough");
        self.send_all(packets);
        (1..=count).for_each(|id| assert_eq!(self.next(), Some(Packet::PubAck(Ack::new(id)))));
    }

    /// The next packet, which must be a PUBLISH. It is not acknowledged.
    pub fn delivery(&mut self) -> Publish {
        match self.next() {
            Some(Packet::Publish(publish)) => publish,
            other => panic!("{other:?} instead of PUBLISH"),
        }
    }

    /// The payload of the next delivery, which is acknowledged if it has QoS 1.
    pub fn receive(&mut self) -> Bytes {
        let delivery = self.delivery();
        if delivery.qos == Qos::AtLeastOnce {
            self.send(Packet::PubAck(Ack::new(delivery.packet_id)));
        }
        delivery.payload
    }

    /// Returns when the broker has stored the end of the connection. Deliveries stay unacknowledged.
    pub fn leave(mut self) {
        self.send(Packet::Disconnect(Default::default()));
        while self.next().is_some() {}
    }

    pub fn retain(&mut self, topic: &str, payload: &'static str) {
        self.send(Packet::Publish(Publish { retain: true, ..message(topic, payload, Qos::AtLeastOnce, 1) }));
        assert_eq!(self.next(), Some(Packet::PubAck(Ack::new(1))));
    }

    /// The reason of the DISCONNECT with which the broker closes the connection.
    pub fn closed_with(&mut self) -> Reason {
        match (self.next(), self.next()) {
            (Some(Packet::Disconnect(notice)), None) => notice.reason,
            other => panic!("{other:?} instead of DISCONNECT and the end"),
        }
    }
}
