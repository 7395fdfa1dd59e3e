//! Nodes that come to a port: which of them get in, and what is said where one does not.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_listener::{ClientListener, ListenerLimits, TlsMode};
use ledgermq_peers::{Connect as _, PROTOCOL, PeerTls, PeerTlsMode, PeerTlsSection};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};
use rustls_pki_types::ServerName;

use crate::authority::{Authority, NAME, names};
use crate::self_signed;
use crate::support::*;

const MODES: [PeerTlsMode; 3] = [PeerTlsMode::Disabled, PeerTlsMode::Permissive, PeerTlsMode::Enforcing];

fn secret(directory: &Path, secrets: &str) -> PeerTlsSection {
    let path = directory.join("secret");
    std::fs::write(&path, secrets).unwrap();
    let secret = path.display().to_string();
    PeerTlsSection { mode: PeerTlsMode::Enforcing, secret, ..PeerTlsSection::default() }
}

fn load(section: &PeerTlsSection, mode: PeerTlsMode) -> Arc<PeerTls> {
    PeerTls::load(&PeerTlsSection { mode, ..section.clone() }).unwrap()
}

fn serve_nodes(tls: &Arc<PeerTls>) -> Port {
    let (addr, limits) = ("127.0.0.1:0".parse().unwrap(), ListenerLimits::default());
    serve_on(ClientListener::for_nodes(addr, Arc::clone(tls), limits).unwrap())
}

/// What the port saw of a node: `tls`, `plaintext`, or why there was no answer.
async fn outcome(from: &PeerTls, to: &Port) -> String {
    let stream = match in_time(from.connect(&to.addr.to_string())).await {
        Ok(stream) => stream,
        Err(error) => return error.to_string(),
    };
    match in_time(call(stream)).await {
        Ok(seen) => {
            assert_eq!(seen["tls"], seen["node"], "only nodes come by TLS");
            if seen["tls"] == "true" { "tls" } else { "plaintext" }.to_owned()
        }
        Err(_) => "no answer".to_owned(),
    }
}

const FAILED: &str = "ledgermq_peer_handshakes_failed_total";
const EXPIRES: &str = "ledgermq_peer_certificate_expires_seconds";
const STALE: &str = "ledgermq_peer_certificate_stale";

/// Waits until a metric has this value; `label` is empty where it has none.
async fn shows(of: &PeerTls, name: &str, label: &str, value: u64) {
    let is_shown = || {
        let mut out = Default::default();
        of.expose(&mut out);
        let end =
            if label.is_empty() { format!("{name} {value}") } else { format!("=\"{label}\"}} {value}") };
        out.into_text().lines().any(|line| line.starts_with(name) && line.ends_with(&end))
    };
    in_time(async {
        while !is_shown() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn neighbouring_modes_speak_with_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let section = secret(directory.path(), &"5e".repeat(32));
    let expected = [
        ["plaintext", "plaintext", "no answer"],
        ["plaintext", "tls", "tls"],
        ["TLS handshake with", "tls", "tls"],
    ];
    for (from, row) in MODES.into_iter().zip(expected) {
        for (to, expected) in MODES.into_iter().zip(row) {
            let (node, port) = (load(&section, from), load(&section, to));
            let seen = outcome(&node, &serve_nodes(&port)).await;
            assert!(seen.starts_with(expected), "{from:?} to {to:?}: {seen}");
            if expected == "no answer" {
                shows(&port, FAILED, "plaintext", 1).await;
            }
        }
    }
}

/// The old secret is believed until nobody makes certificates by it any more.
#[tokio::test]
async fn a_secret_is_changed_in_steps_between_which_all_nodes_understand_each_other() {
    let (old, new) = ("01".repeat(32), "f2".repeat(32));
    let steps = [old.clone(), format!("{old}\n{new}"), format!("{new}\n{old}"), new.clone()];
    let directories = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let nodes: Vec<_> = steps
        .iter()
        .zip(&directories)
        .map(|(secrets, directory)| load(&secret(directory.path(), secrets), PeerTlsMode::Enforcing))
        .collect();
    for (earlier, later) in nodes.iter().zip(&nodes[1..]) {
        assert_eq!(outcome(earlier, &serve_nodes(later)).await, "tls");
        assert_eq!(outcome(later, &serve_nodes(earlier)).await, "tls");
    }
    let seen = outcome(&nodes[0], &serve_nodes(&nodes[3])).await;
    assert!(seen.contains("is not derived from a secret in peer_tls.secret = "), "{seen}");
}

#[tokio::test]
async fn a_node_without_the_right_certificate_is_refused_and_both_ends_say_why() {
    let (ours, theirs) = (Authority::make(), Authority::make());
    let [own, strange, named] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    // So that the stranger has no reason to refuse the port.
    let section = ours.write(own.path(), |params| params.subject_alt_names = names(&[NAME, "other"]));
    let port_tls = load(&section, PeerTlsMode::Enforcing);
    let port = serve_nodes(&port_tls);

    let mut stranger = theirs.write(strange.path(), |_| {});
    let seen = outcome(&load(&stranger, PeerTlsMode::Enforcing), &port).await;
    assert!(seen.contains("is not signed by a CA in peer_tls.ca = "), "{seen}");
    shows(&port_tls, FAILED, "refused", 1).await;

    let both = strange.path().join("both.pem");
    std::fs::write(&both, [theirs.pem.as_str(), &ours.pem].concat()).unwrap();
    stranger.ca = both.display().to_string();
    let seen = outcome(&load(&stranger, PeerTlsMode::Enforcing), &port).await;
    assert!(
        seen.contains("rejected this node's certificate because it is signed by an unknown CA"),
        "{seen}"
    );
    shows(&port_tls, FAILED, "unknown_authority", 1).await;

    // Of our authority, for another service.
    let mut service = ours.write(named.path(), |params| params.subject_alt_names = names(&["other"]));
    service.name = "other".to_owned();
    let seen = outcome(&load(&service, PeerTlsMode::Enforcing), &port).await;
    assert!(seen.contains("because it does not have the expected name"), "{seen}");
    shows(&port_tls, FAILED, "other_name", 1).await;

    let mut config = client_config(rustls::crypto::ring::default_provider(), &own.path().join("ca.pem"));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let tcp = connect(port.addr).await;
    let bare = in_time(connector.connect(ServerName::try_from(NAME).unwrap(), tcp)).await;
    assert!(in_time(call(bare.unwrap())).await.is_err());
    shows(&port_tls, FAILED, "no_certificate", 1).await;

    // On the way to TLS it is no outage, but it shows.
    let lenient = load(&stranger, PeerTlsMode::Permissive);
    let port = serve_nodes(&load(&ours.write(own.path(), |_| {}), PeerTlsMode::Permissive));
    assert_eq!(outcome(&lenient, &port).await, "plaintext");
    shows(&lenient, FAILED, "refused", 1).await;
}

#[test]
fn what_others_would_refuse_is_refused_at_the_start_and_named() {
    type Spoil = fn(&mut CertificateParams);
    let rows: [(&str, Spoil); 4] = [
        ("the certificate expired at 2001-01-01T00:00:00Z: renew it", |params| {
            (params.not_before, params.not_after) = (date_time_ymd(2000, 1, 1), date_time_ymd(2001, 1, 1));
        }),
        ("the certificate is not valid until 2090-01-01T00:00:00Z", |params| {
            params.not_before = date_time_ymd(2090, 1, 1);
        }),
        ("the certificate is issued for mq.example, not for peer_tls.name = ledgermq-peer", |params| {
            params.subject_alt_names = names(&["mq.example"]);
        }),
        ("the certificate has the wrong key usage: issue it with extendedKeyUsage", |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        }),
    ];
    let (authority, directory) = (Authority::make(), tempfile::tempdir().unwrap());
    let refusal = |section: &PeerTlsSection| PeerTls::load(section).err().expect("refused").to_string();
    for (expected, spoil) in rows {
        let section = authority.write(directory.path(), spoil);
        let error = refusal(&section);
        assert!(error.starts_with(&format!("peer_tls.cert = {}: {expected}", section.cert)), "{error}");
    }

    let section = authority.write(directory.path(), |_| {});
    std::fs::write(&section.key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let error = refusal(&section);
    assert!(error.starts_with(&format!("peer_tls.key = {}: is not the private key", section.key)), "{error}");
    std::fs::remove_file(&section.ca).unwrap();
    let error = refusal(&section);
    assert!(error.starts_with(&format!("peer_tls.ca: cannot read {}: No such file", section.ca)), "{error}");
    let error = refusal(&secret(directory.path(), "hunter2"));
    assert!(
        error.contains("generate it with `openssl rand -hex 32`") && !error.contains("hunter2"),
        "{error}"
    );
}

#[tokio::test]
async fn clients_and_nodes_share_a_port_and_are_told_apart() {
    let directory = tempfile::tempdir().unwrap();
    let tls = load(&secret(directory.path(), &"5e".repeat(32)), PeerTlsMode::Enforcing);
    let (addr, source) = ("127.0.0.1:0".parse().unwrap(), self_signed(directory.path()));
    let listener =
        ClientListener::bind(addr, TlsMode::Permissive(source), ListenerLimits::default()).unwrap();
    let port = serve_on(listener.with_nodes(Arc::clone(&tls)));
    assert_eq!(outcome(&tls, &port).await, "tls");
    let client = connect_tls(port.addr, &directory.path().join("cert.pem")).await.unwrap();
    let seen = in_time(call(client)).await.unwrap();
    assert_eq!((&seen["tls"], &seen["node"]), (&"true".parse().unwrap(), &"false".parse().unwrap()));
    assert_eq!(in_time(call(connect(port.addr).await)).await.unwrap()["node"], "false");
}

#[tokio::test]
async fn changed_files_are_read_again_and_bad_ones_change_nothing() {
    let (authority, directory) = (Authority::make(), tempfile::tempdir().unwrap());
    let until = |year| move |params: &mut CertificateParams| params.not_after = date_time_ymd(year, 1, 1);
    let node = load(&authority.write(directory.path(), until(2098)), PeerTlsMode::Enforcing);
    let port = serve_nodes(&node);
    let watch = tokio::spawn(Arc::clone(&node).watch(Duration::from_millis(5)));
    shows(&node, EXPIRES, "", 4_039_372_800).await;

    authority.write(directory.path(), until(2099));
    shows(&node, EXPIRES, "", 4_070_908_800).await;
    assert_eq!(outcome(&node, &port).await, "tls");

    std::fs::write(directory.path().join("cert.pem"), "half written").unwrap();
    shows(&node, STALE, "", 1).await;
    shows(&node, EXPIRES, "", 4_070_908_800).await;
    assert_eq!(outcome(&node, &port).await, "tls");
    authority.write(directory.path(), until(2098));
    shows(&node, STALE, "", 0).await;
    watch.abort();
}
