//! What a client presents to prove who it is, whatever protocol it arrived by.
//!
//! A signature and a password prove the same secret key, so every user can authenticate in both ways. The last three
//! kinds of credential prove an external [principal](crate::principal), and [`Users`](crate::Users) does not verify them.

use std::fmt;
use std::hash::{Hash, Hasher};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::digest::{Digest, SHA256, digest};

use crate::signature::Claim;
use crate::token::Token;

/// The credential in a request. `Ok(None)`: the client is anonymous.
pub type Presented<'r> = Result<Option<Credential<'r>>, Malformed>;

#[derive(Debug)]
pub enum Credential<'r> {
    Signature(Claim<'r>),
    Password(Password),
    Token(Token),
    /// The name in a client certificate that the TLS handshake has verified.
    Certificate(&'r str),
    Jwt(Bearer<'r>),
    /// A [session](crate::session) of the console.
    Session(Bearer<'r>),
}

/// The text of a token, which stays out of logs.
#[derive(Clone, Copy)]
pub struct Bearer<'r>(pub &'r str);

impl fmt::Debug for Bearer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bearer(..)")
    }
}

impl Credential<'_> {
    /// The name of the local user that the client claims to be, or nothing. It is not authenticated yet.
    pub fn user(&self) -> &str {
        match self {
            Self::Signature(claim) => claim.user,
            Self::Password(password) => &password.user,
            Self::Token(token) => &token.user,
            Self::Certificate(_) | Self::Jwt(_) | Self::Session(_) => "",
        }
    }

    pub const fn method(&self) -> &'static str {
        match self {
            Self::Signature(_) => "signature",
            Self::Password(_) => "password",
            Self::Token(_) => "token",
            Self::Certificate(_) => "certificate",
            Self::Jwt(_) => "oidc",
            Self::Session(_) => "session",
        }
    }
}

/// The message never quotes the credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the credentials cannot be read: {0}")]
pub struct Malformed(pub(crate) &'static str);

/// A user name and its secret key, as HTTP Basic, SASL PLAIN and MQTT send them.
///
/// Only a digest of the password is kept. Digests have one length, so comparing them in constant time does not
/// reveal the length of the secret.
pub struct Password {
    user: String,
    pub(crate) digest: Digest,
}

impl Password {
    pub fn new(user: &str, password: &[u8]) -> Self {
        Self { user: user.to_owned(), digest: digest_of(password) }
    }
}

impl Hash for Password {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.user, self.digest.as_ref()).hash(state);
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Password").field("user", &self.user).finish_non_exhaustive()
    }
}

pub(crate) fn digest_of(secret: &[u8]) -> Digest {
    digest(&SHA256, secret)
}

/// Reads an `authorization` header of the scheme `Basic` (RFC 7617). Returns `None` for any other scheme.
pub fn of_basic(authorization: &str) -> Option<Presented<'static>> {
    let (scheme, encoded) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Basic").then(|| {
        let malformed = Malformed("Basic must be followed by USER:PASSWORD in Base64");
        let decoded = BASE64.decode(encoded.trim()).map_err(|_| malformed)?;
        // A user name has no colon; a password may.
        let colon = decoded.iter().position(|byte| *byte == b':').ok_or(malformed)?;
        let user = std::str::from_utf8(&decoded[..colon]).map_err(|_| malformed)?;
        Ok((!user.is_empty()).then(|| Credential::Password(Password::new(user, &decoded[colon + 1..]))))
    })
}

/// The token in an `authorization` header of the scheme `Bearer` (RFC 6750).
pub fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then(|| token.trim())
}

/// Tells the kinds of token apart.
pub fn of_token(token: &str, now_s: u64) -> Presented<'_> {
    Ok(Some(match token {
        _ if is_jwt(token) => Credential::Jwt(Bearer(token)),
        _ if token.starts_with(crate::session::PREFIX) => Credential::Session(Bearer(token)),
        _ => Credential::Token(Token::parse(token, now_s)?),
    }))
}

/// Whether the text has the shape of a signed JWT: three parts, of which the first is a JSON object in Base64url.
pub fn is_jwt(text: &str) -> bool {
    (text.starts_with("ey") || text.starts_with("ew")) && text.split('.').count() == 3
}

/// A certificate identifies only a client that presents nothing else, so a wrong credential never falls back to it.
pub fn or_certificate<'r>(presented: Presented<'r>, certificate: Option<&'r str>) -> Presented<'r> {
    Ok(presented?.or(certificate.map(Credential::Certificate)))
}
