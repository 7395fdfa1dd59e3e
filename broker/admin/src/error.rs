//! Why an admin call failed. Each front maps the kind to a code of its protocol.

use ledgermq_access::Illegal;
use ledgermq_edge::request::{CallFailed, Code, GroupResponse, Refused};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    /// The cause of [`ErrorKind::Overloaded`] is a lack of disk space.
    pub disk_full: bool,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident $constructor:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum ErrorKind {
            $($(#[$doc])* $kind,)*
        }

        impl Error {$(
            pub fn $constructor(message: impl Into<String>) -> Self {
                Self { kind: ErrorKind::$kind, message: message.into(), disk_full: false }
            }
        )*}
    };
}

kinds! {
    InvalidArgument invalid_argument,
    NotFound not_found,
    AlreadyExists already_exists,
    /// The request is valid, but the state of the cluster does not allow it.
    FailedPrecondition failed_precondition,
    /// Authentication or authorization failed.
    PermissionDenied permission_denied,
    /// The node that had to execute it cannot, usually because it runs an older release.
    Unsupported unsupported,
    /// The outcome is unknown; retry.
    DeadlineExceeded deadline_exceeded,
    /// The node lost its leadership or is stopping; retry.
    Aborted aborted,
    Overloaded overloaded,
    Internal internal,
}

impl Error {
    /// A leader's rejection, or a response of another type than the request has.
    pub(crate) fn of_response(response: GroupResponse) -> Self {
        match response {
            GroupResponse::Refused(refused) => refused.into(),
            _ => Self::wrong_response(),
        }
    }

    pub(crate) fn wrong_response() -> Self {
        Self::internal("the leader of a broker group sent a response of the wrong type")
    }
}

impl From<Refused> for Error {
    fn from(Refused { code, message, disk_full, .. }: Refused) -> Self {
        let kind = match code {
            Code::TopicNotFound | Code::ConsumerGroupNotFound | Code::NotFound => ErrorKind::NotFound,
            Code::BadRequest | Code::PayloadTooLarge | Code::IllegalTopic | Code::IllegalConsumerGroup => {
                ErrorKind::InvalidArgument
            }
            Code::PreconditionFailed => ErrorKind::FailedPrecondition,
            Code::Unauthorized => ErrorKind::PermissionDenied,
            Code::NotImplemented => ErrorKind::Unsupported,
            Code::HaNotAvailable | Code::ProxyTimeout => ErrorKind::DeadlineExceeded,
            Code::TooManyRequests => ErrorKind::Overloaded,
            _ => ErrorKind::Internal,
        };
        Self { kind, message, disk_full }
    }
}

impl From<CallFailed> for Error {
    fn from(failed: CallFailed) -> Self {
        let kind = match failed {
            CallFailed::NoLeader { .. }
            | CallFailed::NoAnswer { .. }
            | CallFailed::DeadlinePassed
            | CallFailed::TopologyUnknown => ErrorKind::DeadlineExceeded,
            CallFailed::UnknownGroup { .. } => ErrorKind::NotFound,
            CallFailed::Overloaded { .. } => ErrorKind::Overloaded,
            CallFailed::WrongAnswer { .. } => ErrorKind::Internal,
            CallFailed::Stopping => ErrorKind::Aborted,
        };
        Self { kind, message: failed.to_string(), disk_full: false }
    }
}

impl From<Illegal> for Error {
    fn from(illegal: Illegal) -> Self {
        Self::invalid_argument(illegal.to_string())
    }
}
