//! The OIDC issuer and the certificate authority of a run.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ledgermq_client::{BearerToken, ClientBuilder, Credentials, TlsMode};
use ledgermq_oidc::test_issuer::{AUDIENCE, TestIssuer};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::features::{Feature, Features};

/// Several tokens expire in each run, during whatever else happens.
const TOKEN_LIFETIME_S: i64 = 9;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

pub struct Identities {
    issuer: Option<TestIssuer>,
    /// Those of the SDK's clients, by user.
    tokens: BTreeMap<&'static str, BearerToken>,
    /// A certificate and its key, by user.
    certificates: BTreeMap<&'static str, (String, String)>,
    pub broker_settings: Vec<String>,
}

impl Identities {
    pub async fn new(features: &Features, users: [&'static str; 2], dir: &Path) -> anyhow::Result<Self> {
        let (mut tokens, mut certificates, mut broker_settings) =
            (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut issuer = None;
        // From their own network namespaces, the brokers cannot reach it.
        if features.contains(&Feature::Tokens) && !features.contains(&Feature::SlowLink) {
            let issuer = issuer.insert(TestIssuer::start().await?);
            broker_settings
                .extend([format!("oidc.issuer={}", issuer.url()), format!("oidc.audience={AUDIENCE}")]);
            for user in users {
                tokens.insert(user, BearerToken::new(&token(issuer, user))?);
            }
        }
        if features.contains(&Feature::Certificates) {
            let mut authority = CertificateParams::default();
            authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
            for user in users {
                let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
                params.distinguished_name.push(DnType::CommonName, user);
                certificates.insert(user, (params.signed_by(&key, &authority)?.pem(), key.serialize_pem()));
            }
            std::fs::create_dir_all(dir)?;
            let file = std::path::absolute(dir.join("client-ca.pem"))?;
            std::fs::write(&file, authority.pem())?;
            broker_settings.push(format!("client_certificates.ca={}", file.display()));
        }
        Ok(Self { issuer, tokens, certificates, broker_settings })
    }

    /// Renews the SDK's tokens, each time with a new signing key.
    pub async fn keep_renewing(&self) -> anyhow::Result<()> {
        while let Some(issuer) = &self.issuer {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            issuer.rotate(true);
            self.tokens.iter().try_for_each(|(user, bearer)| bearer.set(&token(issuer, user)))?;
        }
        Ok(())
    }

    pub fn token(&self, user: &Credentials) -> Option<String> {
        Some(token(self.issuer.as_ref()?, &user.access_key))
    }

    /// With both a certificate and a token, the token identifies the client.
    pub fn authenticate(&self, mut client: ClientBuilder, user: &Credentials) -> ClientBuilder {
        let certificate = self.certificates.get(user.access_key.as_str());
        if let Some((chain, key)) = certificate.cloned() {
            client = client.tls(TlsMode::Unverified).client_certificate(chain, key);
        }
        match self.tokens.get(user.access_key.as_str()) {
            Some(token) => client.bearer_token(token.clone()),
            None if certificate.is_some() => client,
            None => client.credentials(&user.access_key, &user.secret_key),
        }
    }
}

/// Its one group has the name of the user.
fn token(issuer: &TestIssuer, user: &str) -> String {
    issuer.token(user, &[user], TOKEN_LIFETIME_S)
}
