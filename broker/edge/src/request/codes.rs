//! Every error of the edge and the one code it becomes.
//!
//! Only codes that every published SDK knows and retries correctly are used for "not now".

use std::time::Duration;

use ledgermq_common::GroupName;

use crate::request::validate::Invalid;
use crate::request::{Code, GroupResponse, Refused};

/// Why a call to a broker group ended without an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallFailed {
    /// Never sent anywhere that could have executed it.
    #[error("broker group {group} {}", no_leader(*waited, withheld.as_deref()))]
    NoLeader { group: GroupName, waited: Duration, withheld: Option<String> },
    /// Sent, and no answer came. It may or may not have taken effect; a repeat is safe.
    #[error("broker group {group} did not answer within {} ms", waited.as_millis())]
    NoAnswer { group: GroupName, waited: Duration },
    #[error("the deadline had passed before the request could be executed")]
    DeadlinePassed,
    #[error("the cluster's broker groups are not all known yet")]
    TopologyUnknown,
    #[error("this cluster has no broker group \"{group}\"")]
    UnknownGroup { group: String },
    #[error("too many requests: {limit} is reached")]
    Overloaded { limit: String },
    /// A node answered with something that is no answer to what was asked: mixed versions or a bug.
    #[error("broker group {group} returned an unexpected response")]
    WrongAnswer { group: GroupName },
    #[error("this node is stopping")]
    Stopping,
}

/// `withheld` is the reason that a leader gave for not taking the request.
fn no_leader(waited: Duration, withheld: Option<&str>) -> String {
    match withheld {
        Some(reason) => format!("took no request for {} ms: {reason}", waited.as_millis()),
        None => format!("had no reachable leader for {} ms", waited.as_millis()),
    }
}

impl From<CallFailed> for Refused {
    fn from(failed: CallFailed) -> Self {
        let code = match &failed {
            CallFailed::NoLeader { .. } | CallFailed::TopologyUnknown => Code::HaNotAvailable,
            CallFailed::NoAnswer { .. } | CallFailed::DeadlinePassed => Code::ProxyTimeout,
            CallFailed::UnknownGroup { .. } => Code::BadRequest,
            CallFailed::Overloaded { .. } => Code::TooManyRequests,
            CallFailed::WrongAnswer { .. } | CallFailed::Stopping => Code::InternalServerError,
        };
        Self::new(code, failed.to_string())
    }
}

impl From<Invalid> for Refused {
    fn from(invalid: Invalid) -> Self {
        let code = match &invalid {
            Invalid::Topic(_) | Invalid::NotLite { .. } => Code::IllegalTopic,
            Invalid::ConsumerGroup(_) => Code::IllegalConsumerGroup,
            Invalid::NoMessages | Invalid::NullBodyWithContent { .. } => Code::MessageCorrupted,
            Invalid::TooManyBatchTopics { .. } | Invalid::TooManyAckEntries { .. } => Code::PayloadTooLarge,
            Invalid::BodyTooLarge { .. } => Code::MessageBodyTooLarge,
            Invalid::HeadersTooLarge { .. } => Code::MessagePropertiesTooLarge,
            Invalid::HeadersBelowLevel { .. } => Code::PreconditionFailed,
            Invalid::MessageIdBlank { .. }
            | Invalid::MessageIdTooLong { .. }
            | Invalid::MessageIdTwice { .. }
            | Invalid::MessageIdControlCharacter { .. } => Code::IllegalMessageId,
            Invalid::MixedMessageGroups { .. } | Invalid::BatchSplit { .. } => Code::IllegalMessageGroup,
            Invalid::DeliveryTooFar { .. } => Code::IllegalDeliveryTime,
            Invalid::TypeConflict { .. } | Invalid::RecallFromType { .. } => {
                Code::MessagePropertyConflictWithType
            }
            Invalid::TransactionId(_) | Invalid::TransactionGroup { .. } => Code::InvalidTransactionId,
            Invalid::Filter { .. } | Invalid::FilterSql { .. } => Code::IllegalFilterExpression,
            Invalid::ReceiptHandle(_) | Invalid::ReceiptHandleGroup { .. } => Code::InvalidReceiptHandle,
            Invalid::LiteTopic { .. } | Invalid::MixedLiteTopics { .. } => Code::IllegalLiteTopic,
            Invalid::TooManyLiteTopics { .. } => Code::LiteSubscriptionQuotaExceeded,
            Invalid::BatchGroup { .. }
            | Invalid::BatchSpread { .. }
            | Invalid::BatchTopicElsewhere { .. }
            | Invalid::QueueBroker { .. }
            | Invalid::RecallHandle(_)
            | Invalid::RecallHandleGroup { .. }
            | Invalid::AttemptId { .. }
            | Invalid::NoAckEntries => Code::BadRequest,
        };
        Self::new(code, invalid.to_string())
    }
}

impl GroupResponse {
    /// The error for a response that is not the expected one.
    pub(crate) fn into_error(self, group: &GroupName) -> Refused {
        if let Self::Refused(refused) = self { refused } else { wrong_response(group) }
    }
}

pub(crate) fn wrong_response(group: &GroupName) -> Refused {
    CallFailed::WrongAnswer { group: group.clone() }.into()
}
