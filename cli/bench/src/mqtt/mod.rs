//! Load for any MQTT broker.
//!
//! | Module | Content |
//! |---|---|
//! | [`publish`] | QoS 1 messages per second into a persistent session |
//! | [`fan_out`] | many persistent subscribers of one name, which move to another node when theirs fails |
//! | [`fleet`] | stored sessions, and resuming them behind the messages of others |

pub mod fan_out;
pub mod fleet;
pub mod publish;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use ledgermq_mqtt::{Connect, Filter, Packet, Publish, Qos, Subscribe, Version, decode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longer than a broker holds a request during an election.
const RESPONSE_WITHIN: Duration = Duration::from_secs(30);
const PACKET_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Small, because there are thousands of connections.
const READ_BYTES: usize = 2 * 1024;

/// Where and as whom clients connect.
#[derive(Clone, Default)]
pub struct Target {
    /// `HOST:PORT` of each node, the preferred one first.
    pub addresses: Vec<String>,
    pub user: Option<String>,
    pub password: Option<Bytes>,
}

impl Target {
    /// Connects with MQTT 3.1.1 and without keep-alive. Returns whether the broker had a session.
    pub async fn connect(
        &self,
        node: usize,
        client_id: &str,
        is_clean: bool,
    ) -> anyhow::Result<(Connection, bool)> {
        let address =
            self.addresses.get(node % self.addresses.len().max(1)).context("no address was given")?;
        let connect = Connect {
            version: Version::V3_1_1,
            client_id: client_id.to_owned(),
            clean_start: is_clean,
            user: self.user.clone(),
            password: self.password.clone(),
            ..Connect::default()
        };
        let stream =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let mut connection = Connection { stream, input: BytesMut::new(), output: BytesMut::new() };
        connection.queue(&Packet::Connect(Box::new(connect)));
        match connection.response().await? {
            Packet::ConnAck(ack) if ack.reason.0 == 0 => Ok((connection, ack.session_present)),
            Packet::ConnAck(ack) => {
                bail!("{address} rejected the connection with return code {}", ack.reason.0)
            }
            other => bail!("{address} responded to CONNECT with {other:?}"),
        }
    }

    /// Makes the broker forget a session.
    pub async fn delete_session(&self, client_id: &str) -> anyhow::Result<()> {
        self.connect(0, client_id, true).await?.0.disconnect().await
    }
}

pub struct Connection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl Connection {
    /// The packet is written when the connection next waits for the broker.
    pub fn queue(&mut self, packet: &Packet) {
        packet.encode(Version::V3_1_1, &mut self.output);
    }

    /// Cancellation safe.
    pub async fn receive(&mut self) -> anyhow::Result<Packet> {
        loop {
            if let Some(packet) = decode(&mut self.input, Version::V3_1_1, PACKET_BYTES_MAX)? {
                return Ok(packet);
            }
            self.stream.write_all_buf(&mut self.output).await?;
            self.input.reserve(READ_BYTES);
            ensure!(self.stream.read_buf(&mut self.input).await? > 0, "the broker closed the connection");
        }
    }

    pub async fn response(&mut self) -> anyhow::Result<Packet> {
        timeout(RESPONSE_WITHIN, self.receive()).await.context("the broker did not respond")?
    }

    /// For a session that has nothing to receive yet.
    pub async fn subscribe(&mut self, filter: &str, qos: Qos) -> anyhow::Result<()> {
        let filters = vec![Filter::new(filter, qos)];
        self.queue(&Packet::Subscribe(Subscribe { packet_id: 1, filters, ..Subscribe::default() }));
        match self.response().await? {
            Packet::SubAck(ack) if ack.reasons.first().is_some_and(|granted| granted.0 == qos.number()) => {
                Ok(())
            }
            other => bail!("the broker responded to the subscription to {filter} with {other:?}"),
        }
    }

    /// Publishes at QoS 1, and waits for the acknowledgement.
    pub async fn publish(&mut self, topic: &str, payload: Bytes) -> anyhow::Result<()> {
        let (topic, qos) = (topic.to_owned(), Qos::AtLeastOnce);
        self.queue(&Packet::Publish(Publish { topic, payload, qos, packet_id: 1, ..Publish::default() }));
        match self.response().await? {
            Packet::PubAck(_) => Ok(()),
            other => bail!("the broker responded to PUBLISH with {other:?}"),
        }
    }

    /// Returns when the broker has closed the connection.
    pub async fn disconnect(mut self) -> anyhow::Result<()> {
        self.queue(&Packet::Disconnect(Default::default()));
        self.stream.write_all_buf(&mut self.output).await?;
        self.stream.shutdown().await?;
        // A reset is an end too.
        let closed =
            timeout(RESPONSE_WITHIN, tokio::io::copy(&mut self.stream, &mut tokio::io::sink())).await;
        closed.map(drop).context("the broker did not close the connection")
    }
}

/// Distinguishes the names and client ids of this run from those of any other.
fn run_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}
