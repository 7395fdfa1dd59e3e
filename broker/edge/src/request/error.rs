//! What a request is refused for, whatever protocol it came by.
//!
//! The names and numbers are RocketMQ's, which operators know; nodes tell each other the
//! numbers. Each protocol's front says it in its own codes.

use std::time::Duration;

use ledgermq_common::quota::Throttled;

use super::wire::released;

macro_rules! codes {
    ($($number:literal $code:ident $name:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code {
            $($code = $number,)*
        }

        impl Code {
            pub const fn from_number(number: i32) -> Option<Self> {
                match number {
                    $($number => Some(Self::$code),)*
                    _ => None,
                }
            }

            /// As RocketMQ writes it.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }
        }
    };
}

codes! {
    40000 BadRequest "BAD_REQUEST",
    40002 IllegalTopic "ILLEGAL_TOPIC",
    40003 IllegalConsumerGroup "ILLEGAL_CONSUMER_GROUP",
    40004 IllegalMessageTag "ILLEGAL_MESSAGE_TAG",
    40005 IllegalMessageKey "ILLEGAL_MESSAGE_KEY",
    40006 IllegalMessageGroup "ILLEGAL_MESSAGE_GROUP",
    40007 IllegalMessagePropertyKey "ILLEGAL_MESSAGE_PROPERTY_KEY",
    40008 InvalidTransactionId "INVALID_TRANSACTION_ID",
    40009 IllegalMessageId "ILLEGAL_MESSAGE_ID",
    40010 IllegalFilterExpression "ILLEGAL_FILTER_EXPRESSION",
    40011 IllegalInvisibleTime "ILLEGAL_INVISIBLE_TIME",
    40012 IllegalDeliveryTime "ILLEGAL_DELIVERY_TIME",
    40013 InvalidReceiptHandle "INVALID_RECEIPT_HANDLE",
    40014 MessagePropertyConflictWithType "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE",
    40016 MessageCorrupted "MESSAGE_CORRUPTED",
    40017 ClientIdRequired "CLIENT_ID_REQUIRED",
    40018 IllegalPollingTime "ILLEGAL_POLLING_TIME",
    40019 IllegalOffset "ILLEGAL_OFFSET",
    40020 IllegalLiteTopic "ILLEGAL_LITE_TOPIC",
    40100 Unauthorized "UNAUTHORIZED",
    40300 Forbidden "FORBIDDEN",
    40400 NotFound "NOT_FOUND",
    40401 MessageNotFound "MESSAGE_NOT_FOUND",
    40402 TopicNotFound "TOPIC_NOT_FOUND",
    40403 ConsumerGroupNotFound "CONSUMER_GROUP_NOT_FOUND",
    40404 OffsetNotFound "OFFSET_NOT_FOUND",
    41300 PayloadTooLarge "PAYLOAD_TOO_LARGE",
    41301 MessageBodyTooLarge "MESSAGE_BODY_TOO_LARGE",
    41302 MessageBodyEmpty "MESSAGE_BODY_EMPTY",
    42800 PreconditionFailed "PRECONDITION_FAILED",
    42900 TooManyRequests "TOO_MANY_REQUESTS",
    42901 LiteTopicQuotaExceeded "LITE_TOPIC_QUOTA_EXCEEDED",
    42902 LiteSubscriptionQuotaExceeded "LITE_SUBSCRIPTION_QUOTA_EXCEEDED",
    43101 MessagePropertiesTooLarge "MESSAGE_PROPERTIES_TOO_LARGE",
    50001 InternalServerError "INTERNAL_SERVER_ERROR",
    50002 HaNotAvailable "HA_NOT_AVAILABLE",
    50100 NotImplemented "NOT_IMPLEMENTED",
    50400 ProxyTimeout "PROXY_TIMEOUT",
}

impl Code {
    pub const fn number(self) -> i32 {
        self as i32
    }
}

/// The answer to a request that is not carried out, for the client to read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", code.name())]
pub struct Refused {
    pub code: Code,
    pub message: String,
    /// The rule and the retry delay, if a quota rejected the request.
    pub throttled: Option<Box<Throttled>>,
    /// It was rejected for lack of disk space, for which there is no code.
    pub disk_full: bool,
}

impl Refused {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), throttled: None, disk_full: false }
    }

    /// `advice` says how much space is missing, and what to do.
    pub fn disk_full(group: &str, advice: &str) -> Self {
        Self { disk_full: true, ..Self::new(Code::TooManyRequests, released::write_disk_full(group, advice)) }
    }

    pub fn is_disk_full(&self) -> bool {
        self.code == Code::TooManyRequests && self.disk_full
    }

    /// For a request that would set the offset of a queue of a parent. Those queues are always empty.
    pub fn no_offsets_in_parent(topic: &str) -> Self {
        let why = format!(
            "topic {topic} has the type LITE, and the positions in its lite topics cannot be copied or set by queue; \
             reset the consumer group in the whole topic with `ledgermq admin group reset`"
        );
        Self::new(Code::BadRequest, why)
    }
}

impl From<Throttled> for Refused {
    fn from(mut throttled: Throttled) -> Self {
        // Whole milliseconds, as between nodes: a client that waits this long does not retry too early.
        let wait_ms = throttled.retry_after.as_nanos().div_ceil(1_000_000).max(1);
        throttled.retry_after = Duration::from_millis(wait_ms.try_into().unwrap_or(u64::MAX));
        Self {
            code: Code::TooManyRequests,
            message: released::write_throttled(&throttled),
            throttled: Some(Box::new(throttled)),
            disk_full: false,
        }
    }
}

pub fn topic_not_found(topic: &str) -> Refused {
    Refused::new(Code::TopicNotFound, format!("topic \"{topic}\" does not exist"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_of_rocketmq() {
        for number in 0..=i32::from(u16::MAX) {
            let Some(code) = Code::from_number(number) else { continue };
            let known = ledgermq_proto::peer::Code::try_from(number).expect("RocketMQ has it, too");
            assert_eq!((code.number(), code.name()), (number, known.as_str_name()));
        }
    }
}
