//! The section `[access]`.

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
}

impl Default for AccessSection {
    fn default() -> Self {
        Self {
            mode: AccessMode::default(),
            key_file: String::new(),
            first_administrator_file: String::new(),
            audit_retention_days: 366,
        }
    }
}

impl AccessSection {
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
        self.client_certificates.validate(self.tls.mode != TlsModeSetting::Disabled)?;
        self.proxy_protocol.sources()?;
        Ok(self.oidc.validate()?)
    }
}
