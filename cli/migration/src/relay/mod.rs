//! Copies messages between two clusters that speak RocketMQ's remoting protocol, in either direction: RocketMQ
//! and LedgerMQ both do. The design is in ADR 0048.
//!
//! ```text
//! source ──pull──► one task for each queue ──send──► its queue at the destination
//!    ▲                        │
//!    └──── checkpoint, as the consumer group `LEDGERMQ_RELAY_TO_<cluster>` ─────┘
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `supervisor` | finds queues, transfers offsets and measures the backlog, in rounds |
//! | `topics` | which topics are copied, and to which queues |
//! | `resume` | where the copy of a queue continues |
//! | `copy` | one queue: pull, mark, send, checkpoint |
//! | `marks` | the properties of a copy |
//! | `originals` | recognizes messages that came from the destination |
//! | `places` | translates the offsets of a consumer group |
//! | `pending` | counts delayed messages, scheduled retries and half messages |
//! | `report` | the line of progress |
//! | [`verify`] | compares both clusters |
//! | `remote` | the requests |
//!
//! Invariants:
//!
//! - The messages of a queue are sent one at a time, each after the one before was acknowledged. A source queue
//!   keeps the destination queue that has its copies.
//! - A message is skipped only if the destination has its original, or has expired it since an earlier run.
//! - The report says "0 left" only if every part of the backlog was just measured and is zero.
//!
//! | Failure | What happens |
//! |---|---|
//! | a broker or name server is gone, busy or a replica | the request is retried at the current route; the backlog is unknown |
//! | the destination rejects a message | the relay ends and names the message: to skip it would lose it |
//! | the source deleted messages before they were copied | the copy continues; the relay reports them and ends with an error |
//! | a source queue went back | the copy continues behind the last message that both clusters have |
//! | the relay is started twice | both copy; LedgerMQ deduplicates within its window, RocketMQ does not |

mod copy;
mod marks;
mod originals;
mod pending;
mod places;
mod remote;
mod report;
mod resume;
mod supervisor;
#[cfg(test)]
mod tests;
mod topics;
pub mod verify;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_remoting::codes::response;
use ledgermq_remoting_client::cluster::{Cluster, ClusterError, Queue};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::pending::Pending;
use self::remote::RemoteQueue;
use self::report::{Backlog, Counters, Report};
use self::supervisor::{STALL_TIMEOUT, Supervisor};

/// An older measurement is not reported.
const BACKLOG_VALID_FOR: Duration = Duration::from_secs(10);
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default)]
pub struct Options {
    pub topics: Vec<String>,
    /// Consumer groups whose offsets, retries and dead letters are transferred.
    pub groups: Vec<String>,
    /// Source brokers that must be in the routes. If empty: those from which the destination has copies.
    pub brokers: Vec<String>,
    /// Ends when nothing is left to copy.
    pub until_level: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("the message at {place} cannot be copied: {reason}")]
    Message { place: String, reason: String },
    #[error("{error}; create the relay's consumer group {group} in that cluster")]
    NoGroup { group: String, error: ClusterError },
    #[error(
        "messages are pending at the source ({0}); run the relay again when they are due, or leave it running"
    )]
    Pending(Pending),
    #[error("{0} messages expired at the source before they were copied; the log names their queues")]
    Expired(u64),
    #[error("no progress for {STALL_TIMEOUT:?}: {0}")]
    Stalled(String),
}

pub struct Relay {
    source: Cluster,
    destination: Cluster,
    options: Options,
    /// The consumer group under which the relay pulls and commits.
    group: OnceLock<String>,
    counters: Counters,
    backlog: Mutex<Option<(Instant, Backlog)>>,
    pub stopping: CancellationToken,
}

/// The consumer group of a relay to this cluster.
async fn relay_group(destination: &Cluster) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '_' };
    format!("LEDGERMQ_RELAY_TO_{}", destination.name().await.chars().map(allowed).collect::<String>())
}

impl Relay {
    pub fn new(source: Cluster, destination: Cluster, options: Options) -> Self {
        Self {
            source,
            destination,
            options,
            group: OnceLock::new(),
            counters: Counters::default(),
            backlog: Mutex::default(),
            stopping: CancellationToken::new(),
        }
    }

    /// Returns when the relay was stopped, has failed, or is done with [`Options::until_level`].
    pub fn run(self: &Arc<Self>) -> BoxFuture<'_, Result<(), RelayError>> {
        Box::pin(async move {
            self.connect().await?;
            let mut supervisor = Supervisor::new(Arc::clone(self));
            let ended = self.stopping.run_until_cancelled(supervisor.run()).await;
            self.stopping.cancel();
            let joined = supervisor.join().await;
            if !matches!(ended, Some(Ok(()) | Err(RelayError::Pending(_)))) {
                self.publish(Backlog::unknown("the last measurement failed"));
                // Its failure is in the report.
                let _ = timeout(LAST_ROUND_TIMEOUT, supervisor.round()).await;
            }
            ended.unwrap_or(Ok(())).and(joined)?;
            match self.counters.expired.load(Ordering::Relaxed) {
                0 => Ok(()),
                expired => Err(RelayError::Expired(expired)),
            }
        })
    }

    /// One line that says what is copied and what is left.
    pub fn report(&self) -> String {
        let backlog = match &*self.backlog.lock() {
            Some((at, backlog)) if at.elapsed() < BACKLOG_VALID_FOR => backlog.clone(),
            _ => Backlog::unknown("there is no recent measurement"),
        };
        Report { counters: &self.counters, backlog }.to_string()
    }

    fn publish(&self, backlog: Backlog) {
        *self.backlog.lock() = Some((Instant::now(), backlog));
    }

    /// Fails unless both clusters have the named topics.
    async fn connect(&self) -> Result<(), ClusterError> {
        for topic in &self.options.topics {
            self.source.queues(topic).await?;
            self.destination.queues(topic).await?;
        }
        let group = relay_group(&self.destination).await;
        self.group.get_or_init(|| group);
        Ok(())
    }

    fn group(&self) -> &str {
        self.group.get().expect("`connect` runs before any request about a queue")
    }

    fn at_source<'a>(&'a self, topic: &'a str, queue: &'a Queue) -> RemoteQueue<'a> {
        RemoteQueue { cluster: &self.source, reader: self.group(), topic, routed_by: topic, queue }
    }

    fn at_destination<'a>(&'a self, topic: &'a str, queue: &'a Queue) -> RemoteQueue<'a> {
        RemoteQueue { cluster: &self.destination, ..self.at_source(topic, queue) }
    }

    /// Returns an error that a retry may fix, and fails if the cluster does not create consumer groups on demand.
    fn unless_group_is_missing(&self, error: ClusterError) -> Result<ClusterError, RelayError> {
        if error.code() == Some(response::SUBSCRIPTION_GROUP_NOT_EXIST) {
            return Err(RelayError::NoGroup { group: self.group().to_owned(), error });
        }
        Ok(error)
    }

    /// One sentence for each source broker that is expected and in no route.
    fn missing_brokers(&self, earlier: &BTreeSet<String>, routed: BTreeSet<String>) -> Vec<String> {
        let named: BTreeSet<String> = self.options.brokers.iter().cloned().collect();
        let expected = if named.is_empty() { earlier } else { &named };
        let missing = expected.difference(&routed).map(|broker| {
            format!(
                "broker {broker} is missing from the source's routes: start it, or list the remaining \
                 brokers with --from-broker"
            )
        });
        missing.collect()
    }
}
