//! What the fuzz target calls: the decoders of requests, up to the point where a request is understood or rejected. Not
//! part of the public interface.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use ledgermq_access::Source;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::Message;
use ledgermq_edge::request::validate;

use crate::message::Sender;
use crate::schema::Described as _;
use crate::send::{SendParameters, read_batch, read_message};
use crate::tail::Positions;
use crate::{Problem, WebConfig, parameters, receive};

/// Three sections that begin after an empty line: the query, the headers, and the body.
pub fn request(bytes: &[u8]) {
    let (query, rest) = section(bytes);
    let (head, body) = section(rest);
    let (query, headers) = (String::from_utf8_lossy(query), headers(head));
    let sender = Sender { now: UnixMillis(1_700_000_000_000), host: String::new(), trace_context: None };

    let sent = parameters::fields(&SendParameters::schema(), &query, b"", false)
        .and_then(parameters::from_fields)
        .and_then(|parameters| {
            read_message("orders", parameters, &headers, &Bytes::copy_from_slice(body), &sender)
        });
    check(sent.map(|message| vec![message]));
    check(read_batch(None, "key", &headers, body, &sender));
    check(read_batch(Some("orders"), "key", &headers, body, &sender));
    let received = parameters::fields(&receive::ReceiveParameters::schema(), &query, body, true)
        .and_then(parameters::from_fields::<receive::ReceiveParameters>)
        .and_then(|parameters| receive::filter(&parameters.tags, parameters.sql.as_deref()));
    check(received.map(|_| Vec::new()));

    if let Some(positions) = Positions::parse(&query) {
        assert_eq!(Positions::parse(&positions.encode()), Some(positions));
    }
    let _ = ledgermq_access::credential::of_token(&query, 0);
    let config =
        WebConfig { trusted_proxies: Vec::from_iter(Source::parse("10.0.0.0/8")), ..WebConfig::default() };
    let _ = config.client_address([10, 0, 0, 1].into(), &headers);
}

fn section(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes
        .windows(2)
        .position(|pair| pair == b"\n\n")
        .map_or((bytes, b""), |end| (&bytes[..end], &bytes[end + 2..]))
}

fn headers(head: &[u8]) -> HeaderMap {
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(value[1..].trim_ascii()).ok()?))
    };
    head.split(|byte| *byte == b'\n').take(256).filter_map(header).collect()
}

/// The core accepts what this front does, and an error is a short 4xx.
fn check(decoded: Result<Vec<Message>, Problem>) {
    match decoded {
        Ok(messages) => messages.iter().for_each(|message| assert_eq!(validate::message(0, message), Ok(()))),
        Err(problem) => {
            assert!(problem.status.is_client_error() && problem.detail.len() < 8_192, "{problem:?}")
        }
    }
}
