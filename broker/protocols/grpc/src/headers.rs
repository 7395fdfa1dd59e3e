//! Who calls and how long they wait: the headers of a request, read once.
//!
//! | Header | Field | Rule |
//! |---|---|---|
//! | `x-mq-client-id` | `client_id` | blank or missing: CLIENT_ID_REQUIRED |
//! | `x-mq-language` | `language` | anything unknown is `Other`; nothing is refused for it |
//! | `x-mq-client-version` | `version` | text |
//! | `x-mq-namespace` | `namespace` | text; it separates nothing, so the first one is logged as a warning |
//! | `x-ledgermq-kafka-names` | `names` | if present, Kafka's names are valid too |
//! | `grpc-timeout` | `deadline` | missing or malformed: `UNARY_DEADLINE_MS_DEFAULT` |

use std::net::SocketAddr;
use std::time::Duration;

use ledgermq_common::NameRules;
use ledgermq_common::limits::UNARY_DEADLINE_MS_DEFAULT;
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Connection;
use ledgermq_edge::request::{
    CLIENT_ID_BYTES_MAX, CallContext, ClientLanguage, Code, DEADLINE_MS_MAX, Refused,
};
use ledgermq_listener::ClientConnectInfo;
use ledgermq_proto::KAFKA_NAMES_HEADER;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

const HEADER_TEXT_BYTES_MAX: usize = 256;

pub fn context(metadata: &MetadataMap, peer: Option<SocketAddr>) -> Result<CallContext, Refused> {
    let client_id = text(metadata, "x-mq-client-id");
    if client_id.trim().is_empty() {
        return Err(Refused::new(
            Code::ClientIdRequired,
            "client id cannot be empty (header x-mq-client-id)",
        ));
    }
    if client_id.len() > CLIENT_ID_BYTES_MAX {
        return Err(Refused::new(
            Code::BadRequest,
            format!(
                "client id \"{}\" has {} bytes; the limit is {CLIENT_ID_BYTES_MAX}",
                excerpt(client_id),
                client_id.len()
            ),
        ));
    }
    let timeout = metadata.get("grpc-timeout").and_then(|value| parse_grpc_timeout(value.as_bytes()));
    let wait = timeout
        .unwrap_or(Duration::from_millis(UNARY_DEADLINE_MS_DEFAULT))
        .min(Duration::from_millis(DEADLINE_MS_MAX));
    let namespace = cut(text(metadata, "x-mq-namespace"));
    if !namespace.is_empty() {
        static WARNED: std::sync::Once = std::sync::Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                client_id,
                namespace,
                "a client sets a namespace, which LedgerMQ ignores; \
                 to separate topics and consumer groups, give them different names"
            );
        });
    }
    Ok(CallContext {
        client_id: client_id.to_owned(),
        protocol: "grpc",
        language: ClientLanguage::parse(text(metadata, "x-mq-language")),
        version: cut(text(metadata, "x-mq-client-version")),
        namespace,
        names: name_rules(metadata),
        deadline: Instant::now() + wait,
        deadline_given: timeout.is_some(),
        condition: None,
        knows_runs: false,
        is_paced: false,
        peer,
        connection: None,
        internal: false,
        asker: None,
    })
}

pub(crate) fn name_rules(metadata: &MetadataMap) -> NameRules {
    if metadata.contains_key(KAFKA_NAMES_HEADER) { NameRules::RocketMqOrKafka } else { NameRules::RocketMq }
}

pub(crate) fn connection(info: &ClientConnectInfo) -> Connection {
    Connection { ended: info.ended.clone(), certificate: info.certificate.clone() }
}

/// `grpc-timeout`: at most 8 digits and a unit (H, M, S, m, u, n).
pub fn parse_grpc_timeout(value: &[u8]) -> Option<Duration> {
    let (&unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let amount = digits.iter().fold(0u64, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(amount * 3600)),
        b'M' => Some(Duration::from_secs(amount * 60)),
        b'S' => Some(Duration::from_secs(amount)),
        b'm' => Some(Duration::from_millis(amount)),
        b'u' => Some(Duration::from_micros(amount)),
        b'n' => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

pub(crate) fn text<'a>(metadata: &'a MetadataMap, header: &'static str) -> &'a str {
    metadata.get(header).and_then(|value| value.to_str().ok()).unwrap_or("")
}

fn cut(value: &str) -> String {
    let mut end = value.len().min(HEADER_TEXT_BYTES_MAX);
    while !value.is_char_boundary(end) {
        end -= 1;
    }
    value[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_timeouts_are_read_in_every_unit_and_nothing_else_is() {
        for (text, expected) in [
            ("1H", Some(Duration::from_secs(3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("3S", Some(Duration::from_secs(3))),
            ("2700m", Some(Duration::from_millis(2700))),
            ("99999999u", Some(Duration::from_micros(99_999_999))),
            ("5n", Some(Duration::from_nanos(5))),
            ("", None),
            ("S", None),
            ("123456789S", None),
            ("-1S", None),
            ("1x", None),
        ] {
            assert_eq!(parse_grpc_timeout(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn a_blank_client_id_is_refused_with_its_own_code() {
        let mut metadata = MetadataMap::new();
        assert_eq!(context(&metadata, None).map_err(|r| r.code), Err(Code::ClientIdRequired));
        metadata.insert("x-mq-client-id", "  ".parse().expect("header"));
        assert_eq!(context(&metadata, None).map_err(|r| r.code), Err(Code::ClientIdRequired));
        metadata.insert("x-mq-client-id", "c@1".parse().expect("header"));
        metadata.insert("x-mq-language", "HTTP".parse().expect("header"));
        let called = context(&metadata, None).expect("context");
        assert_eq!((called.client_id.as_str(), called.language), ("c@1", ClientLanguage::Node));
    }
}
