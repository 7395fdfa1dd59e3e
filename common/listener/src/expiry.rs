//! When the certificate of a client port expires.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::certificate::LiveCertificate;

/// The first second of the year 10000, when every certificate has expired.
const END_OF_TIME: Duration = Duration::from_secs(253_402_300_800);

/// The certificate that a port currently serves, if it speaks TLS. It follows renewals.
#[derive(Debug, Clone, Default)]
pub struct ServedCertificate(pub(crate) Option<Arc<LiveCertificate>>);

impl ServedCertificate {
    /// The expiry time in Unix seconds, or `None` if TLS is disabled.
    pub fn expires_s(&self) -> Option<u64> {
        Some(self.0.as_ref()?.expires()?.as_secs())
    }
}

/// The earliest `notAfter` of the chain. rustls has no accessor for it, but reports it for an expired certificate
/// before it looks for an issuer.
pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<UnixTime> {
    let not_after = |certificate: &CertificateDer<'_>| {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        let (roots, at) = (RootCertStore::empty(), UnixTime::since_unix_epoch(END_OF_TIME));
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], at, &[]) {
            Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
                not_after, ..
            })) => Some(not_after),
            _ => None,
        }
    };
    chain.iter().filter_map(not_after).min()
}
