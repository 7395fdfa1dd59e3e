//! The idempotent consumer.

use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_client::ReceivedMessage;
use ledgermq_postgres::{Error, Inbox, create_schema, purge};
use sqlx::{Executor as _, PgPool};

use crate::support::bank::number;
use crate::support::eventually;
use crate::support::postgres::Postgres;

fn message(topic: &str, id: &str, body: &'static str) -> ReceivedMessage {
    ReceivedMessage {
        message_id: id.to_owned(),
        topic: topic.to_owned(),
        body: body.into(),
        tag: None,
        keys: Vec::new(),
        properties: Default::default(),
        receipt_handle: String::new(),
        delivery_attempt: 1,
        priority: None,
        lite_topic: None,
        broker: String::new(),
        queue_id: 0,
        queue_offset: 0,
        born_timestamp_ms: 0,
        store_timestamp_ms: 0,
    }
}

async fn is_new(pool: &PgPool, group: &str, message: &ReceivedMessage) -> bool {
    let mut transaction = pool.begin().await.unwrap();
    let is_new = Inbox::new(group).record(&mut transaction, message).await.unwrap();
    transaction.commit().await.unwrap();
    is_new
}

#[tokio::test]
async fn a_message_is_new_until_a_transaction_that_recorded_it_commits() {
    let Some(postgres) = Postgres::shared().await else { return };
    let pool = PgPool::connect(&postgres.create_database().await).await.unwrap();
    for created in join_all([(); 4].map(|()| create_schema(&pool))).await {
        created.unwrap();
    }
    let inbox = Inbox::new("billing");
    let outside = inbox.record(&mut pool.acquire().await.unwrap(), &message("orders", "1", "a")).await;
    assert!(matches!(outside, Err(Error::NoTransaction)), "{outside:?}");

    // A second delivery waits for the outcome of the first.
    for (id, first_commits) in [("1", true), ("2", false)] {
        let message = message("orders", id, "a");
        let mut first = pool.begin().await.unwrap();
        first.execute("SET LOCAL synchronous_commit = off").await.unwrap();
        assert!(inbox.record(&mut first, &message).await.unwrap());
        let durability: String =
            sqlx::query_scalar("SHOW synchronous_commit").fetch_one(&mut *first).await.unwrap();
        assert_eq!(durability, "on");
        // Another instance that starts now does not wait for this transaction.
        create_schema(&pool).await.unwrap();
        let end_first = async {
            let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
            eventually("the second delivery to wait", async || number(&pool, waiting).await == 1).await;
            if first_commits { first.commit().await.unwrap() } else { first.rollback().await.unwrap() }
        };
        let (second_is_new, ()) = tokio::join!(is_new(&pool, "billing", &message), end_first);
        assert_eq!(second_is_new, !first_commits);
    }

    assert!(is_new(&pool, "shipping", &message("orders", "1", "a")).await, "another consumer group");
    assert!(is_new(&pool, "billing", &message("refunds", "1", "a")).await, "another topic");
    assert!(is_new(&pool, "billing", &message("orders", "1", "b")).await, "another body");

    let with = |change: fn(&mut ReceivedMessage)| {
        let mut other = message("orders", "1", "a");
        change(&mut other);
        other
    };
    for other in [
        with(|other| other.tag = Some("paid".into())),
        with(|other| other.keys = vec!["paid".into()]),
        with(|other| other.properties = [("state".into(), "paid".into())].into()),
    ] {
        assert!(is_new(&pool, "billing", &other).await, "loss of {other:?}");
        assert!(!is_new(&pool, "billing", &other).await, "duplicate of {other:?}");
    }
    let traced = with(|other| other.properties = [("traceparent".into(), "00-1".into())].into());
    assert!(!is_new(&pool, "billing", &traced).await, "duplicate with another trace");

    // An earlier release and this one see each other's records.
    let earlier = "INSERT INTO ledgermq.received_messages
        SELECT 'billing', 'orders', unnest(ARRAY['1', '3']), decode(md5('a'), 'hex') ON CONFLICT DO NOTHING";
    assert_eq!(pool.execute(earlier).await.unwrap().rows_affected(), 1);
    let tagged = ReceivedMessage { tag: Some("paid".into()), ..message("orders", "3", "a") };
    assert!(!is_new(&pool, "billing", &tagged).await, "duplicate after an upgrade");

    // More than one batch of old records.
    let old = "INSERT INTO ledgermq.received_messages SELECT 'old', 't', generate_series(1, 10001), '', now() - interval '2 days'";
    pool.execute(old).await.unwrap();
    assert_eq!(purge(&pool, Duration::from_secs(24 * 60 * 60)).await.unwrap().received, 10_001);
    assert!(!is_new(&pool, "billing", &message("orders", "1", "a")).await, "a recent record is kept");
}
