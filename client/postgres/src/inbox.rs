//! The idempotent consumer.
//!
//! A message has two rows. In one, `body_md5` is the MD5 of the body; in the other, the MD5 of the metadata follows it.
//! Earlier releases read and write only the first, so they can run beside this one. A first row without any second
//! row is theirs, and stands for every message with that id and body.

use ledgermq_client::ReceivedMessage;
use md5::{Digest as _, Md5};
use sqlx::{Connection as _, PgConnection, Row as _};

use crate::error::{Error, Result};

/// With `synchronous_commit = off`, a crash of the database could undo the effect of an acknowledged message.
const RECORD: &str = "
    WITH of_body AS (
        INSERT INTO ledgermq.received_messages (consumer_group, topic, message_id, body_md5) VALUES ($1, $2, $3, $4)
        ON CONFLICT DO NOTHING RETURNING 1
    )
    INSERT INTO ledgermq.received_messages (consumer_group, topic, message_id, body_md5)
    SELECT $1, $2, $3, $4 || $5 WHERE $6 OR EXISTS (SELECT FROM of_body)
    ON CONFLICT DO NOTHING
    RETURNING
        CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END";

/// A statement of its own, which sees the rows of a transaction that [`RECORD`] has waited for.
const HAS_OTHER_METADATA: &str = "
    SELECT EXISTS (SELECT FROM ledgermq.received_messages
        WHERE (consumer_group, topic, message_id) = ($1, $2, $3)
            AND body_md5 > $4 AND substr(body_md5, 1, 16) = $4 AND body_md5 <> $4 || $5)";

/// Properties that the SDK or the broker set again for each send or delivery of one message.
const WRITTEN_ANEW: [&str; 9] = [
    "traceparent",
    "tracestate",
    crate::marker::PROPERTY,
    "__transactionId__",
    "TRANSACTION_CHECK_TIMES",
    "dlq.origin.topic",
    "dlq.origin.message-id",
    "dlq.reason",
    "dlq.attempts",
];

/// Records received messages in the database, so that a message that is delivered several times is applied once.
///
/// ```no_run
/// # use ledgermq_client::ReceivedMessage;
/// # use ledgermq_postgres::{Inbox, Result};
/// async fn handle(inbox: &Inbox, pool: &sqlx::PgPool, message: &ReceivedMessage) -> Result<()> {
///     let mut transaction = pool.begin().await?;
///     if inbox.record(&mut transaction, message).await? {
///         sqlx::query("UPDATE statistics SET orders = orders + 1").execute(&mut *transaction).await?;
///     }
///     // Acknowledge the message only after the commit.
///     Ok(transaction.commit().await?)
/// }
/// ```
#[derive(Debug, Clone)]
pub struct Inbox {
    consumer_group: String,
}

impl Inbox {
    /// Returns the inbox of a consumer group. Each group applies a message once.
    pub fn new(consumer_group: impl Into<String>) -> Self {
        Self { consumer_group: consumer_group.into() }
    }

    /// Records the message in a transaction. Returns `true` if the message is new, and the caller must then apply it
    /// in the same transaction. Returns `false` if it was applied before.
    ///
    /// `transaction` is a [`Transaction`](crate::Transaction) of this crate or of `sqlx`. A message is identified by
    /// its topic, id, body, tag, keys, properties, priority and lite topic, as in the broker's deduplication.
    ///
    /// If another transaction is applying the same message, this call waits for its outcome. At `REPEATABLE READ` and
    /// `SERIALIZABLE` it then fails with a serialization failure instead of returning `false`; retry the message.
    ///
    /// # Cancellation safety
    ///
    /// If this future is cancelled, the message may be recorded, so the transaction must be rolled back.
    pub async fn record(&self, transaction: &mut PgConnection, message: &ReceivedMessage) -> Result<bool> {
        if !transaction.is_in_transaction() {
            return Err(Error::NoTransaction);
        }
        let (body, metadata) = (Md5::digest(&message.body).to_vec(), metadata_md5(message));
        let query = |statement| {
            let query = sqlx::query(statement).bind(&self.consumer_group).bind(&message.topic);
            query.bind(&message.message_id).bind(&body).bind(&metadata)
        };
        let mut is_new = query(RECORD).bind(false).execute(&mut *transaction).await?.rows_affected() == 1;
        if !is_new && query(HAS_OTHER_METADATA).fetch_one(&mut *transaction).await?.try_get::<bool, _>(0)? {
            is_new = query(RECORD).bind(true).execute(transaction).await?.rows_affected() == 1;
        }
        if !is_new {
            let (topic, message_id) = (message.topic.as_str(), message.message_id.as_str());
            tracing::info!(topic, message_id, "skipped a duplicate message");
        }
        Ok(is_new)
    }
}

/// It is stored, so it must be the same in every release.
fn metadata_md5(message: &ReceivedMessage) -> Vec<u8> {
    let mut hash = Md5::new();
    let mut add = |field: u8, text: &str| {
        hash.update([field]);
        hash.update((text.len() as u64).to_le_bytes());
        hash.update(text);
    };
    message.tag.iter().for_each(|tag| add(1, tag));
    message.keys.iter().for_each(|key| add(2, key));
    message.priority.iter().for_each(|priority| add(3, &priority.to_string()));
    message.lite_topic.iter().for_each(|name| add(4, name));
    let is_event = message.properties.contains_key("ce_id");
    for (name, value) in &message.properties {
        let is_ignored = WRITTEN_ANEW.contains(&name.as_str()) || (is_event && is_incidental_attribute(name));
        if !is_ignored {
            add(5, name);
            add(6, value);
        }
    }
    hash.finalize().to_vec()
}

/// The retry of a CloudEvent may have another time, and other extensions.
fn is_incidental_attribute(name: &str) -> bool {
    name.strip_prefix("ce_").is_some_and(|name| !["id", "source", "type", "subject"].contains(&name))
}
