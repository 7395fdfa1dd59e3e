//! How the tools reach a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use ledgermq_client::{Client, ClientOptions, ConnectError, Credentials, TlsMode};
use ledgermq_common::input;
use ledgermq_common::times::length_of;
use tokio::time::timeout;

use super::time_args::length_ms;
use crate::output;

/// After so long without an answer the person who waits is told why.
const SILENCE_MAX: Duration = Duration::from_millis(500);
const CONNECTION: &str = "Connection";
const SECRET_KEY: &str = "LEDGERMQ_SECRET_KEY";

/// Connection options, accepted before or after the subcommand.
#[derive(Debug, Clone, Args)]
pub struct ConnectionArgs {
    /// `host:port` of a nameserver or broker, or several separated by `;`.
    #[arg(
        long,
        global = true,
        env = "LEDGERMQ_ENDPOINT",
        default_value = "127.0.0.1:8081",
        value_name = "ACCESS POINTS",
        help_heading = CONNECTION
    )]
    pub endpoint: String,
    /// Use TLS. Without --tls-ca the server certificate is not verified.
    #[arg(long, global = true, help_heading = CONNECTION)]
    tls: bool,
    /// Use TLS and verify the server certificate against the CA certificates in this PEM file.
    #[arg(long, global = true, value_name = "FILE", help_heading = CONNECTION)]
    tls_ca: Option<PathBuf>,
    /// User to authenticate as. The secret key is read from --secret-key-file or LEDGERMQ_SECRET_KEY, so that
    /// it does not appear in the process list.
    #[arg(long, global = true, env = "LEDGERMQ_ACCESS_KEY", value_name = "USER", help_heading = CONNECTION)]
    access_key: Option<String>,
    /// File that contains the secret key for --access-key.
    #[arg(
        long,
        global = true,
        env = "LEDGERMQ_SECRET_KEY_FILE",
        value_name = "FILE",
        help_heading = CONNECTION
    )]
    secret_key_file: Option<PathBuf>,
    /// RocketMQ's resource namespace. LedgerMQ ignores it: all namespaces share their topics and consumer groups.
    #[arg(long, global = true, default_value = "", hide_default_value = true, help_heading = CONNECTION)]
    namespace: String,
    /// Request timeout.
    #[arg(
        long = "timeout",
        alias = "timeout-ms",
        global = true,
        default_value = "10s",
        value_parser = length_ms,
        value_name = "TIME",
        help_heading = CONNECTION
    )]
    timeout_ms: u64,
}

impl ConnectionArgs {
    pub fn options(&self) -> anyhow::Result<ClientOptions> {
        let tls = match (&self.tls_ca, self.tls) {
            (Some(path), _) => TlsMode::Verified {
                authorities_pem: input::read_file(path, input::PEM_BYTES_MAX)
                    .with_context(|| format!("cannot read --tls-ca {}", path.display()))?,
            },
            (None, true) => TlsMode::Unverified,
            (None, false) => TlsMode::Plaintext,
        };
        Ok(ClientOptions {
            tls,
            namespace: self.namespace.clone(),
            credentials: self.credentials()?,
            total_deadline: Duration::from_millis(self.timeout_ms),
            ..ClientOptions::default()
        })
    }

    fn credentials(&self) -> anyhow::Result<Option<Credentials>> {
        let access_key = self.access_key.clone().filter(|user| !user.is_empty());
        read_credentials(access_key, self.secret_key_file.as_deref())
    }

    /// A cluster that is being started refuses connections for a while, and scripts rely on it that this is
    /// waited for. A person learns at once what is waited for.
    pub async fn connect(&self) -> anyhow::Result<Client> {
        let options = self.options()?;
        let mut connecting = std::pin::pin!(Client::connect(&self.endpoint, options.clone()));
        if let Ok(connected) = timeout(SILENCE_MAX, &mut connecting).await {
            return Ok(connected?);
        }
        let one_try = ClientOptions {
            total_deadline: Duration::ZERO,
            connect_timeout: SILENCE_MAX,
            namespace: String::new(),
            ..options
        };
        if let Err(ConnectError::NoAnswer(error)) = Client::connect(&self.endpoint, one_try).await {
            let within = length_of(self.timeout_ms);
            output::note(format_args!(
                "{}; the server may be starting, retrying for up to {within} (--timeout)",
                error.last
            ));
        }
        Ok(connecting.await?)
    }
}

/// The secret is in the file, or else in the environment.
pub fn read_credentials(
    access_key: Option<String>,
    file: Option<&Path>,
) -> anyhow::Result<Option<Credentials>> {
    let Some(access_key) = access_key else { return Ok(None) };
    let secret_key = match file {
        Some(path) => input::read_secret_file(path).with_context(|| {
            format!("cannot read the secret key of user {access_key} from {}", path.display())
        })?,
        None => std::env::var(SECRET_KEY).map_err(|_| {
            anyhow::anyhow!(
                "--access-key {access_key} requires a secret key: set --secret-key-file or {SECRET_KEY}"
            )
        })?,
    };
    Ok(Some(Credentials { access_key, secret_key: secret_key.trim().to_owned() }))
}
