//! How the tools reach a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use ledgermq_client::{
    AccessPoints, AdminError, BearerToken, Client, ClientOptions, ConnectError, Credentials, TlsMode,
};
use ledgermq_common::config::text::decode;
use ledgermq_common::input::{self, BYTE_ORDER_MARK};
use ledgermq_common::times::length_of;
use ledgermq_proto::admin::ShowPermissionsRequest;
use tokio::time::timeout;

use super::endpoint::{Endpoint, check_plaintext};
use super::time_args::length_ms;
use crate::contexts::{Context, Contexts};
use crate::output;

/// After so long without an answer the person who waits is told why.
const SILENCE_MAX: Duration = Duration::from_millis(500);
const TOKEN_READ_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_ENDPOINT: &str = "127.0.0.1:8081";
const CONNECTION: &str = "Connection";
const SECRET_KEY: &str = "LEDGERMQ_SECRET_KEY";

/// Connection options, accepted before or after the subcommand.
#[derive(Debug, Clone, Args)]
pub struct ConnectionArgs {
    /// `host:port` of a nameserver or broker, or several separated by `;`. With `https://`, TLS is used. It overrides
    /// the selected context, including its credentials. Default: that context, or else 127.0.0.1:8081.
    #[arg(long, global = true, env = "LEDGERMQ_ENDPOINT", value_name = "ACCESS POINTS", help_heading = CONNECTION)]
    endpoint: Option<String>,
    /// Take the endpoint, the authority and the user from this context. Default: LEDGERMQ_CONTEXT, or else the
    /// selected context.
    #[arg(long, global = true, value_name = "NAME", help_heading = CONNECTION)]
    context: Option<String>,
    /// Use TLS. Without --tls-ca the server certificate is not verified.
    #[arg(long, global = true, help_heading = CONNECTION)]
    tls: bool,
    /// Use TLS and verify the server certificate against the CA certificates in this PEM file.
    #[arg(long, global = true, env = "LEDGERMQ_TLS_CA", value_name = "FILE", help_heading = CONNECTION)]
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
    /// Combines the options with their context, and reads their files.
    pub fn target(&self) -> anyhow::Result<Target> {
        let base = match (&self.endpoint, &self.context) {
            (Some(_), Some(name)) => bail!(
                "both --context {name} and an endpoint (--endpoint or LEDGERMQ_ENDPOINT) are set; use one of them"
            ),
            (Some(endpoint), None) => Context { endpoint: endpoint.clone(), ..Context::default() },
            (None, name) => match name.clone().map_or_else(Contexts::current, |name| Ok(Some(name)))? {
                Some(name) => Contexts::of_this_user()?.read(&name)?,
                None => Context { endpoint: DEFAULT_ENDPOINT.to_owned(), ..Context::default() },
            },
        };
        Target::new(&self.applied_to(base)?, &self.namespace, self.timeout_ms)
    }

    /// The options for an address that `flag` names, which must not get the credentials of a context.
    pub fn options_for(&self, flag: &str) -> anyhow::Result<ClientOptions> {
        let options = self.target()?.options()?;
        ensure!(
            options.credentials.is_none() || self.access_key.as_ref().is_some_and(|user| !user.is_empty()),
            "the credentials of a context are not sent to {flag}; add --access-key and --secret-key-file"
        );
        Ok(options)
    }

    /// For `context add`.
    pub fn as_context(&self) -> anyhow::Result<Context> {
        ensure!(self.context.is_none(), "`context add` takes the name as its argument; remove --context");
        let endpoint = self.endpoint.clone().context("a context needs --endpoint")?;
        let mut context = self.applied_to(Context { endpoint, ..Context::default() })?;
        for path in
            [&mut context.token_file, &mut context.tls_cert, &mut context.tls_key].into_iter().flatten()
        {
            *path = std::path::absolute(&path)?;
            ensure!(
                path.is_file(),
                "{} is not a regular file, so a context cannot refer to it",
                path.display()
            );
        }
        let has_certificate = |pem: &String| pem.contains("-----BEGIN CERTIFICATE-----");
        ensure!(context.authority.iter().all(has_certificate), "--tls-ca contains no PEM certificate");
        Target::new(&context, "", 0)?;
        Ok(context)
    }

    /// A user, a token or a certificate among the options replaces the user and the token of the context.
    fn applied_to(&self, mut context: Context) -> anyhow::Result<Context> {
        context.tls |= self.tls;
        if let Some(path) = &self.tls_ca {
            let pem = input::read_pem_file(path)
                .with_context(|| format!("cannot read --tls-ca {}", path.display()))?;
            context.authority = Some(String::from_utf8_lossy(&pem).into_owned());
        }
        let user = self.access_key.clone().filter(|user| !user.is_empty());
        if user.is_some() || self.token_file.is_some() || self.tls_cert.is_some() {
            let secret_key = user.as_ref().map(|user| read_secret_key(user, self.secret_key_file.as_deref()));
            (context.secret_key, context.access_key) = (secret_key.transpose()?, user);
            context.token_file.clone_from(&self.token_file);
        } else if let Some(user) = &context.access_key
            && (self.secret_key_file.is_some() || std::env::var_os(SECRET_KEY).is_some())
        {
            context.secret_key = Some(read_secret_key(user, self.secret_key_file.as_deref())?);
        }
        if self.tls_cert.is_some() {
            (context.tls_cert, context.tls_key) = (self.tls_cert.clone(), self.tls_key.clone());
        }
        Ok(context)
    }

    pub async fn connect(&self) -> anyhow::Result<Client> {
        self.target()?.connect().await
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encryption {
    Off,
    Unverified,
    OwnAuthority,
    SystemAuthorities,
}

impl Encryption {
    pub fn of(context: &Context) -> anyhow::Result<Self> {
        let encryption = match (&context.authority, Endpoint::parse(&context.endpoint)?.uses_tls) {
            (authority, Some(false)) if authority.is_some() || context.tls || context.tls_cert.is_some() => {
                bail!(
                    "the endpoint {} has a scheme without TLS; use https://, or remove the TLS options",
                    context.endpoint
                )
            }
            (Some(_), _) => Self::OwnAuthority,
            (None, _) if context.tls => Self::Unverified,
            (None, Some(true)) => Self::SystemAuthorities,
            (None, _) if context.tls_cert.is_some() => Self::Unverified,
            (None, _) => Self::Off,
        };
        Ok(encryption)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Unverified => "unverified",
            Self::OwnAuthority => "own authority",
            Self::SystemAuthorities => "system authorities",
        }
    }
}

/// A cluster, and everything that is needed to connect to it.
pub struct Target {
    pub access_points: AccessPoints,
    options: ClientOptions,
    /// The chain and its key.
    certificate: Option<(Vec<u8>, Vec<u8>)>,
    token: Option<(BearerToken, PathBuf)>,
    /// The secret key as releases before 0.6.0 read it, if its file has a byte-order mark.
    marked_secret_key: Option<String>,
}

impl Target {
    fn new(context: &Context, namespace: &str, timeout_ms: u64) -> anyhow::Result<Self> {
        let tls = match Encryption::of(context)? {
            Encryption::Off => TlsMode::Plaintext,
            Encryption::Unverified => TlsMode::Unverified,
            Encryption::OwnAuthority => TlsMode::Verified {
                authorities_pem: context.authority.clone().unwrap_or_default().into_bytes(),
            },
            Encryption::SystemAuthorities => TlsMode::Verified { authorities_pem: system_authorities()? },
        };
        let credentials = match (&context.access_key, &context.secret_key) {
            (Some(user), Some(secret_key)) => Some(credentials(user.clone(), secret_key)),
            (None, None) => None,
            _ => bail!("the context needs both access_key and secret_key, or neither"),
        };
        let read = |flag, path: &PathBuf| {
            input::read_pem_file(path).with_context(|| format!("cannot read {flag} {}", path.display()))
        };
        let certificate = match (&context.tls_cert, &context.tls_key) {
            (Some(chain), Some(key)) => Some((read("--tls-cert", chain)?, read("--tls-key", key)?)),
            (None, None) => None,
            _ => bail!("the context needs both tls_cert and tls_key, or neither"),
        };
        let has_both = credentials.is_some() && context.token_file.is_some();
        ensure!(!has_both, "both --access-key and --token-file are set; use one of them");
        let token =
            context.token_file.as_ref().map(|path| read_token(path).map(|token| (token, path.clone())));
        let (namespace, total_deadline) = (namespace.to_owned(), Duration::from_millis(timeout_ms));
        Ok(Self {
            access_points: Endpoint::parse(&context.endpoint)?.access_points.parse()?,
            options: ClientOptions {
                tls,
                namespace,
                credentials,
                total_deadline,
                ..ClientOptions::default()
            },
            certificate,
            token: token.transpose()?,
            marked_secret_key: context.secret_key.clone().filter(|key| key.starts_with(BYTE_ORDER_MARK)),
        })
    }

    /// For a command that opens connections of its own.
    pub fn options(&self) -> anyhow::Result<ClientOptions> {
        ensure!(
            self.token.is_none() && self.certificate.is_none(),
            "this command supports neither --token-file nor --tls-cert; use --access-key"
        );
        Ok(self.options.clone())
    }

    /// A cluster that is being started refuses connections for a while, and scripts rely on it that this is
    /// waited for. A person learns at once what is waited for.
    pub async fn connect(&self) -> anyhow::Result<Client> {
        let mut connecting = Box::pin(self.connect_silently());
        if let Ok(connected) = timeout(SILENCE_MAX, &mut connecting).await {
            return connected;
        }
        let one_try = ClientOptions {
            total_deadline: Duration::ZERO,
            connect_timeout: SILENCE_MAX,
            namespace: String::new(),
            ..self.options.clone()
        };
        if let Err(ConnectError::NoAnswer(error)) =
            Client::connect(&self.access_points.to_string(), one_try).await
        {
            if let Some(remedy) =
                remedy_for_certificate(&error.last).filter(|_| self.access_points.iter().len() == 1)
            {
                bail!("{}; {remedy}", error.last);
            }
            let within =
                length_of(u64::try_from(self.options.total_deadline.as_millis()).unwrap_or(u64::MAX));
            let reason = remedy_for_certificate(&error.last).unwrap_or("the server may be starting");
            output::note(format_args!("{}; {reason}, retrying for up to {within} (--timeout)", error.last));
        }
        connecting.await
    }

    pub async fn connect_silently(&self) -> anyhow::Result<Client> {
        let mut client = self.open(self.options.clone()).await?;
        if matches!(self.options.tls, TlsMode::Plaintext) {
            check_plaintext(&self.access_points).await?;
        }
        // A broker before 0.6.0 may know the user's secret key only with the mark.
        if let (Some(secret_key), Some(user)) = (self.marked_secret_key.clone(), &self.options.credentials) {
            let is_unknown = match client.admin().show_permissions(ShowPermissionsRequest::default()).await {
                Ok(shown) => shown.user.is_empty() && shown.access_mode != "disabled",
                Err(error) => matches!(error, AdminError::Failed { .. }),
            };
            if is_unknown {
                let credentials = Some(Credentials { access_key: user.access_key.clone(), secret_key });
                client = self.open(ClientOptions { credentials, ..self.options.clone() }).await?;
            }
        }
        client.allow_kafka_names();
        Ok(client)
    }

    async fn open(&self, options: ClientOptions) -> anyhow::Result<Client> {
        if self.token.is_none() && self.certificate.is_none() {
            // Unlike the builder, this accepts a timeout of 0.
            return Ok(Client::connect(&self.access_points.to_string(), options).await?);
        }
        let mut builder = Client::builder(self.access_points.to_string()).options(options);
        if let Some((chain, key)) = self.certificate.clone() {
            builder = builder.client_certificate(chain, key);
        }
        if let Some((token, path)) = self.token.clone() {
            follow_token(token.clone(), path);
            builder = builder.bearer_token(token);
        }
        Ok(builder.connect().await?)
    }
}

fn remedy_for_certificate(failure: &str) -> Option<&'static str> {
    failure.contains("invalid peer certificate").then_some(
        "check that --tls-ca or the context has the cluster's authority, and that the certificate has this host name",
    )
}

fn system_authorities() -> anyhow::Result<Vec<u8>> {
    let found = rustls_native_certs::load_native_certs().certs;
    ensure!(!found.is_empty(), "this machine has no certificate authorities; add --tls-ca FILE");
    let block =
        |der| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64.encode(der));
    Ok(found.iter().map(block).collect::<String>().into_bytes())
}

fn read_token(path: &Path) -> anyhow::Result<BearerToken> {
    let unusable = || format!("cannot use --token-file {}", path.display());
    BearerToken::new(&input::read_secret_file(path).with_context(unusable)?).with_context(unusable)
}

/// A file that is being rewritten leaves the previous token in place, whose expiry is then reported.
fn follow_token(token: BearerToken, path: PathBuf) {
    // A pipe can be read only once.
    if path.is_file() {
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TOKEN_READ_INTERVAL).await;
                drop(input::read_secret_file(&path).map(|text| token.set(&text)));
            }
        });
    }
}

/// The secret is in the file, or else in the environment.
pub fn read_credentials(
    access_key: Option<String>,
    file: Option<&Path>,
) -> anyhow::Result<Option<Credentials>> {
    let Some(access_key) = access_key else { return Ok(None) };
    let secret_key = read_secret_key(&access_key, file)?;
    Ok(Some(credentials(access_key, &secret_key)))
}

fn credentials(access_key: String, secret_key: &str) -> Credentials {
    Credentials { access_key, secret_key: secret_key.trim_start_matches(BYTE_ORDER_MARK).trim().to_owned() }
}

/// The result keeps the byte-order mark of UTF-8, for [`Target::marked_secret_key`].
fn read_secret_key(user: &str, file: Option<&Path>) -> anyhow::Result<String> {
    let Some(path) = file else {
        let missing =
            format!("--access-key {user} requires a secret key: set --secret-key-file or {SECRET_KEY}");
        return std::env::var(SECRET_KEY).ok().map(|key| key.trim().to_owned()).context(missing);
    };
    let unreadable = || format!("cannot read the secret key of user {user} from {}", path.display());
    let content = input::read_file(path, input::SECRET_BYTES_MAX).with_context(unreadable)?;
    let mark = if content.starts_with(BYTE_ORDER_MARK.as_bytes()) { BYTE_ORDER_MARK } else { "" };
    let text = decode(&content).with_context(unreadable)?;
    if text.trim().is_empty() {
        output::note(format_args!("warning: {} has no secret key", path.display()));
    }
    Ok(format!("{mark}{text}").trim().to_owned())
}
