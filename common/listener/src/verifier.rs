//! The verification of a client's certificate in one TLS handshake.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::server_name;
use crate::trust::{Path, Rejection, Trust};

pub(crate) const REQUIRED: &str =
    "the port is in client_certificates.required, and the client has no certificate";

/// What the client has sent, and what came of it.
pub(crate) type Verified = (Vec<CertificateDer<'static>>, Result<Path, Rejection>);

#[derive(Debug)]
pub(crate) struct Verifier {
    pub trust: Arc<Trust>,
    is_required: bool,
    algorithms: WebPkiSupportedAlgorithms,
    verified: Mutex<Option<Verified>>,
}

impl Verifier {
    pub fn new(trust: Arc<Trust>, is_required: bool) -> Self {
        let algorithms = server_name::provider().signature_verification_algorithms;
        Self { trust, is_required, algorithms, verified: Mutex::default() }
    }

    /// `None` if the client has sent no certificate.
    pub fn take_verified(&self) -> Option<Verified> {
        self.verified.lock().take()
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let chain = Vec::from_iter(std::iter::once(leaf).chain(intermediates).map(|der| der.to_vec().into()));
        let outcome = self.trust.verify(&chain, now.as_secs() as i64);
        let verdict = outcome.as_ref().map(|_| ClientCertVerified::assertion()).map_err(alert);
        *self.verified.lock() = Some((chain, outcome));
        Ok(verdict?)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// It chooses the TLS alert that the client gets.
fn alert(rejection: &Rejection) -> CertificateError {
    match rejection {
        Rejection::Revoked | Rejection::AuthorityRevoked(_) => CertificateError::Revoked,
        Rejection::RevocationsUnknown(_) => CertificateError::UnknownRevocationStatus,
        Rejection::Expired => CertificateError::Expired,
        Rejection::NotValidYet => CertificateError::NotValidYet,
        Rejection::UnknownIssuer => CertificateError::UnknownIssuer,
        Rejection::WrongUsage => CertificateError::InvalidPurpose,
        Rejection::Invalid => CertificateError::BadEncoding,
    }
}
