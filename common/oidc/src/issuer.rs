//! The issuer's keys in force, and the verification of its tokens.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use ledgermq_access::Identity;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::input::read_secret_file;
use ledgermq_monitoring::trust::TrustStatus;
use ledgermq_peers::files::Look;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::claims::Namespace;
use crate::discovery::{self, Http, Published};
use crate::key_history::KeyHistory;
use crate::remembered::{Remembered, TokenId, id_of};
use crate::settings::OidcSection;
use crate::signatures;

pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REFRESH_PAUSE: Duration = Duration::from_secs(1);
const KEYS_VALID_FOR: Duration = Duration::from_secs(24 * 3_600);
/// By how much the issuer's clock may be ahead. The expiry has no such allowance.
const CLOCK_SKEW_S: u64 = 60;

/// The key of a setting, its value, and what is wrong with the file that it names.
pub(crate) type UnusableFile = (&'static str, String, String);

/// No message quotes the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenError {
    Invalid(String),
    /// It is authentic, and names this principal.
    Expired(String),
    /// It could not be verified, and the client may retry.
    Unavailable(String),
}

pub(crate) fn invalid(why: impl Into<String>) -> TokenError {
    TokenError::Invalid(why.into())
}

pub struct Issuer {
    pub(crate) section: OidcSection,
    pub(crate) namespace: Namespace,
    refuses_stale: bool,
    /// With how `ca` looked when it was read.
    http: Mutex<(Http, Look)>,
    verifications: AtomicU64,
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
    /// What is wrong although the keys are current.
    notice: Option<String>,
    history: KeyHistory,
}

pub(crate) struct Keys {
    pub published: Published,
    verified: Arc<RwLock<Remembered>>,
}

pub(crate) fn now_s() -> u64 {
    SystemClock.now().get() / 1_000
}

impl Issuer {
    /// `None` if the section names no issuer. It has no keys until [`Self::keep_fresh`] runs.
    pub fn load(section: &OidcSection) -> Result<Option<Arc<Self>>, UnusableFile> {
        Self::load_in(section, Namespace::Except(Vec::new()), false)
    }

    pub(crate) fn load_in(
        section: &OidcSection,
        namespace: Namespace,
        refuses_stale: bool,
    ) -> Result<Option<Arc<Self>>, UnusableFile> {
        if section.issuer.is_empty() {
            return Ok(None);
        }
        signatures::install();
        let look = Look::at(&[section.ca.clone().into()]);
        let http = discovery::http_client(section).map_err(|why| ("oidc.ca", section.ca.clone(), why))?;
        for (key, file) in [
            ("oidc.client_secret_file", &section.client_secret_file),
            ("oidc.discovery_token_file", &section.discovery_token_file),
        ] {
            read_secret(file).map_err(|why| (key, file.clone(), why))?;
        }
        Ok(Some(Arc::new(Self {
            section: section.clone(),
            namespace,
            refuses_stale,
            http: Mutex::new((http, look)),
            verifications: AtomicU64::new(0),
            state: watch::Sender::default(),
            refresh_wanted: Notify::new(),
        })))
    }

    pub(crate) fn http(&self) -> Http {
        Arc::clone(&self.http.lock().0)
    }

    /// Never returns.
    pub async fn keep_fresh(&self) {
        self.follow(&|| ()).await;
    }

    pub(crate) async fn follow(&self, changed: &(dyn Fn() + Sync)) {
        loop {
            let version = self.state.borrow().history.version;
            let interval = if self.refresh().await { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            if self.state.borrow().history.version != version {
                changed();
            }
            sleep(REFRESH_PAUSE).await;
            drop(timeout(interval - REFRESH_PAUSE, self.refresh_wanted.notified()).await);
        }
    }

    /// Reads `ca` again if it has changed. The previous authorities stay if it is unusable.
    async fn reload_authorities(&self) -> Result<(), String> {
        let (section, seen) = (self.section.clone(), self.http.lock().1.clone());
        let reloaded = off_runtime(move || {
            let look = Look::at(&[section.ca.clone().into()]);
            (look != seen).then(|| Ok((discovery::http_client(&section)?, look))).transpose()
        });
        if let Some(reloaded) = reloaded.await? {
            *self.http.lock() = reloaded;
        }
        Ok(())
    }

    async fn fetch(&self) -> Result<Published, String> {
        let file = self.section.discovery_token_file.clone();
        let token = off_runtime(move || read_secret(&file).map_err(|why| format!("{file} {why}"))).await;
        let fetched = async { discovery::fetch(&self.http(), &self.section, token?.as_deref()).await };
        fetched.await.map_err(|why| self.named(&format!("cannot fetch the signing keys: {why}")))
    }

    async fn refresh(&self) -> bool {
        let (began, before) = (Instant::now(), self.warning());
        let unusable = self.reload_authorities().await.err().map(|why| {
            format!("{}.ca = {}: {why}; the previous authorities still apply", self.table(), self.section.ca)
        });
        let fetched = self.fetch().await;
        let mut is_fresh = false;
        self.state.send_modify(|state| {
            state.notice = unusable;
            let problem = fetched.and_then(|published| self.take_keys(state, published, began)).err();
            is_fresh = problem.is_none();
            state.attempt = Some((began, problem));
        });
        match (self.warning(), before) {
            (Some(problem), before) if Some(&problem) != before.as_ref() => tracing::warn!("{problem}"),
            (None, Some(_)) => tracing::info!(issuer = self.section.issuer, "fetched the signing keys again"),
            _ => {}
        }
        is_fresh
    }

    /// A set without a usable key is a failure, and withdraws all keys.
    fn take_keys(&self, state: &mut State, mut published: Published, at: Instant) -> Result<(), String> {
        let has_changed = state.history.record(published.keys.iter().map(|key| key.fingerprint).collect());
        if let Some(key) = published.keys.iter().find(|key| state.history.is_replaced(key.fingerprint)) {
            let id = ledgermq_common::names::excerpt(key.id.as_deref().unwrap_or_default());
            let effect =
                if self.refuses_stale { "its tokens are rejected" } else { "its tokens are accepted" };
            state.notice = Some(self.named(&format!(
                "it publishes the replaced key \"{id}\" again, and {effect}; if that is meant, restart this node"
            )));
        }
        published.keys.retain(|key| !self.refuses_stale || !state.history.is_replaced(key.fingerprint));
        let is_empty = published.keys.is_empty();
        let same = state.keys.take().filter(|_| !has_changed);
        let verified = same.map(|(keys, _)| Arc::clone(&keys.verified)).unwrap_or_default();
        state.keys = Some((Arc::new(Keys { published, verified }), at));
        match is_empty {
            true => Err(self.named("it publishes no usable signing key, so all its tokens are rejected")),
            false => Ok(()),
        }
    }

    fn named(&self, problem: &str) -> String {
        format!("{}.issuer = {}: {problem}", self.table(), self.section.issuer)
    }

    /// Why the last refresh failed.
    fn failure(&self) -> Option<String> {
        self.state.borrow().attempt.as_ref()?.1.clone()
    }

    /// Why a withdrawn key may still be accepted, or a new one rejected.
    pub fn warning(&self) -> Option<String> {
        self.failure().or_else(|| self.state.borrow().notice.clone())
    }

    pub(crate) fn status(&self) -> TrustStatus {
        let is_stale = self.warning().is_some();
        let state = self.state.borrow();
        TrustStatus {
            source: "oidc",
            name: self.section.issuer.clone(),
            version: Some(state.history.version.to_string()),
            age_s: state.keys.as_ref().map(|(_, at)| at.elapsed().as_secs()),
            is_stale: is_stale || state.keys.is_none(),
        }
    }

    pub(crate) fn has_withdrawn(&self, key: u64) -> bool {
        let history = &self.state.borrow().history;
        history.is_withdrawn(key) || (self.refuses_stale && history.is_replaced(key))
    }

    /// How many access tokens were not remembered, so that their signatures had to be verified.
    pub fn verifications(&self) -> u64 {
        self.verifications.load(Ordering::Relaxed)
    }

    /// Asks the issuer once, and returns what does not fit the settings. It blocks.
    pub fn check(&self) -> Vec<String> {
        let fetch = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|error| self.named(&error.to_string()))?.block_on(self.fetch())
        };
        // The caller may be inside a runtime.
        let published =
            match std::thread::scope(|scope| scope.spawn(fetch).join()).expect("a fetch does not panic") {
                Ok(published) => published,
                Err(why) => return vec![why],
            };
        let (mut warnings, section, table) = (Vec::new(), &self.section, self.table());
        let fits = |key: &jsonwebtoken::DecodingKey| {
            section.accepted().any(|of| key.family().algorithms().contains(&of))
        };
        if !published.keys.iter().any(|key| fits(&key.key)) {
            warnings.push(format!(
                "{table}.algorithms = {}: the issuer has no such key",
                section.algorithms.join(", ")
            ));
        }
        let supported = &published.metadata.claims_supported;
        if !supported.is_empty() && !supported.contains(&section.name_claim) {
            let (claim, supported) = (&section.name_claim, supported.join(", "));
            warnings
                .push(format!("{table}.name_claim = {claim}: the issuer lists only the claims {supported}"));
        }
        if published.metadata.subject_types_supported == ["pairwise"]
            && section.name_claim == "sub"
            && self.console_url().is_some()
        {
            warnings.push(
                "oidc.name_claim = sub: this issuer gives a person another sub for each application, so blocking a \
                 token's name may not end the console session; choose a claim that is the same, such as Entra ID's oid"
                    .to_owned(),
            );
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
        let id = id_of(token);
        if let Some(identity) = self.recall(&id) {
            return Ok(identity);
        }
        self.verifications.fetch_add(1, Ordering::Relaxed);
        let (keys, (claims, key)) = Box::pin(self.claims(token, &self.section.audience, by)).await?;
        let identity = Identity { signed_by: Some(key), ..self.identity(&claims)? };
        keys.verified.write().insert(id, identity.clone(), now_s());
        Ok(identity)
    }

    pub(crate) fn recall(&self, id: &TokenId) -> Option<Identity> {
        self.keys()?.verified.read().get(id, now_s())
    }

    /// Checks the signature, the issuer, the audience and `nbf`.
    pub(crate) async fn claims(
        &self,
        token: &str,
        audience: &str,
        by: Instant,
    ) -> Result<(Arc<Keys>, Decoded), TokenError> {
        check_length(token)?;
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| invalid("the token is malformed, or not signed"))?;
        if !self.section.accepted().any(|algorithm| algorithm == header.alg) {
            return Err(invalid(format!(
                "the token is signed with {:?}, which is not in {}.algorithms",
                header.alg,
                self.table()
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
            None => Err(invalid(format!("the token is not signed with a key of {}.issuer", self.table()))),
        }
    }

    /// The keys of a refresh that began after `asked_at`.
    pub(crate) async fn keys_after(&self, asked_at: Instant, by: Instant) -> Result<Arc<Keys>, TokenError> {
        let mut state = self.state.subscribe();
        self.refresh_wanted.notify_one();
        let refreshed =
            state.wait_for(|state| state.attempt.as_ref().is_some_and(|(began, _)| *began >= asked_at));
        let is_refreshed = timeout_at(by, refreshed).await.is_ok();
        self.keys().filter(|_| is_refreshed && self.failure().is_none()).ok_or_else(|| {
            TokenError::Unavailable(
                "this node cannot fetch the signing keys of the OIDC issuer; retry".to_owned(),
            )
        })
    }
}

/// `None` if no file is named.
pub(crate) fn read_secret(file: &str) -> Result<Option<String>, String> {
    let secret = (!file.is_empty()).then(|| read_secret_file(file)).transpose();
    Ok(secret.map_err(|why| format!("cannot be read: {why}"))?.map(|secret| secret.trim().to_owned()))
}

/// File reads may hang on a network mount.
pub(crate) async fn off_runtime<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?
}

pub(crate) fn check_length(token: &str) -> Result<(), TokenError> {
    match token.len() {
        ..=TOKEN_BYTES_MAX => Ok(()),
        bytes => Err(invalid(format!("the token has {bytes} bytes; the limit is {TOKEN_BYTES_MAX}"))),
    }
}

/// The claims, and the fingerprint of the key that has signed them.
type Decoded = (Value, u64);

/// `None` if no key has the token's id and type.
fn decode(
    keys: &Keys,
    token: &str,
    header: &Header,
    validation: &Validation,
) -> Option<Result<Decoded, ErrorKind>> {
    let fitting = keys.published.keys.iter().filter(|of| {
        (header.kid.is_none() || of.id == header.kid) && of.key.family().algorithms().contains(&header.alg)
    });
    let decoded = fitting.map(|of| match jsonwebtoken::decode(token, &of.key, validation) {
        Ok(data) => Ok((data.claims, of.fingerprint)),
        Err(error) => Err(error.into_kind()),
    });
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
