//! Malformed, oversized, endless and slow requests get a 4xx that names the field and the limit, and store nothing.

use std::io::Write as _;
use std::process::Command;

use serde_json::json;

use super::{Http, Response, has_tool, start};

const SEND: &str = "/v1/topics/orders/messages";
const BATCH: &str = "/v1/topics/orders/batch";
const GROUP: &str = "/v1/topics/orders/groups/billing";

#[test]
fn a_byte_order_mark_is_ignored_before_json_and_kept_in_a_message() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("orders", "NORMAL");
    let receive = || http.post(&format!("{GROUP}/receive"), "\u{feff}{\"wait_ms\": 20000}\r\n").ok();
    http.post(BATCH, "\u{feff}{\"messages\": [{\"body\": \"a\"}]}\r\n").ok();
    assert_eq!(receive()["messages"][0]["body"], "a");
    http.post(SEND, "\u{feff}{}").ok();
    assert_eq!(receive()["messages"][0]["body"], "\u{feff}{}");
}

#[test]
fn a_wrong_request_is_rejected_with_its_field_and_limit() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    http.create_topic("orders", "NORMAL");
    let (send, receive) = (|query: &str| format!("{SEND}?{query}"), format!("{GROUP}/receive"));
    let batch = |message: serde_json::Value| json!({ "messages": [{ "body": "good" }, message] }).to_string();
    let many = |entry: &str, count: usize| vec![entry; count].join(",");
    let rows: Vec<(String, String, u16, &str, &str)> = vec![
        (SEND.into(), String::new(), 400, "MESSAGE_BODY_EMPTY", "curl -d"),
        (send("tga=x"), "b".into(), 400, "BAD_REQUEST", "unknown field \"tga\"; expected: delay"),
        (send("tag=a&tag=b"), "b".into(), 400, "BAD_REQUEST", "tag is given more than once"),
        (send("tag=%FF"), "b".into(), 400, "BAD_REQUEST", "tag is not UTF-8"),
        (send("tag=a%7Cb"), "b".into(), 400, "ILLEGAL_MESSAGE_TAG", "contains '|'"),
        (send("key=a%0Ab"), "b".into(), 400, "ILLEGAL_MESSAGE_KEY", "control character"),
        (send("property.TAGS=x"), "b".into(), 400, "ILLEGAL_MESSAGE_PROPERTY_KEY", "reserved"),
        (
            send(&format!("property.a={}", "x".repeat(16_384))),
            "b".into(),
            413,
            "MESSAGE_PROPERTIES_TOO_LARGE",
            "limit is 16384",
        ),
        (send("priority=-1"), "b".into(), 400, "BAD_REQUEST", "priority"),
        (send("delay=30"), "b".into(), 400, "ILLEGAL_DELIVERY_TIME", "delay: invalid duration"),
        (send("deliver_at=2h"), "b".into(), 400, "ILLEGAL_DELIVERY_TIME", "use delay"),
        (send("delay=1s"), "b".into(), 400, "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE", "message_type in PUT"),
        (send("half&delay=1s"), "b".into(), 400, "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE", "half message"),
        ("/v1/topics/a%2Fb/messages".into(), "b".into(), 400, "ILLEGAL_TOPIC", "allowed characters"),
        ("/v1/topics/%FF/messages".into(), "b".into(), 400, "BAD_REQUEST", "UTF-8"),
        (BATCH.into(), "{\"messages\": [".into(), 400, "BAD_REQUEST", "not valid JSON"),
        (BATCH.into(), "{}".into(), 400, "BAD_REQUEST", "messages is empty"),
        (BATCH.into(), batch(json!({ "bdoy": "x" })), 400, "BAD_REQUEST", "messages[1].bdoy: unknown field"),
        (BATCH.into(), batch(json!({ "body": 7 })), 400, "BAD_REQUEST", "messages[1].body: invalid type"),
        (BATCH.into(), batch(json!({ "body_base64": "?" })), 400, "BAD_REQUEST", "messages[1]: body_base64"),
        (BATCH.into(), batch(json!({ "body": "x", "topic": "other" })), 400, "BAD_REQUEST", "use /v1/batch"),
        (BATCH.into(), batch(json!({ "x".repeat(100_000): 1 })), 400, "BAD_REQUEST", "expected one of"),
        (
            BATCH.into(),
            format!("{{\"messages\":[{}]}}", many("{}", 100_000)),
            400,
            "BAD_REQUEST",
            "messages: too many entries; the limit is 1024",
        ),
        (receive.clone(), "[".repeat(100_000), 400, "BAD_REQUEST", "the request body"),
        (receive.clone(), "{} {}".into(), 400, "BAD_REQUEST", "trailing characters"),
        (
            receive.clone(),
            "{\"max\": 33}".into(),
            400,
            "BAD_REQUEST",
            "max is 33; it must be between 1 and 32",
        ),
        (receive.clone(), "{\"max\": \"x\"}".into(), 400, "BAD_REQUEST", "max: invalid type"),
        (receive.clone(), "{\"wait_ms\": 20001}".into(), 400, "ILLEGAL_POLLING_TIME", "20000"),
        (receive.clone(), "{\"invisible_ms\": 1}".into(), 400, "ILLEGAL_INVISIBLE_TIME", "10000"),
        (receive.clone(), "{\"sql\": \"a >\"}".into(), 400, "ILLEGAL_FILTER_EXPRESSION", "column"),
        (receive.clone(), " ".repeat(256 * 1024 + 1), 413, "PAYLOAD_TOO_LARGE", "is 262144"),
        (format!("{GROUP}/ack"), String::new(), 400, "BAD_REQUEST", "handles is required"),
        (
            format!("{GROUP}/ack"),
            format!("{{\"handles\":[{}]}}", many("\"\"", 1025)),
            413,
            "PAYLOAD_TOO_LARGE",
            "limit is 1024",
        ),
        ("/v1/transactions/x/commit".into(), String::new(), 400, "INVALID_TRANSACTION_ID", ""),
        (
            "/v1/topics/orders/checks".into(),
            String::new(),
            400,
            "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE",
            "TRANSACTION",
        ),
        (
            "/v1/groups/billing/reset".into(),
            "{\"topic\":\"orders\",\"end\":false}".into(),
            400,
            "BAD_REQUEST",
            "end must be true",
        ),
        (
            "/v1/groups/billing/reset".into(),
            "{\"place\":{\"queue\":\"x\"}}".into(),
            400,
            "BAD_REQUEST",
            "place.queue",
        ),
        ("/v1/groups/billing/reset".into(), "{\"place\":{\"qeueu\":1}}".into(), 400, "BAD_REQUEST", "qeueu"),
        ("/v1/transactions/x/end?decision=yes".into(), String::new(), 400, "BAD_REQUEST", "COMMIT, ROLLBACK"),
        ("/v1/topics//messages".into(), "b".into(), 400, "BAD_REQUEST", "the topic in the path is empty"),
        ("/v1/nothing".into(), String::new(), 404, "NOT_FOUND", "openapi.json"),
    ];
    for (path, body, status, code, detail) in rows {
        let response = http.post(&path, body).problem(status, code, detail);
        assert!(response.json.to_string().len() < 2_000, "{path}");
    }
    assert_eq!(http.get(&receive).problem(405, "METHOD_NOT_ALLOWED", "POST").header("allow"), Some("POST"));
    http.with("Content-Encoding", "gzip").post(SEND, "b").problem(
        415,
        "UNSUPPORTED_MEDIA_TYPE",
        "Content-Encoding",
    );
    http.with("Request-Timeout-Ms", "1").post(SEND, "b").problem(
        400,
        "BAD_REQUEST",
        "between 500 and 120000",
    );
    http.with("Idempotency-Key", &"k".repeat(251)).post(SEND, "b").problem(
        400,
        "ILLEGAL_MESSAGE_ID",
        "limit is 250",
    );
    http.assert_drained(GROUP);

    let largest = "x".repeat(4 * 1024 * 1024);
    http.send("orders", "", &largest);
    assert!(http.receive(GROUP, "", 1)[0]["body"] == largest);
}

#[test]
fn oversized_endless_and_slow_requests_are_cut_off_and_store_nothing() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    let begin = |rest: &str| {
        let mut stream = http.begin(&format!("POST {SEND} HTTP/1.1")).expect("a connection");
        stream.write_all(rest.as_bytes()).expect("a connection");
        stream
    };
    let response = |stream| Response::read(stream).expect("a response");
    let (slow_head, slow_body) = (begin("X-Slow: "), begin("Content-Length: 100\r\n\r\nsome"));

    response(begin("Content-Length: 1000000000000\r\n\r\n")).problem(
        413,
        "MESSAGE_BODY_TOO_LARGE",
        "is 4194304",
    );
    // This client writes its whole body before it reads.
    http.post(SEND, vec![b'x'; 8 * 1024 * 1024]).problem(413, "MESSAGE_BODY_TOO_LARGE", "has 8388608 bytes");
    let endless = begin("Transfer-Encoding: chunked\r\n\r\n");
    let mut writer = endless.try_clone().expect("a socket");
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    let writing = std::thread::spawn(move || while writer.write_all(chunk.as_bytes()).is_ok() {});
    response(endless).problem(413, "MESSAGE_BODY_TOO_LARGE", "more than 4194304");
    writing.join().expect("the broker closes the connection");
    if has_tool("curl") {
        let upload = format!(
            "head -c 8000000 /dev/zero | curl -q -sS --noproxy '*' --http2-prior-knowledge -T - -X POST {}{SEND}",
            http.address
        );
        let output = Command::new("sh").args(["-c", &upload]).output().expect("sh runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("MESSAGE_BODY_TOO_LARGE"), "{output:?}");
    }
    drop(begin("Content-Length: 100\r\n\r\ncut off"));

    http.send("orders", "", "served meanwhile");
    response(slow_head).problem(408, "REQUEST_TIMEOUT", "headers were not complete within 5 s");
    response(slow_body).problem(408, "REQUEST_TIMEOUT", "4 bytes have arrived");
    assert_eq!(http.receive(GROUP, "", 1)[0]["body"], "served meanwhile");
    http.assert_drained(GROUP);
}
