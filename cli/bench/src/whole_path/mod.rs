//! The whole path of a message through any broker: a send, a receive, and an acknowledgement that the broker confirms.
//!
//! One driver runs every [`PathLoad`], with the `producers` and a `subscriber` of the protocol. A load ends when every
//! message that it sent is confirmed, so the next one finds the topic empty. It fails if a send fails, a message does
//! not arrive, or an unknown one does. A message that arrives again is counted beside the rate.

mod producers;
mod tally;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::producers::{Producer, Slot};
use self::tally::{SILENCE_MAX, Tally};
use crate::cost::CostSample;
use crate::latency::Latency;
use crate::produce::Protocol;
pub use crate::subscriber::PREFETCH;
use crate::subscriber::{Amqp, Kafka, Nats, Sdk, Subscriber, consume};
use crate::ticks::Ticks;

const MESSAGE_BYTES: usize = 1024;
/// How far unpaced producers may be ahead of the confirmed acknowledgements.
const LAG_MAX: u64 = 4 * PREFETCH as u64;
/// A broker is overloaded if it has not taken all messages of a fixed rate this long after the last was due.
const OVERDUE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathLoad {
    /// The messages are stored first. The time runs from the subscriber's start to the last confirmation.
    Backlog { messages: u64 },
    /// The producers send as fast as they can without leaving the subscriber behind. This finds the highest rate at
    /// which it keeps up.
    KeepUp,
    /// The same, with a transaction for each message.
    Transactions,
    /// An open loop: the messages are due at fixed times, however long earlier ones take.
    Fixed { per_second: u32 },
}

impl PathLoad {
    pub fn runs_over(self, protocol: Protocol) -> bool {
        match protocol {
            Protocol::Grpc | Protocol::Amqp | Protocol::Kafka => true,
            Protocol::MinimalGrpc | Protocol::Nats => self != Self::Transactions,
            Protocol::Remoting => false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct PathSpec<'a> {
    pub load: PathLoad,
    /// With `MinimalGrpc`, the subscriber is that of the Rust SDK.
    pub protocol: Protocol,
    pub endpoint: &'a str,
    pub topic: &'a str,
    /// Whether NATS and RabbitMQ get one acknowledgement for all messages up to the last, instead of one for each.
    pub has_cumulative_acks: bool,
    /// The servers, whose CPU time is counted.
    pub pids: &'a [u32],
    /// A backlog has neither a warm-up nor a duration.
    pub warm_up: Duration,
    pub duration: Duration,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PathReport {
    /// Those whose acknowledgement was confirmed during the measurement.
    pub messages: u64,
    pub seconds: f64,
    pub messages_per_second: f64,
    pub duplicates: u64,
    /// Only the program for the Java SDK repeats a call that failed.
    pub failed_calls: u64,
    /// The broker did not take the messages at the fixed rate.
    pub is_overloaded: bool,
    /// From the time when a send was due to the arrival. A backlog and an overloaded broker have none.
    pub latency: Option<Latency>,
    pub cpu_seconds_per_million: Option<f64>,
}

pub async fn run(spec: &PathSpec<'_>) -> anyhow::Result<PathReport> {
    let PathSpec { protocol, endpoint, topic, has_cumulative_acks, .. } = *spec;
    let slots = Producer::connect_all(protocol, endpoint, topic, spec.load == PathLoad::Transactions).await?;
    match protocol {
        Protocol::Grpc | Protocol::MinimalGrpc => measure(spec, slots, Sdk::connect(endpoint, topic)).await,
        Protocol::Nats => measure(spec, slots, Nats::connect(endpoint, topic, has_cumulative_acks)).await,
        Protocol::Amqp => measure(spec, slots, Amqp::connect(endpoint, topic, has_cumulative_acks)).await,
        Protocol::Kafka => measure(spec, slots, Kafka::connect(endpoint, topic, MESSAGE_BYTES)).await,
        Protocol::Remoting => bail!("there is no subscriber for the protocol {protocol:?}"),
    }
}

/// One end of the measurement.
struct Mark {
    at: Instant,
    confirmed: u64,
    cost: CostSample,
}

async fn measure<S: Subscriber>(
    spec: &PathSpec<'_>,
    slots: Vec<impl Slot>,
    subscribe: impl Future<Output = anyhow::Result<S>>,
) -> anyhow::Result<PathReport> {
    let tally = Tally::new()?;
    let mut sends = Sends { idle: slots, busy: JoinSet::new(), tally: &tally };
    let mark = || {
        anyhow::Ok(Mark {
            at: Instant::now(),
            confirmed: tally.confirmed(),
            cost: CostSample::take(spec.pids, None)?,
        })
    };
    let mut filled = None;
    if let PathLoad::Backlog { messages } = spec.load {
        for _ in 0..messages {
            sends.send(None).await?;
        }
        sends.finish().await?;
        filled = Some(mark()?);
    }
    let subscriber = subscribe.await.context("cannot subscribe")?;
    let load = async {
        if let Some(start) = filled {
            tally.wait_for_lag(0).await?;
            return Ok((start, mark()?, false));
        }
        let from = Instant::now() + spec.warm_up;
        tally.timed_from.set(Some(from));
        let mark_at = async |time| {
            sleep_until(time).await;
            mark()
        };
        let marked = tokio::try_join!(mark_at(from), mark_at(from + spec.duration), sends.run(spec))?;
        tally.wait_for_lag(0).await?;
        anyhow::Ok(marked)
    };
    let consumed = consume(&subscriber, |body| tally.arrive(body), |messages| tally.confirm(messages));
    let both = async {
        tokio::select! {
            biased;
            Err(error) = consumed => Err(error),
            marked = load => marked,
        }
    };
    // Tokio's budget would let this one task handle only 128 messages for each turn of hundreds of sends.
    let (start, end, is_overloaded) = tokio::task::unconstrained(both).await?;
    subscriber.close().await?;
    let (messages, seconds) = (end.confirmed - start.confirmed, (end.at - start.at).as_secs_f64());
    Ok(PathReport {
        messages,
        seconds,
        messages_per_second: messages as f64 / seconds,
        duplicates: tally.duplicates.get(),
        failed_calls: 0,
        is_overloaded,
        latency: tally.latency().filter(|_| !is_overloaded),
        cpu_seconds_per_million: start.cost.until(&end.cost, messages).cpu_seconds_per_million,
    })
}

struct Sends<'a, S> {
    idle: Vec<S>,
    busy: JoinSet<anyhow::Result<S>>,
    tally: &'a Tally,
}

impl<S: Slot> Sends<'_, S> {
    /// Sends during the warm-up and the measurement, and returns whether the broker was overloaded.
    async fn run(&mut self, spec: &PathSpec<'_>) -> anyhow::Result<bool> {
        let time = spec.warm_up + spec.duration;
        let end = Instant::now() + time;
        let mut is_overloaded = false;
        if let PathLoad::Fixed { per_second } = spec.load {
            let mut ticks = Ticks::start()?;
            for index in 0..u64::from(per_second) * time.as_millis() as u64 / 1000 {
                self.send(Some(ticks.due(index, per_second).await?)).await?;
                is_overloaded = Instant::now() > end + OVERDUE_MAX;
                if is_overloaded {
                    break;
                }
            }
        } else {
            while Instant::now() < end {
                self.tally.wait_for_lag(LAG_MAX - 1).await?;
                self.send(None).await?;
            }
        }
        self.finish().await?;
        Ok(is_overloaded)
    }

    /// Starts a send when a slot is free. That wait is part of the latency of a message that has a `due` time.
    async fn send(&mut self, due: Option<Instant>) -> anyhow::Result<()> {
        let mut slot = match self.idle.pop() {
            Some(slot) => slot,
            None => self.next_free().await?,
        };
        let body = self.tally.issue(due.unwrap_or_else(Instant::now));
        self.busy.spawn(async move { slot.send(body).await.map(|()| slot) });
        Ok(())
    }

    async fn next_free(&mut self) -> anyhow::Result<S> {
        let ended = timeout(SILENCE_MAX, self.busy.join_next()).await.context("no response to a send")?;
        ended.context("no send is in flight")??.context("a send failed")
    }

    async fn finish(&mut self) -> anyhow::Result<()> {
        while !self.busy.is_empty() {
            let slot = self.next_free().await?;
            self.idle.push(slot);
        }
        Ok(())
    }
}
