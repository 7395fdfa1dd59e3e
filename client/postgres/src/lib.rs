//! Keeps LedgerMQ messages and PostgreSQL transactions consistent.
//!
//! * A message that a [`Transaction`] sends is delivered if and only if that transaction commits.
//! * An [`Inbox`] records a received message in the transaction that applies it, so it is applied once.
//!
//! ```no_run
//! # async fn example(client: ledgermq_client::Client, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use ledgermq_client::Message;
//! use ledgermq_postgres::Producer;
//!
//! ledgermq_postgres::create_schema(&pool).await?;
//! let producer = Producer::new(&client, pool, ["orders"]).await?;
//!
//! let mut transaction = producer.begin().await?;
//! sqlx::query("INSERT INTO orders (id) VALUES (17)").execute(&mut *transaction).await?;
//! transaction.send(Message::new("orders", "order 17 was placed")).await?;
//! transaction.commit().await?;
//! # Ok(()) }
//! ```
//!
//! The crate needs PostgreSQL 13 or later, and a pool that connects to the primary.
//!
//! # How it works
//!
//! 1. [`Transaction::send`] inserts a *marker* row in the caller's transaction, and only then sends the half message.
//! 2. [`Transaction::commit`] commits in the database, and then commits the half message.
//! 3. If step 2 does not reach the broker, the broker checks the transaction with any [`Producer`] of the topic.
//! 4. That producer tries to insert the same marker, and always rolls the attempt back. A `SELECT` could not tell a
//!    running transaction from an aborted one, but the primary key can: the insert conflicts with a committed marker,
//!    waits for an uncommitted one, and succeeds only if the marker can never commit.
//!
//! | Failure | Result |
//! |---|---|
//! | The process dies before COMMIT | PostgreSQL aborts the transaction, and a check rolls the message back. |
//! | The process dies during or after COMMIT | A check finds the marker, and commits the message. |
//! | A check arrives while the transaction runs | The insert times out on the marker's lock, and the broker checks again later. The transaction is not disturbed. |
//! | A check arrives before the application has written anything | The same, because the marker precedes the half message. |
//! | The connection fails during COMMIT | `commit` looks for the marker. It returns [`Error::CommitUnknown`] if the outcome is still open, and a later check decides. |
//! | COMMIT fails, for example with a serialization failure | The message is rolled back. A retry has a new marker, so it can use the same message id. |
//! | An earlier statement failed, so COMMIT would silently roll back | `commit` returns an error, and the message is rolled back. |
//! | The transaction has ended without `commit` or `rollback` | `send`, `savepoint` and `commit` return [`Error::TransactionEnded`]. |
//! | A savepoint is rolled back | Its markers go with it, and its messages are rolled back. |
//! | A send fails or is cancelled | The transaction can no longer commit. |
//! | The broker is unreachable after COMMIT | `commit` succeeds, and a check commits the message. |
//! | The application's pool is exhausted | Checks have their own two connections. |
//! | The database is unreachable, or is a standby | The check is not answered. |
//! | The marker may have been [purged](purge), or belongs to another database | The check is not answered. The broker parks the transaction for an operator unless another producer knows it. |

#![warn(missing_docs)]

mod checker;
mod error;
mod inbox;
mod marker;
mod producer;
mod schema;
mod transaction;

pub use checker::CheckCounts;
pub use error::{Error, Result};
pub use inbox::Inbox;
pub use producer::Producer;
pub use schema::{Purged, SCHEMA, create_schema, purge};
/// The version of `sqlx` that this crate's signatures use.
pub use sqlx;
pub use transaction::{Savepoint, Transaction};
