//! How the tools reach a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use futures_util::future::BoxFuture;
use ledgermq_client::{BearerToken, Client, ClientOptions, ConnectError, Credentials, TlsMode};
use ledgermq_common::input;
use ledgermq_common::times::length_of;
use tokio::time::timeout;

use super::time_args::length_ms;
use crate::output;

/// After so long without an answer the person who waits is told why.
const SILENCE_MAX: Duration = Duration::from_millis(500);
const TOKEN_READ_INTERVAL: Duration = Duration::from_secs(1);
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
    /// PEM file of a client certificate, which identifies the caller unless it has a user or a token. Implies --tls.
    #[arg(long, global = true, env = "LEDGERMQ_TLS_CERT", requires = "tls_key", value_name = "FILE", help_heading = CONNECTION)]
    tls_cert: Option<PathBuf>,
    /// PEM file of the private key for --tls-cert.
    #[arg(long, global = true, env = "LEDGERMQ_TLS_KEY", requires = "tls_cert", value_name = "FILE", help_heading = CONNECTION)]
    tls_key: Option<PathBuf>,
    /// File that contains an OIDC access token. It is read again every second, so another program can renew it.
    #[arg(long, global = true, env = "LEDGERMQ_TOKEN_FILE", value_name = "FILE", help_heading = CONNECTION)]
    token_file: Option<PathBuf>,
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
    /// For a command that opens connections of its own.
    pub fn options(&self) -> anyhow::Result<ClientOptions> {
        anyhow::ensure!(
            self.token_file.is_none() && self.tls_cert.is_none(),
            "this command supports neither --token-file nor --tls-cert; use --access-key"
        );
        self.basic_options()
    }

    /// Fails at once if the options are invalid. The future connects.
    pub fn connecting(&self) -> anyhow::Result<BoxFuture<'_, anyhow::Result<Client>>> {
        let options = self.basic_options()?;
        if self.token_file.is_none() && self.tls_cert.is_none() {
            // Unlike the builder, this accepts a timeout of 0.
            return Ok(Box::pin(async { Ok(Client::connect(&self.endpoint, options).await?) }));
        }
        let has_user = options.credentials.is_some();
        let mut builder = Client::builder(&self.endpoint).options(options);
        if let (Some(chain), Some(key)) = (&self.tls_cert, &self.tls_key) {
            let read = |flag, path: &PathBuf| {
                input::read_file(path, input::PEM_BYTES_MAX)
                    .with_context(|| format!("cannot read {flag} {}", path.display()))
            };
            builder = builder.client_certificate(read("--tls-cert", chain)?, read("--tls-key", key)?);
        }
        if let Some(path) = &self.token_file {
            anyhow::ensure!(!has_user, "both --access-key and --token-file are set; use one of them");
            builder = builder.bearer_token(follow_token(path)?);
        }
        Ok(Box::pin(async { Ok(builder.connect().await?) }))
    }

    fn basic_options(&self) -> anyhow::Result<ClientOptions> {
        let tls = match (&self.tls_ca, self.tls || self.tls_cert.is_some()) {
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
        let (options, mut connecting) = (self.basic_options()?, self.connecting()?);
        if let Ok(connected) = timeout(SILENCE_MAX, &mut connecting).await {
            return connected;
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
        connecting.await
    }
}

/// A file that is being rewritten leaves the previous token in place, whose expiry is then reported.
fn follow_token(path: &Path) -> anyhow::Result<BearerToken> {
    let unusable = || format!("cannot use --token-file {}", path.display());
    let token =
        BearerToken::new(&input::read_secret_file(path).with_context(unusable)?).with_context(unusable)?;
    let (renewed, path) = (token.clone(), path.to_owned());
    // A pipe can be read only once.
    if path.is_file() {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TOKEN_READ_INTERVAL).await;
                drop(input::read_secret_file(&path).map(|text| renewed.set(&text)));
            }
        });
    }
    Ok(token)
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
