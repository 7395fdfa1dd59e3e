//! What consumers ask, and what any client may add.

use super::headers;

headers! {
    /// 11 and 361.
    PullRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        queue_offset: i64 = "queueOffset",
        messages_max: i32 = "maxMsgNums",
        /// [`COMMITS`](Self::COMMITS) and its like.
        sys_flag: i32 = "sysFlag",
        commit_offset: i64 = "commitOffset",
        suspend_ms: i64 = "suspendTimeoutMillis",
        subscription: Option<String> = "subscription",
        subscription_version: i64 = "subVersion",
        expression_type: Option<String> = "expressionType",
        bytes_max: Option<i32> = "maxMsgBytes",
    }

    /// The answer to a pull, with messages and without.
    PullAnswer {
        /// 0 keeps the client where it is.
        suggested_broker_id: i64 = "suggestWhichBrokerId",
        /// Never beyond what was looked at: a client with nothing in hand commits it.
        next_offset: i64 = "nextBeginOffset",
        min_offset: i64 = "minOffset",
        max_offset: i64 = "maxOffset",
    }

    /// 38, and 40 that the server asks: the members of this group.
    ConsumerGroupRequest {
        consumer_group: String = "consumerGroup",
    }

    /// 35. The C++ core sends empty texts for groups it does not mean.
    UnregisterRequest {
        client_id: String = "clientID",
        producer_group: Option<String> = "producerGroup",
        consumer_group: Option<String> = "consumerGroup",
    }

    /// 36: a message that the consumer failed at.
    SendBackRequest {
        physical_offset: i64 = "offset",
        consumer_group: String = "group",
        /// 0 leaves the choice to the server, below 0 means dead letters.
        delay_level: i32 = "delayLevel",
        origin_message_id: Option<String> = "originMsgId",
        origin_topic: Option<String> = "originTopic",
        unit_mode: Option<bool> = "unitMode",
        max_reconsume_times: Option<i32> = "maxReconsumeTimes",
    }
}

impl PullRequest {
    /// Bit of `sys_flag`: `commit_offset` is a commit, too.
    pub const COMMITS: i32 = 1;
    /// The answer may wait for messages, up to `suspend_ms`.
    pub const MAY_WAIT: i32 = 2;
    /// `subscription` counts. Without it the filter is that of the heartbeat.
    pub const HAS_SUBSCRIPTION: i32 = 4;
}
