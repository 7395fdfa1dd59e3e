//! Sends for a while, with a fixed number in flight or at a fixed rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use ledgermq_client::{ClientOptions, Message, Producer};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::latency::{Latency, LatencyRecorder};
pub use crate::publisher::NatsBatches;
use crate::publisher::{Amqp, Grpc, Kafka, Nats, Publisher};
use crate::remoting::RemotingProducer;
use crate::ticks::Ticks;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Through the Rust SDK.
    Grpc,
    /// Single messages through a minimal publisher, like those for the other brokers.
    MinimalGrpc,
    /// That of RocketMQ 4; the endpoint is that of name servers.
    Remoting,
    Amqp,
    Nats,
    Kafka,
}

#[derive(Debug, Clone)]
pub struct ProduceSpec {
    pub protocol: Protocol,
    pub endpoint: String,
    pub options: ClientOptions,
    pub topic: String,
    pub message_size_bytes: usize,
    /// Requests in flight of each producer.
    pub in_flight: usize,
    /// Each has a connection of its own.
    pub producers: usize,
    /// Messages in each request.
    pub batch: usize,
    /// Not counted; also when auto-creation and connection set-up happen.
    pub warm_up: Duration,
    pub duration: Duration,
}

/// How the requests are spread over time and over the broker.
#[derive(Debug, Clone, Copy, Default)]
pub struct Spread<'a> {
    /// Evenly spread requests per second, however long earlier ones take. It replaces `in_flight`.
    pub per_second: Option<u32>,
    /// Endpoints and topics that replace those of the spec. The producers are dealt over them.
    pub partitions: &'a [(String, String)],
    pub nats_batches: Option<NatsBatches>,
}

#[derive(Debug, Clone, Serialize)]
pub struct ProduceReport {
    pub messages: u64,
    pub failed: u64,
    pub seconds: f64,
    pub messages_per_second: f64,
    pub payload_bytes_per_second: f64,
    /// Of requests: with batches, of a batch.
    pub latency: Latency,
}

#[derive(Clone)]
pub(crate) enum Sender {
    Grpc { producer: Producer, message: Box<Message>, batch: usize },
    Remoting(Arc<RemotingProducer>),
    Other { publisher: Publisher, batch: usize },
}

impl Sender {
    /// With a connection of its own: producers of one client would share one.
    pub async fn connect(spec: &ProduceSpec) -> anyhow::Result<Self> {
        Self::connect_nth(spec, Spread::default(), 0).await
    }

    async fn connect_nth(spec: &ProduceSpec, spread: Spread<'_>, index: usize) -> anyhow::Result<Self> {
        let (body, batch) = (Bytes::from(vec![b'.'; spec.message_size_bytes]), spec.batch);
        let partition = spread.partitions.iter().cycle().nth(index);
        let (endpoint, topic) = partition.map_or((&spec.endpoint, &spec.topic), |(at, topic)| (at, topic));
        Ok(match spec.protocol {
            Protocol::Grpc => {
                let producer = crate::connect(endpoint, spec.options.clone()).await?.producer();
                Self::Grpc { producer, message: Box::new(Message::new(topic, body)), batch }
            }
            Protocol::Remoting => {
                let credentials = spec.options.credentials.clone();
                Self::Remoting(Arc::new(
                    RemotingProducer::connect(endpoint, credentials, topic, body, batch).await?,
                ))
            }
            Protocol::MinimalGrpc => Self::Other {
                publisher: Publisher::connect(Grpc::default(), endpoint, topic, body).await?,
                batch,
            },
            Protocol::Amqp => Self::Other {
                publisher: Publisher::connect(Amqp::default(), endpoint, topic, body).await?,
                batch,
            },
            Protocol::Kafka => Self::Other {
                publisher: Publisher::connect(Kafka::default(), endpoint, topic, body).await?,
                batch,
            },
            Protocol::Nats => Self::Other {
                publisher: Publisher::connect(Nats::new(spread.nats_batches), endpoint, topic, body).await?,
                batch,
            },
        })
    }

    pub async fn send(&self) -> anyhow::Result<()> {
        match self {
            Self::Grpc { producer, message, batch: 1 } => {
                producer.send(Message::clone(message)).await?;
            }
            Self::Grpc { producer, message, batch } => {
                producer.send_many(vec![Message::clone(message); *batch]).await?;
            }
            Self::Remoting(producer) => producer.send().await?,
            Self::Other { publisher, batch } => publisher.send(*batch).await?,
        }
        Ok(())
    }

    async fn close(self) {
        if let Self::Grpc { producer, .. } = self {
            producer.close().await;
        }
    }
}

trait Requester: Clone + Send + 'static {
    fn request(&self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

impl Requester for Sender {
    fn request(&self) -> impl Future<Output = anyhow::Result<()>> + Send {
        self.send()
    }
}

/// The results of all tasks. A histogram has hundreds of KiB, so one for each task would not fit in the processor's
/// cache.
struct Results {
    latencies: LatencyRecorder,
    failed: u64,
}

/// `at_start` runs when the warm-up ends and `at_end` when the counted time does, for example to
/// sample what the servers used.
pub async fn run(
    spec: &ProduceSpec,
    at_start: impl FnOnce(),
    at_end: impl FnOnce(),
) -> anyhow::Result<ProduceReport> {
    run_spread(spec, Spread::default(), at_start, at_end).await
}

pub async fn run_spread(
    spec: &ProduceSpec,
    spread: Spread<'_>,
    at_start: impl FnOnce(),
    at_end: impl FnOnce(),
) -> anyhow::Result<ProduceReport> {
    let mut senders = Vec::new();
    for index in 0..spec.producers {
        senders.push(Sender::connect_nth(spec, spread, index).await?);
    }
    let report = match spread.per_second {
        Some(per_second) => measure_at_rate(spec, per_second, &senders, at_start, at_end).await,
        None => measure(spec, &senders, at_start, at_end).await,
    };
    for sender in senders {
        sender.close().await;
    }
    report
}

/// Counts the requests that complete during the measurement, whenever they began. Counting only those that also begin
/// in it would understate the rate of a broker with high latency.
async fn measure(
    spec: &ProduceSpec,
    senders: &[impl Requester],
    at_start: impl FnOnce(),
    at_end: impl FnOnce(),
) -> anyhow::Result<ProduceReport> {
    let counting = Arc::new(AtomicBool::new(false));
    let stop = Arc::new(AtomicBool::new(false));
    let results = Arc::new(Mutex::new(Results { latencies: LatencyRecorder::new()?, failed: 0 }));
    let mut tasks = JoinSet::new();
    for sender in senders {
        for _ in 0..spec.in_flight {
            let (sender, counting, stop) = (sender.clone(), counting.clone(), stop.clone());
            let results = Arc::clone(&results);
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let outcome = sender.request().await;
                    if outcome.is_err() {
                        // One that fails at once would keep this thread for ever.
                        tokio::task::yield_now().await;
                    }
                    if !counting.load(Ordering::Relaxed) {
                        continue;
                    }
                    results.lock().record(outcome.map(|()| begun.elapsed()));
                }
            });
        }
    }
    tokio::time::sleep(spec.warm_up).await;
    at_start();
    let begun = Instant::now();
    counting.store(true, Ordering::Relaxed);
    tokio::time::sleep(spec.duration).await;
    counting.store(false, Ordering::Relaxed);
    let seconds = begun.elapsed().as_secs_f64();
    at_end();
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.context("a producer task ended early")?;
    }
    Ok(results.lock().report(spec, seconds))
}

/// An open loop. It counts the requests that are due during the measurement, from that time to their response, and
/// also the failures of the warm-up. A broker that falls behind shows it in the latency, not in the rate.
async fn measure_at_rate(
    spec: &ProduceSpec,
    per_second: u32,
    senders: &[impl Requester],
    at_start: impl FnOnce(),
    at_end: impl FnOnce(),
) -> anyhow::Result<ProduceReport> {
    let requests_in = |time: Duration| u64::from(per_second) * time.as_millis() as u64 / 1000;
    let (first_counted, end) = (requests_in(spec.warm_up), requests_in(spec.warm_up + spec.duration));
    let results = Arc::new(Mutex::new(Results { latencies: LatencyRecorder::new()?, failed: 0 }));
    let (mut ticks, mut tasks, mut at_start) = (Ticks::start()?, JoinSet::new(), Some(at_start));
    for (index, sender) in (0..end).zip(senders.iter().cycle()) {
        let due = ticks.due(index, per_second).await?;
        if let Some(at_start) = at_start.take_if(|_| index == first_counted) {
            at_start();
        }
        let (sender, results) = (sender.clone(), Arc::clone(&results));
        tasks.spawn(async move {
            let outcome = sender.request().await;
            if index >= first_counted || outcome.is_err() {
                results.lock().record(outcome.map(|()| due.elapsed()));
            }
        });
        while let Some(ended) = tasks.try_join_next() {
            ended.context("a request's task ended early")?;
        }
    }
    at_end();
    while let Some(ended) = tasks.join_next().await {
        ended.context("a request's task ended early")?;
    }
    Ok(results.lock().report(spec, spec.duration.as_secs_f64()))
}

impl Results {
    fn record(&mut self, outcome: anyhow::Result<Duration>) {
        match outcome {
            Ok(latency) => self.latencies.record(latency),
            Err(error) => {
                if self.failed == 0 {
                    tracing::warn!(%error, "send failed");
                }
                self.failed += 1;
            }
        }
    }

    fn report(&self, spec: &ProduceSpec, seconds: f64) -> ProduceReport {
        let Self { latencies, failed } = self;
        if latencies.count() + failed == 0 {
            tracing::warn!(
                "no request completed in {seconds:.1} s, so the rate is reported as 0; raise --duration"
            );
        }
        let messages = latencies.count() * spec.batch as u64;
        let messages_per_second = messages as f64 / seconds;
        ProduceReport {
            messages,
            failed: failed * spec.batch as u64,
            seconds,
            messages_per_second,
            payload_bytes_per_second: messages_per_second * spec.message_size_bytes as f64,
            latency: latencies.summary(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Requester for Duration {
        async fn request(&self) -> anyhow::Result<()> {
            tokio::time::sleep(*self).await;
            Ok(())
        }
    }

    fn spec(in_flight: usize, warm_up_ms: u64, duration_ms: u64) -> ProduceSpec {
        ProduceSpec {
            protocol: Protocol::Nats,
            endpoint: String::new(),
            options: ClientOptions::default(),
            topic: String::new(),
            message_size_bytes: 1,
            in_flight,
            producers: 1,
            batch: 5,
            warm_up: Duration::from_millis(warm_up_ms),
            duration: Duration::from_millis(duration_ms),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn equal_throughput_is_reported_as_equal_whatever_the_latency() {
        for in_flight in [1, 10, 20] {
            let latency = Duration::from_millis(100 * in_flight as u64);
            let report = measure(&spec(in_flight, 1_050, 2_000), &[latency], || {}, || {}).await.unwrap();
            assert_eq!(report.messages, 100, "at a latency of {latency:?}");
        }
    }

    /// Responds only when all requests have arrived, and rejects one.
    impl Requester for Arc<tokio::sync::Barrier> {
        async fn request(&self) -> anyhow::Result<()> {
            anyhow::ensure!(!self.wait().await.is_leader(), "rejected");
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_fixed_rate_waits_for_no_response_and_counts_every_request() {
        let broker = Arc::new(tokio::sync::Barrier::new(100));
        let report = measure_at_rate(&spec(1, 0, 50), 2_000, &[broker], || {}, || {}).await.unwrap();
        assert_eq!((report.messages, report.failed), (5 * 99, 5));
    }
}
