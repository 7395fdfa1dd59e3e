//! All issuers of a node. The claim `iss` of a token chooses the one that verifies it.

use std::sync::Arc;

use futures_util::future::join_all;
use ledgermq_access::Identity;
use ledgermq_monitoring::trust::TrustStatus;
use tokio::time::Instant;

use crate::claims::{Namespace, unverified};
use crate::issuer::{Issuer, TokenError, UnusableFile, check_length, invalid};
use crate::remembered::id_of;
use crate::settings::{IssuerEntry, OidcSection};

#[derive(Debug, Default)]
pub struct Issuers(Vec<Arc<Issuer>>);

impl Issuers {
    /// `refuses_stale` is `access.refuse_stale_trust`.
    pub fn load(
        section: &OidcSection,
        entries: &[IssuerEntry],
        refuses_stale: bool,
    ) -> Result<Self, UnusableFile> {
        let prefix = |entry: &IssuerEntry| format!("{}:", entry.name);
        let namespace = Namespace::Except(entries.iter().map(prefix).collect());
        let mut all = Vec::from_iter(Issuer::load_in(section, namespace, refuses_stale)?);
        for entry in entries {
            let issuer = Issuer::load_in(&entry.section(), Namespace::Prefix(prefix(entry)), refuses_stale);
            all.extend(issuer.map_err(|(key, value, why)| (IssuerEntry::key(key), value, why))?);
        }
        Ok(Self(all))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The issuer at which people sign on to the console, if any.
    pub fn of_console(&self) -> Option<&Arc<Issuer>> {
        self.0.first().filter(|issuer| issuer.console_url().is_some())
    }

    /// Calls `changed` after each change of a key set. It returns only if there is no issuer.
    pub async fn keep_fresh(&self, changed: &(dyn Fn() + Sync)) {
        join_all(self.0.iter().map(|issuer| issuer.follow(changed))).await;
    }

    /// Verifies an access token. If its key is unknown, it waits until `by` for a refresh.
    pub async fn verify(&self, token: &str, by: Instant) -> Result<Identity, TokenError> {
        if let [only] = &self.0[..] {
            return only.verify(token, by).await;
        }
        check_length(token)?;
        let id = id_of(token);
        if let Some(identity) = self.0.iter().find_map(|issuer| issuer.recall(&id)) {
            return Ok(identity);
        }
        let claims = unverified(token).ok_or_else(|| invalid("the token is malformed"))?;
        let issuer = self.0.iter().find(|issuer| claims["iss"] == issuer.section.issuer);
        let unknown = || invalid("the claim iss of the token is neither oidc.issuer nor one of oidc_issuers");
        issuer.ok_or_else(unknown)?.verify(token, by).await
    }

    /// Whether the key with this fingerprint is no longer accepted.
    pub fn have_withdrawn(&self, key: u64) -> bool {
        self.0.iter().any(|issuer| issuer.has_withdrawn(key))
    }

    pub fn warnings(&self) -> Vec<String> {
        self.0.iter().filter_map(|issuer| issuer.warning()).collect()
    }

    pub fn statuses(&self) -> Vec<TrustStatus> {
        self.0.iter().map(|issuer| issuer.status()).collect()
    }

    /// Asks each issuer once, and returns what does not fit the settings. It blocks.
    pub fn check(&self) -> Vec<String> {
        self.0.iter().flat_map(|issuer| issuer.check()).collect()
    }
}
