//! The builder of a [`Client`]. New settings go here, because [`ClientOptions`] cannot get new fields.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::monitor::{ConnectionEvents, Monitor};
use crate::options::{ClientOptions, Credentials, TlsMode};
use crate::tls::Identity;
use crate::token::BearerToken;

/// Longer durations could overflow a deadline.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
const CONNECTIONS_PER_ACCESS_POINT_MAX: usize = 1_024;

/// Configures and connects a [`Client`]. [`Client::builder`] creates it.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = ledgermq_client::Client::builder("mq-1:8081;mq-2:8081;mq-3:8081")
///     .credentials("billing", std::env::var("MQ_SECRET")?)
///     .tls_ca(std::fs::read("ca.pem")?)
///     .total_deadline(std::time::Duration::from_secs(10))
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until `connect` is awaited"]
#[non_exhaustive]
pub struct ClientBuilder {
    access_points: String,
    options: ClientOptions,
    identity: Option<Identity>,
    token: Option<BearerToken>,
    monitor: Arc<Monitor>,
}

impl ClientBuilder {
    pub(crate) fn new(access_points: String) -> Self {
        Self {
            access_points,
            options: ClientOptions::default(),
            identity: None,
            token: None,
            monitor: Arc::default(),
        }
    }

    /// Replaces all settings that [`ClientOptions`] contains.
    pub fn options(mut self, options: ClientOptions) -> Self {
        self.options = options;
        self
    }

    /// Signs requests as this user. By default they are anonymous.
    pub fn credentials(mut self, user: impl Into<String>, secret: impl Into<String>) -> Self {
        self.options.credentials = Some(Credentials { access_key: user.into(), secret_key: secret.into() });
        self
    }

    /// Authenticates with this token instead of [`Self::credentials`]. Use it with TLS.
    pub fn bearer_token(mut self, token: BearerToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Sets how connections are secured. The default is plaintext.
    pub fn tls(mut self, mode: TlsMode) -> Self {
        self.options.tls = mode;
        self
    }

    /// Uses TLS, and trusts only server certificates that these certificate authorities (PEM) have issued.
    pub fn tls_ca(self, authorities_pem: impl Into<Vec<u8>>) -> Self {
        self.tls(TlsMode::Verified { authorities_pem: authorities_pem.into() })
    }

    /// Presents this certificate chain and private key (PEM) to a server that requests one. It requires
    /// [`Self::tls_ca`] or [`Self::tls`].
    ///
    /// It identifies a client that has neither [`Self::credentials`] nor a [`Self::bearer_token`].
    pub fn client_certificate(mut self, chain_pem: impl Into<Vec<u8>>, key_pem: impl Into<Vec<u8>>) -> Self {
        self.identity = Some(Identity { chain_pem: chain_pem.into(), key_pem: key_pem.into() });
        self
    }

    /// Sets RocketMQ's resource namespace, which is empty by default. LedgerMQ ignores it: all namespaces share their
    /// topics and consumer groups.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.options.namespace = namespace.into();
        self
    }

    /// Sets the id of the client's first producer or consumer. Further ones get `ID@2`, `ID@3` and so on, so that they
    /// are independent. By default each has a random id.
    pub fn client_id(mut self, id: impl Into<String>) -> Self {
        self.options.client_id = Some(id.into());
        self
    }

    /// Limits one attempt to open a connection. The default is 2 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// Limits one attempt of a request. The default is 3 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.options.request_timeout = timeout;
        self
    }

    /// Limits all attempts of a request together, and [`Self::connect`]. The default is 30 s.
    pub fn total_deadline(mut self, deadline: Duration) -> Self {
        self.options.total_deadline = deadline;
        self
    }

    /// Sets the number of HTTP/2 connections to each node, from 1 (the default) to 1,024.
    pub fn connections_per_access_point(mut self, connections: usize) -> Self {
        self.options.connections_per_access_point = connections;
        self
    }

    /// Subscribes to the events of the future client, including those of [`Self::connect`].
    pub fn events(&self) -> ConnectionEvents {
        self.monitor.subscribe()
    }

    /// Connects to the first access point that accepts a connection. The others are connected when needed.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`] if a setting is invalid, and [`ErrorKind::Unavailable`] if no access point
    /// accepted a connection within the total deadline. The first request reports wrong credentials.
    pub async fn connect(self) -> Result<Client> {
        self.validate().map_err(|reason| Error::new(ErrorKind::InvalidInput, reason))?;
        Ok(Client::open(&self.access_points, self.options, self.identity.as_ref(), self.token, self.monitor)
            .await?)
    }

    fn validate(&self) -> Result<(), String> {
        let options = &self.options;
        if self.token.is_some() && options.credentials.is_some() {
            return Err("both credentials and a bearer token are set; use one of them".to_owned());
        }
        for (name, value) in [
            ("connect_timeout", options.connect_timeout),
            ("request_timeout", options.request_timeout),
            ("total_deadline", options.total_deadline),
        ] {
            if value.is_zero() || value > DURATION_MAX {
                return Err(format!("{name} is {value:?}; it must be more than zero and at most 365 days"));
            }
        }
        let connections = options.connections_per_access_point;
        if !(1..=CONNECTIONS_PER_ACCESS_POINT_MAX).contains(&connections) {
            return Err(format!(
                "connections_per_access_point is {connections}; it must be from 1 to \
                 {CONNECTIONS_PER_ACCESS_POINT_MAX}"
            ));
        }
        // Both are sent as headers.
        let client_id = options.client_id.as_deref().unwrap_or_default();
        for (name, value) in [("namespace", options.namespace.as_str()), ("client_id", client_id)] {
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("{name} is {value:?}; it must be printable ASCII without spaces"));
            }
        }
        Ok(())
    }
}

/// Leaves out the private key.
impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("access_points", &self.access_points)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_invalid_setting_is_named_before_anything_is_connected() {
        let builder = || Client::builder("127.0.0.1:1");
        for (builder, named) in [
            (Client::builder("localhost"), "expected host:port"),
            (builder().request_timeout(Duration::ZERO), "request_timeout is 0ns"),
            (builder().total_deadline(Duration::MAX), "total_deadline"),
            (builder().connections_per_access_point(0), "connections_per_access_point is 0"),
            (builder().client_id("a\nb"), "client_id"),
            (builder().tls_ca("no PEM"), "contains no certificate"),
            (builder().client_certificate("chain", "key"), "a client certificate requires TLS"),
            (builder().tls(TlsMode::Unverified).client_certificate("", ""), "chain contains no certificate"),
        ] {
            let error = builder.connect().await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
            assert!(error.to_string().contains(named), "{error}");
        }
    }
}
