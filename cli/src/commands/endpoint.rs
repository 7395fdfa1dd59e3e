//! `--endpoint`: access points with an optional scheme, and the check that their ports accept plaintext.

use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use ledgermq_client::{AccessPoint, AccessPoints, Client, ClientOptions, TlsMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The preface of HTTP/2, and an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Without their schemes.
    pub access_points: String,
    /// What the scheme says, if there is one.
    pub uses_tls: Option<bool>,
}

impl Endpoint {
    /// The client checks the hosts and ports.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        if !text.contains("://") {
            return Ok(Self { access_points: text.to_owned(), uses_tls: None });
        }
        let (mut points, mut uses_tls) = (Vec::new(), None);
        for point in text.split([';', ',']).map(str::trim).filter(|point| !point.is_empty()) {
            let Some((scheme, address)) = point.split_once("://") else {
                points.push(point.to_owned());
                continue;
            };
            let (is_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
                "http" => (false, 80),
                "https" => (true, 443),
                "grpc" => (false, 8081),
                "grpcs" => (true, 8081),
                _ => bail!("the endpoint has the scheme {scheme}; use http, https, grpc or grpcs, or none"),
            };
            ensure!(
                *uses_tls.get_or_insert(is_tls) == is_tls,
                "the endpoint mixes schemes with and without TLS"
            );
            let address = address.trim_end_matches('/');
            ensure!(
                !address.contains('@'),
                "the endpoint contains a user; use --access-key and --secret-key-file"
            );
            ensure!(
                !address.contains('/'),
                "the endpoint {point} has a path; give only the host and the port"
            );
            let has_port = address.contains(':') && !address.ends_with(']');
            points.push(if has_port { address.to_owned() } else { format!("{address}:{default_port}") });
        }
        Ok(Self { access_points: points.join(";"), uses_tls })
    }
}

/// Fails if an access point accepts only TLS, and none accepts plaintext. Such a port closes a plaintext connection,
/// which a client cannot tell from an outage.
pub async fn check_plaintext(access_points: &AccessPoints) -> anyhow::Result<()> {
    let mut probes: FuturesUnordered<_> = access_points
        .iter()
        .map(|point| async move { (point, timeout(PROBE_TIMEOUT, requires_tls(point)).await) })
        .collect();
    let mut enforcing = None;
    while let Some((point, found)) = probes.next().await {
        match found {
            Ok(Some(false)) => return Ok(()),
            Ok(Some(true)) => enforcing = Some(point),
            Ok(None) | Err(_) => {}
        }
    }
    match enforcing {
        Some(point) => bail!(
            "{point} accepts only TLS; add --tls-ca FILE with the certificate of the cluster's authority, or use a \
             context (`ledgermq context list`)"
        ),
        None => Ok(()),
    }
}

/// `None` if the port gives no clear answer.
async fn requires_tls(point: &AccessPoint) -> Option<bool> {
    if answers_plaintext(point).await? {
        return Some(false);
    }
    let options = ClientOptions {
        tls: TlsMode::Unverified,
        total_deadline: Duration::ZERO,
        ..ClientOptions::default()
    };
    Client::connect(&point.to_string(), options).await.ok()?;
    // The node may have restarted in between.
    Some(!answers_plaintext(point).await?)
}

async fn answers_plaintext(point: &AccessPoint) -> Option<bool> {
    /// The first byte of a TLS alert, which some proxies send before they close.
    const ALERT: u8 = 21;
    let mut stream = TcpStream::connect((point.host.as_str(), point.port)).await.ok()?;
    Some(stream.write_all(PREFACE).await.is_ok() && stream.read_u8().await.is_ok_and(|first| first != ALERT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scheme_selects_tls_and_a_default_port() {
        for (text, access_points, uses_tls) in [
            ("a:1, b:2", "a:1, b:2", None),
            ("http://a:1/", "a:1", Some(false)),
            ("HTTPS://a:1,b:2;grpcs://c", "a:1;b:2;c:8081", Some(true)),
            ("https://[::1]", "[::1]:443", Some(true)),
        ] {
            let expected = Endpoint { access_points: access_points.to_owned(), uses_tls };
            assert_eq!(Endpoint::parse(text).ok(), Some(expected));
        }
        for (text, reason) in [
            ("mqtt://a:1", "scheme mqtt"),
            ("http://a:1;https://b:2", "mixes"),
            ("https://me:secret@a:1/", "contains a user"),
            ("https://a:1/v1", "has a path"),
        ] {
            let error = Endpoint::parse(text).expect_err(text).to_string();
            assert!(error.contains(reason) && !error.contains("secret@"), "{error}");
        }
    }
}
