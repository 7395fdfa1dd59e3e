//! `[oidc]` and `[[oidc_issuers]]`: the same for brokers and nameservers.

use std::net::IpAddr;

use jsonwebtoken::Algorithm;
use ledgermq_peers::InvalidSetting;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::signatures;

/// The text of this module, from whose comments the manual is made.
pub const SOURCE: &str = include_str!("settings.rs");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OidcSection {
    /// URL of the OpenID Connect issuer, exactly as in the `iss` claim of its tokens. A client with such a token is the
    /// principal `oidc:NAME`. If empty, no token of an issuer is accepted.
    pub issuer: String,
    /// Value that the `aud` claim of an access token must contain.
    pub audience: String,
    /// PEM file of the authorities for the issuer's HTTPS certificate. If empty, those of the system are used.
    pub ca: String,
    /// File with a bearer token for fetching the issuer's keys, as Kubernetes' API server requires.
    pub discovery_token_file: String,
    /// Accepted signature algorithms, of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA.
    pub algorithms: Vec<String>,
    /// Claim that contains NAME. Choose one that its owner cannot change.
    pub name_claim: String,
    /// Claim that lists the groups, which roles name as `oidc-group:GROUP`. Dots lead into objects, as in
    /// `realm_access.roles`.
    pub groups_claim: String,
    /// Client id of the console at the issuer. If empty, the console offers no single sign-on. Brokers only.
    pub client_id: String,
    /// File with that client's secret. If empty, the console is a public client.
    pub client_secret_file: String,
    /// URL at which browsers reach this broker's console. Register it at the issuer, with `/signed-on` appended, as a
    /// redirect URI.
    pub console_url: String,
    /// Scopes that the console requests, separated by spaces.
    pub scopes: String,
    /// Lifetime of a console session after single sign-on. A change at the issuer takes effect at the next sign-on.
    pub session_lifetime_s: u64,
}

impl Default for OidcSection {
    fn default() -> Self {
        Self {
            issuer: String::new(),
            audience: String::new(),
            ca: String::new(),
            discovery_token_file: String::new(),
            algorithms: ["RS256", "PS256", "ES256"].map(str::to_owned).to_vec(),
            name_claim: "sub".to_owned(),
            groups_claim: "groups".to_owned(),
            client_id: String::new(),
            client_secret_file: String::new(),
            console_url: String::new(),
            scopes: "openid profile".to_owned(),
            session_lifetime_s: 3_600,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IssuerEntry {
    /// Short name of this issuer, of lower-case letters, digits and hyphens. With `k8s`, its principals are
    /// `oidc:k8s:NAME`, and their groups `oidc-group:k8s:GROUP`.
    pub name: String,
    /// As `oidc.issuer`.
    pub issuer: String,
    /// As `oidc.audience`.
    pub audience: String,
    /// As `oidc.ca`.
    pub ca: String,
    /// As `oidc.discovery_token_file`.
    pub discovery_token_file: String,
    /// As `oidc.algorithms`, with its default.
    pub algorithms: Vec<String>,
    /// As `oidc.name_claim`, with its default.
    pub name_claim: String,
    /// As `oidc.groups_claim`, with its default.
    pub groups_claim: String,
}

impl Default for IssuerEntry {
    fn default() -> Self {
        let OidcSection {
            issuer,
            audience,
            ca,
            discovery_token_file,
            algorithms,
            name_claim,
            groups_claim,
            ..
        } = OidcSection::default();
        Self {
            name: String::new(),
            issuer,
            audience,
            ca,
            discovery_token_file,
            algorithms,
            name_claim,
            groups_claim,
        }
    }
}

impl IssuerEntry {
    pub(crate) fn section(&self) -> OidcSection {
        let Self {
            name: _,
            issuer,
            audience,
            ca,
            discovery_token_file,
            algorithms,
            name_claim,
            groups_claim,
        } = self.clone();
        OidcSection {
            issuer,
            audience,
            ca,
            discovery_token_file,
            algorithms,
            name_claim,
            groups_claim,
            ..OidcSection::default()
        }
    }

    /// The key of an entry that corresponds to one of `[oidc]`.
    pub(crate) fn key(of_section: &'static str) -> &'static str {
        const KEYS: [&str; 6] = [
            "oidc_issuers.issuer",
            "oidc_issuers.audience",
            "oidc_issuers.ca",
            "oidc_issuers.discovery_token_file",
            "oidc_issuers.algorithms",
            "oidc_issuers.name_claim",
        ];
        let field = |key: &'static str| key.split_once('.').map(|(_, field)| field);
        KEYS.into_iter().find(|key| field(key) == field(of_section)).unwrap_or(of_section)
    }
}

impl OidcSection {
    /// Checks this section and the further issuers.
    pub fn validate_with(&self, entries: &[IssuerEntry]) -> Result<(), InvalidSetting> {
        self.validate()?;
        for (at, entry) in entries.iter().enumerate() {
            let invalid =
                |key, value: &String, reason| Err(InvalidSetting { key, value: value.clone(), reason });
            let is_legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            if !(1..=32).contains(&entry.name.len()) || !entry.name.bytes().all(is_legal) {
                return invalid(
                    "oidc_issuers.name",
                    &entry.name,
                    "must have 1 to 32 lower-case letters, digits or hyphens",
                );
            }
            if entries[..at].iter().any(|other| other.name == entry.name) {
                return invalid("oidc_issuers.name", &entry.name, "is used twice");
            }
            if entry.issuer.is_empty() {
                return invalid("oidc_issuers.issuer", &entry.issuer, "must be the URL of the issuer");
            }
            if entry.issuer == self.issuer || entries[..at].iter().any(|other| other.issuer == entry.issuer) {
                return invalid("oidc_issuers.issuer", &entry.issuer, "is listed twice");
            }
            let checked = entry.section().validate();
            checked.map_err(|invalid| InvalidSetting { key: IssuerEntry::key(invalid.key), ..invalid })?;
        }
        Ok(())
    }

    /// Checks what can be told without files and without the issuer.
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        let require = |holds: bool, key, value: &str, reason| {
            if holds { Ok(()) } else { Err(InvalidSetting { key, value: value.to_owned(), reason }) }
        };
        if self.issuer.is_empty() {
            let is_unused = self.audience.is_empty() && self.client_id.is_empty();
            return require(
                is_unused,
                "oidc.issuer",
                "",
                "must be set if oidc.audience or oidc.client_id is",
            );
        }
        let reason = "must be an https URL without a query; http is accepted only on loopback";
        let is_url = protected_url(&self.issuer).is_some_and(|url| url.query().is_none());
        require(is_url, "oidc.issuer", &self.issuer, reason)?;
        let reason = "must be the issuer's own URL, without /.well-known/openid-configuration";
        require(!self.issuer.contains("/.well-known/"), "oidc.issuer", &self.issuer, reason)?;
        let reason = "must be set, or the tokens for every other application would be accepted";
        require(!self.audience.is_empty(), "oidc.audience", "", reason)?;
        require(!self.name_claim.is_empty(), "oidc.name_claim", "", "must name a claim, such as sub")?;
        let reason = "must list some of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA";
        let are_known = !self.algorithms.is_empty() && self.accepted().count() == self.algorithms.len();
        require(are_known, "oidc.algorithms", &self.algorithms.join(", "), reason)?;
        if self.client_id.is_empty() {
            let is_unused = self.console_url.is_empty() && self.client_secret_file.is_empty();
            let reason = "must be set if oidc.console_url or oidc.client_secret_file is";
            return require(is_unused, "oidc.client_id", "", reason);
        }
        let is_page = |url: Url| url.scheme().starts_with("http") && url.query().is_none();
        let reason = "must be the URL of the console, such as https://mq.example.com";
        require(
            Url::parse(&self.console_url).is_ok_and(is_page),
            "oidc.console_url",
            &self.console_url,
            reason,
        )?;
        require(
            self.scopes.split(' ').any(|scope| scope == "openid"),
            "oidc.scopes",
            &self.scopes,
            "must include openid",
        )?;
        let lifetime = self.session_lifetime_s;
        let reason = "must be between 60 and 604800";
        require((60..=604_800).contains(&lifetime), "oidc.session_lifetime_s", &lifetime.to_string(), reason)
    }

    pub(crate) fn accepted(&self) -> impl Iterator<Item = Algorithm> {
        self.algorithms.iter().filter_map(|name| name.parse().ok()).filter(|of| signatures::supports(*of))
    }
}

/// A URL on whose way nobody can replace keys or read secrets.
pub(crate) fn protected_url(text: &str) -> Option<Url> {
    Url::parse(text)
        .ok()
        .filter(|url| url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url)))
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost"
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
