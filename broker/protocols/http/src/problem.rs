//! Errors as `application/problem+json` (RFC 9457).
//!
//! The status is the number of the edge's code divided by 100, with the exceptions in [`Problem::of`]. A status below
//! 500 means that the request had no effect; after any other, the outcome is unknown.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use ledgermq_admin::ErrorKind;
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::{CallFailed, Code, Refused};

use crate::operation::to_json;
use crate::receipts::HandleResult;
use crate::schema::response;

pub(crate) const MEDIA_TYPE: &str = "application/problem+json";
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_DISK_FULL: Duration = Duration::from_secs(10);
/// A parser's error may quote megabytes of input. This many characters of its start and of its end are kept.
const DETAIL_END_CHARS: usize = 500;

/// Why a request failed.
#[derive(Debug, Clone)]
pub struct Problem {
    pub status: StatusCode,
    /// A name of [`Code`], or the name of the status where only HTTP has the condition.
    pub code: &'static str,
    pub detail: String,
    pub retry_after: Option<Duration>,
    pub(crate) message_id: Option<Box<str>>,
    pub(crate) quota: Option<Box<str>>,
    pub(crate) results: Option<Vec<HandleResult>>,
}

response! {
    /// An error (RFC 9457).
    pub(crate) struct ProblemDetails {
        /// The HTTP status.
        pub status: u16,
        pub title: String,
        /// A stable name of the condition, such as TOPIC_NOT_FOUND.
        pub code: String,
        pub detail: String,
        /// After a send that may be retried: retry with this as the Idempotency-Key.
        pub message_id: Option<String>,
        /// The rule of the quota that rejected the request.
        pub quota: Option<String>,
        /// After a request with receipt handles: the result for each, in their order. Some may have succeeded.
        pub results: Option<Vec<HandleResult>>,
    }
}

impl Problem {
    pub(crate) fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        let is_temporary = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
        let retry_after = is_temporary.then_some(RETRY_AFTER);
        Self {
            status,
            code,
            detail: shortened(detail.into()),
            retry_after,
            message_id: None,
            quota: None,
            results: None,
        }
    }

    pub(crate) fn of(code: Code, detail: impl Into<String>) -> Self {
        let status = match code {
            // `client` turns a failed authentication into 401.
            Code::Unauthorized => StatusCode::FORBIDDEN,
            Code::PreconditionFailed => StatusCode::CONFLICT,
            Code::MessageBodyEmpty => StatusCode::BAD_REQUEST,
            Code::MessagePropertiesTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::HaNotAvailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => u16::try_from(code.number() / 100)
                .ok()
                .and_then(|status| StatusCode::from_u16(status).ok())
                .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
        };
        Self::new(status, code.name(), detail)
    }

    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::of(Code::BadRequest, detail)
    }

    pub(crate) fn timeout(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "REQUEST_TIMEOUT", detail)
    }

    pub(crate) fn unsupported_media_type(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_MEDIA_TYPE", detail)
    }

    pub(crate) fn stopping() -> Self {
        Self::of(Code::HaNotAvailable, "this node is stopping; retry on another node")
    }

    /// Whether no leader responded, as in an election.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    }

    pub(crate) fn is_retryable(&self) -> bool {
        self.is_outage() || self.status == StatusCode::TOO_MANY_REQUESTS
    }

    pub(crate) fn into_json(self) -> Vec<u8> {
        to_json(&ProblemDetails {
            status: self.status.as_u16(),
            title: self.status.canonical_reason().unwrap_or_default().to_owned(),
            code: self.code.to_owned(),
            detail: self.detail,
            message_id: self.message_id.map(String::from),
            quota: self.quota.map(String::from),
            results: self.results,
        })
    }
}

fn shortened(detail: String) -> String {
    let head = detail.char_indices().nth(DETAIL_END_CHARS);
    match head.zip(detail.char_indices().nth_back(DETAIL_END_CHARS)) {
        Some(((head, _), (tail, _))) if head < tail => format!("{}…{}", &detail[..head], &detail[tail..]),
        _ => detail,
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let (status, retry_after) = (self.status, self.retry_after);
        let mut response = (status, [(header::CONTENT_TYPE, MEDIA_TYPE)], self.into_json()).into_response();
        if let Some(wait) = retry_after {
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }
        response
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        if refused.code == Code::InternalServerError && refused == CallFailed::Stopping.into() {
            return Self::stopping();
        }
        let (quota, wait) =
            refused.throttled.as_ref().map(|by| (by.rule.as_str().into(), by.retry_after)).unzip();
        let wait = wait.or(refused.is_disk_full().then_some(RETRY_AFTER_DISK_FULL));
        let problem = Self::of(refused.code, refused.message);
        Self { retry_after: wait.or(problem.retry_after), quota, ..problem }
    }
}

impl From<Invalid> for Problem {
    fn from(invalid: Invalid) -> Self {
        Refused::from(invalid).into()
    }
}

impl From<CallFailed> for Problem {
    fn from(failed: CallFailed) -> Self {
        Refused::from(failed).into()
    }
}

impl ledgermq_admin::Failed for Problem {
    fn reason(&self) -> &str {
        &self.detail
    }

    fn is_uncertain(&self) -> bool {
        self.status.is_server_error()
    }
}

impl From<ledgermq_admin::Error> for Problem {
    fn from(error: ledgermq_admin::Error) -> Self {
        let code = match error.kind {
            ErrorKind::AlreadyExists => {
                return Self::new(StatusCode::CONFLICT, "ALREADY_EXISTS", error.message);
            }
            ErrorKind::InvalidArgument => Code::BadRequest,
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::FailedPrecondition => Code::PreconditionFailed,
            ErrorKind::PermissionDenied => Code::Unauthorized,
            ErrorKind::Unsupported => Code::NotImplemented,
            ErrorKind::DeadlineExceeded => Code::ProxyTimeout,
            ErrorKind::Aborted => Code::HaNotAvailable,
            ErrorKind::Overloaded => Code::TooManyRequests,
            ErrorKind::Internal => Code::InternalServerError,
        };
        Self::of(code, error.message)
    }
}
