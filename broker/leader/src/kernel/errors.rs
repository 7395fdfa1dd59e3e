//! How a request fails, and the errors that several features return.

use ledgermq_access::Refusal as AccessRefusal;
use ledgermq_common::QueueId;
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::{Code, GroupResponse, NotExecuted, Refused, topic_not_found};
use ledgermq_state::{Refusal, TopicView};

/// A request ended without what it asked for.
#[derive(Debug, Clone)]
pub enum Ended {
    /// By the leader's decision: the client is told.
    Refused(Refused),
    /// Not by a decision: the edge tries elsewhere or again.
    NotExecuted(NotExecuted),
}

impl From<Refused> for Ended {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<NotExecuted> for Ended {
    fn from(not_executed: NotExecuted) -> Self {
        Self::NotExecuted(not_executed)
    }
}

impl Ended {
    pub fn into_response(self) -> Result<GroupResponse, NotExecuted> {
        match self {
            Self::Refused(refused) => Ok(GroupResponse::Refused(refused)),
            Self::NotExecuted(not_executed) => Err(not_executed),
        }
    }
}

/// What apply said no to, in the client's terms.
pub(crate) fn refused(refusal: Refusal, topic: &str) -> Refused {
    match refusal {
        Refusal::TopicUnknown => topic_not_found(topic),
        Refusal::ConsumerGroupUnknown => Refused::new(Code::ConsumerGroupNotFound, refusal.to_string()),
        Refusal::QueueUnknown
        | Refusal::QueueCount
        | Refusal::QueuesCannotShrink
        | Refusal::QueuesOfOrderedTopic
        | Refusal::TopicWithoutOrder => Refused::new(Code::BadRequest, refusal.to_string()),
        Refusal::GenerationUnderWay
        | Refusal::GenerationNotPrepared
        | Refusal::GenerationNotClosed
        | Refusal::GenerationEnded
        | Refusal::StepSuperseded
        | Refusal::AuditLogChanged
        | Refusal::TooManyGenerations => Refused::new(Code::PreconditionFailed, refusal.to_string()),
        Refusal::TransactionUnknown | Refusal::TransactionOfOtherTopic => {
            Refused::new(Code::InvalidTransactionId, refusal.to_string())
        }
        Refusal::TooManyTransactions => Refused::new(Code::TooManyRequests, refusal.to_string()),
        Refusal::OffsetOutOfRange => Refused::new(Code::IllegalOffset, refusal.to_string()),
        Refusal::UserExists | Refusal::TooManyRules | Refusal::TooManyUsers | Refusal::TooManyQuotas => {
            Refused::new(Code::PreconditionFailed, refusal.to_string())
        }
        Refusal::UserUnknown | Refusal::RuleUnknown | Refusal::QuotaUnknown => {
            Refused::new(Code::NotFound, refusal.to_string())
        }
        Refusal::Role(
            AccessRefusal::UnknownRole | AccessRefusal::NoSuchRoleRule | AccessRefusal::NoSuchMember,
        ) => Refused::new(Code::NotFound, refusal.to_string()),
        Refusal::Role(_) => Refused::new(Code::PreconditionFailed, refusal.to_string()),
        Refusal::NotLite => Refused::new(Code::BadRequest, refusal.to_string()),
        Refusal::LiteBinding => Refused::new(Code::IllegalTopic, refusal.to_string()),
        Refusal::LiteTopics => Refused::new(Code::LiteTopicQuotaExceeded, refusal.to_string()),
        Refusal::LiteClientQuota | Refusal::LiteSubscriptions => {
            Refused::new(Code::LiteSubscriptionQuotaExceeded, refusal.to_string())
        }
        Refusal::Malformed => Refused::new(Code::InternalServerError, refusal.to_string()),
    }
}

/// For a command that names no topic, or whose topic the caller has just found.
impl From<Refusal> for Ended {
    fn from(refusal: Refusal) -> Self {
        refused(refusal, "").into()
    }
}

/// A duplicate is acknowledged only if its original was or can still be delivered.
pub(crate) fn original_has_ended(id: &str, how: &str) -> Refused {
    let why = format!(
        "a message with the id \"{}\" and the same content was {how}, and will not be delivered; to send it again, give \
         it another id",
        excerpt(id)
    );
    Refused::new(Code::PreconditionFailed, why)
}

pub(crate) fn no_such_queue(topic: &TopicView, queue: QueueId) -> Refused {
    let (name, queues) = (&topic.name, topic.settings.queues);
    Refused::new(Code::NotFound, format!("queue {queue} is not one of the {queues} queues of topic {name}"))
}
