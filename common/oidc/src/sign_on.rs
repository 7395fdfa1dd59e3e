//! Single sign-on for the console: the authorization code flow with PKCE (RFC 7636).
//!
//! A node stores nothing. The browser keeps one random secret in a cookie, from which the state, the nonce and the
//! PKCE verifier are derived, so any node can finish what another one began.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ledgermq_access::Identity;
use ledgermq_access::principal::ALIAS;
use reqwest::{Method, Url};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use serde::Deserialize;
use tokio::time::Instant;

use crate::claims::unverified;
use crate::discovery::json;
use crate::issuer::{Issuer, TokenError, invalid, now_s, off_runtime, read_secret};
use crate::settings::protected_url;

/// The beginning of a sign-on.
pub struct SignOn {
    /// For the browser to keep until it returns.
    pub secret: String,
    /// Where the browser goes.
    pub url: String,
}

fn hashed(text: &str) -> String {
    BASE64.encode(digest(&SHA256, text.as_bytes()))
}

/// The state, the nonce and the verifier.
fn derived(secret: &str) -> [String; 3] {
    ["state", "nonce", "verifier"].map(|purpose| hashed(&format!("{purpose} {secret}")))
}

impl Issuer {
    /// The URL of the console with a trailing slash, if it offers single sign-on.
    pub fn console_url(&self) -> Option<Url> {
        Url::parse(&format!("{}/", self.section.console_url.trim_end_matches('/'))).ok()
    }

    fn redirect_uri(&self) -> String {
        format!("{}/signed-on", self.section.console_url.trim_end_matches('/'))
    }

    pub async fn begin_sign_on(&self, by: Instant) -> Result<SignOn, TokenError> {
        let keys = match self.keys() {
            Some(keys) => keys,
            None => self.keys_after(Instant::now(), by).await?,
        };
        let url = protected_url(&keys.published.metadata.authorization_endpoint);
        let mut url = url.ok_or_else(|| invalid("the issuer has no https authorization endpoint"))?;
        let secret =
            ring::rand::generate::<[u8; 32]>(&SystemRandom::new()).expect("the system has random numbers");
        let secret = BASE64.encode(secret.expose());
        let [state, nonce, verifier] = derived(&secret);
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.section.client_id),
            ("redirect_uri", &self.redirect_uri()),
            ("scope", &self.section.scopes),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &hashed(&verifier)),
            ("code_challenge_method", "S256"),
        ]);
        Ok(SignOn { secret, url: url.into() })
    }

    /// `state` and `code` are the parameters with which the browser returns. The identity expires with the session.
    pub async fn finish_sign_on(
        &self,
        secret: &str,
        state: &str,
        code: &str,
        by: Instant,
    ) -> Result<Identity, TokenError> {
        #[derive(Deserialize)]
        struct Tokens {
            id_token: String,
            #[serde(default)]
            access_token: String,
        }

        let [expected_state, nonce, verifier] = derived(secret);
        if secret.is_empty() || hashed(state) != hashed(&expected_state) {
            return Err(invalid(
                "this browser did not begin this sign-on, or took more than 10 minutes; try again",
            ));
        }
        let keys = match self.keys() {
            Some(keys) => keys,
            None => self.keys_after(Instant::now(), by).await?,
        };
        let (client_id, redirect_uri) = (&self.section.client_id, self.redirect_uri());
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &redirect_uri),
            ("code_verifier", &verifier),
            ("client_id", client_id),
        ];
        let (file, http) = (self.section.client_secret_file.clone(), self.http());
        let client_secret = off_runtime(move || read_secret(&file)).await;
        let client_secret =
            client_secret.map_err(|why| TokenError::Unavailable(format!("oidc.client_secret_file {why}")))?;
        form.extend(client_secret.as_deref().map(|secret| ("client_secret", secret)));
        let tokens: Tokens =
            json(&keys.published.metadata.token_endpoint, |url| http(Method::POST, url).form(&form))
                .await
                .map_err(|why| invalid(format!("the issuer did not accept the sign-on: {why}")))?;
        let (_, (claims, _)) = self.claims(&tokens.id_token, client_id, by).await?;
        if claims["nonce"].as_str() != Some(&nonce) {
            return Err(invalid("the ID token belongs to another sign-on"));
        }
        let identity = self.identity(&claims)?;
        // Okta's access tokens have another `sub` than its ID tokens. A block of that name must end the session too.
        let alias = unverified(&tokens.access_token).and_then(|claims| self.name(&claims).ok());
        let alias = alias.filter(|alias| **alias != *identity.name).map(|alias| format!("{ALIAS}{alias}"));
        let groups = identity.groups.iter().cloned().chain(alias).collect();
        Ok(Identity { expires_s: now_s() + self.section.session_lifetime_s, groups, ..identity })
    }
}
