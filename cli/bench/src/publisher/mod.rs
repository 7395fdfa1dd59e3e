//! Publishes to brokers with as little work for each message as their protocols allow: what is measured is the
//! server. Each message has a number, from 1, by which the broker confirms it.

pub(crate) mod amqp;
mod grpc;
pub(crate) mod kafka;
mod nats;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

pub(crate) use amqp::Amqp;
pub(crate) use grpc::Grpc;
pub(crate) use kafka::Kafka;
pub(crate) use nats::Nats;
pub use nats::NatsBatches;

const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 * 1024;

/// A protocol as bytes, without I/O.
pub(crate) trait Dialect: Send + 'static {
    fn greet(&self, out: &mut BytesMut);
    /// Whether more messages may be published before the next confirmation.
    fn has_room(&self) -> bool {
        true
    }
    /// The messages have consecutive numbers from `first`.
    fn publish(&mut self, first: u64, topic: &str, bodies: &[&Bytes], out: &mut BytesMut);
    /// Takes the next thing that the broker said, and replies where it must. `None`: it is not all there.
    fn read(&mut self, input: &mut BytesMut, out: &mut BytesMut) -> anyhow::Result<Option<Event>>;
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Messages may be published.
    Ready,
    Confirmed {
        numbers: RangeInclusive<u64>,
        is_stored: bool,
    },
    Other,
}

/// Told whether a message was stored; dropped if the connection ends first.
type Confirmation = oneshot::Sender<bool>;

/// A message that waits to be published. Without a body of its own, it has that of the connection.
type Queued = (Option<Bytes>, Confirmation);

/// One connection, which ends with the last clone.
#[derive(Clone)]
pub(crate) struct Publisher(mpsc::UnboundedSender<Queued>);

impl Publisher {
    pub async fn connect(
        dialect: impl Dialect,
        address: &str,
        topic: &str,
        body: Bytes,
    ) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true)?;
        let (sender, sends) = mpsc::unbounded_channel();
        let topic = topic.to_owned();
        tokio::spawn(async move {
            if let Err(error) = drive(dialect, stream, &topic, &body, sends).await {
                tracing::debug!(%error, "a publisher's connection ended");
            }
        });
        Ok(Self(sender))
    }

    /// The messages leave together, and each is confirmed.
    pub async fn send(&self, messages: usize) -> anyhow::Result<()> {
        self.send_all(std::iter::repeat_n(None, messages)).await
    }

    pub async fn send_body(&self, body: Bytes) -> anyhow::Result<()> {
        self.send_all(std::iter::once(Some(body))).await
    }

    async fn send_all(&self, bodies: impl ExactSizeIterator<Item = Option<Bytes>>) -> anyhow::Result<()> {
        let mut confirmations = Vec::with_capacity(bodies.len());
        for body in bodies {
            let (confirmation, confirmed) = oneshot::channel();
            self.0.send((body, confirmation)).ok().context("the connection has ended")?;
            confirmations.push(confirmed);
        }
        let all = async {
            for confirmed in confirmations {
                ensure!(confirmed.await.context("the connection has ended")?, "a message was rejected");
            }
            Ok(())
        };
        tokio::time::timeout(ANSWER_WITHIN, all).await.context("no confirmation")?
    }
}

async fn drive(
    mut dialect: impl Dialect,
    mut stream: TcpStream,
    topic: &str,
    body: &Bytes,
    mut sends: mpsc::UnboundedReceiver<Queued>,
) -> anyhow::Result<()> {
    let (mut reader, mut writer) = stream.split();
    let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
    let mut waiting = BTreeMap::<u64, Confirmation>::new();
    let (mut is_ready, mut published, mut new) = (false, 0u64, Vec::new());
    dialect.greet(&mut out);
    loop {
        input.reserve(READ_BYTES);
        tokio::select! {
            taken = sends.recv_many(&mut new, usize::MAX) => if taken == 0 {
                return Ok(());
            },
            written = writer.write_buf(&mut out), if !out.is_empty() => ensure!(written? > 0, "closed by the broker"),
            read = reader.read_buf(&mut input) => ensure!(read? > 0, "closed by the broker"),
        }
        while let Some(event) = dialect.read(&mut input, &mut out)? {
            match event {
                Event::Ready => is_ready = true,
                Event::Confirmed { numbers, is_stored } => {
                    while let Some((&number, _)) = waiting.range(numbers.clone()).next() {
                        // The sender may have given up.
                        let _ = waiting.remove(&number).map(|confirmation| confirmation.send(is_stored));
                    }
                }
                Event::Other => {}
            }
        }
        if is_ready && !new.is_empty() && dialect.has_room() {
            let first = published + 1;
            published += new.len() as u64;
            let bodies: Vec<&Bytes> = new.iter().map(|(own, _)| own.as_ref().unwrap_or(body)).collect();
            dialect.publish(first, topic, &bodies, &mut out);
            waiting.extend((first..).zip(new.drain(..).map(|(_, confirmation)| confirmation)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events_byte_by_byte(mut dialect: impl Dialect, said: &[u8]) -> Vec<Event> {
        let mut input = BytesMut::new();
        let read = |byte: &u8| {
            input.extend_from_slice(&[*byte]);
            dialect.read(&mut input, &mut BytesMut::new()).expect("well formed")
        };
        said.iter().filter_map(read).collect()
    }

    #[test]
    fn a_refusal_is_not_counted_as_a_stored_message() {
        let confirmed = |numbers, is_stored| Event::Confirmed { numbers, is_stored };
        let said = b"MSG in.7 1 9\r\n{\"seq\":1}\r\nMSG in.8 1 20\r\n{\"error\":{},\"seq\":0}\r\n";
        assert_eq!(
            events_byte_by_byte(Nats::default(), said),
            [confirmed(7..=7, true), confirmed(8..=8, false)]
        );
        let reply = |json: &str| format!("MSG in.c-3-9.1000.fail.1.0.$FI 1 {}\r\n{json}\r\n", json.len());
        let said = [r#"{"type":"ack"}"#, r#"{"type":"gap"}"#, r#"{"seq":9}"#].map(reply).concat();
        assert_eq!(
            events_byte_by_byte(Nats::default(), said.as_bytes()),
            [Event::Other, confirmed(3..=9, false), confirmed(3..=9, true)]
        );
        let frame = |method, number, multiple| {
            [1, 0, 1, 0, 0, 0, 13, 0, 60, 0, method, 0, 0, 0, 0, 0, 0, 0, number, multiple, 0xce]
        };
        let said = [frame(80, 7, 1), frame(120, 8, 0)].concat();
        assert_eq!(
            events_byte_by_byte(Amqp::default(), &said),
            [confirmed(0..=7, true), confirmed(8..=8, false)]
        );
        let mut kafka = Kafka::default();
        kafka.publish(1, "t", &[&Bytes::from(vec![0; 128 * 1024]); 3], &mut BytesMut::new());
        let response =
            |error| [0, 0, 0, 21, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0, 0, error];
        let said = [response(0), response(6)].concat();
        assert_eq!(events_byte_by_byte(kafka, &said), [confirmed(1..=2, true), confirmed(3..=3, false)]);
    }
}
