//! The rows of the failure table of `ledgermq-postgres`: a message is delivered if and only if its transaction commits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use ledgermq_client::proto::admin::EndTransactionRequest;
use ledgermq_client::proto::rocketmq::TransactionResolution;
use ledgermq_client::{Client, ClientOptions, ConsumerOptions, Message, Outcome, ReceivedHalf};
use ledgermq_postgres::{Error, Producer, Transaction, create_schema, purge};
use ledgermq_testing::{Cluster, TopicType};
use sqlx::postgres::{PgConnectOptions, PgPoolOptions};
use sqlx::{Executor as _, PgPool};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Notify;

use crate::support::postgres::{CommitGate, Postgres, SOCKET};
use crate::support::{self, all_decided, eventually, undecided};

const TOPIC: &str = "orders";

struct Shop {
    cluster: Cluster,
    /// The test's own pool.
    pool: PgPool,
    postgres: Arc<Postgres>,
}

impl Shop {
    async fn start() -> Option<Self> {
        let postgres = Postgres::shared().await?;
        let pool = PgPool::connect(&postgres.create_database().await).await.unwrap();
        create_schema(&pool).await.unwrap();
        pool.execute("CREATE TABLE orders (id text UNIQUE INITIALLY DEFERRED)").await.unwrap();
        let cluster = support::cluster(200).await;
        cluster.create_topic(TOPIC, TopicType::Transaction).await.unwrap();
        Some(Self { cluster, pool, postgres })
    }

    fn connect_options(&self) -> PgConnectOptions {
        self.pool.connect_options().as_ref().clone()
    }

    async fn producer(&self, pool: PgPool) -> Producer {
        Producer::new(self.cluster.client(), pool, [TOPIC]).await.unwrap()
    }

    /// Asserts that the table and the topic both have exactly these orders, each once.
    async fn assert_orders(&self, expected: &[&str]) {
        all_decided(&self.cluster).await;
        let query = sqlx::query_scalar("SELECT id FROM orders ORDER BY id");
        let stored: Vec<String> = query.fetch_all(&self.pool).await.unwrap();
        assert_eq!(stored, expected, "in the database");

        // The topic has one queue, so every earlier message is received before this one.
        let client = self.cluster.client();
        let last = client.transactional_producer([TOPIC], |_: &ReceivedHalf| Outcome::Unknown);
        last.send(order("last")).await.unwrap().commit().await.unwrap();
        let options = ConsumerOptions::new("reader").subscribe(TOPIC, "*");
        let consumer = client.simple_consumer(options.invisible_duration(Duration::from_secs(600)));
        let mut delivered = Vec::new();
        eventually("the last message", async || {
            let messages = consumer.receive(32).await.unwrap_or_default();
            delivered.extend(messages.into_iter().map(|message| message.message_id));
            delivered.iter().any(|id| id == "last")
        })
        .await;
        delivered.retain(|id| id != "last");
        delivered.sort();
        assert_eq!(delivered, expected, "delivered");
    }
}

fn order(id: &str) -> Message {
    Message::new(TOPIC, "placed").id(id)
}

async fn insert(connection: &mut sqlx::PgConnection, id: &str) {
    sqlx::query("INSERT INTO orders VALUES ($1)").bind(id).execute(connection).await.unwrap();
}

async fn place(producer: &Producer, id: &str) -> Transaction {
    let mut transaction = producer.begin().await.unwrap();
    insert(&mut transaction, id).await;
    transaction.send(order(id)).await.unwrap();
    transaction
}

/// As if the process died right after COMMIT: the broker is not told.
async fn commit_and_die(mut transaction: Transaction) {
    transaction.execute("COMMIT").await.unwrap();
}

#[tokio::test]
async fn checks_wait_for_running_transactions_at_every_isolation_level_with_an_exhausted_pool() {
    let Some(shop) = Shop::start().await else { return };
    let options = shop.connect_options().options([("default_transaction_isolation", "serializable")]);
    let producer = shop.producer(PgPoolOptions::new().max_connections(9).connect_lazy_with(options)).await;
    let mut running = Vec::new();
    for (number, level) in (1..).zip(["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]) {
        for end in ["commit", "die", "drop"] {
            let mut transaction =
                producer.begin_with(format!("BEGIN ISOLATION LEVEL {level}")).await.unwrap();
            let id = format!("{end}-{number}");
            // The application has written nothing yet.
            transaction.send(order(&id)).await.unwrap();
            running.push((end, id, transaction));
        }
    }
    let before = producer.check_counts().running;
    eventually("checks of the running transactions", async || {
        let counts = producer.check_counts();
        assert_eq!((counts.committed, counts.rolled_back), (0, 0), "a running transaction was decided");
        counts.running >= before + 18
    })
    .await;
    assert_eq!(undecided(&shop.cluster).await.len(), 9);

    for (end, id, mut transaction) in running {
        insert(&mut transaction, &id).await;
        match end {
            "commit" => transaction.commit().await.unwrap(),
            "die" => commit_and_die(transaction).await,
            _ => drop(transaction),
        }
    }
    shop.assert_orders(&["commit-1", "commit-2", "commit-3", "die-1", "die-2", "die-3"]).await;
    let counts = producer.check_counts();
    assert!(counts.committed >= 3 && counts.rolled_back >= 3, "{counts:?}");
}

#[tokio::test]
async fn messages_follow_savepoints_and_every_kind_of_rollback() {
    let Some(shop) = Shop::start().await else { return };
    let producer = shop.producer(shop.pool.clone()).await;

    let mut transaction = place(&producer, "kept").await;
    let mut released = transaction.savepoint().await.unwrap();
    insert(&mut released, "released").await;
    released.send(order("released")).await.unwrap();
    let mut nested = released.savepoint().await.unwrap();
    nested.send(order("nested")).await.unwrap();
    nested.rollback().await.unwrap();
    released.release().await.unwrap();
    transaction.savepoint().await.unwrap().send(order("dropped")).await.unwrap();
    transaction.execute("SAVEPOINT raw").await.unwrap();
    transaction.send(order("raw")).await.unwrap();
    transaction.execute("ROLLBACK TO SAVEPOINT raw").await.unwrap();
    transaction.commit().await.unwrap();

    place(&producer, "rolled-back").await.rollback().await.unwrap();

    // PostgreSQL would answer this COMMIT with a rollback, and without an error.
    let mut aborted = place(&producer, "aborted").await;
    aborted.execute("SELECT 1 / 0").await.unwrap_err();
    assert!(matches!(aborted.commit().await, Err(Error::Database(_))));

    // COMMIT itself fails, and the retry uses the same message id.
    let mut violating = place(&producer, "retried").await;
    insert(&mut violating, "kept").await;
    assert!(matches!(violating.commit().await, Err(Error::Database(_))));
    place(&producer, "retried").await.commit().await.unwrap();

    // Write skew: the second serializable transaction fails at COMMIT.
    let mut skewed = Vec::new();
    for id in ["skew-1", "skew-2"] {
        let mut transaction = producer.begin_with("BEGIN ISOLATION LEVEL SERIALIZABLE").await.unwrap();
        transaction.execute("SELECT count(*) FROM orders").await.unwrap();
        insert(&mut transaction, id).await;
        transaction.send(order(id)).await.unwrap();
        skewed.push(transaction);
    }
    skewed.remove(0).commit().await.unwrap();
    let error = skewed.remove(0).commit().await.unwrap_err();
    let Error::Database(sqlx::Error::Database(failure)) = &error else { panic!("{error}") };
    assert_eq!(failure.code().as_deref(), Some("40001"));

    for (id, unsendable) in [("unlisted", Message::new("other", "body")), ("empty", Message::new(TOPIC, ""))]
    {
        let mut transaction = place(&producer, id).await;
        let error = transaction.send(unsendable).await.unwrap_err();
        assert!(matches!(error, Error::UnlistedTopic { .. } | Error::Send(_)), "{error}");
        transaction.send(order("after-a-failure")).await.unwrap();
        assert!(matches!(transaction.commit().await, Err(Error::IncompleteSend)));
    }
    let mut cancelled = place(&producer, "cancelled").await;
    assert!(cancelled.send(order("cancelled-send")).now_or_never().is_none());
    assert!(matches!(cancelled.commit().await, Err(Error::IncompleteSend)));

    shop.assert_orders(&["kept", "released", "retried", "skew-1"]).await;

    // Another checker of the topic wrongly rolls a running transaction back.
    let overruled = place(&producer, "overruled").await;
    let _wrong = shop.cluster.client().transactional_producer([TOPIC], |_: &ReceivedHalf| Outcome::Rollback);
    producer.close().await;
    eventually("the wrong rollback", async || undecided(&shop.cluster).await.is_empty()).await;
    let error = overruled.commit().await.unwrap_err();
    assert!(matches!(&error, Error::NotPublished { message_id, .. } if message_id == "overruled"), "{error}");
}

#[tokio::test]
async fn a_check_delivers_the_message_if_the_database_or_the_broker_is_lost_during_commit() {
    let Some(shop) = Shop::start().await else { return };
    CommitGate::install(&shop.pool).await;
    let (folder, disconnect) = (tempfile::tempdir().unwrap(), Arc::new(Notify::new()));
    let listener = UnixListener::bind(folder.path().join(SOCKET)).unwrap();
    let (server, signal) = (shop.postgres.socket_folder().join(SOCKET), Arc::clone(&disconnect));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (mut server, signal) = (UnixStream::connect(&server).await.unwrap(), Arc::clone(&signal));
            tokio::spawn(async move {
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                    () = signal.notified() => {}
                }
            });
        }
    });
    let proxied = shop.connect_options().socket(folder.path()).application_name("shop");
    let producer = shop.producer(PgPool::connect_lazy_with(proxied)).await;

    let mut gate = CommitGate::close(&shop.pool, "shop").await;
    let transaction = place(&producer, "connection-lost").await;
    let lose_connection = async {
        gate.until_a_commit_waits().await;
        disconnect.notify_waiters();
    };
    let (outcome, ()) = tokio::join!(transaction.commit(), lose_connection);
    assert!(matches!(outcome, Err(Error::CommitUnknown(_))), "{outcome:?}");
    assert_eq!(undecided(&shop.cluster).await, ["connection-lost"]);
    gate.open().await;

    let options = ClientOptions { total_deadline: Duration::from_secs(1), ..ClientOptions::default() };
    let client = Client::connect(&shop.cluster.access_points(), options).await.unwrap();
    let impatient = Producer::new(&client, shop.pool.clone(), [TOPIC]).await.unwrap();
    let mut sent = None;
    eventually("a send within the short deadline", async || {
        let mut transaction = impatient.begin().await.unwrap();
        insert(&mut transaction, "broker-lost").await;
        sent = transaction.send(order("broker-lost")).await.ok().map(|_| transaction);
        sent.is_some()
    })
    .await;
    for node in shop.cluster.nodes() {
        shop.cluster.kill(node).await;
    }
    sent.unwrap().commit().await.unwrap();
    for node in shop.cluster.nodes() {
        shop.cluster.restart(node).await.unwrap();
    }
    shop.assert_orders(&["broker-lost", "connection-lost"]).await;
}

#[tokio::test]
async fn a_check_is_not_answered_without_evidence() {
    let Some(shop) = Shop::start().await else { return };
    let pool = PgPool::connect_lazy_with(shop.connect_options());
    let sender = shop.producer(pool.clone()).await;
    let mut transactions = Vec::new();
    for _ in 0..3 {
        transactions.push(sender.begin().await.unwrap());
    }
    // From now on the sender cannot open a connection, so it cannot answer a check.
    pool.set_connect_options(shop.connect_options().database("missing"));
    for (transaction, id) in transactions.iter_mut().zip(["purged", "committed", "dropped"]) {
        insert(transaction, id).await;
        transaction.send(order(id)).await.unwrap();
    }
    commit_and_die(transactions.remove(0)).await;
    assert_eq!(purge(&shop.pool, Duration::from_secs(3600)).await.unwrap().sent, 0);
    assert_eq!(purge(&shop.pool, Duration::ZERO).await.unwrap().sent, 1);
    commit_and_die(transactions.remove(0)).await;
    drop(transactions);

    let other_pool = PgPool::connect(&shop.postgres.create_database().await).await.unwrap();
    let no_schema = Producer::new(shop.cluster.client(), other_pool.clone(), [TOPIC]).await;
    assert!(matches!(no_schema, Err(Error::NoSchema)), "{no_schema:?}");
    create_schema(&other_pool).await.unwrap();
    let mut ignorant = sender;
    for pool in [other_pool, shop.pool.clone()] {
        eventually("checks that cannot be answered", async || {
            let counts = ignorant.check_counts();
            assert_eq!((counts.committed, counts.rolled_back), (0, 0));
            counts.failed >= 3
        })
        .await;
        ignorant.close().await;
        ignorant = shop.producer(pool).await;
    }

    // The last producer has the right database.
    let producer = ignorant;
    eventually("the two checks that have evidence", async || {
        undecided(&shop.cluster).await.len() <= 1 && producer.check_counts().failed > 0
    })
    .await;
    assert_eq!(undecided(&shop.cluster).await, ["purged"]);

    // An operator finds the order in the database, and commits its message.
    let admin = shop.cluster.client().admin();
    let open = admin.list_transactions(Default::default()).await.unwrap().transactions.remove(0);
    let commit = EndTransactionRequest {
        transaction_id: open.transaction_id,
        decision: TransactionResolution::Commit.into(),
    };
    admin.end_transaction(commit).await.unwrap();
    shop.assert_orders(&["committed", "purged"]).await;
}

#[tokio::test]
async fn only_the_transaction_that_began_commits_and_only_its_database_rolls_back() {
    let Some(shop) = Shop::start().await else { return };
    let producer = shop.producer(shop.pool.clone()).await;

    let mut aborted = place(&producer, "aborted").await;
    aborted.execute("SELECT 1 / 0").await.unwrap_err();
    aborted.savepoint().await.unwrap_err();
    aborted.execute("INSERT INTO orders VALUES ('outside')").await.unwrap_err();
    aborted.commit().await.unwrap_err();

    let mut ended = place(&producer, "ended").await;
    ended.execute("ROLLBACK").await.unwrap();
    assert!(matches!(ended.send(order("late")).await, Err(Error::TransactionEnded)));
    assert!(matches!(ended.commit().await, Err(Error::TransactionEnded)));

    let mut replaced = place(&producer, "replaced").await;
    replaced.execute("ROLLBACK; BEGIN").await.unwrap();
    assert!(matches!(replaced.commit().await, Err(Error::TransactionEnded)));
    all_decided(&shop.cluster).await;

    let copy = PgPool::connect(&shop.postgres.create_database().await).await.unwrap();
    create_schema(&copy).await.unwrap();
    let id = sqlx::query_scalar("SELECT database_id::text FROM ledgermq.state");
    let id: String = id.fetch_one(&shop.pool).await.unwrap();
    sqlx::query("UPDATE ledgermq.state SET database_id = $1::uuid").bind(id).execute(&copy).await.unwrap();
    let running = place(&producer, "kept").await;
    producer.close().await;
    let neighbour = shop.producer(copy).await;
    eventually("a check in the copy", async || neighbour.check_counts() != Default::default()).await;
    assert_eq!(neighbour.check_counts().rolled_back, 0, "loss of the original's message");
    running.commit().await.unwrap();
    shop.assert_orders(&["kept"]).await;
}
