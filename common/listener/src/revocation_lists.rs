//! The certificate revocation lists in force (ADR 0095).
//!
//! A certificate is revoked if any list has its issuer and serial number. The lists come from the operator, like the
//! authorities, so one that has expired or has a wrong signature still applies. The signature only tells apart
//! authorities of the same name.
//!
//! A list stays in force until a newer one of its series supersedes it, whatever the file contains. So an older list,
//! a delta list or a missing one undoes no revocation.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::{self, PemObject as _};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo, X509Name};

use crate::server_name;

const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The saved lists are PEM, and include those that the file has lost.
const SAVED_BYTES_MAX: u64 = 4 * FILE_BYTES_MAX;
const DER_SEQUENCE: u8 = 0x30;
const PEM_LINE_BYTES: usize = 48;
/// A list begins with its version and its signature algorithm.
const LIST_HEAD_BYTES: usize = 96;

/// An authority, as its certificates and lists name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Signer {
    /// In DER.
    pub name: Vec<u8>,
    pub text: String,
    pub key_id: Option<Vec<u8>>,
    /// The public key in DER, for the entries of `ca` and their lists. Empty for a list that has the name of an entry,
    /// but another key.
    pub key: Option<Vec<u8>>,
}

impl Signer {
    /// The issuer of a certificate or list with these extensions.
    pub fn of_issuer(name: &X509Name<'_>, extensions: &[X509Extension<'_>]) -> Self {
        let key_id = extensions.iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
            _ => None,
        });
        Self { name: name.as_raw().to_vec(), text: name.to_string(), key_id, key: None }
    }

    pub fn of_subject(name: &X509Name<'_>, extensions: &[X509Extension<'_>]) -> Self {
        let key_id = extensions.iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        Self { name: name.as_raw().to_vec(), text: name.to_string(), key_id, key: None }
    }

    /// Keys and their identifiers count only if both have one.
    pub fn matches(&self, other: &Self) -> bool {
        self.name == other.name
            && match (&self.key, &other.key) {
                (Some(own), Some(other)) if !own.is_empty() || !other.is_empty() => own == other,
                _ => self.key_id.as_ref().zip(other.key_id.as_ref()).is_none_or(|(own, other)| own == other),
            }
    }
}

/// Finds [`Signer::key`] for a list.
fn key_of(list: &CertificateRevocationList<'_>, authorities: &[Signer]) -> Option<Vec<u8>> {
    let mut key = None;
    for authority in authorities.iter().filter(|authority| authority.name == list.issuer().as_raw()) {
        if is_signed_with(list, authority.key.as_ref()?)? {
            return authority.key.clone();
        }
        key = Some(Vec::new());
    }
    key
}

/// `None` if the algorithm or the type of the key is not supported.
fn is_signed_with(list: &CertificateRevocationList<'_>, key: &[u8]) -> Option<bool> {
    let contains = |der: &[u8], id: &[u8]| der.windows(id.len()).any(|window| window == id);
    let (signed, (_, parsed)) = (list.tbs_cert_list.as_ref(), SubjectPublicKeyInfo::from_der(key).ok()?);
    let head = &signed[..signed.len().min(LIST_HEAD_BYTES)];
    let algorithm =
        server_name::provider().signature_verification_algorithms.all.iter().find(|algorithm| {
            contains(head, &algorithm.signature_alg_id()) && contains(key, &algorithm.public_key_alg_id())
        })?;
    Some(
        algorithm
            .verify_signature(&parsed.subject_public_key.data, signed, &list.signature_value.data)
            .is_ok(),
    )
}

#[derive(Debug)]
pub(crate) struct List {
    der: Vec<u8>,
    pub signer: Signer,
    /// The issuing distribution point, by which an authority divides its certificates among several series.
    scope: Option<Vec<u8>>,
    pub is_delta: bool,
    pub number: Option<BigUint>,
    pub issued_s: i64,
    next_update_s: Option<i64>,
    serials: HashSet<Vec<u8>>,
}

impl List {
    fn parse(der: &[u8], authorities: &[Signer]) -> Result<Self, String> {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| format!("it is not a certificate revocation list: {error}"))?;
        let extension = |oid| list.extensions().iter().find(|extension| extension.oid == oid);
        Ok(Self {
            der: der.to_vec(),
            signer: Signer {
                key: key_of(&list, authorities),
                ..Signer::of_issuer(list.issuer(), list.extensions())
            },
            scope: extension(OID_X509_EXT_ISSUER_DISTRIBUTION_POINT).map(|scope| scope.value.to_vec()),
            is_delta: extension(OID_X509_EXT_DELTA_CRL_INDICATOR).is_some(),
            number: list.crl_number().cloned(),
            issued_s: list.last_update().timestamp(),
            next_update_s: list.next_update().map(|at| at.timestamp()),
            serials: list.iter_revoked_certificates().map(|entry| entry.serial().to_bytes_be()).collect(),
        })
    }

    fn is_of_series(&self, other: &Self) -> bool {
        self.signer.matches(&other.signer) && self.scope == other.scope
    }

    /// A delta list supersedes only another one, and only if it revokes as much. A list without a scope covers all series.
    fn supersedes(&self, old: &Self) -> bool {
        let by_time = self.issued_s.cmp(&old.issued_s);
        let order = match (&self.number, &old.number) {
            (Some(new), Some(old)) => new.cmp(old).then(by_time),
            _ => by_time,
        };
        let revokes_as_much = || self.serials.is_superset(&old.serials);
        self.signer.matches(&old.signer)
            && (self.scope == old.scope || self.scope.is_none())
            && match self.is_delta {
                true => old.is_delta && order.is_ge() && revokes_as_much(),
                false => order.is_gt() || (order.is_eq() && revokes_as_much()),
            }
    }

    fn expires_s(&self) -> i64 {
        self.next_update_s.unwrap_or(i64::MAX)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Lists {
    /// Those of the file.
    pub installed: Vec<Arc<List>>,
    /// Earlier ones that no list of the file supersedes.
    pub retained: Vec<Arc<List>>,
}

impl Lists {
    /// Reads `client_certificates.crl`.
    pub fn read(path: &str, authorities: &[Signer]) -> Result<Self, String> {
        let installed =
            if path.is_empty() { Vec::new() } else { read_file(path.as_ref(), FILE_BYTES_MAX, authorities)? };
        Ok(Self { installed, retained: Vec::new() })
    }

    /// Reads what [`Self::save`] has written, if anything.
    pub fn load(path: &Path, authorities: &[Signer]) -> Result<Self, String> {
        let retained =
            if path.exists() { read_file(path, SAVED_BYTES_MAX, authorities)? } else { Vec::new() };
        Ok(Self { installed: Vec::new(), retained })
    }

    /// Replaces the file atomically and durably.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut pem = String::new();
        for list in self.all() {
            pem += "-----BEGIN X509 CRL-----\n";
            for line in list.der.chunks(PEM_LINE_BYTES) {
                BASE64.encode_string(line, &mut pem);
                pem.push('\n');
            }
            pem += "-----END X509 CRL-----\n";
        }
        let (partial, directory) = (path.with_extension("partial"), path.with_file_name("."));
        fs::create_dir_all(&directory)?;
        let mut file = File::create(&partial)?;
        file.write_all(pem.as_bytes())?;
        file.sync_all()?;
        fs::rename(partial, path)?;
        File::open(directory)?.sync_all()
    }

    /// The same lists after a change of `ca`.
    #[must_use]
    pub fn under(&self, authorities: &[Signer]) -> Self {
        let again = |list: &Arc<List>| {
            List::parse(&list.der, authorities).map_or_else(|_| Arc::clone(list), Arc::new)
        };
        Self {
            installed: self.installed.iter().map(again).collect(),
            retained: self.retained.iter().map(again).collect(),
        }
    }

    /// Adds the lists of `before` that these do not supersede.
    #[must_use]
    pub fn after(self, before: &Self) -> Self {
        let is_superseded = |old: &List| self.installed.iter().any(|new| new.supersedes(old));
        Self { retained: before.all().filter(|old| !is_superseded(old)).cloned().collect(), ..self }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<List>> {
        self.installed.iter().chain(&self.retained)
    }

    /// A retained list must not outlive its authority: a successor of the same name may use the serial numbers again.
    pub fn revoke(&self, issuer: &Signer, serial: &[u8]) -> bool {
        let installed = self.installed.iter().filter(|list| list.signer.name == issuer.name);
        let retained = self.retained.iter().filter(|list| list.signer.matches(issuer));
        installed.chain(retained).any(|list| list.serials.contains(serial))
    }

    /// Until when this authority's revocations are known in all of its series; `None` if it has no complete list.
    pub fn known_until_s(&self, signer: &Signer) -> Option<i64> {
        let complete = || self.all().filter(|list| !list.is_delta && list.signer.matches(signer));
        let of_series = |list: &Arc<List>| {
            complete().filter(|other| other.is_of_series(list)).map(|other| other.expires_s()).max()
        };
        complete().filter_map(of_series).min()
    }

    /// Whether the file lacks this retained list. A delta list is not missed while the file has another one.
    pub fn misses(&self, retained: &List) -> bool {
        !retained.is_delta || !self.installed.iter().any(|list| list.is_delta && list.is_of_series(retained))
    }

    /// It changes whenever a list expires.
    pub fn count_expired(&self, now_s: i64) -> usize {
        self.all().filter(|list| list.expires_s() < now_s).count()
    }
}

fn read_file(path: &Path, bytes_max: u64, authorities: &[Signer]) -> Result<Vec<Arc<List>>, String> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut content));
    if read.map_err(|error| format!("cannot be read: {error}"))? as u64 > bytes_max {
        return Err(format!("it is larger than {bytes_max} bytes"));
    }
    if content.first() == Some(&DER_SEQUENCE) {
        if !CertificateRevocationList::from_der(&content).is_ok_and(|(rest, _)| rest.is_empty()) {
            return Err("it is not one whole revocation list in DER; convert several to PEM".to_owned());
        }
        return Ok(vec![List::parse(&content, authorities)?.into()]);
    }
    let pem = ledgermq_common::input::unmarked(&content).map_err(|error| error.to_string())?;
    match CertificateRevocationListDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(lists) if lists.is_empty() => Err("it contains no PEM block of the type X509 CRL".to_owned()),
        Ok(lists) => lists.iter().map(|der| List::parse(der, authorities).map(Arc::new)).collect(),
        Err(pem::Error::MissingSectionEnd { .. }) => Err("its last PEM block is incomplete".to_owned()),
        Err(error) => Err(format!("it is not valid PEM: {error}")),
    }
}
