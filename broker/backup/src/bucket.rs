//! The client of an S3-compatible bucket.
//!
//! It always gets a complete source of credentials, because otherwise `object_store` asks the instance metadata address.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum};
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, Certificate, ClientOptions, CredentialProvider, ObjectStore, RetryConfig};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(3),
        base: 2.,
    },
    max_retries: 8,
    retry_timeout: Duration::from_secs(30),
};
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const STS_ENDPOINT: &str = "AWS_ENDPOINT_URL_STS";
const POD_AGENT: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";

/// The settings of `[archive]` with the same names.
#[derive(Debug, Clone, Default)]
pub struct BucketAccess {
    pub endpoint: String,
    pub region: String,
    pub credentials: String,
    pub ca: String,
}

/// Sends no request. `location` is what follows `s3://`.
pub(crate) fn client(location: &str, access: &BucketAccess) -> Result<Arc<dyn ObjectStore>, String> {
    client_in(location, access, &|name| std::env::var(name).ok())
}

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

fn client_in(
    location: &str,
    access: &BucketAccess,
    environment: Environment<'_>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    if !is_name(bucket) {
        return Err(
            "expected s3://BUCKET/PREFIX, with letters, digits, `.`, `-` and `_` in the bucket".into()
        );
    }
    let prefix = object_store::path::Path::parse(prefix).map_err(|error| error.to_string())?;
    let builder = with_credentials(&access.credentials, environment)
        .map_err(|reason| invalid("credentials", &reason))?;
    if !is_name(&access.region) {
        return Err(invalid("region", &format!("{:?} is not a region such as us-east-1", access.region)));
    }
    let mut options =
        ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(!access.endpoint.is_empty());
    if !access.ca.is_empty() {
        let pem = ledgermq_common::input::read_pem_file(&access.ca)
            .map_err(|error| invalid("ca", &format!("{}: {error}", access.ca)))?;
        let certificates = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
        let certificates =
            certificates.ok_or_else(|| invalid("ca", &format!("{} has no PEM certificate", access.ca)))?;
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    let mut builder = builder
        .with_bucket_name(bucket)
        .with_region(&access.region)
        // A bucket with Object Lock rejects an upload without one.
        .with_checksum_algorithm(Checksum::SHA256)
        .with_client_options(options)
        .with_retry(RETRY);
    if !access.endpoint.is_empty() {
        let is_plain = |url: &url::Url| {
            ["http", "https"].contains(&url.scheme())
                && url
                    .authority()
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
                && url.as_str() == format!("{}://{}/", url.scheme(), url.authority())
        };
        let url = url::Url::parse(&access.endpoint).ok().filter(is_plain).ok_or_else(|| {
            invalid("endpoint", "must be https://HOST[:PORT] or http://HOST[:PORT], without a path or a user")
        })?;
        let is_virtual_host = url.domain().is_some_and(|host| host.starts_with(&format!("{bucket}.")));
        builder = builder
            .with_endpoint(url.as_str().trim_end_matches('/'))
            .with_virtual_hosted_style_request(is_virtual_host);
    }
    Ok(Arc::new(PrefixStore::new(builder.build().map_err(|error| describe(&error))?, prefix)))
}

fn with_credentials(setting: &str, environment: Environment<'_>) -> Result<AmazonS3Builder, String> {
    let builder = AmazonS3Builder::new();
    let optional = |name: &str| environment(name).filter(|value| !value.is_empty());
    let required = |name: &str| {
        optional(name).ok_or_else(|| format!("`{setting}` needs the environment variable {name}"))
    };
    let token_file = |name: &str| {
        let path = required(name)?;
        std::fs::File::open(&path).map(|_| path.clone()).map_err(|error| format!("{name} = {path}: {error}"))
    };
    let url = |name: &str, text: String, schemes: &[&str]| match url::Url::parse(&text) {
        Ok(url) if schemes.contains(&url.scheme()) => Ok(url.to_string()),
        _ => Err(format!("{name} must be a URL with {}", schemes.join(" or "))),
    };
    let source = match (setting, setting.strip_prefix("file:")) {
        ("env", _) => Source::Environment,
        (_, Some(path)) => Source::File(path.into()),
        ("web-identity", _) => {
            let session = optional("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "ledgermq".to_owned());
            let builder = builder
                .with_config(AmazonS3ConfigKey::RoleArn, required("AWS_ROLE_ARN")?)
                .with_config(
                    AmazonS3ConfigKey::WebIdentityTokenFile,
                    token_file("AWS_WEB_IDENTITY_TOKEN_FILE")?,
                )
                .with_config(AmazonS3ConfigKey::RoleSessionName, session);
            let Some(endpoint) = optional(STS_ENDPOINT) else { return Ok(builder) };
            return Ok(
                builder.with_config(AmazonS3ConfigKey::StsEndpoint, url(STS_ENDPOINT, endpoint, &["https"])?)
            );
        }
        ("pod-identity", _) => {
            let agent = url(POD_AGENT, required(POD_AGENT)?, &["http", "https"])?;
            let token = token_file("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
            return Ok(builder
                .with_config(AmazonS3ConfigKey::ContainerCredentialsFullUri, agent)
                .with_config(AmazonS3ConfigKey::ContainerAuthorizationTokenFile, token));
        }
        // The value is not shown: it may be a key.
        _ => return Err("must be `env` or `file:PATH`, or else `web-identity` or `pod-identity`".to_owned()),
    };
    source.read()?;
    Ok(builder.with_credentials(Arc::new(source)))
}

/// Whether the server has asked for patience, or has a fault of its own.
pub(crate) fn is_throttled(error: &object_store::Error) -> bool {
    let text = error.to_string();
    ["429", "500", "502", "503", "504"].iter().any(|status| text.contains(&format!("status code: {status}")))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn invalid(setting: &str, reason: &str) -> String {
    format!("archive.{setting} (--s3-{setting}): {reason}")
}

/// The code and the message of the server's response, or else the innermost cause.
pub(crate) fn describe(error: &object_store::Error) -> String {
    let text = error.to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.chars().filter(|it| !it.is_control()).take(300).collect::<String>())
    };
    if let Some(code) = element("Code") {
        let message = element("Message").unwrap_or_default();
        return format!("the server responded with {code}: {}", message.trim_end_matches('.'));
    }
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let hint = if cause.contains("UnknownIssuer") { "; set archive.ca (--s3-ca)" } else { "" };
    cause.chars().map(|it| if it.is_control() { ' ' } else { it }).take(500).chain(hint.chars()).collect()
}

/// It is read for each request, so keys can be rotated without a restart.
#[derive(Debug)]
enum Source {
    Environment,
    File(PathBuf),
}

impl Source {
    fn read(&self) -> Result<AwsCredential, String> {
        match self {
            Self::Environment => credential("the environment", |name| Ok(std::env::var(name).ok())),
            Self::File(path) => {
                let name = path.display().to_string();
                let text = ledgermq_common::input::read_secret_file(path)
                    .map_err(|error| format!("{name}: {error}"))?;
                credential(&name, |key| value_in(&text, key))
            }
        }
    }
}

fn credential(
    source: &str,
    value: impl Fn(&str) -> Result<Option<String>, String>,
) -> Result<AwsCredential, String> {
    let optional = |name: &str| {
        let value = value(name).map_err(|reason| format!("{source} {reason}"))?;
        match value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty()) {
            // It goes into an HTTP header.
            Some(value) if name != SECRET_KEY && !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                Err(format!("{name} in {source} must consist of visible ASCII characters"))
            }
            value => Ok(value),
        }
    };
    let required = |name: &str| optional(name)?.ok_or_else(|| format!("{source} lacks {name}"));
    Ok(AwsCredential {
        key_id: required(KEY_ID)?,
        secret_key: required(SECRET_KEY)?,
        token: optional(TOKEN)?,
    })
}

/// Reads both AWS's credentials file and a file of environment variables.
fn value_in(text: &str, name: &str) -> Result<Option<String>, String> {
    let assignments = text.trim_start_matches('\u{feff}').lines().filter_map(|line| line.split_once('='));
    let mut values = assignments
        .filter(|(key, _)| key.trim().trim_start_matches("export ").eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim().trim_matches(['"', '\'']).to_owned());
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        _ => Err(format!("has {name} twice; use a file with one profile")),
    }
}

#[async_trait]
impl CredentialProvider for Source {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let failed = |reason: String| object_store::Error::Generic {
            store: "S3",
            source: invalid("credentials", &reason).into(),
        };
        self.read().map(Arc::new).map_err(failed)
    }
}

#[cfg(test)]
mod role_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_a_profile_or_from_variables() {
        for text in [
            "[default]\naws_access_key_id = id\n# aws_access_key_id = old\naws_secret_access_key = a/b=\n",
            "\u{feff}export AWS_ACCESS_KEY_ID=\"id\"\r\nAWS_SECRET_ACCESS_KEY='a/b='\r\nAWS_SESSION_TOKEN=\r\n",
        ] {
            let found = credential("keys", |name| value_in(text, name)).unwrap();
            assert_eq!((&*found.key_id, &*found.secret_key, found.token), ("id", "a/b=", None));
        }
        for (text, reason) in [
            ("aws_access_key_id = id", "keys lacks AWS_SECRET_ACCESS_KEY"),
            ("[a]\naws_access_key_id = a\n[b]\naws_access_key_id = b", "one profile"),
            ("aws_access_key_id = i\u{7f}d\naws_secret_access_key = s", "visible ASCII"),
        ] {
            assert!(credential("keys", |name| value_in(text, name)).unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn a_wrong_setting_is_named_before_any_request() {
        let keys = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(keys.path(), "aws_access_key_id = id\naws_secret_access_key = secret").unwrap();
        let good = BucketAccess {
            endpoint: "http://127.0.0.1:1".to_owned(),
            region: "local".to_owned(),
            credentials: format!("file:{}", keys.path().display()),
            ca: String::new(),
        };
        client("bucket/a/b/", &good).unwrap();
        let endpoint = |endpoint: &str| BucketAccess { endpoint: endpoint.to_owned(), ..good.clone() };
        for (access, setting) in [
            (BucketAccess { credentials: String::new(), ..good.clone() }, "credentials"),
            (BucketAccess { credentials: "id:secret".to_owned(), ..good.clone() }, "credentials"),
            (BucketAccess { region: "a\nb".to_owned(), ..good.clone() }, "region"),
            (BucketAccess { ca: keys.path().display().to_string(), ..good.clone() }, "ca"),
            (endpoint("127.0.0.1:1"), "endpoint"),
            (endpoint("http://127.0.0.1:99999"), "endpoint"),
            (endpoint("http://id:secret@127.0.0.1:1"), "endpoint"),
            (endpoint("http://127.0.0.1:1/bucket"), "endpoint"),
        ] {
            let reason = client("bucket", &access).unwrap_err();
            assert!(
                reason.starts_with(&format!("archive.{setting} ")) && !reason.contains("secret"),
                "{reason}"
            );
        }
        assert!(client("/prefix", &good).is_err() && client("bucket/../other", &good).is_err());
    }
}
