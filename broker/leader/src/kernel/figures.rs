//! Figures that several features report to monitoring.

/// How far a consumer group is with a topic in one broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumption {
    pub group: String,
    pub consumer_group: String,
    pub topic: String,
    /// Not delivered yet.
    pub ready: u64,
    /// Delivered, not acknowledged.
    pub inflight: u64,
    /// Gone before the group had read it, since ever.
    pub expired_unread: u64,
}

/// Messages that a consumer group has lost in one topic and broker group.
pub struct UnreadLoss {
    pub consumer_group: String,
    pub topic: String,
    pub group: String,
    pub is_of_kafka: bool,
    pub messages: u64,
}
