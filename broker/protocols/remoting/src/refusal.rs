//! Why a request is refused, as RocketMQ's clients act on it.
//!
//! | Code | When | What a producer does |
//! |---|---|---|
//! | 1 | there is no leader, or no answer from it, in time | tries again, at another broker group if there is one |
//! | 2 | too many requests are in flight | the same from Java 5.3 on; older clients report an error |
//! | 3 | nobody here answers such a request | error to the user |
//! | 13 | something in the request is wrong | error to the user |
//! | 14 | the disks are full | tries again, at another broker group if there is one |
//! | 16 | the topic is not writable, or who asks has no permission | tries elsewhere |
//! | 17 | there is no such topic | asks for the route of the template topic |
//! | 26 | there is no such consumer group, and clients may not create one | not for producers |
//! | 215 | a quota is exceeded | error to the user; another broker group would reject the send as well |
//!
//! The remark goes to the user: it names field, value and limit.

use std::time::Duration;

use ledgermq_admin::{self as admin, ErrorKind};
use ledgermq_edge::request::{CallFailed, Code, Refused};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::bodies::BodyError;
use ledgermq_remoting::codes::{known, request, response};
use ledgermq_remoting::frame::Frame;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Of [`response`].
    pub code: i32,
    pub remark: String,
    /// The retry delay, if a `pace` rule of a quota rejected a send.
    pub retry_after: Option<Duration>,
    /// The request may have been executed.
    pub is_uncertain: bool,
}

impl Refusal {
    pub fn new(code: i32, remark: impl Into<String>) -> Self {
        Self { code, remark: remark.into(), retry_after: None, is_uncertain: false }
    }

    /// A request that this port does not answer.
    pub fn unsupported(frame: &Frame) -> Self {
        let name = known(frame.code).map_or("", |request| request.name);
        let instead = instead_of(frame.code);
        let remark = format!("request code {} {name} is not supported by LedgerMQ{instead}", frame.code);
        Self::new(response::REQUEST_CODE_NOT_SUPPORTED, remark.replace("  ", " "))
    }

    pub fn into_answer(self, to: &Frame) -> Frame {
        to.answer(self.code).with_remark(self.remark)
    }
}

/// What somebody does in place of a request that is not answered.
fn instead_of(code: i32) -> &'static str {
    match code {
        request::UPDATE_NAMESRV_CONFIG | request::UPDATE_BROKER_CONFIG | request::GET_BROKER_CONFIG => {
            ": each process has a configuration file; validate it with `ledgermq config check`"
        }
        request::UPDATE_AND_CREATE_ACL_CONFIG..=request::GET_BROKER_CLUSTER_ACL_CONFIG => {
            ": use `ledgermq admin user` and `ledgermq admin acl`, or `mqadmin createUser` and `createAcl`"
        }
        request::GET_BROKER_HA_STATUS
        | request::RESET_MASTER_FLUSH_OFFSET
        | request::CONTROLLER_GET_METADATA_INFO
        | request::CONTROLLER_GET_SYNC_STATE_DATA
        | request::GET_BROKER_EPOCH_CACHE => ": `ledgermq admin cluster status` shows the replicas",
        request::CONTROLLER_ELECT_MASTER => {
            ": `ledgermq admin cluster transfer` gives the leadership to a node"
        }
        request::ADD_BROKER | request::REMOVE_BROKER => ": the configuration files name the brokers",
        request::GET_ALL_DELAY_OFFSET => ": `ledgermq admin why` says when a delayed message is due",
        request::UPDATE_AND_CREATE_STATIC_TOPIC => {
            ": `ledgermq admin topic update` gives a topic more queues, and it keeps its order"
        }
        request::CHECK_ROCKSDB_CQ_WRITE_PROGRESS | request::EXPORT_ROCKSDB_CONFIG_TO_JSON => {
            ": there is no RocksDB; `mqadmin exportMetadata` writes the settings of topics and groups"
        }
        request::UPDATE_COLD_DATA_FLOW_CTR_CONFIG
        | request::REMOVE_COLD_DATA_FLOW_CTR_CONFIG
        | request::GET_COLD_DATA_FLOW_CTR_INFO
        | request::SET_COMMITLOG_READ_MODE => ": old messages are read like new ones",
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
            ": send the reply to a topic that the requester consumes"
        }
        request::RECALL_MESSAGE => ": clients of RocketMQ 5 recall delayed messages",
        request::PEEK_MESSAGE => ": `mqadmin queryMsgByOffset` shows messages without delivering them",
        request::POLLING_INFO => ": `mqadmin consumerConnection` names the consumers",
        request::POP_ROLLBACK => ": messages in flight are recorded in the log, not in a separate store",
        _ => "",
    }
}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Self {
        Self::new(response::MESSAGE_ILLEGAL, error.to_string())
    }
}

impl From<BodyError> for Refusal {
    fn from(error: BodyError) -> Self {
        Self::new(response::MESSAGE_ILLEGAL, error.to_string())
    }
}

impl From<ledgermq_edge::policy::response_budget::Exhausted> for Refusal {
    fn from(exhausted: ledgermq_edge::policy::response_budget::Exhausted) -> Self {
        Refused::from(exhausted).into()
    }
}

impl From<CallFailed> for Refusal {
    fn from(failed: CallFailed) -> Self {
        Refused::from(failed).into()
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        let code = match refused.code {
            Code::TopicNotFound => response::TOPIC_NOT_EXIST,
            Code::ConsumerGroupNotFound => response::SUBSCRIPTION_GROUP_NOT_EXIST,
            Code::Forbidden | Code::Unauthorized => response::NO_PERMISSION,
            Code::TooManyRequests if refused.throttled.is_some() => response::FLOW_CONTROL,
            Code::TooManyRequests if refused.is_disk_full() => response::SERVICE_NOT_AVAILABLE,
            Code::TooManyRequests => response::SYSTEM_BUSY,
            Code::HaNotAvailable | Code::ProxyTimeout | Code::InternalServerError => response::SYSTEM_ERROR,
            // Whatever else is refused is a fault of the request, and comes again with it.
            _ => response::MESSAGE_ILLEGAL,
        };
        let retry_after = refused.throttled.filter(|by| by.is_paced).map(|by| by.retry_after);
        let is_uncertain = matches!(refused.code, Code::HaNotAvailable | Code::ProxyTimeout);
        Self { code, remark: refused.message, retry_after, is_uncertain }
    }
}

impl admin::Failed for Refusal {
    fn reason(&self) -> &str {
        &self.remark
    }

    fn is_uncertain(&self) -> bool {
        self.is_uncertain
    }
}

impl From<admin::Error> for Refusal {
    fn from(error: admin::Error) -> Self {
        let code = match error.kind {
            ErrorKind::NotFound => Code::TopicNotFound,
            ErrorKind::InvalidArgument => Code::BadRequest,
            ErrorKind::AlreadyExists | ErrorKind::FailedPrecondition => Code::PreconditionFailed,
            ErrorKind::PermissionDenied => Code::Unauthorized,
            ErrorKind::DeadlineExceeded | ErrorKind::Aborted => Code::ProxyTimeout,
            ErrorKind::Overloaded => Code::TooManyRequests,
            ErrorKind::Unsupported | ErrorKind::Internal => Code::InternalServerError,
        };
        Refused { disk_full: error.disk_full, ..Refused::new(code, error.message) }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_supported_is_named_with_what_to_use_instead() {
        let of = |code| Refusal::unsupported(&Frame::request(code, 1)).remark;
        assert_eq!(of(9_999), "request code 9999 is not supported by LedgerMQ");
        let remark = of(request::UPDATE_BROKER_CONFIG);
        assert!(remark.contains("25 UPDATE_BROKER_CONFIG is") && remark.contains("config check"), "{remark}");
    }

    #[test]
    fn a_full_disk_has_the_same_code_after_an_admin_call() {
        let full = Refused::disk_full("group-1", "free space");
        assert_eq!(Refusal::from(full.clone()).code, response::SERVICE_NOT_AVAILABLE);
        assert_eq!(Refusal::from(admin::Error::from(full)).code, response::SERVICE_NOT_AVAILABLE);
        assert_eq!(Refusal::from(admin::Error::overloaded("busy")).code, response::SYSTEM_BUSY);
    }

    #[test]
    fn what_may_succeed_later_is_told_from_what_will_not() {
        let of = |code| Refusal::from(Refused::new(code, "why")).code;
        assert_eq!(of(Code::HaNotAvailable), response::SYSTEM_ERROR);
        assert_eq!(of(Code::TooManyRequests), response::SYSTEM_BUSY);
        assert_eq!(of(Code::TopicNotFound), response::TOPIC_NOT_EXIST);
        assert_eq!(of(Code::MessageBodyTooLarge), response::MESSAGE_ILLEGAL);
    }
}
