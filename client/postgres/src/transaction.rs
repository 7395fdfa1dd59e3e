//! A database transaction with its half messages.
//!
//! A half message is committed only after a COMMIT that included its marker, and is rolled back only after the
//! database has shown that its marker cannot commit. In every other case it is left to a check.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Deref, DerefMut};

use futures_util::future::{join, join_all};
use ledgermq_client::{EndTransactionError, Message, SendReceipt};
use sqlx::{Connection as _, PgConnection, Postgres};

use crate::checker::Finding;
use crate::error::{Error, Result, sqlstate};
use crate::marker::{Marker, PROPERTY};
use crate::producer::Producer;

/// A database transaction that can also send messages. Run queries on `&mut *transaction`, as with `sqlx`.
///
/// Dropping it rolls the database transaction back, and the broker's next check then rolls its messages back.
#[must_use = "a transaction that is dropped is rolled back"]
pub struct Transaction {
    database: sqlx::Transaction<'static, Postgres>,
    sends: Sends,
}

/// A savepoint in a [`Transaction`]. Dropping it rolls back its statements and its messages.
#[must_use = "a savepoint that is dropped is rolled back"]
pub struct Savepoint<'t> {
    database: sqlx::Transaction<'t, Postgres>,
    sends: &'t mut Sends,
}

struct Sends {
    producer: Producer,
    halves: Vec<Half>,
    /// A send failed or was cancelled, so committing would store the changes without their message.
    is_incomplete: bool,
}

struct Half {
    number: usize,
    marker: Marker,
    message: ledgermq_client::Transaction,
}

impl Transaction {
    pub(crate) fn new(database: sqlx::Transaction<'static, Postgres>, producer: Producer) -> Self {
        Self { database, sends: Sends { producer, halves: Vec::new(), is_incomplete: false } }
    }

    /// Sends a message that consumers receive if and only if this transaction commits.
    ///
    /// The message gets the property `ledgermq-postgres`. The transaction keeps its locks while the broker stores the
    /// half message, which can take as long as an election.
    ///
    /// # Cancellation safety
    ///
    /// After this future has failed or was cancelled, [`commit`](Self::commit) rolls the transaction back.
    pub async fn send(&mut self, message: Message) -> Result<SendReceipt> {
        self.sends.send(&mut self.database, message).await
    }

    /// Sets a savepoint. `SAVEPOINT` and `ROLLBACK TO SAVEPOINT` statements have the same effect on messages.
    pub async fn savepoint(&mut self) -> Result<Savepoint<'_>> {
        Savepoint::new(&mut self.database, &mut self.sends).await
    }

    /// Commits the database transaction, and then its messages.
    ///
    /// `Ok` means that the database has committed and the messages will be delivered. If the broker does not respond
    /// within the client's deadline, its next check commits them.
    ///
    /// # Cancellation safety
    ///
    /// If this future is cancelled, the transaction may or may not commit, and its messages follow its outcome.
    pub async fn commit(mut self) -> Result<()> {
        let remaining = match self.remaining_markers().await {
            Ok(remaining) => remaining,
            Err(error) => {
                // The first error is the useful one, and the server also rolls back when the connection is lost.
                drop(self.rollback().await);
                return Err(error);
            }
        };
        let Self { database, sends } = self;
        let (kept, undone): (Vec<&Half>, Vec<&Half>) =
            sends.halves.iter().partition(|half| remaining.contains(&half.number));
        if let Err(error) = database.commit().await {
            let finding = match kept.first() {
                Some(half) => Some(sends.producer.checker.find(&half.marker).await),
                None => None,
            };
            match finding {
                Some(Finding::Committed) => {}
                Some(Finding::RolledBack) => {
                    sends.resolve(sends.halves.iter().collect()).await;
                    return Err(Error::Database(error));
                }
                _ if proves_rollback(&error) => return Err(Error::Database(error)),
                _ => return Err(Error::CommitUnknown(error)),
            }
        }
        let commits: Vec<_> = kept.into_iter().map(Half::commit).collect();
        let (committed, ()) = join(join_all(commits), sends.resolve(undone)).await;
        committed.into_iter().collect()
    }

    /// Rolls back the database transaction, and then its messages. Cancelling it is like dropping the transaction.
    pub async fn rollback(self) -> Result<()> {
        let Self { database, sends } = self;
        let outcome = database.rollback().await;
        sends.resolve(sends.halves.iter().collect()).await;
        Ok(outcome?)
    }

    /// Also fails for an aborted transaction, whose COMMIT PostgreSQL would turn into a rollback without an error.
    async fn remaining_markers(&mut self) -> Result<BTreeSet<usize>> {
        match Marker::remaining(&mut self.database).await {
            Err(Error::TransactionEnded) => Err(Error::TransactionEnded),
            _ if self.sends.is_incomplete => Err(Error::IncompleteSend),
            remaining => remaining,
        }
    }
}

impl<'t> Savepoint<'t> {
    async fn new(connection: &'t mut PgConnection, sends: &'t mut Sends) -> Result<Self> {
        // If SAVEPOINT fails, sqlx rolls back the enclosing transaction, and later statements would commit one by one.
        Marker::remaining(connection).await?;
        Ok(Self { database: connection.begin().await?, sends })
    }

    /// Sends a message that consumers receive if and only if this savepoint is released and the transaction commits.
    ///
    /// A send that fails or is cancelled prevents the commit of the whole transaction; see [`Transaction::send`].
    pub async fn send(&mut self, message: Message) -> Result<SendReceipt> {
        self.sends.send(&mut self.database, message).await
    }

    /// Sets a nested savepoint.
    pub async fn savepoint(&mut self) -> Result<Savepoint<'_>> {
        Savepoint::new(&mut self.database, self.sends).await
    }

    /// Makes the statements and messages of this savepoint part of the enclosing transaction.
    pub async fn release(self) -> Result<()> {
        Ok(self.database.commit().await?)
    }

    /// Undoes the statements and messages of this savepoint.
    pub async fn rollback(self) -> Result<()> {
        Ok(self.database.rollback().await?)
    }
}

impl Sends {
    async fn send(&mut self, connection: &mut PgConnection, mut message: Message) -> Result<SendReceipt> {
        let was_incomplete = std::mem::replace(&mut self.is_incomplete, true);
        self.producer.require_topic(&message.topic)?;
        let number = self.halves.len();
        let message_id = message.id.get_or_insert_with(|| self.producer.message_ids.next_id()).clone();
        // The marker must exist before the broker can check the transaction.
        let marker = Marker::insert(connection, &message.topic, &message_id, number).await?;
        let message = self.producer.halves.send(message.property(PROPERTY, marker.to_string())).await?;
        let receipt = message.receipt.clone();
        self.halves.push(Half { number, marker, message });
        self.is_incomplete = was_incomplete;
        Ok(receipt)
    }

    /// Ends half messages as a check would, without waiting for one. A check follows if this fails.
    async fn resolve(&self, halves: Vec<&Half>) {
        for half in halves {
            let ended = match self.producer.checker.find(&half.marker).await {
                Finding::Committed => half.message.commit().await,
                Finding::RolledBack => half.message.rollback().await,
                Finding::Running | Finding::Unknown(_) => return,
            };
            if let Err(error) = ended {
                let message_id = half.message.receipt.message_id.as_str();
                tracing::warn!(message_id, %error, "failed to end a half message");
                return;
            }
        }
    }
}

impl Half {
    async fn commit(&self) -> Result<()> {
        let message_id = self.message.receipt.message_id.as_str();
        match self.message.commit().await {
            Ok(()) => Ok(()),
            Err(rejection @ EndTransactionError::Refused(_)) => {
                Err(Error::NotPublished { message_id: message_id.to_owned(), rejection })
            }
            Err(error) => {
                tracing::warn!(message_id, %error, "failed to commit a half message; the broker's check will do so");
                Ok(())
            }
        }
    }
}

/// Whether COMMIT failed with a constraint violation or a conflict. Other errors can also follow a successful commit.
fn proves_rollback(error: &sqlx::Error) -> bool {
    sqlstate(error).is_some_and(|code| code.starts_with("23") || code == "40001" || code == "40P01")
}

impl Deref for Transaction {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.database
    }
}

impl DerefMut for Transaction {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.database
    }
}

impl Deref for Savepoint<'_> {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.database
    }
}

impl DerefMut for Savepoint<'_> {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.database
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("messages", &self.sends.halves.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Savepoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Savepoint").finish_non_exhaustive()
    }
}
