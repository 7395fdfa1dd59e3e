//! The issuer's keys in force, and the verification of its tokens.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use ledgermq_access::Identity;
use ledgermq_access::principal::{OIDC, OIDC_GROUP, external_name};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::input::read_secret_file;
use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::discovery::{self, Published};
use crate::settings::OidcSection;
use crate::signatures;

pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Verified tokens that are remembered. When there are more, all are forgotten.
const REMEMBERED_MAX: usize = 4_096;
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
const KEYS_VALID_FOR: Duration = Duration::from_secs(24 * 3_600);
/// By how much the issuer's clock may be ahead. The expiry has no such allowance.
const CLOCK_SKEW_S: u64 = 60;

/// Neither message quotes the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenError {
    Invalid(String),
    /// It could not be verified, and the client may retry.
    Unavailable(String),
}

pub(crate) fn invalid(why: impl Into<String>) -> TokenError {
    TokenError::Invalid(why.into())
}

pub struct Issuer {
    pub(crate) section: OidcSection,
    pub(crate) http: discovery::Http,
    pub(crate) client_secret: Option<String>,
    state: watch::Sender<State>,
    refresh_wanted: Notify,
}

impl std::fmt::Debug for Issuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issuer").field("url", &self.section.issuer).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct State {
    /// With the time at which they were fetched.
    keys: Option<(Arc<Keys>, Instant)>,
    /// When the last finished refresh began, and why it failed.
    attempt: Option<(Instant, Option<String>)>,
}

pub(crate) struct Keys {
    pub published: Published,
    /// The access tokens that these keys have verified, by their digests.
    verified: Arc<RwLock<HashMap<[u8; 32], Identity>>>,
}

pub(crate) fn now_s() -> u64 {
    SystemClock.now().get() / 1_000
}

impl Issuer {
    /// `None` if the section names no issuer. It has no keys until [`Self::keep_fresh`] runs.
    pub fn load(section: &OidcSection) -> Result<Option<Arc<Self>>, (&'static str, String, String)> {
        if section.issuer.is_empty() {
            return Ok(None);
        }
        signatures::install();
        let http = discovery::http_client(section).map_err(|why| ("oidc.ca", section.ca.clone(), why))?;
        let file = &section.client_secret_file;
        let secret = (!file.is_empty()).then(|| read_secret_file(file)).transpose();
        let secret = secret
            .map_err(|why| ("oidc.client_secret_file", file.clone(), format!("cannot be read: {why}")))?;
        Ok(Some(Arc::new(Self {
            section: section.clone(),
            http,
            client_secret: secret.map(|secret| secret.trim().to_owned()),
            state: watch::Sender::default(),
            refresh_wanted: Notify::new(),
        })))
    }

    /// Never returns.
    pub async fn keep_fresh(&self) {
        loop {
            let interval = if self.refresh().await { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            sleep(REFRESH_PAUSE).await;
            drop(timeout(interval - REFRESH_PAUSE, self.refresh_wanted.notified()).await);
        }
    }

    async fn refresh(&self) -> bool {
        let began = Instant::now();
        let fetched = discovery::fetch(&self.http, &self.section).await;
        let problem =
            fetched.as_ref().err().map(|why| self.named(&format!("cannot fetch the signing keys: {why}")));
        match (&problem, self.warning()) {
            (Some(problem), before) if Some(problem) != before.as_ref() => tracing::warn!("{problem}"),
            (None, Some(_)) => tracing::info!(issuer = self.section.issuer, "fetched the signing keys again"),
            _ => {}
        }
        let is_fresh = problem.is_none();
        self.state.send_modify(|state| {
            state.attempt = Some((began, problem));
            if let Ok(published) = fetched {
                let same = state.keys.take().filter(|(keys, _)| keys.published.key_set == published.key_set);
                let verified = same.map(|(keys, _)| Arc::clone(&keys.verified)).unwrap_or_default();
                state.keys = Some((Arc::new(Keys { published, verified }), began));
            }
        });
        is_fresh
    }

    fn named(&self, problem: &str) -> String {
        format!("oidc.issuer = {}: {problem}", self.section.issuer)
    }

    /// Why the last refresh failed.
    pub fn warning(&self) -> Option<String> {
        self.state.borrow().attempt.as_ref()?.1.clone()
    }

    /// Asks the issuer once, and returns what does not fit the settings. It blocks.
    pub fn check(&self) -> Vec<String> {
        let fetch = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|error| error.to_string())?.block_on(discovery::fetch(&self.http, &self.section))
        };
        // The caller may be inside a runtime.
        let published =
            match std::thread::scope(|scope| scope.spawn(fetch).join()).expect("a fetch does not panic") {
                Ok(published) => published,
                Err(why) => return vec![self.named(&format!("cannot fetch the signing keys: {why}"))],
            };
        let (mut warnings, section) = (Vec::new(), &self.section);
        let fits = |key: &jsonwebtoken::DecodingKey| {
            section.accepted().any(|of| key.family().algorithms().contains(&of))
        };
        if !published.keys.iter().any(|(_, key)| fits(key)) {
            warnings.push(format!(
                "oidc.algorithms = {}: the issuer has no such key",
                section.algorithms.join(", ")
            ));
        }
        let supported = &published.metadata.claims_supported;
        if !supported.is_empty() && !supported.contains(&section.name_claim) {
            let (claim, supported) = (&section.name_claim, supported.join(", "));
            warnings.push(format!("oidc.name_claim = {claim}: the issuer lists only the claims {supported}"));
        }
        warnings
    }

    pub(crate) fn keys(&self) -> Option<Arc<Keys>> {
        let state = self.state.borrow();
        state.keys.as_ref().filter(|(_, at)| at.elapsed() < KEYS_VALID_FOR).map(|(keys, _)| Arc::clone(keys))
    }

    /// Verifies an access token. If its key is unknown, it waits until `by` for a refresh.
    pub async fn verify(&self, token: &str, by: Instant) -> Result<Identity, TokenError> {
        check_length(token)?;
        let id: [u8; 32] =
            digest(&SHA256, token.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes");
        let remembered = self.keys().and_then(|keys| keys.verified.read().get(&id).cloned());
        if let Some(identity) = remembered.filter(|identity| now_s() < identity.expires_s) {
            return Ok(identity);
        }
        let (keys, claims) = Box::pin(self.claims(token, &self.section.audience, by)).await?;
        let identity = self.identity(&claims)?;
        let mut verified = keys.verified.write();
        if verified.len() >= REMEMBERED_MAX {
            verified.clear();
        }
        verified.insert(id, identity.clone());
        Ok(identity)
    }

    /// Checks the signature, the issuer, the audience and `nbf`.
    pub(crate) async fn claims(
        &self,
        token: &str,
        audience: &str,
        by: Instant,
    ) -> Result<(Arc<Keys>, Value), TokenError> {
        check_length(token)?;
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| invalid("the token is malformed, or not signed"))?;
        if !self.section.accepted().any(|algorithm| algorithm == header.alg) {
            return Err(invalid(format!(
                "the token is signed with {:?}, which is not in oidc.algorithms",
                header.alg
            )));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&self.section.issuer]);
        validation.set_audience(&[audience]);
        (validation.validate_nbf, validation.leeway) = (true, CLOCK_SKEW_S);
        // The library compares `exp` with the same allowance, so `identity` checks it.
        validation.validate_exp = false;
        let asked_at = Instant::now();
        if let Some(keys) = self.keys() {
            match decode(&keys, token, &header, &validation) {
                Some(Ok(claims)) => return Ok((keys, claims)),
                // Without an id, a new key looks like a wrong signature.
                Some(Err(ErrorKind::InvalidSignature)) if header.kid.is_none() => {}
                Some(Err(error)) => return Err(explain(&error, audience)),
                None => {}
            }
        }
        let keys = self.keys_after(asked_at, by).await?;
        match decode(&keys, token, &header, &validation) {
            Some(decoded) => Ok((keys, decoded.map_err(|error| explain(&error, audience))?)),
            None => Err(invalid("the token is not signed with a key of oidc.issuer")),
        }
    }

    /// The keys of a refresh that began after `asked_at`.
    pub(crate) async fn keys_after(&self, asked_at: Instant, by: Instant) -> Result<Arc<Keys>, TokenError> {
        let mut state = self.state.subscribe();
        self.refresh_wanted.notify_one();
        let refreshed =
            state.wait_for(|state| state.attempt.as_ref().is_some_and(|(began, _)| *began >= asked_at));
        let is_refreshed = timeout_at(by, refreshed).await.is_ok();
        self.keys().filter(|_| is_refreshed && self.warning().is_none()).ok_or_else(|| {
            TokenError::Unavailable(
                "this node cannot fetch the signing keys of the OIDC issuer; retry".to_owned(),
            )
        })
    }

    pub(crate) fn identity(&self, claims: &Value) -> Result<Identity, TokenError> {
        let expires_s = claims["exp"].as_f64().unwrap_or_default() as u64;
        if now_s() >= expires_s {
            return Err(invalid("the token has expired; request a new one"));
        }
        let OidcSection { name_claim, groups_claim, .. } = &self.section;
        let name = claim(claims, name_claim).as_str();
        let name =
            name.ok_or_else(|| invalid(format!("the token lacks the claim {name_claim} (oidc.name_claim)")))?;
        let name =
            external_name(OIDC, name).map_err(|illegal| invalid(format!("claim {name_claim}: {illegal}")))?;
        let groups = match claim(claims, groups_claim) {
            Value::Null => &[],
            Value::Array(groups) => &groups[..],
            one => std::slice::from_ref(one),
        };
        // A group that was skipped might be one that a role denies something.
        let groups =
            groups.iter().map(|group| external_name(OIDC_GROUP, group.as_str()?).ok()).collect::<Option<_>>();
        let groups = groups.ok_or_else(|| {
            invalid(format!("the claim {groups_claim} (oidc.groups_claim) must list texts of 1 to 255 bytes"))
        })?;
        Ok(Identity { name: name.into(), groups, expires_s })
    }
}

fn check_length(token: &str) -> Result<(), TokenError> {
    match token.len() {
        ..=TOKEN_BYTES_MAX => Ok(()),
        bytes => Err(invalid(format!("the token has {bytes} bytes; the limit is {TOKEN_BYTES_MAX}"))),
    }
}

/// `None` if no key has the token's id and type.
fn decode(
    keys: &Keys,
    token: &str,
    header: &Header,
    validation: &Validation,
) -> Option<Result<Value, ErrorKind>> {
    let fitting = keys.published.keys.iter().filter(|(id, key)| {
        (header.kid.is_none() || *id == header.kid) && key.family().algorithms().contains(&header.alg)
    });
    let decoded = fitting.map(|(_, key)| jsonwebtoken::decode(token, key, validation));
    let decoded = decoded.map(|decoded| decoded.map(|data| data.claims).map_err(|error| error.into_kind()));
    decoded.min_by_key(|decoded| matches!(decoded, Err(ErrorKind::InvalidSignature)))
}

fn explain(error: &ErrorKind, audience: &str) -> TokenError {
    invalid(match error {
        ErrorKind::InvalidSignature => "the signature of the token is wrong".to_owned(),
        ErrorKind::InvalidIssuer => "the claim iss of the token is not oidc.issuer".to_owned(),
        ErrorKind::InvalidAudience => format!("the claim aud of the token does not contain {audience}"),
        ErrorKind::ImmatureSignature => "the token is not valid yet; compare the clocks".to_owned(),
        ErrorKind::MissingRequiredClaim(claim) => format!("the token lacks the claim {claim}"),
        _ => "the token is malformed".to_owned(),
    })
}

/// The name of a claim may itself contain dots, as a URL does.
fn claim<'c>(claims: &'c Value, path: &str) -> &'c Value {
    claims.get(path).unwrap_or_else(|| path.split('.').fold(claims, |object, name| &object[name]))
}
