//! Different bodies are shown differently, and a field that cannot be decoded hides no other.

use std::collections::BTreeMap;

use ledgermq_schemas::{Decoded, SchemaFile, Schemas, SchemasSection};
use serde_json::{Value, json};

/// The first file is the schema. Its name may end with `#` and a type.
async fn decode(files: &[(&str, &str)], body: &[u8]) -> Decoded {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, text) in files {
        let path = directory.path().join(name.split('#').next().expect("a name"));
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("created");
        std::fs::write(path, text).expect("written");
    }
    let file: SchemaFile = format!("{}/{}", directory.path().display(), files[0].0).parse().expect("a file");
    file.decode(body).await
}

async fn avro(schema: &Value, body: &[u8]) -> Decoded {
    decode(&[("a.avsc", &schema.to_string())], body).await
}

async fn protobuf(types: &str, body: &[u8]) -> Decoded {
    let imports =
        ["protobuf/any", "protobuf/struct", "protobuf/timestamp", "protobuf/wrappers", "type/money"];
    let imports = imports.map(|name| format!("import \"google/{name}.proto\";")).concat();
    decode(&[("a.proto", &format!("syntax = \"proto3\"; {imports} {types}"))], body).await
}

fn record(name: &str, fields: &[(&str, Value)]) -> Value {
    let fields = Vec::from_iter(fields.iter().map(|(name, of)| json!({ "name": name, "type": of })));
    json!({ "type": "record", "name": name, "fields": fields })
}

#[track_caller]
fn assert_shown(decoded: &Decoded, json: &str, problem: &str) {
    assert_eq!(decoded.json, json, "{decoded:?}");
    assert!(
        decoded.problem.contains(problem) && decoded.problem.is_empty() == problem.is_empty(),
        "{decoded:?}"
    );
}

#[tokio::test]
async fn a_union_names_its_branch_only_where_the_value_does_not_tell_it() {
    let cents = |name| record(name, &[("cents", json!("long"))]);
    let (events, optional) =
        (json!(["null", cents("Charge"), cents("a.Refund")]), json!(["null", cents("Charge")]));
    let any = json!(["string", "double", "long", { "type": "map", "values": "string" }]);
    let nan = [&[2][..], &f64::NAN.to_le_bytes()].concat();
    for (schema, body, shown) in [
        (&events, &b"\0"[..], "null"),
        (&events, b"\x02\x0a", r#"{"Charge":{"cents":5}}"#),
        (&events, b"\x04\x0a", r#"{"a.Refund":{"cents":5}}"#),
        (&optional, b"\x02\x0a", r#"{"cents":5}"#),
        (&json!(["null", "double"]), &nan, r#""NaN""#),
        (&json!(["int", "long"]), b"\x02\x02", r#"{"long":1}"#),
        (&json!(["string", "bytes"]), b"\x02\0", r#"{"bytes":""}"#),
        (&any, b"\0\x06NaN", r#""NaN""#),
        (&any, &nan, r#"{"double":"NaN"}"#),
        (&any, b"\x06\x02\x0cdouble\x06NaN\0", r#"{"map":{"double":"NaN"}}"#),
        (&any, b"\x06\x01\x08\x02a\x02b\0", r#"{"a":"b"}"#),
        (&any, b"\x04\x02", "1"),
    ] {
        assert_shown(&avro(schema, body).await, shown, "");
    }
}

#[tokio::test]
async fn avro_decimals_keep_all_their_digits() {
    let decimal =
        |scale: u32| json!({ "type": "bytes", "logicalType": "decimal", "precision": 60, "scale": scale });
    let big = json!({ "type": "bytes", "logicalType": "big-decimal" });
    let wide = [&[34, 1][..], &[0; 16]].concat();
    for (schema, body, shown) in [
        (decimal(18), &wide[..], "340282366920938463463.374607431768211456"),
        (decimal(3), b"\x02\xfb", "-0.005"),
        (decimal(u32::MAX), b"\x02\x07", "7E-4294967295"),
        (json!({ "type": "bytes", "logicalType": "decimal", "precision": 9 }), b"\x02\x0f", "15"),
        (big.clone(), b"\x06\x02\x0f\x02", "1.5"),
        (big, b"\x06\x02\x0f\x03", "15E+2"),
    ] {
        assert_shown(&avro(&schema, body).await, &format!("\"{shown}\""), "");
    }
    let endless = avro(&decimal(2), &[&[0x82, 0x08][..], &[1; 513]].concat()).await;
    assert!(endless.json.contains("@undecoded") && endless.problem.contains("limit of 512"), "{endless:?}");
}

#[tokio::test]
async fn a_bad_avro_field_hides_no_other() {
    let state = json!({ "type": "enum", "name": "State", "symbols": ["OPEN"] });
    let payer = record("Payer", &[("name", json!("string"))]);
    let schema = record("Payment", &[("payer", payer), ("state", state), ("cents", json!("long"))]);
    assert_shown(
        &avro(&schema, b"\x02\xfc\x02\x0a").await,
        r#"{"payer":{"name":{"@undecoded":"/A=="}},"state":{"@undecoded":"Ag=="},"cents":5}"#,
        "payer.name: the string is not UTF-8; state: the enum has no symbol 1",
    );
}

#[tokio::test]
async fn a_bad_protobuf_field_hides_no_other() {
    let any = b"\x0a\x09\x0a\x03a/B\x12\x02\x08\x01";
    for (of, field, shown, problem) in [
        ("string", &b"\x0a\x01\xfc"[..], r#"{"@undecoded":"CgH8"}"#, "bad: "),
        ("string", b"\x08\x01", r#"{"@undecoded":"CAE="}"#, "bad: "),
        ("repeated string", b"\x0a\x01\xfc\x0a\x01a", r#"[{"@undecoded":"CgH8"},"a"]"#, "bad: "),
        ("google.type.Money", b"\x0a\x01\x0a", r#"{"@undecoded":"Cg=="}"#, "bad: "),
        ("google.type.Money", b"\x08\x01", r#"{"@undecoded":"CAE="}"#, "not encoded as a message"),
        (
            "map<string, int32>",
            b"\x0a\x03\x0a\x01\xfc",
            r#"{"@entries":{"@undecoded":"CgMKAfw="}}"#,
            "malformed",
        ),
        ("google.protobuf.Any", any, r#"{"@type":"a/B","value":{"@undecoded":"CAE="}}"#, "has no message B"),
        (
            "google.protobuf.Timestamp",
            b"\x0a\x07\x08\x80\x80\x80\x80\x80\x20",
            r#"{"seconds":"1099511627776","nanos":0}"#,
            "bad: timestamp out of range",
        ),
        (
            "google.protobuf.Timestamp",
            b"\x0a\x06\x10\x80\x94\xeb\xdc\x03",
            r#"{"seconds":"0","nanos":1000000000}"#,
            "out of range",
        ),
        (
            "google.protobuf.ListValue",
            b"\x0a\x06\x0a\x04\x20\x01\x48\x01",
            r#"{"values":[{"bool_value":true}]}"#,
            "9 of Value",
        ),
        ("google.protobuf.FloatValue", b"\x0a\x05\x0d\0\0\xc0\x7f", r#""NaN""#, ""),
    ] {
        let types = format!("message M {{ {of} bad = 1; int32 cents = 2; }}");
        let decoded = protobuf(&types, &[field, b"\x10\x05"].concat()).await;
        assert_shown(&decoded, &format!(r#"{{"bad":{shown},"cents":5}}"#), problem);
    }
}

#[tokio::test]
async fn the_parts_of_a_protobuf_field_merge() {
    let types = "message M { M inner = 1; oneof kind { int32 a = 2; int32 b = 3; } repeated int32 all = 4; }";
    let decoded =
        protobuf(types, b"\x0a\x04\x10\x01\x20\x01\x18\x09\x0a\x06\x18\x02\x22\x02\x02\x03\x10\0").await;
    assert_shown(&decoded, r#"{"inner":{"b":2,"all":[1,2,3]},"a":0,"all":[]}"#, "");
    let old = "message M { optional group G = 1 { optional int32 a = 2; } extensions 9; } extend M { repeated int32 e = 9; }";
    assert_shown(
        &decode(&[("a.proto", old)], b"\x0b\x10\x01\x0c\x48\x07").await,
        r#"{"g":{"a":1},"[e]":[7]}"#,
        "",
    );
}

#[tokio::test]
async fn the_header_counts_the_declared_types_and_the_type_is_named() {
    let types = "message Charge { string charged = 1; } message Refund { string refunded = 1; }";
    let map = "map<string, string> labels = 1;";
    let entry = "repeated LabelsEntry labels = 1;
        message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let body = |index: u8| [b"\0\0\0\0\x01\x04\0", &[index * 2][..], b"\x0a\x015"].concat();
    for (members, index, name, problem) in [
        ([types, map], 1, "Refund", ""),
        ([map, types], 0, "Charge", ""),
        ([map, types], 1, "Refund", "may be Payment.Charge"),
        ([map, types], 2, "Refund", ""),
        ([entry, types], 1, "Charge", ""),
    ] {
        let decoded = protobuf(&format!("message Payment {{ {} }}", members.concat()), &body(index)).await;
        let field = if name == "Refund" { "refunded" } else { "charged" };
        assert_shown(&decoded, &format!(r#"{{"@type":"Payment.{name}","{field}":"5"}}"#), problem);
    }
    let text = format!("syntax = \"proto3\"; message Payment {{ {types} }}");
    let configured = decode(&[("a.proto#Payment.Charge", &text)], &body(1)).await;
    assert_shown(&configured, r#"{"charged":"5"}"#, "header names Payment.Refund");
}

#[tokio::test]
async fn imports_are_found_above_the_file_or_built_in() {
    let order = r#"syntax = "proto3"; import "shop/v1/common.proto"; message Order { Price price = 1; }"#;
    let common = r#"syntax = "proto3"; import "confluent/type/decimal.proto";
        message Price { confluent.type.Decimal net = 1; }"#;
    let body = b"\x0a\x08\x0a\x06\x0a\x02\x07\xcf\x18\x02";
    assert_shown(
        &decode(&[("shop/v1/order.proto", order), ("shop/v1/common.proto", common)], body).await,
        r#"{"price":{"net":{"value":"B88=","precision":0,"scale":2,"@decimal":"19.99"}}}"#,
        "",
    );
    assert_shown(
        &decode(&[("order.proto", order)], body).await,
        "",
        "the import shop/v1/common.proto is neither",
    );
}

#[tokio::test]
async fn an_unusable_file_fails_only_the_bodies_that_need_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    let (schemas, unusable) = Schemas::open(&SchemasSection {
        registry: "http://127.0.0.1:1".to_owned(),
        registry_credentials_file: path("credentials"),
        files: vec![format!("a={}", path("a.avsc"))],
        ..Default::default()
    });
    let keys = Vec::from_iter(unusable.iter().map(|(key, ..)| *key));
    assert_eq!(keys, ["schemas.files", "schemas.registry_credentials_file"]);
    assert_shown(&schemas.decode("b", b"\0\0\0\0\x01").await, "", "registry_credentials_file is unusable");
    assert_shown(&schemas.decode("a", b"\x02").await, "", "a.avsc");
    std::fs::write(path("a.avsc"), r#""int""#).unwrap();
    assert_shown(&schemas.decode("a", b"\x02").await, "1", "");
}

/// Every byte of a valid body takes several other values. Avro has one encoding for each of the values that result,
/// apart from padded numbers, which need a byte above 127.
#[tokio::test]
async fn no_changed_byte_makes_a_decoder_panic_or_two_avro_bodies_alike() {
    let branches = json!(["int", "long", "string", "bytes", record("A", &[]), record("B", &[])]);
    let schema =
        record("R", &[("all", json!({ "type": "array", "items": branches })), ("on", json!("boolean"))]);
    let types = "message M { M inner = 1; map<int32, google.protobuf.Any> any = 2; google.protobuf.Timestamp at = 3; }";
    let changed = |body: &'static [u8], values: &'static [u8]| {
        (0..body.len()).flat_map(move |at| {
            values.iter().map(move |value| [&body[..at], &[*value], &body[at + 1..]].concat())
        })
    };
    let mut bodies = BTreeMap::new();
    for body in changed(b"\x06\0\0\x04\0\x08\0\x01", &[0, 2, 4, 6, 8, 10, 127]) {
        let decoded = avro(&schema, &body).await;
        assert!(!decoded.problem.contains("panicked"), "{body:?}");
        if !decoded.json.is_empty() {
            assert_eq!(*bodies.entry(decoded.json).or_insert(body.clone()), body);
        }
    }
    assert!(bodies.len() > 20, "{bodies:?}");
    for body in
        changed(b"\x0a\x0b\x12\x09\x08\x01\x12\x05\x0a\x03a/M\x1a\x02\x08\x01", &[0, 0x0b, 0x12, 0xff])
    {
        let decoded = protobuf(types, &body).await;
        let is_json = serde_json::from_str::<Value>(&decoded.json).is_ok();
        assert!(
            is_json || (decoded.json.is_empty() && !decoded.problem.contains("panicked")),
            "{body:?}: {decoded:?}"
        );
    }
}
