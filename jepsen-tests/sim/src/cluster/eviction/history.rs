//! The only writer of one queue, and a reader that compares the queue with what was acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, QueueId, QueueOffset, TopicName};
use ledgermq_edge::request::{
    Code, Delivered, Filter, GroupRequest, GroupResponse, OffsetQuery, OffsetRequest, PullRequest, Purpose,
    SendRequest, StoredAs,
};
use tokio::time::{Instant, sleep};

use super::ask;
use crate::cluster::Cluster;

const SEND_EVERY: Duration = Duration::from_millis(300);
const PULL_EVERY: Duration = Duration::from_millis(400);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// A reader that gets no further for so long has a violation.
const PATIENCE: Duration = Duration::from_secs(15);
/// One send in so many repeats the message that is this far back, which is evicted by then.
const LATE_RETRY: usize = 8;
const BODY_BYTES: usize = 700;

pub struct History {
    pub topic: &'static str,
    pub queue: QueueId,
    /// `None` while it keeps everything.
    pub retention: Cell<Option<Duration>>,
    /// By offset: the id, and when it was sent.
    acknowledged: RefCell<BTreeMap<u64, (String, Instant)>>,
}

fn body(id: &str) -> Bytes {
    id.bytes().chain([b' ']).cycle().take(BODY_BYTES).collect()
}

impl History {
    pub fn new(topic: &'static str, queue: u32) -> Self {
        Self { topic, queue: QueueId(queue), retention: Cell::new(None), acknowledged: RefCell::default() }
    }

    /// After the last acknowledged message.
    pub fn end(&self) -> u64 {
        self.acknowledged.borrow().last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    /// Writes, and reads the queue from its start again and again. Ends only with a violation.
    pub async fn run(&self, cluster: &Cluster) -> Result<()> {
        let read = async {
            loop {
                sleep(PULL_EVERY).await;
                if let Err(violation) = self.read_all(cluster, (8, PULL_EVERY)).await {
                    return Result::<()>::Err(violation);
                }
            }
        };
        tokio::try_join!(self.write(cluster), read).map(drop)
    }

    async fn write(&self, cluster: &Cluster) -> Result<()> {
        for number in 0.. {
            sleep(SEND_EVERY).await;
            let old =
                self.acknowledged.borrow().iter().nth_back(LATE_RETRY).map(|(at, of)| (*at, of.0.clone()));
            match old.filter(|_| number % LATE_RETRY == 0 && self.retention.get().is_none()) {
                Some((offset, id)) => {
                    let again = self.send(cluster, &id).await.unwrap_or(offset);
                    ensure!(again == offset, "message {id} is stored at {offset} and at {again}");
                }
                None => drop(self.append(cluster, &number.to_string()).await?),
            }
        }
        Ok(())
    }

    /// Returns whether the message was acknowledged.
    pub async fn append(&self, cluster: &Cluster, name: &str) -> Result<bool> {
        let (id, began) = (format!("{}-{}-{name}", self.topic, self.queue), Instant::now());
        let Ok(offset) = self.send(cluster, &id).await else { return Ok(false) };
        ensure!(offset >= self.end(), "message {id} has got offset {offset}, which is taken");
        self.acknowledged.borrow_mut().insert(offset, (id, began));
        Ok(true)
    }

    async fn send(&self, cluster: &Cluster, id: &str) -> Result<u64> {
        let topic = TopicName::parse(self.topic)?;
        let message =
            Message { queue: Some(self.queue), ..Message::new(topic.clone(), id.to_owned(), body(id)) };
        let send = SendRequest {
            topic,
            messages: Arc::new(vec![message]),
            purpose: Purpose::STORE,
            is_joined: false,
        };
        let response = ask(cluster, GroupRequest::Send(send)).await?;
        if let GroupResponse::Stored(stored) = &response
            && let [stored] = &stored[..]
            && let StoredAs::Queue { offset, .. } = stored.place
        {
            return Ok(offset.get());
        }
        bail!("{response:?}")
    }

    /// Every message that is acknowledged by now must be there unchanged, unless it has expired.
    pub async fn read_all(&self, cluster: &Cluster, (batch_size, pause): (u32, Duration)) -> Result<()> {
        let (mut next, end, mut progressed_at) = (0, self.end(), Instant::now());
        while next < end {
            match self.pull(cluster, next, batch_size).await {
                Ok((messages, until)) => {
                    self.compare(next..until, &messages)?;
                    (next, progressed_at) = (until, Instant::now());
                    sleep(pause).await;
                }
                Err(error) if progressed_at.elapsed() > PATIENCE => {
                    bail!("offset {next} of {} {} stays unreadable: {error:#}", self.topic, self.queue)
                }
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
        Ok(())
    }

    /// Returns the messages, and an offset after `from` from which to continue.
    async fn pull(&self, cluster: &Cluster, from: u64, batch_size: u32) -> Result<(Vec<Delivered>, u64)> {
        let (topic, queue) = (TopicName::parse(self.topic)?, self.queue);
        let pull = PullRequest {
            consumer_group: ConsumerGroupName::parse("auditors")?,
            topic: topic.clone(),
            queue,
            offset: QueueOffset(from),
            batch_size,
            bytes_max: None,
            filter: Filter::All,
            poll_until: Instant::now(),
            known_reset: None,
            is_broadcast: false,
            reports_skips: false,
        };
        let response = match ask(cluster, GroupRequest::Pull(pull)).await? {
            GroupResponse::Refused(refused) if refused.code == Code::IllegalOffset => {
                ask(
                    cluster,
                    GroupRequest::Offset(OffsetRequest { topic, queue, query: OffsetQuery::Beginning }),
                )
                .await?
            }
            response => response,
        };
        match response {
            GroupResponse::Pulled(pulled) if pulled.next_offset.get() > from => {
                Ok((pulled.messages, pulled.next_offset.get()))
            }
            GroupResponse::Offset(start) if start.get() > from => Ok((Vec::new(), start.get())),
            other => bail!("{other:?}"),
        }
    }

    fn compare(&self, offsets: std::ops::Range<u64>, messages: &[Delivered]) -> Result<()> {
        for Delivered { message, .. } in messages {
            ensure!(message.body == body(&message.id), "message {} has another body", message.id);
        }
        for (offset, (id, sent_at)) in self.acknowledged.borrow().range(offsets) {
            match messages.iter().find(|delivered| delivered.offset == Some(QueueOffset(*offset))) {
                Some(found) => ensure!(found.message.id == *id, "{} has replaced {id}", found.message.id),
                None => {
                    let has_expired =
                        self.retention.get().is_some_and(|retention| sent_at.elapsed() >= retention);
                    ensure!(has_expired, "message {id} at offset {offset} is lost");
                }
            }
        }
        Ok(())
    }
}
