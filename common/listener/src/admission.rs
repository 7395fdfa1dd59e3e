//! What the client ports of a node share: the balancers that state a client's address, and client certificates.
//!
//! No connection outlives its certificate. The files and the open connections are checked every second, and a
//! connection whose certificate has expired, is revoked or has lost its authority fails at its next read or write.
//! TLS sessions are not resumed where certificates are requested, because that would skip their verification.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::task::AtomicWaker;
use ledgermq_access::Source;
use ledgermq_peers::files::Look;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls_pki_types::{CertificateDer, UnixTime};
use tracing::{info, warn};

use crate::server_name;
use crate::settings::{ClientCertificatesSection, PortName, ProxyProtocolSection};
use crate::trust::{self, AdmissionError, Trust, Verifier, now_s};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Gets the address of each rejected or ended connection, the name in its certificate if known, and the reason.
type OnRejected = Box<dyn Fn(IpAddr, &str, &str) + Send + Sync>;

pub struct Admission {
    certificates: ClientCertificatesSection,
    balancers: Vec<Source>,
    proxied_ports: Vec<PortName>,
    trust: Option<ArcSwap<Trust>>,
    /// How the files looked when they were last read, and why they could not be used.
    files: Mutex<(Look, Option<String>)>,
    connections: Mutex<Vec<Weak<Certified>>>,
    on_rejected: OnRejected,
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").finish_non_exhaustive()
    }
}

/// The certificate of an open connection.
#[derive(Debug)]
pub(crate) struct Certified {
    /// Empty if it has none of the configured fields.
    pub name: Arc<str>,
    from: IpAddr,
    chain: Vec<CertificateDer<'static>>,
    expires_s: i64,
    has_ended: AtomicBool,
    reader: AtomicWaker,
}

impl Certified {
    /// `reader` is woken when the certificate ends.
    pub fn check(&self, reader: Option<&Waker>) -> io::Result<()> {
        reader.inspect(|reader| self.reader.register(reader));
        match self.has_ended.load(Ordering::Acquire) {
            true => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the client certificate is no longer valid",
            )),
            false => Ok(()),
        }
    }
}

impl Admission {
    pub fn load(
        certificates: &ClientCertificatesSection,
        proxy: &ProxyProtocolSection,
        on_rejected: impl Fn(IpAddr, &str, &str) + Send + Sync + 'static,
    ) -> Result<Arc<Self>, AdmissionError> {
        let look = look_at(certificates);
        let trust = (!certificates.ca.is_empty()).then(|| Trust::read(certificates)).transpose()?;
        Ok(Arc::new(Self {
            certificates: certificates.clone(),
            balancers: proxy.sources()?,
            proxied_ports: proxy.ports.clone(),
            trust: trust.map(ArcSwap::from_pointee),
            files: Mutex::new((look, None)),
            connections: Mutex::default(),
            on_rejected: Box::new(on_rejected),
        }))
    }

    /// What is wrong with the files, for `config check` and `/readyz`.
    pub fn warnings(&self) -> Vec<String> {
        let Some(trust) = self.trust.as_ref().map(|trust| trust.load()) else { return Vec::new() };
        let outdated = trust.next_update_s.filter(|at| *at < now_s()).map(|_| {
            format!(
                "client_certificates.crl = {}: a list is past its next update; install the current one",
                self.certificates.crl
            )
        });
        self.files.lock().1.iter().chain(&trust.warnings).cloned().chain(outdated).collect()
    }

    /// Reloads the files and ends connections, for as long as it runs.
    pub async fn watch(self: Arc<Self>) {
        while self.trust.is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let this = Arc::clone(&self);
            // File reads may hang on a network mount, so they stay off the runtime's threads.
            if tokio::task::spawn_blocking(move || this.check()).await.is_err() {
                return;
            }
        }
    }

    fn check(&self) {
        let reloaded = self.reload();
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        let (open, now) = (connections.iter().filter_map(Weak::upgrade), now_s());
        let doubtful = Vec::from_iter(open.filter(|open| reloaded.is_some() || open.expires_s < now));
        drop(connections);
        for connection in doubtful {
            let verified = match &reloaded {
                Some((before, after)) if now <= connection.expires_s => {
                    recheck(&connection.chain, before, after)
                }
                _ => Err(rustls::CertificateError::Expired.into()),
            };
            if let Err(error) = verified
                && !connection.has_ended.swap(true, Ordering::AcqRel)
            {
                connection.reader.wake();
                (self.on_rejected)(
                    connection.from,
                    &connection.name,
                    trust::rejection(&error).unwrap_or_default(),
                );
            }
        }
    }

    /// Returns the trust before and after a change. Files that cannot be used are read again at each check.
    fn reload(&self) -> Option<(Arc<Trust>, Arc<Trust>)> {
        let (current, look) = (self.trust.as_ref()?, look_at(&self.certificates));
        let (seen, problem) = self.files.lock().clone();
        if seen == look && problem.is_none() {
            return None;
        }
        let read = Trust::read(&self.certificates).map(Arc::new);
        let found = read
            .as_ref()
            .err()
            .map(|error| format!("{error}; the previous authorities and lists still apply"));
        match &found {
            None => info!("reloaded the authorities and revocation lists for client certificates"),
            Some(text) if found != problem => warn!("{text}"),
            Some(_) => {}
        }
        *self.files.lock() = (look, found);
        let after = read.ok()?;
        Some((current.swap(Arc::clone(&after)), after))
    }
}

fn look_at(section: &ClientCertificatesSection) -> Look {
    Look::at(&[&section.ca, &section.crl].map(PathBuf::from))
}

/// Signatures are verified again only if an authority is gone.
fn recheck(chain: &[CertificateDer<'_>], before: &Trust, after: &Trust) -> Result<(), rustls::Error> {
    if before.authorities.iter().all(|authority| after.authorities.contains(authority)) {
        return after.check_revocation(chain);
    }
    after.verify(chain, UnixTime::since_unix_epoch(Duration::from_secs(now_s() as u64))).map(drop)
}

/// The admission of one port.
#[derive(Debug, Clone)]
pub(crate) struct Gate {
    pub admission: Arc<Admission>,
    pub port: PortName,
}

impl Gate {
    pub fn is_balancer(&self, from: IpAddr) -> bool {
        let Admission { balancers, proxied_ports, .. } = &*self.admission;
        proxied_ports.contains(&self.port) && balancers.iter().any(|balancer| balancer.has(from))
    }

    pub fn requires_certificate(&self) -> bool {
        self.admission.certificates.required.contains(&self.port)
    }

    pub fn report(&self, from: IpAddr, reason: &str) {
        (self.admission.on_rejected)(from, "", reason);
    }

    /// The TLS configuration for one handshake, if the port requests a certificate.
    pub fn request_certificate(&self, base: &ServerConfig) -> Option<(Arc<ServerConfig>, Arc<Trust>)> {
        let is_required = self.requires_certificate();
        let trust = self.admission.trust.as_ref();
        let trust = trust
            .filter(|_| is_required || self.admission.certificates.ports.contains(&self.port))?
            .load_full();
        let mut config = ServerConfig::builder_with_provider(server_name::provider())
            .with_safe_default_protocol_versions()
            .expect("the base configuration has the same provider")
            .with_client_cert_verifier(Arc::new(Verifier { trust: Arc::clone(&trust), is_required }))
            .with_cert_resolver(Arc::clone(&base.cert_resolver));
        config.alpn_protocols.clone_from(&base.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Some((Arc::new(config), trust))
    }

    /// Lists a connection whose chain `verified_by` has accepted.
    pub fn admit(
        &self,
        from: IpAddr,
        chain: &[CertificateDer<'static>],
        verified_by: &Arc<Trust>,
    ) -> Result<Arc<Certified>, rustls::Error> {
        let Admission { certificates, connections, trust, .. } = &*self.admission;
        let leaf = chain.first().and_then(trust::parse).ok_or(rustls::CertificateError::BadEncoding)?;
        let certified = Arc::new(Certified {
            name: trust::name_of(&leaf, &certificates.name_from).unwrap_or_default().into(),
            from,
            chain: chain.to_vec(),
            expires_s: leaf.validity().not_after.timestamp(),
            has_ended: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        connections.lock().push(Arc::downgrade(&certified));
        // A reload during the handshake has not seen this connection.
        let current =
            trust.as_ref().map(ArcSwap::load_full).filter(|current| !Arc::ptr_eq(current, verified_by));
        current.map_or(Ok(()), |current| recheck(chain, verified_by, &current)).map(|()| certified)
    }
}
