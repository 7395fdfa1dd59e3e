//! The state of what a node trusts when it admits a client (ADR 0095).

use crate::{Exposition, metrics};

/// One source of trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustStatus {
    /// `users`, `oidc` or `crl`.
    pub source: &'static str,
    /// The URL of the issuer, or the subject of the authority.
    pub name: String,
    /// In decimal digits, because the number of a revocation list has up to 20 bytes.
    pub version: Option<String>,
    pub age_s: Option<u64>,
    /// It is missing, expired or unusable, so a revocation may not have arrived.
    pub is_stale: bool,
}

pub fn expose(all: &[TrustStatus], out: &mut Exposition) {
    let mut family = out.family(metrics::ledgermq_trust_stale);
    for status in all {
        family.sample(&[status.source, &status.name], u8::from(status.is_stale));
    }
    let mut family = out.family(metrics::ledgermq_trust_age_seconds);
    for (status, age_s) in all.iter().filter_map(|status| Some((status, status.age_s?))) {
        family.sample(&[status.source, &status.name], age_s);
    }
    let mut family = out.family(metrics::ledgermq_trust_version);
    for (status, version) in all.iter().filter_map(|status| Some((status, status.version.as_ref()?))) {
        family.sample(&[status.source, &status.name], version);
    }
}
