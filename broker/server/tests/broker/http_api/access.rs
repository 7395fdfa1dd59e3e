//! Users, tokens and proxies; and what protects a node without users from web pages.

use std::process::Command;

use ledgermq_broker::config::TlsModeSetting;
use serde_json::json;

use super::{ADMINISTRATOR, Http, enforce_access, has_tool, items, start_with, text, texts};
use crate::support::eventually;

const SHOP: (&str, &str) = ("shop", "shop-secret");
const SEND: &str = "/v1/topics/orders/messages";

fn allow(admin: &Http, resource: &str, actions: &[&str], source_ips: &[&str]) {
    let entry =
        json!({ "resource": resource, "actions": actions, "source_ips": source_ips, "decision": "Allow" });
    admin.request("PATCH", "/v1/users/shop/acl", json!({ "entries": [entry] }).to_string()).ok();
}

/// A change of the users reaches each node a moment later.
fn until_status(status: u16, request: impl Fn() -> super::Response) -> super::Response {
    eventually(&format!("status {status}"), || Some(request()).filter(|response| response.status == status))
}

#[test]
fn passwords_and_tokens_work_on_every_node_with_the_permissions_and_audit_of_all_protocols() {
    let cluster = start_with(3, |config| {
        enforce_access(config);
        config.web.trusted_proxies =
            if config.node.id == 1 { vec!["127.0.0.1".to_owned()] } else { Vec::new() };
    });
    let (proxied, direct) = (Http::of(&cluster.nodes[0]), Http::of(&cluster.nodes[1]));
    let admin = proxied.as_user(ADMINISTRATOR).with("X-Forwarded-For", "192.0.2.9");
    let anonymous = direct.get("/v1/cluster").problem(401, "UNAUTHORIZED", "Basic authentication");
    assert!(anonymous.header("www-authenticate").is_some_and(|challenge| challenge.starts_with("Basic")));
    direct.with("Host", "any.example").get("/v1/openapi.json").ok();

    admin.create_topic("orders", "TRANSACTION");
    admin.request("PUT", "/v1/users/shop", json!({ "password": SHOP.1 }).to_string()).ok();
    allow(&admin, "Topic:orders", &["Pub"], &[]);
    let token = until_status(200, || proxied.as_user(SHOP).post("/v1/tokens", "")).json["token"].clone();
    let bearer = |node: &Http| node.with("Authorization", &format!("Bearer {}", text(&token)));
    let shop = bearer(&direct);
    let half = until_status(200, || shop.post(&format!("{SEND}?half"), "body")).json;
    shop.post(&format!("/v1/transactions/{}/commit", text(&half["transaction_id"])), "").ok();
    direct
        .with("Cookie", &format!("a=é; ledgermq_token={}", text(&token)))
        .post(&format!("{SEND}?half"), "body")
        .ok();
    shop.post("/v1/tokens", "").problem(401, "UNAUTHORIZED", "only for Basic");

    admin.create_topic("secret", "TRANSACTION");
    let foreign =
        format!("/v1/transactions/{}/commit", text(&admin.send("secret", "half", "body")["transaction_id"]));
    shop.post(&foreign, "").problem(403, "UNAUTHORIZED", "user shop has no permission");
    shop.post(&format!("{foreign}?topic=orders"), "").problem(400, "INVALID_TRANSACTION_ID", "");
    let batch =
        json!({ "messages": [{ "topic": "orders", "body": "a" }, { "topic": "secret", "body": "b" }] });
    shop.post("/v1/batch", batch.to_string()).problem(403, "UNAUTHORIZED", "Pub on Topic:secret");
    for (method, path) in [
        ("POST", "/v1/topics/secret/messages"),
        ("POST", "/v1/topics/secret/checks"),
        ("POST", "/v1/topics/secret/recall?recall_handle=x"),
        ("POST", "/v1/topics/orders/groups/g/receive"),
        ("POST", "/v1/topics/orders/groups/g/stream"),
        ("POST", "/v1/topics/orders/groups/g/ack?handles=x"),
        ("POST", "/v1/topics/orders/groups/g/nack?handles=x"),
        ("POST", "/v1/topics/orders/groups/g/extend?handles=x&invisible_ms=9"),
        ("POST", "/v1/topics/orders/groups/g/dead-letter?handles=x"),
        ("GET", "/v1/topics/orders/events"),
        ("GET", "/v1/topics/orders/keys?key=k"),
        ("DELETE", "/v1/topics/secret/keys?key=k"),
        ("GET", "/v1/topics/orders/keys/k"),
        ("DELETE", "/v1/topics/secret/keys/k"),
        ("DELETE", "/v1/topics/orders"),
        ("GET", "/v1/users"),
    ] {
        shop.request(method, path, "").problem(403, "UNAUTHORIZED", "user shop has no permission");
    }

    // Only the first node believes the header.
    allow(&admin, "Topic:orders", &["Get"], &["192.0.2.0/24"]);
    let forwarded = |node: &Http| bearer(node).with("X-Forwarded-For", "192.0.2.7");
    until_status(200, || forwarded(&proxied).get("/v1/topics/orders"));
    until_status(403, || shop.post(&format!("{SEND}?half"), "body"));
    forwarded(&direct).get("/v1/topics/orders").problem(403, "UNAUTHORIZED", "");

    let mut tail = forwarded(&proxied).events("GET", "/v1/topics/orders/events");
    allow(&admin, "Topic:orders", &["Pub"], &[]);
    tail.assert_ends_with(403);
    allow(&admin, "Topic:orders", &["Get"], &[]);
    until_status(200, || shop.get("/v1/topics/orders"));
    let mut tail = shop.events("GET", "/v1/topics/orders/events");
    admin.request("PATCH", "/v1/users/shop", json!({ "password": "another-secret" }).to_string()).ok();
    tail.assert_ends_with(401);
    shop.get("/v1/topics/orders").problem(401, "UNAUTHORIZED", "");

    let records = items(&admin.get("/v1/audit").ok()["records"]);
    let created = records
        .iter()
        .map(|record| &record["deed"])
        .find(|deed| text(&deed["what"]).contains("Topic:secret"));
    assert_eq!(created.map(|deed| (text(&deed["by"]), text(&deed["from"]))), Some(("admin", "192.0.2.9")));

    let guesses = std::cell::Cell::new(0);
    let guess = || {
        let password = format!("guess {}", guesses.replace(guesses.get() + 1));
        proxied.with("X-Forwarded-For", "192.0.2.66").as_user(("admin", &password)).get("/v1/cluster")
    };
    guess().problem(401, "UNAUTHORIZED", "secret key is wrong");
    let slowed = until_status(429, guess).problem(429, "TOO_MANY_REQUESTS", "wrong passwords");
    assert_eq!(slowed.header("retry-after"), Some("1"));
    admin.get("/v1/cluster").ok();
}

#[test]
fn another_origin_changes_nothing_although_users_are_off() {
    let cluster = start_with(1, |config| {
        config.web.hosts = vec!["mq.example".to_owned()];
        config.web.cors_origins = vec!["https://app.example".to_owned()];
        config.web.path_prefix = "/mq".to_owned();
    });
    let http = Http::of(&cluster.nodes[0]);
    for page in [http.with("Origin", "http://other.example"), http.with("Sec-Fetch-Site", "cross-site")] {
        for (method, path) in [("POST", SEND), ("PUT", "/v1/topics/orders"), ("POST", "/any-console-form")] {
            page.request(method, path, "").problem(403, "FORBIDDEN", "cross-origin");
        }
        assert_eq!(page.get("/v1/cluster").header("access-control-allow-origin"), None);
    }
    let rebound = http.with("Host", "other.example").with("Origin", "http://other.example");
    rebound.post(SEND, "body").problem(403, "FORBIDDEN", "web.hosts");
    rebound.get("/").problem(403, "FORBIDDEN", "web.hosts");
    assert_eq!(http.get("/v1/topics").ok()["topics"], json!([]));

    let own = http
        .with("Host", "mq.example")
        .with("Origin", "https://mq.example")
        .post(&format!("/mq{SEND}"), "body");
    assert!(
        own.header("content-security-policy").is_some_and(|policy| policy.starts_with("default-src 'none'"))
    );
    assert_eq!((own.status, own.header("x-content-type-options")), (200, Some("nosniff")));
    assert_eq!(http.get("/mq").header("location"), Some("/mq/"));
    assert_eq!(http.get("/mq/v1/openapi.json").ok()["servers"], json!([{ "url": "/mq" }]));

    let app = http.with("Origin", "https://app.example").with("Sec-Fetch-Site", "cross-site");
    let preflight = app.with("Access-Control-Request-Headers", "authorization").request("OPTIONS", SEND, "");
    assert_eq!(
        (preflight.status, preflight.header("access-control-allow-headers")),
        (204, Some("authorization"))
    );
    let sent = app.post(SEND, "body");
    assert_eq!((sent.status, sent.header("access-control-allow-origin")), (200, Some("https://app.example")));
    app.post("/any-console-form", "").problem(403, "FORBIDDEN", "cross-origin");
    http.post("/v1/tokens", "").problem(409, "PRECONDITION_FAILED", "access.mode is disabled");
}

#[test]
fn both_versions_of_http_work_with_and_without_tls_as_the_mode_says() {
    if !has_tool("curl") {
        return;
    }
    for (mode, accepts_plaintext) in [(TlsModeSetting::Permissive, true), (TlsModeSetting::Enforcing, false)]
    {
        let cluster = start_with(1, |config| config.tls.mode = mode);
        let config = &cluster.nodes[0].config;
        for (scheme, flag, version) in [
            ("https", "--http1.1", "1.1"),
            ("https", "--http2", "2"),
            ("http", "--http1.1", "1.1"),
            ("http", "--http2-prior-knowledge", "2"),
        ] {
            let mut curl = Command::new("curl");
            curl.args([
                "-q",
                "-sS",
                "--noproxy",
                "*",
                "-d",
                "body",
                "-w",
                "%{http_code} %{http_version}",
                flag,
            ]);
            curl.arg("--cacert").arg(config.storage.data_dir.join("tls/cert.pem"));
            let output =
                curl.arg(format!("{scheme}://{}{SEND}", config.listen.web)).output().expect("curl runs");
            let is_served = output.stdout.ends_with(format!("200 {version}").as_bytes());
            assert_eq!(
                is_served,
                scheme == "https" || accepts_plaintext,
                "{mode:?} {scheme} {flag}: {output:?}"
            );
        }
    }
}

#[test]
fn a_deny_of_mqtt_names_holds_for_the_topics_that_store_them() {
    let cluster = start_with(1, enforce_access);
    let http = Http::of(&cluster.nodes[0]);
    let (admin, shop) = (http.as_user(ADMINISTRATOR), http.as_user(SHOP));
    until_status(200, || admin.request("PUT", "/v1/users/shop", json!({ "password": SHOP.1 }).to_string()));
    admin.create_topic("orders", "NORMAL");
    allow(&admin, "*", &["Pub", "Sub", "Get"], &[]);
    let deny = json!({ "resource": "Mqtt:+/secret", "actions": ["Pub", "Sub"], "decision": "Deny" });
    admin.request("PATCH", "/v1/users/shop/acl", json!({ "entries": [deny] }).to_string()).ok();
    let send = |query: &str| shop.post(&format!("{SEND}?{query}"), "body");
    let receive = |group: &str| shop.post(&format!("/v1/topics/orders/groups/{group}/receive"), "");
    until_status(200, || send("tag=secret"));
    receive("g").ok();

    admin.request("PUT", "/v1/mqtt/bindings/orders", "").ok();
    until_status(403, || receive("g"));
    // The name of a shared subscription's consumer group.
    receive("mqtt-g-0123456789abcdef").problem(403, "UNAUTHORIZED", "orders, which can store MQTT");
    shop.get("/v1/topics/orders/events").problem(403, "UNAUTHORIZED", "on Topic:orders");
    let reason = admin.get("/v1/users/shop/acl/test?action=Sub&resource=Topic:orders").ok()["reason"].clone();
    assert!(text(&reason).contains("Mqtt:+/secret Pub,Sub Deny"), "{reason}");
    for query in ["tag=secret", "property.mqtt_topic=orders/secret"] {
        send(query).problem(403, "UNAUTHORIZED", "Pub on Mqtt:orders/secret");
    }
    let batch = json!({ "messages": [{ "topic": "orders", "body": "a", "tag": "secret" }] });
    shop.post("/v1/batch", batch.to_string()).problem(403, "UNAUTHORIZED", "Pub on Mqtt:orders/secret");
    send("tag=open").ok();
    for tag in ["open", "secret"] {
        admin.send("orders", &format!("tag={tag}&property.mqtt_retain=true"), "body");
    }
    let retained =
        |client: &Http| texts(&items(&client.get("/v1/mqtt/retained").ok()["messages"]), "subject");
    assert_eq!(retained(&admin), ["orders/open", "orders/secret"]);
    assert_eq!(retained(&shop), ["orders/open"]);

    admin.request("DELETE", "/v1/mqtt/bindings/orders", "").ok();
    until_status(200, || receive("g"));
}

#[test]
fn an_empty_password_is_rejected_and_a_recall_in_the_console_is_audited() {
    let cluster = start_with(1, enforce_access);
    let admin = Http::of(&cluster.nodes[0]).as_user(ADMINISTRATOR);
    until_status(200, || admin.get("/v1/users"));
    let rotation = json!({ "password": "", "user_status": "enable" }).to_string();
    admin.request("PATCH", "/v1/users/admin", rotation).problem(400, "BAD_REQUEST", "password is empty");

    admin.create_topic("reminders", "DELAY");
    let handle = admin.send("reminders", "delay=1h", "body")["recall_handle"].clone();
    let form = admin.with("Content-Type", "application/x-www-form-urlencoded");
    form.post("/recall", format!("topic=reminders&handle={}", text(&handle)));
    let event = admin.get("/v1/audit").ok()["records"][0]["deed"].clone();
    let what = text(&event["what"]);
    assert!(what.starts_with("recall message") && what.contains(text(&handle)), "{event}");
    assert_eq!(event["by"], ADMINISTRATOR.0);
}
