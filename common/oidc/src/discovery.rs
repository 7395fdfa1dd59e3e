//! What the issuer publishes: its metadata (OpenID Connect Discovery) and its signing keys.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::DecodingKey;
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use ledgermq_common::names::excerpt;
use ledgermq_peers::files;
use reqwest::{Certificate, Client, Method, RequestBuilder, Url, redirect};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::settings::{OidcSection, is_loopback, protected_url};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

#[derive(Deserialize)]
pub(crate) struct Metadata {
    issuer: String,
    jwks_uri: String,
    #[serde(default)]
    pub authorization_endpoint: String,
    #[serde(default)]
    pub token_endpoint: String,
    #[serde(default)]
    pub claims_supported: Vec<String>,
    #[serde(default)]
    pub subject_types_supported: Vec<String>,
}

pub(crate) struct Published {
    pub metadata: Metadata,
    pub keys: Vec<SigningKey>,
}

pub(crate) struct SigningKey {
    pub id: Option<String>,
    pub key: DecodingKey,
    /// Of the issuer's URL and the public key.
    pub fingerprint: u64,
}

/// Begins a request. It hides the client's type, because the compiler would examine all of it for every future that
/// holds an [`Issuer`](crate::Issuer), which takes minutes in the broker.
pub(crate) type Http = Arc<dyn Fn(Method, Url) -> RequestBuilder + Send + Sync>;

pub(crate) fn http_client(section: &OidcSection) -> Result<Http, String> {
    let url = protected_url(&section.issuer);
    let mut client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(redirect::Policy::none());
    if url.as_ref().is_some_and(is_loopback) {
        client = client.no_proxy();
    }
    if !section.ca.is_empty() {
        let authorities = files::read_certificates(section.ca.as_ref()).map_err(|error| error.to_string())?;
        let authorities: Result<Vec<_>, _> =
            authorities.iter().map(|der| Certificate::from_der(der)).collect();
        client = client.tls_certs_only(authorities.map_err(|error| with_causes(&error))?);
    } else if url.is_some_and(|url| url.scheme() == "http") {
        // The system may have no authorities, which would be an error.
        client = client.tls_certs_only([]);
    }
    let client = client.build().map_err(|error| with_causes(&error))?;
    Ok(Arc::new(move |method, url| client.request(method, url)))
}

pub(crate) async fn fetch(
    http: &Http,
    section: &OidcSection,
    token: Option<&str>,
) -> Result<Published, String> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }

    let get = |url| token.into_iter().fold(http(Method::GET, url), RequestBuilder::bearer_auth);
    let discovery = format!("{}/.well-known/openid-configuration", section.issuer.trim_end_matches('/'));
    let metadata: Metadata = json(&discovery, get).await?;
    if metadata.issuer != section.issuer {
        let own: String = metadata.issuer.chars().filter(|letter| !letter.is_control()).take(300).collect();
        return Err(format!("the issuer calls itself \"{own}\"; oidc.issuer must be exactly that"));
    }
    let KeySet { keys: key_set } = json(&metadata.jwks_uri, get).await?;
    // A set may also have keys for encryption, and of types that are unknown here.
    let usable = key_set.iter().filter_map(|key| {
        let key = Jwk::deserialize(key).ok()?;
        let is_for_signatures =
            key.common.public_key_use.as_ref().is_none_or(|of| *of == PublicKeyUse::Signature);
        let is_public = !matches!(key.algorithm, AlgorithmParameters::OctetKey(_));
        let decoding = DecodingKey::from_jwk(&key).ok().filter(|_| is_for_signatures && is_public)?;
        let public = format!("{} {}", section.issuer, serde_json::to_string(&key.algorithm).ok()?);
        let fingerprint = u64::from_be_bytes(*digest(&SHA256, public.as_bytes()).as_ref().first_chunk()?);
        Some(SigningKey { id: key.common.key_id, key: decoding, fingerprint })
    });
    Ok(Published { keys: usable.collect(), metadata })
}

pub(crate) async fn json<T: DeserializeOwned>(
    url: &str,
    request: impl FnOnce(Url) -> RequestBuilder,
) -> Result<T, String> {
    let failed = |error: reqwest::Error| with_causes(&error);
    let target = protected_url(url).ok_or_else(|| format!("\"{}\" is not an https URL", excerpt(url)))?;
    let (mut response, mut body) = (request(target.clone()).send().await.map_err(failed)?, Vec::new());
    while let Some(piece) = response.chunk().await.map_err(failed)? {
        if body.len() + piece.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response of {target} is longer than {RESPONSE_BYTES_MAX} bytes"));
        }
        body.extend_from_slice(&piece);
    }
    if !response.status().is_success() {
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let told = ["error", "error_description"].into_iter().filter_map(|field| error[field].as_str());
        let told: String = told.map(|text| format!(": {}", excerpt(text))).collect();
        return Err(format!("{target} responded with {}{told}", response.status()));
    }
    // The error could quote a token.
    serde_json::from_slice(&body)
        .map_err(|_| format!("the response of {target} is not what OpenID Connect specifies"))
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
