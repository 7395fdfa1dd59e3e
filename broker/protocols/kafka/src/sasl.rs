//! SASL PLAIN and SCRAM, over the users of the cluster.
//!
//! | `access.mode` | A client without SASL | PLAIN | SCRAM |
//! |---|---|---|---|
//! | `disabled` | is served | succeeds with any password | is not offered: the node knows no secret to prove |
//! | `permissive` | is served, counted and logged | a wrong password is counted and logged | must be right |
//! | `enforcing` | is disconnected | must be right | must be right |
//!
//! A connection authenticates once, and ends with its credential. Each request is authorized by the present rules of its user.

use bytes::Bytes;
use ledgermq_access::scram::{Exchange, Hash};
use ledgermq_access::{Credential, Password};
use ledgermq_edge::request::{Asker, Code, Refused};
use ledgermq_kafka::{
    ApiKey, ErrorCode, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};

use crate::Call;
use crate::connection::Closed;

const MECHANISMS: [(&str, Option<Hash>); 3] =
    [("PLAIN", None), ("SCRAM-SHA-256", Some(Hash::Sha256)), ("SCRAM-SHA-512", Some(Hash::Sha512))];

#[derive(Default)]
pub(crate) struct Sasl {
    stage: Stage,
    has_bare_tokens: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Initial,
    /// PLAIN if there is no hash.
    Chosen(Option<Hash>),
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
    pub fn is_done(&self) -> bool {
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

    /// Lets an ordinary request through if the client has authenticated, or need not.
    pub async fn admit(&mut self, call: &Call, api: ApiKey) -> Result<(), Closed> {
        if call.edge().guard().has_revoked(&call.context) {
            let why = "its user was disabled or deleted, or has a new password";
            return Err(Closed::because("authentication_failed", why));
        }
        if self.is_done() {
            call.edge().guard().count_unauthenticated(&call.context);
            return Ok(());
        }
        let from = call.context.peer.map(|peer| peer.ip());
        if call.edge().guard().authenticate(Ok(None), from, call.context.deadline).await.is_err() {
            let why = "before authenticating; set its security.protocol to SASL_PLAINTEXT or SASL_SSL";
            return Err(Closed::because(
                "authentication_required",
                format!("the client sent {} {why}", api.name()),
            ));
        }
        self.stage = Stage::Done(None);
        Ok(())
    }

    pub fn handshake(&mut self, call: &Call, request: &SaslHandshakeRequest) -> SaslHandshakeResponse {
        let offered = &MECHANISMS[..if call.edge().guard().is_on() { MECHANISMS.len() } else { 1 }];
        let error_code = match (&self.stage, offered.iter().find(|(name, _)| *name == request.mechanism)) {
            (Stage::Initial, Some((_, hash))) => {
                *self = Self { stage: Stage::Chosen(*hash), has_bare_tokens: call.version == 0 };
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
            Ok(auth_bytes) => Ok(SaslAuthenticateResponse { auth_bytes, ..Default::default() }),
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
            Stage::Chosen(None) => {
                let credential = Credential::Password(plain(token)?);
                (Stage::Done(guard.authenticate(Ok(Some(credential)), from, by).await?), String::new())
            }
            Stage::Chosen(Some(hash)) => {
                let (exchange, challenge) = Exchange::begin(hash, token).map_err(rejected)?;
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
