//! Sends as a client of RocketMQ 4 does, with as little work for each message as the protocol allows: what is measured
//! is the server.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Bytes, BytesMut};
use ledgermq_client::Credentials;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{Header as _, Names, SendRequest};
use ledgermq_remoting::record::Properties;
use ledgermq_remoting::record::batch::BatchMessage;
use ledgermq_remoting_client::cluster::{Cluster, Queue};

const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Has a connection of its own to each broker.
pub struct RemotingProducer {
    cluster: Cluster,
    topic: String,
    queues: Vec<Queue>,
    /// Of a request. That of a batch is a template, in which each send sets the numbers of the ids.
    body: Bytes,
    /// In each request.
    batch: usize,
    /// The ids of its messages are this and their number.
    id_prefix: String,
    sent: AtomicU64,
}

impl RemotingProducer {
    pub async fn connect(
        name_servers: &str,
        credentials: Option<Credentials>,
        topic: &str,
        body: Bytes,
        batch: usize,
    ) -> anyhow::Result<Self> {
        let cluster = Cluster::new(name_servers, credentials);
        let queues = cluster.queues(topic).await?;
        ensure!(!queues.is_empty(), "topic {topic} has no queues");
        let id_prefix = format!("{:016X}", rand::random::<u64>());
        let mut producer = Self {
            cluster,
            topic: topic.to_owned(),
            queues,
            body,
            batch,
            id_prefix,
            sent: AtomicU64::new(0),
        };
        if batch > 1 {
            let (mut one, properties) = (BytesMut::new(), producer.properties(0)?);
            BatchMessage { flag: 0, body: producer.body, properties }.encode(&mut one)?;
            producer.body = one.repeat(batch).into();
        }
        Ok(producer)
    }

    /// One request, to the queue whose turn it is.
    pub async fn send(&self) -> anyhow::Result<()> {
        let first = self.sent.fetch_add(self.batch as u64, Ordering::Relaxed);
        let turn = first / self.batch as u64 % self.queues.len() as u64;
        let queue = &self.queues[turn as usize];
        let mut header = SendRequest {
            producer_group: "bench".to_owned(),
            topic: self.topic.clone(),
            default_topic: "TBW102".to_owned(),
            default_topic_queues: 8,
            queue_id: queue.id,
            born_ms: i64::try_from(SystemClock.now().get()).unwrap_or(i64::MAX),
            ..SendRequest::default()
        };
        let (code, body) = if self.batch == 1 {
            header.properties = Some(self.properties(first)?.wire_text()?.to_owned());
            (request::SEND_MESSAGE_V2, self.body.clone())
        } else {
            header.is_batch = Some(true);
            let mut body = BytesMut::from(&self.body[..]);
            for (message, number) in body.chunks_exact_mut(self.body.len() / self.batch).zip(first..) {
                // A message ends with the 16 digits of its number and a separator.
                for (place, digit) in message.iter_mut().rev().skip(1).take(16).enumerate() {
                    *digit = b"0123456789ABCDEF"[(number >> (4 * place)) as usize & 15];
                }
            }
            (request::SEND_BATCH_MESSAGE, body.freeze())
        };
        let mut frame = Frame::request(code, 0).with_body(body);
        header.write_as(Names::Letters, &mut frame.ext);
        let (answer, address) = self
            .cluster
            .ask_any(&self.topic, &queue.broker, frame, ANSWER_WITHIN)
            .await
            .context("no response to a send")?;
        if answer.code != response::SUCCESS {
            bail!("{address} responded with code {}, {}", answer.code, answer.remark.unwrap_or_default());
        }
        Ok(())
    }

    fn properties(&self, number: u64) -> anyhow::Result<Properties> {
        let mut properties = Properties::default();
        properties.set(Properties::UNIQUE_KEY, &format!("{}{number:016X}", self.id_prefix))?;
        Ok(properties)
    }
}
