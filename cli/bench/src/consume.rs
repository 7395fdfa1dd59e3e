//! Receives and acknowledges for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use ledgermq_client::{ClientOptions, ConsumerOptions};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::latency::{Latency, LatencyRecorder};

/// A receive that finds nothing ends after this, so that a run ends on time.
const AWAIT: Duration = Duration::from_secs(1);
const AFTER_ERROR: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct ConsumeSpec {
    pub endpoint: String,
    pub options: ClientOptions,
    pub topic: String,
    pub group: String,
    /// Each has a connection of its own.
    pub consumers: usize,
    /// Receives in flight of each consumer.
    pub in_flight: usize,
    /// Messages asked for in each receive, and acknowledged in one request.
    pub batch: u32,
    pub warm_up: Duration,
    pub duration: Duration,
}

#[derive(Debug, Clone, Serialize)]
pub struct ConsumeReport {
    /// Received and acknowledged.
    pub messages: u64,
    /// The same, including the time before and after the measurement.
    #[serde(skip)]
    pub messages_in_all: u64,
    pub failed_acks: u64,
    pub seconds: f64,
    pub messages_per_second: f64,
    /// Of receives that brought messages.
    pub receive_latency: Latency,
    pub ack_latency: Latency,
}

/// Shared by all tasks, so that the histograms stay in the processor's cache.
struct Tally {
    acked: u64,
    acked_in_all: u64,
    failed_acks: u64,
    receives: LatencyRecorder,
    acks: LatencyRecorder,
}

pub async fn run(
    spec: &ConsumeSpec,
    at_start: impl FnOnce(),
    at_end: impl FnOnce(),
) -> anyhow::Result<ConsumeReport> {
    let counting = Arc::new(AtomicBool::new(false));
    let stop = Arc::new(AtomicBool::new(false));
    let (receives, acks) = (LatencyRecorder::new()?, LatencyRecorder::new()?);
    let tally = Arc::new(Mutex::new(Tally { acked: 0, acked_in_all: 0, failed_acks: 0, receives, acks }));
    let mut tasks = JoinSet::new();
    let mut consumers = Vec::new();
    for _ in 0..spec.consumers {
        let client = crate::connect(&spec.endpoint, spec.options.clone()).await?;
        let options = ConsumerOptions::new(&spec.group).subscribe(&spec.topic, "*").await_duration(AWAIT);
        let consumer = client.simple_consumer(options);
        for _ in 0..spec.in_flight {
            let consumer = consumer.clone();
            let (counting, stop, tally, batch) = (counting.clone(), stop.clone(), tally.clone(), spec.batch);
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let messages = match consumer.receive(batch).await {
                        Ok(messages) if messages.is_empty() => continue,
                        Ok(messages) => messages,
                        Err(error) => {
                            tracing::warn!(%error, "receive failed");
                            tokio::time::sleep(AFTER_ERROR).await;
                            continue;
                        }
                    };
                    let received = Instant::now();
                    let results = consumer.ack_many(&messages).await;
                    let good = results.iter().filter(|result| result.is_ok()).count();
                    let mut tally = tally.lock();
                    tally.acked_in_all += good as u64;
                    if !counting.load(Ordering::Relaxed) {
                        continue;
                    }
                    tally.receives.record(received - begun);
                    tally.acks.record(received.elapsed());
                    tally.acked += good as u64;
                    tally.failed_acks += (results.len() - good) as u64;
                }
            });
        }
        consumers.push(consumer);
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
        ended.context("a consumer task ended early")?;
    }
    for consumer in consumers {
        consumer.close().await;
    }
    let tally = tally.lock();
    Ok(ConsumeReport {
        messages: tally.acked,
        messages_in_all: tally.acked_in_all,
        failed_acks: tally.failed_acks,
        seconds,
        messages_per_second: tally.acked as f64 / seconds,
        receive_latency: tally.receives.summary(),
        ack_latency: tally.acks.summary(),
    })
}
