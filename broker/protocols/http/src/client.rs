//! The caller of a request: its address and credential, and the tokens that it can get.
//!
//! The credential is the `Authorization` header (`Basic` or `Bearer`), or else the console's cookie, which holds a token,
//! or else the client's certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use ledgermq_access::credential::{bearer_token, of_basic, of_token};
use ledgermq_access::{Credential, Password, Presented};
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::{Asker, CallContext, Code, DEADLINE_MS_MAX, now_s};
use tokio::time::Instant;

use crate::connection::Connection;
use crate::operation::{Call, Json};
use crate::parameters::header_text;
use crate::schema::{NoParameters, response};
use crate::{Problem, Web};

const PROTOCOL: &str = "http";
const COOKIE: &str = "ledgermq_token";
const TIMEOUT_MS_DEFAULT: u64 = 10_000;
const TIMEOUT_MS_MIN: u64 = 500;
/// Leaves room for the suffixes of consumers and transactional producers.
const CLIENT_ID_BYTES_MAX: usize = 255;

/// The caller of a request. Every request that reaches a router has one in its extensions.
#[derive(Clone)]
pub struct Client {
    pub(crate) connection: Arc<Connection>,
    pub(crate) address: SocketAddr,
    is_https: bool,
    id: String,
    user_agent: String,
    timeout: Duration,
    secret: Secret,
    principal: Result<Option<Asker>, Problem>,
}

#[derive(Clone)]
enum Secret {
    None,
    /// The whole `Authorization` header.
    Basic(String),
    Token(String),
    Certificate(Arc<str>),
}

response! {
    /// A bearer token.
    pub(crate) struct IssuedToken {
        /// Send it as `Authorization: Bearer TOKEN` to any node.
        pub token: String,
        /// Unix milliseconds.
        pub expires_at_ms: u64,
    }
}

impl Client {
    /// Returns a client that is not authenticated yet. Fails for a malformed header.
    pub(crate) fn read(
        web: &Web,
        connection: &Arc<Connection>,
        headers: &HeaderMap,
        accepts_cookie: bool,
    ) -> Result<Self, Problem> {
        let (config, peer) = (&web.0.config, connection.info.peer_addr);
        let address = SocketAddr::new(config.client_address(peer.ip(), headers)?, peer.port());
        let forwarded = headers.get("x-forwarded-proto").filter(|_| config.is_trusted_proxy(peer.ip()));
        let user_agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
        // A browser presents its certificate unasked, like a cookie. A proxy's is not that of its clients.
        let is = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
        let is_embedded = (is("sec-fetch-site", "cross-site") || is("sec-fetch-site", "same-site"))
            && !is("sec-fetch-dest", "document");
        let certificate = connection
            .info
            .certificate
            .clone()
            .filter(|_| accepts_cookie && !is_embedded && !config.is_trusted_proxy(peer.ip()));
        Ok(Self {
            connection: Arc::clone(connection),
            address,
            is_https: forwarded
                .map_or(connection.info.is_tls, |scheme| scheme.as_bytes().starts_with(b"https")),
            id: client_id(headers)?.unwrap_or_else(|| format!("{PROTOCOL}@{}", address.ip())),
            user_agent: excerpt(user_agent.unwrap_or_default()),
            timeout: timeout(headers)?,
            secret: Secret::of(headers, accepts_cookie)
                .or(certificate.map(Secret::Certificate))
                .unwrap_or(Secret::None),
            principal: Err(anonymous()),
        })
    }

    /// A failure is reported by [`Self::context`]. Where some paths need no user, such as that of the sign-in page, a
    /// request without a credential is not logged and counted as rejected.
    pub(crate) async fn identify(&mut self, web: &Web, may_be_public: bool) {
        let is_visitor = may_be_public && matches!(self.secret, Secret::None);
        if !is_visitor || web.edge().guard().lets_everybody_in() {
            self.principal = self.authenticate(web).await;
        }
    }

    /// Returns the context for calls on the client's behalf, with a deadline that starts now. It has no principal if
    /// the node lets anonymous clients in. Fails with 401 if the node does not.
    pub fn context(&self) -> Result<CallContext, Problem> {
        Ok(CallContext {
            client_id: self.id.clone(),
            protocol: PROTOCOL,
            version: self.user_agent.clone(),
            peer: Some(self.address),
            internal: false,
            asker: self.principal.clone()?,
            // This leaves `connection` empty, so that leases outlive the connection that received them.
            ..CallContext::internal(self.timeout)
        })
    }

    /// For each round of a stream, which must end when its token expires or its password changes.
    pub(crate) async fn renewed_context(&mut self, web: &Web) -> Result<CallContext, Problem> {
        // A permissive node would count and log a wrong credential again in every round.
        if !web.edge().guard().lets_everybody_in() {
            self.principal = self.authenticate(web).await;
        }
        self.context()
    }

    async fn authenticate(&self, web: &Web) -> Result<Option<Asker>, Problem> {
        if !web.edge().guard().is_on() {
            return Ok(None);
        }
        let presented = match &self.secret {
            Secret::None => Ok(None),
            Secret::Basic(authorization) => of_basic(authorization).unwrap_or(Ok(None)),
            Secret::Token(token) => of_token(token, now_s()),
            Secret::Certificate(name) => Ok(Some(Credential::Certificate(name))),
        };
        self.verify(web, presented).await
    }

    async fn verify(&self, web: &Web, presented: Presented<'_>) -> Result<Option<Asker>, Problem> {
        let is_anonymous = matches!(presented, Ok(None));
        let (from, by) = (Some(self.address.ip()), Instant::now() + self.timeout);
        web.edge().guard().authenticate(presented, from, by).await.map_err(|refused| match refused.code {
            Code::Unauthorized if is_anonymous => anonymous(),
            Code::Unauthorized => unauthenticated(refused.message),
            _ => refused.into(),
        })
    }

    pub(crate) fn secure_attribute(&self) -> &'static str {
        if self.is_https { "; Secure" } else { "" }
    }

    pub(crate) fn cookie(&self, token: &str, lifetime: Duration) -> HeaderValue {
        let (seconds, secure) = (lifetime.as_secs(), self.secure_attribute());
        let cookie =
            format!("{COOKIE}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
        HeaderValue::try_from(cookie).expect("a token is Base64url")
    }
}

impl Secret {
    fn of(headers: &HeaderMap, accepts_cookie: bool) -> Option<Self> {
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let authorization = authorization.unwrap_or_default();
        if authorization.split_once(' ').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("Basic")) {
            return Some(Self::Basic(authorization.to_owned()));
        }
        let token = bearer_token(authorization).map(str::to_owned);
        token.or_else(|| cookie_token(headers).filter(|_| accepts_cookie)).map(Self::Token)
    }
}

/// Other applications on the same host add their cookies, which need not be ASCII.
fn cookie_token(headers: &HeaderMap) -> Option<String> {
    let lists = headers.get_all(header::COOKIE).iter();
    let mut cookies = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
    let token =
        cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(COOKIE.as_bytes())?.strip_prefix(b"="))?;
    Some(String::from_utf8_lossy(token).into_owned())
}

fn client_id(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    match header_text(headers, "Client-Id")? {
        Some(id) if id.is_empty() || id.len() > CLIENT_ID_BYTES_MAX || id.contains(char::is_control) => {
            let detail = format!(
                "Client-Id has {} bytes; it must have 1 to {CLIENT_ID_BYTES_MAX}, without control characters",
                id.len()
            );
            Err(Problem::bad_request(detail))
        }
        id => Ok(id.map(str::to_owned)),
    }
}

fn timeout(headers: &HeaderMap) -> Result<Duration, Problem> {
    let Some(text) = header_text(headers, "Request-Timeout-Ms")? else {
        return Ok(Duration::from_millis(TIMEOUT_MS_DEFAULT));
    };
    let ms = text.parse().ok().filter(|ms| (TIMEOUT_MS_MIN..=DEADLINE_MS_MAX).contains(ms));
    ms.map(Duration::from_millis).ok_or_else(|| {
        let text = excerpt(text);
        Problem::bad_request(format!(
            "Request-Timeout-Ms is \"{text}\"; it must be between {TIMEOUT_MS_MIN} and {DEADLINE_MS_MAX}"
        ))
    })
}

fn anonymous() -> Problem {
    unauthenticated(
        "authentication is required: send the access key and the secret key with Basic authentication, or a Bearer \
         token from POST /v1/tokens",
    )
}

pub(crate) fn unauthenticated(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, Code::Unauthorized.name(), detail)
}

impl Web {
    /// Checks a password, and returns the `Set-Cookie` value that signs the browser in.
    pub async fn sign_in(&self, client: &Client, user: &str, password: &str) -> Result<HeaderValue, Problem> {
        let password = Credential::Password(Password::new(user, password.as_bytes()));
        let principal = client.verify(self, Ok(Some(password))).await?;
        Ok(client.cookie(&self.issue_token(principal.as_ref())?.token, self.0.config.token_lifetime))
    }

    /// Returns the `Set-Cookie` value that deletes the cookie.
    pub fn sign_out(&self, client: &Client) -> HeaderValue {
        client.cookie("", Duration::ZERO)
    }

    fn issue_token(&self, principal: Option<&Asker>) -> Result<IssuedToken, Problem> {
        let guard = self.edge().guard();
        if !guard.is_on() {
            let detail = "access.mode is disabled, so this node has no users and needs no token";
            return Err(Problem::of(Code::PreconditionFailed, detail));
        }
        let principal = principal
            .ok_or_else(|| unauthenticated("the user is unknown or disabled, or the secret key is wrong"))?;
        let expires_s = now_s() + self.0.config.token_lifetime.as_secs();
        match guard.issue_token(principal, expires_s) {
            Some(token) => Ok(IssuedToken { token, expires_at_ms: expires_s * 1_000 }),
            None => Err(Problem::of(Code::HaNotAvailable, "the users changed during the request; retry")),
        }
    }
}

/// A token cannot be exchanged for another one, or it would never expire.
pub(crate) async fn create_token(call: Call, _: NoParameters) -> Result<Json<IssuedToken>, Problem> {
    if call.web.edge().guard().is_on() && !matches!(call.client.secret, Secret::Basic(_)) {
        return Err(unauthenticated("a token is issued only for Basic authentication"));
    }
    call.web.issue_token(call.context.asker.as_ref()).map(Json)
}
