//! The Rust SDK.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{OptionFuture, try_join_all};
use ledgermq_checkers::accounts::{self, Delivery, Envelope, Stamp};
use ledgermq_client::{
    Client, ConsumerOptions, Message, MessageStream, Outcome, Producer, ReceivedHalf, ReceivedMessage,
    SimpleConsumer, Transaction, TransactionalProducer,
};
use tokio::time::timeout;

use super::{
    Decision, HOLD, LEASE, POLL, PROPERTY, Reader, Request, Settlement, Writer, message_id, number_of,
    user_properties,
};
use crate::mixed::context::{Actor, Context, READER, Topic};
use crate::mixed::features::Feature;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The SDK names the broker groups in turn, and only receives for the same one are joined.
const JOINED_RECEIVES: usize = 8;
/// Each key belongs to one of these.
const LITE_TOPICS: [&str; 5] = ["room-0", "room-1", "room-2", "room-3", "room-4"];

/// A client that connects on first use, and then reconnects by itself.
#[derive(Default)]
pub struct Sdk(Option<Client>);

impl Sdk {
    pub async fn client(&mut self, actor: &mut Actor) -> anyhow::Result<Client> {
        if let Some(client) = &self.0 {
            return Ok(client.clone());
        }
        let mut client = Client::builder(actor.addresses(Feature::Grpc).join(";")).total_deadline(2 * HOLD);
        if let Some(user) = &actor.credentials {
            actor.context.uses(Feature::Certificates);
            client = actor.context.identities.authenticate(client, user);
        }
        Ok(self.0.insert(client.connect().await?).clone())
    }

    /// The body is empty if the key has no value.
    pub async fn latest(&mut self, actor: &mut Actor, key: &str) -> anyhow::Result<Vec<u8>> {
        let found = self.client(actor).await?.key_reader().latest(actor.topic.name(), key).await?;
        Ok(found.map(|message| message.body.to_vec()).unwrap_or_default())
    }
}

/// Returns a producer that responds to the checks of all writers' half messages.
pub fn checking_producer(client: &Client, context: &Arc<Context>) -> TransactionalProducer {
    let context = Arc::clone(context);
    client.transactional_producer([Topic::Payments.name()], move |half: &ReceivedHalf| {
        let mut accounts = context.accounts.lock();
        let Some(number) = accounts.identify(&half.body, "") else { return Outcome::Unknown };
        if matches!(accounts.message(number).outcome, accounts::Outcome::Withdrawn(_)) {
            return Outcome::Rollback;
        }
        accounts.commit(number, context.now());
        Outcome::Commit
    })
}

#[derive(Default)]
pub struct GrpcWriter {
    sdk: Sdk,
    producer: Option<Producer>,
    transactional: Option<TransactionalProducer>,
    transaction: Option<Transaction>,
    recall_handle: String,
    /// The last acknowledged FIFO message that was sent alone.
    last_in_order: Option<Message>,
}

impl Writer for GrpcWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        let (client, topic) = (self.sdk.client(actor).await?, actor.topic);
        let mut messages = Vec::new();
        for (number, body) in &request.messages {
            let mut message = match body.is_empty() {
                true => Message::tombstone(topic.name(), &request.key),
                false => Message::new(topic.name(), body.clone())
                    .key(&request.key)
                    .tag(request.tag)
                    .property(PROPERTY, number.to_string()),
            };
            message.id = (!request.is_auto_batched).then(|| message_id(*number));
            message.message_group = (topic == Topic::Orders).then(|| request.key.clone());
            let digit = request.key.bytes().last().unwrap_or(0);
            message.lite_topic = (topic == Topic::Sessions)
                .then(|| LITE_TOPICS[usize::from(digit) % LITE_TOPICS.len()].to_owned());
            message.priority = (topic == Topic::Jobs).then_some((digit % 4).into());
            message.deliver_at = request.deliver_at;
            messages.push(message);
        }
        let single = if let [only] = &messages[..] { Some(only.clone()) } else { None };
        // A retry accompanies the send. The SDK would make one of the same message group wait.
        let retry = if topic == Topic::Orders { &self.last_in_order } else { &single };
        let retry = retry.clone().filter(|_| actor.sometimes(Feature::JoinedCalls, 50));
        if topic == Topic::Payments {
            let producer =
                self.transactional.get_or_insert_with(|| checking_producer(&client, &actor.context));
            let retried = OptionFuture::from(retry.map(|retry| producer.send(retry)));
            self.transaction = Some(tokio::join!(producer.send(messages.remove(0)), retried).0?);
        } else if request.is_auto_batched {
            let producer = client.batching_producer().batch_messages(3).build()?;
            for message in messages {
                drop(producer.enqueue(message).await?);
            }
            producer.close().await?;
        } else {
            let producer = self.producer.get_or_insert_with(|| client.producer());
            let retried = OptionFuture::from(retry.map(|retry| repeat(producer, retry, &actor.context)));
            let mut receipts = tokio::join!(producer.send_many(messages), retried).0?;
            self.recall_handle = receipts.pop().context("no receipt")?.recall_handle;
            self.last_in_order = single.filter(|_| topic == Topic::Orders);
        }
        Ok(())
    }

    async fn decide(&mut self, actor: &mut Actor, decision: Decision) -> anyhow::Result<()> {
        match decision {
            Decision::Commit if actor.sometimes(Feature::JoinedCalls, 50) => {
                let transaction = self.transaction.as_ref().context("no transaction")?;
                tokio::try_join!(transaction.commit(), transaction.commit())?;
            }
            Decision::Commit => self.transaction.as_ref().context("no transaction")?.commit().await?,
            Decision::Abort => self.transaction.as_ref().context("no transaction")?.rollback().await?,
            Decision::Recall => {
                let producer = self.producer.as_ref().context("nothing was sent")?;
                producer.recall(actor.topic.name(), &self.recall_handle).await?;
            }
        }
        Ok(())
    }

    fn disconnect(&mut self) {}
}

/// Sends a message again that the application has numbered by its id.
async fn repeat(producer: &Producer, message: Message, context: &Context) {
    let number = message.id.as_deref().and_then(number_of);
    let began = context.now();
    let acknowledged_at = producer.send(message).await.ok().map(|_| context.now());
    if let Some(number) = number {
        context.accounts.lock().attempt(number, began, acknowledged_at);
    }
}

fn delivery(context: &Context, message: &ReceivedMessage) -> Delivery {
    let queue = message.lite_topic.clone().unwrap_or_else(|| message.queue_id.to_string());
    let position = format!("{}:{queue}:{}", message.broker, message.queue_offset);
    let (key, properties) = (message.keys.join(" "), message.properties.iter());
    let envelope = Envelope {
        key: Some(key.clone()),
        tag: Some(message.tag.clone().unwrap_or_default()),
        properties: Some(user_properties(properties.map(|(name, value)| (name.as_str(), value.as_str())))),
        stamps: context.stamps(&[
            (Stamp::Born, message.born_timestamp_ms as i64),
            (Stamp::Stored, message.store_timestamp_ms as i64),
        ]),
    };
    Delivery { body: message.body.to_vec(), key, position: Some(position), envelope, ..Delivery::default() }
}

#[derive(Default)]
pub struct SimpleReader {
    consumer: Option<SimpleConsumer>,
    held: Vec<ReceivedMessage>,
}

impl Reader for SimpleReader {
    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let consumer = match &mut self.consumer {
            Some(consumer) => consumer,
            none => {
                let options =
                    ConsumerOptions::new(&actor.name).await_duration(POLL).invisible_duration(LEASE);
                let options = options.subscribe(actor.topic.name(), actor.tag.unwrap_or("*"));
                none.insert(Sdk::default().client(actor).await?.simple_consumer(options))
            }
        };
        // Each time, because a subscription ends with its parent, and a restore may lack it.
        if actor.topic == Topic::Sessions && actor.name.contains(READER) {
            consumer.subscribe_lite(actor.topic.name(), &LITE_TOPICS).await?;
        }
        self.held = if actor.sometimes(Feature::JoinedCalls, 50) {
            try_join_all((0..JOINED_RECEIVES).map(|_| consumer.receive(1)))
                .await?
                .into_iter()
                .flatten()
                .collect()
        } else {
            consumer.receive(32).await?
        };
        Ok(self.held.iter().map(|message| delivery(&actor.context, message)).collect())
    }

    /// A rejected message returns when its lease ends.
    async fn settle(&mut self, _: &mut Actor, how: Settlement) -> anyhow::Result<()> {
        if let (Some(consumer), Settlement::Ack) = (&self.consumer, how) {
            consumer.ack_many(&self.held).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        *self = Self::default();
    }
}

#[derive(Default)]
pub struct StreamReader {
    held: Vec<ledgermq_client::Delivery>,
    stream: Option<MessageStream>,
}

impl Reader for StreamReader {
    const IS_BUFFERED: bool = true;

    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let consumer = Sdk::default().client(actor).await?.consumer(&actor.name);
                let consumer = consumer.subscribe_tags(actor.topic.name(), actor.tag.unwrap_or("*"));
                none.insert(consumer.lease(LEASE).retry_delay(RETRY_DELAY).stream().await?)
            }
        };
        let (mut held, mut wait) = (Vec::new(), POLL);
        while let Ok(next) = timeout(wait, stream.try_next()).await {
            held.push(next?.context("the stream has ended")?);
            wait = Duration::ZERO;
        }
        self.held = held;
        Ok(self.held.iter().map(|message| delivery(&actor.context, message)).collect())
    }

    async fn settle(&mut self, _: &mut Actor, how: Settlement) -> anyhow::Result<()> {
        let held = std::mem::take(&mut self.held).into_iter();
        let confirmations: Vec<_> =
            held.map(|it| if how == Settlement::Ack { it.ack() } else { it.retry() }).collect();
        for confirmation in confirmations {
            confirmation.await?;
        }
        Ok(())
    }

    fn restart(&mut self) {
        *self = Self::default();
    }
}
