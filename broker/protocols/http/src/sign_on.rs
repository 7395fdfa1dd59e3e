//! The console's single sign-on at the OIDC issuer.
//!
//! While the browser is at the issuer, a cookie keeps the secret of the flow and the page to return to.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use http::HeaderValue;
use ledgermq_edge::policy::users::guard::external::refusal;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_oidc::{Issuer, Issuers};
use tokio::time::Instant;

use crate::client::unauthenticated;
use crate::{Client, Problem, Web};

pub const SIGN_ON_COOKIE: &str = "ledgermq_sign_on";
const SIGN_ON_LIFETIME_S: u32 = 600;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Browsers drop a longer cookie without notice.
const COOKIE_BYTES_MAX: usize = 4_000;

impl Web {
    /// The URL of the console that the issuer knows, with a trailing slash. `None` without single sign-on.
    pub fn sign_on_url(&self) -> Option<String> {
        Some(self.edge().guard().issuers()?.of_console()?.console_url()?.into())
    }

    fn issuer(&self) -> Result<&Arc<Issuer>, Problem> {
        let issuer = self.edge().guard().issuers().and_then(Issuers::of_console);
        issuer.ok_or_else(|| {
            Problem::of(Code::NotFound, "single sign-on is off, because oidc.client_id is not set")
        })
    }

    /// Returns the issuer's URL, and the `Set-Cookie` value. `next` is the page to return to.
    pub async fn begin_sign_on(&self, client: &Client, next: &str) -> Result<(String, HeaderValue), Problem> {
        let begun = self.issuer()?.begin_sign_on(Instant::now() + TIMEOUT).await;
        let begun = begun.map_err(|error| problem(refusal(error)))?;
        let next = BASE64.encode(if next.len() < COOKIE_BYTES_MAX / 2 { next } else { "" });
        // The return from the issuer is a cross-site navigation, on which a strict cookie is not sent.
        let attributes =
            format!("Max-Age={SIGN_ON_LIFETIME_S}; HttpOnly; SameSite=Lax{}", client.secure_attribute());
        let cookie = HeaderValue::try_from(format!("{SIGN_ON_COOKIE}={}.{next}; {attributes}", begun.secret));
        Ok((begun.url, cookie.expect("the cookie is Base64url")))
    }

    /// `cookie` is the value of [`SIGN_ON_COOKIE`]. Returns the page to go to, and the `Set-Cookie` value that signs the
    /// browser in.
    pub async fn finish_sign_on(
        &self,
        client: &Client,
        cookie: &str,
        state: &str,
        code: &str,
    ) -> Result<(String, HeaderValue), Problem> {
        let ((secret, next), by) = (cookie.split_once('.').unwrap_or_default(), Instant::now() + TIMEOUT);
        let signed_on = self.issuer()?.finish_sign_on(secret, state, code, by).await;
        let session = self.edge().guard().open_session(signed_on, Some(client.address.ip()), by).await;
        let (token, lifetime_s) = session.map_err(problem)?;
        if token.len() > COOKIE_BYTES_MAX {
            return Err(unauthenticated(format!(
                "the groups that roles name need a cookie of {} bytes; the limit is {COOKIE_BYTES_MAX}",
                token.len()
            )));
        }
        let next = BASE64.decode(next).ok().and_then(|next| String::from_utf8(next).ok()).unwrap_or_default();
        Ok((next, client.cookie(&token, Duration::from_secs(lifetime_s))))
    }
}

fn problem(refused: Refused) -> Problem {
    if refused.code == Code::Unauthorized { unauthenticated(refused.message) } else { refused.into() }
}
