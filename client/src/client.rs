//! The entry point: connections shared by every producer and consumer made from it.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_proto::rocketmq::ClientType;
use tokio::time::Instant;

use crate::access_point::AccessPoints;
use crate::admin::Admin;
use crate::broadcast::{BroadcastConsumer, BroadcastOptions};
use crate::builder::ClientBuilder;
use crate::connection::Connections;
use crate::consumer::{ConsumerOptions, Filter, SimpleConsumer};
use crate::error::{ConnectError, NoAnswerInTime, PullError};
use crate::keys::KeyReader;
use crate::message::ReceivedHalf;
use crate::monitor::{ConnectionEvents, Monitor, Statistics};
use crate::options::ClientOptions;
use crate::producer::Producer;
use crate::pull::{PullConsumer, PullOptions};
use crate::session::{Role, Session};
use crate::tls::Identity;
use crate::token::BearerToken;
use crate::transaction::{Checker, Outcome, TransactionChecker, TransactionalProducer};

/// The name of the operation in errors.
pub(crate) const CONNECT: &str = "connect";
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The connections to a cluster, from which producers, consumers and [`Admin`] are created.
///
/// Cloning is cheap, and clones share the connections. Producers and consumers start background tasks, so
/// they must be created inside a tokio runtime.
#[derive(Clone)]
pub struct Client {
    pub(crate) connections: Arc<Connections>,
    pub(crate) options: ClientOptions,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Client {
    /// Returns a builder for a client of these access points: `host:port`, separated by `;` or `,`.
    ///
    /// Any broker or nameserver accepts every request. List several, so that the client can fail over.
    pub fn builder(access_points: impl Into<String>) -> ClientBuilder {
        ClientBuilder::new(access_points.into())
    }

    /// Connects to the first access point that accepts a connection within `options.total_deadline`. The
    /// others are connected when needed. [`Self::builder`] offers more settings.
    pub async fn connect(access_points: &str, options: ClientOptions) -> Result<Self, ConnectError> {
        Self::open(access_points, options, None, None, Arc::default()).await
    }

    pub(crate) async fn open(
        access_points: &str,
        options: ClientOptions,
        identity: Option<&Identity>,
        token: Option<BearerToken>,
        monitor: Arc<Monitor>,
    ) -> Result<Self, ConnectError> {
        let points: AccessPoints = access_points.parse()?;
        if !options.namespace.is_empty() {
            tracing::warn!(
                namespace = options.namespace,
                "LedgerMQ ignores the namespace; to separate topics and consumer groups, give them different names"
            );
        }
        let connections = Arc::new(Connections::new(&points, &options, identity, monitor)?.with_token(token));
        let started = Instant::now();
        let deadline = started + options.total_deadline;
        let mut attempts = 0u32;
        loop {
            let point = connections.preferred();
            attempts += 1;
            // A deadline of zero asks for one attempt.
            let connected = match options.total_deadline {
                Duration::ZERO => connections.get(point).await,
                _ => connections.get_by(point, deadline).await,
            };
            let error = match connected {
                Ok(_) => return Ok(Self { connections, options }),
                Err(error) => error,
            };
            connections.turn_away(point);
            if Instant::now() + CONNECT_PAUSE >= deadline {
                let elapsed = started.elapsed();
                let last = error.to_string();
                let throttled = 0;
                return Err(NoAnswerInTime { operation: CONNECT, attempts, throttled, elapsed, last }.into());
            }
            if (attempts as usize).is_multiple_of(connections.access_points()) {
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
        }
    }

    /// Also allows the names that Kafka allows for topics, such as `orders.eu`, for topics and consumer groups.
    /// RocketMQ clients cannot use such a topic.
    ///
    /// It applies to all clones of this client, and to the producers and consumers that are created afterwards.
    pub fn allow_kafka_names(&self) {
        self.connections.allow_kafka_names();
    }

    /// Subscribes to the connection events that occur from now on.
    pub fn events(&self) -> ConnectionEvents {
        self.connections.monitor().subscribe()
    }

    /// Returns the counters of this client and all its producers and consumers.
    pub fn statistics(&self) -> Statistics {
        self.connections.counters().read()
    }

    /// Creates a producer that sends one request for each call. Keep and clone it, because each new producer
    /// registers with the cluster and has its own FIFO order.
    pub fn producer(&self) -> Producer {
        let role = Role {
            client_type: ClientType::Producer,
            group: None,
            subscriptions: Vec::new(),
            long_polling: Duration::ZERO,
            topics: Vec::new(),
            checker: None,
        };
        Producer::new(Session::start(self.connections.clone(), self.options.clone(), role))
    }

    /// Creates a producer of transactional messages for `topics`. The cluster asks the checker about
    /// undecided transactions of these topics, including those of other producers.
    pub fn transactional_producer(
        &self,
        topics: impl IntoIterator<Item = impl Into<String>>,
        checker: impl TransactionChecker,
    ) -> TransactionalProducer {
        self.checked_producer(topics, Checker::blocking(checker))
    }

    /// Creates a transactional producer whose checker is an async function, for example one that queries a
    /// database.
    ///
    /// Up to 64 checks run concurrently. A check that panics or exceeds the client's total deadline counts as
    /// [`Outcome::Unknown`].
    pub fn transactional_producer_async<F, Fut>(
        &self,
        topics: impl IntoIterator<Item = impl Into<String>>,
        checker: F,
    ) -> TransactionalProducer
    where
        F: Fn(ReceivedHalf) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Outcome> + Send + 'static,
    {
        self.checked_producer(topics, Checker::asynchronous(checker, self.options.total_deadline))
    }

    fn checked_producer(
        &self,
        topics: impl IntoIterator<Item = impl Into<String>>,
        checker: Checker,
    ) -> TransactionalProducer {
        let role = Role {
            client_type: ClientType::Producer,
            group: None,
            subscriptions: Vec::new(),
            long_polling: Duration::ZERO,
            topics: topics.into_iter().map(Into::into).collect(),
            checker: Some(checker),
        };
        let session = Session::start(self.connections.clone(), self.options.clone(), role);
        TransactionalProducer::new(Producer::new(session))
    }

    /// Creates a consumer with explicit receive and acknowledge calls.
    pub fn simple_consumer(&self, options: ConsumerOptions) -> SimpleConsumer {
        let role = Role {
            client_type: ClientType::SimpleConsumer,
            group: Some(options.group.clone()),
            subscriptions: options.subscriptions.clone(),
            long_polling: options.await_duration,
            topics: Vec::new(),
            checker: None,
        };
        let session = Session::start(self.connections.clone(), self.options.clone(), role);
        SimpleConsumer::new(session, options)
    }

    /// Creates a consumer that reads queues by offset.
    pub fn pull_consumer(&self, options: PullOptions) -> PullConsumer {
        self.puller(options, Vec::new())
    }

    /// Creates a consumer that receives every message of a topic, independently of the other instances of its
    /// group.
    pub async fn broadcast_consumer(
        &self,
        options: BroadcastOptions,
    ) -> Result<BroadcastConsumer, PullError> {
        let pull = PullOptions::new(options.consumer_group())
            .filter(options.filter.clone())
            .await_duration(options.await_duration)
            .start(options.start);
        let subscriptions = vec![(options.topic.clone(), options.filter.clone())];
        BroadcastConsumer::start(self.puller(pull, subscriptions), options).await
    }

    fn puller(&self, options: PullOptions, subscriptions: Vec<(String, Filter)>) -> PullConsumer {
        let role = Role {
            client_type: ClientType::PullConsumer,
            group: Some(options.group.clone()),
            subscriptions,
            long_polling: options.await_duration,
            topics: Vec::new(),
            checker: None,
        };
        let session = Session::start(self.connections.clone(), self.options.clone(), role);
        PullConsumer::new(session, options)
    }

    /// Creates a reader for the latest message of a key.
    pub fn key_reader(&self) -> KeyReader {
        let role = Role {
            client_type: ClientType::Unspecified,
            group: None,
            subscriptions: Vec::new(),
            long_polling: Duration::ZERO,
            topics: Vec::new(),
            checker: None,
        };
        KeyReader { session: Session::new(self.connections.clone(), self.options.clone(), role) }
    }

    /// Returns the interface for administration.
    pub fn admin(&self) -> Admin {
        Admin::new(self.connections.clone(), self.options.clone())
    }
}
