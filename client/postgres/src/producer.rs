//! Begins transactions, and answers the broker's checks for as long as it lives.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use ledgermq_client::{Client, MessageIdSource, ReceivedHalf, TransactionalProducer};
use sqlx::PgPool;

use crate::checker::{CheckCounts, Checker};
use crate::error::{Error, Result};
use crate::marker::SET_OPEN;
use crate::schema;
use crate::transaction::Transaction;

/// Sends messages as part of database transactions. Clones are cheap, and are the same producer.
///
/// While it lives, a producer also answers the broker's checks for its topics, including checks of transactions that
/// other instances of the application began. For this it opens up to two connections beside the pool.
#[derive(Clone)]
pub struct Producer {
    pool: PgPool,
    topics: Arc<BTreeSet<String>>,
    pub(crate) halves: TransactionalProducer,
    pub(crate) checker: Arc<Checker>,
    pub(crate) message_ids: MessageIdSource,
}

impl Producer {
    /// Creates a producer for topics of the type `TRANSACTION`.
    ///
    /// Fails with [`Error::NoSchema`] unless [`create_schema`](crate::create_schema) has run.
    pub async fn new(
        client: &Client,
        pool: PgPool,
        topics: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self> {
        let topics: BTreeSet<String> = topics.into_iter().map(Into::into).collect();
        if !schema::exists(&mut *pool.acquire().await?).await? {
            return Err(Error::NoSchema);
        }
        let checker = Arc::new(Checker::new(pool.clone()));
        let answering = Arc::clone(&checker);
        let halves = client.transactional_producer_async(topics.clone(), move |half: ReceivedHalf| {
            let checker = Arc::clone(&answering);
            async move { checker.answer(&half).await }
        });
        Ok(Self { pool, topics: Arc::new(topics), halves, checker, message_ids: MessageIdSource::default() })
    }

    /// Begins a database transaction on a connection of the pool.
    pub async fn begin(&self) -> Result<Transaction> {
        self.begin_with("BEGIN").await
    }

    /// Begins a database transaction with a statement such as `BEGIN ISOLATION LEVEL SERIALIZABLE`.
    pub async fn begin_with(&self, statement: impl Into<Cow<'static, str>>) -> Result<Transaction> {
        // The line break ends a comment.
        let statement = format!("{}\n; {SET_OPEN}", statement.into());
        Ok(Transaction::new(self.pool.begin_with(statement).await?, self.clone()))
    }

    /// Returns how this producer has answered checks, for the application's metrics.
    pub fn check_counts(&self) -> CheckCounts {
        self.checker.counts()
    }

    /// Stops answering checks, and tells the broker so. This affects all clones, and leaves the pool open.
    pub async fn close(self) {
        self.halves.close().await;
    }

    pub(crate) fn require_topic(&self, topic: &str) -> Result<()> {
        if self.topics.contains(topic) {
            Ok(())
        } else {
            Err(Error::UnlistedTopic { topic: topic.to_owned() })
        }
    }
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer").field("topics", &self.topics).finish_non_exhaustive()
    }
}
