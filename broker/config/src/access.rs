//! The section `[access]`.

use ledgermq_edge::policy::users::settings::{StalenessPolicy, USERS_MAX_AGE_S_DEFAULT};
use serde::{Deserialize, Serialize};

use crate::{AccessMode, BrokerConfig, InvalidValue, RETENTION_S_MAX, TlsModeSetting, refused, within};

pub(crate) const SOURCE: &str = include_str!("access.rs");

const DAY_S: u64 = 86_400;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessSection {
    /// Authentication and authorization of clients and administrators. `disabled` checks nothing. `enforcing`
    /// rejects unauthenticated and unauthorized requests. `permissive` allows those requests, but counts and
    /// logs them.
    pub mode: AccessMode,
    /// File with the key that encrypts users' secrets, identical on all nodes. Generate a key with `openssl
    /// rand -hex 32`. One key per line: the first encrypts, and any can decrypt. Store the file separately
    /// from the data.
    pub key_file: String,
    /// File with the initial administrator as `NAME:SECRET`. The user is created if the cluster has no super
    /// user. If empty, the environment variable `LEDGERMQ_FIRST_ADMINISTRATOR` is used, if set.
    pub first_administrator_file: String,
    /// Days for which audit events are kept, whatever `topics.retention_bytes` is; 0 means forever.
    pub audit_retention_days: u64,
    /// Whether to refuse clients when a revocation may be missing: all clients while the copy of the users is stale,
    /// the certificates of an authority without a current list in `client_certificates.crl`, and the tokens of a
    /// replaced key that the issuer publishes again. If false, they are served. An alert fires either way.
    pub refuse_stale_trust: bool,
    /// This node's copy of the users and roles is stale if the home group has not confirmed it for this long.
    pub users_max_age_s: u64,
}

impl Default for AccessSection {
    fn default() -> Self {
        Self {
            mode: AccessMode::default(),
            key_file: String::new(),
            first_administrator_file: String::new(),
            audit_retention_days: 366,
            refuse_stale_trust: false,
            users_max_age_s: USERS_MAX_AGE_S_DEFAULT,
        }
    }
}

impl AccessSection {
    pub fn staleness(&self) -> StalenessPolicy {
        StalenessPolicy { refuses: self.refuse_stale_trust, users_max_age_s: self.users_max_age_s }
    }

    pub fn audit_retention_ms(&self) -> u64 {
        self.audit_retention_days * DAY_S * 1_000
    }

    fn validate(&self) -> Result<(), InvalidValue> {
        if self.mode != AccessMode::Disabled && self.key_file.is_empty() {
            return refused("access.key_file", "", "must be set unless access.mode is disabled");
        }
        within("access.audit_retention_days", self.audit_retention_days, 0, RETENTION_S_MAX / DAY_S)
    }
}

impl BrokerConfig {
    pub(crate) fn validate_access(&self) -> Result<(), InvalidValue> {
        self.access.validate()?;
        self.access.staleness().validate()?;
        self.client_certificates.validate(self.tls.mode != TlsModeSetting::Disabled)?;
        self.proxy_protocol.sources()?;
        Ok(self.oidc.validate_with(&self.oidc_issuers)?)
    }
}
