//! The TLS side of a connection.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};

use crate::error::TlsSetupError;
use crate::options::TlsMode;

/// A client certificate.
pub(crate) struct Identity {
    pub chain_pem: Vec<u8>,
    pub key_pem: Vec<u8>,
}

pub(crate) fn client_config(
    mode: &TlsMode,
    identity: Option<&Identity>,
) -> Result<Option<Arc<rustls::ClientConfig>>, TlsSetupError> {
    let refuse = |reason: String| TlsSetupError { reason };
    let unmarked =
        |pem| ledgermq_common::input::unmarked(pem).map_err(|error| refuse(format!("the PEM {error}")));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| refuse(error.to_string()))?;
    let builder = match mode {
        TlsMode::Plaintext if identity.is_some() => {
            return Err(refuse("a client certificate requires TLS; also call `tls_ca` or `tls`".to_owned()));
        }
        TlsMode::Plaintext => return Ok(None),
        TlsMode::Unverified => {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate { algorithms }))
        }
        TlsMode::Verified { authorities_pem } => {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(&unmarked(authorities_pem)?) {
                let certificate = certificate.map_err(|error| refuse(error.to_string()))?;
                roots.add(certificate).map_err(|error| refuse(error.to_string()))?;
            }
            if roots.is_empty() {
                return Err(refuse("the CA bundle contains no certificate".to_owned()));
            }
            builder.with_root_certificates(roots)
        }
    };
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(Identity { chain_pem, key_pem }) => {
            let chain = CertificateDer::pem_slice_iter(&unmarked(chain_pem)?)
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| refuse(format!("the client certificate chain is invalid: {error}")))?;
            if chain.is_empty() {
                return Err(refuse("the client certificate chain contains no certificate".to_owned()));
            }
            // The parser's error may quote the key.
            let key = PrivateKeyDer::from_pem_slice(&unmarked(key_pem)?)
                .map_err(|_| refuse("the client key is not an unencrypted private key in PEM".to_owned()))?;
            builder.with_client_auth_cert(chain, key).map_err(|error| {
                refuse(format!("the client key cannot be used with its certificate: {error}"))
            })?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(config)))
}

/// Believes any certificate, but still demands that its holder signed the handshake.
#[derive(Debug)]
struct AnyCertificate {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
