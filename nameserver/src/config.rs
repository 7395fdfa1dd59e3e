//! The settings of a nameserver process. Every key has a default, and an unknown one is refused.

use std::net::SocketAddr;
use std::path::PathBuf;

use ledgermq_edge::policy::users::settings::{AccessMode, StalenessPolicy, USERS_MAX_AGE_S_DEFAULT};
use ledgermq_grpc::route::{AdvertisedAddress, RouteEndpoints};
use ledgermq_listener::settings::{ClientCertificatesSection, PortName, ProxyProtocolSection};
use ledgermq_oidc::{IssuerEntry, OidcSection};
use ledgermq_peers::{InvalidSetting, PeerTlsMode, PeerTlsSection, settings};
use serde::{Deserialize, Serialize};

/// The texts of the modules that declare the keys, from whose comments the manual is made.
pub const SOURCES: [&str; 4] = [
    include_str!("config.rs"),
    settings::SOURCE,
    ledgermq_listener::settings::SOURCE,
    ledgermq_oidc::settings::SOURCE,
];

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NameserverConfig {
    pub listen: ListenSection,
    pub advertise: AdvertiseSection,
    pub route: RouteSection,
    pub registry: RegistrySection,
    pub tls: TlsSection,
    pub peer_tls: PeerTlsSection,
    pub access: AccessSection,
    pub client_certificates: ClientCertificatesSection,
    pub proxy_protocol: ProxyProtocolSection,
    pub oidc: OidcSection,
    /// As for brokers.
    pub oidc_issuers: Vec<IssuerEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenSection {
    /// Listen address for RocketMQ clients and broker registrations. It also serves routes to RocketMQ 4
    /// clients and `mqadmin -n` if the brokers set `listen.remoting`.
    pub client: String,
    /// Listen address for /livez, /readyz and /metrics.
    pub http: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdvertiseSection {
    /// `host:port` advertised in routes when a request contains no access point. If empty, `listen.client` is
    /// used.
    pub client: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RouteSection {
    /// Address that routes advertise for every queue: `echo` (the access point that the client connected to),
    /// `dns:host:port`, `ipv4:ip:port,ip:port` or `ipv6:[ip]:port,[ip]:port`.
    pub endpoints: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegistrySection {
    /// A registration expires if it is not renewed for this long. Leaders renew every 3 s.
    pub expiry_ms: u64,
    /// Reject registrations of brokers that authenticate with neither `access.key_file` nor `peer_tls`. If
    /// false, they are accepted unless they conflict with an authenticated broker's registration.
    pub require_authentication: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessSection {
    /// Authentication and authorization of clients and administrators: `disabled`, `permissive` or
    /// `enforcing`, as for brokers.
    pub mode: AccessMode,
    /// The same key file as the brokers' `access.key_file`.
    pub key_file: String,
    /// As for brokers.
    pub refuse_stale_trust: bool,
    /// As for brokers.
    pub users_max_age_s: u64,
}

impl Default for AccessSection {
    fn default() -> Self {
        let (mode, key_file) = Default::default();
        Self { mode, key_file, refuse_stale_trust: false, users_max_age_s: USERS_MAX_AGE_S_DEFAULT }
    }
}

impl AccessSection {
    pub fn staleness(&self) -> StalenessPolicy {
        StalenessPolicy { refuses: self.refuse_stale_trust, users_max_age_s: self.users_max_age_s }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsModeSetting {
    /// Plaintext only.
    Disabled,
    /// TLS and plaintext on the same port.
    Permissive,
    /// TLS only.
    Enforcing,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    /// TLS mode of the client port.
    pub mode: TlsModeSetting,
    /// PEM file of the certificate. If `cert` and `key` are empty, a self-signed certificate is generated.
    pub cert: String,
    /// PEM file of the private key.
    pub key: String,
    /// Directory that stores the self-signed certificate, and a copy of the revocation lists in force. If empty, a new
    /// certificate is generated at each start.
    pub directory: PathBuf,
}

impl Default for ListenSection {
    fn default() -> Self {
        Self { client: "0.0.0.0:9876".to_owned(), http: "127.0.0.1:9877".to_owned() }
    }
}

impl Default for RouteSection {
    fn default() -> Self {
        Self { endpoints: "echo".to_owned() }
    }
}

impl Default for RegistrySection {
    fn default() -> Self {
        Self { expiry_ms: 30_000, require_authentication: false }
    }
}

impl Default for TlsSection {
    fn default() -> Self {
        Self {
            mode: TlsModeSetting::Permissive,
            cert: String::new(),
            key: String::new(),
            directory: PathBuf::new(),
        }
    }
}

/// A value that was read and cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} = \"{value}\": {reason}")]
pub struct InvalidValue {
    pub key: &'static str,
    pub value: String,
    pub reason: String,
}

impl From<InvalidSetting> for InvalidValue {
    fn from(invalid: InvalidSetting) -> Self {
        let InvalidSetting { key, value, reason } = invalid;
        Self { key, value, reason: reason.to_owned() }
    }
}

/// Shorter, and one late heartbeat would hide a group from every client.
pub const EXPIRY_MS_MIN: u64 = 10_000;
pub const EXPIRY_MS_MAX: u64 = 3_600_000;

/// What the texts of a configuration mean.
#[derive(Debug, Clone)]
pub struct CheckedConfig {
    pub client: SocketAddr,
    pub http: SocketAddr,
    /// `None`: the address the client port is bound to.
    pub advertised: Option<AdvertisedAddress>,
    pub route_endpoints: RouteEndpoints,
}

impl NameserverConfig {
    pub fn validate(&self) -> Result<CheckedConfig, InvalidValue> {
        let expiry_ms = self.registry.expiry_ms;
        if !(EXPIRY_MS_MIN..=EXPIRY_MS_MAX).contains(&expiry_ms) {
            return Err(InvalidValue {
                key: "registry.expiry_ms",
                value: expiry_ms.to_string(),
                reason: format!("must be between {EXPIRY_MS_MIN} and {EXPIRY_MS_MAX}"),
            });
        }
        if self.tls.cert.is_empty() != self.tls.key.is_empty() {
            return Err(InvalidValue {
                key: "tls.cert",
                value: self.tls.cert.clone(),
                reason: "tls.cert and tls.key must be set together".to_owned(),
            });
        }
        self.peer_tls.validate()?;
        self.client_certificates.validate(self.tls.mode != TlsModeSetting::Disabled)?;
        self.proxy_protocol.sources()?;
        self.oidc.validate_with(&self.oidc_issuers)?;
        self.access.staleness().validate()?;
        if self.client_certificates.required.contains(&PortName::Client)
            && self.peer_tls.mode == PeerTlsMode::Disabled
        {
            return Err(InvalidValue {
                key: "client_certificates.required",
                value: "client".to_owned(),
                reason: "no broker would be able to register: set peer_tls".to_owned(),
            });
        }
        if self.access.mode != AccessMode::Disabled && self.access.key_file.is_empty() {
            return Err(InvalidValue {
                key: "access.key_file",
                value: String::new(),
                reason: "must be set unless access.mode is disabled".to_owned(),
            });
        }
        if self.registry.require_authentication
            && self.access.key_file.is_empty()
            && self.peer_tls.mode == PeerTlsMode::Disabled
        {
            return Err(InvalidValue {
                key: "registry.require_authentication",
                value: true.to_string(),
                reason: "no broker would be able to register: set access.key_file or peer_tls".to_owned(),
            });
        }
        let advertised = match self.advertise.client.as_str() {
            "" => None,
            address => Some(parse("advertise.client", address)?),
        };
        Ok(CheckedConfig {
            client: socket("listen.client", &self.listen.client)?,
            http: socket("listen.http", &self.listen.http)?,
            advertised,
            route_endpoints: parse("route.endpoints", &self.route.endpoints)?,
        })
    }
}

fn socket(key: &'static str, value: &str) -> Result<SocketAddr, InvalidValue> {
    value.parse().map_err(|_| InvalidValue {
        key,
        value: value.to_owned(),
        reason: "must be an IP address and a port, as in 0.0.0.0:9876".to_owned(),
    })
}

fn parse<T>(key: &'static str, value: &str) -> Result<T, InvalidValue>
where
    T: std::str::FromStr<Err = ledgermq_grpc::route::RouteEndpointsError>,
{
    value.parse().map_err(|error: T::Err| InvalidValue {
        key,
        value: value.to_owned(),
        reason: error.reason.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_survive_a_file() {
        let defaults = NameserverConfig::default();
        defaults.validate().expect("defaults are valid");
        let text = toml::to_string(&defaults).expect("as TOML");
        assert_eq!(toml::from_str::<NameserverConfig>(&text).expect("read back"), defaults);
    }

    #[test]
    fn wrong_values_are_named_with_their_key() {
        assert!(toml::from_str::<NameserverConfig>("[listen]\nclinet = \"0.0.0.0:1\"").is_err());
        for (key, text) in [
            ("listen.client", "[listen]\nclient = \"localhost\""),
            ("registry.expiry_ms", "[registry]\nexpiry_ms = 5"),
            ("registry.require_authentication", "[registry]\nrequire_authentication = true"),
            ("route.endpoints", "[route]\nendpoints = \"everywhere\""),
            ("tls.cert", "[tls]\ncert = \"a.pem\""),
            ("peer_tls.mode", "[peer_tls]\nmode = \"enforcing\""),
            ("access.key_file", "[access]\nmode = \"enforcing\""),
        ] {
            let config: NameserverConfig = toml::from_str(text).expect("parses");
            assert_eq!(config.validate().expect_err(key).key, key);
        }
    }
}
