//! A writer and a reader of one topic. Each attempt goes to the next node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::consume::receive::{OnOutage, Reader};
use ledgermq_edge::request::{AckEntry, CallContext, Delivered, Filter, ReceiveOptions, ReceiveRequest};
use tokio::time::{Instant, sleep};

use super::Cluster;

const KEYS: u64 = 3;
const SEND_EVERY: Duration = Duration::from_millis(400);
const RECEIVE_EVERY: Duration = Duration::from_millis(1_000);

/// The consumer group has the name of the topic.
pub struct Load {
    pub topic: &'static str,
    message_type: MessageType,
    /// Messages are numbered, and each is retried until it is acknowledged.
    pub sent: Cell<u64>,
    /// Where each received message is stored.
    places: RefCell<BTreeMap<u64, String>>,
    pub last_error: RefCell<String>,
}

pub fn context() -> CallContext {
    CallContext {
        client_id: "client".to_owned(),
        internal: false,
        ..CallContext::internal(Duration::from_secs(2))
    }
}

impl Load {
    pub fn new(topic: &'static str, message_type: MessageType) -> Self {
        Self {
            topic,
            message_type,
            sent: Cell::new(0),
            places: RefCell::default(),
            last_error: RefCell::default(),
        }
    }

    pub fn first_missing(&self) -> u64 {
        (0..u64::MAX).find(|number| !self.places.borrow().contains_key(number)).unwrap_or_default()
    }

    /// Ends only with a violation.
    pub async fn run(&self, cluster: &Cluster) -> anyhow::Result<()> {
        tokio::try_join!(self.write(cluster), self.read(cluster)).map(drop)
    }

    async fn write(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for (attempt, node) in cluster.nodes.iter().cycle().enumerate() {
            sleep(SEND_EVERY).await;
            // Some attempts are late retries.
            let number = self.sent.get().saturating_sub(if attempt % 5 == 0 { 3 } else { 0 });
            let mut message = Message::new(TopicName::parse(self.topic)?, number.to_string(), "body".into());
            message.message_type = self.message_type;
            message.properties.message_group =
                (self.message_type == MessageType::Fifo).then(|| (number % KEYS).to_string());
            let sent = node.call(|life| async move {
                let producer = life.edge.producer();
                Ok(producer.send(&context(), &producer.admit_send()?, &mut Arc::new(vec![message])).await?)
            });
            if self.succeeded(sent.await).is_some() {
                self.sent.set(self.sent.get().max(number + 1));
            }
        }
        Ok(())
    }

    async fn read(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for node in cluster.nodes.iter().cycle() {
            sleep(RECEIVE_EVERY).await;
            let (name, mut entries) = (self.topic, Vec::new());
            for delivered in
                self.succeeded(node.call(|life| receive(life.edge, name, false)).await).unwrap_or_default()
            {
                let (handle, number) =
                    (delivered.lease.expect("a lease").handle, delivered.message.id.parse::<u64>()?);
                let place = format!("group {} at {:?}", handle.group, delivered.physical);
                let mut places = self.places.borrow_mut();
                let first = places.entry(number).or_insert_with(|| place.clone());
                ensure!(*first == place, "{name}: message {number} is stored in {first} and in {place}");
                let follows = number.checked_sub(KEYS).is_none_or(|previous| places.contains_key(&previous));
                ensure!(
                    follows || self.message_type != MessageType::Fifo,
                    "{name}: message {number} is out of order"
                );
                entries.push(AckEntry { handle, message_id: delivered.message.id, lite_topic: None });
            }
            let (topic, group) = (TopicName::parse(name)?, ConsumerGroupName::parse(name)?);
            let acked = node.call(|life| async move {
                Ok(life.edge.consumer().ack(&context(), &topic, &group, entries).await)
            });
            self.succeeded(acked.await);
        }
        Ok(())
    }

    fn succeeded<T>(&self, result: anyhow::Result<T>) -> Option<T> {
        result.map_err(|error| self.last_error.replace(format!("{error:#}"))).ok()
    }
}

pub async fn receive(edge: Edge, name: &str, auto_renew: bool) -> anyhow::Result<Vec<Delivered>> {
    let (context, topic, mut messages) = (context(), TopicName::parse(name)?, Vec::new());
    let budget = edge.consumer().response_budget();
    for part in edge.metadata().locate_or_expect(&context, &topic).await?.iter() {
        let request = ReceiveRequest {
            consumer_group: ConsumerGroupName::parse(name)?,
            topic: topic.clone(),
            batch_size: 32,
            invisible_ms: if auto_renew { 9_000 } else { 3_000 },
            auto_renew,
            filter: Filter::All,
            attempt_id: None,
            poll_until: Instant::now(),
            options: ReceiveOptions { with_details: true, ..ReceiveOptions::default() },
        };
        let reader = Reader { budget: &budget, on_outage: OnOutage::Empty };
        if let Ok((received, _)) =
            edge.consumer().receive(&context, part.group.as_str(), request, reader).await
        {
            received.arrival.begin();
            received.arrival.confirm();
            messages.extend(received.messages);
        }
    }
    Ok(messages)
}
