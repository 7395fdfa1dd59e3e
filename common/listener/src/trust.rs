//! The authorities and revocation lists for client certificates, as they were read at one time.
//!
//! A certificate is revoked if a list has its issuer and serial number. The lists come from the operator, like the
//! authorities, so their signatures are not verified, and an outdated one still applies.

use std::collections::{HashMap, HashSet};
use std::io::Read as _;
use std::sync::Arc;

use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_peers::{InvalidSetting, files};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, GeneralName, X509Certificate};

use crate::server_name;
use crate::settings::{ClientCertificatesSection, NameField};

const CRL_BYTES_MAX: u64 = 64 * 1024 * 1024;
const DER_SEQUENCE: u8 = 0x30;

#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    #[error("client_certificates.{key} = {path}: {reason}")]
    File { key: &'static str, path: String, reason: String },
}

#[derive(Debug)]
pub(crate) struct Trust {
    pub authorities: Vec<CertificateDer<'static>>,
    paths: Arc<dyn ClientCertVerifier>,
    /// Serial numbers by issuer.
    revoked: HashMap<Vec<u8>, HashSet<Vec<u8>>>,
    /// What is usable but probably not meant.
    pub warnings: Vec<String>,
    /// The earliest time for which a list announces its successor, in Unix seconds.
    pub next_update_s: Option<i64>,
}

pub(crate) fn now_s() -> i64 {
    (SystemClock.now().get() / 1_000) as i64
}

impl Trust {
    pub fn read(section: &ClientCertificatesSection) -> Result<Self, AdmissionError> {
        let of_ca = |reason: String| AdmissionError::File { key: "ca", path: section.ca.clone(), reason };
        let of_crl = |reason: String| AdmissionError::File { key: "crl", path: section.crl.clone(), reason };
        let listed =
            files::read_certificates(section.ca.as_ref()).map_err(|error| of_ca(error.to_string()))?;
        let parsed: Option<Vec<_>> = listed.iter().map(parse).collect();
        let parsed = parsed.ok_or_else(|| of_ca("a certificate in it is malformed".to_owned()))?;
        let (mut revoked, mut warnings) = (HashMap::<_, HashSet<_>>::new(), Vec::new());
        let mut next_update_s = None;
        for list in read_lists(&section.crl).map_err(of_crl)? {
            let (_, list) = CertificateRevocationList::from_der(&list)
                .map_err(|error| of_crl(format!("it is not a certificate revocation list: {error}")))?;
            let issuer = list.issuer();
            if !parsed.iter().any(|authority| authority.subject().as_raw() == issuer.as_raw()) {
                let why = "which is not in client_certificates.ca; unless that is an intermediate, it revokes nothing";
                warnings.push(of_crl(format!("a list is from \"{issuer}\", {why}")).to_string());
            }
            next_update_s =
                next_update_s.into_iter().chain(list.next_update().map(|at| at.timestamp())).min();
            let serials = list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be());
            revoked.entry(issuer.as_raw().to_vec()).or_default().extend(serials);
        }
        let (mut roots, mut authorities) = (RootCertStore::empty(), Vec::new());
        for (der, authority) in listed.iter().zip(&parsed).filter(|(_, of)| !is_listed(&revoked, of)) {
            let mut warn =
                |what| warnings.push(of_ca(format!("\"{}\" {what}", authority.subject())).to_string());
            if !authority.is_ca() {
                warn("is not the certificate of an authority");
            } else if authority.validity().not_after.timestamp() < now_s() {
                warn("has expired, and is trusted until you remove it");
            }
            roots.add(der.clone()).map_err(|error| of_ca(error.to_string()))?;
            authorities.push(der.clone());
        }
        if authorities.is_empty() {
            warnings.push(
                of_crl("it revokes every authority, so all certificates are rejected".to_owned()).to_string(),
            );
            // The library needs a root, but `verify` never asks it.
            roots.add_parsable_certificates(listed.iter().cloned());
        }
        let paths =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), server_name::provider()).build();
        let paths = paths.map_err(|error| of_ca(error.to_string()))?;
        Ok(Self { authorities, paths, revoked, warnings, next_update_s })
    }

    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        if self.authorities.is_empty() {
            return Err(CertificateError::Revoked.into());
        }
        let verified = self.paths.verify_client_cert(leaf, intermediates, now)?;
        self.check_revocation(chain).map(|()| verified)
    }

    pub fn check_revocation(&self, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        for certificate in chain {
            if is_listed(&self.revoked, &parse(certificate).ok_or(CertificateError::BadEncoding)?) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

fn is_listed(revoked: &HashMap<Vec<u8>, HashSet<Vec<u8>>>, certificate: &X509Certificate<'_>) -> bool {
    let serials = revoked.get(certificate.issuer().as_raw());
    serials.is_some_and(|serials| serials.contains(&certificate.serial.to_bytes_be()))
}

pub(crate) fn parse<'c>(certificate: &'c CertificateDer<'_>) -> Option<X509Certificate<'c>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

fn read_lists(path: &str) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let mut content = Vec::new();
    let read =
        std::fs::File::open(path).and_then(|file| file.take(CRL_BYTES_MAX + 1).read_to_end(&mut content));
    if read.map_err(|error| format!("cannot be read: {error}"))? as u64 > CRL_BYTES_MAX {
        return Err(format!("it is larger than {CRL_BYTES_MAX} bytes"));
    }
    if content.first() == Some(&DER_SEQUENCE) {
        let is_one = CertificateRevocationList::from_der(&content).is_ok_and(|(rest, _)| rest.is_empty());
        let why = "it is not one whole revocation list in DER; convert several to PEM";
        return if is_one { Ok(vec![content.into()]) } else { Err(why.to_owned()) };
    }
    let pem = ledgermq_common::input::unmarked(&content).map_err(|error| error.to_string())?;
    match CertificateRevocationListDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(lists) if lists.is_empty() => Err("it contains no PEM block of the type X509 CRL".to_owned()),
        lists => lists.map_err(|error| format!("it is not valid PEM: {error}")),
    }
}

/// Several common names are no name, because tools disagree on which one counts.
pub(crate) fn name_of<'c>(certificate: &'c X509Certificate<'_>, fields: &[NameField]) -> Option<&'c str> {
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let alternatives = alternatives.map_or(&[][..], |extension| &extension.value.general_names);
    fields.iter().find_map(|field| {
        if *field == NameField::Cn {
            let mut names = certificate.subject().iter_common_name();
            return names.next().filter(|_| names.next().is_none())?.as_str().ok();
        }
        alternatives.iter().find_map(|name| match (field, name) {
            (NameField::Dns, GeneralName::DNSName(name))
            | (NameField::Uri, GeneralName::URI(name))
            | (NameField::Email, GeneralName::RFC822Name(name)) => Some(*name),
            _ => None,
        })
    })
}

/// For the handshakes of one port.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub trust: Arc<Trust>,
    pub is_required: bool,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.paths.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let chain = std::iter::once(leaf).chain(intermediates).map(|der| CertificateDer::from(&der[..]));
        self.trust.verify(&Vec::from_iter(chain), now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.trust.paths.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.trust.paths.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.paths.supported_verify_schemes()
    }
}

/// Why a client's certificate was not accepted; `None` if the error is about something else.
pub(crate) fn rejection(error: &rustls::Error) -> Option<&'static str> {
    use CertificateError::*;
    Some(match error {
        rustls::Error::NoCertificatesPresented => REQUIRED,
        rustls::Error::InvalidCertificate(error) => match error {
            Revoked => "the client certificate is revoked",
            Expired | ExpiredContext { .. } => "the client certificate has expired",
            NotValidYet | NotValidYetContext { .. } => "the client certificate is not valid yet",
            UnknownIssuer | BadSignature => {
                "the client certificate is not from an authority in client_certificates.ca"
            }
            InvalidPurpose | InvalidPurposeContext { .. } => {
                "the extended key usage of the client certificate lacks clientAuth"
            }
            _ => "the client certificate is not a valid X.509 version 3 certificate of an end entity",
        },
        _ => return None,
    })
}

pub(crate) const REQUIRED: &str =
    "the port is in client_certificates.required, and the client has no certificate";
