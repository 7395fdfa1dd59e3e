//! What `[access]` makes of a broker: whom it lets in, and who administers a new cluster. Where it lets everybody in
//! from beyond this machine it says so, since nobody else would.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use ledgermq_access::{check_name, check_secret};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::settings::{AccessMode, check_oidc, load_guard, read_secret_text};
use ledgermq_listener::{Admission, AdmissionError, CertificateSource, TlsMode};
use ledgermq_peers::PeerTls;
use ledgermq_schemas::Schemas;

use super::StartError;
use crate::config::{BrokerConfig, InvalidValue, TlsModeSetting};
use crate::execution::FirstAdministrator;

const LOG_TARGET: &str = "ledgermq_broker::process::access";

const FIRST_ADMINISTRATOR: &str = "LEDGERMQ_FIRST_ADMINISTRATOR";

pub fn guard(config: &BrokerConfig) -> Result<Guard, InvalidValue> {
    let access = &config.access;
    let guard =
        load_guard(access.mode, &access.key_file, access.staleness(), (&config.oidc, &config.oidc_issuers));
    guard.map_err(|(key, value, reason)| refused(key, &value, reason))
}

/// Schemas only change how bodies are shown, so an unusable file does not keep the broker from starting.
pub fn schemas(config: &BrokerConfig) -> Schemas {
    let (schemas, unusable) = Schemas::open(&config.schemas);
    for (key, file, reason) in unusable {
        tracing::warn!(target: LOG_TARGET, key, file, reason, "a file is unusable, so some bodies cannot be decoded");
    }
    schemas
}

pub fn admission(config: &BrokerConfig, guard: &Arc<Guard>) -> Result<Arc<Admission>, AdmissionError> {
    let (guard, refuses_stale) = (Arc::clone(guard), config.access.refuse_stale_trust);
    Admission::load(
        &config.client_certificates,
        &config.proxy_protocol,
        refuses_stale,
        move |from, certificate, why| {
            guard.note_closed_connection(from, certificate, why);
        },
    )
}

/// Opens the key and certificate files as a start would, and writes nothing. Returns warnings.
pub fn check_files(config: &BrokerConfig) -> Result<Vec<String>, StartError> {
    let guard = Arc::new(guard(config)?);
    Schemas::load(&config.schemas).map_err(|(key, value, reason)| refused(key, &value, reason))?;
    let admission = admission(config, &guard)?;
    admission.compare_lists_with(&config.storage.data_dir)?;
    let mut warnings = admission.warnings();
    warnings.extend(check_oidc(
        &guard,
        (&config.oidc, &config.oidc_issuers),
        config.tls.mode == TlsModeSetting::Enforcing,
    ));
    if !config.oidc.client_id.is_empty() && config.oidc.client_id == config.oidc.audience {
        warnings.push(
            "oidc.audience equals oidc.client_id, so the console's ID tokens count as access tokens"
                .to_owned(),
        );
    }
    if let Some(warning) = missing_first_administrator(config) {
        warnings.push(warning);
    } else if !config.access.first_administrator_file.is_empty() {
        first_administrator(config, &guard)?;
    }
    PeerTls::load(&config.peer_tls)?;
    super::archive::Archive::open(&config.archive)?;
    let tls = &config.tls;
    if tls.mode != TlsModeSetting::Disabled && !tls.cert.is_empty() {
        let files =
            CertificateSource::Files { certificate: (&tls.cert).into(), private_key: (&tls.key).into() };
        let checked = TlsMode::Enforcing(files).check_files();
        warnings.extend(checked.map_err(|error| StartError::Tls(error.to_string()))?);
    }
    Ok(warnings)
}

/// The file may be deleted once the administrator exists. A cluster that still lacks one is not ready, and says why.
fn missing_first_administrator(config: &BrokerConfig) -> Option<String> {
    let path = &config.access.first_administrator_file;
    let is_used = config.access.mode != AccessMode::Disabled && !path.is_empty();
    (is_used && matches!(Path::new(path).try_exists(), Ok(false))).then(|| {
        format!("access.first_administrator_file = {path} does not exist: this node creates no first administrator")
    })
}

/// From the file, or else from the environment.
pub fn first_administrator(
    config: &BrokerConfig,
    guard: &Guard,
) -> Result<Option<FirstAdministrator>, InvalidValue> {
    if !guard.is_on() {
        return Ok(None);
    }
    if let Some(missing) = missing_first_administrator(config) {
        tracing::info!(target: LOG_TARGET, "{missing}");
        return Ok(None);
    }
    let path = &config.access.first_administrator_file;
    let (key, value, text) = if path.is_empty() {
        match std::env::var(FIRST_ADMINISTRATOR) {
            Ok(text) => (FIRST_ADMINISTRATOR, "...", text),
            Err(_) => return Ok(None),
        }
    } else {
        let key = "access.first_administrator_file";
        let text = read_secret_text(path).map_err(|reason| refused(key, path, reason))?;
        (key, path.as_str(), text)
    };
    let first = read_first(&text, guard).map_err(|reason| refused(key, value, reason))?;
    Ok(Some(first))
}

fn read_first(text: &str, guard: &Guard) -> Result<FirstAdministrator, String> {
    let (name, secret) = text.trim().split_once(':').ok_or("must be NAME:SECRET")?;
    check_name(name).map_err(|illegal| illegal.to_string())?;
    check_secret(secret).map_err(|illegal| illegal.to_string())?;
    let sealed_secret = guard.keys().seal(name, secret).map_err(|error| error.to_string())?;
    Ok(FirstAdministrator { name: name.to_owned(), sealed_secret })
}

/// What to say where anybody may do anything from other machines.
pub fn open_to_everybody(config: &BrokerConfig) -> Option<String> {
    let listen = &config.listen;
    let ports = [
        ("listen.client", &listen.client),
        ("listen.remoting", &listen.remoting),
        ("listen.remoting_nameserver", &listen.remoting_nameserver),
        ("listen.web", &listen.web),
        ("listen.kafka", &listen.kafka),
        ("listen.mqtt", &listen.mqtt),
    ];
    let is_beyond = |address: &str| {
        address.parse::<SocketAddr>().is_ok_and(|address| !address.ip().to_canonical().is_loopback())
    };
    let open: Vec<&str> = ports.into_iter().filter(|(_, at)| is_beyond(at)).map(|(key, _)| key).collect();
    if config.access.mode == AccessMode::Enforcing || open.is_empty() {
        return None;
    }
    Some(format!(
        "{} can be reached from other machines without authentication: set access.mode to enforcing",
        open.join(" and ")
    ))
}

fn refused(key: &str, value: &str, reason: String) -> InvalidValue {
    InvalidValue { key: key.to_owned(), value: value.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use ledgermq_access::Keys;

    use super::*;

    #[test]
    fn a_broker_that_lets_the_network_in_says_so() {
        let mut config = BrokerConfig::default();
        assert_eq!(open_to_everybody(&config), None, "it listens on this machine alone");
        config.listen.client = "0.0.0.0:8081".to_owned();
        config.listen.remoting = "[::]:10911".to_owned();
        let said = open_to_everybody(&config).expect("open");
        assert!(said.starts_with("listen.client and listen.remoting can be reached"), "{said}");
        config.access.mode = AccessMode::Permissive;
        assert!(open_to_everybody(&config).is_some());
        config.access.mode = AccessMode::Enforcing;
        assert_eq!(open_to_everybody(&config), None);
    }

    #[test]
    fn the_first_administrator_is_a_name_and_a_secret() {
        let keys = Keys::parse("a key of more than thirty-two characters").expect("a key");
        let guard = Guard::new(AccessMode::Enforcing, keys);
        let first = read_first("root:a:secret\n", &guard).expect("legal");
        assert_eq!(first.name, "root");
        assert_eq!(guard.keys().open("root", &first.sealed_secret).as_deref(), Some(&b"a:secret"[..]));
        for text in ["", "root", "root:short", "a b:12345678"] {
            let refused = read_first(text, &guard).expect_err(text);
            assert!(!refused.contains("12345678"), "{refused}");
        }
    }
}
