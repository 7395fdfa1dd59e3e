//! Consuming by POP: the server hands messages out, each for a while, and keeps count.

use super::headers;

headers! {
    /// 200050. The answer's body holds records.
    PopRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        /// Below 0: all queues.
        queue_id: i32 = "queueId",
        messages_max: i32 = "maxMsgNums",
        invisible_ms: i64 = "invisibleTime",
        poll_ms: i64 = "pollTime",
        born_ms: i64 = "bornTime",
        /// Where a new group begins: 0 at the first message, 1 at the end.
        init_mode: i32 = "initMode",
        expression_type: Option<String> = "expType",
        expression: Option<String> = "exp",
        is_ordered: Option<bool> = "order",
        attempt_id: Option<String> = "attemptId",
    }

    /// The answer to 200050. A client keeps the [`PopReceipt`](crate::record::PopReceipt) that it finds in a record
    /// only if there is a text of start offsets.
    PopAnswer {
        pop_ms: i64 = "popTime",
        invisible_ms: i64 = "invisibleTime",
        revive_queue_id: i32 = "reviveQid",
        rest: i64 = "restNum",
        start_offsets: Option<String> = "startOffsetInfo",
        message_offsets: Option<String> = "msgOffsetInfo",
        order_counts: Option<String> = "orderCountInfo",
    }

    /// 200051.
    AckRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        /// A [`PopReceipt`](crate::record::PopReceipt).
        receipt: String = "extraInfo",
        offset: i64 = "offset",
    }

    /// 200053.
    ChangeInvisibleRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        receipt: String = "extraInfo",
        offset: i64 = "offset",
        invisible_ms: i64 = "invisibleTime",
    }

    /// The answer to 200053. The client builds its next receipt from it.
    ChangeInvisibleAnswer {
        pop_ms: i64 = "popTime",
        invisible_ms: i64 = "invisibleTime",
        revive_queue_id: i32 = "reviveQid",
    }

    /// 200054: is anything there?
    NotificationRequest {
        consumer_group: String = "consumerGroup",
        topic: String = "topic",
        queue_id: i32 = "queueId",
        poll_ms: i64 = "pollTime",
        born_ms: i64 = "bornTime",
        is_ordered: Option<bool> = "order",
        attempt_id: Option<String> = "attemptId",
    }

    /// The answer to 200054.
    NotificationAnswer {
        has_message: bool = "hasMsg",
        is_polling_full: bool = "pollingFull",
    }
}
