//! From an accepted socket to a session: the WebSocket upgrade, CONNECT and CONNACK.
//!
//! Packets that follow CONNECT stay in the input until the connection is accepted.

use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_common::devices::{CLIENT_ID_BYTES_MAX, IN_FLIGHT_MAX, Will};
use ledgermq_edge::mqtt::{self, Client, Connected, DeviceError};
use ledgermq_edge::request::Code;
use ledgermq_listener::ClientStream;
use ledgermq_mqtt::{ConnAck, Connect, Packet, Property, Reason, Version};
use tokio::time::{Instant, timeout_at};

use crate::connection::Connection;
use crate::limits::{CONNECT_BYTES_MAX, CONNECT_WITHIN, RECEIVE_MAXIMUM, TOPIC_ALIASES_MAX, WINDOW_OF_3_1_1};
use crate::resume::{Backlog, backlog_of};
use crate::translate::{Problem, message_of};
use crate::transport::{Io, Transport};
use crate::{Front, MqttConfig, websocket};

const CONNECT_FIRST_BYTE: u8 = 0x10;

/// What CONNECT and CONNACK agreed on.
#[derive(Debug)]
pub struct Terms {
    pub client_id: String,
    pub keep_alive_s: u16,
    pub expiry_s: u32,
    /// The client's limits: deliveries in flight, the size of a packet, and topic aliases.
    pub window: usize,
    pub packet_bytes_max: usize,
    pub aliases_max: u16,
    /// Whether acknowledgements may have a Reason String.
    pub wants_reasons: bool,
    /// Its subscriptions have No Local and Retain As Published, which MQTT 3.1.1 cannot ask for.
    pub is_bridge: bool,
}

pub async fn accept(front: &Arc<Front>, mut stream: Box<ClientStream>) -> Option<Box<Connection>> {
    let (peer, deadline) = (stream.info().peer_addr, Instant::now() + CONNECT_WITHIN);
    let certificate = stream.info().certificate.clone();
    let is_websocket = stream.first_byte() == Some(b'G');
    let opening = async {
        if is_websocket {
            let upgraded = websocket::upgrade(&mut stream, &front.config.websocket_origins).await;
            upgraded
                .inspect_err(|error| tracing::debug!(%peer, %error, "the WebSocket handshake failed"))
                .ok()?;
        }
        let mut transport = Transport::new(stream, is_websocket);
        let connect = read_connect(&mut transport).await?;
        Some((transport, connect))
    };
    let (mut transport, connect) =
        front.leaving.run_until_cancelled(timeout_at(deadline, opening)).await?.ok()??;
    let admitted = match connect {
        Ok(connect) => admit(front, connect, peer, certificate.as_deref()).await,
        Err(problem) => Err(problem),
    };
    match admitted {
        Ok((terms, properties, connected, backlog)) => {
            front.counters.count_connect(Reason::SUCCESS);
            let session_present = connected.is_resumed && !backlog.has_gap;
            let ack = ConnAck { session_present, reason: Reason::SUCCESS, properties };
            transport.send(&Packet::ConnAck(ack));
            Some(Connection::new(front, transport, terms, connected, &backlog))
        }
        Err(problem) => {
            front.counters.count_connect(problem.reason);
            tracing::debug!(%peer, ?problem, "rejected an MQTT connection");
            let reason = match transport.version {
                Version::V5 => Some(problem.reason),
                Version::V3_1_1 => problem.reason.connect_return_code(),
            };
            if let Some(reason) = reason {
                let properties = vec![problem.reason_string()];
                transport.send(&Packet::ConnAck(ConnAck { session_present: false, reason, properties }));
            }
            transport.close().await;
            None
        }
    }
}

/// Sets the version of the transport. Returns `None` if the connection ends first.
async fn read_connect(transport: &mut Transport) -> Option<Result<Connect, Problem>> {
    loop {
        if transport.input().first().is_some_and(|byte| *byte != CONNECT_FIRST_BYTE) {
            return Some(Err(Problem::protocol("the first packet must be CONNECT")));
        }
        // A client of MQTT 5 is told why its CONNECT is malformed. The name follows a length of one to four bytes.
        if transport.input().windows(7).take(6).any(|bytes| bytes == b"\0\x04MQTT\x05") {
            transport.version = Version::V5;
        }
        match transport.packet(CONNECT_BYTES_MAX) {
            Ok(Some(Packet::Connect(connect))) => return Some(Ok(*connect)),
            Ok(_) if transport.charge(0, false).is_err() => {
                return Some(Err(Problem::new(Reason::SERVER_BUSY, "out of memory")));
            }
            Ok(_) => {}
            Err(error) => return Some(Err(error.into())),
        }
        if matches!(transport.io(true).await, Io::Ended) {
            return None;
        }
    }
}

async fn admit(
    front: &Front,
    mut connect: Connect,
    peer: SocketAddr,
    certificate: Option<&str>,
) -> Result<(Terms, Vec<Property>, Connected, Backlog), Problem> {
    if front.devices.router().drain().is_draining() {
        return Err(Problem::new(
            Reason::USE_ANOTHER_SERVER,
            "this node is being drained; connect to another one",
        ));
    }
    let (terms, properties) = negotiate(&front.config, &connect)?;
    let will = connect.will.take().map(will_of).transpose()?;
    let client = Client {
        protocol: "mqtt",
        version: if connect.version == Version::V5 { "5" } else { "3.1.1" },
        client_id: &terms.client_id,
        peer,
        user: connect.user.as_deref(),
        password: connect.password.as_deref().unwrap_or_default(),
        certificate,
        anonymous_user: &front.config.anonymous_user,
    };
    let context = front.devices.authenticate(client).await.map_err(|refused| {
        let reason = match refused.code {
            Code::Unauthorized
                if connect.password.is_some() || connect.user.is_some() && certificate.is_none() =>
            {
                Reason::BAD_USER_NAME_OR_PASSWORD
            }
            Code::Unauthorized => Reason::NOT_AUTHORIZED,
            Code::TooManyRequests => Reason::CONNECTION_RATE_EXCEEDED,
            _ => Reason::SERVER_UNAVAILABLE,
        };
        Problem::new(reason, refused.message)
    })?;
    let request = mqtt::Connect { clean_start: connect.clean_start, expiry_s: terms.expiry_s, will };
    let mut connected = front.devices.connect(context, request).await.map_err(|error| match error {
        DeviceError::Rejected(refused) => match refused.code {
            Code::BadRequest => Problem::new(Reason::CLIENT_IDENTIFIER_NOT_VALID, refused.message),
            Code::PreconditionFailed => Problem::new(Reason::SERVER_UNAVAILABLE, refused.message),
            _ => Problem::of_refusal(refused),
        },
        other => Problem::new(Reason::SERVER_UNAVAILABLE, other),
    })?;
    let backlog = backlog_of(front, &mut connected)
        .await
        .map_err(|error| Problem::new(Reason::SERVER_UNAVAILABLE, error))?;
    Ok((terms, properties, connected, backlog))
}

/// Returns the terms, and the properties of CONNACK.
fn negotiate(config: &MqttConfig, connect: &Connect) -> Result<(Terms, Vec<Property>), Problem> {
    let is_v5 = connect.version == Version::V5;
    let invalid_id = |text: String| Err(Problem::new(Reason::CLIENT_IDENTIFIER_NOT_VALID, text));
    let mut terms = Terms {
        client_id: connect.client_id.clone(),
        keep_alive_s: connect.keep_alive_s,
        expiry_s: if is_v5 || connect.clean_start { 0 } else { u32::MAX },
        window: if is_v5 { IN_FLIGHT_MAX } else { WINDOW_OF_3_1_1 },
        packet_bytes_max: usize::MAX,
        aliases_max: 0,
        wants_reasons: is_v5,
        is_bridge: connect.is_bridge,
    };
    for property in &connect.properties {
        match *property {
            Property::SessionExpiry(seconds) => terms.expiry_s = seconds,
            Property::ReceiveMaximum(count) => terms.window = IN_FLIGHT_MAX.min(count.into()),
            Property::MaximumPacketSize(bytes) => terms.packet_bytes_max = bytes as usize,
            Property::TopicAliasMaximum(count) => terms.aliases_max = count.min(TOPIC_ALIASES_MAX),
            Property::RequestProblemInformation(wanted) => terms.wants_reasons = wanted,
            Property::AuthenticationMethod(_) | Property::AuthenticationData(_) => {
                let text =
                    "enhanced authentication is not supported; send a password, or a token as the password";
                return Err(Problem::new(Reason::BAD_AUTHENTICATION_METHOD, text));
            }
            _ => {}
        }
    }
    let mut properties = vec![
        Property::ReceiveMaximum(RECEIVE_MAXIMUM),
        Property::MaximumPacketSize(config.packet_bytes_max),
        Property::TopicAliasMaximum(TOPIC_ALIASES_MAX),
    ];
    match terms.client_id.len() {
        0 if !is_v5 && !connect.clean_start => {
            return invalid_id("a persistent session needs a client id".to_owned());
        }
        0 => {
            terms.client_id = format!("auto-{:032x}", rand::random::<u128>());
            properties.push(Property::AssignedClientIdentifier(terms.client_id.clone()));
        }
        1..=CLIENT_ID_BYTES_MAX => {}
        bytes => {
            return invalid_id(format!(
                "the client id has {bytes} bytes; the limit is {CLIENT_ID_BYTES_MAX}"
            ));
        }
    }
    let expiry_max_s = (config.session_expiry_max_s)();
    if terms.expiry_s > expiry_max_s {
        terms.expiry_s = expiry_max_s;
        properties.push(Property::SessionExpiry(terms.expiry_s));
    }
    let keep_alive_max_s = config.keep_alive_max_s;
    if keep_alive_max_s > 0 && !(1..=keep_alive_max_s).contains(&terms.keep_alive_s) {
        // MQTT 3.1.1 cannot tell the client another interval. Mosquitto rejects it with the same code.
        if !is_v5 {
            return invalid_id(format!(
                "keep alive must be 1 to {keep_alive_max_s} s (mqtt.keep_alive_max_s)"
            ));
        }
        terms.keep_alive_s = keep_alive_max_s;
        properties.push(Property::ServerKeepAlive(keep_alive_max_s));
    }
    Ok((terms, properties))
}

fn will_of(will: ledgermq_mqtt::Will) -> Result<Will, Problem> {
    let delay =
        |property: &Property| if let Property::WillDelay(seconds) = property { Some(*seconds) } else { None };
    let delay_s = will.properties.iter().find_map(delay).unwrap_or(0);
    Ok(Will {
        message: message_of(will.topic, will.payload, will.qos, will.retain, will.properties)?,
        delay_s,
    })
}
