//! RocketMQ 4: a producer that selects a queue for each key, and a pull consumer of all queues.

use std::collections::BTreeMap;
use std::io::Read as _;

use anyhow::{Context as _, ensure};
use bytes::BytesMut;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use ledgermq_checkers::accounts::{Delivery, Envelope, Stamp};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{
    CommitOffsetRequest, GroupOffsetRequest, Header as _, Names, OffsetAnswer, PullAnswer, PullRequest,
    SendRequest,
};
use ledgermq_remoting::record::batch::BatchMessage;
use ledgermq_remoting::record::{Properties, SysFlag, records};
use ledgermq_remoting_client::cluster::{Cluster, Queue};

use super::{HOLD, POLL, PROPERTY, Reader, Request, Settlement, Writer, message_id, user_properties};
use crate::mixed::context::Actor;

#[derive(Default)]
struct Connection(Option<Cluster>);

impl Connection {
    fn cluster(&mut self, actor: &mut Actor) -> &Cluster {
        self.0.get_or_insert_with(|| Cluster::new(&actor.address(), actor.credentials.clone()))
    }

    async fn queues(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Queue>> {
        Ok(self.cluster(actor).queues(actor.topic.name()).await?)
    }

    /// `expected` has the codes other than success that are not errors.
    async fn call(
        &mut self,
        actor: &mut Actor,
        queue: &Queue,
        frame: Frame,
        expected: &[i32],
    ) -> anyhow::Result<Frame> {
        let (frame, _) = self.cluster(actor).ask_any(actor.topic.name(), &queue.broker, frame, HOLD).await?;
        let (code, remark) = (frame.code, frame.remark.as_deref().unwrap_or_default());
        ensure!(code == response::SUCCESS || expected.contains(&code), "{queue}: code {code}, {remark}");
        Ok(frame)
    }
}

#[derive(Default)]
pub struct RemotingWriter {
    connection: Connection,
    queue_of_key: BTreeMap<String, Queue>,
}

impl Writer for RemotingWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        if !self.queue_of_key.contains_key(&request.key) {
            let queues = self.connection.queues(actor).await?;
            let queue = queues.get(actor.dice.below(queues.len() as u64) as usize).context("no queue")?;
            self.queue_of_key.insert(request.key.clone(), queue.clone());
        }
        let queue = &self.queue_of_key[&request.key];
        let mut header = SendRequest {
            producer_group: actor.name.clone(),
            topic: actor.topic.name().to_owned(),
            default_topic: "TBW102".to_owned(),
            default_topic_queues: 4,
            queue_id: queue.id,
            born_ms: request.born_ms,
            ..SendRequest::default()
        };
        let mut frame = if let [(number, body)] = &request.messages[..] {
            header.properties = Some(properties(request, *number, body)?.wire_text()?.to_owned());
            let mut sent = if body.is_empty() { b"deleted".to_vec() } else { body.clone() };
            if request.is_compressed && !body.is_empty() {
                sent.clear();
                ZlibEncoder::new(&body[..], flate2::Compression::fast()).read_to_end(&mut sent)?;
                header.sys_flag = SysFlag::COMPRESSED | SysFlag::ZLIB;
            }
            Frame::request(request::SEND_MESSAGE_V2, 0).with_body(sent)
        } else {
            let mut batch = BytesMut::new();
            for (number, body) in &request.messages {
                let properties = properties(request, *number, body)?;
                BatchMessage { flag: 0, body: body.clone().into(), properties }.encode(&mut batch)?;
            }
            header.is_batch = Some(true);
            Frame::request(request::SEND_BATCH_MESSAGE, 0).with_body(batch)
        };
        header.write_as(Names::Letters, &mut frame.ext);
        self.connection.call(actor, queue, frame, &[]).await.map(drop)
    }

    fn disconnect(&mut self) {
        self.connection = Connection::default();
    }
}

fn properties(request: &Request, number: usize, body: &[u8]) -> anyhow::Result<Properties> {
    let mut properties = Properties::default();
    properties.set(Properties::UNIQUE_KEY, &message_id(number))?;
    properties.set(Properties::KEYS, &request.key)?;
    properties.set(Properties::TAGS, request.tag)?;
    properties.set(PROPERTY, &number.to_string())?;
    properties.set("LEDGERMQ_IDEMPOTENT", "true")?;
    if body.is_empty() {
        properties.set("ledgermq.null_body", "true")?;
    }
    if let Some(at) = request.deliver_at {
        properties.set(Properties::DELIVER_AT_MS, &at.get().to_string())?;
    }
    Ok(properties)
}

#[derive(Default)]
pub struct RemotingReader {
    connection: Connection,
    positions: BTreeMap<Queue, i64>,
    committed: BTreeMap<Queue, i64>,
    /// The offsets after the deliveries of the last poll.
    pulled: Vec<(Queue, i64)>,
}

impl RemotingReader {
    async fn commit(&mut self, actor: &mut Actor, queue: &Queue, offset: i64) -> anyhow::Result<()> {
        let commit = Frame::request(request::UPDATE_CONSUMER_OFFSET, 0).with_header(&CommitOffsetRequest {
            consumer_group: actor.name.clone(),
            topic: actor.topic.name().to_owned(),
            queue_id: queue.id,
            commit_offset: offset,
        });
        self.connection.call(actor, queue, commit, &[]).await?;
        self.committed.insert(queue.clone(), offset);
        Ok(())
    }

    async fn position(&mut self, actor: &mut Actor, queue: &Queue) -> anyhow::Result<i64> {
        if let Some(position) = self.positions.get(queue) {
            return Ok(*position);
        }
        let query = Frame::request(request::QUERY_CONSUMER_OFFSET, 0).with_header(&GroupOffsetRequest {
            consumer_group: actor.name.clone(),
            topic: actor.topic.name().to_owned(),
            queue_id: queue.id,
            zero_if_none: None,
        });
        let found = self.connection.call(actor, queue, query, &[response::QUERY_NOT_FOUND]).await?;
        Ok(if found.code == response::SUCCESS { OffsetAnswer::read(&found.ext)?.offset } else { 0 })
    }
}

impl Reader for RemotingReader {
    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        tokio::time::sleep(POLL / 4).await;
        let mut deliveries = Vec::new();
        self.pulled.clear();
        for queue in self.connection.queues(actor).await? {
            let queue_offset = self.position(actor, &queue).await?;
            let pull = Frame::request(request::PULL_MESSAGE, 0).with_header(&PullRequest {
                consumer_group: actor.name.clone(),
                topic: actor.topic.name().to_owned(),
                queue_id: queue.id,
                queue_offset,
                messages_max: 32,
                sys_flag: PullRequest::HAS_SUBSCRIPTION,
                subscription: Some(actor.tag.unwrap_or("*").to_owned()),
                expression_type: Some("TAG".to_owned()),
                ..PullRequest::default()
            });
            let empty = Vec::from_iter(response::PULL_NOT_FOUND..=response::PULL_OFFSET_MOVED);
            let pulled = self.connection.call(actor, &queue, pull, &empty).await?;
            let next = PullAnswer::read(&pulled.ext)?.next_offset;
            if pulled.code == response::PULL_OFFSET_MOVED {
                actor.log(format!("is moved from offset {queue_offset} to {next} of {queue}"));
            }
            if pulled.body.is_empty() {
                // After filtered messages or a failed commit, the group would otherwise lag for ever.
                if pulled.code == response::PULL_NOT_FOUND
                    && next != self.committed.get(&queue).copied().unwrap_or(0)
                {
                    self.commit(actor, &queue, next).await?;
                }
                self.positions.insert(queue, next);
                continue;
            }
            for record in records(pulled.body) {
                let (record, mut body) = (record?, Vec::new());
                if record.sys_flag.has(SysFlag::COMPRESSED) {
                    ZlibDecoder::new(&record.body[..]).read_to_end(&mut body)?;
                } else {
                    body = record.body.to_vec();
                }
                let key = record.properties.get(Properties::KEYS).unwrap_or_default().to_owned();
                let envelope = Envelope {
                    key: Some(key.clone()),
                    tag: Some(record.properties.get(Properties::TAGS).unwrap_or_default().to_owned()),
                    properties: Some(user_properties(record.properties.iter())),
                    stamps: actor
                        .context
                        .stamps(&[(Stamp::Born, record.born_ms), (Stamp::Stored, record.store_ms)]),
                };
                deliveries.push(Delivery {
                    body,
                    key,
                    position: Some(format!("{queue}:{}", record.queue_offset)),
                    envelope,
                    ..Delivery::default()
                });
            }
            self.pulled.push((queue, next));
        }
        Ok(deliveries)
    }

    async fn settle(&mut self, actor: &mut Actor, _: Settlement) -> anyhow::Result<()> {
        self.positions.extend(self.pulled.clone());
        for (queue, offset) in self.pulled.clone() {
            self.commit(actor, &queue, offset).await?;
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        self.connection = Connection::default();
    }

    fn restart(&mut self) {
        *self = Self::default();
    }
}
