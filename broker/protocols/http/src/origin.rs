//! Where a request comes from: the host that it names, the web page that caused it, and the client behind a proxy.
//!
//! | Threat | Check |
//! |---|---|
//! | a page of another origin posts to this port (CSRF) | a method that may change something needs `Sec-Fetch-Site: same-origin` or `none`; without that header, `Origin` must match `Host`; a request with neither is not from a browser |
//! | an attacker's name resolves to this node (DNS rebinding) | while no user is required, `Host` must be an IP address, `localhost` or configured |
//! | a client claims an address that an ACL rule allows | `X-Forwarded-For` counts only from configured proxies |

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, header};
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Code;

use crate::{Problem, WebConfig};

fn authority(request: &Parts) -> Option<&[u8]> {
    let of_uri = request.uri.authority().map(|authority| authority.as_str().as_bytes());
    of_uri.or_else(|| request.headers.get(header::HOST).map(HeaderValue::as_bytes))
}

fn shown(bytes: &[u8]) -> String {
    excerpt(&String::from_utf8_lossy(bytes))
}

impl WebConfig {
    pub(crate) fn check_host(&self, request: &Parts) -> Result<(), Problem> {
        // Every browser names a host.
        let Some(authority) = authority(request) else { return Ok(()) };
        if Authority::try_from(authority).is_ok_and(|authority| self.accepts_host(authority.host())) {
            return Ok(());
        }
        let detail = format!(
            "Host is \"{}\"; while access.mode is not enforcing, only IP addresses, localhost and the names in \
             web.hosts are accepted, to prevent DNS rebinding",
            shown(authority)
        );
        Err(Problem::of(Code::Forbidden, detail))
    }

    fn accepts_host(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let mut patterns = self.hosts.iter().map(String::as_str).chain(["localhost", "*.localhost"]);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || patterns.any(|pattern| match pattern.strip_prefix('*') {
                Some(suffix) => host.ends_with(&suffix.to_ascii_lowercase()),
                None => host.eq_ignore_ascii_case(pattern),
            })
    }

    /// The request's `Origin`, if it is one of `web.cors_origins`.
    pub(crate) fn cors_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(header::ORIGIN)?;
        let is_listed =
            self.cors_origins.iter().any(|of| of.as_bytes().eq_ignore_ascii_case(origin.as_bytes()));
        is_listed.then(|| origin.clone())
    }

    pub(crate) fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|proxy| proxy.has(address))
    }

    /// The nearest address in the chain of proxies that is not a trusted proxy. A client can forge those before it.
    pub(crate) fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> Result<IpAddr, Problem> {
        let lists = headers.get_all("x-forwarded-for").iter().rev();
        let mut hops = lists.flat_map(|list| list.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer;
        while self.is_trusted_proxy(client) {
            let Some(hop) = hops.next() else { break };
            let text = std::str::from_utf8(hop).unwrap_or_default().trim();
            let address = text.parse().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
            client = address.map_err(|_| {
                Problem::bad_request(format!(
                    "X-Forwarded-For contains \"{}\", which is not an IP address",
                    shown(hop)
                ))
            })?;
        }
        Ok(client.to_canonical())
    }
}

/// Rejects a request that a page of another origin made a browser send, unless its method is safe.
pub(crate) fn check_same_origin(request: &Parts) -> Result<(), Problem> {
    let origin = request.headers.get(header::ORIGIN).map(HeaderValue::as_bytes);
    let is_same = match (request.headers.get("sec-fetch-site"), origin) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => {
            let host = origin.strip_prefix(b"https://").or_else(|| origin.strip_prefix(b"http://"));
            host.zip(authority(request)).is_some_and(|(host, own)| host.eq_ignore_ascii_case(own))
        }
        (None, None) => true,
    };
    if is_same || request.method.is_safe() {
        return Ok(());
    }
    let detail = format!(
        "a cross-origin request from \"{}\" is rejected; list that origin in web.cors_origins, or make the reverse \
         proxy pass the Host header unchanged",
        shown(origin.unwrap_or_default())
    );
    Err(Problem::of(Code::Forbidden, detail))
}

#[cfg(test)]
mod tests {
    use ledgermq_access::Source;

    use super::*;

    fn post(headers: &[(&str, &str)]) -> Parts {
        let request = headers
            .iter()
            .fold(http::Request::post("/"), |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_addresses_localhost_and_configured_names_are_hosts() {
        let config = WebConfig { hosts: vec!["MQ".into(), "*.svc.example".into()], ..WebConfig::default() };
        for host in ["127.0.0.1:8080", "[::1]:80", "localhost", "LocalHost.:1", "mq:80", "a.b.svc.example"] {
            assert!(config.check_host(&post(&[("host", host)])).is_ok(), "{host}");
        }
        for host in
            ["other.example", "localhost.other.example", "127.0.0.1.example", "xsvc.example", "mq x", ""]
        {
            assert!(config.check_host(&post(&[("host", host)])).is_err(), "{host}");
        }
    }

    #[test]
    fn a_browser_may_post_only_from_the_same_origin() {
        let is_accepted =
            |name, value| check_same_origin(&post(&[("host", "mq:8080"), (name, value)])).is_ok();
        assert!(is_accepted("accept", "*/*") && is_accepted("origin", "https://mq:8080"));
        assert!(is_accepted("sec-fetch-site", "same-origin") && is_accepted("sec-fetch-site", "none"));
        assert!(!is_accepted("sec-fetch-site", "same-site") && !is_accepted("sec-fetch-site", "cross-site"));
        for origin in ["null", "http://mq", "http://mq:8081", "http://mq:8080.example"] {
            assert!(!is_accepted("origin", origin), "{origin}");
        }
    }

    #[test]
    fn forwarded_addresses_count_only_as_far_as_the_proxies_are_trusted() {
        let config =
            WebConfig { trusted_proxies: vec![Source::parse("10.0.0.0/8").unwrap()], ..WebConfig::default() };
        let client = |peer: &str, lists: &[&str]| {
            let headers: Vec<_> = lists.iter().map(|list| ("x-forwarded-for", *list)).collect();
            config
                .client_address(peer.parse().unwrap(), &post(&headers).headers)
                .ok()
                .map(|ip| ip.to_string())
        };
        assert_eq!(client("192.0.2.1", &["10.0.0.9"]).unwrap(), "192.0.2.1");
        assert_eq!(client("10.0.0.1", &[]).unwrap(), "10.0.0.1");
        assert_eq!(client("10.0.0.1", &["forged, 192.0.2.7:55, 10.0.0.2"]).unwrap(), "192.0.2.7");
        assert_eq!(client("10.0.0.1", &["192.0.2.6", "192.0.2.7"]).unwrap(), "192.0.2.7");
        assert_eq!(client("10.0.0.1", &["unknown"]), None);
    }
}
