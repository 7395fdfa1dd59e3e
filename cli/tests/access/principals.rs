//! A cluster with every port and every kind of credential, its principals, and the ways in which they lose access.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ledgermq::cluster::{ClusterPlan, Prepared};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_oidc::test_issuer::{AUDIENCE, TestIssuer};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_role_request::Change as RoleChange;
use ledgermq_proto::admin::change_user_request::Change;
use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;

use crate::caller::{Credential, Proof};
use crate::cluster::{SECRET, Secured, allowing};

/// Outlasts every test.
const LIFETIME_S: u64 = 3_600;
const NEW_SECRET: &str = "another secret";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Password,
    Token,
    Certificate,
}

impl Kind {
    pub const ALL: &[Self] = &[Self::Password, Self::Token, Self::Certificate];
}

/// A way to lose access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Expiry,
    NewPassword,
    Disabling,
    Blocking,
    LossOfLastRole,
    RevocationList,
    /// The principal stays, and its role loses the rules.
    LossOfRules,
}

pub const ENDINGS: [(Kind, Ending); 13] = [
    (Kind::Password, Ending::NewPassword),
    (Kind::Password, Ending::Disabling),
    (Kind::Password, Ending::Blocking),
    (Kind::Password, Ending::LossOfRules),
    (Kind::Token, Ending::Expiry),
    (Kind::Token, Ending::Blocking),
    (Kind::Token, Ending::LossOfLastRole),
    (Kind::Token, Ending::LossOfRules),
    (Kind::Certificate, Ending::Expiry),
    (Kind::Certificate, Ending::Blocking),
    (Kind::Certificate, Ending::LossOfLastRole),
    (Kind::Certificate, Ending::RevocationList),
    (Kind::Certificate, Ending::LossOfRules),
];

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Test authority");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn revocation_list(authority: &Authority, serials: impl Iterator<Item = u64>) -> String {
    let this_update = rcgen::date_time_ymd(2020, 1, 1);
    let revoked = serials.map(|serial| rcgen::RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    });
    let params = rcgen::CertificateRevocationListParams {
        this_update,
        next_update: rcgen::date_time_ymd(2100, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    params.signed_by(authority).unwrap().pem().unwrap()
}

pub struct Site {
    pub secured: Secured,
    pub issuer: TestIssuer,
    authority: Authority,
    /// The name of each certificate, and whether it is revoked. The serial number is the position plus one.
    issued: RefCell<Vec<(String, bool)>>,
    files: tempfile::TempDir,
}

impl Site {
    pub async fn start(change: impl FnOnce(&mut ClusterPlan)) -> Self {
        let (issuer, authority) = (TestIssuer::start().await.unwrap(), authority());
        let (files, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let server =
            CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
        let file = |name: &str, text: String| {
            std::fs::write(files.path().join(name), text).unwrap();
            files.path().join(name).display().to_string()
        };
        let settings = [
            ("tls", "cert", file("server.pem", server.pem())),
            ("tls", "key", file("server.key", key.serialize_pem())),
            ("client_certificates", "ca", file("ca.pem", authority.pem())),
            ("client_certificates", "crl", file("crl.pem", revocation_list(&authority, std::iter::empty()))),
            ("oidc", "issuer", issuer.url().to_owned()),
            ("oidc", "audience", AUDIENCE.to_owned()),
        ];
        let plan = |plan: &mut ClusterPlan| {
            (plan.web, plan.kafka, plan.mqtt) = (true, true, true);
            change(plan);
        };
        let configure = |prepared: &Prepared| {
            for member in prepared.members() {
                for (section, key, value) in &settings {
                    prepared.set(member, section, key, value.as_str()).unwrap();
                }
            }
        };
        let secured = Secured::start_with(plan, configure).await;
        Self { secured, issuer, authority, issued: RefCell::default(), files }
    }

    pub fn credential(&self, kind: Kind, name: &str) -> Credential {
        self.expiring(kind, name, LIFETIME_S)
    }

    /// It is valid for at least so many seconds. A password does not expire.
    pub fn expiring(&self, kind: Kind, name: &str, lifetime_s: u64) -> Credential {
        self.issue(kind, name, lifetime_s, &self.authority)
    }

    /// It has the right name, and the wrong secret or signature.
    pub fn forged(&self, kind: Kind, name: &str) -> Credential {
        let mut forged = self.issue(kind, name, LIFETIME_S, &authority());
        match &mut forged.proof {
            Proof::Password(secret) => *secret = "a wrong one".to_owned(),
            Proof::Token(token) => {
                let other = self.issuer.token("somebody else", &[], 600);
                *token =
                    format!("{}.{}", token.rsplit_once('.').unwrap().0, other.rsplit_once('.').unwrap().1);
            }
            Proof::None | Proof::Certificate(_) => {}
        }
        forged
    }

    fn issue(&self, kind: Kind, name: &str, lifetime_s: u64, authority: &Authority) -> Credential {
        let (now, now_ms) = (Instant::now(), SystemClock.now().get() + 1);
        let expires_s = now_ms.div_ceil(1_000) + lifetime_s;
        let proof = match kind {
            Kind::Password => return Credential::password(name, SECRET),
            Kind::Token => {
                Proof::Token(self.issuer.signed(&json!({}), &json!({ "sub": name, "exp": expires_s })))
            }
            Kind::Certificate => {
                let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
                self.issued.borrow_mut().push((name.to_owned(), false));
                params.serial_number = Some((self.issued.borrow().len() as u64).into());
                params.distinguished_name.push(DnType::CommonName, name);
                // It is the last second in which the certificate is valid.
                params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(expires_s - 1);
                let chain = vec![params.signed_by(&key, authority).unwrap().der().clone()];
                self.presenting(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()))
            }
        };
        Credential {
            name: name.to_owned(),
            proof,
            expires: Some(now + Duration::from_millis(expires_s * 1_000 - now_ms)),
        }
    }

    /// A client that trusts the servers, and presents this certificate.
    pub fn presenting(&self, chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Proof {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key);
        Proof::Certificate(Arc::new(config.unwrap()))
    }

    async fn change_role(&self, role: &str, change: RoleChange) {
        let request = wire::ChangeRoleRequest { role: role.to_owned(), change: Some(change) };
        self.secured.root.change_role(request).await.unwrap();
    }

    pub async fn create_user(&self, name: &str) {
        let create = wire::CreateUser { password: SECRET.to_owned(), user_type: String::new() };
        self.secured.change(name, Change::Create(create)).await;
    }

    async fn create_role(&self, name: &str, rules: &[(&str, &str)], members: Vec<String>) {
        self.change_role(name, RoleChange::Create(wire::CreateRole {})).await;
        if !rules.is_empty() {
            self.change_role(name, RoleChange::SetAcl(wire::SetAcl { entries: allowing(rules) })).await;
        }
        self.change_role(name, RoleChange::Grant(wire::RoleMembers { members })).await;
    }

    /// Gives these rules to a new user, and through a role to the tokens and certificates with its name.
    pub async fn enrol(&self, name: &str, rules: &[(&str, &str)], kinds: &[Kind]) {
        self.create_user(name).await;
        if !rules.is_empty() {
            self.secured.change(name, Change::SetAcl(wire::SetAcl { entries: allowing(rules) })).await;
        }
        if kinds != [Kind::Password] {
            self.create_role(name, rules, vec![format!("oidc:{name}"), format!("cert:{name}")]).await;
        }
    }

    /// Creates a principal that may do everything, through a role with its name.
    pub async fn enrol_for(&self, kind: Kind, ending: Ending) -> Credential {
        let credential = self.credential(kind, &format!("{kind:?}-{ending:?}").to_lowercase());
        if kind == Kind::Password {
            self.create_user(&credential.name).await;
        }
        self.create_role(&credential.name, &[("*", "All")], vec![credential.principal()]).await;
        credential
    }

    /// Returns when the change was requested. An expiry needs no change.
    pub async fn end(&self, credential: &Credential, ending: Ending) -> Option<Instant> {
        let (began, name) = (Instant::now(), credential.name.as_str());
        let member = wire::RoleMembers { members: vec![credential.principal()] };
        match ending {
            Ending::Expiry => return None,
            Ending::NewPassword => self.update_user(name, NEW_SECRET, "").await,
            Ending::Disabling => self.update_user(name, "", "disable").await,
            Ending::Blocking => self.change_role("blocked", RoleChange::Grant(member)).await,
            Ending::LossOfLastRole => self.change_role(name, RoleChange::Revoke(member)).await,
            Ending::LossOfRules => {
                self.change_role(name, RoleChange::DeleteAcl(wire::DeleteAcl::default())).await
            }
            Ending::RevocationList => {
                let mut issued = self.issued.borrow_mut();
                issued.iter_mut().for_each(|(of, is_revoked)| *is_revoked |= of == name);
                let serials = (1..).zip(issued.iter()).filter(|(_, of)| of.1).map(|(serial, _)| serial);
                let new = self.files.path().join("crl.new");
                std::fs::write(&new, revocation_list(&self.authority, serials)).unwrap();
                std::fs::rename(new, self.files.path().join("crl.pem")).unwrap();
            }
        }
        Some(began)
    }

    /// Returns a credential with which the same principal has its access again.
    pub async fn restore(&self, kind: Kind, ended: &Credential, ending: Ending) -> Credential {
        let (name, member) = (ended.name.as_str(), wire::RoleMembers { members: vec![ended.principal()] });
        match ending {
            Ending::Expiry | Ending::RevocationList => {}
            Ending::NewPassword => return Credential::password(name, NEW_SECRET),
            Ending::Disabling => self.update_user(name, "", "enable").await,
            Ending::Blocking => self.change_role("blocked", RoleChange::Revoke(member)).await,
            Ending::LossOfLastRole => self.change_role(name, RoleChange::Grant(member)).await,
            Ending::LossOfRules => {
                self.change_role(
                    name,
                    RoleChange::SetAcl(wire::SetAcl { entries: allowing(&[("*", "All")]) }),
                )
                .await;
            }
        }
        self.credential(kind, name)
    }

    async fn update_user(&self, name: &str, password: &str, status: &str) {
        let (password, user_status) = (password.to_owned(), status.to_owned());
        let update = wire::UpdateUser { password, user_status, ..Default::default() };
        self.secured.change(name, Change::Update(update)).await;
    }
}
