//! SASL PLAIN and SCRAM for the users of the cluster, OAUTHBEARER for OIDC tokens, and client certificates.
//!
//! | `access.mode` | A client without SASL | PLAIN | SCRAM |
//! |---|---|---|---|
//! | `disabled` | is served | succeeds with any password | is not offered: the node knows no secret to prove |
//! | `permissive` | is served, counted and logged | a wrong password is counted and logged | must be right |
//! | `enforcing` | is disconnected, unless it has a certificate | must be right | must be right |
//!
//! A connection ends with its credential. Before a token expires, the client may authenticate again as the same
//! principal (KIP-368). Each request is authorized by the present rules.

use std::time::Duration;

use bytes::Bytes;
use ledgermq_access::credential::{Bearer, bearer_token};
use ledgermq_access::scram::{Exchange, Hash};
use ledgermq_access::{Credential, Password};
use ledgermq_edge::request::{Asker, Code, Refused};
use ledgermq_kafka::{
    ApiKey, ErrorCode, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};

use crate::Call;
use crate::connection::Closed;

/// Clients compute with a session's lifetime in nanoseconds.
const SESSION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
    ("OAUTHBEARER", Mechanism::Token),
];

#[derive(Clone, Copy)]
enum Mechanism {
    Plain,
    Scram(Hash),
    Token,
}

#[derive(Default)]
pub(crate) struct Sasl {
    stage: Stage,
    has_bare_tokens: bool,
    /// The client has authenticated with OAUTHBEARER, and may do so again.
    is_renewable: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Initial,
    Chosen(Mechanism),
    Challenged(Box<Exchange>),
    Done(Option<Asker>),
}

/// Why a step failed. The connection is closed in any case.
pub(crate) enum Failure {
    /// The client is told, and does not retry.
    Rejected(String),
    /// The credentials could not be checked. A client retries when its connection is closed without a response.
    Unavailable(String),
}

impl From<Refused> for Failure {
    fn from(Refused { code, message, .. }: Refused) -> Self {
        if code == Code::Unauthorized { Self::Rejected(message) } else { Self::Unavailable(message) }
    }
}

impl From<Failure> for Closed {
    fn from((Failure::Rejected(why) | Failure::Unavailable(why)): Failure) -> Self {
        Self::because("authentication_failed", why)
    }
}

impl Sasl {
    pub fn has_authenticated(&self) -> bool {
        self.is_done() || self.is_renewable
    }

    fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done(_))
    }

    pub fn principal(&self) -> Option<Asker> {
        match &self.stage {
            Stage::Done(principal) => principal.clone(),
            _ => None,
        }
    }

    pub fn expects_bare_token(&self) -> bool {
        self.has_bare_tokens && !self.is_done()
    }

    /// Lets an ordinary request through if the client has authenticated, or need not. Returns whether this has ended the
    /// authentication, so that [`Self::principal`] is new.
    pub async fn admit(&mut self, call: &Call, api: ApiKey) -> Result<bool, Closed> {
        if call.edge().guard().has_revoked(&call.context) {
            let why = match &call.context.asker {
                _ if call.edge().guard().refuses_as_stale() => {
                    "this node's copy of the users and roles is stale"
                }
                Some(asker) if asker.has_expired() => "its token has expired",
                Some(asker) if asker.principal().is_external() => {
                    "its principal is blocked or has no role any more, or the key of its token is withdrawn"
                }
                _ => "its user was disabled or deleted, or has a new password",
            };
            return Err(Closed::because("authentication_failed", why));
        }
        if self.is_done() {
            call.edge().guard().count_unauthenticated(&call.context);
            return Ok(false);
        }
        let from = call.context.peer.map(|peer| peer.ip());
        // A client that has begun with SASL does not fall back to its certificate.
        let connection = call.context.connection.as_ref().filter(|_| matches!(self.stage, Stage::Initial));
        let certificate = connection.and_then(|connection| connection.certificate.as_deref());
        let presented = Ok(certificate.map(Credential::Certificate));
        self.stage = match call.edge().guard().authenticate(presented, from, call.context.deadline).await {
            Ok(principal) => Stage::Done(principal),
            Err(refused) if certificate.is_some() => return Err(Failure::from(refused).into()),
            Err(_) => {
                let why = "before authenticating; set its security.protocol to SASL_PLAINTEXT or SASL_SSL";
                return Err(Closed::because(
                    "authentication_required",
                    format!("the client sent {} {why}", api.name()),
                ));
            }
        };
        Ok(true)
    }

    pub fn handshake(&mut self, call: &Call, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let guard = call.edge().guard();
        let offered =
            &MECHANISMS[..if guard.is_on() { 3 + usize::from(guard.issuers().is_some()) } else { 1 }];
        let error_code = match (&self.stage, offered.iter().find(|(name, _)| *name == request.mechanism)) {
            (Stage::Initial, Some((_, mechanism))) => {
                (self.stage, self.has_bare_tokens) = (Stage::Chosen(*mechanism), call.version == 0);
                ErrorCode::NONE
            }
            (Stage::Done(_), Some((_, Mechanism::Token))) if self.is_renewable && !self.has_bare_tokens => {
                self.stage = Stage::Chosen(Mechanism::Token);
                ErrorCode::NONE
            }
            (Stage::Initial, None) => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
            _ => ErrorCode::ILLEGAL_SASL_STATE,
        };
        SaslHandshakeResponse {
            error_code,
            mechanisms: offered.iter().map(|(name, _)| (*name).to_owned()).collect(),
        }
    }

    /// The response has an error message exactly if the authentication failed.
    pub async fn authenticate(
        &mut self,
        call: &Call,
        request: &SaslAuthenticateRequest,
    ) -> Result<SaslAuthenticateResponse, Closed> {
        let error_code = match self.stage {
            Stage::Initial | Stage::Done(_) => ErrorCode::ILLEGAL_SASL_STATE,
            Stage::Chosen(_) | Stage::Challenged(_) => ErrorCode::SASL_AUTHENTICATION_FAILED,
        };
        match self.step(call, &request.auth_bytes).await {
            Ok(auth_bytes) => {
                // 0 would mean that the session never ends.
                let lifetime = self.principal().and_then(|principal| principal.lifetime());
                let session_lifetime_ms =
                    lifetime.map_or(0, |left| left.min(SESSION_MAX).as_millis().max(1) as i64);
                Ok(SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..Default::default() })
            }
            Err(Failure::Rejected(why)) => {
                let error_message = Some(format!("Authentication failed: {why}"));
                Ok(SaslAuthenticateResponse { error_code, error_message, ..Default::default() })
            }
            Err(unavailable) => Err(unavailable.into()),
        }
    }

    /// Takes a token of the client, and returns the server's.
    pub async fn step(&mut self, call: &Call, token: &[u8]) -> Result<Bytes, Failure> {
        let (guard, by) = (call.edge().guard(), call.context.deadline);
        let from = call.context.peer.map(|peer| peer.ip());
        let rejected = |malformed: ledgermq_access::Malformed| Failure::Rejected(malformed.to_string());
        let (stage, reply) = match std::mem::take(&mut self.stage) {
            Stage::Chosen(Mechanism::Token) => {
                let principal =
                    guard.authenticate(Ok(Some(Credential::Jwt(bearer(token)?))), from, by).await?;
                if principal
                    .as_ref()
                    .zip(call.context.asker.as_ref())
                    .is_some_and(|(new, old)| new.user != old.user)
                {
                    return Err(Failure::Rejected("a connection cannot change its principal".to_owned()));
                }
                self.is_renewable = true;
                (Stage::Done(principal), String::new())
            }
            Stage::Chosen(Mechanism::Plain) => {
                let credential = Credential::Password(plain(token)?);
                (Stage::Done(guard.authenticate(Ok(Some(credential)), from, by).await?), String::new())
            }
            Stage::Chosen(Mechanism::Scram(hash)) => {
                let (exchange, challenge) = guard.begin_scram(hash, token, by).await?;
                (Stage::Challenged(Box::new(exchange)), challenge)
            }
            Stage::Challenged(exchange) => {
                let proof = exchange.finish(token).map_err(rejected)?;
                let (principal, signature) = guard.authenticate_scram(proof, from, by).await?;
                (Stage::Done(Some(principal)), signature)
            }
            Stage::Initial | Stage::Done(_) => {
                return Err(Failure::Rejected("SaslAuthenticate must follow SaslHandshake".to_owned()));
            }
        };
        self.stage = stage;
        Ok(reply.into())
    }
}

/// RFC 4616: an optional identity to act as, the user and the password, separated by zero bytes.
fn plain(token: &[u8]) -> Result<Password, Failure> {
    let mut parts = token.splitn(3, |byte| *byte == 0);
    match (parts.next(), parts.next().map(std::str::from_utf8), parts.next()) {
        (Some(acting_as), Some(Ok(user)), Some(password))
            if acting_as.is_empty() || acting_as == user.as_bytes() =>
        {
            Ok(Password::new(user, password))
        }
        _ => Err(Failure::Rejected("a PLAIN token must name one user and a password".to_owned())),
    }
}

/// RFC 7628: a header and pairs of the form `key=value`, each followed by the byte 1. Only `auth` is used.
fn bearer(message: &[u8]) -> Result<Bearer<'_>, Failure> {
    let mut pairs = str::from_utf8(message).unwrap_or_default().split('\u{1}').skip(1);
    let token = pairs.find_map(|pair| bearer_token(pair.strip_prefix("auth=")?));
    token
        .map(Bearer)
        .ok_or_else(|| Failure::Rejected("an OAUTHBEARER message must contain auth=Bearer TOKEN".to_owned()))
}
