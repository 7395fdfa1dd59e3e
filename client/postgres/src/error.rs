//! The errors of this crate. Each one says whether the database transaction committed.

use ledgermq_client::{EndTransactionError, SendError};

/// The result of an operation of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed. Only [`CommitUnknown`](Self::CommitUnknown), [`NotPublished`](Self::NotPublished) and
/// [`TransactionEnded`](Self::TransactionEnded) can follow a transaction that committed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A statement failed. If [`commit`](crate::Transaction::commit) returns this, the transaction was rolled back.
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    /// The database lacks this crate's tables.
    #[error("the database has no table ledgermq.state; call ledgermq_postgres::create_schema first")]
    NoSchema,
    /// The producer would not receive the checks of this topic.
    #[error("topic {topic:?} is not one of this producer's topics; list it in Producer::new")]
    UnlistedTopic {
        /// The topic of the message.
        topic: String,
    },
    /// The broker did not confirm the half message. The transaction can no longer commit.
    #[error(transparent)]
    Send(#[from] SendError),
    /// The transaction was rolled back, because one of its sends had failed or was cancelled.
    #[error("the transaction was rolled back because one of its sends failed or was cancelled; retry it")]
    IncompleteSend,
    /// The transaction may have committed, or may still commit. Its messages follow its outcome in either case.
    #[error("the outcome of COMMIT is unknown; look for the transaction's changes before retrying it: {0}")]
    CommitUnknown(sqlx::Error),
    /// The transaction committed, but the broker rejected the commit of a message, typically because an operator or
    /// another checker had rolled it back. Do not retry the transaction.
    #[error(
        "the database transaction committed, but message {message_id} was not published; \
         see `ledgermq admin transaction conflicts`: {rejection}"
    )]
    NotPublished {
        /// The id of the first message that was rejected.
        message_id: String,
        /// The broker's response.
        rejection: EndTransactionError,
    },
    /// [`Inbox::record`](crate::Inbox::record) was called outside a transaction.
    #[error("a received message must be recorded in the transaction that applies it; call begin first")]
    NoTransaction,
    /// A COMMIT or ROLLBACK statement, or a cancelled savepoint, has ended the transaction. Its messages follow that
    /// outcome, and statements after it were committed one by one.
    #[error(
        "the database transaction was ended by a statement or a cancelled savepoint, and later statements ran outside \
         it; look for their changes before retrying it"
    )]
    TransactionEnded,
}

/// Returns the SQLSTATE of an error that the server reported.
pub(crate) fn sqlstate(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}
