//! The operations of the API. The router and the OpenAPI document are both made from this table.

use std::sync::LazyLock;

use axum::extract::Request;
use axum::routing::{MethodFilter, get, on};
use axum::{Extension, Router};
use http::{Method, Uri};
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Code;

use crate::operation::{Operation, Payload};
use crate::{
    Client, Problem, Web, admin, client, keys, openapi, receipts, receive, send, stream, tail, transactions,
};

pub(crate) static OPERATIONS: LazyLock<Vec<Operation>> =
    LazyLock::new(|| messaging().into_iter().chain(admin::operations()).collect());

pub(crate) fn router(web: &Web) -> Router {
    let prefix = web.path_prefix().to_owned();
    let mut router = Router::new().route(openapi::PATH, get(move || openapi::serve(prefix)));
    for operation in OPERATIONS.iter() {
        let method = MethodFilter::try_from(operation.method.clone()).expect("a standard method");
        let web = web.clone();
        let serve = move |Extension(client): Extension<Client>, request: Request| {
            operation.serve(web, client, request)
        };
        router = router.route(&operation.path, on(method, serve));
    }
    let not_found = |uri: Uri| async move {
        let detail =
            format!("the API has no path {}; {} lists all operations", excerpt(uri.path()), openapi::PATH);
        Problem::of(Code::NotFound, detail)
    };
    router.fallback(not_found).with_state(())
}

fn messaging() -> Vec<Operation> {
    const SEND_HEADERS: &[&str] = &["Idempotency-Key", "traceparent"];
    vec![
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/messages",
            "send",
            send::send,
            "Sends one message. The request body is the message body, whatever its media type, or a CloudEvent in \
             binary or structured mode. The response comes after a majority of the replicas has synced the message.",
        )
        .with(Payload::Message, SEND_HEADERS),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/batch",
            "send_batch",
            send::batch,
            "Sends messages to one topic. Either all are stored or none.",
        )
        .with(Payload::Batch, SEND_HEADERS),
        Operation::typed(
            Method::POST,
            "/v1/batch",
            "send_batch_to_topics",
            send::batch,
            "Sends messages to several topics. Either all are stored or none. Each message names its topic.",
        )
        .with(Payload::Batch, SEND_HEADERS),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/recall",
            "recall",
            send::recall,
            "Cancels a delayed message that is not due yet.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/receive",
            "receive",
            receive::receive,
            "Leases messages to the caller. A message that is not acknowledged within `invisible_ms` is delivered \
             again. The list is empty if no message arrives within `wait_ms`.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/stream",
            "stream",
            stream::stream,
            "Leases messages continuously, as server-sent events. At most `window` of them are unacknowledged.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/ack",
            "ack",
            receipts::ack,
            "Acknowledges deliveries. The status is 200 only if all succeeded. A retry succeeds again.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/nack",
            "nack",
            receipts::nack,
            "Reports that deliveries failed, so that their messages are delivered again.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/extend",
            "extend",
            receipts::extend,
            "Changes when the leases of deliveries end. Each result has a new receipt handle.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/groups/{group}/dead-letter",
            "dead_letter",
            receipts::dead_letter,
            "Moves delivered messages to the dead letters of the consumer group.",
        ),
        Operation::typed(
            Method::GET,
            "/v1/topics/{topic}/events",
            "tail",
            tail::tail,
            "Reads a topic as server-sent events, without a consumer group. Nothing is leased or consumed.",
        )
        .with(Payload::Parameters, &["Last-Event-ID"]),
        Operation::typed(
            Method::GET,
            "/v1/topics/{topic}/keys",
            "get_latest",
            keys::latest,
            "Returns the latest message with a key in a NORMAL topic, which is usually compacted. The status is 404 if \
             there is none, or if the key was deleted.",
        ),
        Operation::typed(
            Method::DELETE,
            "/v1/topics/{topic}/keys",
            "delete_key",
            keys::delete,
            "Sends a tombstone: a message with this key and a null body. Compaction then removes the key.",
        )
        .with(Payload::Parameters, SEND_HEADERS),
        Operation::typed(
            Method::GET,
            "/v1/topics/{topic}/keys/{key}",
            "get_latest_by_path",
            keys::latest_by_path,
            "Like `get_latest`, with the key in the path. Clients resolve the keys `.` and `..` to other paths.",
        ),
        Operation::typed(
            Method::DELETE,
            "/v1/topics/{topic}/keys/{key}",
            "delete_key_by_path",
            keys::delete_by_path,
            "Like `delete_key`, with the key in the path. Prefer `delete_key`: a client may resolve the key `..` to the \
             path that deletes the topic.",
        )
        .with(Payload::Parameters, SEND_HEADERS),
        Operation::typed(
            Method::POST,
            "/v1/transactions/{id}/commit",
            "commit",
            transactions::commit,
            "Commits a transaction. A retry succeeds; after a rollback, the status is 409.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/transactions/{id}/rollback",
            "rollback",
            transactions::rollback,
            "Rolls a transaction back. A retry succeeds; after a commit, the status is 409.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/topics/{topic}/checks",
            "poll_checks",
            transactions::checks,
            "Waits for undecided transactions of the topic. Look up the outcome of each, and commit or roll it back.",
        ),
        Operation::typed(
            Method::POST,
            "/v1/tokens",
            "create_token",
            client::create_token,
            "Exchanges Basic authentication for a bearer token. A new password invalidates all tokens of its user.",
        ),
    ]
}
