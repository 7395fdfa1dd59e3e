//! The row that ties a half message to a database transaction, and the message property that names this row.

use std::collections::BTreeSet;
use std::fmt;

use sqlx::PgConnection;

use crate::error::{Error, Result};

/// Its value is `DATABASE:MARKER_ID:CREATED_AT`, with the time in Unix microseconds.
pub(crate) const PROPERTY: &str = "ledgermq-postgres";

/// Follows BEGIN. The setting ends with the transaction, however that ends. Unlike a query for the transaction's id, it
/// takes no snapshot, so the application can still choose the isolation level.
pub(crate) const SET_OPEN: &str = "SET LOCAL ledgermq.open = 'on'";

/// The identity of the database, as an expression over `ledgermq.state`. A copy inherits the row, but a copy from a
/// template has another OID, and a dump is restored under another OID or system identifier. A standby has all three.
macro_rules! database_identity {
    () => {
        "concat_ws('/', database_id, (SELECT system_identifier FROM pg_control_system()),
            (SELECT oid FROM pg_database WHERE datname = current_database()))"
    };
}
pub(crate) use database_identity;

/// The statement also appends the number of the send to the setting `ledgermq.sent`. The setting is local to the
/// transaction and is restored by a rollback to a savepoint, so it lists the markers that are left. Reading the table
/// instead would take predicate locks, and serializable transactions would then abort each other.
///
/// With `synchronous_commit = off`, a crash of the database could undo a commit whose message was delivered.
const INSERT: &str = concat!("
    INSERT INTO ledgermq.sent_messages (topic, message_id)
    SELECT $1, $2 WHERE current_setting('ledgermq.open', true) = 'on'
    RETURNING
        (SELECT ", database_identity!(), " FROM ledgermq.state),
        id::text,
        (extract(epoch FROM created_at) * 1000000)::bigint,
        set_config('ledgermq.sent', concat(current_setting('ledgermq.sent', true), $3, ','), true),
        CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END");

const REMAINING: &str = "
    SELECT coalesce(current_setting('ledgermq.sent', true), '') WHERE current_setting('ledgermq.open', true) = 'on'";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marker {
    pub database_id: String,
    pub id: String,
    pub created_at_us: i64,
}

impl Marker {
    /// `number` counts the sends of the transaction.
    pub async fn insert(
        connection: &mut PgConnection,
        topic: &str,
        message_id: &str,
        number: usize,
    ) -> Result<Self> {
        let query = sqlx::query_as(INSERT).bind(topic).bind(message_id).bind(number.to_string());
        let (database_id, id, created_at_us) =
            query.fetch_optional(connection).await?.ok_or(Error::TransactionEnded)?;
        Ok(Self { database_id, id, created_at_us })
    }

    /// Returns the numbers of the sends whose markers the transaction still has. Fails if it is aborted or has ended.
    pub async fn remaining(connection: &mut PgConnection) -> Result<BTreeSet<usize>> {
        let query = sqlx::query_scalar(REMAINING);
        let numbers: String = query.fetch_optional(connection).await?.ok_or(Error::TransactionEnded)?;
        Ok(numbers.split(',').filter_map(|number| number.parse().ok()).collect())
    }

    /// Markers of earlier releases have only the first part of the identity.
    pub fn is_of(&self, database: &str) -> bool {
        self.database_id == database || database.split('/').next() == Some(&self.database_id)
    }

    pub fn parse(property: &str) -> Option<Self> {
        let (database_id, rest) = property.split_once(':')?;
        let (id, created_at_us) = rest.split_once(':')?;
        Some(Self {
            database_id: database_id.to_owned(),
            id: id.to_owned(),
            created_at_us: created_at_us.parse().ok()?,
        })
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.database_id, self.id, self.created_at_us)
    }
}
