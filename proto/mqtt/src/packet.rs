//! The packet types. MQTT 3.1.1 has no properties, and reason codes only in CONNACK and SUBACK: the encoder omits the
//! others, and the decoder leaves them at their defaults.

use bytes::Bytes;

use crate::{Property, Qos, Reason};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    #[default]
    V3_1_1,
    V5,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Packet {
    Connect(Box<Connect>),
    ConnAck(ConnAck),
    Publish(Publish),
    PubAck(Ack),
    PubRec(Ack),
    PubRel(Ack),
    PubComp(Ack),
    Subscribe(Subscribe),
    SubAck(SubAck),
    Unsubscribe(Unsubscribe),
    UnsubAck(SubAck),
    PingReq,
    PingResp,
    Disconnect(Notice),
    Auth(Notice),
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Connect {
    pub version: Version,
    pub client_id: String,
    /// *Clean Session* in MQTT 3.1.1.
    pub clean_start: bool,
    pub keep_alive_s: u16,
    /// The top bit of the protocol level, which a bridge of MQTT 3.1.1 sets. It is no part of the standard.
    pub is_bridge: bool,
    pub user: Option<String>,
    pub password: Option<Bytes>,
    pub will: Option<Will>,
    pub properties: Vec<Property>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Will {
    pub topic: String,
    pub payload: Bytes,
    pub qos: Qos,
    pub retain: bool,
    pub properties: Vec<Property>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConnAck {
    pub session_present: bool,
    /// In MQTT 3.1.1, the return code ([`Reason::connect_return_code`]).
    pub reason: Reason,
    pub properties: Vec<Property>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Publish {
    /// Empty if a topic alias replaces it.
    pub topic: String,
    pub payload: Bytes,
    pub qos: Qos,
    pub retain: bool,
    pub dup: bool,
    /// 0 at QoS 0.
    pub packet_id: u16,
    pub properties: Vec<Property>,
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ack {
    pub packet_id: u16,
    pub reason: Reason,
    pub properties: Vec<Property>,
}

impl Ack {
    pub fn new(packet_id: u16) -> Self {
        Self { packet_id, ..Self::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Subscribe {
    pub packet_id: u16,
    pub filters: Vec<Filter>,
    pub properties: Vec<Property>,
}

/// A topic filter with its subscription options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter {
    pub text: String,
    pub qos: Qos,
    pub no_local: bool,
    pub retain_as_published: bool,
    pub retain_handling: RetainHandling,
}

impl Filter {
    pub fn new(text: impl Into<String>, qos: Qos) -> Self {
        Self { text: text.into(), qos, ..Self::default() }
    }
}

/// When a SUBSCRIBE causes the retained messages to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RetainHandling {
    #[default]
    Always = 0,
    IfNew = 1,
    Never = 2,
}

/// SUBACK or UNSUBACK.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SubAck {
    pub packet_id: u16,
    /// One for each filter. The UNSUBACK of MQTT 3.1.1 has none.
    pub reasons: Vec<Reason>,
    pub properties: Vec<Property>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unsubscribe {
    pub packet_id: u16,
    pub filters: Vec<String>,
    pub properties: Vec<Property>,
}

/// DISCONNECT or AUTH.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Notice {
    pub reason: Reason,
    pub properties: Vec<Property>,
}
