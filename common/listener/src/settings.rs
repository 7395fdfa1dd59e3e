//! `[client_certificates]` and `[proxy_protocol]`: the same sections for brokers and nameservers.

use ledgermq_access::Source;
use ledgermq_peers::InvalidSetting;
use serde::{Deserialize, Serialize};

/// The text of this module, from whose comments the manual is made.
pub const SOURCE: &str = include_str!("settings.rs");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PortName {
    Client,
    Remoting,
    Web,
    Kafka,
    Mqtt,
}

const ALL_PORTS: [PortName; 5] =
    [PortName::Client, PortName::Remoting, PortName::Web, PortName::Kafka, PortName::Mqtt];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NameField {
    Cn,
    Dns,
    Uri,
    Email,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientCertificatesSection {
    /// PEM file of the authorities that issue client certificates. A client that presents such a certificate and no
    /// other credential is the principal `cert:NAME`. If empty, no certificate is requested.
    pub ca: String,
    /// File with certificate revocation lists: one in DER, or any number in PEM.
    pub crl: String,
    /// Where NAME comes from: `cn` (the subject's common name), or the first alternative name of the type `dns`, `uri`
    /// or `email`. The first of these that a certificate has is used.
    pub name_from: Vec<NameField>,
    /// Whether a subject may have several common names, as in Active Directory's `CN=shop,CN=Users,DC=bank`. The most
    /// specific one counts, here `shop`. Set it only if the authority controls the whole subject.
    pub several_common_names: bool,
    /// Ports that request a certificate, by their keys in `[listen]`. `remoting` includes `remoting_nameserver`.
    pub ports: Vec<PortName>,
    /// Ports that close a connection without a certificate, whatever `access.mode` is.
    pub required: Vec<PortName>,
}

impl Default for ClientCertificatesSection {
    fn default() -> Self {
        Self {
            ca: String::new(),
            crl: String::new(),
            name_from: vec![NameField::Cn],
            several_common_names: false,
            ports: ALL_PORTS.to_vec(),
            required: Vec::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProxyProtocolSection {
    /// IP addresses or networks of load balancers. Their connections must begin with a PROXY header of version 1 or 2,
    /// whose source address is then the client's. Other hosts connect without one.
    pub balancers: Vec<String>,
    /// Ports on which the balancers send the header, by their keys in `[listen]`. `remoting` includes
    /// `remoting_nameserver`.
    pub ports: Vec<PortName>,
}

impl Default for ProxyProtocolSection {
    fn default() -> Self {
        Self { balancers: Vec::new(), ports: ALL_PORTS.to_vec() }
    }
}

impl ClientCertificatesSection {
    /// Checks what can be told without reading the files.
    pub fn validate(&self, has_tls: bool) -> Result<(), InvalidSetting> {
        let (key, value, reason) = match self.ca.is_empty() {
            true if self.crl.is_empty() && self.required.is_empty() => return Ok(()),
            true => ("client_certificates.ca", "", "must be set if client_certificates.crl or required is"),
            false if !has_tls => {
                ("client_certificates.ca", self.ca.as_str(), "needs TLS, but tls.mode is disabled")
            }
            false if self.name_from.is_empty() => {
                ("client_certificates.name_from", "[]", "must list at least one of cn, dns, uri and email")
            }
            false => return Ok(()),
        };
        Err(InvalidSetting { key, value: value.to_owned(), reason })
    }
}

impl ProxyProtocolSection {
    pub fn sources(&self) -> Result<Vec<Source>, InvalidSetting> {
        let parse = |text: &String| {
            Source::parse(text).map_err(|_| InvalidSetting {
                key: "proxy_protocol.balancers",
                value: text.clone(),
                reason: "must be an IP address or a network, such as 10.1.0.0/16",
            })
        };
        self.balancers.iter().map(parse).collect()
    }
}
