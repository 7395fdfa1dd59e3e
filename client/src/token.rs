//! The bearer token of a client.

use std::fmt;
use std::sync::Arc;

use http::HeaderValue;
use parking_lot::RwLock;

use crate::error::{Error, ErrorKind, Result};

/// An access token of the cluster's OIDC issuer, for [`ClientBuilder::bearer_token`](crate::ClientBuilder::bearer_token).
///
/// Clones share the token. Keep one, and [`set`](Self::set) a new token before the old one expires.
///
/// ```no_run
/// # async fn fetch_token() -> String { String::new() }
/// # async fn example(ca: Vec<u8>) -> ledgermq_client::Result<()> {
/// use ledgermq_client::{BearerToken, Client};
///
/// let token = BearerToken::new(&fetch_token().await)?;
/// let client = Client::builder("mq:8081").tls_ca(ca).bearer_token(token.clone()).connect().await?;
/// token.set(&fetch_token().await)?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[non_exhaustive]
pub struct BearerToken(Arc<RwLock<HeaderValue>>);

impl BearerToken {
    /// Takes the token without the word `Bearer`. Whitespace around it is ignored.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if the token is empty, or contains anything but visible ASCII characters.
    pub fn new(token: &str) -> Result<Self> {
        Ok(Self(Arc::new(RwLock::new(header_of(token)?))))
    }

    /// Replaces the token for all later requests and retries.
    ///
    /// # Errors
    ///
    /// As for [`Self::new`]; the previous token then stays.
    pub fn set(&self, token: &str) -> Result<()> {
        *self.0.write() = header_of(token)?;
        Ok(())
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.0.read().clone()
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BearerToken(..)")
    }
}

fn header_of(token: &str) -> Result<HeaderValue> {
    let token = token.trim();
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_valid);
    header.ok_or_else(|| {
        Error::new(
            ErrorKind::InvalidInput,
            "a bearer token must be one word of visible ASCII characters".to_owned(),
        )
    })
}
