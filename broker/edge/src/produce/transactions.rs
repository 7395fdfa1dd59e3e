//! The end of transactions, and what is asked of a group about them.
//!
//! | Condition | Answer to an end |
//! |---|---|
//! | transaction id blank, cut, or of a group this cluster does not have | INVALID_TRANSACTION_ID |
//! | id of another topic, never given, or decided so long ago that it is forgotten | INVALID_TRANSACTION_ID |
//! | open, or decided the same way before | OK |
//! | decided the other way before | PRECONDITION_FAILED, the message says what was decided |
//!
//! SDKs try once, so the request is held through an election; a repetition by the edge meets the
//! decision of its first try and is answered OK.

use ledgermq_common::GroupName;
use ledgermq_common::transaction_id::TransactionId;

use super::Producer;
use crate::request::transactions::EndTransaction;
use crate::request::validate::Invalid;
use crate::request::{CallContext, GroupRequest, GroupResponse, Refused};

impl Producer {
    pub async fn end_transaction(&self, context: &CallContext, end: EndTransaction) -> Result<(), Refused> {
        let group = self.group_of_transaction(context, &end.id).await?;
        match self.router.call(&group, context, &GroupRequest::EndTransaction(end)).await? {
            GroupResponse::Done => Ok(()),
            other => Err(other.into_error(&group)),
        }
    }

    /// The broker group that has the half message.
    pub async fn group_of_transaction(
        &self,
        context: &CallContext,
        id: &TransactionId,
    ) -> Result<GroupName, Refused> {
        let cluster = self.router.cluster(context).await?;
        match cluster.group_by_id(id.group) {
            Some(group) => Ok(group.name.clone()),
            None => Err(Invalid::TransactionGroup { group: id.group.get() }.into()),
        }
    }
}
