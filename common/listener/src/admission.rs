//! What the client ports of a node share: the balancers that state a client's address, and client certificates.
//!
//! No connection outlives its certificate. The files and the open connections are checked every second, and a
//! connection whose certificate has expired, is revoked or has lost its authority fails at its next read or write.
//! TLS sessions are not resumed where certificates are requested, because that would skip their verification.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use ledgermq_access::Source;
use ledgermq_monitoring::trust::TrustStatus;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use rustls_pki_types::CertificateDer;

use crate::server_name;
use crate::settings::{ClientCertificatesSection, PortName, ProxyProtocolSection};
use crate::trust::{self, AdmissionError, Authorities, Path, Rejection, Trust, now_s};
use crate::trust_files::TrustFiles;
use crate::verifier::{Verified, Verifier};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Gets the address of each rejected or ended connection, the name in its certificate if known, and the reason.
type OnRejected = Box<dyn Fn(IpAddr, &str, &str) + Send + Sync>;

pub struct Admission {
    certificates: ClientCertificatesSection,
    balancers: Vec<Source>,
    proxied_ports: Vec<PortName>,
    files: Option<TrustFiles>,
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
    /// With the authorities that it leads to.
    path: Mutex<(Path, Arc<Authorities>)>,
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

    /// Signatures are verified again only if the path no longer holds.
    fn verify(&self, trust: &Trust, now_s: i64) -> Result<(), Rejection> {
        let (path, authorities) = &mut *self.path.lock();
        let holds = Arc::ptr_eq(authorities, &trust.authorities)
            && now_s <= path.expires_s()
            && trust.check(path, now_s).is_ok();
        if !holds {
            (*path, *authorities) = (trust.verify(&self.chain, now_s)?, Arc::clone(&trust.authorities));
        }
        Ok(())
    }
}

impl Admission {
    /// `refuses_stale` is `access.refuse_stale_trust`.
    pub fn load(
        certificates: &ClientCertificatesSection,
        proxy: &ProxyProtocolSection,
        refuses_stale: bool,
        on_rejected: impl Fn(IpAddr, &str, &str) + Send + Sync + 'static,
    ) -> Result<Arc<Self>, AdmissionError> {
        let files = (!certificates.ca.is_empty()).then(|| TrustFiles::read(certificates, refuses_stale));
        Ok(Arc::new(Self {
            certificates: certificates.clone(),
            balancers: proxy.sources()?,
            proxied_ports: proxy.ports.clone(),
            files: files.transpose()?,
            connections: Mutex::default(),
            on_rejected: Box::new(on_rejected),
        }))
    }

    /// Keeps a copy of the revocation lists in this directory, so that no older list replaces one after a restart.
    pub fn keep_lists_in(&self, directory: &std::path::Path) -> Result<(), AdmissionError> {
        self.files.as_ref().map_or(Ok(()), |files| files.recall(directory, true))
    }

    /// Reads that copy, and writes nothing.
    pub fn compare_lists_with(&self, directory: &std::path::Path) -> Result<(), AdmissionError> {
        self.files.as_ref().map_or(Ok(()), |files| files.recall(directory, false))
    }

    /// What is wrong with the files, for `config check` and `/readyz`.
    pub fn warnings(&self) -> Vec<String> {
        self.files.as_ref().map(TrustFiles::warnings).unwrap_or_default()
    }

    pub fn trust_statuses(&self) -> Vec<TrustStatus> {
        self.files.as_ref().map(TrustFiles::statuses).unwrap_or_default()
    }

    /// Reloads the files and ends connections, for as long as it runs.
    pub async fn watch(self: Arc<Self>) {
        let mut expired_lists = 0;
        while self.files.is_some() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let this = Arc::clone(&self);
            // File reads may hang on a network mount, so they stay off the runtime's threads.
            let Ok(expired) = tokio::task::spawn_blocking(move || this.check(expired_lists)).await else {
                return;
            };
            expired_lists = expired;
        }
    }

    /// Takes and returns the number of lists that have expired.
    fn check(&self, expired_before: usize) -> usize {
        let Some(files) = &self.files else { return 0 };
        let is_reloaded = files.reload();
        let (trust, now) = (files.current.load_full(), now_s());
        let expired = trust.lists.count_expired(now);
        let has_changed = is_reloaded || expired != expired_before;
        let mut connections = self.connections.lock();
        connections.retain(|connection| connection.strong_count() > 0);
        let open = connections.iter().filter_map(Weak::upgrade).filter(|open| open.check(None).is_ok());
        let doubtful =
            Vec::from_iter(open.filter(|open| has_changed || open.path.lock().0.expires_s() < now));
        drop(connections);
        for connection in doubtful {
            if let Err(rejection) = connection.verify(&trust, now) {
                connection.has_ended.store(true, Ordering::Release);
                connection.reader.wake();
                self.report(connection.from, &connection.chain, &rejection);
            }
        }
        expired
    }

    /// Names a certificate that an authority has issued. Returns the reason.
    fn report(&self, from: IpAddr, chain: &[CertificateDer<'_>], rejection: &Rejection) -> String {
        let leaf = chain.first().and_then(trust::parse);
        let name = leaf.as_ref().and_then(|leaf| trust::name_of(leaf, &self.certificates));
        let reason = match &leaf {
            Some(leaf) => format!("{rejection} (serial number {:X})", leaf.serial),
            None => rejection.to_string(),
        };
        (self.on_rejected)(from, name.unwrap_or_default(), &reason);
        reason
    }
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
    pub fn request_certificate(&self, base: &ServerConfig) -> Option<(Arc<ServerConfig>, Arc<Verifier>)> {
        let is_required = self.requires_certificate();
        let files = self.admission.files.as_ref();
        let files =
            files.filter(|_| is_required || self.admission.certificates.ports.contains(&self.port))?;
        let verifier = Arc::new(Verifier::new(files.current.load_full(), is_required));
        let mut config = ServerConfig::builder_with_provider(server_name::provider())
            .with_safe_default_protocol_versions()
            .expect("the base configuration has the same provider")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(Arc::clone(&base.cert_resolver));
        config.alpn_protocols.clone_from(&base.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Some((Arc::new(config), verifier))
    }

    /// Reports a certificate that `trust` has rejected in a handshake, and returns the reason. Anybody can make a
    /// certificate with any name, so only an authentic one is named.
    pub fn reject(
        &self,
        from: IpAddr,
        chain: &[CertificateDer<'_>],
        rejection: &Rejection,
        trust: &Trust,
    ) -> String {
        let path = trust.authentic_path(chain);
        if let Some((files, path)) = self.admission.files.as_ref().zip(path.as_ref()) {
            files.meet(trust, path);
        }
        self.admission.report(from, if path.is_some() { chain } else { &[] }, rejection)
    }

    /// Lists a connection whose handshake has succeeded. The error is the reason of a rejection.
    pub fn admit(
        &self,
        from: IpAddr,
        (chain, outcome): Verified,
        trust: &Trust,
    ) -> Result<Arc<Certified>, String> {
        let Admission { certificates, connections, files, .. } = &*self.admission;
        let path = outcome.map_err(|rejection| self.reject(from, &chain, &rejection, trust))?;
        files.iter().for_each(|files| files.meet(trust, &path));
        let leaf = chain.first().and_then(trust::parse);
        let name =
            leaf.as_ref().and_then(|leaf| trust::name_of(leaf, certificates)).unwrap_or_default().into();
        let certified = Arc::new(Certified {
            name,
            from,
            chain,
            path: Mutex::new((path, Arc::clone(&trust.authorities))),
            has_ended: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        connections.lock().push(Arc::downgrade(&certified));
        // A check during the handshake has not seen this connection.
        let current = files.iter().try_for_each(|files| certified.verify(&files.current.load(), now_s()));
        current.map_err(|rejection| self.admission.report(from, &certified.chain, &rejection))?;
        Ok(certified)
    }
}
