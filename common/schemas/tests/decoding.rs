//! Bodies and schemas as producers write them, and as they should not, from files and from a registry on loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use ledgermq_schemas::{BODY_BYTES_MAX, Decoded, Schemas, SchemasSection};
use serde_json::{Value, json};

const ORDER: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"id","type":"long"},
    {"name":"note","type":["null","string"]},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
    {"name":"raw","type":"bytes"}]}"#;
const AN_ORDER: &[u8] = b"\x54\x02\x04hi\x04\x04\xe2\x02\xff";
const ORDER_JSON: &str = r#"{"id":42,"note":"hi","price":"12.50","raw":"/w=="}"#;
const MONEY: &str = r#"syntax = "proto3"; package shop; message Money { int32 cents = 1; }"#;
const PAYMENT: &str = r#"syntax = "proto3"; package shop;
    import "types/money.proto"; import "google/protobuf/timestamp.proto"; import "confluent/meta.proto";
    enum Kind { option allow_alias = true; CARD = 0; DEBIT = 0 [(confluent.enum_value_meta) = { doc: "a" }]; }
    message Ping { string from = 1 [(confluent.field_meta) = { doc: "a" }]; map<string, Kind> kinds = 2; }
    message Payment { message Part { Money net_amount = 1; google.protobuf.Timestamp at = 2; } }"#;
const A_PART: &[u8] = b"\x0a\x02\x08\x07\x12\x02\x08\x3c";
const TYPED: &str = r#"{"@type":"shop.Payment.Part","#;
const PART_JSON: &str = r#"{"net_amount":{"cents":7},"at":"1970-01-01T00:01:00Z"}"#;

/// Responds to each path with its text if the caller is `reader:secret`.
fn registry(responses: Vec<(&'static str, String)>) -> Schemas {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let registry = format!("http://{}/api/", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
            let (status, body) =
                match responses.iter().find(|(path, _)| head.starts_with(&format!("GET /api/{path} "))) {
                    _ if !head.contains("Basic cmVhZGVyOnNlY3JldA==") => ("401 Unauthorized", ""),
                    Some((_, body)) => ("200 OK", body.as_str()),
                    None => ("404 Not Found", ""),
                };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
        }
    });
    let credentials = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&credentials, "reader:secret\n").expect("written");
    let registry_credentials_file = credentials.path().display().to_string();
    Schemas::load(&SchemasSection { registry, registry_credentials_file, ..Default::default() })
        .expect("valid")
}

fn framed(id: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, id], payload].concat()
}

async fn by_registry(kind: &str, schema: &str, payload: &[u8]) -> Decoded {
    let response = json!({ "schemaType": kind, "schema": schema }).to_string();
    registry(vec![("schemas/ids/1", response)]).decode("orders", &framed(1, payload)).await
}

#[track_caller]
fn assert_fails(decoded: &Decoded, reason: &str) {
    assert!(decoded.json.is_empty() && decoded.problem.contains(reason), "expected {reason}: {decoded:?}");
}

#[tokio::test]
async fn a_registry_provides_schemas_with_their_references() {
    let reference = |name, subject| json!([{ "name": name, "subject": subject, "version": 3 }]);
    let basket = r#"{"type":"array","items":"shop.Order"}"#;
    let payment = reference("types/money.proto", "types/money");
    let responses = [
        ("schemas/ids/1", json!({ "schema": basket, "references": reference("shop.Order", "order") })),
        ("subjects/order/versions/3", json!({ "schema": ORDER })),
        ("schemas/ids/2", json!({ "schemaType": "PROTOBUF", "schema": PAYMENT, "references": payment })),
        ("subjects/types%2Fmoney/versions/3", json!({ "schemaType": "PROTOBUF", "schema": MONEY })),
        ("schemas/ids/3", json!({ "schemaType": "JSON", "schema": "{}" })),
    ];
    let schemas = registry(responses.map(|(path, response)| (path, response.to_string())).to_vec());
    for (id, payload, format, json) in [
        (1, [b"\x02", AN_ORDER, b"\0"].concat(), "avro", format!("[{ORDER_JSON}]")),
        (2, b"\0\x0a\x01a".to_vec(), "protobuf", r#"{"from":"a","kinds":{}}"#.to_owned()),
        (2, [b"\x04\x02\0", A_PART].concat(), "protobuf", PART_JSON.replacen('{', TYPED, 1)),
        (3, b"[1.10]".to_vec(), "json", "[1.10]".to_owned()),
    ] {
        let expected = Decoded { format, schema: format!("id {id}"), json, problem: String::new() };
        assert_eq!(schemas.decode("orders", &framed(id, &payload)).await, expected);
    }
    let newer = schemas.decode("orders", &framed(2, b"\x04\x02\0\x0a\x02\x48\x01")).await;
    assert_eq!(newer.problem, "the schema lacks fields of the body: 9 of Money");
    assert_eq!(newer.json, r#"{"@type":"shop.Payment.Part","net_amount":{"cents":0}}"#);
    assert_fails(&schemas.decode("orders", &framed(2, b"\x02\x0a")).await, "no message of the type");
    assert_eq!(schemas.decode("orders", b"plain text").await, Decoded::default());
}

#[tokio::test]
async fn a_file_decodes_bodies_with_and_without_a_header() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("types")).unwrap();
    let escaping = r#"import "../money.proto";"#;
    for (name, text) in [
        ("order.avsc", ORDER),
        ("payment.proto", PAYMENT),
        ("types/money.proto", MONEY),
        ("escaping.proto", escaping),
    ] {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let load = |entries: &[&str]| {
        let files =
            entries.iter().map(|entry| entry.replace('=', &format!("={}/", directory.path().display())));
        let section = SchemasSection { files: files.collect(), ..Default::default() };
        section.validate().map_err(|invalid| invalid.reason.to_owned())?;
        Schemas::load(&section).map_err(|(_, _, reason)| reason)
    };
    let schemas =
        load(&["a=order.avsc", "p=payment.proto#shop.Payment.Part", "x=payment.proto#Part"]).unwrap();
    for (topic, body, json) in [
        ("a", AN_ORDER.to_vec(), ORDER_JSON),
        ("a", framed(9, AN_ORDER), ORDER_JSON),
        ("p", A_PART.to_vec(), PART_JSON),
        ("p", framed(9, &[b"\x04\x0e\x0e", A_PART].concat()), PART_JSON),
    ] {
        let decoded = schemas.decode(topic, &body).await;
        assert_eq!((decoded.json.as_str(), decoded.problem.as_str()), (json, ""));
    }
    assert_fails(&schemas.decode("x", A_PART).await, "give its full name");
    assert_fails(&schemas.decode("other", &framed(9, AN_ORDER)).await, "schemas.registry is not set");
    for (entries, reason) in [
        (&["a=missing.avsc"][..], "missing.avsc"),
        (&["a=order.json"], "must be TOPIC=FILE.avsc"),
        (&["a=order.avsc", "a=order.avsc"], "second time"),
        (&["a=escaping.proto"], "<schema>:1:8"),
    ] {
        let error = load(entries).err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_registry_that_fails_is_the_reason() {
    let endless = json!({ "schema": "x".repeat(2 << 20) }).to_string();
    let unknown = json!({ "schemaType": "\u{1b}XML", "schema": "" }).to_string();
    let schemas = registry(vec![
        ("schemas/ids/1", "<html>".to_owned()),
        ("schemas/ids/2", endless),
        ("schemas/ids/3", unknown),
    ]);
    for (id, reason) in [(1, "is not a schema"), (2, "exceeds"), (3, "unknown type"), (4, "404 Not Found")] {
        let decoded = schemas.decode("orders", &framed(id, AN_ORDER)).await;
        assert_fails(&decoded, reason);
        assert!(!decoded.problem.contains('\u{1b}'));
    }
    // The socket reserves its port, and accepts no connection.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (address, reason) in
        [(closed.local_addr(), "is unreachable"), (silent.local_addr(), "did not respond")]
    {
        let section =
            SchemasSection { registry: format!("http://{}", address.unwrap()), ..Default::default() };
        assert_fails(&Schemas::load(&section).unwrap().decode("orders", &framed(1, AN_ORDER)).await, reason);
    }
}

#[tokio::test]
async fn a_malformed_or_explosive_body_is_the_reason() {
    for length in 0..AN_ORDER.len() {
        assert_fails(&by_registry("AVRO", ORDER, &AN_ORDER[..length]).await, "cannot be decoded");
    }
    let list = r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#;
    for (schema, payload, reason) in [
        (ORDER, [AN_ORDER, b"xy"].concat(), "2 bytes follow"),
        (r#""string""#, b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f".to_vec(), "cannot be decoded"),
        (r#"{"type":"fixed","name":"F","size":1000000000000}"#, vec![1], "cannot be decoded"),
        (r#"{"type":"array","items":"null"}"#, b"\xfe\xff\xff\x7f\0".to_vec(), "exceeds the limit"),
        (list, vec![2; 100_000], "cannot be decoded"),
        (ORDER, vec![0; BODY_BYTES_MAX], "the limit for decoding"),
    ] {
        assert_fails(&by_registry("AVRO", schema, &payload).await, reason);
    }
    // Each `Any` is decoded separately, so the limit of the Protobuf decoder does not apply.
    let field =
        |tag: u8, bytes: &[u8]| [&[tag, bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8], bytes].concat();
    let url = field(0x0a, b"type.googleapis.com/google.protobuf.Any");
    let any = (0..300).fold(url.clone(), |inner, _| [&url[..], &field(0x12, &inner)].concat());
    let schema =
        r#"syntax = "proto3"; import "google/protobuf/any.proto"; message M { google.protobuf.Any a = 1; }"#;
    assert_fails(
        &by_registry("PROTOBUF", schema, &[b"\0", &field(0x0a, &any)[..]].concat()).await,
        "nested deeper",
    );
    assert_fails(
        &by_registry("PROTOBUF", schema, b"\0\x0a\xff\xff\xff\xff\x07").await,
        "cannot be decoded as M",
    );
}

#[tokio::test]
async fn an_explosive_schema_is_the_reason() {
    let record = |level: usize, fields: &[&str], of: Value| {
        let fields = Vec::from_iter(fields.iter().map(|name| json!({ "name": name, "type": of })));
        json!({ "type": "record", "name": format!("R{level}"), "fields": fields })
    };
    let doubling = (1..80).map(|level| record(level, &["a", "b"], json!(format!("R{}", level - 1))));
    let doubling = Value::from_iter([record(0, &[], Value::Null)].into_iter().chain(doubling));
    assert_fails(&by_registry("AVRO", &doubling.to_string(), b"\0").await, "expand to more than");
    let chain = (0..6_000).map(|level| record(level, &["a"], json!([format!("R{}", (level + 1) % 6_000)])));
    assert_fails(
        &by_registry("AVRO", &Value::from_iter(chain).to_string(), b"\0").await,
        "cannot be decoded",
    );

    let long = "n".repeat(100_000);
    let avro = json!({ "type": "record", "name": "R", "namespace": long, "fields": [] });
    assert_fails(&by_registry("AVRO", &avro.to_string(), b"").await, "more than 512 bytes");
    for schema in [format!("package {long};"), format!("message {long} {{}}")] {
        assert_fails(&by_registry("PROTOBUF", &schema, b"\0").await, "more than 512 bytes");
    }
    for nesting in ["message M {", "optional group G = 1 {"] {
        let schema = format!("message M {{ {}", nesting.repeat(20_000));
        assert_fails(&by_registry("PROTOBUF", &schema, b"\0").await, "the schema is invalid");
    }
    let nested = format!("(o) = {{ {} {} }}", "m {".repeat(50_000), "}".repeat(50_000));
    for option in [nested, format!("(o){} = 1", ".m".repeat(50_000))] {
        let schema = format!(
            r#"import "google/protobuf/descriptor.proto"; message M {{ optional M m = 1 [{option}]; }}
            extend google.protobuf.FieldOptions {{ optional M o = 5000; }}"#
        );
        assert_eq!(by_registry("PROTOBUF", &schema, b"\0").await.json, "{}");
    }
    assert_fails(&by_registry("PROTOBUF", r#"import "Cargo.toml";"#, b"\0").await, "not found");
}
