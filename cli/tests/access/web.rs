//! The operations of the HTTP API. Methods and paths come from the broker's OpenAPI document, and an operation with the
//! name of an admin call has the permissions of that call's first row.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use h2::RecvStream;
use ledgermq::cluster::Member;
use serde_json::Value;

use crate::administration::{self, CHANGE_ACCESS, LOOK_AT_ACCESS, LOOK_AT_CLUSTER, READ_ANY_TOPIC};
use crate::caller::{Answer, Caller, Credential, Proof, lost};
use crate::messaging::{BELONG, BROWSE, CONSUME, SEND};
use crate::principals::{Kind, Site};
use crate::table::{Audience, Needs, Row, Table};

/// Begins the error for a status of 500 or more, which says nothing about the caller.
pub const SERVER_ERROR: &str = "the unexpected status 5";

const HANDLES: &str = r#"{"handles":["none"]}"#;
const BATCH: &str = r#"{"messages":[{"topic":"orders","body":"paid"}]}"#;
const ACL: &str = r#"{"entries":[{"resource":"Topic:orders","actions":["Pub"],"decision":"Allow"}]}"#;
const MEMBERS: &str = r#"{"members":["oidc:made"]}"#;
const RESET: &str = r#"{"topic":"made","end":true}"#;

/// The operations that are not named like an admin call, each with its query or body.
const OWN: &[(&str, Needs, &str)] = &[
    ("send", SEND, "paid"),
    ("send_batch", SEND, r#"{"messages":[{"body":"paid"}]}"#),
    ("send_batch_to_topics", SEND, BATCH),
    ("recall", SEND, r#"{"recall_handle":"none"}"#),
    ("commit", SEND, "?topic=orders"),
    ("rollback", SEND, "?topic=orders"),
    ("poll_checks", SEND, ""),
    ("delete_key", SEND, "?key=made"),
    ("delete_key_by_path", SEND, ""),
    ("get_latest", BROWSE, "?key=made"),
    ("get_latest_by_path", BROWSE, ""),
    ("tail", BROWSE, ""),
    ("receive", CONSUME, ""),
    ("stream", CONSUME, ""),
    ("ack", CONSUME, HANDLES),
    ("dead_letter", CONSUME, HANDLES),
    ("nack", BELONG, HANDLES),
    ("extend", BELONG, r#"{"handles":["none"],"invisible_ms":10000}"#),
    ("create_token", &[], ""),
    ("openapi", &[], ""),
    ("show_log_retention", LOOK_AT_CLUSTER, ""),
    ("show_group_tiering", LOOK_AT_CLUSTER, ""),
    ("query_all_topics", READ_ANY_TOPIC, "?message_id=made"),
    ("create_user", CHANGE_ACCESS, r#"{"password":"made up"}"#),
    ("show_user", LOOK_AT_ACCESS, ""),
    ("update_user", CHANGE_ACCESS, r#"{"user_status":"disable"}"#),
    ("set_acl", CHANGE_ACCESS, ACL),
    ("delete_acl", CHANGE_ACCESS, ""),
    ("delete_user", CHANGE_ACCESS, ""),
    ("create_role", CHANGE_ACCESS, ""),
    ("show_role", LOOK_AT_ACCESS, ""),
    ("set_role_acl", CHANGE_ACCESS, ACL),
    ("grant_role", CHANGE_ACCESS, MEMBERS),
    ("revoke_role", CHANGE_ACCESS, MEMBERS),
    ("delete_role_acl", CHANGE_ACCESS, ""),
    ("delete_role", CHANGE_ACCESS, ""),
];

/// What the first row of an admin call has besides the fields in the path.
const PARAMETERS: &[(&str, &str)] = &[
    ("create_topic", "?queues=1"),
    ("update_topic", "?queues=2"),
    ("configure_topic", r#"{"settings":{"perm":"6"}}"#),
    ("set_topic_retention", "?retention_ms=60000"),
    ("query_messages", "?key=made"),
    ("trace_message", "?topic=made"),
    ("show_timeline", "?topic=made"),
    ("list_transactions", "?topic=made"),
    ("list_transaction_conflicts", "?topic=made"),
    ("set_consumer_group", "?max_attempts=3"),
    ("preview_reset", RESET),
    ("reset_offsets", RESET),
    ("transfer_leadership", "?node=99"),
    ("rejoin_replica", "?node=99"),
    ("change_members", "?node=99"),
    ("plan_members", "?node=99"),
    ("delete_retained", "?subject=made"),
    ("set_quota", "?messages_per_second=9"),
];

/// Returns the body of the response, unless it rejects the caller.
pub async fn call(caller: &Caller, method: &str, path: &str, body: &'static str) -> Answer<RecvStream> {
    let request = http::Request::builder().method(method);
    let request = match &caller.credential.proof {
        Proof::Password(secret) => {
            let pair = BASE64.encode(format!("{}:{secret}", caller.credential.name));
            request.header("authorization", format!("Basic {pair}"))
        }
        Proof::Token(token) => request.header("authorization", format!("Bearer {token}")),
        Proof::None | Proof::Certificate(_) => request,
    };
    let response = caller.http(request, path, body.into()).await?;
    let status = response.status().as_u16();
    if !matches!(status, 401 | 403 | 429 | 500..) {
        return Ok(response.into_body());
    }
    let detail = json(response.into_body()).await?["detail"].as_str().unwrap().to_owned();
    // In upper case, the text cannot pass for the reason of a rejection.
    let expected = if detail.contains("has no permission") { 403 } else { 401 };
    Err(if status == expected {
        detail
    } else {
        format!("the unexpected status {status}: {}", detail.to_uppercase())
    })
}

/// Passes on the text of a body as it arrives.
pub async fn read(mut body: RecvStream, mut take: impl FnMut(&[u8])) -> Answer {
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(lost)?;
        take(&chunk);
        body.flow_control().release_capacity(chunk.len()).map_err(lost)?;
    }
    Ok(())
}

async fn json(body: RecvStream) -> Answer<Value> {
    let mut bytes = Vec::new();
    read(body, |chunk| bytes.extend_from_slice(chunk)).await?;
    Ok(serde_json::from_slice(&bytes).unwrap())
}

/// Fills in the parameters of a path.
fn filled(path: &str, is_admin: bool, transaction: &str) -> String {
    let segments = path.split('/').map(|segment| match segment {
        "{topic}" if !is_admin => "orders",
        "{group}" if !is_admin => "billing",
        "{id}" if !is_admin => transaction,
        "{broker_group}" => "group-1",
        "{node}" => "99",
        "{direction}" => "produce",
        "{scope}" => "topic",
        _ if segment.starts_with('{') => "made",
        _ => segment,
    });
    Vec::from_iter(segments).join("/")
}

fn action(operation: &str) -> String {
    let action = match operation {
        "set_acl" => "set rules of user",
        "delete_acl" => "delete rules of user",
        "set_role_acl" => "set rules of role",
        "delete_role_acl" => "delete rules of role",
        other => other,
    };
    action.replace('_', " ")
}

pub async fn table(site: &Site) -> Table {
    let address = site.secured.cluster.web_address(Member::Broker(1)).unwrap();
    let root = Caller::new(&address, &Credential::root());
    let ask = async |method: &str, path: &str, body| {
        json(call(&root, method, path, body).await.unwrap()).await.unwrap()
    };
    // A malformed transaction id is rejected before its topic is authorized.
    ask("PUT", "/v1/topics/payments?message_type=TRANSACTION", "").await;
    let half = ask("POST", "/v1/topics/payments/messages?half=true", "paid").await;
    let transaction = half["transaction_id"].as_str().unwrap_or_else(|| panic!("{half}"));

    let (document, mut routes) = (ask("GET", "/v1/openapi.json", "").await, BTreeMap::new());
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            routes.insert(operation["operationId"].as_str().unwrap(), (method.to_uppercase(), path));
        }
    }
    let operations = routes.keys().map(|name| (*name).to_owned()).collect();
    let admin_rows = administration::rows();
    let of_admin = admin_rows.iter().map(|row| {
        let parameters = PARAMETERS.iter().find(|(name, _)| *name == row.name).map_or("", |(_, of)| *of);
        (row.name.as_str(), row.needs, parameters, true)
    });
    let own = OWN.iter().map(|&(name, needs, parameters)| (name, needs, parameters, false));
    let rows = own.chain(of_admin).filter_map(|(name, needs, parameters, is_admin)| {
        let (method, path) = routes.remove(name)?;
        let (query, body) = if parameters.starts_with('?') { (parameters, "") } else { ("", parameters) };
        let target = (method, filled(path, is_admin, transaction) + query);
        let row = Row::new(name, needs, move |caller| {
            let (method, path) = target.clone();
            async move { call(&caller, &method, &path, body).await.map(drop) }
        });
        Some(row.open_to(match name {
            "openapi" => Audience::Everybody,
            "create_token" => Audience::Passwords,
            _ => Audience::Principals,
        }))
    });
    Table {
        name: "HTTP".to_owned(),
        address: address.clone(),
        kinds: Kind::ALL,
        authenticates_once: false,
        operations,
        rows: rows.collect(),
        action,
        unrecorded: administration::UNRECORDED,
    }
}
