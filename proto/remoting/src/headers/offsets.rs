//! Offsets: what a group has consumed, and where a queue begins and ends.

use super::headers;

headers! {
    /// 14. The answer is an [`OffsetAnswer`] or code 22, and nothing else.
    GroupOffsetRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        zero_if_none: Option<bool> = "setZeroIfNotFound",
    }

    /// 15.
    CommitOffsetRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        commit_offset: i64 = "commitOffset",
    }

    /// 31, the first offset, and 32, the time of the first message.
    QueueRequest {
        topic: String = "topic",
        queue_id: i32 = "queueId",
    }

    /// 29.
    OffsetByTimeRequest {
        topic: String = "topic",
        queue_id: i32 = "queueId",
        timestamp_ms: i64 = "timestamp",
        /// `lower` or `upper`.
        boundary: Option<String> = "boundaryType",
    }

    /// The answer to 14, 29, 30 and 31.
    OffsetAnswer {
        offset: i64 = "offset",
    }

    /// The answer to 32.
    TimestampAnswer {
        timestamp_ms: i64 = "timestamp",
    }
}
