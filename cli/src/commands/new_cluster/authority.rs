//! The certificate authority of a new cluster.

use std::time::Duration;

use ledgermq_common::clock::{Clock as _, SystemClock};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_DAYS: u32 = 3_650;
/// The longest lifetime that macOS and iOS accept.
pub const NODE_DAYS: u32 = 825;
/// The limit of X.509.
const COMMON_NAME_CHARS_MAX: usize = 64;

pub struct Authority {
    key: KeyPair,
}

pub struct NodeCertificate {
    pub certificate_pem: String,
    pub key_pem: String,
}

impl Authority {
    pub fn generate() -> anyhow::Result<Self> {
        Ok(Self { key: KeyPair::generate()? })
    }

    pub fn from_key(pem: &str) -> anyhow::Result<Self> {
        Ok(Self { key: KeyPair::from_pem(pem)? })
    }

    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    pub fn certificate_pem(&self) -> anyhow::Result<String> {
        Ok(self.parameters().self_signed(&self.key)?.pem())
    }

    /// The certificate is also valid for the loopback addresses, which commands on the node itself use.
    pub fn issue(&self, hosts: &[String]) -> anyhow::Result<NodeCertificate> {
        let mut names = hosts.to_vec();
        names.extend(
            ["localhost", "127.0.0.1", "::1"]
                .map(str::to_owned)
                .into_iter()
                .filter(|name| !hosts.contains(name)),
        );
        let mut parameters = CertificateParams::new(names.clone())?;
        set_subject(&mut parameters, names[0].chars().take(COMMON_NAME_CHARS_MAX).collect(), NODE_DAYS);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let certificate = parameters.signed_by(&key, &Issuer::new(self.parameters(), &self.key))?;
        Ok(NodeCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }

    /// The name follows from the key, so that the key alone can issue further certificates.
    fn parameters(&self) -> CertificateParams {
        let id: String =
            self.key.public_key_raw().iter().rev().take(6).map(|byte| format!("{byte:02x}")).collect();
        let mut parameters = CertificateParams::default();
        set_subject(&mut parameters, format!("LedgerMQ authority {id}"), AUTHORITY_DAYS);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters
    }
}

/// The validity begins a day ago, for clocks that are behind.
fn set_subject(parameters: &mut CertificateParams, common_name: String, days: u32) {
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.not_before =
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.now().get()) - DAY;
    parameters.not_after = parameters.not_before + DAY * days - Duration::from_secs(1);
}
