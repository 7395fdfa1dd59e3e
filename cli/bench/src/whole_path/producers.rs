//! The producers of the whole path. A transaction has one message, and ends with the broker's response to its commit.
//!
//! | Protocol | A transaction is |
//! |---|---|
//! | RocketMQ's gRPC | a half message, which the broker stores and confirms, and then its commit |
//! | Kafka | AddPartitionsToTxn, Produce and EndTxn; the coordinator writes the marker afterwards |
//! | AMQP | `basic.publish` and `tx.commit`, sent together. Nothing is stored before the commit, so it is one write. |
//! | NATS | nothing. An atomic batch is stored as a whole, but cannot stay open during other work or be rolled back. |
//!
//! A Kafka producer or an AMQP channel has one transaction at a time, so each gets a connection of its own.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ledgermq_client::{Client, ClientOptions, Message, TransactionalProducer};

use crate::produce::Protocol;
use crate::publisher::kafka::{self, batch_of, put_partition, put_produce, put_string};
use crate::publisher::{Amqp, Grpc, Kafka, Nats, Publisher};
use crate::transactions::commit_all;
use crate::wire::kafka::Field::{Fixed, Partition};
use crate::wire::kafka::{Api, Broker, Coordinated};

const CONNECTIONS: usize = 8;
const SENDS_IN_FLIGHT: usize = 512;
const TRANSACTIONS_IN_FLIGHT: usize = 64;

const PRODUCE: Api = Api { name: "Produce", id: kafka::PRODUCE, before_error: &[Partition] };
const INIT_PRODUCER_ID: Api = Api { name: "InitProducerId", id: [22, 0], before_error: &[Fixed(4)] };
const ADD_PARTITIONS: Api =
    Api { name: "AddPartitionsToTxn", id: [24, 0], before_error: &[Fixed(4), Partition] };
const END_TRANSACTION: Api = Api { name: "EndTxn", id: [26, 0], before_error: &[Fixed(4)] };
const TRANSACTION_TIMEOUT_MS: u32 = 60_000;

/// Has one send or transaction in flight.
pub(super) trait Slot: Send + 'static {
    fn send(&mut self, body: Bytes) -> impl Future<Output = anyhow::Result<()>> + Send;
}

pub(super) enum Producer {
    Minimal(Publisher),
    Sdk(ledgermq_client::Producer, String),
    SdkTransactions(TransactionalProducer, String),
    KafkaTransactions(Box<KafkaTransactions>),
}

impl Producer {
    /// Returns one for each send or transaction in flight. Consecutive ones have different connections.
    pub async fn connect_all(
        protocol: Protocol,
        endpoint: &str,
        topic: &str,
        is_transactional: bool,
    ) -> anyhow::Result<Vec<Self>> {
        let in_flight = if is_transactional { TRANSACTIONS_IN_FLIGHT } else { SENDS_IN_FLIGHT };
        let mut all: Vec<Self> = Vec::new();
        for index in 0..in_flight {
            let shared = match index.checked_sub(CONNECTIONS).map(|earlier| &all[earlier]) {
                Some(Self::Minimal(publisher)) if !is_transactional => Some(Self::Minimal(publisher.clone())),
                Some(Self::Sdk(producer, topic)) => Some(Self::Sdk(producer.clone(), topic.clone())),
                Some(Self::SdkTransactions(producer, topic)) => {
                    Some(Self::SdkTransactions(producer.clone(), topic.clone()))
                }
                _ => None,
            };
            all.push(match shared {
                Some(shared) => shared,
                None => Self::connect(protocol, endpoint, topic, is_transactional).await?,
            });
        }
        Ok(all)
    }

    async fn connect(
        protocol: Protocol,
        endpoint: &str,
        topic: &str,
        is_transactional: bool,
    ) -> anyhow::Result<Self> {
        let client = || Client::connect(endpoint, ClientOptions::default());
        let body = Bytes::new();
        Ok(match (protocol, is_transactional) {
            (Protocol::Grpc, false) => Self::Sdk(client().await?.producer(), topic.to_owned()),
            (Protocol::Grpc, true) => Self::SdkTransactions(
                client().await?.transactional_producer([topic], commit_all),
                topic.to_owned(),
            ),
            (Protocol::MinimalGrpc, false) => {
                Self::Minimal(Publisher::connect(Grpc::default(), endpoint, topic, body).await?)
            }
            (Protocol::Nats, false) => {
                Self::Minimal(Publisher::connect(Nats::default(), endpoint, topic, body).await?)
            }
            (Protocol::Amqp, false) => {
                Self::Minimal(Publisher::connect(Amqp::default(), endpoint, topic, body).await?)
            }
            (Protocol::Amqp, true) => {
                Self::Minimal(Publisher::connect(Amqp::transactional(), endpoint, topic, body).await?)
            }
            (Protocol::Kafka, false) => {
                Self::Minimal(Publisher::connect(Kafka::default(), endpoint, topic, body).await?)
            }
            (Protocol::Kafka, true) => {
                Self::KafkaTransactions(Box::new(KafkaTransactions::connect(endpoint, topic).await?))
            }
            _ => anyhow::bail!("there is no such producer for the protocol {protocol:?}"),
        })
    }
}

impl Slot for Producer {
    async fn send(&mut self, body: Bytes) -> anyhow::Result<()> {
        match self {
            Self::Minimal(publisher) => publisher.send_body(body).await?,
            // The futures of the SDK are large, and every task would have their size.
            Self::Sdk(producer, topic) => drop(Box::pin(producer.send(Message::new(&*topic, body))).await?),
            Self::SdkTransactions(producer, topic) => {
                let transaction = Box::pin(producer.send(Message::new(&*topic, body))).await?;
                Box::pin(transaction.commit()).await?;
            }
            Self::KafkaTransactions(producer) => Box::pin(producer.commit(body)).await?,
        }
        Ok(())
    }
}

pub(super) struct KafkaTransactions {
    leader: Broker,
    coordinator: Broker,
    topic: String,
    transactional_id: String,
    producer: ledgermq_records::Producer,
}

impl KafkaTransactions {
    async fn connect(address: &str, topic: &str) -> anyhow::Result<Self> {
        let transactional_id = format!("bench-{:x}", rand::random::<u64>());
        let leader = Broker::connect(address).await?;
        let coordinator = leader.coordinator(Coordinated::Transaction, &transactional_id).await?;
        let put = |out: &mut BytesMut| {
            put_string(out, &transactional_id);
            out.put_u32(TRANSACTION_TIMEOUT_MS);
        };
        let (_, mut rest) = coordinator.call(&INIT_PRODUCER_ID, put).await?;
        let producer = ledgermq_records::Producer {
            id: rest.try_get_i64()?,
            epoch: rest.try_get_i16()?,
            base_sequence: 0,
        };
        Ok(Self { leader, coordinator, topic: topic.to_owned(), transactional_id, producer })
    }

    async fn commit(&mut self, body: Bytes) -> anyhow::Result<()> {
        let put_producer = |out: &mut BytesMut| {
            put_string(out, &self.transactional_id);
            out.put_i64(self.producer.id);
            out.put_i16(self.producer.epoch);
        };
        let add = |out: &mut BytesMut| {
            put_producer(out);
            put_partition(out, &self.topic);
        };
        self.coordinator.call(&ADD_PARTITIONS, add).await?;
        let batch = batch_of(&[&body], |_| None).with_producer(self.producer, true);
        self.leader
            .call(&PRODUCE, |out| put_produce(out, Some(&self.transactional_id), &self.topic, &batch))
            .await?;
        let commit = |out: &mut BytesMut| {
            put_producer(out);
            out.put_u8(1);
        };
        self.coordinator.call(&END_TRANSACTION, commit).await?;
        self.producer.base_sequence += 1;
        Ok(())
    }
}
