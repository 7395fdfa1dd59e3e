//! The authorities and revocation lists for client certificates, as they were read at one time (ADR 0095).
//!
//! webpki builds the path from a client's certificate to any entry of `ca`. The entries above that one extend it, and
//! no certificate on the whole path may be revoked. webpki's own revocation check is not used, because it rejects
//! lists of version 1, and reads only the first list of an issuer.

use std::sync::Arc;

use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_peers::{InvalidSetting, files};
use rustls::{DistinguishedName, RootCertStore};
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::revocation_lists::{Lists, Signer};
use crate::server_name;
use crate::settings::{ClientCertificatesSection, NameField};

#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    #[error("client_certificates.{key} = {path}: {reason}")]
    File { key: &'static str, path: String, reason: String },
}

/// Why a client's certificate is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the client certificate is revoked")]
    Revoked,
    #[error("the client certificate is revoked with its authority \"{0}\"")]
    AuthorityRevoked(String),
    #[error(
        "the authority \"{0}\" has no current list in client_certificates.crl, and access.refuse_stale_trust is set"
    )]
    RevocationsUnknown(String),
    #[error("the client certificate has expired")]
    Expired,
    #[error("the client certificate is not valid yet")]
    NotValidYet,
    #[error("the client certificate is not from an authority in client_certificates.ca")]
    UnknownIssuer,
    #[error("the extended key usage of the client certificate lacks clientAuth")]
    WrongUsage,
    #[error("the client certificate is not a valid X.509 version 3 certificate of an end entity")]
    Invalid,
}

impl From<webpki::Error> for Rejection {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error::*;
        match error {
            CertExpired { .. } | InvalidCertValidity => Self::Expired,
            CertNotValidYet { .. } => Self::NotValidYet,
            UnknownIssuer | InvalidSignatureForPublicKey => Self::UnknownIssuer,
            RequiredEkuNotFoundContext(_) => Self::WrongUsage,
            _ => Self::Invalid,
        }
    }
}

/// A certificate, as far as its revocation goes.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub subject: Signer,
    pub issuer: Signer,
    serial: Vec<u8>,
    expires_s: i64,
}

impl Link {
    fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = parse(der)?;
        Some(Self {
            subject: Signer::of_subject(certificate.subject(), certificate.extensions()),
            issuer: Signer::of_issuer(certificate.issuer(), certificate.extensions()),
            serial: certificate.serial.to_bytes_be(),
            expires_s: certificate.validity().not_after.timestamp(),
        })
    }
}

/// From a client's certificate up to an entry of `ca`.
#[derive(Debug, Clone)]
pub(crate) struct Path {
    /// Without that entry.
    links: Vec<Link>,
    /// Its position in [`Authorities::links`].
    anchor: usize,
}

impl Path {
    pub fn expires_s(&self) -> i64 {
        self.links.iter().map(|link| link.expires_s).min().unwrap_or(0)
    }
}

/// The content of `client_certificates.ca`.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub certificates: Vec<CertificateDer<'static>>,
    pub links: Vec<Link>,
    anchors: RootCertStore,
    /// What is usable but probably not meant.
    pub warnings: Vec<String>,
}

impl Authorities {
    pub fn read(path: &str) -> Result<Self, String> {
        let certificates = files::read_certificates(path.as_ref()).map_err(|error| error.to_string())?;
        let (mut links, mut anchors, mut warnings) = (Vec::new(), RootCertStore::empty(), Vec::new());
        for der in &certificates {
            let (mut link, parsed) =
                Link::of(der).zip(parse(der)).ok_or("a certificate in it is malformed")?;
            link.subject.key = Some(parsed.public_key().raw.to_vec());
            if !parsed.is_ca() {
                warnings.push(format!("\"{}\" is not the certificate of an authority", link.subject.text));
            } else if link.expires_s < now_s() {
                warnings.push(format!(
                    "\"{}\" has expired, and is trusted until you remove it",
                    link.subject.text
                ));
            }
            anchors.add(der.clone()).map_err(|error| error.to_string())?;
            links.push(link);
        }
        Ok(Self { certificates, links, anchors, warnings })
    }

    pub fn subjects(&self) -> Vec<Signer> {
        self.links.iter().map(|link| link.subject.clone()).collect()
    }
}

#[derive(Debug)]
pub(crate) struct Trust {
    pub authorities: Arc<Authorities>,
    pub lists: Lists,
    /// A certificate is rejected unless every authority on its path has a current list.
    needs_lists: bool,
    /// For each authority: its own position and those of the authorities above it, or the revoked one among them.
    ancestries: Vec<Result<Vec<usize>, usize>>,
    /// The subjects of those that are not revoked.
    pub hints: Vec<DistinguishedName>,
}

pub(crate) fn now_s() -> i64 {
    (SystemClock.now().get() / 1_000) as i64
}

impl Trust {
    pub fn new(authorities: Arc<Authorities>, lists: Lists, needs_lists: bool) -> Self {
        let ancestries = ancestries(&authorities.links, &lists);
        let subjects = authorities.anchors.subjects().into_iter().zip(&ancestries);
        let hints = subjects.filter(|(_, ancestry)| ancestry.is_ok()).map(|(subject, _)| subject).collect();
        Self { authorities, lists, needs_lists, ancestries, hints }
    }

    /// The entries of `ca` that are not revoked.
    pub fn trusted(&self) -> impl Iterator<Item = &Signer> {
        let all = self.authorities.links.iter().zip(&self.ancestries);
        all.filter(|(_, ancestry)| ancestry.is_ok()).map(|(link, _)| &link.subject)
    }

    pub fn verify(&self, chain: &[CertificateDer<'_>], now_s: i64) -> Result<Path, Rejection> {
        let path = self.build_path(chain, now_s, &|path| self.check(path, now_s))?;
        // Also a certificate that the path does not use.
        for der in &chain[1..] {
            let link = Link::of(der).ok_or(Rejection::Invalid)?;
            if self.lists.revoke(&link.issuer, &link.serial) {
                return Err(Rejection::AuthorityRevoked(link.subject.text));
            }
        }
        Ok(path)
    }

    /// The path if one of the authorities has issued it, even if it is revoked or not valid now.
    pub fn authentic_path(&self, chain: &[CertificateDer<'_>]) -> Option<Path> {
        let leaf = parse(chain.first()?)?;
        let (from_s, to_s) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
        self.build_path(chain, now_s().min(to_s).max(from_s), &|_| Ok(())).ok()
    }

    /// If `check` rejects a path, webpki tries the others.
    fn build_path(
        &self,
        chain: &[CertificateDer<'_>],
        now_s: i64,
        check: &dyn Fn(&Path) -> Result<(), Rejection>,
    ) -> Result<Path, Rejection> {
        let (leaf, intermediates) = chain.split_first().ok_or(Rejection::Invalid)?;
        let (leaf, anchors) = (EndEntityCert::try_from(leaf)?, &self.authorities.anchors.roots);
        let checked = std::cell::RefCell::new(None);
        let on_path = |found: &VerifiedPath<'_>| {
            let intermediates = found.intermediate_certificates().map(|certificate| certificate.der());
            let certificates = std::iter::once(found.end_entity().der()).chain(intermediates);
            let links: Option<Vec<_>> = certificates.map(|der| Link::of(&der)).collect();
            let anchor = anchors.iter().position(|anchor| std::ptr::eq(anchor, found.anchor()));
            let path = links.zip(anchor).map(|(links, anchor)| Path { links, anchor });
            let outcome = path.ok_or(Rejection::Invalid).and_then(|path| check(&path).map(|()| path));
            let verdict = if outcome.is_ok() { Ok(()) } else { Err(webpki::Error::CertRevoked) };
            checked.replace(Some(outcome));
            verdict
        };
        let built = leaf.verify_for_usage(
            server_name::provider().signature_verification_algorithms.all,
            anchors,
            intermediates,
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(now_s.max(0) as u64)),
            KeyUsage::client_auth(),
            None,
            Some(&on_path),
        );
        match (built, checked.take()) {
            (Ok(_), Some(Ok(path))) => Ok(path),
            (_, Some(Err(rejection))) => Err(rejection),
            (built, _) => Err(built.err().map_or(Rejection::Invalid, Rejection::from)),
        }
    }

    /// Verifies no signature. The path must come from the same authorities.
    pub fn check(&self, path: &Path, now_s: i64) -> Result<(), Rejection> {
        let mut issued =
            path.links.iter().zip(path.links[1..].iter().chain([&self.authorities.links[path.anchor]]));
        match issued.position(|(link, issuer)| self.lists.revoke(&issuer.subject, &link.serial)) {
            Some(0) => return Err(Rejection::Revoked),
            Some(at) => return Err(Rejection::AuthorityRevoked(path.links[at].subject.text.clone())),
            None => {}
        }
        if let Err(revoked) = self.ancestries[path.anchor] {
            return Err(Rejection::AuthorityRevoked(self.authorities.links[revoked].subject.text.clone()));
        }
        match self.signers(path).find(|signer| self.needs_lists && !self.is_known(signer, now_s)) {
            Some(signer) => Err(Rejection::RevocationsUnknown(signer.text.clone())),
            None => Ok(()),
        }
    }

    /// The authorities that can revoke a certificate on the path.
    pub fn signers<'t>(&'t self, path: &'t Path) -> impl Iterator<Item = &'t Signer> {
        let above = self.ancestries[path.anchor].iter().flatten().map(|at| &self.authorities.links[*at]);
        path.links.iter().skip(1).chain(above).map(|link| &link.subject)
    }

    pub fn is_known(&self, signer: &Signer, now_s: i64) -> bool {
        self.lists.known_until_s(signer).is_some_and(|until_s| now_s <= until_s)
    }
}

/// An authority that was certified twice is revoked only if both of its issuers are.
fn ancestries(links: &[Link], lists: &Lists) -> Vec<Result<Vec<usize>, usize>> {
    let issuers_of = |at: usize| {
        let is_root = links[at].issuer.matches(&links[at].subject);
        (0..links.len()).filter(move |other| !is_root && links[*other].subject.matches(&links[at].issuer))
    };
    let listed = links.iter().map(|link| lists.revoke(&link.issuer, &link.serial));
    let mut revoked_with = Vec::from_iter((0..).zip(listed).map(|(at, is_listed)| is_listed.then_some(at)));
    while let Some((at, cause)) = (0..links.len()).filter(|at| revoked_with[*at].is_none()).find_map(|at| {
        let causes: Vec<usize> = issuers_of(at).map(|issuer| revoked_with[issuer]).collect::<Option<_>>()?;
        Some((at, *causes.first()?))
    }) {
        revoked_with[at] = Some(cause);
    }
    let ancestry = |at: usize| {
        let mut ancestry = vec![at];
        while let Some(issuer) = issuers_of(ancestry[ancestry.len() - 1])
            .find(|issuer| revoked_with[*issuer].is_none() && !ancestry.contains(issuer))
        {
            ancestry.push(issuer);
        }
        ancestry
    };
    (0..links.len()).map(|at| revoked_with[at].map_or_else(|| Ok(ancestry(at)), Err)).collect()
}

pub(crate) fn parse<'c>(certificate: &'c CertificateDer<'_>) -> Option<X509Certificate<'c>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

/// Several common names are no name by default, because tools disagree on which one counts.
pub(crate) fn name_of<'c>(
    certificate: &'c X509Certificate<'_>,
    section: &ClientCertificatesSection,
) -> Option<&'c str> {
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let alternatives = alternatives.map_or(&[][..], |extension| &extension.value.general_names);
    section.name_from.iter().find_map(|field| {
        if *field == NameField::Cn {
            let names = Vec::from_iter(certificate.subject().iter_common_name());
            return names.last().filter(|_| names.len() == 1 || section.several_common_names)?.as_str().ok();
        }
        alternatives.iter().find_map(|name| match (field, name) {
            (NameField::Dns, GeneralName::DNSName(name))
            | (NameField::Uri, GeneralName::URI(name))
            | (NameField::Email, GeneralName::RFC822Name(name)) => Some(*name),
            _ => None,
        })
    })
}
