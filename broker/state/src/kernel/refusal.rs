//! Why apply rejects a command.

/// The command did nothing at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the topic does not exist")]
    TopicUnknown,
    #[error("the consumer group does not exist")]
    ConsumerGroupUnknown,
    #[error("the queue does not exist in this topic")]
    QueueUnknown,
    #[error("a topic must have between 1 and {} queues", ledgermq_common::limits::TOPIC_QUEUES_MAX)]
    QueueCount,
    #[error("the stored queue count of a topic cannot be reduced")]
    QueuesCannotShrink,
    #[error("a later change of the topic or consumer group has been applied")]
    StepSuperseded,
    #[error("the command is malformed")]
    Malformed,
    #[error("the transaction is unknown: it never existed, or it was decided long ago")]
    TransactionUnknown,
    #[error("the transaction belongs to another topic")]
    TransactionOfOtherTopic,
    #[error(
        "the limit of {} undecided transactions is reached",
        ledgermq_common::limits::UNDECIDED_TRANSACTIONS_MAX
    )]
    TooManyTransactions,
    #[error("a FIFO or LITE topic does not allow this change of its queue count or type")]
    QueuesOfOrderedTopic,
    #[error("the offset is outside the range of the queue")]
    OffsetOutOfRange,
    #[error("the topic is not of type LITE, so it has no lite topics")]
    NotLite,
    #[error("the consumer group is bound to the lite topics of another topic")]
    LiteBinding,
    #[error(
        "the broker group has reached the limit of {} lite topics",
        ledgermq_common::limits::LITE_TOPICS_MAX
    )]
    LiteTopics,
    #[error("the client has reached its quota of lite topic subscriptions")]
    LiteClientQuota,
    #[error(
        "the broker group has reached the limit of {} lite topic subscriptions",
        ledgermq_common::limits::LITE_SUBSCRIPTIONS_MAX
    )]
    LiteSubscriptions,
    #[error("only a FIFO topic is resized by generations")]
    TopicWithoutOrder,
    #[error("the topic is already being resized to a different queue count")]
    GenerationUnderWay,
    #[error("the resize step is out of sequence")]
    GenerationNotPrepared,
    #[error("the previous generation is not closed")]
    GenerationNotClosed,
    #[error("the topic has reached the limit of {} retained generations", GENERATIONS_MAX)]
    TooManyGenerations,
    #[error("this generation of the topic's queues is not accepting messages")]
    GenerationEnded,
    #[error("a user with this name already exists")]
    UserExists,
    #[error("the user does not exist")]
    UserUnknown,
    #[error(
        "the user has no such rule in this policy; `ledgermq admin acl list` shows the policy of each rule"
    )]
    RuleUnknown,
    #[error(
        "a user can have at most {} rules; combine rules with prefixes",
        ledgermq_access::change::RULES_MAX
    )]
    TooManyRules,
    #[error("the limit of {} users is reached", ledgermq_common::limits::USERS_MAX)]
    TooManyUsers,
    #[error("{0}")]
    Role(ledgermq_access::Refusal),
    #[error("the quota does not exist")]
    QuotaUnknown,
    #[error("the audit log has changed since the events were numbered")]
    AuditLogChanged,
    #[error(
        "the limit of {} quota rules is reached; delete some, or use a default rule",
        ledgermq_common::quota::QUOTAS_MAX
    )]
    TooManyQuotas,
}

/// Ended generations of one topic that are remembered: each has an end for every queue.
pub const GENERATIONS_MAX: usize = 64;
