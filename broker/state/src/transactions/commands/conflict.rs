//! Commands for transaction conflicts and for operators. Their effects:
//! [`transaction_conflicts`](crate::transactions::conflicts).
//!
//! | Command | Body |
//! |---|---|
//! | `RecordTransactionConflict` | the body of the rejected `EndTransaction`; message id, text; optionally the half message's record length u32 and tag code u32 |
//! | `PublishRolledBack`, `DismissTransactionConflict`, `ResumeTransactionChecks` | transaction u64, hash of the message id u64 |

use ledgermq_common::PhysicalOffset;

use super::half::EndTransaction;
use crate::encoding::encoded::encoded_fields;
use crate::names::MessageIdHash;

/// Lists an end that was rejected, because its transaction has the opposite outcome or is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordTransactionConflict {
    pub end: EndTransaction,
    /// Empty if the leader could not read the half message.
    pub message_id: String,
    /// The record that the leader found at the transaction's physical offset.
    pub half: Option<HalfRecord>,
}

/// The fields of a half message that its index entry needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HalfRecord {
    pub record_bytes: u32,
    pub tag_code: u32,
}

/// Identifies a transaction within its broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionRef {
    pub transaction: PhysicalOffset,
    pub message: MessageIdHash,
}

encoded_fields!(RecordTransactionConflict { end, message_id, half });
encoded_fields!(HalfRecord { record_bytes, tag_code });
encoded_fields!(TransactionRef { transaction, message });
